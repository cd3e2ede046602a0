//! `Workload` and `RunLength`: which calls the benchmark makes, and for how long.

use std::time::Duration;

use clap::Args;

use super::keys::{KeyBytes, MAX_KEYS, key};
use crate::membership::Rng;
use crate::programs::cli::size_in;

/// The calls that the benchmark makes. Every server gets the same workload.
#[derive(Args)]
pub struct Workload {
    /// Number of connections, each with its own thread
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = from_1_to::<10_000>)]
    pub connections: usize,

    /// Number of keys to read and write
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = from_1_to::<MAX_KEYS>)]
    pub keys: usize,

    /// Use only keys whose primary is not the peer
    ///
    /// The peer then has to forward the writes.
    #[arg(long)]
    pub forwarded_only: bool,

    /// Send most calls to a few keys, by Zipf's law
    #[arg(long)]
    pub zipf: bool,

    /// Size of each value, such as 100 or 4kb
    #[arg(long, value_name = "SIZE", default_value_t = 100, value_parser = size_in(0..=1 << 30))]
    pub value_size: usize,

    /// Fraction of calls that are reads, from 0 to 1
    #[arg(long, value_name = "FRACTION", default_value_t = 1.0)]
    pub read_ratio: f64,

    /// Measure increments instead of reads and writes
    ///
    /// With --keys 1, all workers share one counter. Redis gets INCR, followed by WAIT.
    #[arg(long, conflicts_with_all = ["read_ratio", "value_size", "batch", "legacy", "memcached", "etcd", "baseline"])]
    pub increment: bool,

    /// Number of keys per call
    ///
    /// Rates are reported in keys per second, while latencies are reported per call.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = from_1_to::<4096>)]
    pub batch: usize,

    /// Write the keys of each batch in one transaction
    ///
    /// Of the other servers, only etcd can be compared. With --routing proxy, a transaction has no id for retries.
    #[arg(long, requires = "batch", conflicts_with_all = ["redis", "memcached"])]
    pub atomic: bool,

    /// With `--forwarded-only`, the numbers of the keys that the peer forwards.
    #[arg(skip)]
    pub forwarded: Option<Vec<usize>>,
}

impl Workload {
    /// Returns the number of keys that are used.
    pub fn key_count(&self) -> usize {
        self.forwarded.as_ref().map_or(self.keys, Vec::len)
    }

    /// Returns the fraction of calls that are reads.
    pub fn reads(&self) -> f64 {
        if self.increment { 0.0 } else { self.read_ratio }
    }

    /// Returns the value that writes store. Counters start at 0.
    pub fn value(&self) -> Vec<u8> {
        if self.increment {
            return b"0".to_vec();
        }
        vec![b'v'; self.value_size]
    }

    /// Returns the index of a random key.
    pub fn choose(&self, random: &mut Rng) -> usize {
        let count = self.key_count();
        if !self.zipf {
            return random.below(count);
        }
        // With a uniform logarithm, the frequency of a rank is about inversely proportional to the rank.
        let rank = ((count + 1) as f64).powf(random.fraction()) as usize;
        rank.min(count) - 1
    }

    /// Returns the key at this index.
    pub fn key(&self, index: usize) -> KeyBytes {
        key(self.forwarded.as_ref().map_or(index, |all| all[index]))
    }

    /// Returns all keys that are used.
    pub fn all_keys(&self) -> Vec<KeyBytes> {
        (0..self.key_count()).map(|index| self.key(index)).collect()
    }
}

/// Parses an option value that must be a number from 1 to `MAX`.
pub fn from_1_to<const MAX: usize>(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(number) if (1..=MAX).contains(&number) => Ok(number),
        _ => Err(format!("expected a number from 1 to {MAX}")),
    }
}

/// The length of the warm-up and of the measured part of a run.
#[derive(Debug, Clone, Copy)]
pub struct RunLength {
    /// The time at the start of the run during which calls are not measured.
    pub warm_up: Duration,
    /// The maximum duration of the measured part.
    pub time: Duration,
    /// The measurement stops early once all workers together have done this many operations.
    pub operations: u64,
}

impl RunLength {
    /// A duration that is longer than any run.
    pub const UNLIMITED: Duration = Duration::from_hours(365 * 24);

    /// A run that continues until the workers have no calls left.
    pub const UNTIL_DONE: RunLength = RunLength {
        warm_up: Duration::ZERO,
        time: RunLength::UNLIMITED,
        operations: u64::MAX,
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::programs::storebench::options::Options;
    use clap::Parser;

    #[test]
    fn with_zipf_each_decade_of_ranks_gets_the_same_share() {
        let workload = Options::parse_from(["storebench", "--zipf", "--keys=999"]).workload;
        let mut random = Rng::new(1);
        let mut calls = [0; 3];
        for _ in 0..3_000 {
            calls[(workload.choose(&mut random) + 1).ilog10() as usize] += 1;
        }
        assert!(
            calls.iter().all(|count| (900..1_100).contains(count)),
            "{calls:?}"
        );
    }
}
