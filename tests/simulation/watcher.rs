//! `Watcher`: a client process that watches a key or a prefix, and tells the judge what it sees.
//!
//! Each state that a watch yields counts as a read that began when the watch yielded the key's previous state.
//! The judge then finds a value that was never committed, and a key that has gone back.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thrifty_p2p::client::RingClient;

use crate::cluster::{client, location};
use crate::judge::{Judge, value_of};
use crate::kernel::{self, Host, ProcessId, eventually, ms, now, sleep};

/// The host of all watchers.
pub const WATCHER: Host = 104;

#[derive(Debug, Clone)]
pub enum Watched {
    Key(String),
    Prefix(String),
}

impl Watched {
    fn covers(&self, key: &str) -> bool {
        match self {
            Watched::Key(watched) => key == watched,
            Watched::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

/// The process ends when this is dropped.
pub struct Watcher {
    watched: Watched,
    shared: Arc<Shared>,
    process: ProcessId,
}

#[derive(Default)]
struct Shared {
    /// Every state that the watch has yielded. Never locked while a thread blocks.
    states: Mutex<BTreeMap<String, Vec<State>>>,
    is_paused: AtomicBool,
}

#[derive(Debug, Clone, Copy)]
struct State {
    value: Option<u64>,
    version: i64,
    at: Duration,
}

impl Shared {
    fn record(&self, key: &[u8], value: &Option<Vec<u8>>, version: i64) {
        let (key, value, at) = (String::from_utf8_lossy(key), value_of(value), now());
        let mut states = self.states.lock().unwrap();
        let earlier = states.entry(key.to_string()).or_default();
        let is_new = match value {
            Some(_) => earlier.iter().all(|state| state.version < version),
            None => earlier.last().is_none_or(|state| state.value.is_some()),
        };
        assert!(
            is_new,
            "a watch of {key} yields version {version} after {earlier:?}"
        );
        earlier.push(State { value, version, at });
        drop(states);
        while self.is_paused.load(Relaxed) {
            sleep(ms(100));
        }
    }
}

impl Watcher {
    /// Starts a watcher that learns the members from `node`.
    pub fn start(node: Host, watched: Watched) -> Watcher {
        let shared = Arc::new(Shared::default());
        let (recorder, target) = (shared.clone(), watched.clone());
        let process = kernel::start(WATCHER, move || {
            let client = RingClient::connect(&location(node)).unwrap();
            match target {
                Watched::Key(key) => {
                    for state in client.watch(key.as_bytes()).map(Result::unwrap) {
                        recorder.record(key.as_bytes(), &state.value, state.version);
                    }
                }
                Watched::Prefix(prefix) => {
                    for change in client.watch_prefix(prefix.as_bytes()).map(Result::unwrap) {
                        recorder.record(&change.key, &change.value, change.version);
                    }
                }
            }
        });
        sleep(ms(100));
        Watcher {
            watched,
            shared,
            process,
        }
    }

    /// While a watcher is paused, it takes no further state after the next one.
    pub fn set_paused(&self, is_paused: bool) {
        self.shared.is_paused.store(is_paused, Relaxed);
    }

    /// The value that the watcher believes a key to have.
    pub fn value(&self, key: &str) -> Option<u64> {
        self.shared.states.lock().unwrap().get(key)?.last()?.value
    }

    /// Panics unless the watcher learns within `time` what a read of `key` at `node` returns.
    #[track_caller]
    pub fn assert_learns(&self, key: &str, node: Host, time: Duration) {
        let read = || value_of(&client(node).read(key.as_bytes()).unwrap().value);
        assert!(
            kernel::without_late_packets(|| eventually(time, || read() == self.value(key))),
            "after {time:?}, the watcher of {:?} has {:?} for {key} instead of {:?}",
            self.watched,
            self.value(key),
            read()
        );
    }

    /// Checks that the watcher converges on all keys of the judge, and then hands its states to the judge.
    pub fn finish(self, judge: &Judge, node: Host) {
        for key in judge.keys().iter().filter(|key| self.watched.covers(key)) {
            self.assert_learns(key, node, ms(15_000));
        }
        for (key, states) in self.shared.states.lock().unwrap().iter() {
            let mut start = Duration::ZERO;
            for state in states {
                judge.watched(key, start..state.at, state.value, state.version);
                start = state.at;
            }
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        kernel::kill(self.process);
    }
}
