//! `Table`: the keys that one node holds, in memory, shared by threads.
//!
//! Keys are divided into stripes by the top bits of their points on the ring. Each stripe has
//! a lock, which is held for one look-up or for one bounded scan. Within a stripe, keys are
//! ordered by their points, then by their bytes, so a copy can resume after the last key it
//! received, whatever has changed meanwhile.
//!
//! A copy that a primary sends is *unfinished* at first: it must not be read before the write is
//! finished (`storage::unfinished_copies`).
//!
//! A key and its value are one allocation. With its share of the tree's nodes a small key
//! costs about 100 bytes beyond its own.

mod pages;
mod row;

use std::collections::BTreeSet;
use std::ops::{Bound, RangeInclusive};
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use self::row::estimated_size;
use crate::store::placement::Key;
use crate::store::versions::Entry;
use crate::sys::{Mutex, MutexGuard};

pub use self::pages::{BUCKETS, Page, bucket_of};
pub(crate) use self::pages::{PAGE, SMALL_PAGE};
pub(crate) use self::row::Row;
pub use self::row::Tombstone;

/// Stripes of a table: enough that threads rarely meet in one, few enough that an empty
/// table is small.
pub const STRIPES: usize = 256;

/// The most keys that are counted one by one.
pub(super) const COUNTED: usize = 50_000;

/// The points of each stripe that are looked at to estimate a larger number.
const PROBES: usize = 64;

/// The most keys scanned while one stripe is locked: about 50 µs.
const LOCKED_SCAN: usize = 512;

/// Where the copy of a table resumes: after this key of this stripe.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cursor {
    /// The stripe to scan next.
    pub stripe: usize,
    /// The last key scanned in it, if any.
    pub after: Option<Vec<u8>>,
}

impl Cursor {
    /// Larger for a later one.
    pub fn place(&self) -> (usize, Option<Key<'_>>) {
        (self.stripe, self.after.as_deref().map(Key::new))
    }
}

/// What a table has for a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The entry, which may be a tombstone.
    pub entry: Entry,
    /// It may be read: it is no copy of a write that is not finished.
    pub is_finished: bool,
}

/// What became of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// The table has it now.
    Kept,
    /// The table had it already, and this says whether it is finished.
    Known(bool),
    /// The table has this larger version.
    Older(i64),
}

/// The keys that one node holds. Methods may be called from any thread; none holds a lock for
/// more than a bounded scan of one stripe.
#[derive(Debug)]
pub struct Table {
    stripes: Vec<Mutex<Stripe>>,
    /// Keys with a value.
    keys: AtomicI64,
    tombstones: AtomicI64,
    /// Values that expire.
    expiring: AtomicI64,
    /// Estimated bytes of all keys, values and tombstones.
    bytes: AtomicI64,
}

type Stripe = BTreeSet<Row<'static>>;

impl Default for Table {
    fn default() -> Table {
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        Table {
            stripes,
            keys: AtomicI64::new(0),
            tombstones: AtomicI64::new(0),
            expiring: AtomicI64::new(0),
            bytes: AtomicI64::new(0),
        }
    }
}

impl Table {
    /// The entry of `key`, which may be a tombstone or unfinished.
    pub fn read(&self, key: Key<'_>) -> Option<Entry> {
        self.look_up(key).map(|held| held.entry)
    }

    /// What the table has for `key`.
    pub fn look_up(&self, key: Key<'_>) -> Option<Held> {
        find(&self.stripe(stripe_of(key)), key).map(|row| Held {
            entry: row.entry(),
            is_finished: !row.is_unfinished.get(),
        })
    }

    /// The version of the entry of `key`, which may be a tombstone.
    pub fn version(&self, key: Key<'_>) -> Option<i64> {
        find(&self.stripe(stripe_of(key)), key).map(|row| row.version)
    }

    /// Has a key at that point this version, and is the write of it finished?
    pub fn has_version(&self, point: u32, version: i64) -> bool {
        let stripe = self.stripe(stripe_at(point));
        let bytes = b"";
        let first = Row::wanted(Key { point, bytes });
        let mut rows = stripe.range(first..).take_while(|row| row.point == point);
        rows.any(|row| row.version == version && row.is_finished())
    }

    /// Keeps a finished `entry` unless the table has the same or a larger version. Returns whether
    /// it was kept. A key has at most 4 GiB.
    pub fn apply(&self, key: Key<'_>, entry: Entry) -> bool {
        let version = entry.version;
        let (applied, _) = self.apply_row(Row::new(key, entry));
        if applied == Applied::Known(false) {
            self.finish(key, version);
        }
        applied == Applied::Kept
    }

    /// Keeps a copy, which is unfinished, unless the table has the same or a larger version.
    pub fn apply_copy(&self, key: Key<'_>, entry: Entry) -> Applied {
        self.swap_in_copy(key, entry).0
    }

    /// [`apply_copy`](Table::apply_copy), with the version that the key had before, or 0.
    pub(crate) fn swap_in_copy(&self, key: Key<'_>, entry: Entry) -> (Applied, i64) {
        let row = Row::new(key, entry);
        row.is_unfinished.set(true);
        self.apply_row(row)
    }

    fn apply_row(&self, row: Row<'static>) -> (Applied, i64) {
        let mut stripe = self.stripe(stripe_at(row.point));
        let held = stripe.get(&row);
        let before = held.map_or(0, |held| held.version);
        match held {
            Some(_) if before > row.version => return (Applied::Older(before), before),
            Some(held) if before == row.version => {
                return (Applied::Known(held.is_finished()), before);
            }
            _ => self.add(&row, 1),
        }
        if let Some(replaced) = stripe.replace(row) {
            self.add(&replaced, -1);
        }
        (Applied::Kept, before)
    }

    /// The write of that version is finished: it may be read, if the table still has it.
    pub fn finish(&self, key: Key<'_>, version: i64) {
        let stripe = self.stripe(stripe_of(key));
        if let Some(row) = find(&stripe, key)
            && row.version == version
        {
            row.is_unfinished.set(false);
        }
    }

    /// How many bytes the table would grow by if `entry` were kept for `key`.
    pub fn growth(&self, key: Key<'_>, entry: &Entry) -> usize {
        let held = find(&self.stripe(stripe_of(key)), key).map_or(0, Row::size);
        estimated_size(key, entry).saturating_sub(held)
    }

    /// Visits the rows from `cursor` on and before the stripe `end`, in short parts, as long as
    /// `visit` returns true. Returns where to continue. Stripes for which `may_be_wanted` is false,
    /// by the points of their keys, are skipped. `visit` is called while the stripe is locked, and
    /// must be quick.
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
                goes_on = visit(row);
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

    /// Takes the rows of another table over, where they are newer.
    #[allow(clippy::mutable_key_type)]
    pub fn merge(&self, other: &Table) {
        for (own, other) in self.stripes.iter().zip(&other.stripes) {
            let rows = std::mem::take(&mut *other.lock());
            let mut own = own.lock();
            if own.is_empty() {
                rows.iter().for_each(|row| self.add(row, 1));
                *own = rows;
                continue;
            }
            drop(own);
            rows.into_iter().for_each(|row| {
                self.apply_row(row);
            });
        }
    }

    /// Visits the rows of a stripe, in short parts.
    fn each_row(&self, stripe: usize, mut visit: impl FnMut(&Row<'_>)) {
        let after = None;
        let visit = |row: &Row<'_>| {
            visit(row);
            true
        };
        self.walk(&Cursor { stripe, after }, stripe + 1, |_| true, visit);
    }

    /// Drops rows of one stripe that `keep` rejects. Returns how many values were dropped, or None if
    /// `may_drop` was false before the end.
    ///
    /// Copies that are not finished stay: if their coordinator dies, only they may be left of what
    /// it wrote.
    ///
    /// Tombstones become older by one if the sweep `counts_age`. `may_drop` is called while the
    /// stripe is locked, before each drop: no entry can be added between its answer and the drop.
    /// `may_drop` and `keep` must be quick.
    pub fn sweep(
        &self,
        stripe: usize,
        counts_age: bool,
        may_drop: impl Fn() -> bool,
        keep: impl Fn(Key<'_>, Option<Tombstone>) -> bool,
    ) -> Option<usize> {
        let mut rejected = Vec::new();
        self.each_row(stripe, |row| {
            row.age.set(row.age.get().saturating_add(counts_age.into()));
            if row.is_finished() && !keep(row.key(), row.tombstone()) {
                rejected.push(Row::new(row.key(), row.entry()));
            }
        });
        let mut dropped = 0;
        for row in rejected {
            let mut rows = self.stripe(stripe);
            if !may_drop() {
                return None;
            }
            let held = rows.get(&row).map(|held| held.version);
            if held == Some(row.version) && rows.remove(&row) {
                self.add(&row, -1);
                dropped += usize::from(!row.is_tombstone);
            }
        }
        Some(dropped)
    }

    /// How many keys with a value have a point that `wanted` selects. In a large table that is
    /// estimated, so that the question does not walk through all keys: those of a stripe are spread
    /// evenly over its points.
    pub fn count(&self, wanted: impl Fn(u32) -> bool) -> usize {
        let (keys, tombstones) = (self.keys(), self.tombstones());
        if keys <= COUNTED {
            let mut count = 0;
            for stripe in 0..STRIPES {
                self.each_row(stripe, |row| {
                    count += usize::from(!row.is_tombstone && wanted(row.key().point));
                });
            }
            return count;
        }
        let probes = (0..=u32::MAX).step_by(u32::MAX as usize / (STRIPES * PROBES) + 1);
        let wanted = probes.filter(|point| wanted(*point));
        let rows = wanted.map(|point| self.stripe(stripe_at(point)).len());
        rows.sum::<usize>() / PROBES * keys / (keys + tombstones)
    }

    /// Keys with a value.
    pub fn keys(&self) -> usize {
        self.keys.load(Relaxed).max(0) as usize
    }

    /// Deleted keys that are remembered.
    pub fn tombstones(&self) -> usize {
        self.tombstones.load(Relaxed).max(0) as usize
    }

    /// Has it values that expire?
    pub(super) fn has_expiring(&self) -> bool {
        self.expiring.load(Relaxed) > 0
    }

    /// The estimated bytes of the table.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed).max(0) as usize
    }

    /// Adds a row to the totals, or with the sign -1 subtracts it.
    fn add(&self, row: &Row<'_>, sign: i64) {
        self.bytes.fetch_add(sign * row.size() as i64, Relaxed);
        let count = if row.is_tombstone {
            &self.tombstones
        } else {
            &self.keys
        };
        count.fetch_add(sign, Relaxed);
        if row.expires_at().is_some() {
            self.expiring.fetch_add(sign, Relaxed);
        }
    }

    /// One stripe. Its lock guards its rows and is held for a bounded scan at most.
    fn stripe(&self, number: usize) -> MutexGuard<'_, Stripe> {
        self.stripes[number].lock()
    }
}

#[allow(clippy::mutable_key_type)] // Rows are ordered by their keys, which do not change.
fn find<'a>(rows: &'a BTreeSet<Row<'a>>, key: Key<'a>) -> Option<&'a Row<'a>> {
    rows.get(&Row::wanted(key))
}

/// The rows after that key, or all.
#[allow(clippy::mutable_key_type)]
fn rows_after<'a>(
    rows: &'a BTreeSet<Row<'a>>,
    key: Option<&'a [u8]>,
) -> impl Iterator<Item = &'a Row<'a>> {
    let after = key.map(|key| Row::wanted(Key::new(key)));
    let start = after.map_or(Bound::Unbounded, Bound::Excluded);
    rows.range((start, Bound::Unbounded))
}

/// The stripe of a key, from 0 to [`STRIPES`] - 1.
pub fn stripe_of(key: Key<'_>) -> usize {
    stripe_at(key.point)
}

/// The stripe of the keys at a point.
pub fn stripe_at(point: u32) -> usize {
    (point >> 24) as usize
}

/// The points of the keys of a stripe.
fn points_of(stripe: usize) -> RangeInclusive<u32> {
    let first = (stripe as u32) << 24;
    first..=first | 0x00ff_ffff
}

fn next_stripe(stripe: usize) -> Option<Cursor> {
    let after = None;
    let stripe = stripe + 1;
    (stripe < STRIPES).then_some(Cursor { stripe, after })
}

#[cfg(test)]
mod tests;
