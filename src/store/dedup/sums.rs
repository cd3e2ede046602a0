//! `Sums`: the numbers that recent increments have produced, so that a retry gets the same number.
//!
//! The result cache alone decides whether an increment has taken effect, and with which version. This cache
//! only says which number belongs to an id and a version. That never changes, so nothing here has to be
//! corrected after a rollback or a skipped write. If a number is missing, the client is told that the outcome
//! is unknown.
//!
//! The disk needs no field for the number, because the number is the value of the key.

use std::collections::HashMap;

use crate::protocol::request::WriteId;
use crate::protocol::types::ATTEMPT_LIFETIME_MS;
use crate::store::replicated_write::Sum;
use crate::sys::{Mutex, MutexGuard};

/// The number of separately locked parts of the cache.
const SHARDS: usize = 16;

/// The most numbers in one generation of a shard, which just fill a hash table with 65,536 slots.
const MAX_IN_GENERATION: usize = 57_344;

/// The numbers of recent increments. Shared between threads. Times are milliseconds on a monotonic clock.
#[derive(Debug, Default)]
pub struct Sums {
    /// The lock of a shard is held for one lookup or insertion.
    shards: [Mutex<Shard>; SHARDS],
}

/// Two generations of numbers, by id and version. Dropping a whole generation saves keeping a time per number.
#[derive(Debug, Default)]
struct Shard {
    newer: HashMap<(WriteId, i64), i64>,
    older: HashMap<(WriteId, i64), i64>,
    /// When `newer` was started. Every number in `older` was recorded before that time.
    started_ms: u64,
    halvings: u32,
}

impl Sums {
    /// Halves the capacity this many times, for a node with little memory.
    pub(crate) fn halve_capacity(&self, times: u32) {
        self.shards
            .iter()
            .for_each(|shard| shard.lock().halvings = times);
    }

    /// Records the number that an increment produces if it takes effect with `version`.
    pub fn record(&self, sum: Sum, version: i64, now_ms: u64) {
        let mut shard = self.shard(sum.id);
        if shard.newer.len() >= MAX_IN_GENERATION >> shard.halvings {
            shard.start_generation(now_ms);
        }
        shard.newer.insert((sum.id, version), sum.number);
    }

    /// Returns the number of the increment that has this id and version.
    pub fn look_up(&self, id: WriteId, version: i64) -> Option<i64> {
        let (shard, key) = (self.shard(id), (id, version));
        shard.newer.get(&key).or(shard.older.get(&key)).copied()
    }

    /// Frees the generations whose increments are too old to be retried. Call this regularly.
    pub fn drop_old(&self, now_ms: u64) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            if now_ms > shard.started_ms + ATTEMPT_LIFETIME_MS {
                shard.start_generation(now_ms);
            }
        }
    }

    fn shard(&self, id: WriteId) -> MutexGuard<'_, Shard> {
        self.shards[(id.origin ^ id.number) as usize % SHARDS].lock()
    }
}

impl Shard {
    fn start_generation(&mut self, now_ms: u64) {
        self.older = std::mem::take(&mut self.newer);
        self.started_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: WriteId = WriteId {
        origin: 1,
        number: 2,
    };

    #[test]
    fn a_number_is_kept_while_its_increment_may_be_retried() {
        let sums = Sums::default();
        sums.record(Sum { id: ID, number: 7 }, 100, ATTEMPT_LIFETIME_MS);
        for now in [ATTEMPT_LIFETIME_MS + 1, 2 * ATTEMPT_LIFETIME_MS] {
            sums.drop_old(now);
            assert_eq!(sums.look_up(ID, 100), Some(7));
        }
        assert_eq!(sums.look_up(ID, 101), None);
        sums.drop_old(3 * ATTEMPT_LIFETIME_MS);
        assert_eq!(sums.look_up(ID, 100), None);
    }

    #[test]
    fn a_full_shard_drops_its_oldest_numbers() {
        let (sums, last) = (Sums::default(), 2 * MAX_IN_GENERATION as i64);
        for number in 0..=last {
            sums.record(Sum { id: ID, number }, number, 0);
        }
        assert_eq!(sums.look_up(ID, last / 2 - 1), None);
        assert_eq!(sums.look_up(ID, last / 2), Some(last / 2));
    }
}
