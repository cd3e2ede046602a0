//! What a data directory tells a rebalance, and what is reloaded from it.

use std::sync::Arc;

use crate::store::placement::{Key, NodeId, Placement};

/// What a node has saved in its directory about itself.
#[derive(Debug, Clone, Default)]
pub struct Saved {
    /// The processes whose keys the directory holds: the last one that was synced in the placement,
    /// or has joined since.
    pub processes: Vec<NodeId>,
    /// The last placement by which the node read. None before there was one.
    pub placement: Option<Arc<Placement>>,
    /// Larger for a later placement.
    pub switch_number: u64,
}

impl Saved {
    /// Does the directory hold what a member of that placement held?
    pub(super) fn is_of(&self, placement: &Placement) -> bool {
        self.processes
            .iter()
            .any(|process| placement.contains(process))
    }
}

impl Eq for Saved {}

impl PartialEq for Saved {
    fn eq(&self, other: &Saved) -> bool {
        let id = |saved: &Saved| saved.placement.as_ref().map(|placement| placement.id());
        (&self.processes, id(self), self.switch_number)
            == (&other.processes, id(other), other.switch_number)
    }
}

/// From what a network was restored.
#[derive(Debug, Clone)]
pub struct Restored {
    /// The newest placement that anybody had saved.
    pub placement: Arc<Placement>,
    /// Its switch number.
    pub switch_number: u64,
    /// When that was: the latest generation of its first members, in milliseconds since 1970.
    pub at: i64,
}

/// How a directory was used, and is used again.
#[derive(Debug, Clone, Copy, Default)]
pub struct Used {
    /// The operator does not want to wait for members that are missing.
    pub is_forced: bool,
    /// When the node was a member of a settled network last, not on the smaller side of a split, in
    /// milliseconds since 1970. None if that is not known.
    pub at: Option<i64>,
}

/// What is to be brought from the disk into the table.
#[derive(Debug, Clone)]
pub enum Reload {
    /// Everything: it is among what the network is restored from.
    All,
    /// The keys of which the network has nothing.
    Lost(LostKeys),
}

/// Keys of which no owner is left that this node knew.
#[derive(Debug, Clone)]
pub struct LostKeys {
    pub(super) placement: Arc<Placement>,
    pub(super) replicas: usize,
    pub(super) gone: Vec<NodeId>,
}

impl LostKeys {
    /// Is this key one of them?
    pub fn include(&self, key: Key<'_>) -> bool {
        let mut owners = self.placement.owners(key, self.replicas);
        owners.all(|owner| self.gone.contains(owner))
    }
}

/// The part of the rebalance of a node with a directory.
#[derive(Debug)]
pub(super) struct DiskState {
    /// What is on disk.
    pub(super) saved: Saved,
    pub(super) used: Used,
    /// What the caller must bring into the table.
    pub(super) must_reload: Option<Reload>,
}
