//! `ReplicaReceiver`: keeps the copies that other nodes send to this one as an owner, or rejects them.

use std::sync::Arc;
use std::time::Duration;

use crate::diststore::{self as wire, Rejection, ReplicateResult};
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::dedup::skipped::Skipped;
use crate::store::durable::row::Change;
use crate::store::partitions::losses::PartitionLosses;
use crate::store::placement::{Key, NodeId};
use crate::store::storage::Storage;
use crate::store::storage::pending_writes::{PendingEntry, PendingFromPrimary};
use crate::store::table::Applied;
use crate::store::wire::{from_copy, to_read_result};
use crate::sys::{ArcMutexGuard, Instant, Mutex, RawMutex};

/// The copies of one coordinator.
type Unfinished = ArcMutexGuard<RawMutex, PendingFromPrimary>;

/// An owner's side of a write. Shared by threads.
pub(crate) struct ReplicaReceiver {
    view: Arc<View>,
    storage: Arc<Storage>,
    losses: Arc<PartitionLosses>,
    dedup: Arc<Deduplicator>,
    /// When the last copy came from a primary with another placement. Held briefly.
    stale_write_at: Mutex<Option<Instant>>,
}

impl ReplicaReceiver {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        losses: &Arc<PartitionLosses>,
        dedup: &Arc<Deduplicator>,
    ) -> Arc<ReplicaReceiver> {
        Arc::new(ReplicaReceiver {
            view: view.clone(),
            storage: storage.clone(),
            losses: losses.clone(),
            dedup: dedup.clone(),
            stale_write_at: Mutex::default(),
        })
    }

    /// Has no primary with another placement sent a copy in that time? Its placement may make this node an
    /// owner of keys that look superfluous.
    pub fn is_quiet_for(&self, time: Duration) -> bool {
        let last = *self.stale_write_at.lock();
        last.is_none_or(|at| at.elapsed() > time)
    }

    /// Keeps copies from a primary with that current placement, except those that there is no
    /// room for, that are malformed, or that are older than what is here. None is kept of a
    /// process that does not take part as this node knows: others may have gone on without it.
    ///
    /// All writes of the primary before `finished` are finished.
    pub fn apply_replicated(
        &self,
        primary: &NodeId,
        copies: Vec<wire::Copy>,
        placement_id: u64,
        finished: i64,
    ) -> ReplicateResult {
        let is_fenced = || self.view.routing().is_gone(primary);
        // Before its copies are locked, so that none are kept for processes that never were.
        let unfinished = (!is_fenced()).then(|| self.storage.unfinished.of(primary));
        let current = self.view.routing().current().id();
        // And afterwards: who then lists the copies of a process that is gone finds all.
        let Some(mut unfinished) = unfinished.filter(|_| !is_fenced()) else {
            return ReplicateResult::new(current as i64, Vec::new(), true);
        };
        if current != placement_id {
            // Before the copies are applied: a sweep then sees this, or has ended before.
            *self.stale_write_at.lock() = Some(Instant::now());
        }
        let (mut changes, mut skipped, mut rejections) = (Vec::new(), Vec::new(), Vec::new());
        for (index, copy) in copies.into_iter().enumerate() {
            if let Err(rejection) =
                self.keep_copy(copy, &mut unfinished, &mut changes, &mut skipped)
            {
                rejections.push(Rejection {
                    index: Some(index as i32),
                    ..*rejection
                });
            }
        }
        for copy in unfinished.finish_before(finished) {
            self.storage.table.finish(copy.key(), copy.version);
        }
        drop(unfinished);
        self.dedup.forget(&skipped);
        let is_durable = self
            .storage
            .disk()
            .wait(self.storage.disk().append(changes));
        let current = self.view.routing().current().id();
        ReplicateResult::new(current as i64, rejections, !is_durable)
    }

    /// Keeps one copy, which is not shown until it is finished. Adds what comes to disk, and what it skips.
    fn keep_copy(
        &self,
        copy: wire::Copy,
        unfinished: &mut Unfinished,
        changes: &mut Vec<Change>,
        skipped: &mut Vec<Skipped>,
    ) -> Result<(), Box<Rejection>> {
        let (key, write) =
            from_copy(copy).map_err(|why| rejected(RefusalKind::Invalid.because(why)))?;
        let (key, version) = (Key::new(&key), write.entry.version);
        if let Some(id) = write.id.filter(|_| write.outcome.is_undone) {
            // Also if a later write has taken the key.
            self.dedup
                .recent
                .record(id, key.point, write.outcome, self.view.clock_ms());
        }
        // Before the copy is kept, and afterwards: a write that begins meanwhile has looked for it.
        self.check_pending(key, version)?;
        if !write.must_keep {
            self.storage
                .check_copy(key, &write.entry)
                .map_err(rejected)?;
        } else if !write.outcome.is_undone {
            // The last writes of a side are replayed when a split ends.
            self.losses.compare(&self.storage.table, key, &write.entry);
        }
        let stored = write.id.map(|id| (id, write.outcome));
        let is_durable = self.storage.disk().is_durable();
        let mut change = is_durable.then(|| Change::write(key, &write.entry, stored));
        let (applied, held) = self.storage.table.swap_in_copy(key, write.entry);
        skipped.extend(self.dedup.skipped(key, write.replaces, held, version));
        let is_new = match applied {
            Applied::Older(newer) => return Err(self.older(key, newer, write.must_keep)),
            Applied::Kept => true,
            Applied::Known(is_finished) => {
                // Its row has the id of the write that it comes from.
                change.take_if(|_| write.outcome.is_unmet);
                !is_finished
            }
        };
        changes.extend(change);
        if let Some(id) = write.id {
            self.dedup
                .recent
                .record(id, key.point, write.outcome, self.view.clock_ms());
        }
        let copy = PendingEntry {
            key: key.bytes.to_vec(),
            point: key.point,
            version,
            replaces: write.replaces,
            id: write.id,
            outcome: write.outcome,
        };
        if is_new && !unfinished.add(write.sequence, copy) {
            self.storage.table.finish(key, version);
        }
        self.check_pending(key, version)
    }

    /// Rejects a copy that is older than what this node writes itself.
    fn check_pending(&self, key: Key<'_>, version: i64) -> Result<(), Box<Rejection>> {
        let pending = self.storage.locks.pending_version(key);
        if pending < version {
            return Ok(());
        }
        let why = "this node is writing a newer version".to_owned();
        Err(Box::new(Rejection::new(0, why, pending, None)))
    }

    /// Rejects a copy that is older than the `newer` one here. A replay has to know what takes its
    /// place.
    fn older(&self, key: Key<'_>, newer: i64, is_replay: bool) -> Box<Rejection> {
        let held = self
            .storage
            .table
            .look_up(key)
            .filter(|held| held.is_finished);
        let finished = held.filter(|_| is_replay);
        let finished = finished.map(|held| to_read_result(Some(held.entry)));
        let why = "there is a newer version".to_owned();
        Box::new(Rejection::new(0, why, newer, finished))
    }
}

/// Returns the rejection of a write that this replica refuses to keep. The caller fills in the index.
fn rejected(error: StoreError) -> Box<Rejection> {
    Box::new(Rejection {
        kind: error.kind().to_wire(),
        is_disk_full: Some(error.is_disk_full()),
        ..Rejection::new(0, String::from(error), None, None)
    })
}
