//! What a `Core` is told: that time has passed, a request, a reply, or the word of an operator.

use std::collections::BTreeSet;

use super::Core;
use crate::location::Location;
use crate::store::consensus::configuration::{
    Configuration, ExitStatus, ExitStatuses, Voter, VotingMember,
};
use crate::store::consensus::peer_reports::CONTACT_MS;
use crate::store::consensus::report::Report;
use crate::store::consensus::state::LocalView;
use crate::store::placement::NodeId;

/// How long calls wait at a member that has lost its quorum, before they are refused at once. It refuses
/// before the others go on, but not just because it was paused.
const PATIENCE_MS: u64 = 500;

impl Core {
    /// Takes what gossip and the store know, and does what is due. To be called many times a second.
    pub fn tick(&mut self, now: u64, sight: LocalView, random: u64) {
        self.me.is_leaving |= sight.is_leaving;
        if self.configuration.is_dormant() {
            self.me.node.generation = sight.generation;
            if let Some(placement) = &sight.serving {
                self.served.clone_from(placement);
            }
        }
        for seat in self.configuration.known() {
            let report = self
                .peers
                .report_of(seat.voter)
                .filter(|it| it.sender.node == seat.node);
            let process = report.map(|it| (seat.node.location.clone(), it.gossip_generation));
            if process.is_some_and(|process| sight.ended.contains(&process)) {
                raise(&mut self.fates, seat, seat.fate_at_exit());
            }
        }
        self.older.retain(|location| sight.ring.contains(location));
        self.peers.prune(now, &self.configuration);
        self.sight = sight;
        self.note_contact(now);
        self.advance(now, random);
    }

    /// Replies to a request.
    pub fn on_request(&mut self, now: u64, request: &Report, random: u64) -> Report {
        self.take(now, request, false);
        self.advance(now, random);
        let is_behind = request.stamp < self.configuration.stamp;
        Report {
            grants: self.grant(now, &request.sender),
            configuration: is_behind.then(|| self.configuration.clone()),
            ..self.report(now)
        }
    }

    /// Takes the reply to a request that was made at that time.
    pub fn on_reply(
        &mut self,
        now: u64,
        (asked_at, request): (u64, &Report),
        reply: &Report,
        random: u64,
    ) {
        let sender = &reply.sender;
        self.take(now, reply, true);
        let stamp = self.configuration.stamp;
        if reply.grants && reply.stamp == stamp && request.sender.node == self.me.node {
            self.leases.receive(asked_at, sender.voter);
        }
        // The members were there before the request, so another process at their address came after them.
        if request.stamp == stamp {
            self.note_successor(sender);
            if declines(&self.configuration, sender.voter, &reply.served) {
                self.become_dormant(now);
            }
        }
        self.advance(now, random);
    }

    /// The program at that location does not know this request. It is not called again until it calls.
    pub fn on_older_program(&mut self, now: u64, location: &Location) {
        self.older.insert(location.clone());
        let seats = &self.configuration.seats;
        let replaced = seats
            .iter()
            .filter(|it| self.older.contains(&it.node.location));
        // No majority is left that could grant or decide.
        if !seats.is_empty() && 2 * replaced.count() >= seats.len() {
            self.become_dormant(now);
        }
    }

    /// An operator says that the member at that location never returns. False if none is out of reach there.
    pub fn declare_gone(&mut self, now: u64, location: &Location) -> bool {
        let there = self
            .configuration
            .known()
            .filter(|it| it.node.location == *location);
        let gone: Vec<&VotingMember> = there
            .filter(|seat| !self.reaches(now, seat, CONTACT_MS))
            .collect();
        gone.iter()
            .for_each(|seat| raise(&mut self.fates, seat, ExitStatus::Declared));
        !gone.is_empty()
    }

    /// The process ends. It only votes from now on, so that the others can drop it.
    pub fn say_goodbye(&mut self) {
        self.has_said_goodbye = true;
        self.lease_until = 0;
    }

    fn note_contact(&mut self, now: u64) {
        let seats = self.configuration.seats.iter();
        let reached = seats.filter(|seat| self.reaches(now, seat, CONTACT_MS));
        let reached: Vec<Voter> = reached.map(|seat| seat.voter).collect();
        match self
            .configuration
            .is_quorum(self.me.voter, &reached, &self.fates)
        {
            true => (self.reached_at, self.refuses_at) = (now, None),
            false => {
                self.cut_off_at = now;
                // A node that joins needs time to make contact.
                let patience = if self.lease_until == 0 {
                    CONTACT_MS
                } else {
                    PATIENCE_MS
                };
                self.refuses_at.get_or_insert(now + patience);
            }
        }
    }

    /// Takes over what a request or a reply says.
    fn take(&mut self, now: u64, report: &Report, is_reply: bool) {
        let sender = &report.sender;
        if sender.voter == self.me.voter {
            return;
        }
        self.note_contact(now);
        self.older.remove(&sender.node.location);
        self.peers.record(now, report, is_reply);
        if let Some(later) = &report.configuration
            && later.stamp > self.configuration.stamp
            && !declines(later, self.me.voter, &self.served)
        {
            self.learn(now, later.clone());
        }
        if report.stamp != self.configuration.stamp {
            return;
        }
        for seat in self.configuration.known() {
            if let Some(fate) = report.fates.get(&seat.node) {
                raise(&mut self.fates, seat, *fate);
            }
            if seat.voter == sender.voter && report.is_goodbye {
                raise(&mut self.fates, seat, seat.fate_at_exit());
            }
        }
        if self.configuration.seat(self.me.voter).is_some() {
            self.synod.follow(&report.synod);
        }
    }

    /// This process has started after those of the configuration, or is one of them.
    fn note_successor(&mut self, process: &VotingMember) {
        for seat in self.configuration.known() {
            if seat.voter != process.voter && seat.node.location == process.node.location {
                raise(&mut self.fates, seat, seat.fate_at_exit());
            }
        }
    }
}

/// Records a fate, unless a graver one is known.
fn raise(fates: &mut ExitStatuses, seat: &VotingMember, fate: ExitStatus) {
    let known = fates.entry(seat.node.clone()).or_insert(fate);
    *known = fate.max(*known);
}

/// Has this member of a first configuration served in another placement before it heard of it? Then a
/// majority has gone on by gossip, and the configuration is void.
fn declines(first: &Configuration, voter: Voter, served: &BTreeSet<NodeId>) -> bool {
    first.stamp.epoch == 0
        && first.seat(voter).is_some()
        && !served.is_empty()
        && *served != first.placement()
}
