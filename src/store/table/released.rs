//! The released methods of the table that a node does not use. They keep old programs working.

use std::collections::BTreeMap;
use std::mem;

use super::digests::buckets_of;
use super::{Deletion, Digests, Table};
use crate::protocol::placement::Key;
use crate::protocol::versions::written_at;
use crate::sys::Instant;

/// For each stripe, the versions and the ages of its tombstones at the last [`Table::sweep`], by their keys.
pub(super) type Ages = BTreeMap<usize, BTreeMap<Vec<u8>, (i64, u8)>>;

/// The details of a tombstone that [`Table::sweep`] reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tombstone {
    /// When the key was deleted, in milliseconds since 1970 on the primary's clock.
    pub deleted_at: i64,
    /// The number of age-counting sweeps that the tombstone has survived.
    pub age: u8,
}

impl Table {
    /// Drops the committed rows of one stripe that `keep` rejects. Returns the number of values dropped, or `None` if
    /// `may_drop` returned false. If `counts_age` is true, the age of each tombstone first increases by one.
    pub fn sweep(
        &self,
        stripe: usize,
        counts_age: bool,
        may_drop: impl Fn() -> bool,
        keep: impl Fn(Key<'_>, Option<Tombstone>) -> bool,
    ) -> Option<usize> {
        let began = Instant::now();
        let mut all_ages = self.sweep_ages.lock();
        let ages = all_ages.entry(stripe).or_default();
        let earlier = mem::take(ages);
        self.each_row(stripe, |row| {
            if row.is_tombstone {
                let key = row.key().bytes;
                let age = match earlier.get(key) {
                    Some(&(version, age)) if version == row.version => age,
                    _ => 0,
                };
                let age = age.saturating_add(counts_age.into());
                ages.insert(key.to_vec(), (row.version, age));
            }
        });
        self.retain(stripe, began, may_drop, |key, deletion| {
            let tombstone = deletion.map(|Deletion { deleted_at, .. }| {
                // The key may have been deleted again since its age was counted.
                let age = match ages.get(key.bytes) {
                    Some(&(version, age)) if written_at(version) == deleted_at => age,
                    _ => 0,
                };
                Tombstone { deleted_at, age }
            });
            keep(key, tombstone)
        })
    }

    /// Moves the rows of `other` into this table. If both tables have a key, the higher version wins.
    pub fn merge(&self, other: &Table) {
        for stripe in &other.stripes {
            let taken = mem::take(&mut *stripe.lock());
            for mut row in taken.rows() {
                other.count_change(None, Some(&row));
                self.writer().apply_row(&mut row);
            }
        }
    }

    /// Returns the digests of a whole stripe, however large it is.
    pub fn digests_of_stripe(&self, stripe: usize, wanted: impl Fn(Key<'_>) -> bool) -> Digests {
        self.digests_within(buckets_of(stripe), usize::MAX, wanted)
    }
}
