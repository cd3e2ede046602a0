//! `PointIndex`: the slots of a stripe, ordered by point and then by key. The rank of an item is its point.

use super::block::{Block, Item};
use super::chunks::{Chunks, Slot};
use crate::protocol::placement::Key;

#[derive(Debug, Default)]
pub(super) struct PointIndex {
    /// No block is empty.
    blocks: Vec<Block>,
    /// A copy of the last item of each block, so that the search for a block reads little memory.
    lasts: Vec<Item>,
    len: usize,
}

/// The position of an item, or the end of the index. Any change of the index invalidates it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    block: usize,
    offset: usize,
}

impl PointIndex {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the position at which `key` belongs, and its slot if it has a row.
    pub fn search(&self, key: Key<'_>, rows: &Chunks) -> (Position, Option<Slot>) {
        let is_before = |slot| rows.key(slot) < key.bytes;
        let block = self.lasts.partition_point(|last| {
            last.rank < key.point || last.rank == key.point && is_before(last.slot)
        });
        let Some(found) = self.blocks.get(block) else {
            return (Position { block, offset: 0 }, None);
        };
        let offset = found.seek(key.point, is_before);
        let Item { rank, slot } = found.items[offset];
        let is_match = rank == key.point && rows.key(slot) == key.bytes;
        (Position { block, offset }, is_match.then_some(slot))
    }

    /// Returns the slots from a position on.
    pub fn iter_from(&self, at: Position) -> impl Iterator<Item = Slot> {
        let blocks = self.blocks[at.block..].iter();
        let items = blocks.flat_map(|block| &block.items);
        items.skip(at.offset).map(|item| item.slot)
    }

    /// Inserts a slot before the item at a position.
    pub fn insert(&mut self, mut at: Position, point: u32, slot: Slot) {
        let item = Item { rank: point, slot };
        if self.blocks.is_empty() {
            self.blocks.push(Block::default());
            self.lasts.push(item);
        } else if at.block == self.blocks.len() {
            at.block -= 1;
            at.offset = self.blocks[at.block].items.len();
            self.lasts[at.block] = item;
        }
        self.len += 1;
        let block = &mut self.blocks[at.block];
        block.insert(at.offset, item);
        if block.is_full() {
            let upper = block.split();
            self.lasts
                .insert(at.block, block.items[block.items.len() - 1]);
            self.blocks.insert(at.block + 1, upper);
        }
    }

    /// Removes the item at a position, which must not be the end.
    pub fn remove(&mut self, at: Position) {
        self.len -= 1;
        let block = &mut self.blocks[at.block];
        block.remove(at.offset);
        if let Some(last) = block.items.last() {
            self.lasts[at.block] = *last;
        } else {
            self.blocks.remove(at.block);
            self.lasts.remove(at.block);
        }
    }

    /// Returns the bytes that the index has allocated.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        let items: usize = self.blocks.iter().map(Block::allocated).sum();
        items + self.blocks.capacity() * (size_of::<Block>() + size_of::<Item>())
    }
}
