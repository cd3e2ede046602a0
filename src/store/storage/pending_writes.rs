//! `PendingWrites`: the replicated writes that this node has stored but does not yet know to be committed.
//!
//! A replica stores a write before the write is acknowledged. Nobody may read the write yet, because it may
//! never reach the other replicas. The write is therefore marked as pending, both in the table and here. This
//! module also records the write's coordinator and the *sequence number* that the coordinator gave it.
//!
//! A write stops being pending in one of three ways:
//!
//! - Each batch or notice from a coordinator names a sequence number below which all its writes are committed. The
//!   replica then removes the marks of those writes (`replication::receiver`).
//! - A read that finds a pending write asks the coordinator and waits for the commit (`replica_reads`).
//! - If the coordinator is gone, the replica replays the write and commits it (`replication::replay`).
//!
//! A reply from the primary can clear the table's mark earlier (`replica_reads::local`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::protocol::large::Content;
use crate::protocol::placement::{Key, KeyBytes, ProcessId};
use crate::protocol::request::{WriteId, WriteOutcome};
use crate::protocol::versions::Entry;
use crate::store::replicated_write::Sum;
use crate::store::table::Held;
use crate::sys::{ArcMutexGuard, Mutex, RawMutex};

/// The number of writes for which a coordinator's list keeps room however few are pending.
const KEPT_CAPACITY: usize = 256;

/// A replicated write that this node does not yet know to be committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingEntry {
    /// The bytes of the write's key.
    pub key: KeyBytes,
    /// The point of the key on the ring.
    pub point: u32,
    /// The version of the write.
    pub version: i64,
    /// The version that the write replaces, if the write depends on the previous entry. See
    /// [`PendingWrite`](crate::store::replicated_write::PendingWrite).
    pub replaces: Option<i64>,
    /// The id of the write, if it is known.
    pub id: Option<WriteId>,
    /// The result that the write will have if it commits with this version.
    pub outcome: WriteOutcome,
    /// The increments that the write combines, if any.
    pub sums: Vec<Sum>,
}

/// What a replica must do with a pending write whose coordinator is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Orphan {
    /// Replay the write by sending this entry to all replicas.
    Replay(Entry),
    /// Keep the record for now. A later write of the key is still pending, and a rollback of that write would
    /// cancel this write too.
    Wait,
    /// Drop the record. This write or a later write of the key is committed, or the key is not in the table.
    Forget,
}

impl PendingEntry {
    /// Returns the key of the write.
    pub fn key(&self) -> Key<'_> {
        Key {
            bytes: &self.key,
            point: self.point,
        }
    }

    /// Decides what to do with this write when its coordinator is gone. `held` is the entry that the table has
    /// for the write's key.
    pub fn orphaned(&self, held: Option<Held>) -> Orphan {
        match held {
            Some(held) if held.is_committed => Orphan::Forget,
            Some(held) if held.entry.version == self.version => Orphan::Replay(held.entry),
            Some(_) => Orphan::Wait,
            None => Orphan::Forget,
        }
    }
}

/// The pending writes on this node, grouped by the process that coordinates them. Shared between threads.
#[derive(Debug, Default)]
pub struct PendingWrites {
    /// The outer lock is held only to find, add or remove a coordinator.
    by_coordinator: Mutex<BTreeMap<ProcessId, Arc<Mutex<PendingFromPrimary>>>>,
}

/// The pending writes that one coordinator has sent to this node.
#[derive(Debug, Default)]
pub struct PendingFromPrimary {
    /// The writes with their sequence numbers, in ascending order. Nearly all arrive and commit in that order.
    by_sequence: VecDeque<(i64, PendingEntry)>,
    /// The bases of the writes' patches, with their sequence numbers. A rollback sends only the link to such a base.
    replaced: Vec<(i64, Arc<Content>)>,
    /// All writes of the coordinator with smaller sequence numbers are committed.
    committed_before: i64,
    /// The writes with smaller sequence numbers must not be stored again, because the tombstones that have replaced
    /// them may have been dropped (`rebalance_driver::clearance`).
    pub closed_before: Option<i64>,
}

impl PendingWrites {
    /// Locks the pending writes of `coordinator`, and creates an empty set if there is none.
    ///
    /// A replica holds this lock while it applies a batch from the coordinator to the table. A replay that
    /// starts after the coordinator is declared gone therefore finds every write that was accepted from it.
    pub fn of(&self, coordinator: &ProcessId) -> ArcMutexGuard<RawMutex, PendingFromPrimary> {
        let mut all = self.by_coordinator.lock();
        let writes = match all.get(coordinator) {
            Some(writes) => writes.clone(),
            None => all.entry(coordinator.clone()).or_default().clone(),
        };
        // The outer lock is released first. Otherwise waiting for one coordinator's batch would block all other
        // coordinators, and could deadlock with `forget`, which takes the two locks in the opposite order.
        drop(all);
        writes.lock_arc()
    }

    /// Returns the coordinator and the sequence number of the pending write that has this key and version, or
    /// None if no such write is pending.
    pub fn coordinator(
        &self,
        key: &[u8],
        version: i64,
        is_gone: impl Fn(&ProcessId) -> bool,
    ) -> Option<(ProcessId, i64)> {
        let found = self.coordinators().into_iter().filter_map(|coordinator| {
            let writes = self.of(&coordinator);
            let mut all = writes.by_sequence.iter();
            let (sequence, _) =
                all.find(|(_, write)| write.version == version && *write.key == *key)?;
            Some((coordinator, *sequence))
        });
        // A write has several coordinators if its primary is gone and another replica replays it. Only a live
        // coordinator can report the commit, and it wins here because false sorts before true.
        found.min_by_key(|(coordinator, _)| is_gone(coordinator))
    }

    /// Returns the keys that have a pending write with this version.
    pub fn keys_at(&self, version: i64) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        for coordinator in self.coordinators() {
            let writes = self.of(&coordinator);
            for (_, write) in &writes.by_sequence {
                if write.version == version {
                    keys.push(write.key.to_vec());
                }
            }
        }
        keys
    }

    /// Returns the pending writes of all coordinators. The iterator locks one coordinator's writes at a time.
    pub fn all(&self) -> impl Iterator<Item = PendingEntry> {
        let coordinators = self.coordinators().into_iter();
        let writes = coordinators.flat_map(|coordinator| self.of(&coordinator).all());
        writes.map(|(_, write)| write)
    }

    /// Returns the processes for which this node has a set of pending writes. Some of the sets may be empty.
    pub fn coordinators(&self) -> Vec<ProcessId> {
        self.by_coordinator.lock().keys().cloned().collect()
    }

    /// Forgets a coordinator that is gone, unless some of its writes are still pending or closed.
    pub fn forget(&self, coordinator: &ProcessId) {
        let writes = self.of(coordinator);
        // A false alarm can be withdrawn, and the coordinator's delayed messages are then accepted again.
        if writes.by_sequence.is_empty() && writes.closed_before.is_none() {
            self.by_coordinator.lock().remove(coordinator);
        }
    }
}

impl PendingFromPrimary {
    /// Records that a write in the table is pending. It replaces an earlier write with the same sequence number,
    /// which is how a rollback takes the place of the write that it cancels.
    ///
    /// Returns false and records nothing if the write is already known to be committed.
    pub fn add(&mut self, sequence: i64, mut write: PendingEntry) -> bool {
        // A delayed or repeated batch can arrive after a later batch has reported its writes as committed.
        if self.is_committed(sequence) {
            return false;
        }
        match self.position_of(sequence) {
            Err(at) => self.by_sequence.insert(at, (sequence, write)),
            Ok(at) => {
                let (_, previous) = &mut self.by_sequence[at];
                // A replay is resent without its id once its sender knows that the write was skipped. This node may
                // have cached the result from the first message, and it needs the id to forget that result.
                if previous.version == write.version {
                    // Mutation: `previous.id` → `None` fails `node_that_replays_it`.
                    write.id = write.id.or(previous.id);
                }
                *previous = write;
            }
        }
        true
    }

    /// Keeps a content in memory for as long as the write with this sequence number is pending.
    pub(crate) fn keep_replaced(&mut self, sequence: i64, content: Arc<Content>) {
        if !self.is_committed(sequence) && self.replaced.iter().all(|(other, _)| *other != sequence)
        {
            self.replaced.push((sequence, content));
        }
    }

    /// Returns the position of the write with this sequence number, or else the position at which it belongs.
    fn position_of(&self, sequence: i64) -> Result<usize, usize> {
        if self
            .by_sequence
            .back()
            .is_none_or(|(last, _)| *last < sequence)
        {
            return Err(self.by_sequence.len());
        }
        self.by_sequence
            .binary_search_by_key(&sequence, |(number, _)| *number)
    }

    /// Returns true if the write with this sequence number is known to be committed.
    pub fn is_committed(&self, sequence: i64) -> bool {
        sequence < self.committed_before
    }

    /// Records that all writes with sequence numbers below `sequence` are committed. Removes those writes and
    /// returns them, so that the caller can mark them as committed in the table.
    pub fn commit_before(&mut self, sequence: i64) -> Vec<PendingEntry> {
        // Batches can arrive out of order, and an older batch must not lower the boundary again.
        self.committed_before = self.committed_before.max(sequence);
        self.replaced.retain(|(own, _)| *own >= sequence);
        let (Ok(count) | Err(count)) = self.position_of(self.committed_before);
        // The next batch is probably as large as this one.
        let needed = KEPT_CAPACITY.max(self.by_sequence.len());
        let committed = self
            .by_sequence
            .drain(..count)
            .map(|(_, write)| write)
            .collect();
        if self.by_sequence.capacity() > 4 * needed {
            self.by_sequence.shrink_to(needed);
        }
        committed
    }

    /// Returns all pending writes of this coordinator, each with its sequence number.
    pub fn all(&self) -> Vec<(i64, PendingEntry)> {
        self.by_sequence.iter().cloned().collect()
    }

    /// Removes the write with this sequence number, provided that it still has this version.
    pub fn remove(&mut self, sequence: i64, version: i64) {
        // A rollback may have replaced the write since the caller looked, and the rollback must stay pending.
        if let Ok(at) = self.position_of(sequence)
            && self.by_sequence[at].1.version == version
        {
            self.by_sequence.remove(at);
            self.replaced.retain(|(own, _)| *own != sequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::location::Location;

    fn node(port: u16) -> ProcessId {
        ProcessId::new(Location::new("10.0.0.1", port).unwrap(), 1)
    }

    fn write(key: &[u8], version: i64) -> PendingEntry {
        PendingEntry {
            key: key.into(),
            point: 0,
            version,
            replaces: None,
            id: None,
            sums: Vec::new(),
            outcome: WriteOutcome {
                version,
                existed: false,
                ..WriteOutcome::default()
            },
        }
    }

    #[test]
    fn an_orphaned_write_is_remembered_until_a_write_of_its_key_is_committed() {
        let held = |version, is_committed| {
            let value = None;
            let entry = Entry { version, value };
            Some(Held {
                entry,
                is_committed,
            })
        };
        let write = write(b"a", 10);
        let entry = held(10, false).unwrap().entry;
        assert_eq!(write.orphaned(held(10, false)), Orphan::Replay(entry));
        assert_eq!(write.orphaned(held(20, false)), Orphan::Wait);
        for over in [held(10, true), held(20, true), None] {
            assert_eq!(write.orphaned(over), Orphan::Forget);
        }
    }

    #[test]
    fn writes_are_committed_up_to_the_number_that_the_coordinator_sends() {
        let pending = PendingWrites::default();
        let mut writes = pending.of(&node(1));
        for (sequence, key) in [(1, b"a"), (2, b"b"), (3, b"c")] {
            assert!(writes.add(sequence, write(key, sequence * 10)));
        }
        assert_eq!(writes.commit_before(2), [write(b"a", 10)]);
        assert!(writes.is_committed(1) && !writes.is_committed(2));
        let repeated = writes.add(1, write(b"a", 10));
        assert!(!repeated, "a repeated write is already committed");
        assert!(
            writes.add(2, write(b"b", 21)),
            "a rollback replaces the write"
        );
        assert_eq!(
            writes.commit_before(1),
            [],
            "an older batch commits nothing"
        );
        drop(writes);
        let coordinator = |version| pending.coordinator(b"b", version, |_| false);
        assert_eq!(coordinator(20), None);
        assert_eq!(coordinator(21), Some((node(1), 2)));
    }

    #[test]
    fn closed_writes_stay_closed_when_their_coordinator_is_gone() {
        let pending = PendingWrites::default();
        pending.of(&node(1)).closed_before = Some(5);
        pending.forget(&node(1));
        assert_eq!(pending.of(&node(1)).closed_before, Some(5));
    }

    #[test]
    fn a_coordinator_is_forgotten_when_none_of_its_writes_is_pending() {
        let pending = PendingWrites::default();
        pending.of(&node(1)).add(5, write(b"a", 7));
        pending.forget(&node(1));
        assert_eq!(pending.coordinators(), [node(1)]);
        assert_eq!(pending.of(&node(1)).all(), [(5, write(b"a", 7))]);
        pending.of(&node(1)).remove(5, 8);
        let left = pending.of(&node(1)).all();
        assert_eq!(left.len(), 1, "a write with another version stays pending");
        pending.of(&node(1)).remove(5, 7);
        pending.forget(&node(1));
        assert!(pending.coordinators().is_empty());
    }
}
