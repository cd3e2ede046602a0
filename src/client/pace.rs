//! `Pace`: limits how much a client sends at once to what its link carries in a few seconds.
//!
//! A write expires if it does not reach its node in time. If a client sent megabytes of writes in parallel over a
//! slow link, they would all make progress, and all arrive too late.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// How long one round of messages should take.
const ROUND_TIME: Duration = Duration::from_secs(2);

/// The size of the first round, in bytes. A link of 256 kbit/s carries it in about half the lifetime of a write.
const FIRST_ROUND: usize = 256 * 1024;

/// The smallest limit for a round, in bytes.
const MIN_ROUND: usize = 16 * 1024;

/// The number of bytes that a call may send in one round. It is shared between threads.
pub(super) struct Pace(AtomicUsize);

impl Default for Pace {
    fn default() -> Pace {
        Pace(AtomicUsize::new(FIRST_ROUND))
    }
}

/// The keys that a call sends next.
pub(super) struct Round {
    pub indexes: Vec<usize>,
    bytes: usize,
    /// True if more keys were waiting.
    is_full: bool,
}

impl Pace {
    /// Selects as many of the `open` keys as fit into a round, and at least one.
    pub fn next_round(
        &self,
        open: impl Iterator<Item = usize>,
        size: impl Fn(usize) -> usize,
    ) -> Round {
        let limit = self.0.load(Relaxed);
        let mut round = Round {
            indexes: Vec::new(),
            bytes: 0,
            is_full: false,
        };
        for index in open {
            if !round.indexes.is_empty() && round.bytes + size(index) > limit {
                round.is_full = true;
                break;
            }
            round.bytes += size(index);
            round.indexes.push(index);
        }
        round
    }

    /// Adjusts the limit after `round` has ended in `time`. It is complete if all its keys have a result.
    pub fn record(&self, round: &Round, time: Duration, is_complete: bool) {
        // The time of a small round shows the latency of the link, or a failover, rather than the link's speed.
        let was_slow = time > ROUND_TIME && round.bytes > MIN_ROUND;
        if was_slow || (round.is_full && is_complete) {
            let speed = round.bytes as f64 / time.as_secs_f64().max(0.001);
            let limit = (speed * ROUND_TIME.as_secs_f64()) as usize;
            self.0.store(limit.max(MIN_ROUND), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_has_what_the_link_carried_in_two_seconds() {
        let pace = Pace::default();
        let run = |keys: usize, millis| {
            let round = pace.next_round(0..keys, |_| 1024);
            pace.record(&round, Duration::from_millis(millis), true);
            round.indexes.len()
        };
        assert_eq!(run(1, 5_000), 1, "a failover changes nothing");
        assert_eq!(run(100_000, 8_000), 256);
        assert_eq!(run(100_000, 125), 64);
        assert_eq!(run(100_000, 1_000_000), 1_024);
        assert_eq!(run(100_000, 1), 16);
        assert_eq!(pace.next_round(0..2, |_| 1 << 30).indexes, [0]);
    }
}
