//! `KeyIndex`: slots of a stripe, ordered by their keys.
//!
//! Neighboring keys tend to start with the same bytes, so their first four bytes would make useless ranks. Each
//! block therefore has a prefix, and the rank of a key is made of the four bytes that follow that prefix. The prefix
//! is chosen when blocks are split or merged. A later key that lacks it gets the smallest or the largest rank, so
//! a poor prefix makes a search slower but never wrong.

use std::ops::Deref;

use super::arena::Arena;
use super::block::{Block, Item, pair_to_merge, shrink};
use super::rows::{Rows, Slot};

/// The maximum length of a [`Bound`] that needs no allocation.
const MAX_INLINE: usize = 30;

#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    /// No section is empty.
    sections: Vec<Section>,
    arena: Arena,
}

/// The keys from one bound up to the bound of the next section. The first section has all smaller keys too.
#[derive(Debug)]
struct Section {
    bound: Bound,
    /// The prefix is this many bytes of `bound`.
    prefix_len: usize,
    block: Block,
}

/// A copy of a key. A short key is stored inline, so that the search for a section follows no pointers.
#[derive(Debug)]
enum Bound {
    Inline(u8, [u8; MAX_INLINE]),
    Boxed(Box<[u8]>),
}

impl KeyIndex {
    /// Returns the slots from the key `first` on.
    pub fn iter_from<'a>(
        &'a self,
        first: &[u8],
        rows: &Rows,
    ) -> impl Iterator<Item = Slot> + use<'a> {
        let sections = &self.sections[self.section_of(first)..];
        let offset = sections
            .first()
            .map_or(0, |found| found.seek(&self.arena, first, rows));
        let items = sections
            .iter()
            .flat_map(|section| section.block.items(&self.arena));
        items.skip(offset).map(|item| item.slot)
    }

    /// Adds the row in a slot, which must not be in the index yet.
    pub fn insert(&mut self, slot: Slot, rows: &Rows) {
        let key = rows.key(slot);
        if self.sections.is_empty() {
            self.sections = vec![Section {
                bound: Bound::of(b""),
                prefix_len: 0,
                block: Block::new(&mut self.arena, &[]),
            }];
        }
        let number = self.section_of(key);
        let section = &mut self.sections[number];
        let rank = rank_of(key, section.prefix());
        let offset = section.seek(&self.arena, key, rows);
        section
            .block
            .insert(&mut self.arena, offset, Item { rank, slot });
        if section.block.is_full() {
            let full = self.sections.remove(number);
            let prefix = Some(&full.bound[..full.prefix_len]);
            let mut lower = full.block.into_items(&mut self.arena);
            let upper = lower.split_off(lower.len() / 2);
            // The bound of the lower half can move up. The keys below it then belong to the previous section.
            let halves =
                [lower, upper].map(|half| Section::of(&mut self.arena, half, prefix, rows));
            self.sections.splice(number..number, halves);
        }
    }

    /// Removes the row in a slot, which must be in the index.
    pub fn remove(&mut self, slot: Slot, rows: &Rows) {
        let key = rows.key(slot);
        let number = self.section_of(key);
        let section = &mut self.sections[number];
        let offset = section.seek(&self.arena, key, rows);
        let removed = section.block.remove(&mut self.arena, offset);
        assert_eq!(removed.slot, slot, "the index by key must match the rows");
        if section.block.len() == 0 {
            self.take_section(number);
        } else if let Some(first) = pair_to_merge(&self.sections, number, |it| it.block.len()) {
            let items = [self.take_section(first), self.take_section(first)].concat();
            self.sections
                .insert(first, Section::of(&mut self.arena, items, None, rows));
        }
    }

    /// Replaces the slot `old` by `new`. Both must hold the same row.
    pub fn redirect(&mut self, old: Slot, new: Slot, rows: &Rows) {
        let key = rows.key(old);
        let section = &self.sections[self.section_of(key)];
        let offset = section.seek(&self.arena, key, rows);
        let found = section.block.redirect(&mut self.arena, offset, new);
        assert_eq!(found, old, "the index by key must match the rows");
    }

    /// Works like [`Arena::tidy`].
    pub fn tidy(&mut self) -> bool {
        shrink(&mut self.sections);
        self.arena.tidy()
    }

    fn take_section(&mut self, number: usize) -> Vec<Item> {
        self.sections
            .remove(number)
            .block
            .into_items(&mut self.arena)
    }

    /// Returns the number of the section in which `key` belongs, or 0 if there are no sections.
    fn section_of(&self, key: &[u8]) -> usize {
        let later = self.sections.get(1..).unwrap_or_default();
        later.partition_point(|section| *section.bound <= *key)
    }

    /// Returns the bytes that the index has allocated, without long bounds.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        self.sections.capacity() * size_of::<Section>() + self.arena.allocated()
    }
}

impl Section {
    /// Creates the section for at least one item. `old_prefix` is given if all ranks were computed with it.
    fn of(
        arena: &mut Arena,
        mut items: Vec<Item>,
        old_prefix: Option<&[u8]>,
        rows: &Rows,
    ) -> Section {
        let first = rows.key(items[0].slot);
        let last = rows.key(items[items.len() - 1].slot);
        let prefix_len = first.iter().zip(last).take_while(|(a, b)| a == b).count();
        let prefix = &first[..prefix_len];
        if Some(prefix) != old_prefix {
            for item in &mut items {
                item.rank = rank_of(rows.key(item.slot), prefix);
            }
        }
        Section {
            bound: Bound::of(first),
            prefix_len,
            block: Block::new(arena, &items),
        }
    }

    fn prefix(&self) -> &[u8] {
        &self.bound[..self.prefix_len]
    }

    /// Returns the number of keys in this section that are smaller than `key`.
    fn seek(&self, arena: &Arena, key: &[u8], rows: &Rows) -> usize {
        let rank = rank_of(key, self.prefix());
        self.block.seek(arena, rank, |slot| rows.key(slot) < key)
    }
}

/// Returns the rank of a key in a section with this prefix. A larger key never has a smaller rank.
fn rank_of(key: &[u8], prefix: &[u8]) -> u32 {
    match key.strip_prefix(prefix) {
        Some(rest) => {
            u32::from_be_bytes(std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0)))
        }
        None if key < prefix => 0,
        None => u32::MAX,
    }
}

impl Bound {
    fn of(key: &[u8]) -> Bound {
        if key.len() > MAX_INLINE {
            return Bound::Boxed(key.into());
        }
        let mut bytes = [0; MAX_INLINE];
        bytes[..key.len()].copy_from_slice(key);
        Bound::Inline(key.len() as u8, bytes)
    }
}

impl Deref for Bound {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Bound::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Bound::Boxed(bytes) => bytes,
        }
    }
}
