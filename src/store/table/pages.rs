//! Scans a table in pages, so that no single call takes long. Rebalancing, listing and expiry all use pages.

use std::ops::RangeInclusive;

use super::row::Row;
use super::{Cursor, Table};
use crate::store::placement::Key;
use crate::store::versions::Entry;

/// The maximum size of one page for another node or a client, in bytes.
pub(crate) const PAGE: usize = 1024 * 1024;

/// The page size while the sending node is busy with clients. Copying such a page takes about a millisecond.
pub(crate) const SMALL_PAGE: usize = 128 * 1024;

/// The maximum number of keys scanned for one page, which bounds the time that a page takes.
const SCAN_LIMIT: usize = 50_000;

/// The number of buckets per stripe. A bucket is a range of points whose contents two nodes compare by digest.
pub const BUCKETS: usize = 256;

/// A batch of entries from a table, and the position at which the next batch starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// Keys with their entries.
    pub entries: Vec<(Vec<u8>, Entry)>,
    /// The keys and versions of the entries that are still pending.
    pub unfinished: Vec<(Vec<u8>, i64)>,
    /// The buckets that were omitted because the pulling node already has the same contents.
    pub same: Vec<usize>,
    /// Where the next page starts, or `None` if this is the last page.
    pub next: Option<Cursor>,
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
        let select = |row: &Row<'_>| wanted(row.key()).then(|| row.size());
        self.page_by(cursor, max_bytes, end, may_be_wanted, select)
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
    ) -> Page {
        let mut page = Page::default();
        let (mut bytes, mut scanned) = (0, 0);
        page.next = self.walk(cursor, end, may_be_wanted, |row| {
            scanned += 1;
            if let Some(size) = select(row) {
                bytes += size;
                page.entries.push((row.key().bytes.into(), row.entry()));
                if !row.is_finished() {
                    page.unfinished.push((row.key().bytes.into(), row.version));
                }
            }
            bytes < max_bytes && scanned < SCAN_LIMIT
        });
        page
    }

    /// Returns, for each bucket of a stripe, a digest of the rows that `wanted` selects. Two nodes compute the
    /// same digest if they have the same committed versions at the same points.
    pub fn digests(&self, stripe: usize, wanted: impl Fn(Key<'_>) -> bool) -> Vec<u64> {
        let mut digests = vec![0_u64; BUCKETS];
        self.each_row(stripe, |row| {
            if wanted(row.key()) {
                let version = row.version ^ -i64::from(row.is_unfinished.get());
                let digest = mix(version as u64 ^ mix(row.point.into()));
                let sum = &mut digests[bucket_of(row.point)];
                *sum = sum.wrapping_add(digest);
            }
        });
        digests
    }

    /// Returns the keys and entries in one stripe that `wanted` selects.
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

/// Returns the bucket that contains `point`, counted within its stripe.
pub fn bucket_of(point: u32) -> usize {
    (point >> 16) as usize % BUCKETS
}

/// Deterministically mixes the bits of a number, using the finalizer of SplitMix64.
fn mix(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}
