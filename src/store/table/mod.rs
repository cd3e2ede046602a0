//! `Table`: the in-memory map of the keys that one node holds. It is shared between threads.
//!
//! Keys are divided into stripes by the top bits of their position on the ring (their point). Each stripe has
//! a lock, which is held for one lookup or one bounded scan. Within a stripe, keys are ordered by point and
//! then by their bytes. A scan can therefore resume after its last key, however the table has changed since.
//!
//! A replicated write is *pending* when it arrives from the primary, and must not be read until it is
//! committed (see `storage::pending_writes`).
//!
//! A `stripe` has `rows`, a `point_index` and a `key_index`. Lookups and
//! `pages` use the first index, and `sorted` pages use the second. Its `census` counts its values. The rows and
//! the indexes are each packed into an `arena`, so that the memory of a table follows its size. `internal_rows`
//! tracks what transactions have stored, and `large_rows` tracks the large values.

mod arena;
mod block;
mod census;
mod chunk;
mod digests;
mod internal_rows;
mod key_index;
mod large_rows;
mod pages;
mod point_index;
mod prefetch;
mod recency;
mod row;
mod rows;
mod sorted;
mod stripe;
mod sweep;
mod writer;

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32};
use std::time::Duration;

use self::internal_rows::InternalRows;
use self::large_rows::LargeRows;
use self::recency::Stamp;
pub(crate) use self::row::OVERHEAD;
use self::rows::Slot;
use self::stripe::Stripe;
use crate::protocol::databases::DATABASES;
use crate::protocol::limits::COUNTED;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::stripes::points_of;
use crate::protocol::versions::{Entry, written_at};
use crate::sys::{Instant, Mutex, MutexGuard, Recycled};

pub(crate) use self::census::Count;
pub(crate) use self::digests::DIGESTED_ROWS;
pub use self::digests::{BUCKETS, Digests, bucket_at};
pub(crate) use self::pages::Listed;
pub use self::pages::Page;
pub(crate) use self::row::{Row, Usage};
pub(crate) use self::sorted::{SortedPage, Span};
pub(crate) use self::sweep::Deletion;
pub(crate) use self::writer::TableWriter;
pub use crate::protocol::stripes::{Cursor, STRIPES, stripe_at, stripe_of};

/// The number of points sampled per stripe to estimate a count.
const PROBES: usize = 64;

/// The maximum number of keys scanned while a stripe is locked.
const LOCKED_SCAN: usize = 512;

/// A write can afford to wait for the expiry of values that live no longer than this.
pub(crate) const BRIEF_LIFE: Duration = Duration::from_secs(4);

/// A key's entry in the table, and whether it is committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The entry, which may be a tombstone.
    pub entry: Entry,
    /// True if the write is committed, so that the entry may be read.
    pub is_committed: bool,
}

/// The result of applying a replicated write to the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// The table stored the entry.
    Kept,
    /// The table already had this version. The flag is true if it is committed.
    Known(bool),
    /// The entry was ignored, because the table has this higher version.
    Older(i64),
}

/// The keys that one node holds. Methods may be called from any thread, and none of them holds a lock for
/// longer than a bounded scan of one stripe.
#[derive(Debug)]
pub struct Table {
    stripes: Vec<Mutex<Stripe>>,
    /// The number of keys with a value.
    keys: AtomicI64,
    tombstones: AtomicI64,
    /// The number of values that have an expiry time.
    expiring: AtomicI64,
    /// The estimated memory of the keys with a value, including their values.
    value_bytes: AtomicI64,
    /// The part of `value_bytes` that was written to expire within [`BRIEF_LIFE`].
    brief_bytes: AtomicI64,
    tombstone_bytes: AtomicI64,
    pub(crate) internal: InternalRows,
    pub(crate) large: LargeRows,
    /// The instant from which the time stamps of the rows count.
    created: Instant,
    /// True if a lookup renews the time stamp of a value.
    tracks_reads: AtomicBool,
    /// Otherwise a lookup sets this stamp, unless it is 0.
    coarse_stamp: AtomicU32,
}

impl Default for Table {
    fn default() -> Table {
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        Table {
            stripes,
            keys: AtomicI64::new(0),
            tombstones: AtomicI64::new(0),
            expiring: AtomicI64::new(0),
            value_bytes: AtomicI64::new(0),
            brief_bytes: AtomicI64::new(0),
            tombstone_bytes: AtomicI64::new(0),
            internal: InternalRows::default(),
            large: LargeRows::default(),
            created: Instant::now(),
            tracks_reads: AtomicBool::new(false),
            coarse_stamp: AtomicU32::new(0),
        }
    }
}

impl Table {
    /// Returns the entry for `key`, which may be a tombstone or a pending write.
    pub fn read(&self, key: Key<'_>) -> Option<Entry> {
        self.look_up(key).map(|held| held.entry)
    }

    /// Works like [`read`](Table::read), but does not count as a use of the key.
    pub(crate) fn peek(&self, key: Key<'_>) -> Option<Entry> {
        self.stripe(stripe_of(key)).find(key).map(|row| row.entry())
    }

    /// Returns the entry for `key`, and whether it is committed.
    pub fn look_up(&self, key: Key<'_>) -> Option<Held> {
        self.look_up_with(key, |row| row.entry())
    }

    /// Works like [`look_up`](Table::look_up), but `copy` makes the entry. It runs under a lock, and must be quick.
    pub(crate) fn look_up_with(
        &self,
        key: Key<'_>,
        copy: impl FnOnce(&Row<'_>) -> Entry,
    ) -> Option<Held> {
        self.inspect(key, |row| {
            row.map(|row| Held {
                entry: copy(row),
                is_committed: row.is_committed(),
            })
        })
    }

    /// Lends the row of `key` to `inspect`. It runs under a lock, and must be quick.
    pub(crate) fn inspect<T>(
        &self,
        key: Key<'_>,
        inspect: impl FnOnce(Option<&Row<'_>>) -> T,
    ) -> T {
        let mut stripe = self.stripe(stripe_of(key));
        let row = match self.stamp_for_read() {
            Some(stamp) => stripe.find_and_restamp(key, stamp),
            None => stripe.find(key),
        };
        inspect(row.as_ref())
    }

    fn stamp_for_read(&self) -> Option<Stamp> {
        if self.tracks_reads.load(Relaxed) {
            return Some(self.stamp());
        }
        Some(self.coarse_stamp.load(Relaxed)).filter(|stamp| *stamp != 0)
    }

    /// Returns the version of the entry for `key`, which may be a tombstone.
    pub fn version(&self, key: Key<'_>) -> Option<i64> {
        self.stripe(stripe_of(key)).find(key).map(|row| row.version)
    }

    /// Returns the version of the value of `key`, or 0 if it has none.
    pub(crate) fn version_of_value(&self, key: Key<'_>) -> i64 {
        let stripe = self.stripe(stripe_of(key));
        let value = stripe.find(key).filter(|row| !row.is_tombstone);
        value.map_or(0, |row| row.version)
    }

    /// Returns true if some key at `point` has a committed entry with `version`.
    pub fn has_version(&self, point: u32, version: i64) -> bool {
        let stripe = self.stripe(stripe_at(point));
        let bytes = b"";
        let rows = stripe.by_point_from(Key { point, bytes });
        rows.take_while(|row| row.point == point)
            .any(|row| row.version == version && row.is_committed())
    }

    /// Stores `entry` as committed, unless the table has the same or a higher version. Returns true if it was
    /// stored. A pending entry with the same version becomes committed. The key must be shorter than 4 GiB.
    pub fn apply(&self, key: Key<'_>, entry: Entry) -> bool {
        self.writer().apply(key, &entry)
    }

    /// Stores a replicated write as pending, unless the table has the same or a higher version.
    #[cfg(test)]
    pub fn apply_replicated(&self, key: Key<'_>, entry: Entry) -> Applied {
        self.writer().swap_in_replicated(key, &entry).0
    }

    /// Returns the means to store the entries of one batch.
    pub(crate) fn writer(&self) -> TableWriter<'_> {
        TableWriter::new(self)
    }

    /// Marks the write with `version` as committed, if it is still the key's entry.
    pub fn mark_committed(&self, key: Key<'_>, version: i64) {
        self.stripe(stripe_of(key)).mark_committed(key, version);
    }

    /// Returns the memory that the entry for `key` takes.
    pub(crate) fn usage_of(&self, key: Key<'_>) -> Usage {
        let stripe = self.stripe(stripe_of(key));
        stripe
            .find(key)
            .map_or_else(Usage::default, |row| row.usage())
    }

    /// Visits the rows from `cursor` up to the stripe `end` (exclusive), until `visit` returns false. Returns
    /// the cursor at which to resume. A stripe is skipped if `may_be_wanted` returns false for its range of
    /// points. `visit` must be quick, because it runs while the stripe is locked.
    fn walk(
        &self,
        cursor: &Cursor,
        end: usize,
        may_be_wanted: impl Fn(RangeInclusive<u32>) -> bool,
        mut visit: impl FnMut(&Row<'_>) -> bool,
    ) -> Option<Cursor> {
        let mut next = Some(cursor.clone());
        let mut goes_on = true;
        while let Some(at) = next.take_if(|at| at.stripe < end && goes_on) {
            if at.after.is_none() && !may_be_wanted(points_of(at.stripe)) {
                next = next_stripe(at.stripe);
                continue;
            }
            let stripe = self.stripe(at.stripe);
            let mut last = None;
            for row in rows_after(&stripe, at.after.as_deref()).take(LOCKED_SCAN) {
                last = Some(row);
                goes_on = visit(&row);
                if !goes_on {
                    break;
                }
            }
            next = match last {
                Some(row) => Some(Cursor {
                    stripe: at.stripe,
                    after: Some(row.key().bytes.into()),
                }),
                None => next_stripe(at.stripe),
            };
        }
        next
    }

    /// Gives back the memory of the rows that have been removed from a stripe, releasing the lock at short intervals.
    fn tidy(&self, stripe: usize) {
        while self.stripe(stripe).tidy() {}
        Recycled::release_spare();
    }

    /// Visits all rows of a stripe in no particular order, releasing the lock at short intervals.
    pub(crate) fn each_row(&self, stripe: usize, mut visit: impl FnMut(&Row<'_>)) {
        for (rows, slots) in self.runs_of_slots(stripe) {
            slots
                .filter_map(|slot| rows.row_in(slot))
                .for_each(|row| visit(&row));
        }
    }

    /// Locks a stripe once for each short run of its slots. This reads memory sequentially, unlike a walk by point.
    /// A key that stays in the table is in exactly one run, unless another thread tidies the stripe meanwhile.
    fn runs_of_slots(
        &self,
        stripe: usize,
    ) -> impl Iterator<Item = (MutexGuard<'_, Stripe>, Range<Slot>)> {
        (0..Slot::MAX).step_by(LOCKED_SCAN).map_while(move |first| {
            let rows = self.stripe(stripe);
            let end = rows.end().min(first.saturating_add(LOCKED_SCAN as Slot));
            (first < end).then_some((rows, first..end))
        })
    }

    /// Counts the keys that have a value and whose point `wanted` selects. To avoid scanning a large table, the
    /// count is then estimated, on the assumption that keys are spread evenly over the points of a stripe.
    pub fn count(&self, wanted: impl Fn(u32) -> bool) -> usize {
        let (keys, tombstones) = (self.keys(), self.tombstones());
        if keys <= COUNTED {
            let mut count = 0;
            for stripe in 0..STRIPES {
                self.each_row(stripe, |row| {
                    count += usize::from(row.counts_as_key() && wanted(row.key().point));
                });
            }
            return count;
        }
        let probes = (0..=u32::MAX).step_by(u32::MAX as usize / (STRIPES * PROBES) + 1);
        let wanted = probes.filter(|point| wanted(*point));
        let rows = wanted.map(|point| self.stripe(stripe_at(point)).len());
        // The product would overflow a `usize` of 32 bits.
        let rows = (rows.sum::<usize>() / PROBES) as u64;
        (rows * keys as u64 / (keys + tombstones) as u64) as usize
    }

    /// Returns the exact counts of the values that have this primary, by database.
    pub(crate) fn census(
        &self,
        placement: &Arc<Placement>,
        primary: &ProcessId,
    ) -> [Count; DATABASES] {
        let mut totals = [Count::default(); DATABASES];
        for number in 0..STRIPES {
            for (total, count) in totals
                .iter_mut()
                .zip(self.stripe(number).counts(placement, primary))
            {
                total.add(*count);
            }
        }
        totals
    }

    /// Returns the number of keys with a value.
    pub fn keys(&self) -> usize {
        self.keys.load(Relaxed).max(0) as usize
    }

    /// Returns the number of tombstones.
    pub fn tombstones(&self) -> usize {
        self.tombstones.load(Relaxed).max(0) as usize
    }

    /// Returns true if any value has an expiry time.
    pub(super) fn has_expiring(&self) -> bool {
        self.expiring.load(Relaxed) > 0
    }

    /// Returns the memory of the values that were written to expire within [`BRIEF_LIFE`].
    pub(crate) fn brief_bytes(&self) -> usize {
        self.brief_bytes.load(Relaxed).max(0) as usize
    }

    /// Returns the estimated size of the table in bytes.
    pub fn bytes(&self) -> usize {
        let usage = self.usage();
        usage.values + usage.tombstones
    }

    /// Returns the memory that the values and the tombstones take.
    pub(crate) fn usage(&self) -> Usage {
        Usage {
            values: self.value_bytes.load(Relaxed).max(0) as usize + self.internal.counted_bytes(),
            tombstones: self.tombstone_bytes.load(Relaxed).max(0) as usize,
        }
    }

    /// Returns the size of all keys and values if each row takes another `overhead` bytes. Large values count only with
    /// their links.
    pub(crate) fn bytes_with(&self, overhead: usize) -> usize {
        let rows = self.keys() + self.tombstones();
        (self.bytes() + rows * overhead).saturating_sub(rows * OVERHEAD + self.large.memory())
    }

    /// Changes the totals for a row that is added, for a row that is removed, or for one that replaces another.
    fn count_change(&self, added: Option<&Row<'_>>, removed: Option<&Row<'_>>) {
        let totals = [
            &self.keys,
            &self.value_bytes,
            &self.tombstones,
            &self.tombstone_bytes,
            &self.expiring,
            &self.brief_bytes,
        ];
        let share = |row: &Row<'_>| {
            let (keys, size) = (row.counts_as_key().into(), row.size() as i64);
            let brief_until = written_at(row.version) + BRIEF_LIFE.as_millis() as i64;
            match row.expires_at() {
                _ if row.is_tombstone => [0, 0, 1, size, 0, 0],
                _ if row.is_receipt() => [0, 0, 0, 0, 1, 0],
                Some(time) if time <= brief_until => [keys, size, 0, 0, 1, size],
                Some(_) => [keys, size, 0, 0, 1, 0],
                None => [keys, size, 0, 0, 0, 0],
            }
        };
        self.internal.count_change(added, removed);
        self.large.count_change(added, removed);
        let (added, removed) = (added.map_or([0; 6], share), removed.map_or([0; 6], share));
        for (nth, total) in totals.into_iter().enumerate() {
            // Most writes replace a similar value, and all threads share these counters.
            if added[nth] != removed[nth] {
                total.fetch_add(added[nth] - removed[nth], Relaxed);
            }
        }
    }

    fn stamp(&self) -> Stamp {
        self.created.elapsed().as_millis() as Stamp
    }

    /// Locks one stripe. The lock guards the stripe's rows, and is held for at most a bounded scan.
    fn stripe(&self, number: usize) -> MutexGuard<'_, Stripe> {
        self.stripes[number].lock()
    }
}

/// Returns the rows after `key` in the order of their points, or all rows if `key` is `None`.
fn rows_after<'a>(rows: &'a Stripe, key: Option<&'a [u8]>) -> impl Iterator<Item = Row<'a>> {
    let (point, bytes) = (0, b"");
    let first = key.map_or(Key { point, bytes }, Key::new);
    rows.by_point_from(first)
        .skip_while(move |row| Some(row.key().bytes) == key)
}

fn next_stripe(stripe: usize) -> Option<Cursor> {
    let after = None;
    let stripe = stripe + 1;
    (stripe < STRIPES).then_some(Cursor { stripe, after })
}

#[cfg(test)]
mod tests;
