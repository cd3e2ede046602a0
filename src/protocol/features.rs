//! `Feature`: the operations that a cluster refuses while it has legacy nodes.

use crate::base::refusal::{RefusalKind, StoreError};

/// The `feature_level` in the topology of a cluster without legacy nodes. With them it is 0.
pub(crate) const FEATURE_LEVEL: i32 = 5;

/// A group of operations that legacy nodes do not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Feature {
    Conditions,
    Expiry,
    /// Increments, touches and writes that keep the expiry.
    Updates,
    /// Waiting for a change of a key, or of the keys with a prefix.
    Watches,
    Locks,
    /// Databases other than 0.
    Databases,
    /// Creating hashes, sets, sorted sets, lists and streams.
    Collections,
    /// Transactions and commands on several keys.
    Transactions,
    /// Values of which a write sends and stores only the change, and collections of more than 16 MiB.
    LargeValues,
}

impl Feature {
    /// Returns the refusal of the feature's operations.
    pub fn refusal(self) -> StoreError {
        let operations = match self {
            Feature::Conditions => "conditional writes",
            Feature::Expiry => "writes with a time to live",
            Feature::Updates => "increments, touches and writes that keep the expiry",
            Feature::Watches => "watches",
            Feature::Locks => "locks",
            Feature::Databases => "databases other than 0",
            Feature::Collections => "new hashes, sets, sorted sets, lists and streams",
            Feature::Transactions => "transactions on several keys",
            Feature::LargeValues => "collections of more than 16 MiB",
        };
        RefusalKind::Unsupported.because(format!(
            "{operations} are not supported while the cluster has legacy nodes; stop those nodes first"
        ))
    }
}
