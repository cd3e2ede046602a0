//! `Configuration`: the voting members of one epoch, and the rule for which sets of them form a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use super::id::{ConfigurationId, Voter};
use super::layout::Layout;
use crate::protocol::placement::ProcessId;

/// The limit on the number of members, and also on the number of absent members. It is far above the dozens
/// of nodes that a store is designed for.
pub(super) const MAX_VOTING_MEMBERS: usize = 1_000;

/// One member of a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VotingMember {
    /// The id under which the member votes.
    pub voter: Voter,
    /// The id under which the member holds keys.
    pub node: ProcessId,
    /// True if the member has a data directory, so that it can vote as the same voter after a restart.
    pub is_durable: bool,
    /// True if the member is handing its keys over to the others. It still votes, but is assigned no keys.
    pub is_leaving: bool,
    /// True if the member is leaving for good. It then keeps no vote, and does not count towards the cluster size.
    pub is_retiring: bool,
}

/// What is known about a member that has stopped running, ordered from the weakest claim to the strongest.
///
/// A refused connection does not prove that a process has exited, because a firewall can refuse it too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExitStatus {
    /// The process has exited. The member may restart from its data directory and vote again.
    Exited,
    /// The process has exited and had no data directory, so its voter can never vote again.
    Lost,
    /// An operator has declared that the member will never return.
    Declared,
    /// The member is one of a majority that was lost while another member still held a lease. That lease proves that
    /// the majority had not gone on without its holder, so no operator has to decide.
    Outlived,
}

/// The members that are known to have exited or were declared gone, each with its status.
pub type ExitStatuses = BTreeMap<ProcessId, ExitStatus>;

/// The list of voting members. It is in force for one epoch, which lasts until the members agree on the next list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The id of this configuration.
    pub id: ConfigurationId,
    /// The voting members. The list is empty while consensus is not in use.
    pub members: Vec<VotingMember>,
    /// The members that were removed since the store last finished a rebalance, and that may return. They may
    /// hold the only replicas of some keys.
    pub absent: Vec<VotingMember>,
    /// The nodes that have a vote, but are away or too faulty to be members. They are not replicas of any key, and
    /// neither give nor need grants.
    pub standbys: Vec<VotingMember>,
    /// The number of voters below which the cluster does not shrink by itself, or 0.
    pub cluster_size: usize,
    /// A lower bound on the number of members in each placement since the store last settled. It is 0 if the
    /// configuration has passed through a release that lacks this field.
    pub smallest_placement: usize,
    /// Who leads the log, and who holds which keys. None unless the store is on the log.
    pub layout: Option<Arc<Layout>>,
}

impl VotingMember {
    /// Returns the status that this member gets when its process is known to have exited.
    pub(super) fn status_after_exit(&self) -> ExitStatus {
        if self.is_durable {
            ExitStatus::Exited
        } else {
            ExitStatus::Lost
        }
    }
}

impl Configuration {
    /// Returns true if the configuration has no members. The store then takes its members from gossip.
    pub fn is_dormant(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns the member that votes as `voter`, if there is one.
    pub fn member(&self, voter: Voter) -> Option<&VotingMember> {
        self.members.iter().find(|member| member.voter == voter)
    }

    /// Returns the position of `node` among the members, if it is one.
    pub(crate) fn seat_of(&self, node: &ProcessId) -> Option<usize> {
        self.members.iter().position(|member| member.node == *node)
    }

    /// Returns true if `node` is a member. An earlier or later process at the same address does not count.
    pub fn contains(&self, node: &ProcessId) -> bool {
        self.members.iter().any(|member| member.node == *node)
    }

    /// Returns the nodes on which keys are placed, which are all members that are not leaving.
    pub fn placement(&self) -> BTreeSet<ProcessId> {
        let staying = self.members.iter().filter(|member| !member.is_leaving);
        staying.map(|member| member.node.clone()).collect()
    }

    /// Returns the nodes that vote on the next configuration, which are the members and the standbys.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &VotingMember> + Clone {
        self.members.iter().chain(&self.standbys)
    }

    /// Returns the voters, followed by the absent members (removed members that may return).
    pub(crate) fn known(&self) -> impl Iterator<Item = &VotingMember> {
        self.voters().chain(&self.absent)
    }

    /// Returns how many nodes with a data directory keep their votes while they are away. Two voters would both be
    /// needed for every decision, so two members keep a third vote even without a cluster size.
    pub(super) fn kept_votes(&self) -> usize {
        let is_pair = self.members.len() == 2 && self.members.iter().all(|it| it.is_durable);
        // Mutation: `is_pair` → `false` fails `a_rebooted_member_makes`.
        let voters = self.cluster_size.max(if is_pair { 3 } else { 0 });
        voters.saturating_sub(self.members.len())
    }

    /// Returns true if the cluster size forbids a placement of this many nodes. The other voters could restart
    /// without them, and would lack their writes.
    pub(crate) fn is_too_few(&self, nodes: usize) -> bool {
        let voters = self.voters().filter(|it| !it.is_retiring).count();
        // Mutation: `self.cluster_size > 0` → `false` fails `ordinary_outages`.
        self.cluster_size > 0 && 2 * nodes <= self.cluster_size.min(voters)
    }

    /// Returns this configuration as it will be once the retirement of `voter` is agreed.
    pub(super) fn with_retirement_of(&self, voter: Voter) -> Configuration {
        let mut next = self.clone();
        for member in &mut next.members {
            member.is_retiring |= member.voter == voter;
        }
        next
    }

    /// Returns true if `voters` are enough to choose the next configuration, as judged by the member `me`.
    ///
    /// A majority of the voters is always a quorum. Exactly half are a quorum if all other voters are
    /// lost or declared gone, because the other half can then never make a competing decision. Fewer than
    /// half are a quorum only if all other voters are declared gone or outlived.
    pub fn is_quorum(&self, me: Voter, voters: &[Voter], exit_statuses: &ExitStatuses) -> bool {
        let mut missing = self
            .voters()
            .filter(|member| !voters.contains(&member.voter));
        let (missing_count, total) = (missing.clone().count(), self.voters().count());
        if 2 * missing_count < total {
            return true;
        }
        // A missing majority may have chosen a configuration that none of `voters` knows, so it is not enough
        // that it is lost. If exactly half are missing, every majority includes one of `voters`. It
        // is then enough that the missing members can never vote again.
        let required = if 2 * missing_count == total {
            ExitStatus::Lost
        } else {
            ExitStatus::Declared
        };
        // This node is evidently running, so it never counts itself as gone, whatever others report.
        missing
            .all(|member| member.voter != me && exit_statuses.get(&member.node) >= Some(&required))
    }
}
