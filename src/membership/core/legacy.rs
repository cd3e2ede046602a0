//! Handles candidates, and legacy nodes, which do not know the `exchange` method.
//!
//! A candidate is a location that another node has named in `join`, `add` or `get_all`. This node calls
//! the candidate, and it becomes a member when it replies.
//!
//! A node that does not know `exchange` is a legacy node, and is sent `get_all` instead. The reply
//! serves as its heartbeat, and the returned list is compared with the ring. Differences are corrected
//! with `add` and `remove`. These calls list all members as authorities, so that the legacy node does
//! not forward them.
//!
//! A legacy node answers at every address of its host, but its reply does not say who has sent it. A location therefore
//! becomes a member only if the list contains it. Any other location is an alias, such as `localhost`, and would put
//! the node on the ring a second time.
//!
//! A legacy node cannot write its own record, so each node that reaches it marks it ALIVE. This is the
//! only exception to the rule that only a member marks itself ALIVE. The record has generation 0, by
//! which all members recognize a legacy node. When a legacy node may have restarted, its incarnation is
//! raised, so that the service sends it its data again.

use std::collections::BTreeSet;

use super::Membership;
use super::schedule::COMPARE_AFTER;
use crate::base::location::Location;
use crate::membership::action::{Call, Failure, Purpose, Request};
use crate::membership::config;
use crate::membership::event::EventKind;
use crate::membership::member::{Member, Status};

/// When a known legacy node joins again or stops listing this node, it may have restarted. If its
/// record is younger than this many milliseconds, it is assumed to have only just joined instead.
const RESTART_AGE: i64 = 2_000;

impl Membership {
    /// Calls `location` in the next tick, unless it is a live member.
    pub(super) fn add_candidate(&mut self, location: &Location) {
        let is_live = *location == self.me || self.status_of(location).is_some_and(Status::is_live);
        if is_live {
            self.note_legacy_restart(location);
            return;
        }
        if self.status_of(location).is_none() {
            if self.candidates.len() >= config::MAX_QUEUED_PROBES {
                return;
            }
            self.candidates.entry(location.clone()).or_insert(0);
        }
        if !self.probe_soon(location) {
            self.candidates.remove(location);
        }
    }

    /// Handles a call that failed because the peer does not know the method, and so may be a legacy
    /// node.
    pub(super) fn on_unknown_method(&mut self, call: &Call) {
        match &call.purpose {
            Purpose::PingReq(target) => self.on_ping_req_reply(target, &call.peer, None),
            Purpose::LegacyNotify => {}
            Purpose::ProbeLegacy => self.on_failure(call, Failure::NoReply),
            Purpose::Gossip | Purpose::Probe => {
                if call.purpose == Purpose::Gossip {
                    self.count_exchange(false);
                }
                if self.can_call() {
                    self.call(&call.peer, Purpose::ProbeLegacy, Request::GetAll);
                }
            }
        }
    }

    /// Handles the member list of a legacy node, and sends the node corrections.
    pub(super) fn on_legacy_reply(&mut self, call: &Call, listed: &[Location]) {
        let peer = &call.peer;
        if !listed.contains(peer) {
            return self.on_legacy_alias(call, listed);
        }
        self.candidates.remove(peer);
        self.local_health
            .on_timely_reply(self.now.monotonic, self.ring.len());
        self.mark_legacy_alive(peer);
        self.record_contact(peer, None);
        let listed: BTreeSet<&Location> = listed.iter().collect();
        if listed.contains(&self.me) {
            self.listed_by.insert(peer.clone());
        } else if self.listed_by.remove(peer) {
            self.note_legacy_restart(peer);
        }
        self.add_unlisted_to_legacy(peer, &listed);
        for location in listed {
            match self.status_of(location) {
                Some(Status::Down | Status::Left) if !self.ring.contains(location) => {
                    self.remove_from_legacy(peer, location);
                }
                None => self.add_candidate(location),
                _ => {}
            }
        }
    }

    /// Handles a member list that has come from an alias of a legacy node. The node's name is among the `listed`
    /// locations, so it becomes a member when it replies there.
    fn on_legacy_alias(&mut self, call: &Call, listed: &[Location]) {
        // Another host may use the same port. That mistake only changes when the alias is called again as a seed.
        let has_same_port =
            |other: &&Location| other.port() == call.peer.port() && **other != self.me;
        let name = listed.iter().find(has_same_port).unwrap_or(&call.peer);
        self.on_other_sender(call, name.clone());
        for location in listed {
            if !self.status_of(location).is_some_and(Status::is_live) {
                self.add_candidate(location);
            }
        }
    }

    /// Removes this node from the lists of all legacy nodes, because there may be no other node left to
    /// do it.
    pub(super) fn notify_legacy_of_leave(&mut self) {
        let legacy: Vec<Location> = self.table.legacy().iter().cloned().collect();
        let me = self.me.clone();
        for peer in &legacy {
            self.remove_from_legacy(peer, &me);
        }
    }

    /// Raises the incarnation of a live legacy node that may have restarted.
    fn note_legacy_restart(&mut self, location: &Location) {
        let now = self.now.unix_millis;
        let known = self.table.get(location).cloned();
        let is_old = |member: &Member| now - member.incarnation >= RESTART_AGE;
        let is_legacy = |member: &Member| member.is_legacy() && member.status == Status::Alive;
        if let Some(member) = known.filter(|member| is_legacy(member) && is_old(member)) {
            self.apply(Member {
                incarnation: now,
                ..member
            });
        }
    }

    /// Writes ALIVE for a legacy node that replied.
    fn mark_legacy_alive(&mut self, peer: &Location) {
        let known = self.table.get(peer);
        if known.is_some_and(|known| known.status == Status::Alive && known.is_legacy()) {
            return;
        }
        let last = known.map_or(0, |member| member.incarnation);
        if !self.ring.contains(peer) {
            self.push_event(peer, EventKind::LegacyPeer);
        }
        let incarnation = self.now.unix_millis.max(last + 1);
        self.apply(Member::legacy(peer.clone(), incarnation));
    }

    /// Sends an `add` for each member that a legacy node does not list. A suspected member is left out, because a
    /// legacy node drops a put whose owner is dead.
    fn add_unlisted_to_legacy(&mut self, peer: &Location, listed: &BTreeSet<&Location>) {
        let unlisted = self
            .ring
            .iter()
            .filter(|l| !listed.contains(l) && *l != peer)
            .filter(|l| self.status_of(l) == Some(Status::Alive));
        // Send only as many calls as are allowed. The next probe sends the rest.
        let unlisted: Vec<Location> = unlisted.take(config::MAX_CALLS).cloned().collect();
        if !unlisted.is_empty() {
            self.probe_later(peer, COMPARE_AFTER);
        }
        for location in unlisted {
            if !self.can_call() {
                return;
            }
            // The peer will now hand over keys to this location, and its values may be outdated. Treat
            // a legacy receiver as restarted, so that it is sent the current values again.
            self.note_legacy_restart(&location);
            let request = Request::Add(location, self.ring.iter().cloned().collect());
            self.call(peer, Purpose::LegacyNotify, request);
        }
    }

    /// Sends a `remove` to a legacy node, if a call is allowed.
    fn remove_from_legacy(&mut self, peer: &Location, location: &Location) {
        self.probe_later(peer, COMPARE_AFTER);
        if self.can_call() {
            let authorities = self.ring.iter().cloned().collect();
            let request = Request::Remove(location.clone(), authorities);
            self.call(peer, Purpose::LegacyNotify, request);
        }
    }
}
