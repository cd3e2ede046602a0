//! An epoch at one node, from learning its configuration to choosing the next.

use super::Core;
use crate::store::consensus::configuration::{Configuration, Voter, VotingMember};
use crate::store::consensus::leases::Leases;
use crate::store::consensus::paxos::PaxosState;
use crate::store::consensus::plan::Plan;

/// How long a member waits for each one before it to propose, and for each round so far to end.
const TURN_MS: u64 = 200;

/// The most turns that it waits for either reason.
const MAX_TURNS: u64 = 8;

impl Core {
    /// Gives up a configuration that cannot choose a successor.
    pub(super) fn become_dormant(&mut self, now: u64) {
        let mut stamp = self.configuration.stamp;
        stamp.epoch += 1;
        self.learn(
            now,
            Configuration {
                stamp,
                ..Configuration::default()
            },
        );
    }

    /// Begins the epoch of that configuration.
    pub(super) fn learn(&mut self, now: u64, next: Configuration) {
        let (before, me) = (&self.configuration, &mut self.me.node);
        if !next.contains(me) {
            self.lease_until = 0;
            // It may have been a member in an epoch of which it has not heard.
            let has_skipped = !before.is_dormant() && next.stamp.epoch != before.stamp.epoch + 1;
            if before.contains(me) || has_skipped || !self.served.is_empty() {
                me.generation = self.sight.generation.max(me.generation.saturating_add(1));
            }
        }
        self.fates
            .retain(|node, _| next.known().any(|seat| seat.node == *node));
        if before.is_dormant() || !before.contains(me) {
            self.cut_off_at = now;
        }
        if next.is_dormant() {
            me.generation = self.sight.generation;
        }
        self.configuration = next;
        self.synod = PaxosState::default();
        self.leases = Leases::new(now);
        self.served.clear();
        self.due = None;
    }

    pub(super) fn grant(&mut self, now: u64, to: &VotingMember) -> bool {
        let grants = self.synod.accepted.is_none()
            && self.configuration.seat(self.me.voter).is_some()
            && self
                .configuration
                .seat(to.voter)
                .is_some_and(|seat| seat.node == to.node);
        if grants {
            self.leases.give(now, to.voter);
        }
        grants
    }

    /// Takes the steps that are possible now.
    pub(super) fn advance(&mut self, now: u64, random: u64) {
        if self.has_said_goodbye {
            return;
        }
        if let Some(next) = self.decide(now, random) {
            self.learn(now, next);
        }
        if self.grant(now, &self.me.clone()) {
            self.leases.receive(now, self.me.voter);
        }
        self.lease_until = self.lease_until.max(self.leases.until(&self.configuration));
    }

    /// Works towards the next configuration. Returns it when it is chosen.
    fn decide(&mut self, now: u64, random: u64) -> Option<Configuration> {
        let (own, me, current) = (self.report(now), self.me.voter, &self.configuration);
        let plan = Plan {
            current,
            own: &own,
            reports: self
                .peers
                .current(now, current.stamp)
                .chain([&own])
                .collect(),
            ring: &self.sight.ring,
            settled: self
                .sight
                .serving
                .as_ref()
                .filter(|_| self.sight.is_settled),
            has_older: !self.older.is_empty(),
        };
        if current.is_dormant() {
            return plan.first();
        }
        let is_quorum = |voters: &[Voter]| current.is_quorum(me, voters, &self.fates);
        let voters = plan.reports.iter().map(|report| report.sender.voter);
        let mut before_me = voters.filter(|voter| *voter < me);
        if current.seat(me).is_none() {
            // When all members were declared gone, the first of the other nodes goes on.
            return (is_quorum(&[]) && before_me.next().is_none()).then(|| plan.next())?;
        }
        let (wanted, ballot) = (plan.next(), self.synod.promised);
        let is_due = (wanted.is_some() || self.synod.accepted.is_some()) && self.reached_at == now;
        let due = self
            .due
            .filter(|(known, _)| *known == ballot)
            .unwrap_or((ballot, now));
        self.due = is_due.then_some(due);
        let rank = before_me
            .filter(|voter| current.seat(*voter).is_some())
            .count() as u64;
        let delay = (rank.min(MAX_TURNS) + ballot.round.min(MAX_TURNS)) * TURN_MS;
        if is_due && now >= due.1 + delay + random % (delay + 1) {
            self.synod.begin(me);
        }
        let reports = || {
            self.peers
                .reports()
                .filter(|report| report.stamp == current.stamp)
        };
        let others: Vec<_> = reports().map(|it| (it.sender.voter, &it.synod)).collect();
        self.synod.propose(me, &others, is_quorum, wanted);
        let votes = reports()
            .filter(|it| it.vote_counts)
            .map(|it| (it.sender.voter, &it.synod));
        let votes: Vec<_> = votes
            .chain(self.vote_counts(now).then_some((me, &self.synod)))
            .collect();
        self.synod.chosen(&votes, is_quorum).cloned()
    }
}
