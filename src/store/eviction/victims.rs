//! `Sample`: picks the least recently used values from a part of the cache.

use std::cmp::Reverse;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::protocol::placement::KeyBytes;
use crate::store::table::Row;

/// The maximum number of keys that a primary evicts together.
pub(super) const MAX_VICTIMS: usize = 2_048;

/// The sample is this many times as large as what is evicted from it.
const SAMPLE_FACTOR: usize = 8;

/// The minimum number of keys in a sample that is not full.
const MIN_SAMPLE: usize = 256;

/// A sample is full with this many keys, or bytes of keys. It must fit into a message to the other replicas.
const MAX_SAMPLE: usize = SAMPLE_FACTOR * MAX_VICTIMS;
const MAX_KEY_BYTES: usize = 1 << 20;

/// A value that may be evicted.
pub(crate) struct Candidate {
    pub key: KeyBytes,
    pub point: u32,
    pub version: i64,
    /// The time since its last use.
    pub idle: Duration,
    size: usize,
}

#[derive(Default)]
pub(crate) struct Sample {
    wanted_bytes: usize,
    sampled_bytes: usize,
    key_bytes: usize,
    sampled: usize,
    pub candidates: Vec<Candidate>,
}

impl Sample {
    pub fn new(wanted_bytes: usize) -> Sample {
        Sample {
            wanted_bytes,
            ..Sample::default()
        }
    }

    /// Adds a value. `idle` is the time since its last use at this node.
    pub fn add(&mut self, row: &Row<'_>, idle: Duration) {
        let candidate = Candidate {
            key: KeyBytes::from(row.key().bytes),
            point: row.key().point,
            version: row.version,
            idle,
            size: row.size(),
        };
        self.sampled += 1;
        // One huge value must not complete the sample.
        self.sampled_bytes += row.size().min(self.wanted_bytes);
        if !self.is_full() {
            self.key_bytes += candidate.key.len();
            self.candidates.push(candidate);
            return;
        }
        // A single stripe of a large table can overfill the sample. This is reservoir sampling, with the key's hash
        // as the random number.
        let index = xxh3_64(&candidate.key) as usize % self.sampled;
        if let Some(replaced) = self.candidates.get_mut(index) {
            *replaced = candidate;
        }
    }

    fn is_full(&self) -> bool {
        self.candidates.len() == MAX_SAMPLE || self.key_bytes >= MAX_KEY_BYTES
    }

    pub fn is_complete(&self) -> bool {
        let has_enough_bytes = self.sampled_bytes / SAMPLE_FACTOR >= self.wanted_bytes;
        self.is_full() || (self.sampled >= MIN_SAMPLE && has_enough_bytes)
    }

    /// Returns the least recently used values that make up the wanted bytes.
    pub fn into_victims(mut self) -> Vec<Candidate> {
        self.candidates
            .sort_unstable_by_key(|it| (Reverse(it.idle), it.version));
        if self.is_full() {
            self.candidates
                .truncate(self.candidates.len().div_ceil(SAMPLE_FACTOR));
        }
        let (mut victims, mut bytes) = (Vec::new(), 0);
        for candidate in self.candidates.into_iter().take(MAX_VICTIMS) {
            if bytes >= self.wanted_bytes {
                break;
            }
            bytes += candidate.size;
            victims.push(candidate);
        }
        victims
    }
}
