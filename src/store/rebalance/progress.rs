//! The messages in which nodes report the progress of their rebalance to each other.

use std::sync::Arc;

use super::saved::{Restored, Saved};
use crate::protocol::placement::{Placement, ProcessId};
use crate::store::lineage::{Gap, Lineage};

/// How far a node has progressed in its current placement. The documentation of the `rebalance` module
/// explains each phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// New writes also go to the replicas in the current placement.
    Installed,
    /// All writes that started before the current placement was installed have ended.
    Drained,
    /// The node holds all keys that the current placement assigns to it.
    Synced,
    /// The node routes reads by the current placement.
    Switched,
    /// The node has forgotten all older placements.
    Settled,
}

/// The status that a node reports to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebalanceStatus {
    /// The node that sends the status.
    pub sender: ProcessId,
    /// The id of the sender's current placement.
    pub placement_id: u64,
    /// The phase that the sender has reached in its current placement.
    pub phase: Phase,
    /// Whether the sender is admitted.
    pub admitted: bool,
    /// The id of the sender's read placement. None if the sender has no placement list yet.
    pub read_placement_id: Option<u64>,
    /// The ids of all placements on the sender's list, oldest first.
    pub placement_ids: Vec<u64>,
    /// The receiver's generation if the sender treats the receiver as a peer, and None otherwise. The
    /// sender's peers are the members of its current placement and the leaving members that still reply.
    pub seen_generation: Option<i64>,
    /// Whether the sender has continued without the receiver, because the receiver was leaving and did not
    /// reply.
    pub is_receiver_gone: bool,
    /// The sender's replication factor. None if the sender does not know it yet.
    pub replicas: Option<usize>,
    /// Orders the statuses of one sender. A more recent status has a higher number.
    pub sequence: u64,
    /// The number that orders the sender's read placement in time. A later read placement has a higher
    /// number.
    pub switch_number: u64,
    /// The state saved in the sender's data directory. None if the sender is admitted or has no saved state.
    pub recovered: Option<Saved>,
    /// Whether the operator has told the sender to start without waiting for missing members.
    pub is_forced: bool,
    /// Whether the sender has keys, and does not know of any writes that it has missed.
    pub holds_store: bool,
    /// The latest processes whose keys the sender holds. They include the sender once it is synced.
    pub synced_as: Vec<ProcessId>,
    /// The sender's count of [recurrences](super::exchange).
    pub(crate) recurrences: i64,
    /// The sender's [required size](super::Routing::required_size).
    pub(crate) cluster_size: usize,
    pub(crate) report: LineageReport,
}

/// What a node brings to a rebalance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// It has restarted, and does not know yet whether the cluster needs its directory.
    Undecided,
    /// It has no base, or its directory gives way to the cluster.
    Newcomer,
    /// It has the keys of its base.
    Witness,
}

/// The part of a status that describes the sender's lineage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LineageReport {
    pub role: Role,
    /// Whether the sender is a witness that has loaded only the lost keys from its data directory.
    pub is_partial: bool,
    /// The number of the sender's current term.
    pub term_number: u64,
    pub revision: u64,
    /// The revision of the receiver's lineage that the sender has.
    pub seen_revision: Option<u64>,
    /// It is not sent if the receiver has this revision.
    pub lineage: Option<Arc<Lineage>>,
}

/// The placement list and the cluster settings, which an admitted node sends to a joining node.
#[derive(Debug, Clone)]
pub struct PlacementHistory {
    /// The placements, oldest first.
    pub placements: Vec<Arc<Placement>>,
    /// The id of the placement that is used to route reads.
    pub read_placement_id: u64,
    /// The cluster's replication factor.
    pub replicas: usize,
    /// The number that orders the read placement in time. A later read placement has a higher number.
    pub switch_number: u64,
    /// The saved placement from which the cluster was restored. None if it was not restored from disk.
    pub restored: Option<Restored>,
    /// The losses of members that may have held the only replicas of some keys.
    pub gaps: Vec<Gap>,
}
