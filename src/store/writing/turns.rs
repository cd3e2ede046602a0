//! `Turns`: lets the nodes that compete for a busy key read and write it one after another.
//!
//! A conditional write fails if another write comes between it and its read. On a busy key that happens nearly always,
//! and the node that is closest to the primary wins. A node that has lost therefore asks the primary for a *turn*
//! before it reads. Turns are granted in order. Each ends with the write that it names, or when its time is up.
//!
//! Writers that need no read take no turns. A node that has lost against them asks for an *exclusive* turn, during
//! which the primary tells them to retry. They get through between exclusive turns.
//!
//! A transaction takes the turns of its keys in a fixed order. The ids of its writes have one origin, so a turn belongs
//! to all writes with the origin of the id that it names.
//!
//! Turns only provide progress. The write still has its condition, so nothing depends on a turn surviving a failover.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::protocol::request::{WriteId, WriteRequest};
use crate::protocol::transactions::{MAX_WRITTEN_KEYS, Step};
use crate::sys::{Condvar, Instant, Mutex};

/// The longest turn.
const MAX_TURN: Duration = Duration::from_secs(5);

/// The most keys that have turns at once. The writers of further keys go without.
const MAX_KEYS: usize = MAX_WRITTEN_KEYS;

/// A request for a turn.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turn {
    /// The write that ends the turn.
    pub write: WriteId,
    pub length: Duration,
    pub is_exclusive: bool,
}

/// Returns false for the lock of a transaction, whose turn lasts until the release.
pub(crate) fn ends_turn(request: &WriteRequest) -> bool {
    !matches!(request.step(), Some(Step::Lock(_)))
}

/// The turns of one key.
struct Line {
    current: Turn,
    until: Instant,
    /// Each of these is a waiting thread.
    waiting: VecDeque<(Turn, Arc<Condvar>)>,
}

impl Line {
    /// Ends the current turn and grants the next. Returns false if nobody is waiting.
    fn advance(&mut self) -> bool {
        let Some((turn, granted)) = self.waiting.pop_front() else {
            return false;
        };
        (self.current, self.until) = (turn, Instant::now() + turn.length);
        granted.notify_one();
        true
    }
}

/// The turns for the keys of this primary. Shared between threads.
#[derive(Default)]
pub(crate) struct Turns {
    /// The lock is held only to look at or change the lines.
    lines: Mutex<BTreeMap<Vec<u8>, Line>>,
    /// Spares the writes that lock while there are no lines.
    has_lines: AtomicBool,
}

impl Turns {
    /// Blocks until the turn is granted or the deadline has passed.
    pub fn take(&self, key: &[u8], mut turn: Turn, deadline: Instant) {
        turn.length = turn.length.min(MAX_TURN);
        let (mut lines, granted) = (self.lines.lock(), Arc::new(Condvar::new()));
        let Some(line) = lines.get_mut(key) else {
            if lines.len() < MAX_KEYS {
                let (until, waiting) = (Instant::now() + turn.length, VecDeque::new());
                lines.insert(
                    key.to_vec(),
                    Line {
                        current: turn,
                        until,
                        waiting,
                    },
                );
                self.has_lines.store(true, Relaxed);
            }
            return;
        };
        line.waiting.push_back((turn, granted.clone()));
        while let Some(line) = lines.get_mut(key)
            && let Some(place) = line
                .waiting
                .iter()
                .position(|(_, other)| Arc::ptr_eq(other, &granted))
        {
            let now = Instant::now();
            if now >= deadline {
                line.waiting.remove(place);
            } else if now >= line.until {
                line.advance();
            } else {
                let time = line.until.min(deadline) - now;
                granted.wait_for(&mut lines, time);
            }
        }
    }

    /// Returns true if any key has a turn.
    pub fn are_taken(&self) -> bool {
        self.has_lines.load(Relaxed)
    }

    /// Returns true if a write must be retried, because another write has an exclusive turn.
    pub fn defers(&self, request: &WriteRequest) -> bool {
        // The turn's own read may need an expired value to be deleted, or an intent to be released.
        !request.is_expiry() && request.step().is_none() && self.excludes(request)
    }

    /// Returns true if another write has an exclusive turn for the key.
    pub fn excludes(&self, request: &WriteRequest) -> bool {
        self.are_taken()
            && self.lines.lock().get(&request.key[..]).is_some_and(|line| {
                line.current.is_exclusive
                    && line.current.write.origin != request.id.origin
                    && Instant::now() < line.until
            })
    }

    /// Ends the turns of these writes, and the turns whose time is up.
    pub fn end<'a>(&self, writes: impl IntoIterator<Item = (&'a [u8], WriteId)>) {
        if !self.are_taken() {
            return;
        }
        let (mut lines, now) = (self.lines.lock(), Instant::now());
        for (key, id) in writes {
            if let Some(line) = lines.get_mut(key)
                && line.current.write.origin == id.origin
            {
                line.until = now;
            }
        }
        lines.retain(|_, line| now < line.until || line.advance());
        self.has_lines.store(!lines.is_empty(), Relaxed);
    }
}
