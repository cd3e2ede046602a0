//! `Feature`: the operations that work only if every member of the cluster supports them.
//!
//! A release that adds such an operation raises its *feature level*. Each node reports its level in the status
//! that it sends to its peers, and tells clients the lowest level of the cluster in its topology. A node asks
//! `View::require` before it executes such an operation, and a client asks `RingClient::require`.
//!
//! An older node can join at any time, so the check alone must not be what keeps data safe. The messages of a
//! feature must be such that an older node refuses them, or can safely ignore what it does not know.

use crate::base::refusal::{RefusalKind, StoreError};

/// The feature level of this release. Nodes that report no level, and legacy nodes, have level 0.
pub const FEATURE_LEVEL: i32 = 4;

/// A group of operations that older nodes do not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Increments, touches and writes that keep the expiry.
    Updates,
    /// Waiting for a change of a key, or of the keys with a prefix.
    Watches,
    /// Locks, whose waiters watch a key.
    Locks,
    /// Listings that read only the keys that they return. Without this feature, each page scans all keys.
    KeyIndex,
    /// Several databases, counts of their keys, and scans in small pages. An older node lists all keys as database 0.
    Databases,
    /// Turns for the writers of a busy key.
    Turns,
    /// Messages between the Redis ports of the members.
    Bus,
    /// Dropping tombstones early, evicting, and holding writes back for a replica that is making room.
    Reclaiming,
    /// Queues for the waiters of a lock. Without this feature, all waiters watch the lock's key.
    LockQueues,
    /// Reads at every replica. They wait for the last upgrade, because an older primary would evict the keys that only
    /// the other replicas read, and an older node that returns sends its keys before all members know of the rebalance.
    LocalReads,
    /// Creating hashes, sets, sorted sets and lists. An older node keeps them intact, but takes them for strings.
    Collections,
}

impl Feature {
    /// Returns true if a node with this feature level supports the feature.
    pub fn is_in(self, level: i32) -> bool {
        match self {
            Feature::Updates | Feature::Watches | Feature::Locks | Feature::KeyIndex => level >= 1,
            Feature::Databases
            | Feature::Turns
            | Feature::Bus
            | Feature::Reclaiming
            | Feature::LockQueues => level >= 2,
            Feature::LocalReads => level >= 3,
            Feature::Collections => level >= 4,
        }
    }

    /// Returns the refusal of the feature's operations. `obstacle` completes the words "not supported while".
    pub fn refusal(self, obstacle: &str) -> StoreError {
        let operations = match self {
            Feature::Updates => "increments, touches and writes that keep the expiry",
            Feature::Watches => "watches",
            Feature::Locks => "locks",
            Feature::LockQueues => "queues for locks",
            Feature::KeyIndex => "indexed listings",
            Feature::Databases => "databases other than 0",
            Feature::LocalReads => "reads at every replica",
            Feature::Collections => "new hashes, sets, sorted sets and lists",
            Feature::Turns => "turns",
            Feature::Reclaiming => "evictions",
            Feature::Bus => "messages between Redis ports",
        };
        RefusalKind::Unsupported.because(format!(
            "{operations} are not supported while {obstacle}; upgrade all nodes first"
        ))
    }

    /// Returns the refusal for a client, which does not know which member lacks the feature.
    pub fn refusal_by_cluster(self) -> StoreError {
        self.refusal("the cluster has legacy nodes or nodes of an older release")
    }
}
