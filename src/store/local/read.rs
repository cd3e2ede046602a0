//! `Read`: reads any number of keys from the table at one instant, or says what is in the way.

use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

use arc_swap::Guard;

use super::{Epoch, Index, Local};
use crate::protocol::placement::Key;
use crate::protocol::versions::Entry;
use crate::store::legacy::ring::legacy_owner;
use crate::store::table::Row;

/// Why a member cannot answer a read now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The read must begin again when this frame has been applied.
    Tail(Index),
    /// The read must become a request. This node has no lease or does not hold a key, a legacy node owns the key, it
    /// has changed during the read, or its value has expired by this node's clock. Only the leader may say that it has,
    /// or a member with a slower clock could serve the value afterwards.
    NeedsLeader,
}

/// One attempt of a read.
pub(crate) struct Read<'a> {
    local: &'a Local,
    epoch: Guard<Option<Arc<Epoch>>>,
    /// The last frame of the tail when the read arrived. Later frames had not committed then, so it may ignore them.
    pub arrived: Index,
    /// The attempt sees the keys as this frame has left them.
    position: Index,
}

impl Local {
    /// Begins the first attempt of a read.
    pub fn read(&self) -> Read<'_> {
        self.read_again(self.last.load(Acquire))
    }

    /// Begins another attempt of a read that has [arrived](Read::arrived) earlier.
    pub fn read_again(&self, arrived: Index) -> Read<'_> {
        Read {
            local: self,
            epoch: self.epoch.load(),
            arrived,
            position: self.applied(),
        }
    }
}

impl Read<'_> {
    /// Returns the entry of a key, if it has a value.
    pub fn get(&self, key: Key<'_>) -> Result<Option<Entry>, Obstacle> {
        self.inspect(key, |row| row.map(Row::entry))
    }

    /// Lends the row of a key to `inspect`, which must be quick, because it runs under a lock.
    pub fn inspect<T>(
        &self,
        key: Key<'_>,
        inspect: impl FnOnce(Option<&Row<'_>>) -> T,
    ) -> Result<T, Obstacle> {
        let local = self.local;
        let (expiry, result) = local
            .table
            .inspect(key, |row| (row.and_then(Row::expires_at), inspect(row)));
        // The marks are read after the table. A frame sets them before it is applied, so it cannot slip in between.
        let touched = local.mark(key.point).load(Acquire);
        let touched = touched.max(local.flushed.load(Acquire));
        // The lease is checked after the table too, because the process may have been paused in between.
        // Mutation: `local.has_lease(epoch)` → `!epoch.is_over()` fails `removed_from_the_log`.
        let serves = |epoch: &Epoch| epoch.held.contains(key.point) && local.has_lease(epoch);
        if !self.epoch.as_deref().is_some_and(serves) || legacy_owner(&local.node, key).is_some() {
            return Err(Obstacle::NeedsLeader);
        }
        if touched > self.position {
            // Mutation: `self.position < self.arrived` → `false` fails `serializable_log`.
            if self.position < self.arrived {
                return Err(Obstacle::Tail(touched.min(self.arrived)));
            }
            if local.applying() > self.position {
                return Err(Obstacle::NeedsLeader);
            }
        }
        if expiry.is_some_and(|time| time <= local.clock()) {
            return Err(Obstacle::NeedsLeader);
        }
        Ok(result)
    }
}
