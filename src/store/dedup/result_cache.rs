//! `ResultCache`: the results of recent writes by their write ids, so that no write is executed twice.
//!
//! All attempts of a write carry the same id. If there can be another attempt, the primary caches the result under
//! that id, and so does every replica that stores the write. A later attempt gets the cached result. The idea is from
//! RIFL (Lee et al., "Implementing Linearizability at Large Scale and Low Latency", SOSP 2015). RIFL drops a
//! result when the client acknowledges it. This cache drops a result after a fixed time instead, which is
//! safe because retries stop before that time is over.
//!
//! A result belongs to the key that was written, and it moves with that key: a new replica copies the result
//! from the node from which it copies the key. Each record therefore includes the key's point on the ring.
//!
//! The cache also records that the condition of a write was not met. Otherwise a delayed attempt could find
//! the condition met and succeed after the client was told that the write had failed. Normally only the
//! primary caches such a result. It also sends the result to all replicas, before it answers the client, if
//! earlier attempts may have gone to other processes and the condition can still become true.

use super::records::{MAX_RECORDS, RUN, Record, Records};
use crate::protocol::types::ATTEMPT_LIFETIME_MS;
use crate::sys::{Mutex, MutexGuard};

pub use super::records::WriteStatus;
pub use crate::protocol::request::{WriteId, WriteOutcome};

/// The result of one write, in the form in which it is transferred to a new replica of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CachedResult {
    /// The id of the write.
    pub id: WriteId,
    /// The point of the write's key on the ring.
    pub point: u32,
    /// The result of the write.
    pub outcome: WriteOutcome,
    /// The number of milliseconds since the write was first entered in the cache.
    pub age_ms: u64,
}

/// One page of the results in a cache.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResultPage {
    /// The results on this page.
    pub writes: Vec<CachedResult>,
    /// The position at which the next page starts, or None if this is the last page.
    pub next: Option<u64>,
}

/// How long a result is cached, in milliseconds. This must exceed `ATTEMPT_LIFETIME_MS`, so that even the
/// last retry of a write finds the result.
const RETENTION_MS: u64 = 30_000;

/// The maximum number of writes in one shard. All shards together hold about a million writes.
const MAX_IN_SHARD: usize = MAX_RECORDS;

/// The number of separately locked parts of the cache. Sharding keeps threads from waiting for each other.
const SHARDS: usize = 16;

/// The size of each shard's range of positions. A position says where a page of results starts. Each shard
/// numbers its writes as they arrive, and a write's position is `shard * POSITIONS_PER_SHARD + number`.
const POSITIONS_PER_SHARD: u64 = 1 << 48;

/// The position that marks the end of the cache. Every cached write has a smaller position.
pub const END: u64 = SHARDS as u64 * POSITIONS_PER_SHARD;

/// The maximum number of writes that a scan examines each time it locks a shard.
const LOCKED_SCAN: usize = 512;

/// The maximum number of writes that a scan examines for one page.
const PAGE_SCAN: usize = 16_384;

/// The results of the writes of the last 30 seconds. Shared between threads.
///
/// All times are milliseconds on a monotonic clock.
#[derive(Debug, Default)]
pub struct ResultCache {
    /// The lock of a shard is held for one lookup or for a short scan.
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Debug, Default)]
struct Shard {
    records: Records,
    /// A full shard evicts writes before they expire. This is the time when the newest of those writes was
    /// cached.
    evicted_early_until: Option<u64>,
    halvings: u32,
}

impl ResultCache {
    /// Halves the capacity this many times, for a node with little memory.
    pub(crate) fn halve_capacity(&self, times: u32) {
        self.shards
            .iter()
            .for_each(|shard| shard.lock().halvings = times);
    }

    /// Marks a write as running on this node, and returns true if the node may execute it. `point` is the
    /// point of the write's key.
    ///
    /// Returns false in three cases:
    /// - This node is already executing the write.
    /// - This node has meanwhile learned the result of an earlier attempt.
    /// - Another node might be about to execute the write, because it was the last one to ask for its result.
    pub fn begin(&self, id: WriteId, point: u32, now_ms: u64) -> bool {
        let mut shard = self.shard(id);
        // An `AskedFor` record blocks the write too. Two nodes may have asked each other at the same time and
        // both heard that the write is unknown. Without this check, both nodes would execute it.
        let may_begin = shard.records.find(id).is_none();
        if may_begin {
            shard.record(id, (WriteStatus::Running, point), now_ms, now_ms);
        }
        may_begin
    }

    /// Caches the result of a write, replacing any earlier record of that write. `point` is the point of the
    /// write's key.
    pub fn record(&self, id: WriteId, point: u32, outcome: WriteOutcome, now_ms: u64) {
        let known = (WriteStatus::Known(outcome), point);
        self.shard(id).record(id, known, now_ms, now_ms);
    }

    /// Caches a result that another node has reported for a committed write. If this node already has a
    /// result for the write, only a newer rollback replaces it.
    pub fn learn(&self, write: &CachedResult, now_ms: u64) {
        let mut shard = self.shard(write.id);
        let status = shard
            .records
            .find(write.id)
            .map(|(_, record)| record.status);
        let is_news = match status {
            // A replica that was down may have missed the rollback of a write. If it kept its own result, it
            // would acknowledge a retry although the write has no effect.
            Some(WriteStatus::Known(own)) => {
                // Mutation: `write.outcome.version > own.version` → `false` fails `know_of_a_rollback`.
                write.outcome.is_undone && write.outcome.version > own.version
            }
            None | Some(WriteStatus::AskedFor) => true,
            Some(WriteStatus::Running | WriteStatus::Unknown | WriteStatus::Forgotten) => false,
        };
        if is_news {
            // The result keeps its age, so that moving from node to node does not extend its retention.
            let at = now_ms.saturating_sub(write.age_ms);
            let learned = (WriteStatus::Known(write.outcome), write.point);
            shard.record(write.id, learned, at, now_ms);
        }
        // The write is committed, so it has taken effect. Marking the result as confirmed keeps `forget` from
        // dropping it if this node later suspects that the write was skipped and had no effect.
        if let Some((number, mut record)) = shard.records.find(write.id) {
            record.is_confirmed |= record.status == WriteStatus::Known(write.outcome);
            shard.records.set(number, record);
        }
    }

    /// Returns one page of results, starting at the position `place`. The first page starts at 0.
    ///
    /// The page includes a write only if it may still be retried and `wanted` accepts its key's ring
    /// position.
    pub fn page(&self, place: u64, now_ms: u64, wanted: impl Fn(u32) -> bool) -> ResultPage {
        let mut writes = Vec::new();
        let mut position = place;
        let mut scanned = 0;
        while position < END && scanned < PAGE_SCAN {
            let shard = position / POSITIONS_PER_SHARD;
            let first = position % POSITIONS_PER_SHARD;
            let (results, next) = self.shards[shard as usize].lock().scan(first, now_ms);
            // The shard is unlocked before the filter runs, so that writes do not wait for the filter.
            writes.extend(results.into_iter().filter(|write| wanted(write.point)));
            match next {
                Some(next) => {
                    scanned += LOCKED_SCAN;
                    position = shard * POSITIONS_PER_SHARD + next;
                }
                None => position = (shard + 1) * POSITIONS_PER_SHARD,
            }
        }
        let next = (position < END).then_some(position);
        ResultPage { writes, next }
    }

    /// Records that this node has stopped executing a write without reaching a result.
    pub fn abandon(&self, id: WriteId) {
        let mut shard = self.shard(id);
        shard.forget_if(id, WriteStatus::Running);
    }

    /// Removes the result `outcome` of a write that may have had no effect. The result stays in the cache if
    /// it was confirmed through [`learn`](ResultCache::learn).
    pub fn forget(&self, id: WriteId, outcome: WriteOutcome) {
        self.shard(id).forget_if(id, WriteStatus::Known(outcome));
    }

    /// Looks up the status of a write whose first attempt started at `started_ms` or later.
    pub fn recall(&self, id: WriteId, started_ms: u64) -> WriteStatus {
        self.shard(id).look_up(id, started_ms)
    }

    /// Looks up the status of a write like [`recall`](ResultCache::recall), on behalf of a peer that will
    /// execute the write if no node knows it. An unknown write is marked as [`WriteStatus::AskedFor`].
    pub fn recall_for_peer(&self, id: WriteId, started_ms: u64, now_ms: u64) -> WriteStatus {
        let mut shard = self.shard(id);
        let status = shard.look_up(id, started_ms);
        // The peer relies on this answer. Without the mark, a delayed attempt could arrive here afterwards,
        // and both nodes would execute the write.
        if status == WriteStatus::Unknown {
            shard.record(id, (WriteStatus::AskedFor, 0), now_ms, now_ms);
        }
        status
    }

    /// Returns true if this node does not know a write that started at `started_ms`. The caller must then ask
    /// the other nodes about the write before executing it.
    pub fn ask_others(&self, id: WriteId, started_ms: u64) -> bool {
        let mut shard = self.shard(id);
        // Clear the mark that a peer's earlier question left, because the caller is about to ask that peer
        // anyway. If a peer asks after this point, the mark is set again and `begin` refuses the write.
        shard.forget_if(id, WriteStatus::AskedFor);
        shard.look_up(id, started_ms) == WriteStatus::Unknown
    }

    /// Returns true if the cache holds no writes.
    pub fn is_empty(&self) -> bool {
        self.shards
            .iter()
            .all(|shard| shard.lock().records.len() == 0)
    }

    /// Evicts the expired writes and frees their memory. Call this regularly, because otherwise only a new write
    /// evicts older ones.
    pub fn drop_expired(&self, now_ms: u64) {
        for shard in &self.shards {
            while shard.lock().drop_some_expired(now_ms) {}
        }
    }

    /// Removes all writes from the cache.
    pub fn clear(&self) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            (shard.records, shard.evicted_early_until) = Default::default();
        }
    }

    /// Locks the shard that holds the write with this id.
    fn shard(&self, id: WriteId) -> MutexGuard<'_, Shard> {
        let run = id.origin as u64 ^ (id.number as u64 / RUN);
        self.shards[run as usize % SHARDS].lock()
    }
}

impl Shard {
    /// Returns the status of a write whose first attempt started at `started_ms` or later.
    fn look_up(&self, id: WriteId, started_ms: u64) -> WriteStatus {
        if let Some((_, record)) = self.records.find(id) {
            return record.status;
        }
        // If the write started after the newest evicted write was cached, it cannot have been evicted, so it
        // is really unknown. Without this comparison, one overflow of the shard would block all new writes.
        match self.evicted_early_until {
            Some(last) if started_ms <= last => WriteStatus::Forgotten,
            _ => WriteStatus::Unknown,
        }
    }

    /// Sets the status of a write. If this creates a new record, the record counts as cached at the time
    /// `at`.
    fn record(&mut self, id: WriteId, (status, point): (WriteStatus, u32), at: u64, now_ms: u64) {
        self.evict(now_ms);
        let record = Record {
            id,
            at,
            status,
            point,
            is_confirmed: false,
        };
        match self.records.find(id) {
            // A replica can receive the same write twice, for example after its primary has died. Replacing
            // the record would reset `is_confirmed`, and `forget` could then drop a valid result.
            Some((_, existing)) if existing.status == status => (),
            Some((number, Record { at, .. })) => self.records.set(number, Record { at, ..record }),
            None => self.records.push(record),
        }
    }

    /// Evicts up to `LOCKED_SCAN` expired writes. Returns true if there may be more.
    fn drop_some_expired(&mut self, now_ms: u64) -> bool {
        for _ in 0..LOCKED_SCAN {
            let oldest = self.records.oldest_time();
            if oldest.is_none_or(|at| at + RETENTION_MS >= now_ms) {
                self.records.shrink();
                return false;
            }
            self.records.pop();
        }
        true
    }

    /// Evicts the oldest writes until the oldest remaining write is unexpired and there is room for one more.
    fn evict(&mut self, now_ms: u64) {
        while let Some(at) = self.records.oldest_time() {
            let has_expired = at + RETENTION_MS < now_ms;
            if !has_expired && self.records.len() < MAX_IN_SHARD >> self.halvings {
                break;
            }
            // A retry of this write may still arrive. It must find `Forgotten` instead of `Unknown`, or the
            // write would be executed again.
            if !has_expired {
                self.evicted_early_until = self.evicted_early_until.max(Some(at));
            }
            self.records.pop();
        }
    }

    /// Removes the record of a write if it has this status and is not confirmed.
    fn forget_if(&mut self, id: WriteId, status: WriteStatus) {
        if let Some((number, record)) = self.records.find(id)
            && record.status == status
            && !record.is_confirmed
        {
            self.records.remove(number);
        }
    }

    /// Examines up to `LOCKED_SCAN` writes, starting with the write that has the number `first`. Returns
    /// their results and the number at which to continue. That number is None if there was no write left to
    /// examine.
    fn scan(&self, first: u64, now_ms: u64) -> (Vec<CachedResult>, Option<u64>) {
        // The write with that number may have been evicted since the previous scan.
        let numbers = self.records.numbers();
        let first = first.max(numbers.start);
        let end = numbers.end.min(first + LOCKED_SCAN as u64);
        let mut results = Vec::new();
        for number in first..end {
            let record = self.records.get(number);
            let age_ms = now_ms.saturating_sub(record.at);
            // A write is retried for at most `ATTEMPT_LIFETIME_MS`, so older results are left out.
            if let WriteStatus::Known(outcome) = record.status
                && age_ms < ATTEMPT_LIFETIME_MS
            {
                results.push(CachedResult {
                    id: record.id,
                    point: record.point,
                    outcome,
                    age_ms,
                });
            }
        }
        let next = (first < end).then_some(end);
        (results, next)
    }
}

#[cfg(test)]
mod tests;
