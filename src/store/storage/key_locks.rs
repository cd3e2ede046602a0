//! `KeyLocks`: the locks with which a primary executes the writes of each key one after another.
//!
//! Every key has a lock of its own while it is being written. A batch of writes therefore blocks no other keys,
//! however many keys it has and however long its replication takes.
//!
//! A lock also records the version that is being written. The primary's table gets that version only at the
//! commit, so until then other threads have to look for it here.

use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use crate::protocol::placement::{Key, KeyBytes};
use crate::sys::{Condvar, Instant, Mutex, MutexGuard, wait_while};

/// The keys that this node is writing. It is shared between threads.
#[derive(Default)]
pub(crate) struct KeyLocks {
    /// The mutex is held only to lock, unlock or look up the keys of one batch.
    locked: Mutex<LockedKeys>,
    /// Notified whenever keys are unlocked.
    unlocked: Condvar,
    hasher: RandomState,
}

#[derive(Default)]
struct LockedKeys {
    /// The locks, by the hashes of their keys' points.
    by_point: HashTable<Lock>,
    /// The number of the latest lock.
    last_number: u64,
}

struct Lock {
    key: KeyBytes,
    hash: u64,
    /// Identifies the lock for its guard, which then needs no copy of the key.
    number: u64,
    /// The largest version that is being written, or 0 if no version is set yet.
    version: i64,
}

impl LockedKeys {
    fn find(&self, hash: u64, key: Key<'_>) -> Option<&Lock> {
        self.by_point
            .find(hash, |lock| lock.hash == hash && *lock.key == *key.bytes)
    }
}

/// The lock on one key. Dropping the guard unlocks the key, and any thread may drop it.
pub(crate) struct KeyGuard {
    /// None once the key is unlocked.
    locks: Option<Arc<KeyLocks>>,
    hash: u64,
    number: u64,
}

/// Exclusive access to all locks, so that the keys of a batch share one use of the mutex. A thread must not drop a
/// [`KeyGuard`] while it has a table.
pub(crate) struct LockTable<'a> {
    locks: &'a Arc<KeyLocks>,
    locked: MutexGuard<'a, LockedKeys>,
}

impl KeyLocks {
    pub fn table(self: &Arc<Self>) -> LockTable<'_> {
        LockTable {
            locks: self,
            locked: self.locked.lock(),
        }
    }

    /// Works like [`LockTable::lock`] for a single key.
    pub fn lock(self: &Arc<Self>, key: Key<'_>, deadline: Instant) -> Option<KeyGuard> {
        self.table().lock(key, || Some(deadline))
    }

    /// Unlocks these keys. That is quicker than dropping each guard.
    pub fn unlock_all<'a>(&self, guards: impl IntoIterator<Item = &'a mut KeyGuard>) {
        let mut locked = self.locked.lock();
        for guard in guards {
            guard.locks = None;
            if let Ok(entry) = locked
                .by_point
                .find_entry(guard.hash, |lock| lock.number == guard.number)
            {
                entry.remove();
            }
        }
        drop(locked);
        // All keys share one condition variable. Waking only one thread could wake a thread that waits for another
        // key, and leave the thread that waits for one of these keys asleep.
        self.unlocked.notify_all();
    }
}

impl LockTable<'_> {
    /// Locks `key`. If it is taken, waits for it until `deadline`, and lets other threads use the table meanwhile.
    /// Returns None if the key is still locked then, or if there is no deadline.
    ///
    /// A caller that locks several keys must lock them in sorted order, so that two callers cannot wait for
    /// each other.
    pub fn lock(
        &mut self,
        key: Key<'_>,
        deadline: impl FnOnce() -> Option<Instant>,
    ) -> Option<KeyGuard> {
        let hash = self.locks.hasher.hash_one(key.point);
        // Mutation: `locked.find(hash, key).is_some()` → `false` fails `one_condition`.
        let is_locked = |locked: &mut LockedKeys| locked.find(hash, key).is_some();
        if is_locked(&mut self.locked)
            && !wait_while(
                &self.locks.unlocked,
                &mut self.locked,
                deadline()?,
                is_locked,
            )
        {
            return None;
        }
        self.locked.last_number += 1;
        let number = self.locked.last_number;
        let lock = Lock {
            key: KeyBytes::from(key.bytes),
            hash,
            number,
            version: 0,
        };
        self.locked
            .by_point
            .insert_unique(hash, lock, |lock| lock.hash);
        let locks = Some(self.locks.clone());
        Some(KeyGuard {
            locks,
            hash,
            number,
        })
    }

    /// Returns the largest version of `key` that this node is writing, or 0 if there is no such version.
    pub fn pending_version(&self, key: Key<'_>) -> i64 {
        let hash = self.locks.hasher.hash_one(key.point);
        self.locked.find(hash, key).map_or(0, |lock| lock.version)
    }

    /// Records that `version` of a locked key is being written.
    pub fn set_version(&mut self, guard: &KeyGuard, version: i64) {
        if let Some(lock) = self
            .locked
            .by_point
            .find_mut(guard.hash, |lock| lock.number == guard.number)
        {
            lock.version = version;
        }
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        if let Some(locks) = self.locks.take() {
            locks.unlock_all([self]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::thread;
    use std::time::Duration;

    const LONG: Duration = Duration::from_mins(1);

    #[test]
    fn a_key_is_locked_once_at_a_time_and_others_are_free() {
        let locks = Arc::new(KeyLocks::default());
        let [a, b] = [b"a", b"b"].map(|bytes| Key::new(bytes));
        let held = locks.lock(a, Instant::now()).unwrap();
        assert!(locks.lock(b, Instant::now()).is_some());
        let began = Instant::now();
        let soon = began + Duration::from_millis(20);
        assert!(locks.lock(a, soon).is_none());
        assert!(began.elapsed() >= Duration::from_millis(20));
        drop(held);
        assert!(locks.lock(a, Instant::now()).is_some());
    }

    #[test]
    fn many_threads_that_lock_overlapping_keys_all_finish() {
        let locks = Arc::new(KeyLocks::default());
        let names: Vec<String> = (0..8).map(|number| number.to_string()).collect();
        let active: Vec<AtomicUsize> = names.iter().map(|_| AtomicUsize::new(0)).collect();
        thread::scope(|scope| {
            for number in 0..8 {
                let (locks, names, active) = (&locks, &names, &active);
                scope.spawn(move || {
                    for round in 0..500 {
                        let mut chosen = [number, (number + round) % 8];
                        chosen.sort_unstable_by_key(|at| Key::new(names[*at].as_bytes()).point);
                        let mut keys = chosen.map(|at| Key::new(names[at].as_bytes())).to_vec();
                        keys.dedup();
                        let deadline = Instant::now() + LONG;
                        let lock = |key: &Key<'_>| locks.lock(*key, deadline).unwrap();
                        let _held: Vec<KeyGuard> = keys.iter().map(lock).collect();
                        assert_eq!(active[number].fetch_add(1, SeqCst), 0);
                        active[number].fetch_sub(1, SeqCst);
                    }
                });
            }
        });
    }
}
