//! `Rows`: the rows of a stripe, each in a numbered *slot*.
//!
//! A key keeps its slot when its row is replaced, so that no index has to change. The slot holds the row's header.
//! Where the row's content is depends on its size:
//!
//! | row | content | a reader |
//! |---|---|---|
//! | small | follows the header | copies it |
//! | medium | is in a second arena, where it can move to another chunk when it grows | copies it |
//! | large | is a [`Value`] with its own mapping or content | shares it, so that no long copy is made under a lock |

use super::arena::{Address, Arena};
use super::chunk::{FULL_BYTES, MAX_LEN, MAX_RECORDS};
use super::row::{Home, Row};
use crate::protocol::versions::Value;

// A chunk of slots never runs out of bytes, so a slot that is resized keeps its address.
const _: () = assert!(MAX_RECORDS * Row::MAX_ENCODED_LEN < FULL_BYTES);
const _: () = assert!(Value::MIN_MAPPED + size_of::<i64>() <= MAX_LEN);

/// The address of a row within its stripe.
pub(super) type Slot = Address;

#[derive(Debug, Default)]
pub(super) struct Rows {
    slots: Arena,
    medium: Arena,
    large: Vec<Option<Value>>,
    free_large: Vec<u32>,
}

impl Rows {
    /// Returns one more than the highest slot in use.
    pub fn end(&self) -> Slot {
        self.slots.end()
    }

    pub fn is_used(&self, slot: Slot) -> bool {
        self.slots.contains(slot)
    }

    /// Returns the row in a slot, which must be in use.
    #[inline(always)] // As for `Row::decode`.
    pub fn get(&self, slot: Slot) -> Row<'_> {
        Row::decode(self.slots.get(slot), &self.medium, &self.large)
    }

    /// Returns the key of the row in a slot, which must be in use.
    #[inline]
    pub fn key(&self, slot: Slot) -> &[u8] {
        self.get(slot).key().bytes
    }

    #[inline]
    pub fn encoded(&self, slot: Slot) -> &[u8] {
        self.slots.get(slot)
    }

    /// Returns the encoded row in a slot, for changes that keep its size.
    pub fn encoded_mut(&mut self, slot: Slot) -> &mut [u8] {
        self.slots.get_mut(slot)
    }

    /// Stores a row in the lowest free slot, and returns that slot.
    pub fn insert(&mut self, row: &Row<'_>) -> Slot {
        let slot = self.slots.insert(row.encoded_len());
        let home = self.store_content(row, Home::Slot);
        row.encode(self.slots.get_mut(slot), home);
        slot
    }

    /// Replaces the row in a slot that is in use.
    pub fn replace(&mut self, slot: Slot, row: &Row<'_>) {
        let old = self.slots.get(slot);
        let (old_home, old_len) = (Home::of(old), old.len());
        let home = self.store_content(row, old_home);
        if row.encoded_len() != old_len {
            let resized = self.slots.resize(slot, row.encoded_len());
            assert_eq!(resized, slot, "a key must keep its slot");
        }
        row.encode(self.slots.get_mut(slot), home);
    }

    /// Frees a slot that is in use. Its memory stays until [`tidy`](Rows::tidy) is called.
    pub fn remove(&mut self, slot: Slot) {
        match Home::of(self.slots.get(slot)) {
            Home::Slot => (),
            Home::Medium(address) => self.medium.abandon(address),
            Home::Large(position) => self.release_large(position),
        }
        self.slots.abandon(slot);
    }

    /// Moves a row to the lowest free slot. While both slots hold the row, it passes the new slot to `redirect`.
    pub fn move_down(&mut self, slot: Slot, redirect: impl FnOnce(&Rows, Slot)) {
        let encoded = self.slots.get(slot).to_vec();
        let lower = self.slots.insert(encoded.len());
        self.slots.get_mut(lower).copy_from_slice(&encoded);
        redirect(self, lower);
        self.slots.abandon(slot);
    }

    /// Works like [`Arena::tidy`].
    pub fn tidy(&mut self) -> bool {
        self.slots.tidy() || self.medium.tidy()
    }

    /// Frees the content at `old`, and stores the content of `row` unless it belongs in the slot.
    fn store_content(&mut self, row: &Row<'_>, old: Home) -> Home {
        match old {
            Home::Medium(address) if !row.is_medium() => self.medium.remove(address),
            Home::Large(position) => self.release_large(position),
            Home::Slot | Home::Medium(_) => (),
        }
        if row.is_medium() {
            let address = match old {
                Home::Medium(address) => self.medium.resize(address, row.content_len()),
                Home::Slot | Home::Large(_) => self.medium.insert(row.content_len()),
            };
            row.encode_content(self.medium.get_mut(address));
            return Home::Medium(address);
        }
        let Some(pair) = row.shared() else {
            return Home::Slot;
        };
        let position = self.free_large.pop().unwrap_or_else(|| {
            self.large.push(None);
            self.large.len() as u32 - 1
        });
        self.large[position as usize] = Some(pair.clone());
        Home::Large(position)
    }

    fn release_large(&mut self, position: u32) {
        self.large[position as usize] = None;
        self.free_large.push(position);
    }

    /// Returns the bytes that the rows have written.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        let large = self.large.iter().flatten().map(|pair| pair.content().len());
        self.slots.allocated() + self.medium.allocated() + large.sum::<usize>()
    }
}
