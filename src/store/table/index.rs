//! `Index`: a sorted list of small items, whose order is defined by the caller.
//!
//! The items refer to rows, and comparing them needs those rows, which a `BTreeSet` could not reach. The list is
//! divided into blocks, so an insertion or a removal moves the items of only one block.

use super::capacity::fit;

/// The maximum number of items in a block.
const BLOCK: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Index<T> {
    /// No block is empty.
    blocks: Vec<Block<T>>,
    len: usize,
}

#[derive(Debug)]
struct Block<T> {
    /// A copy of the last item, so that the search for a block does not have to read `items`.
    last: T,
    items: Vec<T>,
}

/// The position of an item, or the end of the list. Any change of the list invalidates it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Position {
    block: usize,
    offset: usize,
}

impl<T: Copy> Index<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the position of the first item for which `is_before` returns false.
    pub fn seek(&self, is_before: impl Fn(T) -> bool) -> Position {
        let block = self.blocks.partition_point(|block| is_before(block.last));
        let offset = match self.blocks.get(block) {
            Some(found) => found.items.partition_point(|item| is_before(*item)),
            None => 0,
        };
        Position { block, offset }
    }

    /// Returns the item at a position, or `None` at the end.
    pub fn get(&self, at: Position) -> Option<T> {
        Some(self.blocks.get(at.block)?.items[at.offset])
    }

    /// Returns the items from a position on.
    pub fn iter_from(&self, at: Position) -> impl Iterator<Item = T> {
        let blocks = self.blocks[at.block..].iter();
        let items = blocks.flat_map(|block| &block.items);
        items.skip(at.offset).copied()
    }

    /// Inserts `item` before the item at a position.
    pub fn insert(&mut self, mut at: Position, item: T) {
        self.len += 1;
        if at.block == self.blocks.len() {
            let Some(last) = self.blocks.last() else {
                return self.blocks.push(Block::of(vec![item]));
            };
            at.block -= 1;
            at.offset = last.items.len();
        }
        if self.blocks[at.block].items.len() == BLOCK {
            self.split(at.block);
            if at.offset > BLOCK / 2 {
                at.block += 1;
                at.offset -= BLOCK / 2;
            }
        }
        let Block { last, items } = &mut self.blocks[at.block];
        let len = items.len();
        fit(items, len + 1);
        items.insert(at.offset, item);
        *last = items[len];
    }

    /// Removes the item at a position, which must not be the end.
    pub fn remove(&mut self, at: Position) -> T {
        self.len -= 1;
        let Block { last, items } = &mut self.blocks[at.block];
        let removed = items.remove(at.offset);
        let len = items.len();
        if len == 0 {
            self.blocks.remove(at.block);
        } else {
            *last = items[len - 1];
            fit(items, len);
        }
        removed
    }

    /// Divides a full block into two halves.
    fn split(&mut self, block: usize) {
        let (lower, upper) = self.blocks[block].items.split_at(BLOCK / 2);
        let (lower, upper) = (Block::of(lower.to_vec()), Block::of(upper.to_vec()));
        self.blocks[block] = lower;
        self.blocks.insert(block + 1, upper);
    }

    /// Returns the bytes that the list has allocated.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        let items = self.blocks.iter().map(|block| block.items.capacity());
        self.blocks.capacity() * size_of::<Block<T>>() + items.sum::<usize>() * size_of::<T>()
    }
}

impl<T: Copy> Block<T> {
    fn of(items: Vec<T>) -> Block<T> {
        let last = items[items.len() - 1];
        Block { last, items }
    }
}
