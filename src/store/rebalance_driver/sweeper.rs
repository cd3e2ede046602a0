//! `Sweeper`: drops the keys of which this node is not a replica, and drops old tombstones.
//!
//! The sweeper must never drop a key of which this node is about to become a replica. It therefore sweeps
//! each stripe of the table in small batches, and makes two checks before each batch while it holds the
//! stripe's lock. The node must still be settled in the same placement, and no primary with a different
//! placement may have replicated a write to it recently. A write from such a primary either arrives before
//! the checks and stops the sweep, or is applied after the batch.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use log::{debug, info};

use crate::base::plural::counted;
use crate::protocol::placement::Key;
use crate::protocol::stripes::STRIPES;
use crate::store::cluster::view::View;
use crate::store::durable::row::RowWrite;
use crate::store::legacy::LegacyNodes;
use crate::store::replica_reads::Lookup;
use crate::store::replication::receiver::ReplicaReceiver;
use crate::store::storage::Storage;
use crate::store::table::Tombstone;
use crate::sys::Instant;

/// How long the sweeper drops nothing after a write has arrived from a primary with a different placement.
/// That placement may make this node a replica of more keys.
const QUIET_BEFORE_SWEEP: Duration = Duration::from_secs(10);

/// The interval between sweeps while the placement stays the same.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The age at which a tombstone is dropped.
const TOMBSTONE_AGE: Duration = Duration::from_secs(3_600);

/// The state that the mover thread keeps between sweeps.
#[derive(Default)]
pub(crate) struct LastSweep {
    /// The placement id and the time of the last sweep.
    swept: Option<(u64, Instant)>,
}

/// Drops entries that this node does not need from the table. Only the mover thread uses it.
pub(crate) struct Sweeper {
    view: Arc<View>,
    storage: Arc<Storage>,
    legacy: Arc<LegacyNodes>,
    lookup: Arc<Lookup>,
    receiver: Arc<ReplicaReceiver>,
}

impl Sweeper {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        legacy: &Arc<LegacyNodes>,
        lookup: &Arc<Lookup>,
        receiver: &Arc<ReplicaReceiver>,
    ) -> Sweeper {
        Sweeper {
            view: view.clone(),
            storage: storage.clone(),
            legacy: legacy.clone(),
            lookup: lookup.clone(),
            receiver: receiver.clone(),
        }
    }

    /// Sweeps the table if the placement has changed or the sweep interval has passed. Returns true if it
    /// swept.
    pub fn sweep_if_due(&self, last: &mut LastSweep) -> bool {
        let placement_id = self.view.routing().current().id();
        let is_due = last
            .swept
            .is_none_or(|(id, when)| id != placement_id || when.elapsed() > SWEEP_INTERVAL);
        if !is_due || !self.is_quiet() {
            return false;
        }
        let now = Instant::now();
        last.swept = Some((placement_id, now));
        self.sweep(now);
        true
    }

    /// Drops old tombstones and the keys of which this node is not a replica.
    fn sweep(&self, began: Instant) {
        let routing = self.view.routing().clone();
        let (current, me) = (routing.current(), routing.me());
        let Some(replicas) = routing.replicas() else {
            return;
        };
        // A leaving node is not a replica of any key, but it must keep its keys for the handoff.
        if !current.contains(me) {
            return;
        }
        self.resolve_pending_writes(|key| !current.owns(me, key, replicas));
        // A legacy node that has missed a deletion still holds the old value, so the tombstone must stay.
        let oldest_missed = self.legacy.doubts.lock().oldest().unwrap_or(i64::MAX);
        // An unreachable or awaited member may return with an older value, which only the tombstone can
        // override. If the rebalance lags behind the membership, such a member may just have returned.
        let may_return = !self.view.node.out_of_reach().is_empty()
            || routing.gap_members().next().is_some()
            || !self.view.knows_members();
        // The table calls `keep` under a stripe's lock. The removals are collected here and written to disk
        // after the lock is released.
        let removed = RefCell::new(Vec::new());
        let keep = |key: Key<'_>, tombstone: Option<Tombstone>| {
            let is_expired = tombstone.is_some_and(|tombstone| {
                !may_return
                    && tombstone.age >= TOMBSTONE_AGE
                    && tombstone.deleted_at < oldest_missed
            });
            let is_kept = !is_expired && current.owns(me, key, replicas);
            if !is_kept && self.storage.disk().is_durable() {
                removed.borrow_mut().push(RowWrite::remove(key));
            }
            is_kept
        };
        let may_drop = || {
            let latest = self.view.routing();
            latest.is_settled() && latest.current().id() == current.id() && self.is_quiet()
        };
        let mut dropped = 0;
        for stripe in 0..STRIPES {
            let swept = self.storage.table.sweep(stripe, began, may_drop, keep);
            self.storage.disk().append(removed.take());
            match swept {
                Some(count) => dropped += count,
                None => {
                    return debug!(
                        "stopped sweeping old keys, because the placement may be changing"
                    );
                }
            }
        }
        if dropped > 0 {
            info!("dropped {}", counted(dropped, "key"));
        }
    }

    /// Asks the coordinators for the results of the pending writes whose keys have moved away from this
    /// node. A coordinator normally reports results along with later writes, but it sends this node no more
    /// writes of those keys. The method stops at the first write that is still pending.
    fn resolve_pending_writes(&self, has_moved_away: impl Fn(Key<'_>) -> bool) {
        for coordinator in self.storage.pending.coordinators() {
            let writes = self.storage.pending.of(&coordinator).all();
            for (_, write) in writes {
                let key = write.key();
                if has_moved_away(key) && !self.lookup.wait_for_write(key, write.version) {
                    return;
                }
            }
        }
    }

    /// Returns true if no primary with a different placement has replicated a write to this node recently.
    fn is_quiet(&self) -> bool {
        self.receiver.is_quiet_for(QUIET_BEFORE_SWEEP)
    }
}
