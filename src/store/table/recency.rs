//! Time stamps: when each row was last used. They give tombstones their age, and tell a cache what to evict.
//!
//! A row is stamped when the table stores it. In a table that tracks reads, a value is also stamped when it is
//! looked up. Stamps are neither replicated nor saved.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{LOCKED_SCAN, Row, Table};
use crate::protocol::placement::KeyBytes;

/// The milliseconds since a table was created. The number wraps after 49 days, which can only make a row seem
/// younger than it is.
pub(super) type Stamp = u32;

/// Returns the time from a row's stamp to `now`, which must have been taken while the row's stripe was locked.
pub(super) fn time_between(stamp: Stamp, now: Stamp) -> Duration {
    Duration::from_millis(now.wrapping_sub(stamp).into())
}

impl Table {
    pub(super) fn stamp(&self) -> Stamp {
        self.created.elapsed().as_millis() as Stamp
    }

    /// Lets every later lookup of a value count as a use.
    pub fn track_reads(&self) {
        self.tracks_reads.store(true, Relaxed);
    }

    /// Visits the values of one stripe whose keys start with `prefix`, each with the time since its last use.
    /// `visit` must be quick, because it runs while the stripe is locked.
    pub(crate) fn each_value(
        &self,
        stripe: usize,
        prefix: &[u8],
        mut visit: impl FnMut(&Row<'_>, Duration),
    ) {
        let mut next = Some(KeyBytes::from_slice(prefix));
        while let Some(first) = next {
            let (stripe, now) = (self.stripe(stripe), self.stamp());
            let rows = stripe.by_key_from(&first);
            let mut rows = rows
                .take_while(|row| row.key().bytes.starts_with(prefix))
                .fuse();
            for row in rows.by_ref().take(LOCKED_SCAN) {
                if !row.is_tombstone {
                    visit(&row, time_between(row.stamp, now));
                }
            }
            next = rows.next().map(|row| KeyBytes::from_slice(row.key().bytes));
        }
    }
}
