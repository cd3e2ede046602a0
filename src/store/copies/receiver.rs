//! Keeping copies of the writes that other nodes execute as primaries.

use crate::diststore::{self as wire, Rejection, ReplicateResult};
use crate::store::durable::row::Change;
use crate::store::placement::{Key, NodeId};
use crate::store::storage::unfinished_copies::{Copies, UnfinishedCopy};
use crate::store::store::Store;
use crate::store::table::Applied;
use crate::store::wire::{from_copy, to_read_result};
use crate::sys::{ArcMutexGuard, Instant, RawMutex};

/// The copies of one coordinator.
type Unfinished = ArcMutexGuard<RawMutex, Copies>;

impl Store {
    /// Keeps copies from a primary with that current placement, except those that there is no
    /// room for, that are malformed, or that are older than what is here. None is kept of a
    /// process that does not take part as this node knows: others may have gone on without it.
    ///
    /// All writes of the primary before `finished` are finished.
    pub(crate) fn apply_replicated(
        &self,
        primary: &NodeId,
        copies: Vec<wire::Copy>,
        placement_id: u64,
        finished: i64,
    ) -> ReplicateResult {
        let is_fenced = || self.routing().is_gone(primary);
        // Before its copies are locked, so that none are kept for processes that never were.
        let unfinished = (!is_fenced()).then(|| self.unfinished.of(primary));
        let current = self.routing().current().id();
        // And afterwards: who then lists the copies of a process that is gone finds all.
        let Some(mut unfinished) = unfinished.filter(|_| !is_fenced()) else {
            return ReplicateResult::new(current as i64, Vec::new(), true);
        };
        if current != placement_id {
            // Before the copies are applied: a sweep then sees this, or has ended before.
            *self.stale_write_at.lock() = Some(Instant::now());
        }
        let (mut changes, mut rejections) = (Vec::new(), Vec::new());
        for (index, copy) in copies.into_iter().enumerate() {
            if let Err(rejection) = self.keep_copy(copy, &mut unfinished, &mut changes) {
                rejections.push(Rejection {
                    index: Some(index as i32),
                    ..*rejection
                });
            }
        }
        for copy in unfinished.finish_before(finished) {
            self.table.finish(Key::new(&copy.key), copy.version);
        }
        drop(unfinished);
        let is_durable = self.disk.wait(self.disk.append(changes));
        let current = self.routing().current().id();
        ReplicateResult::new(current as i64, rejections, !is_durable)
    }

    /// Keeps one copy, which is not shown until it is finished. Adds what comes to disk.
    fn keep_copy(
        &self,
        copy: wire::Copy,
        unfinished: &mut Unfinished,
        changes: &mut Vec<Change>,
    ) -> Result<(), Box<Rejection>> {
        let rejected = |why| Box::new(Rejection::new(0, why, None, None));
        let (key, write) = from_copy(copy).map_err(rejected)?;
        let (key, version) = (Key::new(&key), write.entry.version);
        if let Some(id) = write.id.filter(|_| write.outcome.is_undone) {
            // Also if a later write has taken the key.
            self.recent
                .record(id, key.point, write.outcome, self.clock_ms());
        }
        // Before the copy is kept, and afterwards: a write that begins meanwhile has looked for it.
        self.check_pending(key, version)?;
        if !write.must_keep {
            self.check_copy(key, &write.entry).map_err(rejected)?;
        } else if !write.outcome.is_undone {
            // The last writes of a side are replayed when a split ends.
            self.note_loss(key, &write.entry);
        }
        let stored = write.id.map(|id| (id, write.outcome));
        let is_durable = self.disk.is_durable();
        let mut change = is_durable.then(|| Change::write(key, &write.entry, stored));
        let is_new = match self.table.apply_copy(key, write.entry) {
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
            self.recent
                .record(id, key.point, write.outcome, self.clock_ms());
        }
        let copy = UnfinishedCopy {
            key: key.bytes.to_vec(),
            version,
            id: write.id,
            outcome: write.outcome,
        };
        if is_new && !unfinished.add(write.sequence, copy) {
            self.table.finish(key, version);
        }
        self.check_pending(key, version)
    }

    /// Rejects a copy that is older than what this node writes itself.
    fn check_pending(&self, key: Key<'_>, version: i64) -> Result<(), Box<Rejection>> {
        let pending = self.write_locks.pending_version(key);
        if pending < version {
            return Ok(());
        }
        let why = "this node is writing a newer version".to_owned();
        Err(Box::new(Rejection::new(0, why, pending, None)))
    }

    /// Rejects a copy that is older than the `newer` one here. A replay has to know what takes its
    /// place.
    fn older(&self, key: Key<'_>, newer: i64, is_replay: bool) -> Box<Rejection> {
        let held = self.table.look_up(key).filter(|held| held.is_finished);
        let finished = held.filter(|_| is_replay);
        let finished = finished.map(|held| to_read_result(Some(held.entry)));
        let why = "there is a newer version".to_owned();
        Box::new(Rejection::new(0, why, newer, finished))
    }
}
