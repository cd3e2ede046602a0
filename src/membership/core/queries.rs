//! The read-only queries that the driver and the service use.

use std::sync::Arc;
use std::time::Duration;

use super::{Contact, Membership};
use crate::location::Location;
use crate::membership::member::{Member, Status};

/// Other members call a node at least once in this time, and answer at least one of its calls. A node that
/// is called but gets no answer can receive connections, but cannot open any.
pub(super) const ONE_WAY_TIME: Duration = Duration::from_millis(1_500);

/// The time from SUSPECT to DOWN if the member accepts connections and this node is congested. If the cause is this
/// node's own link, the others can take it out of service in this time. It would otherwise go on without them.
const CONGESTED_SUSPECT_TIMEOUT: Duration = Duration::from_secs(20);

impl Membership {
    /// Returns the location of this node.
    pub fn me(&self) -> &Location {
        &self.me
    }

    /// Returns the cluster name, which is the service type followed by a slash and the cluster id. The
    /// id is missing until the node has started a cluster or heard from a node that has an id.
    pub fn network(&self) -> &Arc<str> {
        &self.network
    }

    /// Returns the incarnation with which this node became a member, either when it started or when it
    /// returned after being declared down.
    pub fn generation(&self) -> i64 {
        self.own_record().generation
    }

    /// Returns all records, sorted by location. They include this node, the other live members, and
    /// tombstones.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.table.iter()
    }

    /// Returns the members on the ring with their generations, sorted by location. These are the ALIVE
    /// and SUSPECT members, and DOWN members in their grace period.
    pub fn live(&self) -> impl Iterator<Item = (&Location, i64)> {
        let records = self.ring.iter().filter_map(|l| self.table.get(l));
        records.map(|member| (&member.location, member.generation))
    }

    /// Returns the number of members on the ring.
    pub fn size(&self) -> usize {
        self.ring.len()
    }

    /// Returns true if this location is on the ring.
    pub fn is_on_ring(&self, location: &Location) -> bool {
        self.ring.contains(location)
    }

    /// Returns true if the service may have to call this location. That includes members that have left,
    /// because their processes keep running until they have handed their work over.
    pub(crate) fn may_be_called(&self, location: &Location) -> bool {
        self.ring.contains(location) || self.status_of(location) == Some(Status::Left)
    }

    /// Returns the sum of the digests of all live records. Nodes with equal digests know the same live
    /// members.
    pub fn digest(&self) -> u64 {
        self.table.digest()
    }

    /// Returns the status of a location, or `None` if there is no record for it.
    pub fn status_of(&self, location: &Location) -> Option<Status> {
        self.table.get(location).map(|member| member.status)
    }

    /// Returns details of the last message from a member on the ring, or `None` if no message has
    /// arrived yet.
    pub fn contact(&self, location: &Location) -> Option<Contact> {
        self.contacts.get(location).copied()
    }

    /// Returns the duration of the fastest exchange with a member, which shows how far away the
    /// member is. Returns `None` if this node has not called it yet.
    pub(crate) fn fastest_exchange(&self, location: &Location) -> Option<Duration> {
        self.fastest_exchanges.get(location).copied()
    }

    /// Returns each member that this node cannot reach directly, together with a helper that can reach
    /// it.
    pub fn cut_links(&self) -> impl Iterator<Item = (&Location, &Location)> {
        self.cut_links.iter()
    }

    /// Returns the DOWN members that may be running on the other side of a network partition. Each
    /// member comes with the monotonic time at which this node marked it DOWN.
    pub fn out_of_reach(&self) -> impl Iterator<Item = (&Location, Duration)> {
        self.out_of_reach
            .iter()
            .map(|(location, since)| (location, *since))
    }

    /// Returns the members that are live or out of reach, apart from legacy nodes. With `counts_exited`, it also
    /// returns those that have left or are proven to have exited, until an operator declares them gone.
    pub fn expected(&self, counts_exited: bool) -> impl Iterator<Item = &Location> {
        let is_expected = move |member: &&Member| {
            if self.has_ended(member) || member.status == Status::Left {
                return counts_exited && !self.is_declared_gone(member);
            }
            !member.is_legacy()
        };
        self.members().filter(is_expected).map(|it| &it.location)
    }

    /// Returns true if the member is DOWN and there is proof that its process has exited.
    pub(super) fn has_ended(&self, member: &Member) -> bool {
        let is_down = member.status == Status::Down && !member.is_legacy();
        is_down && member.location != self.me && !self.out_of_reach.contains_key(&member.location)
    }

    /// Returns true if an operator has declared the member gone since it last changed its record.
    pub(super) fn is_declared_gone(&self, member: &Member) -> bool {
        let declared = self.declared_gone.get(&member.location);
        declared.is_some_and(|(incarnation, _)| member.incarnation <= *incarnation)
    }

    /// Returns true if this location is on the ring and is a legacy node.
    pub fn is_legacy(&self, location: &Location) -> bool {
        let record = self.table.get(location).filter(|member| member.is_legacy());
        record.is_some() && self.ring.contains(location)
    }

    /// Returns true if there are other live members, all of them are legacy nodes, and no candidate is
    /// waiting to be probed that could turn out not to be a legacy node.
    pub fn has_only_legacy_peers(&self) -> bool {
        let ours = self.live().filter(|(_, generation)| *generation != 0);
        self.ring.len() > 1 && ours.count() < 2 && self.candidates.is_empty()
    }

    /// Returns the time left until the record of a member that is off the ring is dropped.
    pub(super) fn time_to_forget(&self, location: &Location) -> Option<Duration> {
        let time = self.timers.get(location);
        let time = time.filter(|_| !self.ring.contains(location))?;
        Some(time.saturating_sub(self.now.monotonic))
    }

    /// Returns true if this node has withdrawn.
    pub(super) fn has_withdrawn(&self) -> bool {
        self.faults.contains_key(&self.me)
    }

    /// Returns true if this node's failed calls say nothing about other members. That is the case while it
    /// is out of service, and while other members reach it although none of its own calls is answered.
    pub(super) fn is_unfit_to_judge(&self) -> bool {
        // Calls to a single member may fail because of that member. If calls to several members fail, this node
        // doubts its own connections at once.
        let failing_since = if self.unanswered.len() > 1 {
            self.unanswered.values().min().copied()
        } else {
            self.last_answer.as_ref().map(|(_, at)| *at + ONE_WAY_TIME)
        };
        // A contact without a digest is a legacy node's answer to this node, and not a call.
        let calls = self
            .contacts
            .values()
            .filter(|contact| contact.digest.is_some());
        let mut recent_calls = calls.filter(|call| self.now.monotonic < call.at + ONE_WAY_TIME);
        self.has_withdrawn()
            || failing_since.is_some_and(|since| recent_calls.any(|call| call.at > since))
    }

    /// Returns true if the `suspect`, whose timeout has expired, must not be declared DOWN yet.
    pub(super) fn must_postpone_removal(&self, suspect: &Location) -> bool {
        let is_recent = |since: &Duration| self.now.monotonic < *since + CONGESTED_SUSPECT_TIMEOUT;
        let is_excused = self.is_congested
            && self.accepting.contains(suspect)
            && self.suspect_since.get(suspect).is_some_and(is_recent);
        is_excused || self.is_unfit_to_judge()
    }
}
