//! Counts how often each method was called, how long the calls took, and how often they failed.
//!
//! Recording a call takes no lock, because the counters are atomics in a shared map. Method names come
//! from clients, so their number must be limited. A method only gets its own counters once it has been
//! called without an application exception, and at most 256 methods do. All other calls are counted as
//! `other`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;

use crate::sys::Instant;

/// The most methods that have counters of their own. It leaves room for all Redis commands.
const MAX_METHODS: usize = 256;

/// The name of all other methods.
const OTHER: &str = "other";

/// The upper bounds of the latency histogram's buckets, in seconds. One more bucket holds all longer
/// calls. Nodes send such histograms to each other in `RequestCounts`, so the bounds must not change.
pub const BOUNDS: [f64; 12] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 1.0, 5.0,
];

/// Splits a length-prefixed string off the start of `bytes`, and returns the string and the remaining
/// bytes.
pub(super) fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}

/// The counters of one method.
#[derive(Debug, Default)]
pub struct Times {
    /// The total duration of all calls in nanoseconds, each measured from the first byte of the call to
    /// the last byte of its reply.
    pub nanos: AtomicU64,
    /// The number of calls that failed with an exception.
    pub failed: AtomicU64,
    /// The latency histogram. Bucket `i` counts the calls that took longer than bound `i - 1` of
    /// [`BOUNDS`], but not longer than bound `i`.
    pub buckets: [AtomicU64; BOUNDS.len() + 1],
}

/// The counters of all methods of a server.
#[derive(Default)]
pub(crate) struct MethodTimes {
    /// By name. Replaced when a method is first called.
    methods: ArcSwap<BTreeMap<String, Arc<Times>>>,
}

/// Counts the calls of one connection.
pub(crate) struct Recorder<'a> {
    all: &'a MethodTimes,
    /// The method of the current call, and when it began.
    method: Vec<u8>,
    began: Instant,
    is_deferred: bool,
    /// The counters of the current method, cached once a call to it has finished without an application
    /// exception.
    times: Option<Arc<Times>>,
}

/// A call that has begun.
pub(crate) struct CallTime {
    times: Arc<Times>,
    began: Instant,
}

impl MethodTimes {
    /// Counts the calls of a connection.
    pub fn recorder(&self) -> Recorder<'_> {
        Recorder {
            all: self,
            method: Vec::new(),
            began: Instant::now(),
            is_deferred: false,
            times: None,
        }
    }

    /// All methods that were called, by name.
    pub fn all(&self) -> BTreeMap<String, Arc<Times>> {
        BTreeMap::clone(&self.methods.load())
    }

    /// Returns the counters of a method that the server is known to have.
    pub fn of(&self, method: &str) -> Arc<Times> {
        self.find(method.as_bytes(), true)
    }

    fn find(&self, method: &[u8], is_known: bool) -> Arc<Times> {
        let methods = self.methods.load();
        let name = std::str::from_utf8(method).unwrap_or(OTHER);
        let may_add = is_known && !name.is_empty() && methods.len() < MAX_METHODS;
        let has_own = may_add || methods.contains_key(name);
        let name = if has_own { name } else { OTHER };
        if let Some(times) = methods.get(name) {
            return times.clone();
        }
        self.methods.rcu(|methods| {
            let mut methods = BTreeMap::clone(methods);
            methods.entry(name.to_owned()).or_default();
            methods
        });
        self.find(method, is_known)
    }
}

impl Recorder<'_> {
    /// Starts timing the call that begins with these bytes.
    pub fn start(&mut self, call: &[u8]) {
        let name = call.get(4..).and_then(split_string);
        let name = name.map_or(&[][..], |(name, _)| name);
        if name != self.method {
            name.clone_into(&mut self.method);
            self.times = None;
        }
        self.began = Instant::now();
    }

    /// Records the end of the call, unless its reply was deferred. `is_exception` stands for an
    /// application exception, and `is_refusal` for an exception that the interface declares.
    pub fn stop(&mut self, is_exception: bool, is_refusal: bool) {
        if !std::mem::take(&mut self.is_deferred) {
            self.time(is_exception).stop(is_exception || is_refusal);
        }
    }

    /// Returns a timer for the current call, so that another thread can record its end.
    pub fn defer(&mut self) -> CallTime {
        self.is_deferred = true;
        self.time(false)
    }

    fn time(&mut self, is_exception: bool) -> CallTime {
        let find = || self.all.find(&self.method, !is_exception);
        let times = match is_exception {
            true => find(),
            false => self.times.get_or_insert_with(find).clone(),
        };
        let began = self.began;
        CallTime { times, began }
    }
}

impl Times {
    /// Records `calls` calls that each took `time`, of which `failed` have failed.
    pub(crate) fn record(&self, time: Duration, calls: u64, failed: u64) {
        let seconds = time.as_secs_f64();
        let bucket = BOUNDS.partition_point(|bound| *bound < seconds);
        self.buckets[bucket].fetch_add(calls, Relaxed);
        let nanos = (time.as_nanos() as u64).saturating_mul(calls);
        self.nanos.fetch_add(nanos, Relaxed);
        if failed > 0 {
            self.failed.fetch_add(failed, Relaxed);
        }
    }
}

impl CallTime {
    /// Records the end of the call. `is_failed` is true if the call failed with an exception.
    pub fn stop(&self, is_failed: bool) {
        self.times.record(self.began.elapsed(), 1, is_failed.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(recorder: &mut Recorder<'_>, name: &str, is_exception: bool) {
        let length = (name.len() as u32).to_be_bytes();
        recorder.start(&[&[0x80, 1, 0, 1], &length[..], name.as_bytes(), &[0; 4]].concat());
        recorder.stop(is_exception, false);
    }

    #[test]
    fn only_methods_that_exist_get_counters_and_not_too_many() {
        let all = MethodTimes::default();
        let mut recorder = all.recorder();
        call(&mut recorder, "fetch", false);
        call(&mut recorder, "fetch", true);
        call(&mut recorder, "nonsense", true);
        for number in 0..MAX_METHODS + 904 {
            call(&mut recorder, &format!("method{number}"), false);
        }
        let times = all.all();
        assert!(times.len() <= MAX_METHODS + 1);
        let of = |name: &str| {
            let times = times.get(name)?;
            let calls = times.buckets.iter().map(|count| count.load(Relaxed));
            Some((calls.sum::<u64>(), times.failed.load(Relaxed)))
        };
        assert_eq!((of("fetch"), of("nonsense")), (Some((2, 1)), None));
        assert!(of(OTHER).is_some_and(|(calls, failed)| calls > 900 && failed == 1));
    }
}
