//! Stripes: the equal ranges of the ring into which every node divides its table, and by which scans advance.

use std::ops::RangeInclusive;

use super::placement::Key;

/// The number of stripes. It is high enough that threads rarely contend, and low enough that an empty table is
/// small. A table with 4,096 stripes was not measurably faster.
pub const STRIPES: usize = 256;

/// The position at which a scan of the table resumes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cursor {
    /// The stripe to scan next.
    pub stripe: usize,
    /// The last key scanned in that stripe, or `None` to start at its beginning.
    pub after: Option<Vec<u8>>,
}

impl Cursor {
    /// Returns a value that orders cursors: a cursor further along in the table compares as greater.
    pub fn place(&self) -> (usize, Option<Key<'_>>) {
        (self.stripe, self.after.as_deref().map(Key::new))
    }
}

/// Returns the stripe of a key, from 0 to [`STRIPES`] - 1.
pub fn stripe_of(key: Key<'_>) -> usize {
    stripe_at(key.point)
}

/// Returns the stripe that contains `point`.
pub fn stripe_at(point: u32) -> usize {
    (point >> 24) as usize
}

/// Returns the range of points that a stripe covers.
pub(crate) fn points_of(stripe: usize) -> RangeInclusive<u32> {
    let first = (stripe as u32) << 24;
    first..=first | 0x00ff_ffff
}
