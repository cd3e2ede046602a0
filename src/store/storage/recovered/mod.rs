//! `Recovered`: the entries that were in the data directory when this process started.
//!
//! The entries may be stale, so they serve no requests until the node *restores* them to its table (see `restart`).
//! Meanwhile the table fills with the cluster's entries, which may all be different. To keep a restart from taking
//! the memory of two tables, the recovered entries stay on disk, and only their `marks` are in memory. The marks
//! are enough to compute digests, and they tell a recovered row from a row that this process has written.
//!
//! The disk mirrors the table, so the rows of recovered entries can be overwritten. That loses nothing if the table
//! has the same or a newer entry. Any other recovered entry is *displaced* into memory first. This is rare, because
//! it takes a write that reached this disk but that the running cluster does not have.

mod marks;

use std::collections::BTreeSet;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use self::marks::{Mark, Marks};
use super::Storage;
use crate::base::parallel::parallel_map;
use crate::protocol::placement::Key;
use crate::protocol::stripes::{STRIPES, points_of, stripe_at, stripe_of};
use crate::protocol::transactions::{has_links, is_record};
use crate::protocol::versions::Entry;
use crate::store::durable::archive::{Archive, Inheritance};
use crate::store::durable::engine::{Engine, OnStored, READERS};
use crate::store::durable::row::{RowWrite, STORED_OVERHEAD, Stored};
use crate::store::table::{BUCKETS, Digests, Table, Usage, bucket_at};
use crate::sys::Mutex;

/// Shared between threads. The methods that return an `io::Result` read the disk, and fail if they cannot.
pub(crate) struct Recovered {
    pub archive: Arc<Archive>,
    inheritance: Inheritance,
    /// The marks of each stripe. No lock is held while the disk is read.
    marks: Vec<Mutex<Marks>>,
    displaced: Table,
    pub totals: Totals,
}

/// How much the data directory held at the start.
#[derive(Default)]
pub(crate) struct Totals {
    /// The number of keys with a value.
    pub keys: usize,
    /// The estimated size of the entries in a table.
    pub bytes: usize,
    /// The estimated size of the entries on disk.
    pub stored_bytes: usize,
}

/// The recovered entries that some digests stand for, in the order of their points.
#[derive(Default)]
pub(crate) struct Digested(Vec<Mark>);

impl Recovered {
    /// Reads all rows of `engine`, and passes each of them to `on_stored`.
    pub fn load(engine: &Arc<dyn Engine>, on_stored: &OnStored<'_>) -> io::Result<Recovered> {
        let stripes: Vec<Mutex<(Marks, Totals)>> = (0..STRIPES).map(|_| Mutex::default()).collect();
        let (archive, inheritance) = Archive::open(engine, &|stored| {
            let (key, entry) = (stored.key, &stored.entry);
            let usage = Usage::of(key, entry);
            let mut stripe = stripes[stripe_of(key)].lock();
            let (marks, totals) = &mut *stripe;
            marks.push(mark_of(key, entry));
            totals.keys += usize::from(!entry.is_tombstone() && !is_record(key.bytes));
            totals.bytes += usage.values + usage.tombstones;
            totals.stored_bytes += key.bytes.len() + entry.value_len() + STORED_OVERHEAD;
            drop(stripe);
            on_stored(stored);
        })?;
        let mut recovered = Recovered {
            archive,
            inheritance,
            marks: Vec::new(),
            displaced: Table::default(),
            totals: Totals::default(),
        };
        for (mut marks, totals) in stripes.into_iter().map(Mutex::into_inner) {
            marks.sort();
            recovered.marks.push(Mutex::new(marks));
            recovered.totals.keys += totals.keys;
            recovered.totals.bytes += totals.bytes;
            recovered.totals.stored_bytes += totals.stored_bytes;
        }
        Ok(recovered)
    }

    /// Copies the recovered entry of `key` into memory if it is newer than the entry in `table`. This must be called
    /// before the key's row is overwritten or removed.
    pub fn displace(&self, key: Key<'_>, table: &Table) -> io::Result<()> {
        let version = table.version(key).unwrap_or(0).saturating_add(1);
        if !self.may_have(key, version) {
            return Ok(());
        }
        let found = Mutex::new(None);
        self.archive.load_key(key, &|stored| {
            if stored.entry.version >= version && self.contains(key, &stored.entry) {
                *found.lock() = Some(stored.entry);
            }
        })?;
        if let Some(entry) = found.into_inner() {
            self.displaced.apply(key, self.with_contents(key, entry)?);
        }
        Ok(())
    }

    /// Attaches the contents of its large values to an entry that has been read from the disk.
    pub fn with_contents(&self, key: Key<'_>, entry: Entry) -> io::Result<Entry> {
        if !has_links(&entry) {
            return Ok(entry);
        }
        self.archive.attach(key, entry, &self.inheritance)
    }

    /// Returns the entries that `wanted` selects among some points of one stripe, without restoring them. A key can
    /// appear twice, and large values may lack their [contents](Recovered::with_contents).
    pub fn rows_in(
        &self,
        points: RangeInclusive<u32>,
        wanted: impl Fn(Key<'_>) -> bool + Sync,
    ) -> io::Result<Vec<(Vec<u8>, Entry)>> {
        let (stripe, rows) = (stripe_at(*points.start()), Mutex::new(Vec::new()));
        self.archive
            .load_range(points, &|Stored { key, entry, .. }| {
                if wanted(key) && self.contains(key, &entry) {
                    rows.lock().push((key.bytes.to_vec(), entry));
                }
            })?;
        let mut rows = rows.into_inner();
        rows.extend(self.displaced.rows_of(stripe, wanted));
        Ok(rows)
    }

    /// Returns the digests of the `wanted` points in what this node could supply itself: the committed entries of
    /// `table`, and the recovered entries at all other points. The digests start with the first of `buckets`. They
    /// add no further stripe after `max_rows` entries, and no further bucket after that many entries of one stripe.
    pub fn digests(
        &self,
        table: &Table,
        buckets: Range<usize>,
        max_rows: usize,
        wanted: impl Fn(u32) -> bool,
    ) -> (Digests, Digested) {
        let (mut digests, mut digested) = (Digests::ending_at(buckets.start), Vec::new());
        let mut scanned = 0;
        while digests.end < buckets.end && scanned < max_rows {
            let (first, stripe) = (digests.end, digests.end / BUCKETS);
            let mut end = buckets.end.min((stripe + 1) * BUCKETS);
            let marks = self.marks_in(first, &mut end, max_rows);
            let held = table.committed_versions(first, &mut end, max_rows);
            scanned += marks.len().max(held.len());
            for mark in marks {
                let is_held = held
                    .binary_search_by_key(&mark.point, |(point, _)| *point)
                    .is_ok();
                if bucket_at(mark.point) < end && !is_held && wanted(mark.point) {
                    digests.add(mark.point, mark.version);
                    digested.push(mark);
                }
            }
            for (point, version) in held {
                if wanted(point) {
                    digests.add(point, version);
                }
            }
            digests.end = end;
        }
        (digests, Digested(digested))
    }

    /// Returns the marks from the bucket `first` up to the bucket `end` of the same stripe. Lowers `end` so that no
    /// bucket starts after `max_rows` marks.
    fn marks_in(&self, first: usize, end: &mut usize, max_rows: usize) -> Vec<Mark> {
        let (point, version) = ((first as u32) << 16, i64::MIN);
        let mut marks = Vec::new();
        for mark in self.marks[first / BUCKETS]
            .lock()
            .iter_from(Mark { point, version })
        {
            if bucket_at(mark.point) >= *end {
                break;
            }
            marks.push(mark);
            if marks.len() == max_rows {
                *end = bucket_at(mark.point) + 1;
            }
        }
        marks
    }

    /// Restores the entries for which the digests of the buckets in `same` stood. Any other recovered entry in these
    /// buckets may be stale.
    pub fn restore_digested(
        &self,
        storage: &Storage,
        Digested(mut marks): Digested,
        same: &BTreeSet<usize>,
    ) -> io::Result<()> {
        // Mutation: `same.contains(&bucket_at(mark.point))` → `false` fails `compares_its_disk`.
        marks.retain(|mark| same.contains(&bucket_at(mark.point)));
        for marks in marks.chunk_by(|one, next| stripe_at(one.point) == stripe_at(next.point)) {
            let points = marks[0].point..=marks[marks.len() - 1].point;
            self.restore_in(storage, points, |key, entry| {
                marks.binary_search(&mark_of(key, entry)).is_ok()
            })?;
        }
        Ok(())
    }

    /// Restores the entries that `wanted` selects. Returns the number of entries that the table accepted.
    pub fn restore(
        &self,
        storage: &Storage,
        wanted: impl Fn(Key<'_>, &Entry) -> bool + Sync,
    ) -> io::Result<usize> {
        let counts = self.each_stripe(|stripe| {
            self.restore_in(storage, points_of(stripe), |key, entry| {
                wanted(key, entry) && self.contains(key, entry)
            })
        })?;
        Ok(counts.into_iter().sum())
    }

    /// Restores the rows that `wanted` selects among some points of one stripe.
    fn restore_in(
        &self,
        storage: &Storage,
        points: RangeInclusive<u32>,
        wanted: impl Fn(Key<'_>, &Entry) -> bool + Sync,
    ) -> io::Result<usize> {
        let (stripe, accepted) = (stripe_at(*points.start()), AtomicUsize::new(0));
        // The entries are on disk already, so they do not have to be written again.
        let restore = |key: Key<'_>, entry| {
            accepted.fetch_add(storage.table.apply(key, entry).into(), Relaxed)
        };
        let with_links = Mutex::new(Vec::new());
        self.archive
            .load_range(points.clone(), &|Stored { key, entry, .. }| {
                if !wanted(key, &entry) {
                    return;
                }
                if has_links(&entry) {
                    with_links.lock().push((key.bytes.to_vec(), entry));
                } else {
                    restore(key, entry);
                }
            })?;
        for (key, entry) in with_links.into_inner() {
            let key = Key::new(&key);
            // A write that is pending with the same version has its content, and only needs to be marked.
            let entry = match storage.table.read(key) {
                Some(held) if held.version > entry.version => continue,
                Some(held) if held.version == entry.version => held,
                _ => self.with_contents(key, entry)?,
            };
            entry
                .value
                .iter()
                .for_each(|value| storage.catalog.add_contents_of(value));
            restore(key, entry);
        }
        // The disk must be read first. An entry that is displaced in between would otherwise be missed in both places.
        for (key, entry) in self
            .displaced
            .rows_of(stripe, |key| points.contains(&key.point))
        {
            let key = Key::new(&key);
            if wanted(key, &entry) {
                let is_newer = storage.table.version(key) < Some(entry.version);
                accepted.fetch_add(is_newer.into(), Relaxed);
                entry
                    .value
                    .iter()
                    .for_each(|value| storage.catalog.add_contents_of(value));
                storage.keep(key, entry);
            }
        }
        Ok(accepted.into_inner())
    }

    /// Forgets the entries whose keys are in the table. Of the other entries, it forgets those that `may_remove`
    /// selects, and removes them from the disk. Returns the number of removed values.
    pub fn remove_unconfirmed(
        &self,
        storage: &Storage,
        may_remove: impl Fn(Key<'_>) -> bool + Sync,
    ) -> io::Result<usize> {
        let values = AtomicUsize::new(0);
        self.each_stripe(|stripe| {
            let (kept, removed) = (Mutex::new(Marks::default()), Mutex::new(Vec::new()));
            let sort_out = |key: Key<'_>, entry: &Entry| {
                if storage.table.version(key).is_some() || !self.contains(key, entry) {
                    return;
                }
                if may_remove(key) {
                    values.fetch_add(usize::from(!entry.is_tombstone()), Relaxed);
                    removed.lock().push(RowWrite::remove(key));
                } else {
                    kept.lock().push(mark_of(key, entry));
                }
            };
            // The disk's queue is filled afterwards, because the disk's thread may be waiting for this read.
            self.archive.load_range(points_of(stripe), &|stored| {
                sort_out(stored.key, &stored.entry)
            })?;
            for (key, entry) in self.displaced.rows_of(stripe, |_| true) {
                sort_out(Key::new(&key), &entry);
            }
            let mut kept = kept.into_inner();
            kept.sort();
            // The marks go before the rows, or the removals would displace the stale entries into memory.
            *self.marks[stripe].lock() = kept;
            // Mutation: `storage.disk().append(removed.into_inner())` → `Default::default()`
            // fails `network_has_forgotten`.
            storage.disk().append(removed.into_inner());
            Ok(())
        })?;
        Ok(values.into_inner())
    }

    /// Calls `read` for each stripe that has recovered entries, on several threads.
    fn each_stripe<T: Send>(
        &self,
        read: impl Fn(usize) -> io::Result<T> + Sync,
    ) -> io::Result<Vec<T>> {
        let has_marks = |stripe: &usize| !self.marks[*stripe].lock().is_empty();
        let stripes: Vec<usize> = (0..STRIPES).filter(has_marks).collect();
        let results = parallel_map(&stripes, READERS, |stripe| read(*stripe));
        if results.len() < stripes.len() {
            return Err(io::Error::other("a reader thread has panicked"));
        }
        results.into_iter().collect()
    }

    /// Returns true if some recovered entry at the point of `key` has at least this version.
    pub fn may_have(&self, key: Key<'_>, version: i64) -> bool {
        let (marks, point) = (self.marks[stripe_of(key)].lock(), key.point);
        let next = marks.iter_from(Mark { point, version }).next();
        next.is_some_and(|mark| mark.point == point)
    }

    fn contains(&self, key: Key<'_>, entry: &Entry) -> bool {
        self.marks[stripe_of(key)]
            .lock()
            .contains(mark_of(key, entry))
    }
}

fn mark_of(key: Key<'_>, entry: &Entry) -> Mark {
    let (point, version) = (key.point, entry.version);
    Mark { point, version }
}

#[cfg(test)]
mod tests;
