//! `KeyLog`: a bounded list of recently changed keys, which any number of readers follow.
//!
//! Each reader keeps its own [`Place`], so a slow reader costs the log nothing. A reader that has fallen too far
//! behind is told that there is a *gap*, and must find the changes in another way.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::base::refusal::{RefusalKind, StoreError};
use crate::sys::{Condvar, Instant, Mutex, random_bits, wait_while};

/// The maximum size of one log, in bytes. The oldest keys are dropped first.
const MAX_BYTES: usize = 256 * 1024;

/// The estimated memory for one item in addition to its key, in bytes.
const OVERHEAD: usize = 40;

/// How far a reader has come. The default is a place in no log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Place {
    /// The random id of the log. Without it, a place could be mistaken for one in another node's log.
    pub log: i64,
    /// The number of items that the log had received.
    pub position: i64,
}

impl Place {
    pub fn encode(self) -> Vec<u8> {
        [self.log.to_be_bytes(), self.position.to_be_bytes()].concat()
    }

    /// Decodes a client's cursor.
    pub fn decode(cursor: &[u8]) -> Result<Place, StoreError> {
        if cursor.is_empty() {
            return Ok(Place::default());
        }
        let Ok(bytes) = <[u8; 16]>::try_from(cursor) else {
            let reason = "the cursor must be empty, or come from an earlier reply to this method";
            return Err(RefusalKind::Invalid.because(reason));
        };
        let both = i128::from_be_bytes(bytes);
        Ok(Place {
            log: (both >> 64) as i64,
            position: both as i64,
        })
    }
}

/// What a log has received after some place.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct News {
    /// The changed keys, each of them once.
    pub keys: Vec<Vec<u8>>,
    /// True if other keys may have changed too.
    pub has_gap: bool,
    /// The place from which to read next.
    pub next: Place,
}

/// Shared between threads.
pub(crate) struct KeyLog {
    id: i64,
    /// The lock is held only to add items or to copy them.
    state: Mutex<State>,
    grown: Condvar,
}

struct State {
    items: VecDeque<Item>,
    /// The position of the first of `items`.
    first: i64,
    bytes: usize,
    read_at: Instant,
}

enum Item {
    Key(Vec<u8>),
    Gap,
}

impl Item {
    fn size(&self) -> usize {
        match self {
            Item::Key(key) => OVERHEAD + key.len(),
            Item::Gap => OVERHEAD,
        }
    }
}

impl State {
    fn end(&self) -> i64 {
        self.first + self.items.len() as i64
    }
}

impl KeyLog {
    pub fn new() -> KeyLog {
        KeyLog {
            id: random_bits() as i64 | 1,
            state: Mutex::new(State {
                items: VecDeque::new(),
                first: 0,
                bytes: 0,
                read_at: Instant::now(),
            }),
            grown: Condvar::new(),
        }
    }

    /// Records that these keys have changed, and wakes the readers.
    pub fn add_keys(&self, keys: impl IntoIterator<Item = Vec<u8>>) {
        self.add(keys.into_iter().map(Item::Key));
    }

    /// Records that unknown keys may have changed, and wakes the readers.
    pub fn add_gap(&self) {
        self.add([Item::Gap]);
    }

    fn add(&self, items: impl IntoIterator<Item = Item>) {
        let mut state = self.state.lock();
        let end_before = state.end();
        for item in items {
            state.bytes += item.size();
            state.items.push_back(item);
        }
        while state.bytes > MAX_BYTES
            && let Some(oldest) = state.items.pop_front()
        {
            state.bytes -= oldest.size();
            state.first += 1;
        }
        let has_grown = state.end() > end_before;
        drop(state);
        if has_grown {
            self.grown.notify_all();
        }
    }

    /// Returns what the log has received after `place`. If that is nothing, waits for it until `deadline`.
    pub fn read(&self, place: Place, deadline: Instant) -> News {
        let mut state = self.state.lock();
        state.read_at = Instant::now();
        let is_known = place.log == self.id && (0..=state.end()).contains(&place.position);
        let mut has_gap = !is_known;
        let mut keys = BTreeSet::new();
        if is_known {
            let is_at_end = |state: &mut State| state.end() == place.position;
            wait_while(&self.grown, &mut state, deadline, is_at_end);
            let has_overflowed = place.position < state.first;
            has_gap |= has_overflowed;
            let start = (place.position - state.first).max(0) as usize;
            for item in state.items.range(start..) {
                match item {
                    Item::Key(key) => _ = keys.insert(key),
                    Item::Gap => has_gap = true,
                }
            }
        }
        News {
            keys: keys.into_iter().cloned().collect(),
            has_gap,
            next: Place {
                log: self.id,
                position: state.end(),
            },
        }
    }

    /// Resets the idle time, as a read would.
    pub fn mark_used(&self) {
        self.state.lock().read_at = Instant::now();
    }

    /// Returns the time since the last read began.
    pub fn idle_time(&self) -> Duration {
        self.state.lock().read_at.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(log: &KeyLog, place: Place) -> News {
        log.read(place, Instant::now())
    }

    #[test]
    fn a_reader_gets_each_key_once_and_learns_of_a_gap_once() {
        let log = KeyLog::new();
        let start = read(&log, Place::default());
        assert!(start.has_gap);
        log.add_keys([b"b", b"a", b"b"].map(Vec::from));
        let news = read(&log, start.next);
        assert_eq!(news.keys, [b"a", b"b"]);
        assert!(!news.has_gap);
        log.add_keys([b"c".to_vec()]);
        log.add_gap();
        let news = read(&log, news.next);
        assert!(news.has_gap && news.keys == [b"c"]);
        let news = read(&log, news.next);
        assert!(!news.has_gap && news.keys.is_empty());
    }

    #[test]
    fn a_place_that_is_too_old_or_not_in_the_log_has_a_gap() {
        let log = KeyLog::new();
        let start = read(&log, Place::default()).next;
        log.add_keys((0..5).map(|byte| vec![byte; MAX_BYTES / 4]));
        let news = read(&log, start);
        assert!(news.has_gap && news.keys.len() == 3);
        for position in [i64::MIN, -1, 6, i64::MAX] {
            assert!(read(&log, Place { position, ..start }).has_gap);
        }
        assert!(read(&KeyLog::new(), start).has_gap);
    }
}
