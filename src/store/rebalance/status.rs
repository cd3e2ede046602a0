//! What nodes report to each other about their rebalance.

use std::sync::Arc;

use super::saved::{Restored, Saved};
use crate::store::placement::{NodeId, Placement};

/// How far a node is with its current placement. See the module above for each step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Writes that start now go to its owners.
    Installed,
    /// All writes in progress do.
    Drained,
    /// The node holds all that it owns in it.
    Synced,
    /// The node reads by it.
    Switched,
    /// It is the only placement.
    Settled,
}

/// What a node reports about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebalanceStatus {
    /// The node that reports.
    pub sender: NodeId,
    /// Its current placement.
    pub placement_id: u64,
    /// How far it is with that placement.
    pub phase: Phase,
    /// Is it admitted?
    pub admitted: bool,
    /// The placement that its reads use, if it has one.
    pub read_placement_id: Option<u64>,
    /// All placements on its list, oldest first.
    pub placement_ids: Vec<u64>,
    /// The receiver's generation, if the sender counts on the receiver: as a member of its
    /// current placement, or as one that leaves and still replies.
    pub seen_generation: Option<i64>,
    /// The receiver is leaving and did not reply: the sender has gone on without it.
    pub is_receiver_gone: bool,
    /// How many copies of a key it keeps. None while unknown.
    pub replicas: Option<usize>,
    /// Its choice for splits (see [`Routing::stops_on_split`](super::Routing::stops_on_split)).
    /// None while unknown.
    pub stops_on_split: Option<bool>,
    /// Larger in a status that was sent later.
    pub sequence: u64,
    /// Larger for a later read placement.
    pub switch_number: u64,
    /// What its directory holds, while it is not admitted. None without a directory.
    pub recovered: Option<Saved>,
    /// It does not want to wait for missing members.
    pub is_forced: bool,
}

/// The list of placements of an admitted node, for one that is not admitted.
#[derive(Debug, Clone)]
pub struct PlacementHistory {
    /// The placements, oldest first.
    pub placements: Vec<Arc<Placement>>,
    /// The placement that reads use.
    pub read_placement_id: u64,
    /// How many copies of a key are kept.
    pub replicas: usize,
    /// The network's choice for splits.
    pub stops_on_split: bool,
    /// Larger for a later read placement.
    pub switch_number: u64,
    /// From what the network was restored, if it was.
    pub restored: Option<Restored>,
    /// When this node heard of it, in milliseconds since 1970. 0 in its own.
    pub heard_at: i64,
}
