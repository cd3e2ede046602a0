//! What the core exchanges with its own node: what it is told, what it must save, what it has decided.

use std::collections::BTreeSet;

use super::configuration::{Configuration, Voter};
use super::paxos::PaxosState;
use crate::location::Location;
use crate::store::placement::NodeId;

/// What gossip and the store know.
#[derive(Debug, Clone, Default)]
pub struct LocalView {
    /// The generation by which gossip knows this process.
    pub generation: i64,
    /// This node was told to leave.
    pub is_leaving: bool,
    /// The nodes on the ring, without legacy nodes.
    pub ring: BTreeSet<Location>,
    /// The processes that are proven to have ended, by the generations of gossip.
    pub ended: Vec<(Location, i64)>,
    /// The current placement, if the store serves in it.
    pub serving: Option<BTreeSet<NodeId>>,
    /// The store is settled in that placement.
    pub is_settled: bool,
}

/// What must be on disk before a node with a directory sends a report or acts on its standing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Promises {
    /// Who has given them.
    pub voter: Voter,
    /// The generation with which it holds keys.
    pub generation: i64,
    /// The latest that it knows.
    pub configuration: Configuration,
    /// Its vote on the next one.
    pub synod: PaxosState<Configuration>,
}

/// What the store acts on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseStatus {
    /// As whom this process holds keys, or will when it has a seat.
    pub me: NodeId,
    /// The members.
    pub configuration: Configuration,
    /// Until when it may serve, in milliseconds of its clock.
    pub lease_until: u64,
    /// The members out of reach, if this node has stopped for lack of a quorum.
    pub awaited: Vec<Location>,
    /// It is a member, or the members may need its keys.
    pub is_needed: bool,
}
