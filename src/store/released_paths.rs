//! The paths under which modules and types of the store were released, before they moved or were renamed.
//!
//! They are hidden aliases that keep old programs compiling. Code in this crate uses the current paths.

pub mod quorum;

use super::rebalance::{Routing, WriteTicket};
use crate::protocol::placement::{Key, ProcessId};
use crate::sys::Instant;

pub use super::rebalance::sequence as write_sequence;
pub use super::replication as copies;
pub use super::replication::key_writes;
pub use crate::protocol::primary_clocks;
#[doc(hidden)]
pub use crate::protocol::scan as reading;
pub use crate::protocol::scan::{list, network_scan};
#[doc(hidden)]
pub use crate::protocol::{features, types, updates};

/// The old name of `dedup`.
pub mod once {
    pub use crate::store::dedup::transfer;
    pub use crate::store::released_paths::recent_writes;
}

/// The old name of `dedup::result_cache`.
pub mod recent_writes {
    pub use crate::store::dedup::result_cache::{
        CachedResult as RecentWrite, ResultCache as RecentWrites, ResultPage as RecentPage,
        WriteStatus as Recall, *,
    };
}

/// The old name of `partitions`.
pub mod splits {
    pub use crate::store::released_paths::{quorum, split_losses as losses};
}

/// The old name of `partitions::losses`.
pub mod split_losses {
    pub use crate::store::partitions::losses::{PartitionLosses as SplitLosses, *};
}

/// The old name of `storage::pending_writes`.
pub mod unfinished_copies {
    pub use crate::store::storage::pending_writes::{
        PendingEntry as UnfinishedCopy, PendingFromPrimary as Copies,
        PendingWrites as UnfinishedCopies, *,
    };
}

/// What is now `protocol::request` and `replicated_write`.
pub mod request {
    pub use crate::protocol::lifetime::Lifetime;
    pub use crate::protocol::request::*;
    pub use crate::store::replicated_write::*;
}

/// What is now `protocol::wire` and `peer_wire`.
pub mod wire {
    use crate::diststore;
    pub use crate::protocol::wire::*;
    pub use crate::store::peer_wire::{decode_replicated as from_copy, *};
    use crate::store::replicated_write::{PendingWrite, Sum};

    /// Converts a pending write to the generated type.
    pub fn to_copy(key: Vec<u8>, write: &PendingWrite) -> diststore::Copy {
        let encode = |sum: &Sum| diststore::Sum::new(diststore::WriteId::from(sum.id), sum.number);
        let attachment = write.entry.attachment();
        let (key, linked_key) = match attachment {
            Some(_) => (None, Some(key)),
            None => (Some(key), None),
        };
        diststore::Copy {
            key,
            linked_key,
            patch: attachment.and_then(|it| Some(it.patch.as_ref()?.bytes().into())),
            value: write.entry.value.as_ref().map(|value| value.to_vec()),
            version: Some(write.entry.version),
            sequence: Some(write.sequence),
            id: write.id.map(Into::into),
            existed: Some(write.outcome.existed),
            is_undo: Some(write.outcome.is_undone),
            must_keep: Some(write.must_keep),
            differs: Some(write.outcome.is_unmet),
            expires_at: write.entry.expires_at(),
            replaces: write.replaces,
            sums: (!write.sums.is_empty()).then(|| write.sums.iter().map(encode).collect()),
        }
    }
}

/// The old path of `protocol::placement`.
pub mod placement {
    pub use crate::protocol::placement::{ProcessId as NodeId, *};
}

/// The old path of `protocol::versions`.
pub mod versions {
    pub use crate::protocol::versions::{rollback_of as undo_of, *};
}

#[doc(hidden)]
impl write_sequence::WriteSequence {
    pub fn finish(&self, number: i64) {
        self.commit(number);
    }

    pub fn first_unfinished(&self) -> i64 {
        self.first_pending()
    }

    pub fn wait_until_finished(&self, number: i64, deadline: impl Into<Instant>) -> bool {
        self.wait_until_committed(number, deadline)
    }
}

#[doc(hidden)]
impl Routing {
    pub fn begin_write(&self, key: Key<'_>) -> Option<WriteTicket> {
        self.may_write(key).then(|| self.issue_ticket())
    }

    pub fn targets(&self, write: &WriteTicket, key: Key<'_>) -> Vec<ProcessId> {
        let mut targets = Vec::new();
        self.visit_targets(write, key, |target| {
            if !targets.contains(target) {
                targets.push(target.clone());
            }
        });
        targets
    }
}

#[doc(hidden)]
impl key_writes::KeyWrites {
    pub fn targets(&self, routing: &Routing) -> Vec<ProcessId> {
        routing.targets(self.ticket(), self.key())
    }
}
