//! `PointIndex`: the slots of a stripe, ordered by point and then by key. The rank of an item is its point.

use super::arena::Arena;
use super::block::{Block, Item, pair_to_merge, shrink};
use super::rows::{Rows, Slot};
use crate::protocol::placement::Key;

#[derive(Debug, Default)]
pub(super) struct PointIndex {
    /// No block is empty.
    blocks: Vec<Block>,
    /// A copy of the last item of each block, so that the search for a block reads little memory.
    lasts: Vec<Item>,
    len: usize,
    arena: Arena,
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
    pub fn search(&self, key: Key<'_>, rows: &Rows) -> (Position, Option<Slot>) {
        // Nearly every key is alone at its point, and the ranks then suffice to find its position.
        match self.search_by(key.point, |_| false) {
            (_, Some(slot)) if rows.key(slot) != key.bytes => {
                let (position, slot) = self.search_by(key.point, |slot| rows.key(slot) < key.bytes);
                (position, slot.filter(|slot| rows.key(*slot) == key.bytes))
            }
            found => found,
        }
    }

    /// Returns the bytes of the block in which a point belongs.
    #[inline]
    pub fn bytes_at(&self, point: u32) -> &[u8] {
        let block = self.lasts.partition_point(|last| last.rank < point);
        let block = self.blocks.get(block);
        block.map_or(&[], |it| it.encoded(&self.arena).as_flattened())
    }

    /// Returns the first slot at a point.
    #[inline]
    pub fn first_at(&self, point: u32) -> Option<Slot> {
        self.search_by(point, |_| false).1
    }

    /// Skips the items with smaller points, and the items at `point` that satisfy `is_before`. Returns the position of
    /// the next item, and its slot if it is at `point`.
    fn search_by(&self, point: u32, is_before: impl Fn(Slot) -> bool) -> (Position, Option<Slot>) {
        let block = self.lasts.partition_point(|last| {
            last.rank < point || last.rank == point && is_before(last.slot)
        });
        let Some(found) = self.blocks.get(block) else {
            return (Position { block, offset: 0 }, None);
        };
        let offset = found.seek(&self.arena, point, is_before);
        let Item { rank, slot } = found.get(&self.arena, offset);
        (Position { block, offset }, (rank == point).then_some(slot))
    }

    /// Returns the slots from a position on.
    pub fn iter_from(&self, at: Position) -> impl Iterator<Item = Slot> {
        let blocks = self.blocks[at.block..].iter();
        let items = blocks.flat_map(|block| block.items(&self.arena));
        items.skip(at.offset).map(|item| item.slot)
    }

    /// Inserts a slot before the item at a position.
    pub fn insert(&mut self, mut at: Position, point: u32, slot: Slot) {
        let item = Item { rank: point, slot };
        if self.blocks.is_empty() {
            self.blocks.push(Block::new(&mut self.arena, &[]));
            self.lasts.push(item);
        } else if at.block == self.blocks.len() {
            at.block -= 1;
            at.offset = self.blocks[at.block].len();
            self.lasts[at.block] = item;
        }
        self.len += 1;
        let block = &mut self.blocks[at.block];
        block.insert(&mut self.arena, at.offset, item);
        if block.is_full() {
            let items = self.take_block(at.block);
            let (lower, upper) = items.split_at(items.len() / 2);
            self.add_block(at.block, lower);
            self.add_block(at.block + 1, upper);
        }
    }

    /// Removes the item at a position, which must not be the end.
    pub fn remove(&mut self, at: Position) {
        self.len -= 1;
        let block = &mut self.blocks[at.block];
        block.remove(&mut self.arena, at.offset);
        if block.len() == 0 {
            self.take_block(at.block);
            return;
        }
        self.lasts[at.block] = block.get(&self.arena, block.len() - 1);
        if let Some(first) = pair_to_merge(&self.blocks, at.block, Block::len) {
            let items = [self.take_block(first), self.take_block(first)].concat();
            self.add_block(first, &items);
        }
    }

    /// Replaces the slot `old` by `new`. Both must hold the same row.
    pub fn redirect(&mut self, old: Slot, new: Slot, rows: &Rows) {
        let (at, _) = self.search(rows.get(old).key(), rows);
        let block = &self.blocks[at.block];
        let found = block.redirect(&mut self.arena, at.offset, new);
        assert_eq!(found, old, "the index by point must match the rows");
        self.lasts[at.block] = block.get(&self.arena, block.len() - 1);
    }

    /// Works like [`Arena::tidy`].
    pub fn tidy(&mut self) -> bool {
        shrink(&mut self.blocks);
        shrink(&mut self.lasts);
        self.arena.tidy()
    }

    fn add_block(&mut self, at: usize, items: &[Item]) {
        self.lasts.insert(at, items[items.len() - 1]);
        self.blocks.insert(at, Block::new(&mut self.arena, items));
    }

    fn take_block(&mut self, at: usize) -> Vec<Item> {
        self.lasts.remove(at);
        self.blocks.remove(at).into_items(&mut self.arena)
    }

    /// Returns the bytes that the index has allocated.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        self.arena.allocated() + self.blocks.capacity() * (size_of::<Block>() + size_of::<Item>())
    }
}
