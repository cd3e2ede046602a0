//! `Core`: the consensus state machine of one node.
//!
//! The core does no I/O. Time and randomness are passed in as arguments, and all times are milliseconds on
//! this node's clock. This file has the state and the outputs. `inputs` handles ticks and messages,
//! and `epoch` chooses the next configuration. `hubs` saves calls during a decision, and `relay` saves calls while
//! there is nothing to decide. `confirmation` recognizes a saved configuration that is no longer in force.
//! `succession` founds a store on the log, and plans its next epoch.

mod confirmation;
mod epoch;
mod hubs;
mod inputs;
mod relay;
mod succession;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::relay::Rest;
use super::barrier::Obstacle;
use super::configuration::{Configuration, ExitStatus, ExitStatuses, Voter, VotingMember};
use super::layout::Claim;
use super::leases::Leases;
use super::paxos::{Ballot, PaxosState};
use super::peer_reports::{
    CONTACT_MS, PeerReports, SILENCE_MS, SILENCE_SPREAD_MS, TIE_BREAKER_SILENCE_MS,
};
use super::report::Report;
use super::state::{LeaseStatus, LocalView, Promises};
use crate::base::location::Location;
use crate::protocol::placement::ProcessId;

/// The number of its earlier generations that a node remembers.
const MAX_GENERATIONS: usize = 64;

/// The consensus state of one node.
#[derive(Debug)]
pub struct Core {
    /// This node's entry in the list of members. A node that is not a member yet asks to be added with this entry.
    me: VotingMember,
    /// The latest generations that this node had before the present one, oldest first.
    earlier_generations: Vec<i64>,
    /// The newest configuration that this node knows.
    configuration: Configuration,
    /// This node's vote on the next configuration.
    paxos: PaxosState<Configuration>,
    exit_statuses: ExitStatuses,
    leases: Leases,
    /// When this node's lease expires. The lease carries over into later epochs while the node is a member.
    lease_until: u64,
    peers: PeerReports,
    rest: Rest,
    /// What gossip and the store knew at the last tick.
    view: LocalView,
    /// The placement in which this node last served requests. Empty while consensus is in use.
    served_placement: BTreeSet<ProcessId>,
    /// The last time at which this node was in contact with a quorum.
    had_quorum_at: u64,
    /// The last time at which this node lacked contact with a quorum, or was not a member.
    lacked_quorum_at: u64,
    /// When this node starts to refuse requests. It is set only while the node has no contact with a quorum.
    refuses_at: Option<u64>,
    /// The highest known ballot, and the time since which this node has waited for its result. `None` unless a
    /// decision is due.
    waiting: Option<(Ballot, u64)>,
    is_exiting: bool,
    /// True once this process has been in contact with a quorum, or has served requests without consensus. Until
    /// then its saved configuration may be out of date (see `confirmation`).
    is_confirmed: bool,
    /// How long a member must be silent before this node wants it removed.
    tolerated_silence: u64,
    /// What this node's log has. None unless the node is on the log.
    claim: Option<Arc<Claim>>,
    obstacle: Option<Obstacle>,
}

impl Core {
    /// Creates the core of a process that starts as `node`. `promises` is the state that an earlier process
    /// saved. A new node passes default promises with a random voter id.
    pub fn new(now: u64, mut node: ProcessId, is_durable: bool, promises: Promises) -> Core {
        let view = LocalView {
            generation: node.generation,
            ..LocalView::default()
        };
        // The other members recognize a restart by a higher generation, so this process must exceed the saved
        // generation. The generation from gossip may be too low for that, because the saved generation was raised
        // each time that this node was removed. The step varies, so that two copies of a directory take different ones.
        let mut generation = node.generation;
        if generation <= promises.generation {
            generation = promises
                .generation
                .saturating_add(1 + generation.rem_euclid(1_000));
        }
        node.generation = promises.generation;
        let mut core = Core {
            earlier_generations: promises.earlier_generations,
            me: VotingMember {
                voter: promises.voter,
                node,
                is_durable,
                is_leaving: false,
                is_retiring: false,
            },
            configuration: promises.configuration,
            paxos: promises.vote,
            exit_statuses: ExitStatuses::new(),
            leases: Leases::new(now),
            lease_until: 0,
            peers: PeerReports::default(),
            rest: Rest::new(now),
            view,
            served_placement: BTreeSet::new(),
            had_quorum_at: now,
            lacked_quorum_at: now,
            refuses_at: None,
            waiting: None,
            is_exiting: false,
            is_confirmed: false,
            tolerated_silence: SILENCE_MS,
            claim: None,
            obstacle: None,
        };
        core.set_generation(generation);
        core
    }

    fn set_generation(&mut self, generation: i64) {
        if generation != self.me.node.generation {
            let earlier = &mut self.earlier_generations;
            earlier.push(self.me.node.generation);
            earlier.drain(..earlier.len().saturating_sub(MAX_GENERATIONS));
            self.me.node.generation = generation;
        }
    }

    /// Returns the addresses of the nodes with which this node should exchange reports.
    pub fn targets(&self) -> BTreeSet<Location> {
        let known = self
            .configuration
            .known()
            .map(|member| &member.node.location);
        let heard = self
            .peers
            .reports()
            .map(|report| &report.sender.node.location);
        let all = known.chain(heard).chain(&self.view.ring);
        all.filter(|at| **at != self.me.node.location)
            .cloned()
            .collect()
    }

    /// Returns true if every known member at `location` has sent a report since this process started, and has not
    /// been replaced since.
    pub fn has_heard(&self, location: &Location) -> bool {
        self.configuration
            .known()
            .filter(|member| member.node.location == *location)
            .all(|member| {
                self.peers.report_of(member.voter).is_some()
                    && !self.exit_statuses.contains_key(&member.node)
            })
    }

    /// Returns the id under which this node votes.
    pub(super) fn voter(&self) -> Voter {
        self.me.voter
    }

    /// Returns the state that must be on disk before this node sends a report or uses its lease.
    pub fn promises(&self) -> Promises {
        Promises {
            voter: self.me.voter,
            generation: self.me.node.generation,
            earlier_generations: self.earlier_generations.clone(),
            configuration: self.configuration.clone(),
            vote: self.paxos.clone(),
        }
    }

    /// Returns the configuration and lease that the store acts on, or `None` while consensus is not in use.
    pub fn lease_status(&self, now: u64) -> Option<LeaseStatus> {
        if self.configuration.is_dormant() {
            return None;
        }
        // A node that has lost contact with a quorum may still serve until its lease expires.
        let has_stopped = self
            .refuses_at
            .is_some_and(|at| now >= at.max(self.lease_until));
        let awaited = if has_stopped {
            let voters = self.configuration.voters();
            voters
                .filter(|member| !self.reaches(now, member, CONTACT_MS))
                .map(|member| member.node.location.clone())
                .collect()
        } else {
            Vec::new()
        };
        let mut key_holders = self
            .configuration
            .members
            .iter()
            .chain(&self.configuration.absent);
        let known = self.configuration.known();
        let has_just_exited = |member: &VotingMember| {
            self.peers
                .report_of(member.voter)
                .is_some_and(|it| it.is_exiting || self.exit_statuses.contains_key(&it.sender.node))
        };
        let unreached =
            known.filter(|it| !self.reaches(now, it, CONTACT_MS) || has_just_exited(it));
        let in_reach = self.configuration.voters().count() - awaited.len();
        Some(LeaseStatus {
            unreached: unreached.map(|member| member.node.clone()).collect(),
            is_irreplaceable: self.me.is_leaving
                && self.is_too_few(self.view.ring.len().min(in_reach)),
            me: self.me.node.clone(),
            configuration: self.configuration.clone(),
            lease_until: self.lease_until,
            awaited,
            is_needed: key_holders.any(|member| member.voter == self.me.voter),
            is_steady: self.is_steady(now),
            voter: self.me.voter,
            has_promised: self.paxos.promised.round > 0,
            obstacle: self.obstacle.clone(),
        })
    }

    /// Returns true if the cluster size forbids a placement of this many nodes, even if this node is retiring.
    fn is_too_few(&self, nodes: usize) -> bool {
        if self.me.is_retiring {
            return self
                .configuration
                .with_retirement_of(self.me.voter)
                .is_too_few(nodes);
        }
        self.configuration.is_too_few(nodes)
    }

    /// Returns true if no member is about to be removed or replaced, as far as this node can tell.
    fn is_steady(&self, now: u64) -> bool {
        // A member that has returned is still removed if a vote on its removal has begun, so contact with
        // all members is not enough.
        let wants_no_change =
            |report: &Report| report.vote.accepted.is_none() && report.silent_members.is_empty();
        let is_steady = |member: &VotingMember| {
            if member.voter == self.me.voter {
                return *member == self.me;
            }
            self.reaches(now, member, CONTACT_MS)
                && self.current_report_of(member).is_some_and(wants_no_change)
        };
        // The store tolerates fewer failures until a decision has recorded that it has settled.
        let configuration = &self.configuration;
        let is_recorded = configuration.absent.is_empty()
            && configuration.smallest_placement >= configuration.placement().len();
        !self.is_deciding() && is_recorded && configuration.members.iter().all(is_steady)
    }

    /// Returns true if this node wants a next configuration, or has accepted one.
    fn is_deciding(&self) -> bool {
        self.waiting.is_some() || self.paxos.accepted.is_some()
    }

    /// Returns the latest report of `member`, if it shows that the member is running in the current epoch.
    fn current_report_of(&self, member: &VotingMember) -> Option<&Report> {
        self.peers.report_of(member.voter).filter(|report| {
            report.configuration_id == self.configuration.id
                && report.sender.node == member.node
                && !report.is_exiting
        })
    }

    /// Returns the part of this node's report that is the same for every receiver. The caller should send each
    /// change of the report to the other nodes. `hubs` decides which nodes must get the change at once.
    pub fn report(&self, now: u64) -> Report {
        Report {
            sender: self.me.clone(),
            gossip_generation: self.view.generation,
            is_exiting: self.is_exiting,
            configuration_id: self.configuration.id,
            configuration: None,
            vote: self.paxos.clone(),
            vote_counts: self.vote_counts(now),
            silent_members: self.silent_members(now),
            exit_statuses: self.exit_statuses.clone(),
            served_placement: self.served_placement.clone(),
            grants: false,
            is_resting: self.rest.is_resting,
            relayed: None,
            grants_covered: false,
            is_out_of_service: self.view.is_out_of_service,
            holds_store: self.configuration.is_dormant() && self.view.holds_store,
            cluster_size: self.view.cluster_size,
            claim: self.claim.clone(),
        }
    }

    /// Returns the members that this node wants to have removed because they are silent.
    fn silent_members(&self, now: u64) -> Vec<Voter> {
        // A node that was itself cut off or paused has heard from nobody, and would accuse healthy members.
        // So it lists silent members only after it has been in contact with a quorum for `SILENCE_MS`.
        let can_judge =
            now >= self.lacked_quorum_at + SILENCE_MS && now < self.had_quorum_at + CONTACT_MS;
        if !can_judge {
            return Vec::new();
        }
        let silent_for = |time: u64| {
            let members = self.configuration.members.iter();
            members.filter(move |member| !self.reaches(now, member, time))
        };
        // Members that fell silent together are removed together. A second decision would have to wait for the
        // grants that every new epoch assumes, which nearly doubles the outage.
        let mut tolerated = self.tolerated_silence;
        if silent_for(tolerated).next().is_some() {
            tolerated -= SILENCE_SPREAD_MS;
        }
        // A founder that has not heard of the first configuration serves without a lease, which no wait would end.
        let uses_leases = |member: &&VotingMember| {
            self.peers
                .report_of(member.voter)
                .is_none_or(|it| it.served_placement.is_empty())
        };
        let silent = silent_for(tolerated).filter(uses_leases);
        let standbys = self.configuration.standbys.iter();
        let lost = standbys
            .filter(|it| self.is_tie_breaker(it) && !self.reaches(now, it, TIE_BREAKER_SILENCE_MS));
        silent.chain(lost).map(|member| member.voter).collect()
    }

    /// Returns true if `voter` is a standby that has its vote only while it is running.
    fn is_tie_breaker(&self, voter: &VotingMember) -> bool {
        self.configuration.standbys.contains(voter)
            && !(voter.is_durable && self.configuration.kept_votes() > 0)
    }

    /// Returns true if `member` is this node, or was in contact with it in the last `within` milliseconds.
    fn reaches(&self, now: u64, member: &VotingMember, within: u64) -> bool {
        let voter = member.voter;
        let is_out_of_service = self
            .peers
            .report_of(voter)
            .is_some_and(|it| !it.is_in_service());
        // At its cluster size, the store needs a majority that holds keys, so a mere vote is of no use.
        if is_out_of_service
            && self.configuration.voters().count() <= self.configuration.cluster_size
        {
            return false;
        }
        // A node that only votes does not have to be reachable as a replica. Requests and replies both carry its
        // vote, so calls in one direction are enough.
        let only_votes = is_out_of_service || self.is_tie_breaker(member);
        voter == self.me.voter
            || self.peers.has_contact(now, voter, within)
            || (only_votes && self.peers.has_heard(now, voter, within))
    }

    /// Returns true if this node has accepted a next configuration, and its vote may be counted. The vote does not
    /// count while a member that would be removed may still be serving on a grant from this node.
    fn vote_counts(&self, now: u64) -> bool {
        let Some((_, next)) = &self.paxos.accepted else {
            return false;
        };
        self.configuration.members.iter().all(|member| {
            // There is no need to wait for a voter that stays. If it stays under a new generation, it has already
            // stopped serving under the old generation.
            let stays = next.member(member.voter).is_some();
            // `Declared` is left out on purpose: the operator may be wrong, and the member may be running.
            let has_exited = matches!(
                self.exit_statuses.get(&member.node),
                Some(ExitStatus::Exited | ExitStatus::Lost | ExitStatus::Outlived)
            );
            // A node that goes out of service gives up its lease and takes a new generation.
            let has_withdrawn = self.peers.report_of(member.voter).is_some_and(|report| {
                !report.is_in_service() && report.sender.node.generation > member.node.generation
            });
            // Any other member may be serving on our grant. If the vote counted before that grant expires,
            // the member could answer reads with values that the new configuration has overwritten.
            stays
                || has_exited
                || has_withdrawn
                // Mutation: `!self.leases.has_unexpired_grant_to(now, member.voter)` → `true` fails `only_the_others`.
                || !self.leases.has_unexpired_grant_to(now, member.voter)
        })
    }
}
