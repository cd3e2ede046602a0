//! `PendingWrites`: copies at this node of writes that may not be finished.
//!
//! An owner gets a copy before the write is acknowledged. Nobody may read it yet, because it may never
//! reach the other owners. So it is marked as unfinished, in the table and here.
//!
//! A primary numbers its writes. With each batch of copies it tells up to which number they are finished,
//! and the marks of those are removed. A read that finds a mark asks the primary and waits (`lookup`). If
//! the primary is gone, the owner finishes the write itself (`replication::replay`).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::store::placement::{Key, NodeId};
use crate::store::request::{WriteId, WriteOutcome};
use crate::store::table::Held;
use crate::store::versions::Entry;
use crate::sys::{ArcMutexGuard, Mutex, RawMutex};

/// A copy that may not be finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingEntry {
    /// The bytes of its key.
    pub key: Vec<u8>,
    /// The point of that key.
    pub point: u32,
    /// Its version.
    pub version: i64,
    /// As in [`PendingWrite`](crate::store::request::PendingWrite).
    pub replaces: Option<i64>,
    /// The id of the write, if it is known.
    pub id: Option<WriteId>,
    /// What becomes of the write if it is finished as this copy says.
    pub outcome: WriteOutcome,
}

/// What to do with an unfinished copy whose coordinator is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Orphan {
    /// Bring this, its entry, to all owners.
    Replay(Entry),
    /// Nothing yet: a later write of the key is not finished, and may be undone together with this
    /// one.
    Wait,
    /// Nothing: the key has a later finished entry, or this one is finished.
    Forget,
}

impl PendingEntry {
    /// Its key.
    pub fn key(&self) -> Key<'_> {
        Key {
            bytes: &self.key,
            point: self.point,
        }
    }

    /// What to do with the copy, whose coordinator is gone, when the table has that for its key.
    pub fn orphaned(&self, held: Option<Held>) -> Orphan {
        match held {
            Some(held) if held.is_finished => Orphan::Forget,
            Some(held) if held.entry.version == self.version => Orphan::Replay(held.entry),
            Some(_) => Orphan::Wait,
            None => Orphan::Forget,
        }
    }
}

/// The unfinished copies at one node, by the process that coordinates their writes. Shared by
/// threads.
#[derive(Debug, Default)]
pub struct PendingWrites {
    /// Held for a look-up.
    by_coordinator: Mutex<BTreeMap<NodeId, Arc<Mutex<PendingFromPrimary>>>>,
}

/// The unfinished copies of one coordinator.
#[derive(Debug, Default)]
pub struct PendingFromPrimary {
    by_sequence: BTreeMap<i64, PendingEntry>,
    /// Writes with smaller numbers are finished.
    finished: i64,
}

impl PendingWrites {
    /// Locks the copies of a coordinator. The lock is held while a batch of its copies is
    /// applied to the table, so that the copies of a process that is gone can be listed
    /// completely.
    pub fn of(&self, coordinator: &NodeId) -> ArcMutexGuard<RawMutex, PendingFromPrimary> {
        let mut all = self.by_coordinator.lock();
        let copies = match all.get(coordinator) {
            Some(copies) => copies.clone(),
            None => all.entry(coordinator.clone()).or_default().clone(),
        };
        drop(all);
        copies.lock_arc()
    }

    /// Who coordinates the write of this copy, and its sequence number: one that is not gone, if
    /// there is one, because that replays the copy of one that is. None if it is finished.
    pub fn coordinator(
        &self,
        key: &[u8],
        version: i64,
        is_gone: impl Fn(&NodeId) -> bool,
    ) -> Option<(NodeId, i64)> {
        let found = self.coordinators().into_iter().filter_map(|coordinator| {
            let copies = self.of(&coordinator);
            let mut all = copies.by_sequence.iter();
            let (sequence, _) = all.find(|(_, copy)| copy.version == version && copy.key == key)?;
            Some((coordinator, *sequence))
        });
        found.min_by_key(|(coordinator, _)| is_gone(coordinator))
    }

    /// The keys that have an unfinished copy of that version.
    pub fn keys_at(&self, version: i64) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        for coordinator in self.coordinators() {
            let copies = self.of(&coordinator);
            let found = copies
                .by_sequence
                .values()
                .filter(|copy| copy.version == version);
            keys.extend(found.map(|copy| copy.key.clone()));
        }
        keys
    }

    /// The copies of all coordinators, each of which is locked in turn.
    pub fn all(&self) -> impl Iterator<Item = PendingEntry> {
        let all = self.coordinators().into_iter();
        let copies = all.flat_map(|coordinator| self.of(&coordinator).all());
        copies.map(|(_, copy)| copy)
    }

    /// The processes whose writes have copies here.
    pub fn coordinators(&self) -> Vec<NodeId> {
        self.by_coordinator.lock().keys().cloned().collect()
    }

    /// Forgets a coordinator that has no unfinished copies. Called when it is gone.
    pub fn forget(&self, coordinator: &NodeId) {
        let copies = self.of(coordinator);
        if copies.by_sequence.is_empty() {
            self.by_coordinator.lock().remove(coordinator);
        }
    }
}

impl PendingFromPrimary {
    /// A copy of this write is in the table. One of the same number replaces it: an undo.
    /// False if the write is known to be finished.
    pub fn add(&mut self, sequence: i64, mut copy: PendingEntry) -> bool {
        let is_unfinished = sequence >= self.finished;
        if is_unfinished {
            // A replay comes again without its id if its write was skipped. The id is needed to forget that here.
            let before = self.by_sequence.get(&sequence);
            let same = before.filter(|before| before.version == copy.version);
            copy.id = copy.id.or(same.and_then(|same| same.id));
            self.by_sequence.insert(sequence, copy);
        }
        is_unfinished
    }

    /// Is the write of that number known to be finished?
    pub fn is_finished(&self, sequence: i64) -> bool {
        sequence < self.finished
    }

    /// All writes with smaller numbers are finished. Returns their copies.
    pub fn finish_before(&mut self, sequence: i64) -> Vec<PendingEntry> {
        self.finished = self.finished.max(sequence);
        let mut finished = Vec::with_capacity(self.by_sequence.range(..self.finished).count());
        while let Some(first) = self.by_sequence.first_entry()
            && *first.key() < self.finished
        {
            finished.push(first.remove());
        }
        finished
    }

    /// All unfinished copies, with the numbers of their writes.
    pub fn all(&self) -> Vec<(i64, PendingEntry)> {
        let all = self.by_sequence.iter();
        all.map(|(sequence, copy)| (*sequence, copy.clone()))
            .collect()
    }

    /// This one copy is finished.
    pub fn remove(&mut self, sequence: i64, version: i64) {
        let copy = self.by_sequence.get(&sequence);
        if copy.is_some_and(|copy| copy.version == version) {
            self.by_sequence.remove(&sequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::location::Location;

    fn node(port: u16) -> NodeId {
        NodeId::new(Location::new("10.0.0.1", port).unwrap(), 1)
    }

    fn copy(key: &[u8], version: i64) -> PendingEntry {
        PendingEntry {
            key: key.to_vec(),
            point: 0,
            version,
            replaces: None,
            id: None,
            outcome: WriteOutcome {
                version,
                existed: false,
                ..WriteOutcome::default()
            },
        }
    }

    #[test]
    fn a_copy_is_remembered_until_a_later_write_of_its_key_is_finished() {
        let held = |version, is_finished| {
            let value = None;
            let entry = Entry { version, value };
            Some(Held { entry, is_finished })
        };
        let copy = copy(b"a", 10);
        let entry = held(10, false).unwrap().entry;
        assert_eq!(copy.orphaned(held(10, false)), Orphan::Replay(entry));
        assert_eq!(copy.orphaned(held(20, false)), Orphan::Wait);
        for over in [held(10, true), held(20, true), None] {
            assert_eq!(copy.orphaned(over), Orphan::Forget);
        }
    }

    #[test]
    fn copies_are_finished_up_to_the_number_that_the_coordinator_sends() {
        let unfinished = PendingWrites::default();
        let mut copies = unfinished.of(&node(1));
        for (sequence, key) in [(1, b"a"), (2, b"b"), (3, b"c")] {
            assert!(copies.add(sequence, copy(key, sequence * 10)));
        }
        assert_eq!(copies.finish_before(2), [copy(b"a", 10)]);
        assert!(copies.is_finished(1) && !copies.is_finished(2));
        let repeated = copies.add(1, copy(b"a", 10));
        assert!(!repeated, "a repeated copy is finished");
        assert!(copies.add(2, copy(b"b", 21)), "an undo replaces the copy");
        assert_eq!(copies.finish_before(1), [], "an older message");
        drop(copies);
        let coordinator = |version| unfinished.coordinator(b"b", version, |_| false);
        assert_eq!(coordinator(20), None);
        assert_eq!(coordinator(21), Some((node(1), 2)));
    }

    #[test]
    fn a_coordinator_is_forgotten_when_nothing_is_unfinished() {
        let unfinished = PendingWrites::default();
        unfinished.of(&node(1)).add(5, copy(b"a", 7));
        unfinished.forget(&node(1));
        assert_eq!(unfinished.coordinators(), [node(1)]);
        assert_eq!(unfinished.of(&node(1)).all(), [(5, copy(b"a", 7))]);
        unfinished.of(&node(1)).remove(5, 8);
        let left = unfinished.of(&node(1)).all();
        assert_eq!(left.len(), 1, "it was replaced meanwhile");
        unfinished.of(&node(1)).remove(5, 7);
        unfinished.forget(&node(1));
        assert!(unfinished.coordinators().is_empty());
    }
}
