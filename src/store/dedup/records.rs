//! `Records`: the memory of one shard of the result cache. It is a queue whose records can also be found by id.
//!
//! A burst of writes fills the cache with tens of megabytes, which are not needed half a minute later. The records
//! are therefore kept in [`Buffer`]s, and each buffer is freed when its last record has left the queue.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use crate::protocol::request::{WriteId, WriteOutcome};
use crate::sys::Buffer;

/// What this node knows about a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteStatus {
    /// Another node has asked about the write and may execute it. This node must therefore ask the other
    /// nodes before it executes the write itself.
    AskedFor,
    /// The write has this result. The result can still change while the write is pending.
    Known(WriteOutcome),
    /// This node is executing the write.
    Running,
    /// This node has no record of the write, so it has not seen the write in the last 30 seconds.
    Unknown,
    /// The cache has overflowed since the write started, so its result may have been evicted.
    Forgotten,
}

/// The maximum length of the queue. The last 16 bits of a record's number are then enough to identify it.
pub(super) const MAX_RECORDS: usize = 1 << 16;

/// The writes of one call have consecutive ids. This many of them are kept together, so that only the first one
/// misses the processor's caches.
pub(super) const RUN: u64 = 8;

/// The number of records in one buffer.
const SEGMENT: u64 = 1024;

/// The size of an encoded record, in words of eight bytes. The id comes first.
const WORDS: usize = 5;
const RECORD_LEN: usize = WORDS * size_of::<u64>();

/// What the cache holds about one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    pub id: WriteId,
    /// When the write was first cached.
    pub at: u64,
    /// `Unknown` if the record has been removed but is still in the queue. Never `Forgotten`.
    pub status: WriteStatus,
    /// The point of the write's key on the ring. It is 0 while the status is `AskedFor`.
    pub point: u32,
    /// True if `ResultCache::learn` has confirmed that the write committed with this result. `forget` never
    /// removes a confirmed result.
    pub is_confirmed: bool,
}

/// Records in the order in which they were added. They are numbered consecutively, and keep their numbers.
#[derive(Debug, Default)]
pub(super) struct Records {
    queue: Queue,
    /// The last 16 bits of the number of each record that has not been removed.
    by_id: HashTable<u16>,
    hasher: IdHasher,
}

/// Hashes the ids of one [`RUN`] to the same place in the index. Only the highest bits differ, by which the index
/// tells the entries of a place apart.
#[derive(Debug, Default)]
struct IdHasher(RandomState);

impl IdHasher {
    fn of(&self, id: WriteId) -> u64 {
        let (run, within) = (id.number as u64 / RUN, id.number as u64 % RUN);
        self.0.hash_one((id.origin, run)) ^ within.rotate_right(RUN.ilog2())
    }
}

#[derive(Debug, Default)]
struct Queue {
    /// The first buffer holds the record with the number `first`.
    segments: VecDeque<Buffer>,
    first: u64,
    end: u64,
}

impl Records {
    /// Returns the numbers of the records in the queue.
    pub fn numbers(&self) -> Range<u64> {
        self.queue.first..self.queue.end
    }

    pub fn len(&self) -> usize {
        (self.queue.end - self.queue.first) as usize
    }

    /// Returns the record with a number from [`numbers`](Records::numbers).
    pub fn get(&self, number: u64) -> Record {
        decode(self.queue.encoded(number))
    }

    /// Returns the time at which the first record in the queue was cached.
    pub fn oldest_time(&self) -> Option<u64> {
        let [_, _, at, ..] = self.queue.encoded(self.numbers().next()?);
        Some(at)
    }

    /// Returns the record of a write, and its number.
    pub fn find(&self, id: WriteId) -> Option<(u64, Record)> {
        let has_id = |short: &u16| self.queue.id_of(*short) == id;
        let short = self.by_id.find(self.hasher.of(id), has_id)?;
        let number = self.queue.number_of(*short);
        Some((number, self.get(number)))
    }

    /// Replaces a record by another record of the same write.
    pub fn set(&mut self, number: u64, record: Record) {
        let (segment, start) = self.queue.locate(number);
        let bytes = &mut self.queue.segments[segment][start..start + RECORD_LEN];
        bytes.copy_from_slice(encode(record).map(u64::to_ne_bytes).as_flattened());
    }

    /// Appends the record of a write that has none. The queue must not be full.
    pub fn push(&mut self, record: Record) {
        assert!(
            self.len() < MAX_RECORDS,
            "the result cache must evict first"
        );
        let number = self.queue.end;
        if self.queue.locate(number).0 == self.queue.segments.len() {
            let segment = Buffer::zeroed(SEGMENT as usize * RECORD_LEN);
            self.queue.segments.push_back(segment);
        }
        self.queue.end += 1;
        self.set(number, record);
        let hash_of = |short: &u16| self.hasher.of(self.queue.id_of(*short));
        let hash = self.hasher.of(record.id);
        self.by_id.insert_unique(hash, number as u16, hash_of);
    }

    /// Removes a record. It stays in the queue with the status `Unknown`, so that the numbers remain valid.
    pub fn remove(&mut self, number: u64) {
        self.unlist(number);
        let record = self.get(number);
        let status = WriteStatus::Unknown;
        self.set(number, Record { status, ..record });
    }

    /// Removes a record from the index, unless that has been done.
    fn unlist(&mut self, number: u64) {
        let hash = self.hasher.of(self.queue.id_of(number as u16));
        if let Ok(entry) = self.by_id.find_entry(hash, |short| *short == number as u16) {
            entry.remove();
        }
    }

    /// Drops the oldest record. The queue must not be empty.
    pub fn pop(&mut self) {
        self.unlist(self.queue.first);
        self.queue.first += 1;
        if self.queue.first.is_multiple_of(SEGMENT) {
            self.queue.segments.pop_front();
        }
    }

    /// Frees the memory that an earlier burst of writes has left unused.
    pub fn shrink(&mut self) {
        if self.len() == 0 {
            self.queue.segments.clear();
        }
        if self.by_id.len() <= self.by_id.capacity() / 4 {
            let hash_of = |short: &u16| self.hasher.of(self.queue.id_of(*short));
            self.by_id.shrink_to(2 * self.by_id.len(), hash_of);
        }
    }

    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        self.queue.segments.len() * SEGMENT as usize * RECORD_LEN + self.by_id.allocation_size()
    }
}

impl Queue {
    /// Returns the buffer that holds a record, and the record's position in it.
    fn locate(&self, number: u64) -> (usize, usize) {
        let segment = number / SEGMENT - self.first / SEGMENT;
        (segment as usize, (number % SEGMENT) as usize * RECORD_LEN)
    }

    fn encoded(&self, number: u64) -> [u64; WORDS] {
        let (segment, start) = self.locate(number);
        let (words, _) = self.segments[segment][start..start + RECORD_LEN].as_chunks();
        std::array::from_fn(|nth| u64::from_ne_bytes(words[nth]))
    }

    /// Returns the number of the record whose number ends with these 16 bits.
    fn number_of(&self, short: u16) -> u64 {
        self.first + u64::from(short.wrapping_sub(self.first as u16))
    }

    fn id_of(&self, short: u16) -> WriteId {
        let [origin, number, ..] = self.encoded(self.number_of(short)).map(|word| word as i64);
        WriteId { origin, number }
    }
}

/// Returns the id, the time, the version, and a word with the point, four flags and the kind of status.
fn encode(record: Record) -> [u64; WORDS] {
    let (kind, outcome) = match record.status {
        WriteStatus::Unknown | WriteStatus::Forgotten => (0, WriteOutcome::default()),
        WriteStatus::AskedFor => (1, WriteOutcome::default()),
        WriteStatus::Running => (2, WriteOutcome::default()),
        WriteStatus::Known(outcome) => (3, outcome),
    };
    let WriteOutcome {
        version,
        existed,
        is_undone,
        is_unmet,
    } = outcome;
    let flags = u64::from(record.is_confirmed)
        | u64::from(existed) << 1
        | u64::from(is_undone) << 2
        | u64::from(is_unmet) << 3;
    let rest = u64::from(record.point) << 32 | flags << 2 | kind;
    let WriteId { origin, number } = record.id;
    [
        origin as u64,
        number as u64,
        record.at,
        version as u64,
        rest,
    ]
}

fn decode([origin, number, at, version, rest]: [u64; WORDS]) -> Record {
    let flag = |nth: u32| (rest >> (2 + nth)) & 1 == 1;
    let status = match rest & 3 {
        0 => WriteStatus::Unknown,
        1 => WriteStatus::AskedFor,
        2 => WriteStatus::Running,
        _ => WriteStatus::Known(WriteOutcome {
            version: version as i64,
            existed: flag(1),
            is_undone: flag(2),
            is_unmet: flag(3),
        }),
    };
    Record {
        id: WriteId {
            origin: origin as i64,
            number: number as i64,
        },
        at,
        status,
        point: (rest >> 32) as u32,
        is_confirmed: flag(0),
    }
}
