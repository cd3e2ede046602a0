//! `Sweeper`: drops the keys of which this node is not a replica, and drops old tombstones.
//!
//! The sweeper must never drop a key of which this node is about to become a replica. It therefore sweeps
//! each stripe of the table in small batches, and makes two checks before each batch while it holds the
//! stripe's lock. The node must still be settled in the same placement, and no primary with a different
//! placement may have replicated a write to it recently. A write from such a primary either arrives before
//! the checks and stops the sweep, or is applied after the batch.
//!
//! | a tombstone is dropped | if |
//! |---|---|
//! | after about a minute | The members have given their [`clearance`](super::clearance). |
//! | within seconds | The same, and the tombstones are filling their share of the memory. |
//! | once they take some memory | The same, but a lost directory may bring values never seen here. |
//! | after an hour | The same, but a legacy node has been a member within the last hour. |
//! | not at all | Its key is in a gap that awaits a member. |

use std::sync::Arc;
use std::time::Duration;

use log::{debug, info};

use super::clearance::Clearance;
use crate::base::plural::counted;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::stripes::STRIPES;
use crate::store::cluster::view::View;
use crate::store::durable::row::RowWrite;
use crate::store::legacy::{LEGACY_RETENTION, LegacyNodes};
use crate::store::rebalance::Routing;
use crate::store::replica_reads::Lookup;
use crate::store::replication::receiver::ReplicaReceiver;
use crate::store::storage::Storage;
use crate::store::storage::memory::Relief;
use crate::store::table::Deletion;
use crate::sys::Instant;

/// How long the sweeper drops nothing after a write has arrived from a primary with a different placement.
/// That placement may make this node a replica of more keys.
const QUIET_BEFORE_SWEEP: Duration = Duration::from_secs(10);

/// How often a table with tombstones is swept, and at which age a cleared tombstone is dropped. The lineage needs
/// a second, and only its tombstone tells a Redis transaction that a watched key was created and deleted again.
struct Pace {
    interval: Duration,
    age: Duration,
}

const NORMAL: Pace = Pace {
    interval: Duration::from_secs(15),
    age: Duration::from_secs(45),
};

const HURRIED: Pace = Pace {
    interval: Duration::from_secs(1),
    age: Duration::from_secs(2),
};

const BESIDE_LEGACY: Pace = Pace {
    interval: Duration::from_mins(1),
    age: LEGACY_RETENTION,
};

/// For how long after a clearance the node counts on the next one, and lets writes wait for it.
const PROMISE: Duration = Duration::from_secs(35);

/// The tombstones that are kept for a lost directory take at most this share of the memory limit, and this many bytes.
const KEPT_DIVISOR: usize = 8;
const MAX_KEPT: usize = 32 << 20;

/// The number of rows that a sweep removes from the disk together with one batch of the clients. The number doubles at
/// this interval, so that a sweep keeps up with any rate of deletions.
const FIRST_BATCH: usize = 16;
const DOUBLING_SECONDS: u64 = 15;

/// The state that the mover thread keeps between sweeps.
#[derive(Default)]
pub(crate) struct LastSweep {
    /// When this node last asked for a clearance, and when it last got one.
    asked: Option<Instant>,
    cleared: Option<Instant>,
}

/// Drops entries that this node does not need from the table. Only the mover thread uses it.
pub(crate) struct Sweeper {
    view: Arc<View>,
    storage: Arc<Storage>,
    legacy: Arc<LegacyNodes>,
    lookup: Arc<Lookup>,
    receiver: Arc<ReplicaReceiver>,
    clearance: Arc<Clearance>,
}

impl Sweeper {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        legacy: &Arc<LegacyNodes>,
        lookup: &Arc<Lookup>,
        receiver: &Arc<ReplicaReceiver>,
        clearance: &Arc<Clearance>,
    ) -> Sweeper {
        Sweeper {
            view: view.clone(),
            storage: storage.clone(),
            legacy: legacy.clone(),
            lookup: lookup.clone(),
            receiver: receiver.clone(),
            clearance: clearance.clone(),
        }
    }

    /// Sweeps the table if it may have anything to drop. Call this at least every few seconds while the node is
    /// settled. Returns the time after which the next call is due.
    pub fn sweep_if_due(&self, last: &mut LastSweep) -> Duration {
        let awaits_legacy = self.clearance.retention.update(&self.view.node);
        let pace = if awaits_legacy {
            BESIDE_LEGACY
        } else if self.is_hurried() {
            HURRIED
        } else {
            NORMAL
        };
        // The causes are read before the routing, so that a rebalance in between leads to another sweep.
        let (began, causes) = (Instant::now(), self.clearance.leftover_causes());
        let routing = self.view.routing().clone();
        // A leaving node is not a replica of any key, but it must keep its keys for the handoff.
        if !routing.is_settled() || !routing.current().contains(routing.me()) {
            return pace.interval;
        }
        let has_tombstones = self.storage.table.usage().tombstones > self.kept_bytes(&routing);
        if !has_tombstones && !awaits_legacy && self.clearance.is_likely(&routing) {
            self.storage.memory.promise(Relief::Sweep, PROMISE);
        }
        if !self.is_quiet() {
            return pace.interval;
        }

        self.resolve_orphans(&routing);
        let is_due =
            |at: Option<Instant>, interval: Duration| at.is_none_or(|at| began - at >= interval);
        let mut cleared_before = None;
        if has_tombstones
            && is_due(last.cleared, pace.interval)
            && is_due(last.asked, HURRIED.interval)
        {
            last.asked = Some(began);
            cleared_before = self.clear(pace.age);
        }
        if cleared_before.is_some() {
            last.cleared = Some(began);
            if !awaits_legacy {
                self.storage.memory.promise(Relief::Sweep, PROMISE);
            }
        } else if !self.clearance.may_have_leftovers() {
            return pace.interval;
        }

        // A legacy node that has missed a deletion still holds the old value, so the tombstone must stay.
        let oldest_missed = self.legacy.doubts.lock().oldest().unwrap_or(i64::MAX);
        let is_obsolete = |Deletion { age, deleted_at }: Deletion| {
            let is_cleared = cleared_before.is_some_and(|time| deleted_at < time);
            is_cleared && age >= pace.age && deleted_at < oldest_missed
        };
        // The coordinators send this node no more writes of the keys that have moved away.
        let coordinators = self.storage.pending.coordinators();
        let are_resolved =
            self.resolve_pending_writes(coordinators, |key| !routing.is_current_replica(key));
        if self.sweep(&routing, began, is_obsolete) && are_resolved {
            self.clearance.on_swept(causes);
        }
        pace.interval
    }

    /// Returns how many bytes of tombstones stay although they could be cleared. Only a tombstone can win against a
    /// value that the cluster has never seen.
    fn kept_bytes(&self, routing: &Routing) -> usize {
        let has_lost_directory = self.storage.disk().is_durable() && !routing.gaps.is_empty();
        if !has_lost_directory {
            return 0;
        }
        (self.storage.limits.memory / KEPT_DIVISOR).min(MAX_KEPT)
    }

    /// Asks for a clearance, and returns the cluster time before which deletions may be forgotten.
    fn clear(&self, age: Duration) -> Option<i64> {
        let base = self.view.rebalance().record.lineage.base_term();
        let time = self.clearance.request()? - age.as_millis() as i64;
        let may_forget = self.view.rebalance().forget_deletions(base, time);
        (may_forget && self.view.save_lineage()).then_some(time)
    }

    /// Drops the obsolete tombstones, and the keys of which this node is not a replica. Returns false if it has
    /// stopped early.
    fn sweep(
        &self,
        routing: &Routing,
        began: Instant,
        is_obsolete: impl Fn(Deletion) -> bool,
    ) -> bool {
        assert!(
            routing.is_settled() && routing.current().contains(routing.me()),
            "keys may be dropped only by a member, and only once all their new replicas have them"
        );
        let may_drop = || {
            let latest = self.view.routing();
            latest.is_settled()
                && latest.current().id() == routing.current().id()
                && self.is_quiet()
                && !self.view.is_stopped()
        };
        let (mut values, mut tombstones, mut is_complete) = (0, 0, true);
        // The table calls `keep` under the stripe's lock, so the removals are written to disk afterwards.
        let mut removals = Vec::new();
        for stripe in 0..STRIPES {
            let keep = |key: Key<'_>, tombstone: Option<Deletion>| {
                // Nobody here has seen the value that a tombstone in a gap deletes, so vetting could not remove it.
                // Mutation: `!routing.is_in_gap(key, None)` → `true` fails `deleted_in_a_gap`.
                let is_spent = tombstone.is_some_and(&is_obsolete) && !routing.is_in_gap(key, None);
                // Mutation: `routing.is_current_replica(key)` → `routing.current().is_primary(routing.me(), key)`
                // fails `outlives_it`.
                let is_kept = !is_spent && routing.is_current_replica(key);
                if is_kept {
                    return true;
                }
                tombstones += usize::from(tombstone.is_some());
                if self.storage.disk().is_durable() {
                    // Mutation: `removals.push(RowWrite::remove(key))` → `()` fails `go_within_a_minute`.
                    removals.push(RowWrite::remove(key));
                }
                false
            };
            let swept = self.storage.table.retain(stripe, began, may_drop, keep);
            let batch = FIRST_BATCH << (began.elapsed().as_secs() / DOUBLING_SECONDS).min(10);
            // No member gets a clearance until the keys that have moved away are gone.
            let is_urgent = self.is_hurried() || self.clearance.may_have_leftovers();
            while removals.len() >= batch && !is_urgent && may_drop() {
                let some = removals.split_off(removals.len() - batch);
                self.storage.disk().append_to_next_batch(some);
            }
            if removals.len() >= batch || swept.is_none() || stripe == STRIPES - 1 {
                self.storage.disk().append(removals.drain(..));
            }
            let Some(count) = swept else {
                debug!("stopped sweeping old keys, because the placement may be changing");
                is_complete = false;
                break;
            };
            values += count;
        }
        if values > 0 {
            info!(
                "rebalance: handed over {}, which other nodes now hold",
                counted(values, "key")
            );
        }
        if tombstones > 0 {
            debug!(
                "dropped {} that this node no longer needs",
                counted(tombstones, "tombstone")
            );
        }
        is_complete
    }

    /// Returns true if the clients will soon have to wait for room, unless tombstones go.
    fn is_hurried(&self) -> bool {
        self.storage
            .memory
            .has_many_tombstones(self.storage.table.usage())
    }

    /// Ends the pending writes of former members, which hold up every clearance. No replay ends such a write while a
    /// later write of its key is pending, and the later commit's notice may be lost.
    fn resolve_orphans(&self, routing: &Routing) {
        let mut coordinators = self.storage.pending.coordinators();
        coordinators.retain(|coordinator| routing.is_gone(coordinator));
        self.resolve_pending_writes(coordinators, |_| self.view.routing().is_settled());
    }

    /// Asks for the results of the selected pending writes, in case their coordinator's notice was lost.
    /// Returns false at the first write that is still pending.
    fn resolve_pending_writes(
        &self,
        coordinators: Vec<ProcessId>,
        is_selected: impl Fn(Key<'_>) -> bool,
    ) -> bool {
        for coordinator in coordinators {
            let writes = self.storage.pending.of(&coordinator).all();
            for (_, write) in writes {
                let key = write.key();
                if is_selected(key) && !self.lookup.wait_for_write(key, write.version) {
                    return false;
                }
            }
        }
        true
    }

    /// Returns true if no primary with a different placement has replicated a write to this node recently.
    fn is_quiet(&self) -> bool {
        self.receiver.is_quiet_for(QUIET_BEFORE_SWEEP)
    }
}
