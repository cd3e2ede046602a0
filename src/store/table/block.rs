//! `Block`: a short sorted list of slots. Both indexes of a stripe are made of blocks, so that an insertion or a
//! removal moves the items of only one block.
//!
//! In a large table, reading a row misses the processor's caches, and a binary search would wait for one such miss
//! after another. Each item therefore has a *rank*, a number that orders it as far as 32 bits can. A search reads
//! only the rows whose rank equals the rank that it looks for.

use super::capacity::fit;
use super::chunks::Slot;

/// The maximum number of items in a block.
const MAX_ITEMS: usize = 128;

/// The number of items in a cache line.
const PER_LINE: usize = 64 / size_of::<Item>();

#[derive(Debug, Clone, Copy)]
pub(super) struct Item {
    pub rank: u32,
    pub slot: Slot,
}

#[derive(Debug, Default)]
pub(super) struct Block {
    pub items: Vec<Item>,
}

impl Block {
    pub fn is_full(&self) -> bool {
        self.items.len() == MAX_ITEMS
    }

    /// Returns the number of items that have a smaller rank, or have this rank and satisfy `is_before`.
    pub fn seek(&self, rank: u32, is_before: impl Fn(Slot) -> bool) -> usize {
        // These reads do not depend on each other, so the processor fetches all cache lines at the same time.
        let lines = self.items.chunks_exact(PER_LINE);
        let skipped = PER_LINE * lines.filter(|line| line[PER_LINE - 1].rank < rank).count();
        let is_before = |item: &Item| item.rank < rank || item.rank == rank && is_before(item.slot);
        skipped + self.items[skipped..].partition_point(is_before)
    }

    pub fn insert(&mut self, offset: usize, item: Item) {
        let len = self.items.len();
        fit(&mut self.items, len + 1);
        self.items.insert(offset, item);
    }

    pub fn remove(&mut self, offset: usize) -> Item {
        let removed = self.items.remove(offset);
        let len = self.items.len();
        fit(&mut self.items, len);
        removed
    }

    /// Removes the upper half of the items, and returns it.
    pub fn split(&mut self) -> Block {
        let half = self.items.len() / 2;
        let items = self.items.split_off(half);
        fit(&mut self.items, half);
        Block { items }
    }

    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        self.items.capacity() * size_of::<Item>()
    }
}
