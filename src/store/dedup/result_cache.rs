//! `ResultCache`: what became of recent writes, by their ids, so that none runs twice.
//!
//! A write has one id in all attempts to bring it to its primary. The primary and every owner that gets a
//! copy remember the id. An attempt that arrives after another one had effect is answered with the first
//! result. The idea is that of RIFL (Lee et al., "Implementing Linearizability at Large Scale and Low
//! Latency", SOSP 2015), with a time instead of acknowledgements to bound the memory: retries stop before
//! the result is forgotten.
//!
//! What became of a write belongs to its key and moves with it: a new owner gets it from the node that
//! the key is copied from. So each record has the place of its key on the ring.
//!
//! That a condition was not met is remembered too: a late attempt of a write whose caller was told
//! so must not find the condition met. The primary remembers it; if earlier attempts may have gone
//! to other processes, all owners do before the caller is told.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use crate::store::types::ATTEMPT_LIFETIME_MS;
use crate::sys::{Mutex, MutexGuard};

pub use crate::store::request::{WriteId, WriteIds, WriteOutcome};

/// What became of one write, as it moves with its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CachedResult {
    /// Its id.
    pub id: WriteId,
    /// The point of its key.
    pub point: u32,
    /// What became of it.
    pub outcome: WriteOutcome,
    /// How long ago that became known, in milliseconds.
    pub age_ms: u64,
}

/// Some of the recent writes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResultPage {
    /// What became of them.
    pub writes: Vec<CachedResult>,
    /// Where the next ones start. None after the last ones.
    pub next: Option<u64>,
}

/// What is known of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteStatus {
    /// Another node has asked for it and may execute it: this one must ask too before it does.
    AskedFor,
    /// It had this outcome, or has it where its copy is not finished yet.
    Known(WriteOutcome),
    /// This node executes it.
    Running,
    /// This node has had no part in it during the retention.
    Unknown,
    /// It may be one of those that were forgotten early, because there were too many.
    Forgotten,
}

/// How long a write is remembered, in milliseconds: longer than any attempt is repeated.
const RETENTION_MS: u64 = 30_000;

/// The most writes remembered in one shard: a million in all.
const MAX_IN_SHARD: usize = 65_536;

/// Parts of the memory, so that threads rarely meet in one.
const SHARDS: usize = 16;

/// The writes of a shard have numbers below this one.
const PLACES: u64 = 1 << 48;

/// The places after all shards.
pub const END: u64 = SHARDS as u64 * PLACES;

/// The most writes looked at while a shard is locked, and for one page.
const LOCKED_SCAN: usize = 512;
const PAGE_SCAN: usize = 16_384;

/// What became of the writes of the last half minute. Shared by threads. Times are milliseconds
/// of a clock that never goes back.
#[derive(Debug, Default)]
pub struct ResultCache {
    /// Each is held for one look-up, or for a short scan.
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Debug, Default)]
struct Shard {
    known: HashMap<WriteId, Record>,
    /// The ids in the order in which they came, with the times.
    order: VecDeque<(u64, WriteId)>,
    /// How many ids were taken out of that order.
    taken: u64,
    /// When the last of those came that were forgotten early.
    forgot_to: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Record {
    /// Not unknown or forgotten.
    recall: WriteStatus,
    /// The point of the key. 0 for a write that another node has asked for.
    point: u32,
    /// Another node has told the same of a finished write.
    is_confirmed: bool,
}

impl ResultCache {
    /// This node begins to execute a write of a key at that point. False if it does so already, if it has
    /// learned meanwhile what became of an earlier attempt, or if another node has asked for it since
    /// this one found out that nobody knows it: one of the two must let it be.
    pub fn begin(&self, id: WriteId, point: u32, now_ms: u64) -> bool {
        let mut shard = self.shard(id);
        let may_begin = !shard.known.contains_key(&id);
        if may_begin {
            shard.record(id, (WriteStatus::Running, point), now_ms, now_ms);
        }
        may_begin
    }

    /// Remembers what became of a write of a key at that point, in place of what was known of it.
    pub fn record(&self, id: WriteId, point: u32, outcome: WriteOutcome, now_ms: u64) {
        let known = (WriteStatus::Known(outcome), point);
        self.shard(id).record(id, known, now_ms, now_ms);
    }

    /// Takes over what another node knows of a write, unless this one knows more. An owner that was down may
    /// have missed the undo of a write, so the undo counts.
    pub fn learn(&self, write: &CachedResult, now_ms: u64) {
        let mut shard = self.shard(write.id);
        let known = shard.known.get(&write.id).map(|record| record.recall);
        let is_news = match known {
            Some(WriteStatus::Known(own)) => {
                write.outcome.is_undone && write.outcome.version > own.version
            }
            known => matches!(known, None | Some(WriteStatus::AskedFor)),
        };
        if is_news {
            let at = now_ms.saturating_sub(write.age_ms);
            let learned = (WriteStatus::Known(write.outcome), write.point);
            shard.record(write.id, learned, at, now_ms);
        }
        if let Some(record) = shard.known.get_mut(&write.id) {
            record.is_confirmed |= record.recall == WriteStatus::Known(write.outcome);
        }
    }

    /// What became of the writes of keys at the points that are `wanted`, if another attempt of them may
    /// come: those from that place on, 0 at first, but not very many.
    pub fn page(&self, place: u64, now_ms: u64, wanted: impl Fn(u32) -> bool) -> ResultPage {
        let mut page = ResultPage {
            next: Some(place).filter(|place| *place < END),
            ..ResultPage::default()
        };
        let mut scanned = 0;
        while let Some(place) = page.next.filter(|_| scanned < PAGE_SCAN) {
            let (shard, first) = (place / PLACES, place % PLACES);
            let (writes, next) = self.shards[shard as usize].lock().part(first, now_ms);
            // Without the lock.
            let writes = writes.into_iter().filter(|write| wanted(write.point));
            page.writes.extend(writes);
            let next = match next {
                Some(next) => {
                    scanned += LOCKED_SCAN;
                    shard * PLACES + next
                }
                None => (shard + 1) * PLACES,
            };
            page.next = Some(next).filter(|next| *next < END);
        }
        page
    }

    /// This node does not execute the write any more, and has not finished it.
    pub fn abandon(&self, id: WriteId) {
        let mut shard = self.shard(id);
        shard.forget_if(id, WriteStatus::Running);
    }

    /// The attempt with that outcome may have had no effect, unless it was [learned](ResultCache::learn).
    pub fn forget(&self, id: WriteId, outcome: WriteOutcome) {
        self.shard(id).forget_if(id, WriteStatus::Known(outcome));
    }

    /// What became of a write whose first attempt began at that time, or later.
    pub fn recall(&self, id: WriteId, started_ms: u64) -> WriteStatus {
        self.shard(id).recall(id, started_ms)
    }

    /// [`recall`](ResultCache::recall) for another node that executes the write if nobody knows it.
    pub fn recall_for_peer(&self, id: WriteId, started_ms: u64, now_ms: u64) -> WriteStatus {
        let mut shard = self.shard(id);
        let recalled = shard.recall(id, started_ms);
        if recalled == WriteStatus::Unknown {
            shard.record(id, (WriteStatus::AskedFor, 0), now_ms, now_ms);
        }
        recalled
    }

    /// Must this node ask the others for a write that began at that time, because it does not know it? It
    /// does so now: only those that ask from now on count.
    pub fn ask_others(&self, id: WriteId, started_ms: u64) -> bool {
        let mut shard = self.shard(id);
        shard.forget_if(id, WriteStatus::AskedFor);
        shard.recall(id, started_ms) == WriteStatus::Unknown
    }

    /// Is no write remembered?
    pub fn is_empty(&self) -> bool {
        self.shards
            .iter()
            .all(|shard| shard.lock().order.is_empty())
    }

    /// Forgets all writes.
    pub fn clear(&self) {
        self.shards
            .iter()
            .for_each(|shard| *shard.lock() = Shard::default());
    }

    fn shard(&self, id: WriteId) -> MutexGuard<'_, Shard> {
        self.shards[(id.origin ^ id.number) as usize % SHARDS].lock()
    }
}

impl Shard {
    fn recall(&self, id: WriteId, started_ms: u64) -> WriteStatus {
        match self.known.get(&id) {
            Some(known) => known.recall,
            // It came after it began.
            None if self.forgot_to.is_some_and(|last| started_ms <= last) => WriteStatus::Forgotten,
            None => WriteStatus::Unknown,
        }
    }

    /// Remembers a write that became known at that time.
    fn record(&mut self, id: WriteId, (recall, point): (WriteStatus, u32), at: u64, now_ms: u64) {
        while let Some((at, oldest)) = self.order.front().copied() {
            let is_old = at + RETENTION_MS < now_ms;
            if !is_old && self.order.len() < MAX_IN_SHARD {
                break;
            }
            if !is_old {
                self.forgot_to = self.forgot_to.max(Some(at));
            }
            self.order.pop_front();
            self.taken += 1;
            self.known.remove(&oldest);
        }
        let record = Record {
            recall,
            point,
            is_confirmed: false,
        };
        match self.known.entry(id) {
            // A late copy of the same write leaves it confirmed.
            Entry::Occupied(known) if known.get().recall == recall => (),
            Entry::Occupied(mut known) => _ = known.insert(record),
            Entry::Vacant(new) => {
                new.insert(record);
                self.order.push_back((at, id));
            }
        }
    }

    fn forget_if(&mut self, id: WriteId, recall: WriteStatus) {
        let is_meant = |known: &Record| known.recall == recall && !known.is_confirmed;
        if self.known.get(&id).is_some_and(is_meant) {
            self.known.remove(&id);
        }
    }

    /// What became of a few writes from that number on, and the number of the next one.
    fn part(&self, first: u64, now_ms: u64) -> (Vec<CachedResult>, Option<u64>) {
        let first = first.max(self.taken);
        let start = usize::try_from(first - self.taken).unwrap_or(usize::MAX);
        let ids = self.order.iter().skip(start).take(LOCKED_SCAN);
        let count = ids.len();
        let write = |(at, id): &(u64, WriteId)| {
            let Record { recall, point, .. } = *self.known.get(id)?;
            let age_ms = now_ms.saturating_sub(*at);
            match recall {
                WriteStatus::Known(outcome) if age_ms < ATTEMPT_LIFETIME_MS => Some(CachedResult {
                    id: *id,
                    point,
                    outcome,
                    age_ms,
                }),
                _ => None,
            }
        };
        let next = (count > 0).then_some(first + count as u64);
        (ids.filter_map(write).collect(), next)
    }
}

#[cfg(test)]
mod tests;
