//! `KeyIndex`: slots of a stripe, ordered by their keys.
//!
//! Neighboring keys tend to start with the same bytes, so their first four bytes would make useless ranks. Each
//! block therefore has a prefix, and the rank of a key is made of the four bytes that follow that prefix. The prefix
//! is chosen when a block is split. A later key that lacks it gets the smallest or the largest rank, so a poor
//! prefix makes a search slower but never wrong.

use std::ops::Deref;

use super::block::{Block, Item};
use super::chunks::{Chunks, Slot};

/// The maximum length of a [`Bound`] that needs no allocation.
const MAX_INLINE: usize = 30;

#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    /// No section is empty.
    sections: Vec<Section>,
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
        rows: &Chunks,
    ) -> impl Iterator<Item = Slot> + use<'a> {
        let sections = &self.sections[self.section_of(first)..];
        let offset = sections.first().map_or(0, |found| found.seek(first, rows));
        let items = sections.iter().flat_map(|section| &section.block.items);
        items.skip(offset).map(|item| item.slot)
    }

    /// Adds the row in a slot, which must not be in the index yet.
    pub fn insert(&mut self, slot: Slot, rows: &Chunks) {
        let key = rows.key(slot);
        if self.sections.is_empty() {
            self.sections = vec![Section {
                bound: Bound::of(b""),
                prefix_len: 0,
                block: Block::default(),
            }];
        }
        let number = self.section_of(key);
        let section = &mut self.sections[number];
        let rank = rank_of(key, section.prefix());
        section
            .block
            .insert(section.seek(key, rows), Item { rank, slot });
        if section.block.is_full() {
            let upper = section.block.split();
            let upper = Section::of(upper, section.prefix(), rows);
            let lower = std::mem::take(&mut section.block);
            // The bound of the lower half can move up. The keys below it then belong to the previous section.
            *section = Section::of(lower, section.prefix(), rows);
            self.sections.insert(number + 1, upper);
        }
    }

    /// Removes the row in a slot, which must be in the index.
    pub fn remove(&mut self, slot: Slot, rows: &Chunks) {
        let key = rows.key(slot);
        let number = self.section_of(key);
        let section = &mut self.sections[number];
        let removed = section.block.remove(section.seek(key, rows));
        assert_eq!(removed.slot, slot, "the index by key must match the rows");
        if section.block.items.is_empty() {
            self.sections.remove(number);
        }
    }

    /// Returns the number of the section in which `key` belongs, or 0 if there are no sections.
    fn section_of(&self, key: &[u8]) -> usize {
        let later = self.sections.get(1..).unwrap_or_default();
        later.partition_point(|section| *section.bound <= *key)
    }

    /// Returns the bytes that the index has allocated, without long bounds.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        let items = self
            .sections
            .iter()
            .map(|section| section.block.allocated());
        self.sections.capacity() * size_of::<Section>() + items.sum::<usize>()
    }
}

impl Section {
    /// Creates the section for a block that is not empty, and whose ranks were computed with `old_prefix`.
    fn of(mut block: Block, old_prefix: &[u8], rows: &Chunks) -> Section {
        let first = rows.key(block.items[0].slot);
        let last = rows.key(block.items[block.items.len() - 1].slot);
        let prefix_len = first.iter().zip(last).take_while(|(a, b)| a == b).count();
        let prefix = &first[..prefix_len];
        if prefix != old_prefix {
            for item in &mut block.items {
                item.rank = rank_of(rows.key(item.slot), prefix);
            }
        }
        Section {
            bound: Bound::of(first),
            prefix_len,
            block,
        }
    }

    fn prefix(&self) -> &[u8] {
        &self.bound[..self.prefix_len]
    }

    /// Returns the number of keys in this section that are smaller than `key`.
    fn seek(&self, key: &[u8], rows: &Chunks) -> usize {
        let rank = rank_of(key, self.prefix());
        self.block.seek(rank, |slot| rows.key(slot) < key)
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
