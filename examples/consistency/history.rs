//! `History`: records the operations on each key, and checks that they are linearizable.
//!
//! Each write has a unique value, which encodes the write's number. An operation's start is recorded before the
//! call and its end after the reply, both on the same monotonic clock. A write that gets no reply or an error
//! may take effect at any time, or never. A read without a reply is ignored.
//!
//! About once a second, a key's operations are checked and discarded, at a moment when none is in progress. A
//! hot key may have no such moment for a while, for example while a node hangs. Once a key has
//! [`MAX_UNCHECKED`] operations, the workload must leave it alone until they have been checked.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::linearizable::{Checker, Kind, Operation, Verdict};

/// The size of all values, in bytes.
const VALUE_SIZE: usize = 60;

/// The maximum number of unchecked operations per key. They take a few megabytes.
const MAX_UNCHECKED: usize = 50_000;

/// A key's operations are checked once there are this many.
const PART_SIZE: usize = 500;

/// A key's operations are also checked once the oldest is this old.
const PART_AGE: Duration = Duration::from_secs(1);

/// The maximum number of states that one check visits. Reaching it takes about a second.
const LIMIT: usize = 300_000;

/// The number recorded for a value that no write of this workload produced.
const FOREIGN: u64 = 0;

/// The operations on all keys. Keys are numbered from 0.
pub struct History {
    keys: Vec<Mutex<KeyHistory>>,
    began: Instant,
    /// The number of the last write.
    last_write: AtomicU64,
}

/// The operations on one key.
struct KeyHistory {
    /// The operations that have not been checked yet.
    operations: Vec<Operation>,
    in_progress: usize,
    acknowledged: u64,
    checker: Checker,
}

/// An operation in progress.
pub struct Started {
    key: usize,
    time: u64,
}

/// Why the operations on a key are not known to be linearizable.
pub enum Problem {
    /// The operations have no valid order.
    Violation(String),
    /// The check reached its search limit without a verdict.
    Undecided,
}

impl History {
    /// Creates an empty history for `keys` keys, none of which has a value.
    pub fn new(keys: usize) -> History {
        let key = || KeyHistory {
            operations: Vec::new(),
            in_progress: 0,
            acknowledged: 0,
            checker: Checker::new(LIMIT),
        };
        History {
            keys: (0..keys).map(|_| Mutex::new(key())).collect(),
            began: Instant::now(),
            last_write: AtomicU64::new(FOREIGN),
        }
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Returns how many writes and deletions of a key were acknowledged.
    pub fn acknowledged(&self, key: usize) -> u64 {
        self.keys[key].lock().acknowledged
    }

    /// Returns true if the key must be left alone until its operations have been checked.
    pub fn is_full(&self, key: usize) -> bool {
        self.keys[key].lock().operations.len() >= MAX_UNCHECKED
    }

    /// Returns a unique number for a new write.
    pub fn next_write(&self) -> u64 {
        self.last_write.fetch_add(1, SeqCst) + 1
    }

    /// Records the start of an operation on a key. Call this before sending the request.
    pub fn start(&self, key: usize) -> Started {
        let mut history = self.keys[key].lock();
        history.in_progress += 1;
        let time = self.now();
        Started { key, time }
    }

    /// Records the end of a read. `reply` is what the read returned, or `None` if it failed.
    ///
    /// # Errors
    /// Returns a problem if this triggered a check of the key's operations and the check did not pass.
    pub fn end_read(&self, started: &Started, reply: Option<Option<&[u8]>>) -> Result<(), Problem> {
        let kind = reply.map(|value| Kind::Read(value.map(write_of)));
        self.end(started, kind, true)
    }

    /// Records the end of the write with the given number, or of a deletion if there is no number.
    ///
    /// # Errors
    /// Fails in the same cases as [`end_read`](History::end_read).
    pub fn end_write(
        &self,
        started: &Started,
        write: Option<u64>,
        is_acknowledged: bool,
    ) -> Result<(), Problem> {
        let kind = write.map_or(Kind::Delete, Kind::Write);
        self.end(started, Some(kind), is_acknowledged)
    }

    /// Records the end of a conditional write. It required the key to have the value `from`, and replaced that
    /// with the value of the given write number. In both positions, `None` stands for no value.
    ///
    /// # Errors
    /// Fails in the same cases as [`end_read`](History::end_read).
    pub fn end_swap(
        &self,
        started: &Started,
        from: Option<&[u8]>,
        to: Option<u64>,
        is_acknowledged: bool,
    ) -> Result<(), Problem> {
        let from = from.map(write_of);
        self.end(started, Some(Kind::Swap { from, to }), is_acknowledged)
    }

    fn end(&self, started: &Started, kind: Option<Kind>, has_reply: bool) -> Result<(), Problem> {
        let mut history = self.keys[started.key].lock();
        let now = self.now();
        history.in_progress -= 1;
        if let Some(kind) = kind {
            let is_write = !matches!(kind, Kind::Read(_));
            history.acknowledged += u64::from(is_write && has_reply);
            history.operations.push(Operation {
                start: started.time,
                end: has_reply.then_some(now),
                kind,
            });
        }
        let first = history.operations.first();
        let is_old = first.is_some_and(|first| now - first.start > PART_AGE.as_nanos() as u64);
        if history.in_progress == 0 && (is_old || history.operations.len() >= PART_SIZE) {
            return history.check();
        }
        Ok(())
    }

    /// Checks the remaining operations on a key. No operation on the key may be in progress.
    ///
    /// # Errors
    /// Returns a problem if the check does not pass.
    pub fn check(&self, key: usize) -> Result<(), Problem> {
        self.keys[key].lock().check()
    }

    /// Returns the nanoseconds since the history was created.
    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }
}

impl KeyHistory {
    fn check(&mut self) -> Result<(), Problem> {
        let part = std::mem::take(&mut self.operations);
        match self.checker.check(&part) {
            Verdict::Linearizable => Ok(()),
            Verdict::Violation(found) => Err(Problem::Violation(found.to_string())),
            Verdict::Undecided => Err(Problem::Undecided),
        }
    }
}

/// Returns the value for the write with this number.
pub fn value_of(write: u64) -> Vec<u8> {
    format!("{write:.<VALUE_SIZE$}").into_bytes()
}

/// Returns the number of the write that produced `value`.
fn write_of(value: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(value);
    text.trim_end_matches('.').parse().unwrap_or(FOREIGN)
}
