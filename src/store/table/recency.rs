//! Time stamps: when each row was last used. They give tombstones their age, and tell a cache what to evict.
//!
//! A row is stamped when the table stores it. In a table that tracks reads, a value is also stamped when it is
//! looked up. Stamps are neither replicated nor saved.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{LOCKED_SCAN, Row, Table};
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::stripes::stripe_of;

/// The milliseconds since a table was created. The number wraps after 49 days, which can only make a row seem
/// younger than it is.
pub(super) type Stamp = u32;

/// Returns the time from a row's stamp to `now`, which must have been taken while the row's stripe was locked.
pub(super) fn time_between(stamp: Stamp, now: Stamp) -> Duration {
    Duration::from_millis(now.wrapping_sub(stamp).into())
}

impl Table {
    /// Lets every later lookup of a value count as a use.
    pub fn track_reads(&self) {
        self.tracks_reads.store(true, Relaxed);
    }

    /// Lets later lookups count as uses at this moment. Calling this regularly tracks reads roughly, and spares each of
    /// them a look at the clock.
    pub(crate) fn tick(&self) {
        self.coarse_stamp.store(self.stamp(), Relaxed);
    }

    /// Returns the time since the value of `key` was last used, if there is a value at the cluster time `now`.
    pub(crate) fn idle_time(&self, key: Key<'_>, now: i64) -> Option<Duration> {
        let stripe = self.stripe(stripe_of(key));
        let row = stripe.find(key)?;
        let has_value = !row.is_tombstone && row.expires_at().is_none_or(|time| now < time);
        has_value.then(|| time_between(row.stamp, self.stamp()))
    }

    /// Returns the time since the present value of `key` was last looked up, if it has been. Storing the value does not
    /// count, because all keys would then seem to be in use after a rebalance.
    pub(crate) fn time_since_read(&self, key: Key<'_>) -> Option<Duration> {
        let stripe = self.stripe(stripe_of(key));
        let row = stripe.find(key).filter(|row| row.was_read)?;
        Some(time_between(row.stamp, self.stamp()))
    }

    /// Visits the values of one stripe in the order of their keys, from `first` on, each with the time since its last
    /// use. If `visit` returns false, this stops and returns the key. `visit` must be quick, because it runs while
    /// the stripe is locked. Committed tombstones cost no time.
    pub(crate) fn visit_values(
        &self,
        stripe: usize,
        first: &[u8],
        mut visit: impl FnMut(&Row<'_>, Duration) -> bool,
    ) -> Option<KeyBytes> {
        let mut next = KeyBytes::from(first);
        loop {
            let (stripe, now, first) = (self.stripe(stripe), self.stamp(), next);
            let mut rows = stripe.by_key_from(&first).fuse();
            for row in rows.by_ref().take(LOCKED_SCAN) {
                if !row.is_tombstone && !visit(&row, time_between(row.stamp, now)) {
                    return Some(row.key().bytes.into());
                }
            }
            next = rows.next()?.key().bytes.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::versions::{Entry, Value};

    #[test]
    fn a_value_counts_as_read_only_after_a_lookup() {
        let (table, key) = (Table::default(), Key::new(b"key"));
        table.track_reads();
        for version in 1..3 {
            let value = Some(Value::of(key.bytes, b"value"));
            table.apply(key, Entry { version, value });
            assert_eq!(table.time_since_read(key), None);
            table.look_up(key);
            assert!(table.time_since_read(key).is_some());
        }
    }
}
