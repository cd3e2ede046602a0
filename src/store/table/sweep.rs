//! Removes rows from a table for good: old tombstones, and keys that have moved to other nodes.

use std::time::Duration;

use super::recency::time_between;
use super::{Row, STRIPES, Table};
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::ranges::Ranges;
use crate::protocol::stripes::points_of;
use crate::protocol::versions::written_at;
use crate::sys::Instant;

/// The details of a tombstone that a sweep uses to decide whether to drop it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Deletion {
    /// When the key was deleted, in milliseconds since 1970 on the primary's clock.
    pub deleted_at: i64,
    /// For how long the table had held the tombstone when the sweep began. It is zero if the tombstone came later.
    pub age: Duration,
}

impl Table {
    /// Drops the entry of `key` if it has this version, even if it is pending. Returns true if it did.
    pub(crate) fn remove(&self, key: Key<'_>, version: i64) -> bool {
        self.remove_if(key, |row| row.version == version)
    }

    fn remove_if(&self, key: Key<'_>, is_unwanted: impl FnOnce(&Row<'_>) -> bool) -> bool {
        let mut rows = self.stripe(super::stripe_of(key));
        let Some(row) = rows.find(key).filter(is_unwanted) else {
            return false;
        };
        self.count_change(None, Some(&row));
        rows.remove(key);
        true
    }

    /// Drops the entry of `key` if it is older than `version`. Returns true if it did.
    pub(crate) fn remove_older(&self, key: Key<'_>, version: i64) -> bool {
        self.remove_if(key, |row| row.version < version)
    }

    /// Drops all rows that `is_unwanted` selects. It runs under a lock, and must be quick.
    pub(crate) fn remove_all(&self, is_unwanted: impl Fn(&Row<'_>) -> bool) {
        (0..STRIPES).for_each(|stripe| self.remove_in(stripe, &is_unwanted, |_| ()));
    }

    /// Drops the rows in these ranges. `on_removal` gets each key, and must not use the table.
    pub(crate) fn remove_ranges(&self, ranges: &Ranges, mut on_removal: impl FnMut(Key<'_>)) {
        for stripe in (0..STRIPES).filter(|it| ranges.overlaps(&Ranges::of(points_of(*it)))) {
            self.remove_in(stripe, |row| ranges.contains(row.point), &mut on_removal);
        }
    }

    fn remove_in(
        &self,
        stripe: usize,
        is_unwanted: impl Fn(&Row<'_>) -> bool,
        mut on_removal: impl FnMut(Key<'_>),
    ) {
        // Another thread may tidy the stripe, which moves its rows, so the lock is held for all of them.
        let mut rows = self.stripe(stripe);
        for slot in 0..rows.end() {
            if let Some(row) = rows.row_in(slot).filter(&is_unwanted) {
                self.count_change(None, Some(&row));
                let (point, bytes) = (row.point, &KeyBytes::from(row.key().bytes));
                rows.remove(Key { point, bytes });
                on_removal(Key { point, bytes });
            }
        }
        drop(rows);
        self.tidy(stripe);
    }

    /// Gives back the memory of the rows that have been removed.
    pub(crate) fn tidy_all(&self) {
        (0..STRIPES).for_each(|stripe| self.tidy(stripe));
    }

    /// Drops the rows of one stripe that `keep` rejects, for a sweep that `began` at the given time. Returns the
    /// number of values dropped, or `None` if `may_drop` returned false and ended the sweep early.
    ///
    /// Pending writes are never dropped. If their primary dies, they may be all that is left of the write.
    ///
    /// `may_drop` is called whenever the stripe has been locked, so no entry can be added between its answer and
    /// a drop. Both `may_drop` and `keep` must be quick.
    pub(crate) fn retain(
        &self,
        stripe: usize,
        began: Instant,
        may_drop: impl Fn() -> bool,
        mut keep: impl FnMut(Key<'_>, Option<Deletion>) -> bool,
    ) -> Option<usize> {
        let mut dropped = 0;
        for (mut rows, slots) in self.runs_of_slots(stripe) {
            if !may_drop() {
                drop(rows);
                self.tidy(stripe);
                return None;
            }
            let (now, elapsed) = (self.stamp(), began.elapsed());
            for slot in slots {
                let Some(row) = rows.row_in(slot).filter(|row| row.is_committed()) else {
                    continue;
                };
                let tombstone = row.is_tombstone.then(|| Deletion {
                    deleted_at: written_at(row.version),
                    age: time_between(row.stamp, now).saturating_sub(elapsed),
                });
                if !keep(row.key(), tombstone) {
                    self.count_change(None, Some(&row));
                    dropped += usize::from(!row.is_tombstone);
                    let (point, bytes) = (row.point, &KeyBytes::from(row.key().bytes));
                    rows.remove(Key { point, bytes });
                }
            }
        }
        self.tidy(stripe);
        Some(dropped)
    }
}
