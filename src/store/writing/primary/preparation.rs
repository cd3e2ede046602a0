//! Turns the selected requests of one key into writes with versions, ready for replication.

use std::sync::atomic::Ordering::Relaxed;

use super::Primary;
use super::batch::{LockedKey, WriteBatch};
use super::selection::{Selection, Unmet};
use super::steps::{Demand, demand_of_step, low_version};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::Key;
use crate::protocol::request::{Condition, WriteOutcome, WriteRequest};
use crate::protocol::updates::Update;
use crate::protocol::versions::{Entry, Value, just_above};
use crate::store::replicated_write::{PendingWrite, Sum};
use crate::store::replication::execution::{Execution, Indexes};
use crate::store::replication::key_writes::{KeyWrites, Writes};
use crate::sys::Instant;

const NO_ROOM_IN_TIME: &str = "the memory for keys and values is full, and no room could be made in time; try again \
                               later, add nodes or raise --max-memory";

const GAP_IS_FULL: &str = "all replicas of the key are out of reach, and this node cannot remember more deletions for \
                           them; bring one back, or see storestatus --declare-gone";

impl Primary {
    /// Turns the requests for one key into an execution. `before` is the key's latest committed entry.
    ///
    /// Returns None if there is nothing to replicate, because every request was answered, refused or left for
    /// a retry. In that case the key is unlocked.
    pub(super) fn prepare_key(
        &self,
        mut locked: LockedKey<'_>,
        mut before: Option<Entry>,
        batch: &mut WriteBatch<'_>,
    ) -> Option<Execution> {
        if !self.complete_latest(locked.key, &mut before, batch) {
            return None;
        }
        let requests = batch.requests;
        let sums = match self.select_requests(&mut locked, before.as_ref(), batch) {
            Selection::Writes(sums) => sums,
            Selection::Unmet(index, unmet) => {
                // Only an existing entry can fail a check that may succeed later.
                let entry = before.unwrap_or_default();
                return Some(prepare_unmet(locked, batch, entry, index, unmet));
            }
        };
        if locked.indexes.is_empty() {
            return None;
        }

        let selected = || locked.indexes.iter().map(|index| requests[*index]);
        // A node that has rejoined may hold a newer entry that reads cannot see until the rebalance ends. A
        // plain deletion must remove that entry too. A condition is only checked against what reads can see.
        if selected().all(|request| request.is_deletion() && request.is_plain()) {
            before = self.storage.or_newer(locked.key, before);
        }
        self.storage.snapshots.on_write(locked.key, before.as_ref());
        let read_version = before.as_ref().map_or(0, |entry| entry.version);
        let of_step = demand_of_step(requests[locked.indexes[0]], before.as_ref());
        let mut writes = self.assign_versions(&locked, before, sums, batch);
        let demand = of_step.unwrap_or_else(|| demand_of(&writes));
        // A request that is not plain was selected alone, or with other increments that form a single write.
        // Mutation: `!selected().all(WriteRequest::is_plain)` → `selected().any(|request| request.condition.is_some())`
        // fails `larger_version_overtakes`.
        if !selected().all(WriteRequest::is_plain) {
            writes = writes.conditional();
        }

        // A conditional write, an update or a deletion is correct only if `before` is still the latest
        // entry, and another coordinator can send a write to this node in spite of the key's lock.
        if selected().any(|request| batch.relies_on_latest(request)) {
            // Once the version is published, the receiver rejects older writes from other coordinators.
            self.storage
                .locks
                .table()
                .set_version(&locked.lock, writes.version());
            // A write that arrived before that point is in the table. The requests are then left for a
            // retry, which waits until that write is committed and reads the key again.
            // Mutation: `self.storage.table.version(locked.key) > Some(read_version)` → `false`
            // fails `meets_a_conditional`.
            if self.storage.table.version(locked.key) > Some(read_version) {
                self.coordinator.abandon(&writes);
                writes.finish();
                return None;
            }
        }

        // Even a deletion needs memory if the key has no entry.
        let adds_row = read_version == 0 && of_step.is_none();
        if (adds_row || demand == Demand::DiskAndMemory) && self.is_room_being_made(&writes, batch)
        {
            for index in locked.indexes {
                if is_running_out_of_time(requests[index]) {
                    let error = RefusalKind::OutOfSpace.because(NO_ROOM_IN_TIME);
                    batch.replies[index] = self.refuse(locked.key, requests[index], error);
                }
            }
            // The other requests are left for a retry.
            self.coordinator.abandon(&writes);
            writes.finish();
            return None;
        }

        // No replica has seen the writes yet, so they can be refused without a rollback.
        if let Err(error) = self.check_room(&writes, demand, batch) {
            for index in locked.indexes {
                batch.replies[index] = self.refuse(locked.key, requests[index], error.clone());
            }
            // The writes already have sequence numbers. If those stayed pending, the replicas would never
            // be told that any later write is committed.
            writes.finish();
            return None;
        }
        self.dedup
            .record_sums(&writes.writes()[0].sums, writes.version());
        // The writes are rolled back together, so the earliest deadline applies to all of them.
        let deadline = selected().map(|request| request.deadline).min();
        let is_cached = selected().any(|request| !request.is_only_attempt);
        Some(Execution {
            deadline,
            is_cached,
            indexes: locked.indexes,
            lock: Some(locked.lock),
            ..Execution::of(writes)
        })
    }

    /// Creates a write for each selected request of a key. The writes get ascending versions that are larger
    /// than every version of the key that this node knows.
    ///
    /// The increments in `sums` form a single write. As separate writes, the last one could be replayed without
    /// the others, whose effects it contains, and their retries would then be counted again.
    fn assign_versions(
        &self,
        locked: &LockedKey<'_>,
        before: Option<Entry>,
        sums: Vec<Sum>,
        batch: &mut WriteBatch<'_>,
    ) -> KeyWrites {
        // The table may hold a newer entry than the read returned, such as another coordinator's pending
        // write. The new versions must exceed that entry too, or the table would ignore them.
        // If the read came from the table, a newer entry is from a concurrent write, which may replace a plain put.
        let first = batch.requests[locked.indexes[0]];
        let mut version = before.as_ref().map_or(0, |entry| entry.version);
        if batch.relies_on_latest(first) {
            version = version.max(self.storage.table.version(locked.key).unwrap_or(0));
        }
        // A conditional write, an update or a deletion names the version that it replaces, so that the
        // replicas treat any write in between as skipped. So does a plain put, unless no write can have been missed.
        // Mutation: `batch.relies_on_latest(first)` → `first.is_deletion() || first.condition.is_some()`
        // fails `are_all_made_by`.
        let replaces = batch.relies_on_latest(first).then_some(version);
        // An expired value counts as absent, so a deletion does not report it. A rollback still restores it,
        // because a write that this node has missed may have renewed it.
        let unexpired = before
            .as_ref()
            .filter(|entry| !entry.has_expired(batch.now));
        let current = unexpired.and_then(|entry| entry.value.as_ref());
        if before.is_some() && unexpired.is_none() {
            self.storage.expired.fetch_add(1, Relaxed);
        }
        // An eviction treats the value as if it had expired.
        let is_eviction = matches!(first.condition, Some(Condition::Evictable(_)));
        let mut existed = current.is_some() && !is_eviction;
        let low = if !existed && only_confirms_absence(first) {
            Some(just_above(version))
        } else {
            low_version(first, before.as_ref(), version, &batch.ticket)
        };
        let is_low = low.is_some() && self.may_rank_low(locked.key);

        let mut own_ttl = None;
        let mut next_write = |request: &WriteRequest, sums: Vec<Sum>| {
            version = match low {
                Some(low) if is_low => low,
                _ => batch.ticket.sequence().next_version(batch.now, version),
            };
            let outcome = WriteOutcome {
                version,
                existed,
                ..WriteOutcome::default()
            };
            let given = locked.large_value.as_ref().or(request.value.as_ref());
            let value = match request.step() {
                Some(step) => self.value_after_step(step, request, given, before.as_ref()),
                None => self.new_value(request, given, current, &sums),
            };
            existed = value.is_some();
            own_ttl = request.own_ttl(current.is_some());
            PendingWrite {
                id: Some(sums.last().map_or(request.id, |sum| sum.id)),
                sequence: batch
                    .sequences
                    .next()
                    .expect("the batch has a number for each request"),
                entry: Entry { version, value },
                replaces,
                outcome,
                must_keep: false,
                sums,
            }
        };
        let mut writes = Writes::new();
        if sums.is_empty() {
            for index in &locked.indexes {
                writes.push(next_write(batch.requests[*index], Vec::new()));
            }
        } else {
            // Only the first increment can create the key, so its time to live applies.
            writes.push(next_write(first, sums));
        }
        KeyWrites::start(locked.key, batch.ticket.share(), before, writes, own_ttl)
    }

    /// Returns true if the store's own writes of `key` must rank below all later writes of clients.
    fn may_rank_low(&self, key: Key<'_>) -> bool {
        // A gap may hide a later write. Elsewhere a version from the clock is better, because it also cancels a dead
        // primary's renewal that only a hanging replica holds.
        self.view.routing().is_in_gap(key, None)
    }

    /// Returns the value that `request` leaves in a key whose value is `current`. For increments, the value is
    /// the last number in `sums`. `given` is the value of the request.
    fn new_value(
        &self,
        request: &WriteRequest,
        given: Option<&Value>,
        current: Option<&Value>,
        sums: &[Sum],
    ) -> Option<Value> {
        // The time to live becomes an absolute cluster time here, so all replicas store the same expiry.
        let expires_at = request
            .lifetime
            .map(|lifetime| lifetime.end(self.view.node.time()));
        let Some(update) = request.update else {
            return given.cloned().map(|value| value.until(expires_at));
        };
        let number = sums.last().map(|sum| sum.number.to_string().into_bytes());
        let given = number.as_deref().or(given.map(|value| &value[..]));
        let value = update.apply(&request.key, current, given.unwrap_or_default(), expires_at)?;
        Some(match update {
            Update::Touch => self.large_values.for_rewrite(&request.key, value),
            _ => value,
        })
    }

    /// Returns true if this node or another replica of the writes is above its memory limit, but not for long.
    fn is_room_being_made(&self, writes: &KeyWrites, batch: &WriteBatch<'_>) -> bool {
        self.storage.memory.is_making_room(batch.used_bytes)
            || batch
                .shortages
                .is_making_room_for(writes.key(), &batch.routing)
    }

    /// Checks that this node has room for the writes, and that no other replica is known to be full.
    /// Adds the size of the writes to the batch's bytes.
    fn check_room(
        &self,
        writes: &KeyWrites,
        demand: Demand,
        batch: &mut WriteBatch<'_>,
    ) -> Result<(), StoreError> {
        // The tombstones in a gap cannot go, and must not take the room of all other keys.
        if self.storage.memory.has_many_tombstones(batch.used_bytes)
            && batch.routing.is_in_gap(writes.key(), None)
            && self.storage.table.version(writes.key()).is_none()
        {
            return Err(RefusalKind::Unavailable.because(GAP_IS_FULL));
        }
        if demand != Demand::Nothing {
            let needs_memory = demand == Demand::DiskAndMemory;
            batch
                .shortages
                .check(writes, needs_memory, &batch.routing)?;
        }
        self.storage
            .check_room(&mut batch.used_bytes, writes.entries())
    }
}

/// Returns true if the tombstone that `request` leaves in a key without a value may rank just above the key's entry.
/// This is how values expire and are evicted. No client has asked to remove a value, so the tombstone must not beat
/// a client's write that a lost member brings back.
fn only_confirms_absence(request: &WriteRequest) -> bool {
    request.update == Some(Update::Touch) || (request.is_deletion() && request.condition.is_some())
}

/// Returns the demand of writes that are not steps of a transaction.
fn demand_of(writes: &KeyWrites) -> Demand {
    if writes.need_memory() {
        Demand::DiskAndMemory
    } else if writes.entries().all(|(_, entry)| entry.is_tombstone()) {
        Demand::Nothing
    } else {
        Demand::Disk
    }
}

/// Returns true in the last quarter of a write's time. It then stops waiting for room, because otherwise its client
/// would only learn that the outcome is unknown.
fn is_running_out_of_time(request: &WriteRequest) -> bool {
    request.deadline < Instant::now() + request.started.elapsed() / 3
}

/// Returns the execution that tells all replicas that the request at `index` cannot be applied to `entry`.
fn prepare_unmet(
    locked: LockedKey<'_>,
    batch: &WriteBatch<'_>,
    entry: Entry,
    index: usize,
    unmet: Unmet,
) -> Execution {
    let sums = Vec::from_iter(unmet.sum());
    let writes = KeyWrites::unmet(
        locked.key,
        batch.ticket.share(),
        entry,
        unmet.id,
        unmet.outcome,
        sums,
    );
    Execution {
        indexes: Indexes::from([index]),
        lock: Some(locked.lock),
        ..Execution::of(writes)
    }
}
