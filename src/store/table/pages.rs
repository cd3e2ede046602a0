//! Pages: the one way through a table for calls that must not take long. Moves, listings and expiry use it.

use std::ops::RangeInclusive;

use super::row::Row;
use super::{Cursor, Table};
use crate::store::placement::Key;
use crate::store::versions::Entry;

/// The most bytes of one page for another node or a client.
pub(crate) const PAGE: usize = 1024 * 1024;

/// The same while clients keep the source busy: copying it takes about a millisecond.
pub(crate) const SMALL_PAGE: usize = 128 * 1024;

/// The most keys scanned for such a page, so that it does not take long.
const SCAN_LIMIT: usize = 50_000;

/// The parts of a stripe, by points, that two nodes compare.
pub const BUCKETS: usize = 256;

/// Some entries of a table, and where to continue.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// Keys with their entries.
    pub entries: Vec<(Vec<u8>, Entry)>,
    /// The keys and versions of those that are not finished.
    pub unfinished: Vec<(Vec<u8>, i64)>,
    /// Buckets of the stripe without entries here, because the puller has the same.
    pub same: Vec<usize>,
    /// Where the next page starts. None after the last one.
    pub next: Option<Cursor>,
}

impl Table {
    /// The entries that `wanted` selects, from `cursor` on and before the stripe `end`: at least one
    /// row is scanned, then as many as `max_bytes` of entries and 50,000 rows allow. Stripes for
    /// which `may_be_wanted` is false, by the points of their keys, are skipped.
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

    /// A [`page`](Table::page) of the rows for which `select` returns the bytes that they add to it.
    /// `select` is called while a stripe is locked, and must be quick.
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

    /// For each bucket of a stripe, a digest of the rows in it that `wanted` selects. Those of two
    /// nodes are equal if they have the same finished versions of the same points.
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

    /// The keys and entries of one stripe that `wanted` selects.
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

/// The bucket of its stripe of the keys at a point.
pub fn bucket_of(point: u32) -> usize {
    (point >> 16) as usize % BUCKETS
}

/// Spreads a number over all bits, always in the same way: the finalizer of SplitMix64.
fn mix(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}
