//! `Feature`: the operations that some clusters lack.
//!
//! A node refuses a feature beside legacy nodes, and refuses transactions and large values beside nodes with a lower
//! *feature level*. A client may also call the cluster of an earlier release. It compares the level in that cluster's
//! topology before it uses a feature (`RingClient::require`).

use crate::base::refusal::{RefusalKind, StoreError};

/// The feature level of this release. A cluster with legacy nodes has level 0.
pub const FEATURE_LEVEL: i32 = 5;

/// The feature level of version 0.1.3, which is the lowest that this release accepts in a peer.
pub(crate) const OLDEST_LEVEL: i32 = 4;

/// Returns the level that this node states to its peers. Only in the simulator can it be the [`OLDEST_LEVEL`].
pub(crate) fn own_level() -> i32 {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get()
        && kernel.runs_previous_release()
    {
        return OLDEST_LEVEL;
    }
    FEATURE_LEVEL
}

/// A group of operations that legacy nodes and some earlier releases do not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Increments, touches and writes that keep the expiry.
    Updates,
    /// Waiting for a change of a key, or of the keys with a prefix.
    Watches,
    /// Locks, whose waiters watch a key.
    Locks,
    /// Databases other than 0.
    Databases,
    /// Queues for the waiters of a lock. Without this feature, all waiters watch the lock's key.
    LockQueues,
    /// Creating hashes, sets, sorted sets and lists.
    Collections,
    /// Transactions on several keys.
    Transactions,
    /// Values of which a write sends and stores only the change, and collections of more than 16 MiB.
    LargeValues,
    /// Telling another member of a write for which its clients wait. Without this feature, they poll.
    Notices,
    /// Creating streams.
    Streams,
}

impl Feature {
    /// Returns true if a cluster with this feature level supports the feature.
    pub fn is_in(self, level: i32) -> bool {
        match self {
            Feature::Updates | Feature::Watches | Feature::Locks => level >= 1,
            Feature::Databases | Feature::LockQueues => level >= 2,
            Feature::Collections => level >= 4,
            Feature::Transactions | Feature::LargeValues | Feature::Notices | Feature::Streams => {
                level >= 5
            }
        }
    }

    /// Returns the refusal of the feature's operations. `obstacle` completes the words "not supported while".
    pub fn refusal(self, obstacle: &str) -> StoreError {
        let operations = match self {
            Feature::Updates => "increments, touches and writes that keep the expiry",
            Feature::Watches => "watches",
            Feature::Locks => "locks",
            Feature::LockQueues => "queues for locks",
            Feature::Databases => "databases other than 0",
            Feature::Collections => "new hashes, sets, sorted sets and lists",
            Feature::Transactions => "transactions on several keys",
            Feature::LargeValues => "collections of more than 16 MiB",
            Feature::Notices => "notices of writes",
            Feature::Streams => "new streams",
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
