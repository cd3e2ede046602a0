//! Brings the rows of many keys into the processor's cache at once.
//!
//! A lookup follows a chain of pointers, and in a large table each of them misses the cache. The chains of different
//! keys do not depend on each other, though. If each step is taken for a group of keys in turn, the processor waits for
//! all their misses at the same time. Taking a lock ends that overlap, so the group's stripes are locked in advance.

use std::hint::black_box;
use std::iter;

use smallvec::SmallVec;

use super::{Table, stripe_at};

/// About as many misses as a processor can have outstanding.
const GROUP: usize = 16;

/// Fewer keys than this do not repay the second lock.
const MIN_GROUP: usize = 4;

type Group<T> = SmallVec<T, GROUP>;

impl Table {
    /// Yields the same points, and prefetches each group of them before it yields the first.
    pub(crate) fn prefetching(
        &self,
        mut points: impl Iterator<Item = u32>,
    ) -> impl Iterator<Item = u32> {
        let next_group = move || {
            let group = Group::from_iter(points.by_ref().take(GROUP));
            if group.len() >= MIN_GROUP {
                self.prefetch(&group);
            }
            (!group.is_empty()).then_some(group)
        };
        iter::from_fn(next_group).flatten()
    }

    fn prefetch(&self, points: &[u32]) {
        // A stripe that is in use is skipped, so holding several cannot lead to a deadlock.
        let lock = |point: &u32| Some((self.stripes[stripe_at(*point)].try_lock()?, *point));
        let locked = Group::from_iter(points.iter().filter_map(lock));
        let blocks = locked.iter().map(|(stripe, at)| stripe.index_bytes_at(*at));
        touch(&Group::from_iter(blocks));
        let slots = Group::from_iter(locked.iter().map(|(stripe, at)| stripe.slot_at(*at)));
        let rows = locked.iter().zip(slots);
        touch(&Group::from_iter(rows.filter_map(|((stripe, _), slot)| {
            Some(stripe.row_bytes(slot?))
        })));
    }
}

/// Reads a byte of each cache line.
fn touch(records: &[&[u8]]) {
    let bytes = records.iter().flat_map(|record| record.iter().step_by(64));
    black_box(bytes.fold(0, |all, byte| all ^ byte));
}
