//! `KeyLocks`: the locks with which a primary executes the writes of each key one after another.
//!
//! Every key has a lock of its own while it is being written. A batch of writes therefore blocks no other keys,
//! however many keys it has and however long its replication takes.
//!
//! A lock also records the version that is being written. The primary's table gets that version only at the
//! commit, so until then other threads have to look for it here.

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::RandomState;

use crate::protocol::placement::{Key, KeyBytes};
use crate::sys::{Condvar, Instant, Mutex, wait_while};

/// The number of separately locked parts of the set of locked keys. It is large enough that threads rarely
/// wait for the same part.
const SHARDS: usize = 64;

/// The keys that this node is writing. Clones are cheap and share the same locks.
#[derive(Clone)]
pub(crate) struct KeyLocks {
    shards: Arc<Vec<Shard>>,
}

type Locked = HashMap<KeyBytes, i64, RandomState>;

#[derive(Default)]
struct Shard {
    /// The locked keys, each with the largest version that is being written, or 0 if no version is set yet.
    /// The mutex is held only briefly.
    locked: Mutex<Locked>,
    /// Notified whenever a key of this shard is unlocked.
    unlocked: Condvar,
}

/// The lock on one key. Dropping the guard unlocks the key, and any thread may drop it.
pub(crate) struct KeyGuard {
    locks: KeyLocks,
    point: u32,
    key: KeyBytes,
}

impl Default for KeyLocks {
    fn default() -> KeyLocks {
        let shards = (0..SHARDS).map(|_| Shard::default()).collect();
        KeyLocks {
            shards: Arc::new(shards),
        }
    }
}

impl KeyLocks {
    /// Waits until `key` is free and locks it. Returns None if the key is still locked at the deadline.
    ///
    /// A caller that locks several keys must lock them in sorted order, so that two callers cannot wait for
    /// each other.
    pub fn lock(&self, key: Key<'_>, deadline: Instant) -> Option<KeyGuard> {
        let shard = self.shard(key.point);
        let mut locked = shard.locked.lock();
        let is_locked = |locked: &mut Locked| locked.contains_key(key.bytes);
        if !wait_while(&shard.unlocked, &mut locked, deadline, is_locked) {
            return None;
        }
        locked.insert(KeyBytes::from_slice(key.bytes), 0);
        Some(KeyGuard {
            locks: self.clone(),
            point: key.point,
            key: KeyBytes::from_slice(key.bytes),
        })
    }

    /// Returns the largest version of `key` that this node is writing, or 0 if there is no such version.
    pub fn pending_version(&self, key: Key<'_>) -> i64 {
        let locked = self.shard(key.point).locked.lock();
        locked.get(key.bytes).copied().unwrap_or(0)
    }

    fn shard(&self, point: u32) -> &Shard {
        &self.shards[point as usize % SHARDS]
    }
}

impl KeyGuard {
    /// Records that `version` of the locked key is being written.
    pub fn set_version(&self, version: i64) {
        let mut locked = self.locks.shard(self.point).locked.lock();
        if let Some(pending) = locked.get_mut(&self.key) {
            *pending = version;
        }
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        let shard = self.locks.shard(self.point);
        shard.locked.lock().remove(&self.key);
        // The keys of a shard share one condition variable. Waking only one thread could wake a thread that
        // waits for another key, and leave the thread that waits for this key asleep.
        shard.unlocked.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::thread;
    use std::time::Duration;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_key_is_locked_once_at_a_time_and_others_are_free() {
        let locks = KeyLocks::default();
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
        let locks = KeyLocks::default();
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
