//! `Leftovers`: recognizes the outdated copies that come to light when all replicas of a key are gone.
//!
//! A node that stops being a replica of a key keeps its copy until the next sweep, but gets no further writes. If
//! the key's replicas all go out of reach in that time, the rebalance passes that copy on, because it is the only
//! one. That is better than nothing if the replicas are dead. While they may return, the copy says as little about
//! the key as no entry does.

use std::sync::Arc;

use crate::store::placement::{Key, NodeId, Placement};
use crate::store::versions::written_at;

/// How long at least it takes from the loss of a member until it is declared down, in milliseconds.
const DETECTION_MS: i64 = 100;

/// Describes one loss of so many members that some keys may have no replica left.
pub(super) struct Leftovers {
    /// The placement that held the keys.
    pub placement: Arc<Placement>,
    pub replicas: usize,
    /// Its members that are gone.
    pub gone: Vec<NodeId>,
    /// The cluster time at which this node learned that the first of them was down.
    pub noticed_at: i64,
}

impl Leftovers {
    /// Returns true if all replicas of `key` are gone, and its entry of this `version` was written before that.
    pub fn include(&self, key: Key<'_>, version: i64) -> bool {
        let mut owners = self.placement.owners(key, self.replicas);
        written_at(version) < self.noticed_at - DETECTION_MS
            && owners.all(|owner| self.gone.contains(owner))
    }
}
