//! `Configuration`: the members of one epoch, of which a quorum chooses the next.

use std::collections::{BTreeMap, BTreeSet};

use crate::store::placement::NodeId;

/// The most members, and the most absent ones. Stores are for dozens of nodes.
pub(super) const MAX_VOTING_MEMBERS: usize = 1_000;

/// Names a data directory, or a process without one.
pub type Voter = u64;

/// One member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VotingMember {
    /// Who votes.
    pub voter: Voter,
    /// Who holds keys.
    pub node: NodeId,
    /// The voter outlasts its process.
    pub is_durable: bool,
    /// It hands its keys over. It votes, but is not in the placement.
    pub is_leaving: bool,
}

/// Orders configurations: a node takes the largest that it hears of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigurationId {
    /// Grows when consensus begins, and when an operator overrides a majority.
    pub era: u64,
    /// Counts the decisions since consensus began.
    pub epoch: u64,
    /// Who began the era. Tells networks apart that were started separately with one id.
    pub founder: Voter,
}

/// What is known of the end of a member. A refused connection tells nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExitStatus {
    /// Its process has ended. Its voter may return with its directory.
    Ended,
    /// Its process has ended, and its voter with it.
    Lost,
    /// An operator says that it never returns.
    Declared,
}

/// The members of whose end something is known.
pub type ExitStatuses = BTreeMap<NodeId, ExitStatus>;

/// The members of one epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Configuration {
    /// Its place in the order.
    pub stamp: ConfigurationId,
    /// The members. None while the store follows gossip.
    pub seats: Vec<VotingMember>,
    /// Those that were dropped since the store was last settled and may return. They may have the only
    /// copies of some keys.
    pub absent: Vec<VotingMember>,
}

impl VotingMember {
    /// What follows from the end of its process.
    pub(super) fn fate_at_exit(&self) -> ExitStatus {
        if self.is_durable {
            ExitStatus::Ended
        } else {
            ExitStatus::Lost
        }
    }
}

impl Configuration {
    /// Does the store follow gossip?
    pub fn is_dormant(&self) -> bool {
        self.seats.is_empty()
    }

    /// The seat of that voter.
    pub fn seat(&self, voter: Voter) -> Option<&VotingMember> {
        self.seats.iter().find(|seat| seat.voter == voter)
    }

    /// Is this process a member?
    pub fn contains(&self, node: &NodeId) -> bool {
        self.seats.iter().any(|seat| seat.node == *node)
    }

    /// The members that stay.
    pub fn placement(&self) -> BTreeSet<NodeId> {
        let staying = self.seats.iter().filter(|seat| !seat.is_leaving);
        staying.map(|seat| seat.node.clone()).collect()
    }

    /// The members and the absent ones.
    pub(super) fn known(&self) -> impl Iterator<Item = &VotingMember> {
        self.seats.iter().chain(&self.absent)
    }

    /// May the member `me` act on the word of these voters? They must be more than half. Exactly half will
    /// do if all others are lost: then none of those can act on the other half. Fewer will do only if an
    /// operator has declared all others gone.
    pub fn is_quorum(&self, me: Voter, voters: &[Voter], fates: &ExitStatuses) -> bool {
        let others = self
            .seats
            .iter()
            .filter(|seat| !voters.contains(&seat.voter));
        let (missing, all) = (others.clone().count(), self.seats.len());
        let needed = if 2 * missing == all {
            ExitStatus::Lost
        } else {
            ExitStatus::Declared
        };
        let is_gone =
            |seat: &VotingMember| seat.voter != me && fates.get(&seat.node) >= Some(&needed);
        2 * missing < all || others.into_iter().all(is_gone)
    }
}
