//! The read-only queries that the driver and the service use.

use std::sync::Arc;
use std::time::Duration;

use super::{Contact, Membership};
use crate::base::location::Location;
use crate::membership::member::{Member, Status};
use crate::membership::{Failure, config};

impl Membership {
    /// Returns the location of this node.
    #[cfg(feature = "testing")]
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

    /// Returns the locations of all records, and of the candidates. A legacy node may hand keys over while it is still
    /// a candidate here.
    pub(crate) fn known_locations(&self) -> impl Iterator<Item = &Location> {
        let recorded = self.members().map(|member| &member.location);
        recorded.chain(self.candidates.keys())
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

    /// Returns how the last probe of a member that has left has failed, if the helpers could not reach it either.
    pub(crate) fn failure_of_leaver(&self, location: &Location) -> Option<Failure> {
        self.unreachable_leavers.get(location).copied()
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

    /// Returns the members that are out of reach and may be serving. A member that has withdrawn is known not to be.
    pub(crate) fn silent(&self) -> impl Iterator<Item = &Location> {
        let out_of_reach = self.out_of_reach.keys();
        out_of_reach.filter(|location| !self.faults.contains_key(location))
    }

    /// Returns the members that are live or out of reach, apart from legacy nodes.
    pub fn expected(&self) -> impl Iterator<Item = &Location> {
        let is_expected = |member: &&Member| {
            !self.has_ended(member) && member.status != Status::Left && !member.is_legacy()
        };
        self.members().filter(is_expected).map(|it| &it.location)
    }

    pub(crate) fn record(&self, location: &Location) -> Option<&Member> {
        self.table.get(location)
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
    ///
    /// Each legacy node must also have listed this node. Of two nodes that join together, the one that is added second
    /// finds the other in that list, so this is never true for both.
    pub fn has_only_legacy_peers(&self) -> bool {
        // Mutation: `self.listed_by.contains(peer)` → `true` fails `at_the_same_time_become_one`.
        let lists_me = |peer: &Location| self.is_legacy(peer) && self.listed_by.contains(peer);
        let mut peers = self.ring.iter().filter(|peer| **peer != self.me);
        self.ring.len() > 1 && peers.all(lists_me) && self.candidates.is_empty()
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

    /// Returns true if this node seems so slow itself that it should make no calls to find out why others are slow.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.local_health.is_overloaded()
    }

    /// Returns true if members call this node, but none of its own calls is answered.
    pub(crate) fn is_unheard(&self) -> bool {
        self.local_health.is_unheard(self.now.monotonic)
    }

    /// Returns true if this node's failed calls say anything about other members.
    pub(super) fn may_suspect(&self) -> bool {
        !self.has_withdrawn() && !self.is_unheard()
    }

    /// Returns true if the `suspect`, whose timeout has expired, must not be declared DOWN yet.
    pub(super) fn must_postpone_removal(&self, suspect: &Location) -> bool {
        // The overload may have been noticed only after the timeout was set.
        let timeout = config::SUSPECT_TIMEOUT * config::MAX_PATIENCE;
        let is_recent = |since: &Duration| self.now.monotonic < *since + timeout;
        let is_excused = self.is_overloaded()
            && self.accepting.contains(suspect)
            && self.suspect_since.get(suspect).is_some_and(is_recent);
        is_excused || !self.may_suspect()
    }
}
