//! The data that the consensus core exchanges with the rest of its node: its input (`LocalView`), the state
//! that must be saved (`Promises`), and its result (`LeaseStatus`).

use std::collections::BTreeSet;

use super::barrier::Obstacle;
use super::configuration::{Configuration, Voter};
use super::paxos::PaxosState;
use crate::base::location::Location;
use crate::protocol::placement::ProcessId;

/// What gossip and the store on this node currently know. The core receives it with every tick.
#[derive(Debug, Clone, Default)]
pub struct LocalView {
    /// The generation number that identifies this process in gossip.
    pub generation: i64,
    /// True if this node has been asked to leave the cluster.
    pub is_leaving: bool,
    /// The nodes on the ring, excluding legacy nodes.
    pub ring: BTreeSet<Location>,
    /// The processes that are proven to have exited, each identified by its address and gossip generation.
    pub exited: Vec<(Location, i64)>,
    /// The nodes that currently hold the keys (the placement), or `None` if the store is not serving in it.
    pub serving: Option<BTreeSet<ProcessId>>,
    /// True if the store has finished rebalancing to the current placement.
    pub is_settled: bool,
    /// True while this node is out of service.
    pub is_out_of_service: bool,
    /// True if the store is running here without consensus: this node takes its members from gossip, holds keys,
    /// and has enough members to serve those keys.
    pub holds_store: bool,
    /// This node's `--cluster-size`, or 0.
    pub cluster_size: usize,
    /// The processes that an operator has declared gone.
    pub gone: Vec<ProcessId>,
    /// The nodes with which this node should found a store on the log, including itself. Usually there are none.
    pub founders: BTreeSet<Location>,
}

/// The state that a node with a data directory must save before it sends a report or uses its lease.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Promises {
    /// The voter that made these promises.
    pub voter: Voter,
    /// The generation of the `ProcessId` under which the node holds keys.
    pub generation: i64,
    /// The latest generations that the node had before, oldest first.
    pub earlier_generations: Vec<i64>,
    /// The newest configuration that the node knows.
    pub configuration: Configuration,
    /// The node's vote on the next configuration.
    pub vote: PaxosState<Configuration>,
}

/// The result of the consensus for the store: who the members are, and how long this node may serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The id under which this process holds keys, or will hold them once it is a member.
    pub me: ProcessId,
    /// The current configuration.
    pub configuration: Configuration,
    /// When this node's lease expires, in milliseconds on the consensus clock.
    pub lease_until: u64,
    /// The unreachable members, if this node has stopped serving for lack of a quorum. Empty otherwise.
    pub awaited: Vec<Location>,
    /// The voters and absent members that are out of this node's reach. Only these can be declared gone.
    pub unreached: Vec<ProcessId>,
    /// True if this node is leaving, and too few nodes remain to serve without it. It then exits as a member.
    pub is_irreplaceable: bool,
    /// True if this node is a member, or an absent member whose keys the cluster may still need.
    pub is_needed: bool,
    /// True if this node is in contact with all members, and knows of no reason for another decision.
    pub is_steady: bool,
    /// The id under which this node votes.
    pub(crate) voter: Voter,
    /// True if this node has promised a ballot, so that its log must be sealed.
    pub(crate) has_promised: bool,
    /// What keeps a sealed log from its next epoch.
    pub(crate) obstacle: Option<Obstacle>,
}

impl LeaseStatus {
    /// Returns true if this node has started the current era.
    pub(crate) fn is_founder(&self) -> bool {
        let founder = self.configuration.member(self.configuration.id.founder);
        founder.is_some_and(|it| it.node == self.me)
    }
}
