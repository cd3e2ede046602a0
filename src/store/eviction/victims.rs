//! `Victims`: picks the least recently used values from a sample.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use crate::store::table::Row;

/// The maximum number of keys that a primary evicts together.
pub(super) const MAX_VICTIMS: usize = 2_048;

/// The sample is this many times as large as what is evicted from it.
const SAMPLE_FACTOR: usize = 8;

/// The minimum number of keys in a sample.
const MIN_SAMPLE: usize = 256;

/// A value to evict. Victims are ordered from the least to the most recently used.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Victim {
    idle: Reverse<Duration>,
    pub version: i64,
    pub key: Vec<u8>,
    size: usize,
}

#[derive(Default)]
pub(super) struct Victims {
    wanted_bytes: usize,
    chosen: BinaryHeap<Victim>,
    chosen_bytes: usize,
    sampled: usize,
}

impl Victims {
    pub fn new(wanted_bytes: usize) -> Victims {
        Victims {
            wanted_bytes,
            ..Victims::default()
        }
    }

    /// Adds a value to the sample. `idle` is the time since its last use.
    pub fn consider(&mut self, row: &Row<'_>, idle: Duration) {
        self.sampled += 1;
        let has_enough = self.chosen_bytes >= self.wanted_bytes || self.chosen.len() == MAX_VICTIMS;
        if has_enough
            && self
                .chosen
                .peek()
                .is_some_and(|newest| idle < newest.idle.0)
        {
            return;
        }
        self.chosen_bytes += row.size();
        self.chosen.push(Victim {
            idle: Reverse(idle),
            version: row.version,
            key: row.key().bytes.to_vec(),
            size: row.size(),
        });
        while let Some(newest) = self.chosen.peek()
            && (self.chosen_bytes - newest.size >= self.wanted_bytes
                || self.chosen.len() > MAX_VICTIMS)
        {
            self.chosen_bytes -= newest.size;
            self.chosen.pop();
        }
    }

    pub fn is_sample_complete(&self) -> bool {
        self.sampled >= MIN_SAMPLE.max(SAMPLE_FACTOR * self.chosen.len())
    }

    pub fn into_vec(self) -> Vec<Victim> {
        self.chosen.into_vec()
    }
}
