//! `Footprint`: decides when a database wastes enough disk space to be worth rewriting.
//!
//! Fjall merges tables and removes journals only in response to new writes, so an idle node would keep the
//! space of deleted rows forever. The engine therefore reviews its files at regular intervals. A merge rewrites
//! all live rows, so it must free an amount in proportion to them. A busy node tolerates more waste, because
//! fjall's own merges keep running there, and because clients would notice the extra work.

use std::time::Duration;

use crate::sys::Instant;

/// The time between two reviews.
const REVIEW_INTERVAL: Duration = Duration::from_secs(15);

/// A node is quiet if it has appended fewer bytes than this since the previous review.
const QUIET_BYTES: u64 = 1 << 20;

/// A quiet node tolerates this many wasted bytes, or a quarter of its live bytes if that is more.
const QUIET_WASTE: u64 = 4 << 20;

/// A busy node tolerates this many wasted bytes in its tables, or as many as its live bytes if that is more.
const BUSY_WASTE: u64 = 64 << 20;

/// How much a node has written since the previous review.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    Quiet,
    Busy,
}

/// Schedules the reviews, and measures the activity between them.
#[derive(Default)]
pub(super) struct Reviews {
    next: Option<Instant>,
    appended: u64,
}

impl Reviews {
    pub fn on_append(&mut self, bytes: u64) {
        self.appended += bytes;
    }

    /// Returns the activity since the previous review if the next review is due, and schedules the one after.
    pub fn take_due(&mut self, now: Instant) -> Option<Activity> {
        if now < *self.next.get_or_insert(now + REVIEW_INTERVAL) {
            return None;
        }
        self.next = Some(now + REVIEW_INTERVAL);
        if std::mem::take(&mut self.appended) < QUIET_BYTES {
            Some(Activity::Quiet)
        } else {
            Some(Activity::Busy)
        }
    }
}

/// The disk space that a database takes and the space that it needs, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Footprint {
    pub tables: u64,
    pub journals: u64,
    /// The estimated size of tables that hold only the current row of each key.
    pub live: u64,
}

impl Footprint {
    /// Returns true if the journals should be replaced by an empty one. Writes wait while that happens, and a
    /// busy node soon fills and removes its journal anyway.
    pub fn wants_new_journal(self, activity: Activity) -> bool {
        let waste = (self.tables + self.journals).saturating_sub(self.live);
        activity == Activity::Quiet && self.journals > 0 && waste > self.tolerated(activity)
    }

    /// Returns true if all tables should be merged.
    pub fn wants_merge(self, activity: Activity) -> bool {
        self.tables.saturating_sub(self.live) > self.tolerated(activity)
    }

    fn tolerated(self, activity: Activity) -> u64 {
        match activity {
            Activity::Quiet => QUIET_WASTE.max(self.live / 4),
            Activity::Busy => BUSY_WASTE.max(self.live),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Activity::{Busy, Quiet};
    use super::*;

    /// Returns whether a new journal and a merge are wanted, for sizes in MiB.
    fn wanted(tables: u64, journals: u64, live: u64, activity: Activity) -> [bool; 2] {
        let files = Footprint {
            tables: tables << 20,
            journals: journals << 20,
            live: live << 20,
        };
        [
            files.wants_new_journal(activity),
            files.wants_merge(activity),
        ]
    }

    #[test]
    fn files_are_rewritten_only_if_the_gain_is_in_proportion_to_the_work() {
        assert_eq!(wanted(1, 2, 0, Quiet), [false, false]);
        assert_eq!(wanted(0, 50, 1, Quiet), [true, false]);
        assert_eq!(wanted(200, 50, 0, Quiet), [true, true]);
        assert_eq!(wanted(200, 0, 0, Quiet), [false, true]);
        assert_eq!(wanted(1_100, 60, 1_000, Quiet), [false, false]);
        assert_eq!(wanted(40, 60, 1, Busy), [false, false]);
        assert_eq!(wanted(1_900, 60, 1_000, Busy), [false, false]);
        assert_eq!(wanted(2_100, 60, 1_000, Busy), [false, true]);
    }

    #[test]
    fn a_review_counts_the_writes_since_the_previous_review() {
        let (mut reviews, start) = (Reviews::default(), Instant::now());
        assert_eq!(reviews.take_due(start), None);
        reviews.on_append(QUIET_BYTES);
        assert_eq!(reviews.take_due(start + REVIEW_INTERVAL), Some(Busy));
        assert_eq!(reviews.take_due(start + REVIEW_INTERVAL), None);
        assert_eq!(reviews.take_due(start + 2 * REVIEW_INTERVAL), Some(Quiet));
    }
}
