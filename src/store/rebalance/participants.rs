//! `Participants`: which processes take part in the store, and what they have last reported.

use std::collections::{BTreeMap, BTreeSet};

use super::progress::{RebalanceStatus, Role};
use crate::base::location::Location;
use crate::protocol::placement::ProcessId;

/// The processes that take part in the cluster, as reported by gossip or by consensus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberSnapshot {
    /// This process.
    pub me: ProcessId,
    /// The members on the ring. This node is not included while it is leaving.
    pub live: BTreeSet<ProcessId>,
    /// The members that have left the ring but still reply to calls.
    pub leaving: BTreeSet<ProcessId>,
}

/// Says who has chosen the members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Authority {
    /// None if each node decides for itself, based on gossip.
    pub vote: Option<VoteResult>,
    /// The unreachable members, if the store cannot serve without them.
    pub awaited: Vec<Location>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VoteResult {
    /// Whether this process is one of the agreed members. It does not know its peers before that.
    pub is_member: bool,
    /// The members that were removed since the store last settled, and that may still return.
    pub absent: Vec<Location>,
    /// A lower bound on the number of members in each placement since then.
    pub smallest_placement: usize,
}

/// What gossip knows about the members. It is also used under consensus.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Liveness {
    /// The members that are down and may still be serving clients.
    pub silent: BTreeSet<ProcessId>,
    pub out_of_service: Vec<Location>,
    /// The members that are running or out of reach.
    pub expected: BTreeSet<Location>,
}

#[derive(Debug, Default)]
pub(crate) struct Participants {
    pub(super) live: BTreeSet<ProcessId>,
    pub(super) leaving: BTreeSet<ProcessId>,
    /// The leaving members that have stopped replying.
    pub(super) unresponsive: BTreeSet<ProcessId>,
    pub(super) liveness: Liveness,
    /// The latest status of each member.
    pub(super) statuses: BTreeMap<ProcessId, RebalanceStatus>,
    /// The members that have confirmed that they treat this node as a peer and share its placement list.
    pub(super) confirmations: BTreeSet<ProcessId>,
    /// Whether a member has continued without this node, because this node was leaving and did not reply.
    pub(super) have_given_up: bool,
    /// Whether this node has ever known another member.
    pub(super) have_met: bool,
}

impl Participants {
    /// Replaces the members, and forgets the reports of the former ones.
    pub(super) fn update(&mut self, MemberSnapshot { me, live, leaving }: MemberSnapshot) {
        // Leaving members count too, because a peer may have joined and left between two updates.
        self.have_met |= live.iter().any(|node| *node != me) || !leaving.is_empty();
        self.statuses
            .retain(|node, _| live.contains(node) || leaving.contains(node));
        self.unresponsive.retain(|node| leaving.contains(node));
        (self.live, self.leaving) = (live, leaving);
    }

    /// Returns the live members, and the leaving members that still reply.
    pub(super) fn active(&self) -> impl Iterator<Item = &ProcessId> {
        let leaving = self.leaving.difference(&self.unresponsive);
        self.live.iter().chain(leaving)
    }

    /// Returns true if the process is neither live nor leaving.
    pub fn is_down(&self, node: &ProcessId) -> bool {
        !self.live.contains(node) && !self.leaving.contains(node)
    }

    /// Returns true if the peers of `me` have said which keys they bring. A peer that has a placement list has said
    /// whether it takes part in a restore, so two directories never wait for each other.
    pub(super) fn have_described_store(&self, me: &ProcessId) -> bool {
        let is_complete = |it: &RebalanceStatus| {
            let is_decided = it.read_placement_id.is_some() || it.report.role != Role::Undecided;
            is_decided && it.report.lineage.is_some()
        };
        self.active()
            .all(|node| node == me || self.status(node).is_some_and(is_complete))
    }

    pub fn status(&self, node: &ProcessId) -> Option<&RebalanceStatus> {
        self.statuses.get(node)
    }
}
