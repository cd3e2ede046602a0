//! `Hints`: tells the watchers on this node that a key may have changed.
//!
//! A hint says nothing about the new state, and a watcher always reads the key to learn it. While nobody watches,
//! a write pays for hints with a hash of its key and the loads of a few atomics.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::key_log::KeyLog;
use super::notices::Notices;
use crate::sys::{Condvar, Instant, Mutex, wait_while};

/// The keys and prefixes that are being watched on this node. Shared between threads.
#[derive(Default)]
pub(crate) struct Hints {
    /// The lock is held only to find, add or remove an item. The same holds for `logs`.
    signals: Mutex<BTreeMap<Vec<u8>, Arc<Signal>>>,
    logs: Mutex<BTreeMap<Vec<u8>, Arc<KeyLog>>>,
    /// The sizes of the two maps. A watcher registers before it reads the table, and a writer looks here after
    /// it has changed the table. The table's lock therefore ensures that one of them sees the other.
    watched_keys: AtomicUsize,
    watched_prefixes: AtomicUsize,
    /// The keys for which the Redis clients of any member are waiting.
    pub notices: Notices,
}

/// Counts the hints for one key.
#[derive(Default)]
struct Signal {
    count: Mutex<u64>,
    raised: Condvar,
    /// The number of subscriptions. It changes only while `Hints::signals` is locked.
    subscribers: AtomicUsize,
}

impl Signal {
    fn raise(&self) {
        *self.count.lock() += 1;
        self.raised.notify_all();
    }
}

/// Receives the hints for one key until it is dropped.
pub(crate) struct Subscription<'a> {
    hints: &'a Hints,
    key: &'a [u8],
    signal: Arc<Signal>,
    seen: u64,
}

impl Hints {
    /// Reports that this node, as the coordinator, has committed a write of `key`.
    pub fn on_committed(&self, key: &[u8]) {
        self.on_stored(key);
        if self.watched_prefixes.load(Relaxed) == 0 {
            return;
        }
        let logs = with_prefixes_of(key, &self.logs.lock());
        for log in logs {
            log.add_keys([key.to_vec()]);
        }
    }

    /// Reports that the table has a new entry for `key`, which may be pending. Prefix watches need no such
    /// hint, because they get one from the write's coordinator.
    pub fn on_stored(&self, key: &[u8]) {
        self.notices.on_changed(key);
        if self.watched_keys.load(Relaxed) == 0 {
            return;
        }
        let signal = self.signals.lock().get(key).cloned();
        if let Some(signal) = signal {
            signal.raise();
        }
    }

    /// Returns true if any key or prefix is being watched.
    pub fn has_watchers(&self) -> bool {
        self.watched_keys.load(Relaxed) + self.watched_prefixes.load(Relaxed) > 0
    }

    /// Reports that any key may have changed.
    pub fn interrupt_all(&self) {
        let signals: Vec<_> = self.signals.lock().values().cloned().collect();
        signals.iter().for_each(|signal| signal.raise());
        let logs: Vec<_> = self.logs.lock().values().cloned().collect();
        logs.iter().for_each(|log| log.add_gap());
    }

    /// Starts to receive the hints for `key`.
    pub fn subscribe<'a>(&'a self, key: &'a [u8]) -> Subscription<'a> {
        let mut signals = self.signals.lock();
        let signal = signals.entry(key.to_vec()).or_default().clone();
        signal.subscribers.fetch_add(1, Relaxed);
        self.watched_keys.store(signals.len(), Relaxed);
        drop(signals);
        let seen = *signal.count.lock();
        Subscription {
            hints: self,
            key,
            signal,
            seen,
        }
    }

    /// Returns the log of the committed keys that start with `prefix`, and starts one if there is none. Returns
    /// `None` if that would make more than `max_logs` logs.
    pub fn log_of(&self, prefix: &[u8], max_logs: usize) -> Option<Arc<KeyLog>> {
        let mut logs = self.logs.lock();
        if !logs.contains_key(prefix) && logs.len() < max_logs {
            logs.insert(prefix.to_vec(), Arc::new(KeyLog::new()));
            self.watched_prefixes.store(logs.len(), Relaxed);
        }
        logs.get(prefix).cloned()
    }

    /// Drops the logs that nobody has read for `time`.
    pub fn drop_idle_logs(&self, time: Duration) {
        let mut logs = self.logs.lock();
        // A log that a thread has just taken must stay, or that thread would wait for keys in vain.
        logs.retain(|_, log| Arc::strong_count(log) > 1 || log.idle_time() < time);
        self.watched_prefixes.store(logs.len(), Relaxed);
    }
}

impl Subscription<'_> {
    /// Waits until `deadline` for a hint. Returns at once if one has arrived since the previous wait, or since
    /// the subscription began.
    pub fn wait(&mut self, deadline: Instant) {
        let mut count = self.signal.count.lock();
        let is_same = |count: &mut u64| *count == self.seen;
        wait_while(&self.signal.raised, &mut count, deadline, is_same);
        self.seen = *count;
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut signals = self.hints.signals.lock();
        if self.signal.subscribers.fetch_sub(1, Relaxed) == 1 {
            signals.remove(self.key);
            self.hints.watched_keys.store(signals.len(), Relaxed);
        }
    }
}

/// Returns the items of `by_prefix` whose prefixes `key` starts with, without visiting all other items.
fn with_prefixes_of<T: Clone>(mut key: &[u8], by_prefix: &BTreeMap<Vec<u8>, T>) -> Vec<T> {
    let mut found = Vec::new();
    loop {
        let mut up_to_key = by_prefix.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        let Some((prefix, item)) = up_to_key.next_back() else {
            return found;
        };
        // A longer prefix of the key would sort after this one, so only the shared bytes remain to be searched.
        let shared = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
        key = &key[..shared];
        if shared == prefix.len() {
            found.push(item.clone());
            let Some((_, shorter)) = key.split_last() else {
                return found;
            };
            key = shorter;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_exactly_the_prefixes_of_a_key() {
        let words = ["", "a", "aa", "ab", "aba", "abb", "abba", "b", "ba"];
        for chosen in 0..1 << words.len() {
            let prefixes = (0..words.len()).filter(|index| chosen >> index & 1 == 1);
            let prefixes = prefixes.map(|index| (Vec::from(words[index]), words[index]));
            let by_prefix: BTreeMap<Vec<u8>, &str> = prefixes.collect();
            for key in words {
                let mut expected: Vec<&str> = by_prefix.values().rev().copied().collect();
                expected.retain(|prefix| key.starts_with(prefix));
                assert_eq!(with_prefixes_of(key.as_bytes(), &by_prefix), expected);
            }
        }
    }

    #[test]
    fn nothing_is_watched_once_the_watchers_are_gone() {
        let hints = Hints::default();
        let (one, other) = (hints.subscribe(b"a"), hints.subscribe(b"a"));
        drop(one);
        assert_eq!(hints.watched_keys.load(Relaxed), 1);
        drop(other);
        assert_eq!(hints.watched_keys.load(Relaxed), 0);
        assert!(hints.log_of(b"a", 1).is_some() && hints.log_of(b"a", 1).is_some());
        assert!(hints.log_of(b"b", 1).is_none());
        hints.drop_idle_logs(Duration::ZERO);
        assert_eq!(hints.watched_prefixes.load(Relaxed), 0);
    }
}
