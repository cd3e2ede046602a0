//! `Sweeper`: drops what a node does not need any more: keys that it does not own, and old
//! tombstones.
//!
//! A stripe of the table is swept in short parts. Before each part, while the stripe is
//! locked, the sweeper checks that the node is still settled in the same placement and that
//! no primary with another placement has sent copies recently. A key that this node is about
//! to own is therefore never dropped: its copy is either applied after the part, or its
//! sender is seen by the check.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use log::{debug, info};

use crate::plural::counted;
use crate::store::cluster::view::View;
use crate::store::durable::row::Change;
use crate::store::legacy::LegacyNodes;
use crate::store::lookup::Lookup;
use crate::store::placement::Key;
use crate::store::replication::receiver::ReplicaReceiver;
use crate::store::storage::Storage;
use crate::store::table::{STRIPES, Tombstone};
use crate::sys::Instant;

/// Nothing is dropped for this time after a copy came from a primary with another placement,
/// which may make this node an owner.
const QUIET_BEFORE_SWEEP: Duration = Duration::from_secs(10);

/// The time between two sweeps in one placement.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// How many sweeps that are [`SWEEP_INTERVAL`] apart a tombstone is kept for: longer than any copy
/// of an older value is in flight, whatever the clocks say. One hour.
const TOMBSTONE_AGE: u8 = 60;

/// What the sweeping thread remembers between sweeps.
#[derive(Default)]
pub(crate) struct LastSweep {
    /// Its placement, and when it was.
    swept: Option<(u64, Instant)>,
    /// When tombstones became older last.
    aged: Option<Instant>,
}

/// Drops rows of the table. Used by one thread.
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

    /// Sweeps the table if it is time. Returns whether it did.
    pub fn sweep_if_due(&self, last: &mut LastSweep) -> bool {
        let placement_id = self.view.routing().current().id();
        let is_due = last
            .swept
            .is_none_or(|(at, when)| at != placement_id || when.elapsed() > SWEEP_INTERVAL);
        if !is_due || !self.is_quiet() {
            return false;
        }
        let now = Instant::now();
        last.swept = Some((placement_id, now));
        let counts_age = last.aged.is_none_or(|at| now - at >= SWEEP_INTERVAL);
        if counts_age {
            last.aged = Some(now);
        }
        self.sweep(counts_age);
        true
    }

    /// Drops keys that this node does not own, and old tombstones.
    fn sweep(&self, counts_age: bool) {
        let routing = self.view.routing().clone();
        let (current, me) = (routing.current(), routing.me());
        let Some(replicas) = routing.replicas().filter(|_| current.contains(me)) else {
            return;
        };
        self.finish_superfluous(|key| !current.owns(me, key, replicas));
        let oldest_missed = self.legacy.doubts.lock().oldest().unwrap_or(i64::MAX);
        // A member out of reach may hold an older value, and return with it.
        let may_return = self.view.node.out_of_reach_count() > 0 || !self.view.knows_members();
        let removed = RefCell::new(Vec::new());
        let keep = |key: Key<'_>, tombstone: Option<Tombstone>| {
            let is_expired = tombstone.is_some_and(|tombstone| {
                !may_return
                    && tombstone.age >= TOMBSTONE_AGE
                    && tombstone.deleted_at < oldest_missed
            });
            let is_kept = !is_expired && current.owns(me, key, replicas);
            if !is_kept && self.storage.disk().is_durable() {
                removed.borrow_mut().push(Change::remove(key));
            }
            is_kept
        };
        let may_drop = || {
            let now = self.view.routing();
            now.is_settled() && now.current().id() == current.id() && self.is_quiet()
        };
        let mut dropped = 0;
        for stripe in 0..STRIPES {
            let swept = self.storage.table.sweep(stripe, counts_age, may_drop, keep);
            self.storage.disk().append(removed.take());
            match swept {
                Some(count) => dropped += count,
                None => return debug!("the sweep was interrupted"),
            }
        }
        if dropped > 0 {
            info!("dropped {}", counted(dropped, "key"));
        }
    }

    /// Asks how the writes ended whose copies are here and superfluous. Their coordinators do not
    /// tell, because they send no more copies. Stops at the first that has not ended.
    fn finish_superfluous(&self, is_superfluous: impl Fn(Key<'_>) -> bool) {
        for coordinator in self.storage.unfinished.coordinators() {
            let copies = self.storage.unfinished.of(&coordinator).all();
            for (_, copy) in copies {
                let key = copy.key();
                if is_superfluous(key) && !self.lookup.wait_for_write(key, copy.version) {
                    return;
                }
            }
        }
    }

    fn is_quiet(&self) -> bool {
        self.receiver.is_quiet_for(QUIET_BEFORE_SWEEP)
    }
}
