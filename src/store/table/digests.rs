//! Digests with which two nodes find out which of their keys differ, without sending the keys.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{LOCKED_SCAN, Row, Table};
use crate::protocol::placement::Key;
use crate::protocol::stripes::Cursor;

/// The number of buckets per stripe. A bucket is a range of points whose contents two nodes compare by digest.
pub const BUCKETS: usize = 256;

/// The digests end with the stripe in which this many rows are reached, or within a larger stripe. About as many
/// small keys fit into a page, so computing the digests takes about as long as building a page.
pub(crate) const DIGESTED_ROWS: usize = 8_192;

/// The digests of some consecutive buckets. Two nodes compute the same digest for a bucket if
/// they have the same committed versions at the same points.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Digests {
    /// The bucket after the last one that the digests cover.
    pub end: usize,
    /// The digest of each bucket that is not empty, by the number that [`bucket_at`] returns.
    pub buckets: BTreeMap<usize, u64>,
}

impl Digests {
    pub(crate) fn ending_at(end: usize) -> Digests {
        let buckets = BTreeMap::new();
        Digests { end, buckets }
    }

    /// Adds an entry to the digest of its bucket.
    pub(crate) fn add(&mut self, point: u32, version: i64) {
        let sum = self.buckets.entry(bucket_at(point)).or_default();
        *sum = sum.wrapping_add(mix(version as u64 ^ mix(point.into())));
    }

    /// Returns the buckets that have the same digest in `other`, in ascending order.
    pub fn matching(&self, other: &Digests) -> Vec<usize> {
        let mut same = Vec::new();
        for (bucket, digest) in &self.buckets {
            // Mutation: `other.buckets.get(bucket) == Some(digest)` → `true` fails `compares_its_disk`.
            if other.buckets.get(bucket) == Some(digest) {
                same.push(*bucket);
            }
        }
        same
    }
}

impl Table {
    /// Returns the digests of the rows that `wanted` selects. They cover the first of `buckets`, and as many
    /// of the following ones as a bounded scan allows.
    pub fn digests(&self, buckets: Range<usize>, wanted: impl Fn(Key<'_>) -> bool) -> Digests {
        self.digests_within(buckets, DIGESTED_ROWS, wanted)
    }

    /// Adds no further stripe after `max_rows` rows, and no further bucket after that many rows of one stripe.
    pub(crate) fn digests_within(
        &self,
        range: Range<usize>,
        max_rows: usize,
        wanted: impl Fn(Key<'_>) -> bool,
    ) -> Digests {
        let (mut end, mut scanned) = (range.start, 0);
        let mut digests = Digests::ending_at(end);
        while end < range.end && scanned < max_rows {
            let (first, mut in_stripe, mut previous) = (end, 0, end);
            end = range.end.min(buckets_of(first / BUCKETS).end);
            self.each_row_in(first..end, |row| {
                let bucket = bucket_at(row.point);
                // A digest must cover its whole bucket, because a match omits the whole bucket.
                if in_stripe >= max_rows && bucket != previous {
                    end = bucket;
                    return false;
                }
                (in_stripe, previous) = (in_stripe + 1, bucket);
                if wanted(row.key()) {
                    digests.add(row.point, row.version ^ -i64::from(row.is_pending));
                }
                true
            });
            scanned += in_stripe;
        }
        Digests { end, ..digests }
    }

    /// Returns the points and versions of the committed rows from the bucket `first` up to the bucket `end` of the
    /// same stripe, ordered by point. Lowers `end` so that no bucket starts after `max_rows` such rows.
    pub(crate) fn committed_versions(
        &self,
        first: usize,
        end: &mut usize,
        max_rows: usize,
    ) -> Vec<(u32, i64)> {
        let mut versions = Vec::new();
        self.each_row_in(first..*end, |row| {
            if bucket_at(row.point) >= *end {
                return false;
            }
            if row.is_committed() {
                versions.push((row.point, row.version));
            }
            if versions.len() == max_rows {
                *end = bucket_at(row.point) + 1;
            }
            true
        });
        versions
    }

    /// Visits the rows in some buckets of one stripe in the order of their points, until `visit` returns false.
    /// Releases the lock at short intervals.
    fn each_row_in(&self, buckets: Range<usize>, mut visit: impl FnMut(&Row<'_>) -> bool) {
        let mut next = Some(((buckets.start as u32) << 16, Vec::new()));
        while let Some((point, ref bytes)) = next.take() {
            let stripe = self.stripe(buckets.start / BUCKETS);
            for (nth, row) in stripe.by_point_from(Key { point, bytes }).enumerate() {
                if nth == LOCKED_SCAN {
                    next = Some((row.point, row.key().bytes.to_vec()));
                    break;
                }
                if bucket_at(row.point) >= buckets.end || !visit(&row) {
                    return;
                }
            }
        }
    }
}

impl Cursor {
    /// Returns the bucket in which a scan from this cursor starts.
    pub(crate) fn bucket(&self) -> usize {
        let Range { start, end } = buckets_of(self.stripe);
        let after = self.after.as_deref().map(Key::new);
        // The cursor may come from another node, so its key need not be in its stripe.
        after.map_or(start, |key| bucket_at(key.point).clamp(start, end - 1))
    }
}

/// Returns the bucket that contains `point`, counted from the start of the table.
pub fn bucket_at(point: u32) -> usize {
    (point >> 16) as usize
}

/// Returns the numbers of the buckets in a stripe.
pub(super) fn buckets_of(stripe: usize) -> Range<usize> {
    stripe * BUCKETS..(stripe + 1) * BUCKETS
}

/// Deterministically mixes the bits of a number, using the finalizer of SplitMix64.
fn mix(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}
