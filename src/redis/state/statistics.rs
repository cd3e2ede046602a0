//! `Statistics`: the figures that only `INFO` reports.

use std::array;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::node::endpoint::RedisLookups;
use crate::protocol::databases::DATABASES;
use crate::rpc::method_times::Times;
use crate::rpc::server::ServerHandle;
use crate::store::access::Count;
use crate::sys::{Instant, Mutex};

/// The time over which the instantaneous rates are measured.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// The locks are held only to count or to copy.
#[derive(Default)]
pub(crate) struct Statistics {
    pub lookups: Arc<RedisLookups>,
    pub bytes_received: AtomicU64,
    pub bytes_sent: AtomicU64,
    /// How often each command was refused before it ran.
    pub rejected: Mutex<BTreeMap<&'static str, u64>>,
    /// The last counts of the keys.
    pub keys: Mutex<Option<[Count; DATABASES]>>,
    pub peak_memory: AtomicUsize,
    pub rates: Mutex<Rates>,
}

/// Each array has the commands, the bytes received and the bytes sent.
#[derive(Default)]
pub(crate) struct Rates {
    pub per_second: [f64; 3],
    totals: [u64; 3],
    sampled: Option<Instant>,
}

impl Statistics {
    pub fn record_reads(&self, hits: u64, misses: u64) {
        // All threads share these counters.
        for (counter, count) in [(&self.lookups.hits, hits), (&self.lookups.misses, misses)] {
            if count > 0 {
                counter.fetch_add(count, Relaxed);
            }
        }
    }

    pub fn totals(&self, server: &ServerHandle) -> [u64; 3] {
        let commands = server.methods().values().map(|times| calls(times)).sum();
        [
            commands,
            self.bytes_received.load(Relaxed),
            self.bytes_sent.load(Relaxed),
        ]
    }

    /// Updates the peak and the rates. It must be called several times a second.
    pub fn sample(&self, server: &ServerHandle, used_memory: usize) {
        self.peak_memory.fetch_max(used_memory, Relaxed);
        let (mut rates, now) = (self.rates.lock(), Instant::now());
        let time = now - *rates.sampled.get_or_insert(now);
        if time >= RATE_INTERVAL {
            let totals = self.totals(server);
            let per_second =
                array::from_fn(|at| (totals[at] - rates.totals[at]) as f64 / time.as_secs_f64());
            *rates = Rates {
                per_second,
                totals,
                sampled: Some(now),
            };
        }
    }
}

pub(crate) fn calls(times: &Times) -> u64 {
    times.buckets.iter().map(|count| count.load(Relaxed)).sum()
}
