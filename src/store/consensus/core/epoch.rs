//! The course of one epoch on a node: adopting a configuration, granting leases, and choosing the next one.

use super::Core;
use super::relay::Rest;
use crate::base::location::Location;
use crate::store::consensus::configuration::{Configuration, ExitStatus, Voter, VotingMember};
use crate::store::consensus::leases::Leases;
use crate::store::consensus::paxos::PaxosState;
use crate::store::consensus::peer_reports::CONTACT_MS;
use crate::store::consensus::plan::Plan;
use crate::store::consensus::report::Report;

/// The unit of the delay before a member starts a ballot. A member waits one turn for each member with a
/// smaller voter id, and one turn for each round that has been started in this epoch.
const TURN_MS: u64 = 200;

/// The limit on each of the two parts of the delay: the turns for members with smaller ids, and the turns for
/// earlier rounds.
const MAX_TURNS: u64 = 8;

impl Core {
    /// Turns the consensus off without a vote, by adopting a dormant (empty) configuration. This is used when
    /// the first configuration turns out to be outdated.
    pub(super) fn become_dormant(&mut self, now: u64) {
        // The higher epoch makes the other nodes adopt the dormant configuration when they see it.
        let mut id = self.configuration.id;
        id.epoch += 1;
        self.learn(
            now,
            Configuration {
                id,
                ..Configuration::default()
            },
        );
    }

    /// Adopts the configuration `next` and starts its epoch.
    pub(super) fn learn(&mut self, now: u64, next: Configuration) {
        let (before, me) = (&self.configuration, &mut self.me.node.clone());
        if !next.contains(me) {
            self.lease_until = 0;
            // If this node has missed an epoch, it may have been added and removed without knowing it.
            let has_skipped = !before.is_dormant() && next.id.epoch != before.id.epoch + 1;
            // If this node was a member, may have been one, or has served without consensus, then the cluster
            // has continued without it. Its keys may be stale, and the others regard its `ProcessId` as gone.
            // With a new generation it joins as a new replica and catches up.
            // A standby that has lost its vote may have been declared gone, which also holds for good.
            let is_standby =
                |it: &Configuration| it.standbys.iter().any(|standby| standby.node == *me);
            let is_removed = before.contains(me) || (is_standby(before) && !is_standby(&next));
            // Mutation: `is_removed || has_skipped || !self.served_placement.is_empty()`
            // → `{ let _ = has_skipped; false }` fails `removed_primary_that_returns`.
            if is_removed || has_skipped || !self.served_placement.is_empty() {
                me.generation = self.view.generation.max(me.generation.saturating_add(1));
            }
        }
        self.exit_statuses
            .retain(|node, _| next.known().any(|member| member.node == *node));
        // A new member has had no time to hear from the others, so it must wait before it reports any as
        // silent.
        if before.is_dormant() || !before.contains(me) {
            self.lacked_quorum_at = now;
        }
        // The store takes its members from gossip again, so this node must use the generation that gossip
        // knows.
        if next.is_dormant() {
            me.generation = self.view.generation;
        }
        self.set_generation(me.generation);
        self.configuration = next;
        self.paxos = PaxosState::default();
        // Leases from the previous epoch are still running. A new `Leases` treats every member as having
        // just received a grant, so that the next decision cannot cut such a lease short.
        self.leases = Leases::new(now);
        self.rest = Rest::new(now);
        self.served_placement.clear();
        (self.waiting, self.obstacle) = (None, None);
    }

    /// Gives the member `to` a grant (a short-lived promise not to help remove it), if that is allowed.
    /// Returns true if the grant was given.
    pub(super) fn grant(&mut self, now: u64, to: &VotingMember) -> bool {
        // Once this node has accepted a next configuration, others may count its vote at any moment. A
        // later grant could extend the lease of a member that the vote removes.
        let may_grant =
            // Mutation: `self.paxos.accepted.is_none()` → `true` fails `only_the_others`.
            self.paxos.accepted.is_none() && self.configuration.member(self.me.voter).is_some();
        // A restarted member has the same voter but a new `ProcessId`. It gets no lease until a configuration
        // includes that `ProcessId`.
        let is_member = self
            .configuration
            .member(to.voter)
            .is_some_and(|member| member.node == to.node);
        if !may_grant || !is_member {
            return false;
        }
        self.leases.give(now, to.voter);
        true
    }

    /// Makes all the progress that is possible now: works on the next decision, and renews the lease.
    pub(in crate::store::consensus) fn advance(&mut self, now: u64, random: u64) {
        // Once this node has announced its exit or is out of service, the others may remove it without waiting
        // for its lease to expire. So it must not obtain a lease.
        if self.is_exiting || self.view.is_out_of_service {
            return;
        }
        if let Some(next) = self.decide(now, random) {
            self.learn(now, next);
        }
        // This node counts towards its own majority, so it gives itself a grant under the usual rules.
        if self.grant(now, &self.me.clone()) {
            self.leases.receive(now, self.me.voter);
        }
        // A new epoch starts without grants. Taking the maximum keeps the earlier lease running meanwhile.
        self.lease_until = self
            .lease_until
            .max(self.leases.expiry(&self.configuration));
        self.update_rest(now);
    }

    /// Works towards the next configuration, and returns it once it has been chosen.
    fn decide(&mut self, now: u64, random: u64) -> Option<Configuration> {
        let (me, current) = (self.me.voter, &self.configuration);
        let own_report = self.report(now);
        let plan = self.plan(now, &own_report);
        if current.is_dormant() {
            return match self.claim {
                Some(_) => self.found(&plan, random),
                None => plan.first(),
            };
        }
        let (wanted, obstacle) = self.succeed(&plan);
        let is_member = current.member(me).is_some();
        // Only members propose. But if an operator has declared all of them gone, nobody is left to do so.
        let decides_alone =
            !is_member && self.are_all_members_declared() && self.goes_first(now, &plan);
        let senders = plan.reports.iter().map(|report| &report.sender);
        let running = senders.filter(|it| !self.exit_statuses.contains_key(&it.node));
        let rank = running
            .filter(|it| it.voter < me && current.member(it.voter).is_some())
            .count() as u64;
        self.obstacle = obstacle;
        if !is_member {
            return wanted.filter(|_| decides_alone);
        }
        // After accepting a configuration, this node gives no grants until a decision is made. So it must
        // press for a decision even if it no longer wants a change, or the members' leases could run out.
        let needs_decision =
            wanted.is_some() || self.obstacle.is_some() || self.paxos.accepted.is_some();
        // Without a quorum a ballot cannot succeed, and would only drive the round number up.
        if needs_decision && self.had_quorum_at == now {
            self.begin_ballot_in_turn(now, rank, random);
        } else {
            self.waiting = None;
        }
        self.propose_and_count_votes(now, wanted)
    }

    /// Returns true if an operator has declared every member gone.
    pub(super) fn are_all_members_declared(&self) -> bool {
        let is_declared =
            |it: &VotingMember| self.exit_statuses.get(&it.node) >= Some(&ExitStatus::Declared);
        !self.configuration.is_dormant() && self.configuration.members.iter().all(is_declared)
    }

    /// Returns true if it falls to this node to decide alone, because it has the smallest voter id. It must first be in
    /// contact with the whole ring, so that every other node knows of it and leaves the decision to it.
    fn goes_first(&self, now: u64, plan: &Plan<'_>) -> bool {
        let has_met = |at: &Location| plan.reports.iter().any(|it| it.sender.node.location == *at);
        // A node that lacks this configuration counts too, because it would also decide as soon as it got it.
        let is_before = |it: &Report| it.sender.voter < self.me.voter && it.is_in_service();
        plan.ring.iter().all(has_met) && !self.peers.fresh(now).any(is_before)
    }

    /// Collects the information from which the next configuration is planned.
    fn plan<'a>(&'a self, now: u64, own_report: &'a Report) -> Plan<'a> {
        let settled = if self.view.is_settled {
            self.view.serving.as_ref()
        } else {
            None
        };
        let fresh = self.peers.fresh(now);
        let current = fresh.filter(|report| report.configuration_id == self.configuration.id);
        let (mut reports, impaired): (Vec<&Report>, _) = current.partition(|report| {
            report.is_in_service() && self.peers.has_contact(now, report.sender.voter, CONTACT_MS)
        });
        reports.push(own_report);
        Plan {
            current: &self.configuration,
            own: own_report,
            reports,
            impaired,
            ring: &self.view.ring,
            settled,
        }
    }

    /// Starts a ballot if this node has waited long enough for other members to reach a decision. `rank` is
    /// the number of running members in reach that have a smaller voter id, and so get their turn first.
    fn begin_ballot_in_turn(&mut self, now: u64, rank: u64, random: u64) {
        let ballot = self.paxos.promised;
        // A ballot never expires. If a member outbid itself, voters with slow disks might never catch up.
        if ballot.round > 0 && ballot.voter == self.me.voter {
            return;
        }
        // The wait starts again with every higher ballot, to give that ballot time to finish.
        let since = match self.waiting {
            Some((awaited_ballot, since)) if awaited_ballot == ballot => since,
            _ => now,
        };
        self.waiting = Some((ballot, since));
        // Members that propose at the same time cancel each other's ballots, possibly forever. So they take
        // turns, back off with each round, and add jitter. The first member starts round 1 without delay.
        let delay = (rank.min(MAX_TURNS) + ballot.round.min(MAX_TURNS)) * TURN_MS;
        if now >= since + delay + random % (delay + 1) {
            self.paxos.begin(self.me.voter);
        }
    }

    /// Proposes a configuration if a quorum has promised this node's ballot. Returns the configuration that
    /// this node has accepted, once a quorum has voted for it.
    fn propose_and_count_votes(
        &mut self,
        now: u64,
        wanted: Option<Configuration>,
    ) -> Option<Configuration> {
        let (me, current) = (self.me.voter, &self.configuration);
        let is_quorum = |voters: &[Voter]| current.is_quorum(me, voters, &self.exit_statuses);
        // Each epoch has its own instance of Paxos, so reports from other epochs are ignored. The sender
        // does not have to be in contact, because a promise or a vote stays valid once it is given.
        let reports: Vec<&Report> = self
            .peers
            .reports()
            .filter(|report| report.configuration_id == current.id)
            .collect();
        let others: Vec<_> = reports
            .iter()
            .map(|report| (report.sender.voter, &report.vote))
            .collect();
        self.paxos.propose(me, &others, is_quorum, wanted);

        // Accepting is not enough for a vote to count. The voter's grants to the members that are being
        // removed must have expired too, or those members could still be serving after the decision.
        let mut votes: Vec<_> = reports
            .iter()
            .filter(|report| report.vote_counts)
            .map(|report| (report.sender.voter, &report.vote))
            .collect();
        if self.vote_counts(now) {
            votes.push((me, &self.paxos));
        }
        self.paxos.chosen(&votes, is_quorum).cloned()
    }
}
