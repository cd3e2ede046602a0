//! Starts outgoing calls, and decides which records an `exchange` contains.

use std::collections::BTreeSet;
use std::mem;

use super::Membership;
use crate::base::location::Location;
use crate::membership::action::{Action, Call, Purpose, Request, Token};
use crate::membership::config;
use crate::membership::gossip::Gossip;
use crate::membership::member::{Member, Status};

impl Membership {
    /// Calls `exchange` on `peer`, or `get_all` if the peer is a legacy node. Returns false and makes
    /// no call if the peer is this node, a call to the peer is already in flight, or too many calls are
    /// in flight.
    pub(super) fn exchange_with(&mut self, peer: &Location, purpose: Purpose) -> bool {
        if *peer == self.me || !self.can_call() || self.is_calling(peer) {
            return false;
        }
        if self.is_legacy(peer) {
            self.call(peer, Purpose::ProbeLegacy, Request::GetAll);
        } else {
            let stopped = (purpose == Purpose::Probe).then(|| self.sample_stopped());
            let gossip = self.gossip_for(peer, self.is_alone(), stopped.flatten());
            self.call(peer, purpose, Request::Exchange(gossip));
        }
        true
    }

    /// Exchanges all records with `peer`, at most once in each `PUSH_PULL_INTERVAL`.
    pub(super) fn push_pull(&mut self, peer: &Location) {
        let now = self.now.monotonic;
        let next = self
            .last_push_pull
            .map(|last| last + config::PUSH_PULL_INTERVAL);
        if next.is_none_or(|next| now >= next) && self.can_call() {
            self.last_push_pull = Some(now);
            let gossip = self.gossip_for(peer, true, None);
            self.call(peer, Purpose::Probe, Request::Exchange(gossip));
        }
    }

    /// Hands a call to the driver.
    pub(super) fn call(&mut self, peer: &Location, purpose: Purpose, request: Request) {
        self.last_token += 1;
        let token = Token(self.last_token);
        let call = Call {
            peer: peer.clone(),
            purpose,
            called_at: self.now.monotonic,
            digest: self.digest(),
            full: matches!(&request, Request::Exchange(gossip) if gossip.full),
        };
        self.calls.insert(token, call);
        self.outbox.push(Action {
            token,
            peer: peer.clone(),
            request,
        });
    }

    /// Returns true if the number of calls in flight is below the limit.
    pub(super) fn can_call(&self) -> bool {
        self.calls.len() < config::MAX_CALLS
    }

    /// A `ping_req` does not count. Its reply has no gossip, so it does not keep this node from being isolated, and
    /// beside a cut link one may be in flight whenever the helper's own probe is due.
    pub(super) fn is_calling(&self, peer: &Location) -> bool {
        let is_ping_req = |call: &Call| matches!(call.purpose, Purpose::PingReq(_));
        self.calls
            .values()
            .any(|call| call.peer == *peer && !is_ping_req(call))
    }

    /// Takes the calls that the driver has to make now.
    pub(super) fn take_actions(&mut self) -> Vec<Action> {
        mem::take(&mut self.outbox)
    }

    /// Returns all records, in the form of a push-pull request.
    pub fn full_state(&self) -> Gossip {
        Gossip {
            full: true,
            ..self.gossip_of(self.table.iter().cloned().collect())
        }
    }

    /// Picks a random member that has exited or is out of service, and was not declared gone. Each probe reports one
    /// such member, because a rumor can miss a node, and digests do not reveal what a node knows about DOWN members.
    fn sample_stopped(&mut self) -> Option<Location> {
        if self.table.tombstones() == 0 {
            return None;
        }
        let stopped = self.table.iter().filter(|it| {
            (self.has_ended(it) || self.faults.contains_key(&it.location))
                && !self.is_declared_gone(it)
        });
        let stopped: Vec<&Member> = stopped.collect();
        Some(self.rng.choose(&stopped)?.location.clone())
    }

    /// Builds the request for `peer`. It has all records if `full` is true, and otherwise this node's
    /// rumors and the record of `extra`.
    fn gossip_for(&self, peer: &Location, full: bool, extra: Option<Location>) -> Gossip {
        let digest = self.contacts.get(peer).and_then(|contact| contact.digest);
        let has_other_digest = digest.is_some_and(|digest| digest != self.digest());
        let may_lack_own = has_other_digest || self.status_of(peer) != Some(Status::Alive);
        let mut included = self.locations_for(peer, full, may_lack_own);
        included.extend(&extra);
        Gossip {
            full,
            ..self.gossip_of(self.records(included))
        }
    }

    /// Selects the records for a reply. The reply to a full request has all records, and other replies
    /// have this node's rumors. Records that the request already contains are left out, unless they are
    /// `newer` here.
    pub(super) fn reply_records(&self, request: &Gossip, newer: Vec<Location>) -> Vec<Member> {
        let may_lack_own = request.digest != self.digest();
        let mut included = self.locations_for(&request.sender, request.full, may_lack_own);
        for member in &request.members {
            included.remove(&member.location);
        }
        included.extend(&newer);
        self.records(included)
    }

    /// Builds a gossip message from this node with the given records.
    pub(super) fn gossip_of(&self, members: Vec<Member>) -> Gossip {
        let gone = members.iter().filter(|member| !member.status.is_live());
        let forget_in = gone.filter_map(|member| {
            let left = self.time_to_forget(&member.location)?;
            Some((member.location.clone(), left))
        });
        let ended = members.iter().filter(|member| self.has_ended(member));
        Gossip {
            ended: ended.map(|member| member.location.clone()).collect(),
            forget_in: forget_in.collect(),
            sender: self.me.clone(),
            network: self.network.clone(),
            digest: self.digest(),
            members,
            full: false,
            learned: false,
            joins: None,
            refused: 0,
        }
    }

    /// Selects the locations whose records are sent to `peer`. These are either all locations or only
    /// the rumors. This node is added if the peer may lack its record. The peer itself is added if it
    /// is not ALIVE here, so that it can refute the record.
    fn locations_for<'a>(
        &'a self,
        peer: &'a Location,
        all: bool,
        may_lack_own: bool,
    ) -> BTreeSet<&'a Location> {
        let mut included: BTreeSet<&Location> = if all {
            self.table.iter().map(|member| &member.location).collect()
        } else {
            self.rumors.iter().collect()
        };
        // A DOWN record is not part of the digest, so a peer that lacks it would never ask for it.
        if may_lack_own || self.has_withdrawn() {
            included.insert(&self.me);
        }
        if self.status_of(peer).is_some_and(|s| s != Status::Alive) {
            included.insert(peer);
        }
        included
    }

    fn records(&self, locations: BTreeSet<&Location>) -> Vec<Member> {
        let records = locations.into_iter().filter_map(|l| self.table.get(l));
        records.cloned().collect()
    }
}
