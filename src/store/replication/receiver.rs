//! `ReplicaReceiver`: the replica's side of replication. It stores or rejects the writes that coordinators
//! send.
//!
//! A stored write is pending, so nobody can read it. Each `replicate` call also reports which earlier writes
//! the coordinator has committed, and the receiver then marks those writes as committed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use super::replay::finish_calls_of_gone_peers;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{Rejection, ReplicateResult};
use crate::protocol::placement::{Key, KeyBytes, ProcessId};
use crate::protocol::transactions::has_links;
use crate::protocol::versions::written_at;
use crate::protocol::wire::{DecodeError, to_read_result};
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::durable::row::RowWrite;
use crate::store::large_values::{LargeValues, PATIENCE};
use crate::store::rebalance::sequence::WriteSequence;
use crate::store::replicated_write::PendingWrite;
use crate::store::storage::Storage;
use crate::store::storage::pending_writes::{PendingEntry, PendingFromPrimary};
use crate::store::table::{Applied, TableWriter};
use crate::sys::{ArcMutexGuard, Instant, Mutex, RawMutex};

/// The age up to which a newcomer expects the write of a large value to end without it.
const EXCUSE_TIMEOUT_MS: u64 = 1_000;

/// The locked list of the pending writes that one coordinator has sent to this node.
type PendingGuard = ArcMutexGuard<RawMutex, PendingFromPrimary>;

/// A write in a `replicate` call with its key, or the reason why it could not be decoded.
pub(crate) type Received<'a> = Result<(Key<'a>, PendingWrite), DecodeError>;

/// What the writes of one call share while they are stored.
struct Call<'a> {
    pending: PendingGuard,
    table: TableWriter<'a>,
    clock_ms: u64,
    row_writes: Vec<RowWrite>,
    /// The writes that have been offered to the table, in order.
    offered: Vec<Offered<'a>>,
    /// The rejections of the writes whose large values this node does not have, by their positions.
    lacking: BTreeMap<usize, Box<Rejection>>,
}

/// A write that has been offered to the table.
struct Offered<'a> {
    /// The position of the write in its call.
    index: usize,
    key: Key<'a>,
    version: i64,
    replaces: Option<i64>,
    /// The version that the table had before.
    previous_version: i64,
    is_stored: bool,
}

/// The receiving side of replication. It is shared between threads.
pub(crate) struct ReplicaReceiver {
    view: Arc<View>,
    storage: Arc<Storage>,
    dedup: Arc<Deduplicator>,
    large_values: Arc<LargeValues>,
    /// The last time that a write arrived from a coordinator with a different placement. The lock is held
    /// only to read or set the time.
    stale_write_at: Mutex<Option<Instant>>,
    leftovers: AtomicU64,
    /// Numbers the calls whose writes are in the table, and counts them as pending until they are queued for the disk.
    unqueued: WriteSequence,
}

impl ReplicaReceiver {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        dedup: &Arc<Deduplicator>,
        large_values: &Arc<LargeValues>,
    ) -> Arc<ReplicaReceiver> {
        Arc::new(ReplicaReceiver {
            view: view.clone(),
            storage: storage.clone(),
            dedup: dedup.clone(),
            large_values: large_values.clone(),
            stale_write_at: Mutex::default(),
            leftovers: AtomicU64::default(),
            unqueued: WriteSequence::new(view.routing().me().clone()),
        })
    }

    /// Returns true if at least `time` has passed since a coordinator with a different placement last sent
    /// this node a write, or if that has never happened.
    ///
    /// A sweep, which drops the keys that this node is not a replica of, must wait until this returns true.
    /// In the coordinator's placement, this node may be a replica of those keys.
    pub fn is_quiet_for(&self, time: Duration) -> bool {
        let last = *self.stale_write_at.lock();
        last.is_none_or(|at| at.elapsed() > time)
    }

    /// Handles a `replicate` call from `primary`, whose current placement is `placement_id`.
    ///
    /// Stores each write as pending, unless the write is malformed, is older than this node's entry, or does
    /// not fit. Also marks the sender's writes with sequence numbers below `committed_before` as committed.
    ///
    /// The whole call is rejected if this node considers the sender gone, because the cluster may have
    /// continued without the sender. It is also rejected while the sender may belong to another store.
    pub fn apply_replicated(
        &self,
        primary: &ProcessId,
        mut writes: Vec<Received<'_>>,
        placement_id: u64,
        committed_before: i64,
    ) -> ReplicateResult {
        // Mutation: `self.view.routing().is_gone(primary)` → `false` fails `after_the_death`.
        let is_fenced = || self.view.routing().is_gone(primary);
        // `pending.of` creates a list of pending writes for the sender if there is none. Checking the sender
        // first avoids creating lists for processes that were never members.
        if is_fenced() || self.view.routing().awaits_verdict {
            return fenced_reply(self.view.routing().current().id());
        }
        let may_have_replay = writes.iter().flatten().any(|(_, write)| write.must_keep);
        let peers = may_have_replay.then(|| finish_calls_of_gone_peers(&self.view, &self.storage));
        let lacking = self.add_contents(primary, placement_id, &mut writes);
        let pending = self.storage.pending.of(primary);
        let current = self.view.routing().current().id();
        // Check again now that the list is locked. If the sender has just been declared down, this node may
        // already have read the list to complete (replay) its writes, and would overlook a write added now.
        if is_fenced() {
            return fenced_reply(current);
        }
        if current != placement_id {
            // Record the time before storing the writes, so that a sweep for unneeded keys cannot drop them.
            // The sweep either sees the time and keeps the keys, or ends before the writes are in the table.
            *self.stale_write_at.lock() = Some(Instant::now());
        }

        // The primary records the writes in its lineage too, but it may never return.
        let is_from_client = |write: &PendingWrite| {
            !write.must_keep && (!write.entry.is_tombstone() || write.outcome.existed)
        };
        let routing = self.view.routing().clone();
        let mut unrecorded = Vec::new();
        for (_, write) in writes.iter().flatten() {
            let version = write.entry.version;
            if !routing.has_recorded(version, write.entry.is_tombstone())
                && (is_from_client(write) || routing.is_of_term(version))
            {
                unrecorded.push(version);
            }
        }

        let mut call = Call {
            pending,
            table: self.storage.table.writer(),
            clock_ms: self.view.clock_ms(),
            row_writes: Vec::new(),
            offered: Vec::with_capacity(writes.len()),
            lacking,
        };
        let rejections = self.store_writes(writes, &mut call);
        let Call {
            mut pending,
            row_writes,
            offered,
            ..
        } = call;
        let (routing, mut skipped) = (self.view.routing().clone(), Vec::new());
        for write in &offered {
            skipped.extend(self.dedup.skipped(
                &routing,
                write.key,
                write.replaces,
                write.previous_version,
                write.version,
            ));
            if write.is_stored && !routing.is_current_replica(write.key) {
                self.leftovers.fetch_add(1, SeqCst);
            }
        }
        self.commit_before(&mut pending, committed_before);
        let unqueued = (!row_writes.is_empty()).then(|| self.unqueued.begin());
        // `forget` locks the list of every coordinator in turn, so this list must be unlocked first.
        drop(pending);
        self.dedup.forget(&skipped);
        self.view.review_memory();

        let receipt = self.storage.disk().append(row_writes);
        if let Some(number) = unqueued {
            self.unqueued.commit(number);
        }
        // The reply lets the coordinator commit, so the writes must be on disk before it is sent. If the
        // disk has failed, the reply says "fenced", which does not count as an acknowledgement.
        unrecorded.sort_unstable();
        let is_recorded = unrecorded
            .into_iter()
            .all(|version| self.view.record_write(version));
        // Mutation: `self.storage.disk().wait(receipt)` → `true` fails `disk_of_every_owner`.
        let is_durable = is_recorded && self.storage.disk().wait(receipt);
        // The placement is read again, so that the coordinator learns of a placement that was installed
        // while the writes were being stored, and sends the writes to the new replicas too.
        let current = self.view.routing().current().id();
        ReplicateResult {
            placement_id: Some(current as i64),
            rejections: Some(rejections),
            is_fenced: Some(!is_durable),
            is_making_room: self.storage.is_making_room().then_some(true),
            peers: peers.map(|peers| peers.iter().map(Into::into).collect()),
        }
    }

    /// Marks the writes of `primary` with sequence numbers below `committed_before` as committed. The writes of a
    /// primary that is gone are left to their replays.
    pub fn mark_committed(&self, primary: &ProcessId, committed_before: i64) {
        if !self.view.routing().is_gone(primary) {
            self.commit_before(&mut self.storage.pending.of(primary), committed_before);
        }
    }

    /// Marks the writes of each coordinator as committed up to the given sequence number, exclusive. Delayed copies
    /// of those writes are rejected from then on.
    pub fn close_before<'a>(&self, finished: impl Iterator<Item = (&'a ProcessId, i64)>) {
        let mut others = self.storage.pending.coordinators();
        for (coordinator, sequence) in finished {
            let mut pending = self.storage.pending.of(coordinator);
            self.commit_before(&mut pending, sequence);
            pending.closed_before = pending.closed_before.max(Some(sequence));
            others.retain(|other| other != coordinator);
        }
        for other in &others {
            self.storage.pending.of(other).closed_before = None;
        }
    }

    /// Waits until all writes that have been stored so far are queued for the disk. Returns false at the deadline.
    pub fn wait_until_queued(&self, deadline: Instant) -> bool {
        self.unqueued.finish_begun(deadline).is_some()
    }

    fn commit_before(&self, pending: &mut PendingGuard, sequence: i64) {
        for committed in pending.commit_before(sequence) {
            self.storage
                .table
                .mark_committed(committed.key(), committed.version);
        }
    }

    /// Returns how many writes this node has stored although it is not their replica in its current placement.
    pub fn leftovers(&self) -> u64 {
        self.leftovers.load(SeqCst)
    }

    /// Attaches the contents of large values to the writes. Returns the rejections of those for which that fails.
    fn add_contents(
        &self,
        sender: &ProcessId,
        placement_id: u64,
        writes: &mut [Received<'_>],
    ) -> BTreeMap<usize, Box<Rejection>> {
        let (mut lacking, mut deadline) = (BTreeMap::new(), None);
        for (index, write) in writes.iter_mut().enumerate() {
            let Ok((
                key,
                PendingWrite {
                    entry, must_keep, ..
                },
            )) = write
            else {
                continue;
            };
            if !has_links(entry) {
                continue;
            }
            // A content must not take the memory before its write is refused for that.
            if !*must_keep && let Err(refusal) = self.storage.check_replicated_write(*key, entry) {
                lacking.insert(index, rejected(refusal));
                continue;
            }
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + PATIENCE);
            let routing = self.view.routing().clone();
            let is_newcomer = routing.is_newcomer(*key, sender, placement_id);
            // A newcomer, or a node that is about to be one, would copy another version again in the rebalance. But
            // the sender excuses it only from writes that began before this placement. If the placement recurs, the
            // rebalance waits for the later writes too, and they can end only through this copy.
            let is_overdue =
                self.view.node.time().abs_diff(written_at(entry.version)) > EXCUSE_TIMEOUT_MS;
            let may_copy = is_overdue || (!is_newcomer && routing.read_placement().is_some());
            let holder = may_copy.then_some(&sender.location);
            if self
                .large_values
                .complete_entry(*key, entry, holder, deadline)
                .is_err()
            {
                let mut rejection =
                    rejected(RefusalKind::Unavailable.because("this replica is copying the value"));
                (rejection.lacks_content, rejection.is_newcomer) = (Some(true), Some(is_newcomer));
                lacking.insert(index, rejection);
            }
        }
        lacking
    }

    /// Stores the writes of a call as pending, and returns the rejections.
    fn store_writes<'a>(&self, writes: Vec<Received<'a>>, call: &mut Call<'a>) -> Vec<Rejection> {
        let mut rejections = Vec::new();
        let mut reject = |index: usize, rejection: Box<Rejection>| {
            let index = Some(index as i32);
            rejections.push(Rejection {
                index,
                ..*rejection
            });
        };
        let locks = self.storage.locks.table();
        let own_version = |write: &Received<'_>| {
            write
                .as_ref()
                .map_or(0, |(key, _)| locks.pending_version(*key))
        };
        let own_versions = Vec::from_iter(writes.iter().map(own_version));
        drop(locks);
        for (index, (write, own_version)) in writes.into_iter().zip(own_versions).enumerate() {
            let result = match write {
                Ok((key, write)) => self.store_write(index, key, write, own_version, call),
                Err(reason) => Err(rejected(RefusalKind::Invalid.because(reason))),
            };
            result.unwrap_or_else(|rejection| reject(index, rejection));
        }
        // This node may have begun its own write of a key since the first check, too early to see the entry
        // that was just stored. Checking again ensures that at least one of the two writes notices the other.
        let locks = self.storage.locks.table();
        for write in call.offered.iter().filter(|write| write.is_stored) {
            let result = check_own_write(locks.pending_version(write.key), write.version);
            result.unwrap_or_else(|rejection| reject(write.index, rejection));
        }
        rejections
    }

    /// Stores one write as pending. `own_version` is the version of the key that this node is writing, or 0.
    fn store_write<'a>(
        &self,
        index: usize,
        key: Key<'a>,
        write: PendingWrite,
        own_version: i64,
        call: &mut Call<'a>,
    ) -> Result<(), Box<Rejection>> {
        // Only a delayed message can have such a write, so nobody waits for the reply.
        // Mutation: `Some(write.sequence) < call.pending.closed_before` → `false`
        // fails `a_write_that_arrives_minutes_late`.
        if Some(write.sequence) < call.pending.closed_before {
            return Err(rejected(
                RefusalKind::Invalid.because("the write has already been committed"),
            ));
        }
        let (version, clock_ms) = (write.entry.version, call.clock_ms);
        let cache_results = || {
            for id in write.ids() {
                self.dedup
                    .recent
                    .record(id, key.point, write.outcome, clock_ms);
            }
        };
        // The result of a rollback is cached even if a newer write makes this node reject the entry below.
        // Otherwise the cache would still report a success for the write that was rolled back.
        // Mutation: `write.outcome.is_undone` → `false` fails `rollback_is_remembered`.
        if write.outcome.is_undone {
            cache_results();
        }
        check_own_write(own_version, version)?;
        if let Some(rejection) = call.lacking.remove(&index) {
            return Err(rejection);
        }
        if !write.must_keep {
            self.storage
                .check_replicated_write(key, &write.entry)
                .map_err(rejected)?;
        }

        let (applied, previous_version) = call.table.swap_in_replicated(key, &write.entry);
        call.offered.push(Offered {
            index,
            key,
            version,
            replaces: write.replaces,
            previous_version,
            is_stored: !matches!(applied, Applied::Older(_)),
        });
        let (is_pending, is_saved) = match applied {
            Applied::Older(newer) => {
                return Err(self.reject_as_outdated(key, newer, write.must_keep));
            }
            Applied::Kept => (true, true),
            // A write that only reports an unmet condition repeats the key's current entry. It is not
            // saved, because that would overwrite the id of the write that created the entry on disk.
            Applied::Known(is_committed) => (!is_committed, !write.outcome.is_unmet),
        };
        if is_saved && self.storage.disk().is_durable() {
            let result = write.id.map(|id| (id, write.outcome));
            call.row_writes
                .push(RowWrite::write(key, &write.entry, result));
        }

        // If the primary dies, this node may be the next primary and must recognize a retry of the write.
        // Mutation: `write.id.is_some()` → `false` fails `by_the_next_owner`.
        if write.id.is_some() {
            // Mutation: `self.dedup.record_sums(&write.sums, version)` → `()` fails `gets_the_same_number`.
            self.dedup.record_sums(&write.sums, version);
            cache_results();
        }
        if is_pending {
            if let Some(base) = write.entry.attachment().and_then(|it| it.base.clone()) {
                call.pending.keep_replaced(write.sequence, base);
            }
            let entry = PendingEntry {
                key: KeyBytes::from(key.bytes),
                point: key.point,
                version,
                replaces: write.replaces,
                id: write.id,
                outcome: write.outcome,
                sums: write.sums,
            };
            // A delayed message can arrive after the coordinator has reported the write as committed. No
            // later message would commit the entry, so it is committed here.
            let was_added = call.pending.add(write.sequence, entry);
            if !was_added {
                self.storage.table.mark_committed(key, version);
            }
            // During a rebalance, this node may serve the key's reads while another node is its primary.
            self.storage.hints.on_stored(key.bytes);
        }
        Ok(())
    }

    /// Returns the rejection of a write that is older than the version `newer` in this node's table.
    ///
    /// If the write is marked `must_keep`, the rejection includes this node's committed entry. A node that replays
    /// a dead primary's write always sets this mark, and needs the entry to replace its outdated pending write.
    fn reject_as_outdated(&self, key: Key<'_>, newer: i64, must_keep: bool) -> Box<Rejection> {
        let mut committed = None;
        if let Some(held) = self.storage.table.look_up(key)
            && held.is_committed
            && must_keep
            && !self.view.routing().may_have_deleted_values()
        {
            committed = Some(to_read_result(Some(
                self.large_values.for_peer(key.bytes, held.entry),
            )));
        }
        let reason = "this replica already has a newer version of the key".to_owned();
        Box::new(Rejection {
            reason: Some(reason),
            newer: Some(newer),
            finished: committed,
            ..Rejection::default()
        })
    }
}

/// Rejects `version` if this node, as the key's primary, is itself writing the same or a newer version.
/// The table cannot detect this conflict, because a primary's write enters the table only when it commits.
fn check_own_write(own_version: i64, version: i64) -> Result<(), Box<Rejection>> {
    // Mutation: `own_version < version` → `true` fails `meets_a_conditional`.
    if own_version < version {
        return Ok(());
    }
    let reason = "this replica is itself writing a newer version of the key".to_owned();
    Err(Box::new(Rejection {
        reason: Some(reason),
        newer: Some(own_version),
        ..Rejection::default()
    }))
}

/// Returns the reply to a coordinator that this node considers gone. `placement_id` is this node's placement.
fn fenced_reply(placement_id: u64) -> ReplicateResult {
    let is_fenced = true;
    ReplicateResult::new(placement_id as i64, Vec::new(), is_fenced, None, None)
}

/// Returns the rejection of a write that this replica refuses to keep. The caller fills in the index.
fn rejected(error: StoreError) -> Box<Rejection> {
    Box::new(Rejection {
        kind: error.kind().to_wire(),
        is_disk_full: Some(error.is_disk_full()),
        reason: Some(error.into()),
        ..Rejection::default()
    })
}
