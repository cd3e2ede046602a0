//! Reports what clients ask of this node: the totals of the Redis port, and a history of the last minutes.
//!
//! The history lets the web page show charts as soon as it is opened. One thread reads the counters that the servers
//! keep anyway, so a request costs no more, and nothing is sent until somebody asks for the status. All nodes take
//! their samples at the same cluster times, which allows the page to add them up.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::storage::memory::MemoryBudget;
use super::table::Table;
use crate::base::shutdown::Shutdown;
use crate::diststore::{RedisStats, RequestCounts, TrafficHistory, TrafficSample};
use crate::node::Node;
use crate::node::endpoint::Endpoint;
use crate::protocol::limits::{SAMPLE_MILLIS, SAMPLES};
use crate::rpc::method_times::{BOUNDS, Times};
use crate::sys::{Instant, Mutex};

/// The Thrift methods with which clients read and write keys. Nodes also call the last two, to forward writes. The
/// methods that wait for a change are left out, because their duration says nothing about the node.
const KEY_METHODS: &str = "get put write fetch unset write_if unset_if increment touch write_keeping_ttl write_many \
    update_many fetch_many list_keys write_as_primary update_as_primary";

/// The latest samples, oldest first. The lock is held only to add a sample or to copy them all.
#[derive(Default)]
pub(super) struct Traffic(Mutex<VecDeque<TrafficSample>>);

impl Traffic {
    /// Returns true if the node keeps a history.
    pub fn is_sampled(endpoint: &Endpoint) -> bool {
        endpoint.has_http || endpoint.redis_server.get().is_some()
    }

    /// Takes samples until the store stops.
    pub fn run(&self, node: &Node, stopped: &Shutdown, (memory, table): (&MemoryBudget, &Table)) {
        // Clients may have been served before this thread started, so the first sample counts from zero.
        let mut before = Totals::zero();
        while !stopped.is_requested() {
            let time = node.time();
            let next = nearest_sample_time(time).saturating_add(SAMPLE_MILLIS);
            stopped.wait_for(Duration::from_millis(next.abs_diff(time)));
            let now = Totals::read(node.endpoint());
            self.add(TrafficSample {
                at: nearest_sample_time(node.time()),
                millis: (now.at - before.at).as_millis() as i64,
                calls: growth(&before.calls, &now.calls),
                commands: growth(&before.commands, &now.commands),
                hits: now.hits - before.hits,
                misses: now.misses - before.misses,
                memory: memory.counted(table.usage()) as i64,
            });
            before = now;
        }
    }

    fn add(&self, sample: TrafficSample) {
        let mut samples = self.0.lock();
        // This also drops the samples that lie in the future because the node has adopted an earlier time.
        let kept = sample.at.saturating_sub((SAMPLES - 1) * SAMPLE_MILLIS)..sample.at;
        samples.retain(|older| kept.contains(&older.at));
        samples.push_back(sample);
    }

    pub fn history(&self, memory: &MemoryBudget) -> TrafficHistory {
        TrafficHistory {
            samples: self.0.lock().iter().cloned().collect(),
            memory_limit: memory.limit().map(|limit| limit as i64),
        }
    }
}

/// Returns the counters of the Redis port, if the node has one.
pub(super) fn redis_stats(endpoint: &Endpoint) -> Option<RedisStats> {
    let mut server = endpoint.redis_server.get()?.stats();
    let totals = Totals::read(endpoint);
    server.calls = Some(totals.commands.by_duration.iter().sum());
    server.exceptions = Some(totals.commands.failed);
    Some(RedisStats::new(server, totals.hits, totals.misses))
}

/// What the node has counted from its start until the instant `at`.
struct Totals {
    at: Instant,
    calls: RequestCounts,
    commands: RequestCounts,
    hits: i64,
    misses: i64,
}

impl Totals {
    fn zero() -> Totals {
        Totals {
            at: Instant::now(),
            calls: sum([].iter()),
            commands: sum([].iter()),
            hits: 0,
            misses: 0,
        }
    }

    fn read(endpoint: &Endpoint) -> Totals {
        let methods = endpoint.server().methods();
        let commands = endpoint.redis_server.get().map(|server| server.methods());
        Totals {
            at: Instant::now(),
            calls: sum(KEY_METHODS.split(' ').filter_map(|name| methods.get(name))),
            commands: sum(commands.unwrap_or_default().values()),
            hits: endpoint.redis_lookups.hits.load(Relaxed) as i64,
            misses: endpoint.redis_lookups.misses.load(Relaxed) as i64,
        }
    }
}

fn nearest_sample_time(time: i64) -> i64 {
    time.saturating_add(SAMPLE_MILLIS / 2) / SAMPLE_MILLIS * SAMPLE_MILLIS
}

fn sum<'a>(methods: impl Iterator<Item = &'a Arc<Times>>) -> RequestCounts {
    let mut sum = RequestCounts::new(vec![0; BOUNDS.len() + 1], 0, 0);
    for times in methods {
        for (total, bucket) in sum.by_duration.iter_mut().zip(&times.buckets) {
            *total += bucket.load(Relaxed) as i64;
        }
        sum.failed += times.failed.load(Relaxed) as i64;
        // The durations of concurrent requests add up, so this counter can wrap on a busy node.
        sum.nanos = sum.nanos.wrapping_add(times.nanos.load(Relaxed) as i64);
    }
    sum
}

fn growth(before: &RequestCounts, now: &RequestCounts) -> RequestCounts {
    let pairs = now.by_duration.iter().zip(&before.by_duration);
    let mut by_duration: Vec<i64> = pairs.map(|(now, before)| now - before).collect();
    while by_duration.last() == Some(&0) {
        by_duration.pop();
    }
    RequestCounts {
        by_duration,
        failed: now.failed - before.failed,
        nanos: now.nanos.wrapping_sub(before.nanos),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_minutes_are_kept_wherever_the_clock_jumps() {
        let (traffic, none) = (Traffic::default(), || RequestCounts::new(Vec::new(), 0, 0));
        let add = |number: i64| {
            traffic.add(TrafficSample::new(
                number * SAMPLE_MILLIS,
                1,
                none(),
                none(),
                0,
                0,
                0,
            ));
            traffic.0.lock().len() as i64
        };
        assert_eq!((0..=1_000).map(add).max(), Some(SAMPLES));
        assert_eq!(add(990), SAMPLES - 10);
        assert_eq!(add(2_000), 1);
    }

    #[test]
    fn a_sample_counts_only_the_requests_of_its_own_interval() {
        let before = RequestCounts::new(vec![5, 5, 5], 1, i64::MAX);
        let now = RequestCounts::new(vec![5, 8, 5], 3, i64::MIN + 9);
        assert_eq!(growth(&before, &now), RequestCounts::new(vec![0, 3], 2, 10));
    }
}
