//! `Plan`: works out which configuration a node would like to have next.
//!
//! This is only policy. Paxos and the lease rules stay safe whichever configuration a node proposes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::configuration::{
    Configuration, ConfigurationId, ExitStatus, MAX_VOTING_MEMBERS, VotingMember,
};
use super::report::Report;
use crate::base::location::Location;
use crate::protocol::placement::ProcessId;

/// The size that a cluster keeps without `--cluster-size`. It is the smallest that survives the loss of any one disk.
const REMEMBERED_SIZE: usize = 3;

/// The information from which a node plans the next configuration.
pub(super) struct Plan<'a> {
    pub current: &'a Configuration,
    /// This node's own report.
    pub own: &'a Report,
    /// This node's own report, and the reports of all nodes in service that are in contact with it and have the
    /// same configuration.
    pub reports: Vec<&'a Report>,
    /// The reports of the nodes that have the same configuration and can vote, but cannot hold keys. Such a node is
    /// out of service, or calls between it and this node succeed in only one direction.
    pub impaired: Vec<&'a Report>,
    /// The nodes that are on the ring according to gossip.
    pub ring: &'a BTreeSet<Location>,
    /// The nodes that hold the keys. It is set only while this node's store is settled and serves clients.
    pub settled: Option<&'a BTreeSet<ProcessId>>,
}

impl Plan<'_> {
    /// Returns the configuration with which consensus starts. Its members are the nodes that now hold the keys (the
    /// settled placement). Returns `None` unless this node is the first node of that placement, and all of its
    /// nodes report that they serve in it.
    pub fn first(&self) -> Option<Configuration> {
        let (settled, me) = (self.settled?, &self.own.sender);
        let covers_ring = settled.iter().map(|node| &node.location).eq(self.ring);
        // There are no members yet who could vote. To avoid competing first configurations, only one node of
        // the placement may create one.
        if !covers_ring || settled.first() != Some(&me.node) {
            return None;
        }
        let mut members = Vec::new();
        for node in settled {
            let report = self
                .reports
                .iter()
                .find(|report| report.sender.node == *node)?;
            if report.served_placement != *settled || report.sender.is_leaving {
                return None;
            }
            members.push(report.sender.clone());
        }
        self.with_members(members)
    }

    /// Returns the first configuration of an era, unless there are no `members`.
    pub fn with_members(&self, members: Vec<VotingMember>) -> Option<Configuration> {
        // A generation is the cluster time at which a process started. Using the latest generation as the era makes
        // the new era rank above earlier eras, even if these nodes no longer remember them.
        let started_at = members.iter().map(|it| it.node.generation as u64).max()?;
        Some(Configuration {
            id: ConfigurationId {
                era: started_at.max(self.current.id.era + 1),
                epoch: 0,
                founder: self.own.sender.voter,
            },
            cluster_size: self.cluster_size(&members),
            smallest_placement: members.len(),
            members,
            ..Configuration::default()
        })
    }

    /// Returns the next configuration with all changes that are due, or `None` if nothing needs to change.
    pub fn next(&self) -> Option<Configuration> {
        let current = self.current;
        // Two running members must not share an address. Removing the restarted one could leave the cluster without
        // a majority, so wait: its next reply to any member proves that the former holder has exited.
        if self
            .reports
            .iter()
            .any(|report| self.has_taken_address(&report.sender))
        {
            return None;
        }
        let mut members: Vec<VotingMember> = current
            .members
            .iter()
            .filter_map(|member| self.carry_over(member))
            .collect();
        self.admit(&mut members);
        // If gossip shows a node that is about to join, the last members postpone leaving. Otherwise they
        // would exit with nobody to hand their keys to.
        let is_joining = |at: &Location| {
            current
                .members
                .iter()
                .all(|member| member.node.location != *at)
        };
        let leaves_too_early =
            members.iter().all(|member| member.is_leaving) && self.ring.iter().any(is_joining);
        // Never remove the last members, because an empty list would turn the consensus off.
        if members.is_empty() || leaves_too_early {
            members.clone_from(&current.members);
        }
        let mut next = Configuration {
            absent: self.absent(&members),
            cluster_size: self.cluster_size(&members),
            members,
            ..current.clone()
        };
        next.standbys = self.standbys(&next);
        next.smallest_placement = self.smallest_placement(&next);
        if next == *current || next.is_too_few(next.placement().len()) {
            return None;
        }
        next.id = self.next_id();
        Some(next)
    }

    /// Returns a next configuration with the same members.
    pub fn unchanged(&self) -> Configuration {
        Configuration {
            id: self.next_id(),
            ..self.current.clone()
        }
    }

    /// Returns the largest `--cluster-size` of the `members`. If none of them has the option, the cluster keeps its
    /// size, and raises it to [`REMEMBERED_SIZE`] once it has that many data directories.
    fn cluster_size(&self, members: &[VotingMember]) -> usize {
        let mut sizes = Vec::new();
        for report in &self.reports {
            if members.iter().any(|it| it.voter == report.sender.voter) {
                sizes.push(report.cluster_size);
            }
        }
        if sizes.len() < members.len() {
            return self.current.cluster_size;
        }
        // The voters that are away may be the only ones that have been given a larger number.
        let is_member = |voter: &VotingMember| members.iter().any(|it| it.voter == voter.voter);
        let may_shrink = self.current.voters().all(is_member);
        let directories = members.iter().filter(|it| it.is_durable).count();
        match sizes.into_iter().max() {
            Some(largest @ 1..) if may_shrink || largest > self.current.cluster_size => largest,
            // Mutation: `directories >= REMEMBERED_SIZE` → `directories > 99` fails `ordinary_outages`.
            Some(0) if directories >= REMEMBERED_SIZE => {
                self.current.cluster_size.max(REMEMBERED_SIZE)
            }
            _ => self.current.cluster_size,
        }
    }

    /// Returns the standbys for the members of `next`: the former voters that keep their votes, or else a tie-breaker.
    fn standbys(&self, next: &Configuration) -> Vec<VotingMember> {
        let may_keep_vote = |voter: &&VotingMember| {
            voter.is_durable
                && !voter.is_retiring
                && next.member(voter.voter).is_none()
                && self.exit_status(voter) != Some(ExitStatus::Declared)
        };
        let mut standbys = Vec::from_iter(self.current.voters().filter(may_keep_vote).cloned());
        if standbys.len() > next.kept_votes() {
            // Prefer a node that is running, and then one whose address no member has taken over.
            standbys.sort_by_key(|standby| {
                let address = &standby.node.location;
                let is_running = self
                    .impaired
                    .iter()
                    .any(|it| it.sender.voter == standby.voter);
                let is_replaced = next.members.iter().any(|it| it.node.location == *address);
                (!is_running, is_replaced)
            });
            standbys.truncate(next.kept_votes());
        }
        if standbys.is_empty() {
            standbys.extend(self.tie_breaker(&next.members));
        }
        standbys
    }

    /// Returns a faulty node that is to be the standby of a configuration with these `members`.
    ///
    /// A majority of four voters is three, and so is a majority of five. Adding a voter to an even number of
    /// members therefore costs nothing, and lets the cluster survive one more failure.
    fn tie_breaker(&self, members: &[VotingMember]) -> Option<VotingMember> {
        if members.len() % 2 == 1 {
            return None;
        }
        let is_eligible = |node: &VotingMember| {
            members.iter().all(|member| member.voter != node.voter)
                && self.exit_status(node).is_none()
        };
        if let Some(present) = self.current.standbys.first()
            && is_eligible(present)
            && !self.is_reported_silent_by_quorum(present)
        {
            // The tie-breaker may have a new generation. Take its entry from its latest report, because an exit is
            // recognized only if the configuration names the process that has exited.
            let mut senders = self.impaired.iter().map(|report| &report.sender);
            let reported = senders.find(|sender| sender.voter == present.voter);
            return Some(reported.unwrap_or(present).clone());
        }
        // A healthy node that is joining seems impaired for a moment, because it calls before it is called. So a
        // candidate must be a current member, or must say that it is out of service.
        let candidate = self.impaired.iter().find(|report| {
            let is_member = self.current.member(report.sender.voter).is_some();
            (is_member || !report.is_in_service()) && is_eligible(&report.sender)
        });
        candidate.map(|report| report.sender.clone())
    }

    fn exit_status(&self, member: &VotingMember) -> Option<ExitStatus> {
        self.own.exit_statuses.get(&member.node).copied()
    }

    /// Returns true if `sender` is a member that has restarted at the address of another, whose exit is not proven.
    fn has_taken_address(&self, sender: &VotingMember) -> bool {
        let member = self.current.member(sender.voter);
        member.is_some_and(|member| sender.node.generation > member.node.generation)
            && self.current.members.iter().any(|other| {
                other.voter != sender.voter
                    && other.node.location == sender.node.location
                    && self.exit_status(other).is_none()
            })
    }

    /// Returns the entry for `member` in the next configuration, or `None` if the member is to be removed.
    fn carry_over(&self, member: &VotingMember) -> Option<VotingMember> {
        let is_own = |report: &&Report| report.sender.voter == member.voter;
        let has_withdrawn = |report: &&Report| is_own(report) && !report.is_in_service();
        if self.impaired.iter().any(has_withdrawn) {
            return None;
        }
        let reported = self
            .reports
            .iter()
            .copied()
            .find(is_own)
            .map(|report| &report.sender);
        // A member that has restarted from its data directory stays, under its new `ProcessId`.
        if let Some(restarted) = reported
            && restarted.node.generation > member.node.generation
        {
            return Some(restarted.clone());
        }
        if self.is_reported_silent_by_quorum(member) {
            return None;
        }
        // When the whole cluster is being shut down, members with a data directory stay in the
        // configuration after they exit. Any majority of them can then start the cluster again.
        let is_shutting_down = self.reports.iter().all(|report| report.sender.is_leaving);
        match self.exit_status(member) {
            Some(ExitStatus::Lost | ExitStatus::Declared | ExitStatus::Outlived) => None,
            Some(ExitStatus::Exited) if !is_shutting_down => None,
            Some(ExitStatus::Exited) | None => Some(VotingMember {
                is_leaving: member.is_leaving || reported.is_some_and(|sender| sender.is_leaving),
                is_retiring: member.is_retiring
                    || reported.is_some_and(|sender| sender.is_retiring),
                ..member.clone()
            }),
        }
    }

    /// Returns true if a quorum reports that it has lost contact with `member`. If fewer reports were enough, one
    /// broken link could remove a healthy member that all other members can reach.
    fn is_reported_silent_by_quorum(&self, member: &VotingMember) -> bool {
        let mut accusations = self
            .reports
            .iter()
            .filter(|report| report.silent_members.contains(&member.voter));
        let mut reporters = Vec::from_iter(accusations.clone().map(|report| report.sender.voter));
        // A standby is in no position to judge who is silent, so it is counted as agreeing. If two halves of the
        // members report each other as silent, Paxos decides which half stays. That must not be a half that is about
        // to exit, to which everybody seems silent once it has closed its ports.
        if accusations.any(|report| !report.sender.is_leaving) {
            reporters.extend(self.current.standbys.iter().map(|it| it.voter));
        }
        self.current
            .is_quorum(self.own.sender.voter, &reporters, &self.own.exit_statuses)
    }

    /// Adds the nodes that want to join to `members`.
    fn admit(&self, members: &mut Vec<VotingMember>) {
        // Limit the additions so that the existing members remain a majority, and keep their quorum if all
        // the new nodes disappear again. A cluster of one may still add one node, or it could never grow.
        let limit = match members.len() {
            0 => MAX_VOTING_MEMBERS,
            kept => (2 * kept - 1).clamp(2, MAX_VOTING_MEMBERS),
        };
        // All nodes must choose the same joiners, because a barrier may wait for their copies. Joiners with newer keys
        // go first: if a range has lost its holders, the barrier continues with the newest copy that a member has.
        let mut reports = self.reports.clone();
        reports.sort_by_key(|it| {
            let recency = it.claim.as_ref().and_then(|claim| claim.recency());
            (Reverse(recency), it.sender.voter)
        });
        for joiner in reports.iter().map(|report| &report.sender) {
            let was_absent = self
                .current
                .absent
                .iter()
                .any(|member| member.voter == joiner.voter);
            let is_new = self.current.member(joiner.voter).is_none()
                && members
                    .iter()
                    .all(|member| member.node.location != joiner.node.location);
            let has_vote = self.current.voters().any(|it| it.voter == joiner.voter);
            let has_room = has_vote || members.len() < limit;
            // A removed member that returns is added even if it is leaving, because it may have keys to hand
            // over.
            if is_new && has_room && (was_absent || !joiner.is_leaving) {
                members.push(joiner.clone());
            }
        }
    }

    /// Returns the absent members for a next configuration with these `members`. They are the removed members that
    /// may return and whose keys may still be needed.
    fn absent(&self, members: &[VotingMember]) -> Vec<VotingMember> {
        let current = self.current;
        // The barrier knows exactly whose keys are needed.
        if current.layout.is_some() {
            return current.absent.clone();
        }
        // Once the store has settled, the members hold every key, and nodes that were removed earlier are
        // not needed any more.
        let still_needed: &[VotingMember] = if self.is_settled() {
            &[]
        } else {
            &current.absent
        };
        let absent = current.members.iter().chain(still_needed).filter(|former| {
            let may_return = self.exit_status(former) < Some(ExitStatus::Lost);
            may_return && members.iter().all(|member| member.voter != former.voter)
        });
        absent.take(MAX_VOTING_MEMBERS).cloned().collect()
    }

    fn is_settled(&self) -> bool {
        let placement = self.current.placement();
        self.settled == Some(&placement) && !placement.is_empty()
    }

    /// Returns the size of the smallest placement from the last settled one up to the placement of `next`.
    fn smallest_placement(&self, next: &Configuration) -> usize {
        if next.layout.is_some() {
            return next.placement().len();
        }
        let so_far = if self.is_settled() {
            self.current.placement().len()
        } else {
            self.current.smallest_placement
        };
        match next.placement().len() {
            // An empty placement has no primaries, and so takes no writes.
            0 => so_far,
            nodes => nodes.min(so_far),
        }
    }

    /// Returns the id of the next configuration.
    fn next_id(&self) -> ConfigurationId {
        let (id, voters) = (self.current.id, self.current.voters());
        let declared = voters
            .clone()
            .filter(|member| self.exit_status(member) >= Some(ExitStatus::Declared));
        let epoch = id.epoch + 1;
        // A majority that is gone may have chosen other configurations that this node has not
        // seen. A new era ranks above all of them, so the operator's decision wins if those members return.
        if 2 * declared.count() > voters.count() {
            ConfigurationId {
                era: id.era + 1,
                epoch,
                founder: self.own.sender.voter,
            }
        } else {
            ConfigurationId { epoch, ..id }
        }
    }
}
