//! The inputs of a `Core`: clock ticks, and requests and replies from other nodes.

use std::collections::BTreeSet;

use super::Core;
use crate::base::location::Location;
use crate::protocol::placement::ProcessId;
use crate::store::consensus::configuration::{
    Configuration, ExitStatus, ExitStatuses, Voter, VotingMember,
};
use crate::store::consensus::leases::Leases;
use crate::store::consensus::peer_reports::{CONTACT_MS, Direction, SILENCE_MS};
use crate::store::consensus::report::Report;
use crate::store::consensus::state::LocalView;

/// How long a member that has lost its quorum lets requests wait before it starts to refuse them.
///
/// This is short enough that the member refuses requests before the majority continues without it, and long
/// enough that a member that was merely paused can make contact again first.
const GRACE_PERIOD_MS: u64 = 500;

impl Core {
    /// Updates the core with what gossip and the store know, and takes any step that is due. The caller must
    /// call this many times a second.
    pub fn tick(&mut self, now: u64, view: LocalView, random: u64) {
        self.me.is_leaving |= view.is_leaving;
        if view.is_out_of_service && !self.view.is_out_of_service {
            self.withdraw(now);
        }
        if self.configuration.is_dormant() {
            self.set_generation(view.generation);
            if let Some(placement) = &view.serving {
                self.served_placement.clone_from(placement);
                self.is_confirmed = true;
            }
        }
        self.note_exits(&view);
        self.note_lost_majority(now);
        self.peers.prune(now, &self.configuration);
        self.view = view;
        self.note_contact(now);
        // Mutation: `self.is_configuration_abandoned(now)` → `false` fails `does_not_overrule_them`.
        if self.is_configuration_abandoned(now) {
            self.learn(now, Configuration::default());
            self.me.voter = random;
        }
        self.advance(now, random);
    }

    /// Gives up the lease because this node has gone out of service. It will miss writes, so it takes a new generation,
    /// as it would after a restart.
    fn withdraw(&mut self, now: u64) {
        self.set_generation(self.me.node.generation.saturating_add(1));
        self.lease_until = 0;
        self.leases = Leases::new(now);
        self.rest.is_resting = false;
    }

    /// Makes this node tolerate `factor` times the usual silence of a member.
    pub(crate) fn set_patience(&mut self, factor: u32) {
        self.tolerated_silence = SILENCE_MS * u64::from(factor);
    }

    /// Handles another node's report and returns the reply, which may include a grant towards that node's
    /// lease.
    pub fn on_request(&mut self, now: u64, request: &Report, random: u64) -> Report {
        if !self.is_second_process(now, &request.sender) {
            self.merge_report(now, request, Direction::Request, random);
        }
        self.advance(now, random);
        let is_behind = self.must_send_configuration(request.configuration_id);
        let grants = self.grant(now, &request.sender);
        let relayed = if grants {
            self.relay_to(now, request.sender.voter)
        } else {
            None
        };
        Report {
            grants,
            grants_covered: grants && self.grant_to_covered(now, request),
            relayed,
            configuration: is_behind.then(|| self.configuration.clone()),
            ..self.report(now)
        }
    }

    /// Handles the reply to `request`, which this node sent at the time `asked_at`.
    pub fn on_reply(
        &mut self,
        now: u64,
        (asked_at, request): (u64, &Report),
        reply: &Report,
        random: u64,
    ) {
        let sender = &reply.sender;
        if self.is_second_process(now, sender) || self.is_of_other_store(reply) {
            return;
        }
        self.merge_report(now, reply, Direction::Reply, random);
        let current_id = self.configuration.id;
        // A grant is valid only for the epoch in which it was given, and for the generation that asked.
        if reply.grants
            && reply.configuration_id == current_id
            && request.sender.node == self.me.node
        {
            // Measure the grant's lifetime from when the request was sent. The reply may have been delayed,
            // or this process paused, for so long that the sender already regards the grant as expired.
            // Mutation: `asked_at` → `now` fails `is_no_lease`.
            self.leases.receive(asked_at, sender.voter);
            self.on_relayed(now, (asked_at, request), reply);
        }
        // The next two checks need a reply that was sent after the current configuration was chosen, because an
        // earlier reply could come from a process that a member has since replaced. The reply is sure to be that
        // recent only if this node already had the configuration when it sent the request.
        if request.configuration_id == current_id {
            self.note_replaced_members(sender);
            if must_reject(&self.configuration, sender.voter, &reply.served_placement) {
                self.become_dormant(now);
            }
        }
        self.advance(now, random);
    }

    /// Makes this node give up its vote when it leaves, which it must do next. An error says why the other members
    /// could not take over its keys.
    pub fn retire(&mut self, now: u64) -> Result<(), &'static str> {
        let placement = self.configuration.placement();
        if !placement.contains(&self.me.node) || !self.is_steady(now) {
            return Err(
                "the members are changing or out of reach; try again when the store has settled",
            );
        }
        let remaining = placement.len() - 1;
        if remaining == 0 {
            return Err("no other member could take over its keys");
        }
        if self
            .configuration
            .with_retirement_of(self.me.voter)
            .is_too_few(remaining)
        {
            return Err(
                "too few members would remain for a majority; first start the nodes that are away, or declare them gone",
            );
        }
        self.me.is_retiring = true;
        Ok(())
    }

    /// Gives up the lease because this process is about to exit. From here on the node only votes, so that
    /// the other members still have a quorum with which to remove it.
    pub fn say_goodbye(&mut self) {
        self.is_exiting = true;
        self.lease_until = 0;
        self.rest.is_resting = false;
    }

    /// Records the members that an operator has declared gone, and those whose exit gossip has proven.
    fn note_exits(&mut self, view: &LocalView) {
        for member in self.configuration.known() {
            if view.gone.contains(&member.node) {
                record_exit(&mut self.exit_statuses, member, ExitStatus::Declared);
            }
            // Gossip and the configuration may use different generation numbers for one process. The member's
            // own report has both. Matching by address alone could mistake an earlier process for the member.
            let Some(report) = self.peers.report_of(member.voter) else {
                continue;
            };
            let process = (member.node.location.clone(), report.gossip_generation);
            if report.sender.node == member.node && view.exited.contains(&process) {
                record_exit(&mut self.exit_statuses, member, member.status_after_exit());
            }
        }
    }

    /// Marks a majority of the voters as outlived, if they are lost while this node still holds its lease.
    fn note_lost_majority(&mut self, now: u64) {
        // A member that has announced its exit goes on voting until it is removed.
        let has_crashed = |member: &&VotingMember| {
            let report = self.peers.report_of(member.voter);
            self.exit_statuses.get(&member.node) == Some(&ExitStatus::Lost)
                && !report.is_some_and(|it| it.is_exiting)
        };
        let crashed = Vec::from_iter(self.configuration.voters().filter(has_crashed));
        // Without a lease, this node may have been removed and have missed writes. Others may even be serving them.
        // Mutation: `now < self.lease_until` → `now > 0` fails `slept_through`.
        if 2 * crashed.len() > self.configuration.voters().count() && now < self.lease_until {
            for member in crashed {
                record_exit(&mut self.exit_statuses, member, ExitStatus::Outlived);
            }
        }
    }

    /// Records whether this node is in contact with a quorum. If it is not, sets the time at which the node
    /// starts to refuse requests.
    fn note_contact(&mut self, now: u64) {
        let reached: Vec<Voter> = self
            .configuration
            .voters()
            .filter(|member| self.reaches(now, member, CONTACT_MS))
            .map(|member| member.voter)
            .collect();
        if self
            .configuration
            .is_quorum(self.me.voter, &reached, &self.exit_statuses)
        {
            self.had_quorum_at = now;
            self.refuses_at = None;
            self.is_confirmed |= !self.configuration.is_dormant();
            return;
        }
        self.lacked_quorum_at = now;
        // A node that has not had a lease yet is still joining, and needs more time to make contact.
        let grace_period = if self.lease_until == 0 {
            CONTACT_MS
        } else {
            GRACE_PERIOD_MS
        };
        self.refuses_at.get_or_insert(now + grace_period);
    }

    /// Returns true if the voter of `sender` may still be running at another address.
    ///
    /// In that case the sender runs on a copy of the voter's data directory. Treating the sender as a restart would
    /// displace a member that still holds a lease, and would let one voter vote twice.
    fn is_second_process(&self, now: u64, sender: &VotingMember) -> bool {
        let Some(first) = self.peers.recent_report_of(now, sender.voter) else {
            return false;
        };
        let has_exited = first.is_exiting || self.exit_statuses.contains_key(&first.sender.node);
        // Mutation: `!has_exited` → `!has_exited && false` fails `starts_behind_a_partition`.
        first.sender.node.location != sender.node.location && !has_exited
    }

    /// Merges another node's report into this node's state.
    fn merge_report(&mut self, now: u64, report: &Report, direction: Direction, random: u64) {
        let sender = &report.sender;
        // A node can reach itself under another address, and must not count itself as a second voter.
        if sender.voter == self.me.voter || self.is_of_other_store(report) {
            return;
        }
        // A copy of a directory reports that its original has exited. Until gossip has corrected that, the original
        // must not become a member, because its removal would not wait for its lease.
        let process = (sender.node.location.clone(), report.gossip_generation);
        if self.view.exited.contains(&process) {
            return;
        }
        // Check for lost contact before recording the report. Otherwise the first reports after a pause would
        // restore contact, and this node would never notice that it had been cut off.
        self.note_contact(now);
        self.peers.record(now, report, direction);
        if let Some(newer) = &report.configuration
            && newer.id > self.configuration.id
            && !must_reject(newer, self.me.voter, &self.served_placement)
        {
            // Mutation: `self.has_forgotten_votes(newer)` → `false` fails `ordinary_outages`.
            if self.has_forgotten_votes(newer) {
                self.me.voter = random;
            }
            self.learn(now, newer.clone());
        }
        // Votes and exit statuses apply only to the sender's own epoch.
        if report.configuration_id != self.configuration.id {
            return;
        }
        for member in self.configuration.known() {
            if let Some(status) = report.exit_statuses.get(&member.node) {
                record_exit(&mut self.exit_statuses, member, *status);
            }
            if member.voter == sender.voter && report.is_exiting {
                record_exit(&mut self.exit_statuses, member, member.status_after_exit());
            }
        }
        // A node that is still joining takes no part in Paxos, and ignores the sender's vote.
        if self
            .configuration
            .voters()
            .any(|member| member.voter == self.me.voter)
        {
            self.paxos.follow(&report.vote);
        }
    }

    /// Records the exit of every member whose address has been taken over by the process `responder`.
    ///
    /// The caller must know that `responder` was running after the current configuration was chosen. Two
    /// processes cannot listen on one address, so any other voter at that address has exited.
    fn note_replaced_members(&mut self, responder: &VotingMember) {
        for member in self.configuration.known() {
            if member.voter != responder.voter && member.node.location == responder.node.location {
                record_exit(&mut self.exit_statuses, member, member.status_after_exit());
            }
        }
    }

    /// Returns the report to send to the node at `to`.
    pub fn request(&self, now: u64, to: &Location) -> Report {
        // Include the configuration unless the receiver is known to have it. If several voters have reported from
        // that address, assume the oldest of their configurations. Without any report from there, assume that the
        // receiver has no configuration.
        let oldest_id = self
            .peers
            .reports()
            .filter(|report| report.sender.node.location == *to)
            .map(|report| report.configuration_id)
            .min();
        let is_behind = self.must_send_configuration(oldest_id.unwrap_or_default());
        Report {
            configuration: is_behind.then(|| self.configuration.clone()),
            relayed: self.coverage(now),
            ..self.report(now)
        }
    }
}

/// Records the exit status of `member`, unless a stronger status is already known.
fn record_exit(statuses: &mut ExitStatuses, member: &VotingMember, status: ExitStatus) {
    let known = statuses.entry(member.node.clone()).or_insert(status);
    *known = status.max(*known);
}

/// Returns true if `voter` must reject the configuration `first`. `served_placement` is the placement in which the
/// voter last served requests.
///
/// The first configuration of an era is created without a vote, by copying the placement (the nodes that hold
/// the keys). A member may serve in a different placement before that configuration reaches it. A majority
/// has then changed the membership through gossip, so the configuration is out of date and must not be used.
fn must_reject(
    first: &Configuration,
    voter: Voter,
    served_placement: &BTreeSet<ProcessId>,
) -> bool {
    first.id.epoch == 0
        && first.member(voter).is_some()
        && !served_placement.is_empty()
        && *served_placement != first.placement()
}
