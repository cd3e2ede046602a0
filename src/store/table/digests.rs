//! Digests with which two nodes find out which of their keys differ, without sending the keys.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Table;
use crate::store::placement::Key;

/// The number of buckets per stripe. A bucket is a range of points whose contents two nodes compare by digest.
pub const BUCKETS: usize = 256;

/// No further stripe is added to the digests once this many rows have been scanned. About as many small keys
/// fit into a page, so computing the digests takes no longer than building a page.
const DIGESTED_ROWS: usize = 8_192;

/// The digests of the buckets in some consecutive stripes. Two nodes compute the same digest for a bucket if
/// they have the same committed versions at the same points.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Digests {
    /// The stripe after the last one that the digests cover.
    pub end: usize,
    /// The digest of each bucket that is not empty, by the number that [`bucket_at`] returns.
    pub buckets: BTreeMap<usize, u64>,
}

impl Digests {
    /// Decodes the older form of digests, which lists every bucket of one stripe.
    pub fn of_stripe(stripe: usize, digests: &[u64]) -> Digests {
        Digests {
            end: stripe + 1,
            buckets: buckets_of(stripe).zip(digests.iter().copied()).collect(),
        }
    }

    /// Returns the digests of one stripe in the older form, in which an empty bucket has the digest 0.
    pub fn to_stripe(&self, stripe: usize) -> Vec<u64> {
        let digest = |bucket| self.buckets.get(&bucket).copied().unwrap_or(0);
        buckets_of(stripe).map(digest).collect()
    }

    /// Returns the buckets that have the same digest in `other`, in ascending order.
    pub fn matching(&self, other: &Digests) -> Vec<usize> {
        let mut same = Vec::new();
        for (bucket, digest) in &self.buckets {
            if other.buckets.get(bucket) == Some(digest) {
                same.push(*bucket);
            }
        }
        same
    }
}

impl Table {
    /// Returns the digests of the rows that `wanted` selects. They cover the first of `stripes`, and as many
    /// of the following ones as a bounded scan allows.
    pub fn digests(&self, stripes: Range<usize>, wanted: impl Fn(Key<'_>) -> bool) -> Digests {
        let (mut end, mut scanned) = (stripes.start, 0);
        let mut buckets: BTreeMap<usize, u64> = BTreeMap::new();
        while end < stripes.end && scanned < DIGESTED_ROWS {
            self.each_row(end, |row| {
                scanned += 1;
                if wanted(row.key()) {
                    let version = row.version ^ -i64::from(row.is_unfinished);
                    let digest = mix(version as u64 ^ mix(row.point.into()));
                    let sum = buckets.entry(bucket_at(row.point)).or_default();
                    *sum = sum.wrapping_add(digest);
                }
            });
            end += 1;
        }
        Digests { end, buckets }
    }
}

/// Returns the bucket that contains `point`, counted from the start of the table.
pub fn bucket_at(point: u32) -> usize {
    (point >> 16) as usize
}

/// Returns the numbers of the buckets in a stripe.
fn buckets_of(stripe: usize) -> Range<usize> {
    stripe * BUCKETS..(stripe + 1) * BUCKETS
}

/// Deterministically mixes the bits of a number, using the finalizer of SplitMix64.
fn mix(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}
