//! `Workload`: threads that write and read keys of a store, and check what they have read.
//!
//! Every key has several writers and several readers. A few hot keys receive half of all calls, so that calls
//! to the same key overlap, and many other keys share the rest. The workload mixes single-key calls, batched
//! calls, deletions and conditional writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use thrifty_p2p::membership::Rng;

use super::history::{History, Problem, Started, value_of};
use super::report::{Access, Recorder, Report};

/// The number of hot keys, which together receive half of all calls.
const HOT_KEYS: usize = 6;

/// The number of other keys per writer.
const KEYS_PER_WRITER: usize = 25;

/// One in this many calls is batched.
const BATCH_INTERVAL: usize = 4;

/// The maximum number of keys in a batched call.
const MAX_BATCH: usize = 8;

/// One in this many writes is a deletion.
const DELETE_INTERVAL: usize = 7;

/// One in this many single-key writes is conditional, if the store supports conditional writes.
const SWAP_INTERVAL: usize = 3;

/// Each thread pauses for this long after a call, to leave CPU time for nodes on the same machine.
const PAUSE: Duration = Duration::from_millis(2);

/// A key and its new value, or `None` to delete the key.
pub type Write = (Vec<u8>, Option<Vec<u8>>);

/// A key's value, if it has one, and its version.
pub type Versioned = (Option<Vec<u8>>, i64);

/// A call that failed. A write may have taken effect.
#[derive(Debug)]
pub struct CallError {
    /// Describes where and why the call failed.
    pub text: String,
    /// True if the node was expected to exit, so that the failure is not a fault of the store.
    pub is_expected: bool,
}

impl CallError {
    /// Creates a failure that counts as a fault of the store.
    pub fn new(why: impl ToString) -> CallError {
        CallError {
            text: why.to_string(),
            is_expected: false,
        }
    }
}

/// The interface to the store that is being checked.
pub trait KeyValueStore {
    /// Returns the value of `key`, or `None` if it has no value.
    ///
    /// # Errors
    /// The call failed.
    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, CallError>;

    /// Sets `key` to `value`, or deletes the key if `value` is `None`.
    ///
    /// # Errors
    /// The call failed, but the write may have taken effect. An implementation must not retry the write,
    /// because it could then take effect twice.
    fn put(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), CallError>;

    /// Returns the value and version of `key`, or `None` if the store does not support conditional writes.
    ///
    /// # Errors
    /// The call failed.
    fn read(&mut self, _key: &[u8]) -> Result<Option<Versioned>, CallError> {
        Ok(None)
    }

    /// Like [`put`](KeyValueStore::put), but only if `key` has `version`, where 0 means that it has no value.
    /// Returns true if the write was applied.
    ///
    /// # Errors
    /// As for [`put`](KeyValueStore::put).
    fn put_if(
        &mut self,
        _key: &[u8],
        _value: Option<&[u8]>,
        _version: i64,
    ) -> Result<bool, CallError> {
        Err(CallError::new(
            "this store does not support conditional writes",
        ))
    }

    /// Returns the values of several keys.
    ///
    /// # Errors
    /// The call failed.
    fn get_many(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, CallError> {
        keys.iter().map(|key| self.get(key)).collect()
    }

    /// Writes several keys.
    ///
    /// # Errors
    /// The call failed. Any of the writes may have taken effect.
    fn write_many(&mut self, writes: &[Write]) -> Result<(), CallError> {
        let mut writes = writes.iter();
        writes.try_for_each(|(key, value)| self.put(key, value.as_deref()))
    }
}

/// Threads that write and read until they are stopped.
pub struct Workload {
    shared: Shared,
    threads: Vec<thread::JoinHandle<()>>,
}

/// The state that the threads share. Cloning it is cheap.
#[derive(Clone)]
struct Shared {
    /// The prefix of every key, which keeps the keys of two workloads apart.
    name: Arc<str>,
    history: Arc<History>,
    recorder: Arc<Recorder>,
    is_stopped: Arc<AtomicBool>,
}

impl Workload {
    /// Starts this many writers and readers. `connect` creates the client of each thread.
    pub fn start<S: KeyValueStore + Send + 'static>(
        name: &str,
        writers: usize,
        readers: usize,
        connect: impl Fn() -> S,
    ) -> Workload {
        let shared = Shared {
            name: name.into(),
            history: Arc::new(History::new(HOT_KEYS + writers * KEYS_PER_WRITER)),
            recorder: Arc::default(),
            is_stopped: Arc::default(),
        };
        let mut threads = Vec::new();
        for _ in 0..writers {
            // After a failure, the same keys are written again, with new values.
            let mut failed = Vec::new();
            threads.push(
                shared.spawn(connect(), threads.len(), move |shared, random, store| {
                    let keys = match failed.is_empty() {
                        true => shared.choose(random),
                        false => std::mem::take(&mut failed),
                    };
                    if !shared.write(&keys, random, store) {
                        failed = keys;
                    }
                }),
            );
        }
        for _ in 0..readers {
            threads.push(
                shared.spawn(connect(), threads.len(), |shared, random, store| {
                    shared.read(&shared.choose(random), store);
                }),
            );
        }
        Workload { shared, threads }
    }

    /// Returns the counts so far. A violation is counted a few seconds after it happens.
    pub fn report(&self) -> Report {
        self.shared.recorder.report()
    }

    /// See [`Recorder::reset_stalls`].
    pub fn reset_stalls(&self) -> (Duration, Duration) {
        self.shared.recorder.reset_stalls()
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> usize {
        self.shared.history.keys()
    }

    /// Returns the key with this number.
    pub fn key(&self, number: usize) -> Vec<u8> {
        self.shared.key(number)
    }

    /// Returns how many writes of the key with this number were acknowledged.
    pub fn acknowledged(&self, number: usize) -> u64 {
        self.shared.history.acknowledged(number)
    }

    /// Reads one key from `store` and adds the read to the history. It does not count as a failure or a stall.
    ///
    /// # Errors
    /// The call failed.
    pub fn check_at(&self, number: usize, store: &mut impl KeyValueStore) -> Result<(), CallError> {
        let started = self.shared.history.start(number);
        let reply = store.get(&self.key(number));
        let value = reply.as_ref().ok().map(Option::as_deref);
        self.shared.end_read(number, &started, value);
        reply.map(|_| ())
    }

    /// Stops the threads. Waits for their calls in flight.
    pub fn stop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
        for thread in self.threads.drain(..) {
            thread
                .join()
                .expect("a thread of the workload does not panic");
        }
    }

    /// Stops the threads, reads every key once more from each of `stores`, checks the remaining operations,
    /// and returns the final counts.
    pub fn finish<S: KeyValueStore>(mut self, stores: impl IntoIterator<Item = S>) -> Report {
        self.stop();
        for mut store in stores {
            for number in 0..self.keys() {
                self.shared.read(&[number], &mut store);
            }
        }
        for number in 0..self.keys() {
            let checked = self.shared.history.check(number);
            self.shared.record(number, checked);
        }
        self.report()
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
    }
}

impl Shared {
    /// Starts a thread that calls `step` until the workload is stopped.
    fn spawn<S: Send + 'static>(
        &self,
        mut store: S,
        seed: usize,
        mut step: impl FnMut(&Shared, &mut Rng, &mut S) + Send + 'static,
    ) -> thread::JoinHandle<()> {
        let shared = self.clone();
        thread::spawn(move || {
            let mut random = Rng::new(seed as u64);
            while !shared.is_stopped.load(Relaxed) {
                step(&shared, &mut random, &mut store);
                thread::sleep(PAUSE);
            }
        })
    }

    fn key(&self, number: usize) -> Vec<u8> {
        format!("{} {number}", self.name).into_bytes()
    }

    /// Returns the sorted keys for the next call. Keys with too many unchecked operations are left out.
    fn choose(&self, random: &mut Rng) -> Vec<usize> {
        let count = match random.below(BATCH_INTERVAL) {
            0 => 2 + random.below(MAX_BATCH - 1),
            _ => 1,
        };
        let mut choose_one = || match random.below(2) {
            0 => random.below(HOT_KEYS),
            _ => HOT_KEYS + random.below(self.history.keys() - HOT_KEYS),
        };
        let mut keys: Vec<usize> = (0..count).map(|_| choose_one()).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| !self.history.is_full(*key));
        keys
    }

    fn start(&self, keys: &[usize]) -> Vec<Started> {
        keys.iter().map(|key| self.history.start(*key)).collect()
    }

    /// Writes or deletes keys, and counts the call. Returns whether it succeeded.
    fn write(&self, keys: &[usize], random: &mut Rng, store: &mut impl KeyValueStore) -> bool {
        if let [key] = keys
            && random.below(SWAP_INTERVAL) == 0
            && let Some(is_done) = self.swap(*key, random, store)
        {
            return is_done;
        }
        let numbers: Vec<Option<u64>> = keys
            .iter()
            .map(|_| (random.below(DELETE_INTERVAL) > 0).then(|| self.history.next_write()))
            .collect();
        let write = |(key, number): (&usize, &Option<u64>)| (self.key(*key), number.map(value_of));
        let writes: Vec<Write> = keys.iter().zip(&numbers).map(write).collect();
        let started = self.start(keys);
        let began = Instant::now();
        let result = match &writes[..] {
            [] => Ok(()),
            [(key, value)] => store.put(key, value.as_deref()),
            _ => store.write_many(&writes),
        };
        self.count(Access::Write, keys, began, result.as_ref().err());
        for ((key, started), number) in keys.iter().zip(&started).zip(numbers) {
            let ended = self.history.end_write(started, number, result.is_ok());
            self.record(*key, ended);
        }
        result.is_ok()
    }

    /// Makes a conditional write or deletion that expects either the value just read or no value. Returns
    /// whether the calls succeeded, or `None` if the store does not support conditional writes.
    fn swap(&self, key: usize, random: &mut Rng, store: &mut impl KeyValueStore) -> Option<bool> {
        let name = self.key(key);
        let (started, began) = (self.history.start(key), Instant::now());
        let Some(held) = store.read(&name).transpose() else {
            self.end_read(key, &started, None);
            return None;
        };
        self.count(Access::Read, &[key], began, held.as_ref().err());
        let value = held.as_ref().ok().map(|(value, _)| value.as_deref());
        self.end_read(key, &started, value);
        let Ok((mut from, mut version)) = held else {
            return Some(false);
        };
        if random.below(2) == 0 {
            (from, version) = (None, 0);
        }
        let to = (random.below(DELETE_INTERVAL) > 0).then(|| self.history.next_write());
        let (started, began) = (self.history.start(key), Instant::now());
        let result = store.put_if(&name, to.map(value_of).as_deref(), version);
        self.count(Access::Write, &[key], began, result.as_ref().err());
        let ended = match result {
            // The conflicting value is unknown here, so the attempt is recorded like a read without a reply.
            Ok(false) => self.history.end_read(&started, None),
            _ => self
                .history
                .end_swap(&started, from.as_deref(), to, result.is_ok()),
        };
        self.record(key, ended);
        Some(result.is_ok())
    }

    /// Reads keys, and counts the call.
    fn read(&self, keys: &[usize], store: &mut impl KeyValueStore) {
        let names: Vec<Vec<u8>> = keys.iter().map(|key| self.key(*key)).collect();
        let started = self.start(keys);
        let began = Instant::now();
        let result = match &names[..] {
            [] => Ok(Vec::new()),
            [key] => store.get(key).map(|value| vec![value]),
            _ => store.get_many(&names),
        };
        self.count(Access::Read, keys, began, result.as_ref().err());
        for (index, (key, started)) in keys.iter().zip(&started).enumerate() {
            let value = result.as_ref().ok().map(|values| values[index].as_deref());
            self.end_read(*key, started, value);
        }
    }

    fn end_read(&self, key: usize, started: &Started, reply: Option<Option<&[u8]>>) {
        let ended = self.history.end_read(started, reply);
        self.record(key, ended);
    }

    /// Counts a completed call for `keys`.
    fn count(&self, access: Access, keys: &[usize], began: Instant, error: Option<&CallError>) {
        for key in keys {
            match error {
                None => self.recorder.succeeded(access, *key, began),
                Some(_) => self.recorder.stalled(access, *key, began),
            }
        }
        if let Some(CallError { text, .. }) = error.filter(|error| !error.is_expected) {
            self.recorder.failed(format!(
                "{access:?} of keys {keys:?} failed after {:.3} s: {text}",
                began.elapsed().as_secs_f64()
            ));
        }
    }

    fn record(&self, key: usize, checked: Result<(), Problem>) {
        if let Err(problem) = checked {
            let name = self.key(key);
            self.recorder
                .found(&String::from_utf8_lossy(&name), problem);
        }
    }
}
