//! `Stripe`: the rows in one range of points, with an index by point and an index by key.

use std::cell::Cell;
use std::sync::Arc;

use super::LOCKED_SCAN;
use super::census::{Census, Count};
use super::key_index::KeyIndex;
use super::point_index::{PointIndex, Position};
use super::recency::Stamp;
use super::row::Row;
use super::rows::{Rows, Slot};
use crate::protocol::placement::{Key, Placement, ProcessId};

/// The number of keys whose slots a stripe remembers.
const RECENT: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Stripe {
    rows: Rows,
    /// All rows, ordered by point and then by key. A lookup usually reads no row but the one that it finds.
    by_point: PointIndex,
    /// The rows that [may have a value](Row::may_have_value), ordered by key. Leaving out the tombstones keeps a
    /// listing from paying for the keys that were deleted recently.
    by_key: KeyIndex,
    census: Option<Box<Census>>,
    /// The points and slots of keys that were looked up recently. A write comes to its key twice, to read it or store
    /// it and then to commit it, and the second time needs no search. A slot may have another key by then.
    recent: [Cell<(u32, Slot)>; RECENT],
}

impl Stripe {
    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        self.by_point.len()
    }

    /// Returns a number that is larger than every slot in use.
    pub fn end(&self) -> Slot {
        self.rows.end()
    }

    /// Returns the row in a slot, or `None` if the slot is free.
    pub fn row_in(&self, slot: Slot) -> Option<Row<'_>> {
        self.rows.is_used(slot).then(|| self.rows.get(slot))
    }

    /// Returns all rows, in no particular order.
    pub fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        (0..self.end()).filter_map(|slot| self.row_in(slot))
    }

    pub fn find(&self, key: Key<'_>) -> Option<Row<'_>> {
        Some(self.rows.get(self.slot_of(key).ok()?))
    }

    /// Returns the part of the index that a search for this point reads.
    #[inline]
    pub fn index_bytes_at(&self, point: u32) -> &[u8] {
        self.by_point.bytes_at(point)
    }

    /// Returns the slot of the first key at a point, without reading its row. The next lookup need not search for it.
    #[inline]
    pub fn slot_at(&self, point: u32) -> Option<Slot> {
        let slot = self.by_point.first_at(point)?;
        self.recent[point as usize % RECENT].set((point, slot));
        Some(slot)
    }

    #[inline]
    pub fn row_bytes(&self, slot: Slot) -> &[u8] {
        self.rows.encoded(slot)
    }

    /// Returns the rows from `first` on, ordered by point.
    pub fn by_point_from(&self, first: Key<'_>) -> impl Iterator<Item = Row<'_>> {
        let slots = self.by_point.iter_from(self.search(first).0);
        slots.map(|slot| self.rows.get(slot))
    }

    /// Returns the rows that may have a value, from the key `first` on, ordered by key.
    pub fn by_key_from(&self, first: &[u8]) -> impl Iterator<Item = Row<'_>> {
        let slots = self.by_key.iter_from(first, &self.rows);
        slots.map(|slot| self.rows.get(slot))
    }

    /// Returns the counts of the values that have this primary, by database.
    pub fn counts(&mut self, placement: &Arc<Placement>, primary: &ProcessId) -> &[Count] {
        let known = self
            .census
            .take()
            .filter(|census| census.is_for(placement, primary));
        let census = known.unwrap_or_else(|| {
            let mut census = Box::new(Census::new(placement, primary));
            self.rows().for_each(|row| census.add(&row, 1));
            census
        });
        &self.census.insert(census).counts
    }

    /// Stores a row unless its key has a row with the same or a higher version. Before that, it passes the key's
    /// present row to `inspect`, whose result it returns.
    pub fn put_if_newer<T>(
        &mut self,
        row: &Row<'_>,
        inspect: impl FnOnce(Option<&Row<'_>>) -> T,
    ) -> T {
        let found = self.slot_of(row.key());
        let held = found.ok().map(|slot| self.rows.get(slot));
        let result = inspect(held.as_ref());
        if held.is_none_or(|held| held.version < row.version) {
            if let Some(census) = &mut self.census {
                match &held {
                    Some(held) => census.replace(held, row),
                    None => census.add(row, 1),
                }
            }
            let was_listed = held.is_some_and(|held| held.may_have_value());
            self.put_at(found, row, was_listed);
        }
        result
    }

    /// Stores a row. `found` is the result of looking for its key, and `was_listed` says if the key is in `by_key`.
    fn put_at(&mut self, found: Result<Slot, Position>, row: &Row<'_>, was_listed: bool) {
        let slot = match found {
            Ok(slot) => {
                self.rows.replace(slot, row);
                slot
            }
            Err(position) => {
                let slot = self.rows.insert(row);
                self.by_point.insert(position, row.point, slot);
                slot
            }
        };
        if row.may_have_value() && !was_listed {
            self.by_key.insert(slot, &self.rows);
        } else if !row.may_have_value() && was_listed {
            self.by_key.remove(slot, &self.rows);
        }
    }

    /// Marks the row of `key` as committed, if it has this version.
    pub fn mark_committed(&mut self, key: Key<'_>, version: i64) {
        let Ok(slot) = self.slot_of(key) else {
            return;
        };
        let row = self.rows.get(slot);
        // Mutation: `row.version != version` → `false` fails `for_good_or_not`.
        if row.version != version || row.is_committed() {
            return;
        }
        if row.is_tombstone {
            self.by_key.remove(slot, &self.rows);
        }
        Row::mark_committed(self.rows.encoded_mut(slot));
    }

    /// Works like [`find`](Stripe::find), and gives the row a new time stamp if it has a value.
    pub fn find_and_restamp(&mut self, key: Key<'_>, stamp: Stamp) -> Option<Row<'_>> {
        let slot = self.slot_of(key).ok()?;
        if !self.rows.get(slot).is_tombstone {
            Row::restamp(self.rows.encoded_mut(slot), stamp);
        }
        Some(self.rows.get(slot))
    }

    /// Removes the row of `key`. Its memory stays until [`tidy`](Stripe::tidy) is called.
    pub fn remove(&mut self, key: Key<'_>) {
        let (position, Some(slot)) = self.search(key) else {
            return;
        };
        if let Some(census) = &mut self.census {
            census.add(&self.rows.get(slot), -1);
        }
        // The row goes last, because the search in the index reads it.
        if self.rows.get(slot).may_have_value() {
            self.by_key.remove(slot, &self.rows);
        }
        self.by_point.remove(position);
        self.rows.remove(slot);
    }

    /// Does a bounded part of the work that gives unused memory back. Returns false if there was nothing left to do.
    pub fn tidy(&mut self) -> bool {
        // A free slot takes memory and the time of scans for as long as a higher slot is in use.
        for _ in 0..LOCKED_SCAN {
            if self.end() as usize <= 2 * self.len() {
                return self.rows.tidy() || self.by_point.tidy() || self.by_key.tidy();
            }
            let last = self.end() - 1;
            self.rows.move_down(last, |rows, lower| {
                self.by_point.redirect(last, lower, rows);
                if rows.get(lower).may_have_value() {
                    self.by_key.redirect(last, lower, rows);
                }
            });
        }
        true
    }

    /// Returns the slot of `key`, or else the position at which the key belongs in `by_point`.
    fn slot_of(&self, key: Key<'_>) -> Result<Slot, Position> {
        let recent = &self.recent[key.point as usize % RECENT];
        let (point, slot) = recent.get();
        if point == key.point && self.rows.is_used(slot) && self.rows.key(slot) == key.bytes {
            return Ok(slot);
        }
        let (position, slot) = self.search(key);
        let slot = slot.ok_or(position)?;
        recent.set((key.point, slot));
        Ok(slot)
    }

    /// Returns the position at which `key` belongs in `by_point`, and its slot if it has a row.
    fn search(&self, key: Key<'_>) -> (Position, Option<Slot>) {
        self.by_point.search(key, &self.rows)
    }

    /// Returns the bytes that the stripe has allocated.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        self.rows.allocated() + self.by_point.allocated() + self.by_key.allocated()
    }
}
