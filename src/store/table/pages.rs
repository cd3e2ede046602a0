//! Scans a table in pages, so that no single call takes long. Rebalancing, listing and expiry all use pages.

use std::ops::RangeInclusive;

use super::row::Row;
use super::{BUCKETS, Table, bucket_at};
use crate::protocol::placement::Key;
use crate::protocol::stripes::{Cursor, STRIPES, stripe_of};
use crate::protocol::transactions::Intent;
use crate::protocol::versions::{Entry, Value};

/// The maximum number of keys scanned for one page, which bounds the time that a page takes.
pub(super) const SCAN_LIMIT: usize = 50_000;

/// Returns the number of rows after which a page of up to `max_keys` keys ends, even if it is not full. Keys of 32
/// hexadecimal digits are not hashed, so a replica can hold long runs of them for which it is not the primary.
pub(super) fn scan_limit(max_keys: usize) -> usize {
    max_keys.saturating_mul(16).clamp(4_096, SCAN_LIMIT)
}

/// A batch of entries from a table, and the position at which the next batch starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page<T = Entry> {
    /// Keys with their entries.
    pub entries: Vec<(Vec<u8>, T)>,
    /// The keys and versions of the entries that are still pending.
    pub pending: Vec<(Vec<u8>, i64)>,
    /// The buckets that were omitted because the pulling node already has the same contents, counted from the
    /// start of the table.
    pub same: Vec<usize>,
    /// Where the next page starts, or `None` if this is the last page.
    pub next: Option<Cursor>,
}

/// What a listing learns about an entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Listed {
    pub version: i64,
    pub value_len: usize,
    pub expires_at: Option<i64>,
    /// `None` for a tombstone, and if the listing has not counted the value towards the size of its page.
    pub value: Option<Value>,
    pub is_intent: bool,
}

impl Listed {
    /// Describes a row that adds `size` bytes to its page. The value is copied only if `size` covers it, or else a
    /// page of keys could take the memory of thousands of values.
    pub(super) fn of(row: &Row<'_>, size: usize) -> Listed {
        let is_counted = size >= row.value_len();
        Listed {
            version: row.version,
            value_len: row.value_len(),
            expires_at: row.expires_at(),
            value: if is_counted { row.entry().value } else { None },
            is_intent: Intent::within(row.value()).is_some(),
        }
    }

    pub fn has_expired(&self, unix_millis: i64) -> bool {
        self.expires_at.is_some_and(|time| time <= unix_millis)
    }
}

impl From<Entry> for Listed {
    fn from(entry: Entry) -> Listed {
        Listed {
            version: entry.version,
            value_len: entry.size(),
            expires_at: entry.expires_at(),
            is_intent: Intent::of(Some(&entry)).is_some(),
            value: entry.value,
        }
    }
}

impl<T> Page<T> {
    fn push(&mut self, row: &Row<'_>, entry: T) {
        self.entries.push((row.key().bytes.into(), entry));
        if !row.is_committed() {
            self.pending.push((row.key().bytes.into(), row.version));
        }
    }
}

impl Table {
    /// Returns a page of the entries that `wanted` selects, from `cursor` up to the stripe `end` (exclusive).
    /// It scans at least one row, and stops after `max_bytes` of entries or 50,000 rows. A stripe is skipped if
    /// `may_be_wanted` returns false for its range of points.
    pub fn page(
        &self,
        cursor: &Cursor,
        max_bytes: usize,
        end: usize,
        may_be_wanted: impl Fn(RangeInclusive<u32>) -> bool,
        wanted: impl Fn(Key<'_>) -> bool,
    ) -> Page {
        let end = end.min(STRIPES) * BUCKETS;
        self.page_until_bucket(cursor, max_bytes, end, may_be_wanted, wanted)
    }

    /// Like [`page`](Table::page), but `end` is a bucket. A cursor can only point behind a key, so a page that
    /// ends within a stripe also covers the first row after its end. Otherwise it might not advance at all.
    pub(crate) fn page_until_bucket(
        &self,
        cursor: &Cursor,
        max_bytes: usize,
        end: usize,
        may_be_wanted: impl Fn(RangeInclusive<u32>) -> bool,
        wanted: impl Fn(Key<'_>) -> bool,
    ) -> Page {
        let select = |row: &Row<'_>| wanted(row.key()).then(|| (row.size(), row.entry()));
        self.collect_page(cursor, max_bytes, end, may_be_wanted, select)
    }

    /// Like [`page`](Table::page), but `select` chooses the rows and returns how many bytes each one adds to
    /// the page. `select` must be quick, because it runs while a stripe is locked.
    pub(crate) fn page_by(
        &self,
        cursor: &Cursor,
        max_bytes: usize,
        end: usize,
        may_be_wanted: impl Fn(RangeInclusive<u32>) -> bool,
        select: impl Fn(&Row<'_>) -> Option<usize>,
    ) -> Page<Listed> {
        let end = end.min(STRIPES) * BUCKETS;
        let select = |row: &Row<'_>| select(row).map(|size| (size, Listed::of(row, size)));
        self.collect_page(cursor, max_bytes, end, may_be_wanted, select)
    }

    /// Like [`page_by`](Table::page_by), but starts with `first`, which need not be a key of the table, and selects up
    /// to `max_keys` rows. Instead of a cursor, it returns the first key that the page does not cover.
    pub(crate) fn page_from(
        &self,
        first: Key<'_>,
        (max_keys, max_bytes): (usize, usize),
        select: impl Fn(&Row<'_>) -> Option<usize>,
    ) -> (Page<Listed>, Option<Vec<u8>>) {
        let (mut page, mut next, mut bytes, mut scanned) = (Page::default(), None, 0, 0);
        let mut visit = |row: &Row<'_>| {
            if page.entries.len() == max_keys
                || bytes >= max_bytes
                || scanned == scan_limit(max_keys)
            {
                next = Some(row.key().bytes.to_vec());
                return false;
            }
            scanned += 1;
            if let Some(size) = select(row) {
                bytes += size;
                page.push(row, Listed::of(row, size));
            }
            true
        };
        // A cursor can only point behind a key, so the first row is visited here.
        let stripe = stripe_of(first);
        let after = self.stripe(stripe).by_point_from(first).next().map(|row| {
            visit(&row);
            row.key().bytes.to_vec()
        });
        let stripe = if after.is_some() { stripe } else { stripe + 1 };
        self.walk(&Cursor { stripe, after }, STRIPES, |_| true, visit);
        (page, next)
    }

    fn collect_page<T: Default>(
        &self,
        cursor: &Cursor,
        max_bytes: usize,
        end_bucket: usize,
        may_be_wanted: impl Fn(RangeInclusive<u32>) -> bool,
        select: impl Fn(&Row<'_>) -> Option<(usize, T)>,
    ) -> Page<T> {
        let mut page = Page::default();
        let end = end_bucket.div_ceil(BUCKETS);
        let (mut bytes, mut scanned) = (0, 0);
        page.next = self.walk(cursor, end, may_be_wanted, |row| {
            scanned += 1;
            if let Some((size, entry)) = select(row) {
                bytes += size;
                page.push(row, entry);
            }
            bytes < max_bytes && scanned < SCAN_LIMIT && bucket_at(row.point) < end_bucket
        });
        page
    }

    /// Returns the keys and entries in one stripe that `wanted` selects, in no particular order.
    pub fn rows_of(
        &self,
        stripe: usize,
        wanted: impl Fn(Key<'_>) -> bool,
    ) -> Vec<(Vec<u8>, Entry)> {
        let mut rows = Vec::new();
        self.each_row(stripe, |row| {
            if wanted(row.key()) {
                rows.push((row.key().bytes.to_vec(), row.entry()));
            }
        });
        rows
    }
}
