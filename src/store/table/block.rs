//! `Block`: a short sorted list of slots. Both indexes of a stripe are made of blocks, so that an insertion or a
//! removal moves the items of only one block.
//!
//! In a large table, reading a row misses the processor's caches, and a binary search would wait for one such miss
//! after another. Each item therefore has a *rank*, a number that orders it as far as 32 bits can. A search reads
//! only the rows whose rank equals the rank that it looks for.

use super::arena::{Address, Arena};
use super::rows::Slot;

/// The maximum number of items in a block.
const MAX_ITEMS: usize = 128;

/// A block with fewer items is merged with a neighbor if the result is at least this many items short of full.
const FEW_ITEMS: usize = MAX_ITEMS / 4;

const ITEM_LEN: usize = 8;

/// The number of items in a cache line. A block grows and shrinks by this many.
const PER_LINE: usize = 64 / ITEM_LEN;

#[derive(Debug, Clone, Copy)]
pub(super) struct Item {
    pub rank: u32,
    pub slot: Slot,
}

impl Item {
    #[inline]
    fn decode(bytes: &[u8; ITEM_LEN]) -> Item {
        let bits = u64::from_ne_bytes(*bytes);
        let (rank, slot) = (bits as u32, (bits >> u32::BITS) as Slot);
        Item { rank, slot }
    }

    fn encode(self) -> [u8; ITEM_LEN] {
        (u64::from(self.slot) << u32::BITS | u64::from(self.rank)).to_ne_bytes()
    }
}

/// Refers to the items, which are in the arena of the block's index.
#[derive(Debug)]
pub(super) struct Block {
    address: Address,
    len: u32,
}

impl Block {
    pub fn new(arena: &mut Arena, items: &[Item]) -> Block {
        let (address, len) = (arena.insert(room_for(items.len())), items.len() as u32);
        let block = Block { address, len };
        for (bytes, item) in block.encoded_mut(arena).iter_mut().zip(items) {
            *bytes = item.encode();
        }
        block
    }

    /// Frees the block, and returns its items.
    pub fn into_items(self, arena: &mut Arena) -> Vec<Item> {
        let items = self.items(arena).collect();
        arena.remove(self.address);
        items
    }

    pub fn len(&self) -> usize {
        self.len as usize
    }

    pub fn is_full(&self) -> bool {
        self.len() == MAX_ITEMS
    }

    pub fn items<'a>(&self, arena: &'a Arena) -> impl Iterator<Item = Item> + use<'a> {
        self.encoded(arena).iter().map(Item::decode)
    }

    pub fn get(&self, arena: &Arena, offset: usize) -> Item {
        Item::decode(&self.encoded(arena)[offset])
    }

    /// Makes an item refer to another slot, and returns the slot that it had.
    pub fn redirect(&self, arena: &mut Arena, offset: usize, slot: Slot) -> Slot {
        let old = self.get(arena, offset);
        self.encoded_mut(arena)[offset] = Item { slot, ..old }.encode();
        old.slot
    }

    /// Returns the number of items that have a smaller rank, or have this rank and satisfy `is_before`.
    pub fn seek(&self, arena: &Arena, rank: u32, is_before: impl Fn(Slot) -> bool) -> usize {
        let items = self.encoded(arena);
        // These reads do not depend on each other, so the processor fetches all cache lines at the same time.
        let lines = items.as_chunks::<PER_LINE>().0.iter();
        let skipped = PER_LINE
            * lines
                .filter(|[.., last]| Item::decode(last).rank < rank)
                .count();
        let is_before = |item: Item| item.rank < rank || item.rank == rank && is_before(item.slot);
        skipped + items[skipped..].partition_point(|item| is_before(Item::decode(item)))
    }

    pub fn insert(&mut self, arena: &mut Arena, offset: usize, item: Item) {
        let len = self.len();
        self.set_len(arena, len + 1);
        let items = self.encoded_mut(arena);
        items.copy_within(offset..len, offset + 1);
        items[offset] = item.encode();
    }

    pub fn remove(&mut self, arena: &mut Arena, offset: usize) -> Item {
        let removed = self.get(arena, offset);
        self.encoded_mut(arena).copy_within(offset + 1.., offset);
        self.set_len(arena, self.len() - 1);
        removed
    }

    /// Changes the number of items at the end of the block.
    fn set_len(&mut self, arena: &mut Arena, len: usize) {
        let (old, wanted) = (arena.get(self.address), room_for(len));
        // A block shrinks a little late, so that inserting and removing one item does not move it each time.
        if old.len() < wanted || old.len() > room_for(len + PER_LINE / 2) {
            let kept = &mut [0; MAX_ITEMS * ITEM_LEN][..wanted.min(old.len())];
            kept.copy_from_slice(&old[..kept.len()]);
            self.address = arena.resize(self.address, wanted);
            arena.get_mut(self.address)[..kept.len()].copy_from_slice(kept);
        }
        self.len = len as u32;
    }

    #[inline]
    pub fn encoded<'a>(&self, arena: &'a Arena) -> &'a [[u8; ITEM_LEN]] {
        &arena.get(self.address).as_chunks().0[..self.len()]
    }

    fn encoded_mut<'a>(&self, arena: &'a mut Arena) -> &'a mut [[u8; ITEM_LEN]] {
        &mut arena.get_mut(self.address).as_chunks_mut().0[..self.len()]
    }
}

/// Returns the bytes that a block with `len` items takes.
fn room_for(len: usize) -> usize {
    len.max(1).next_multiple_of(PER_LINE) * ITEM_LEN
}

/// Decides whether the block at `at`, which has lost an item, should be merged with a neighbor. If so, returns the
/// position of the first of the two. Without merges, the few keys that outlive a crowd would each keep a block.
pub(super) fn pair_to_merge<T>(
    blocks: &[T],
    at: usize,
    len: impl Fn(&T) -> usize,
) -> Option<usize> {
    if len(&blocks[at]) >= FEW_ITEMS {
        return None;
    }
    let mut firsts = at.saturating_sub(1)..(at + 1).min(blocks.len() - 1);
    firsts.find(|first| len(&blocks[*first]) + len(&blocks[first + 1]) + FEW_ITEMS <= MAX_ITEMS)
}

/// Gives back the spare capacity of a list of blocks that has become much shorter.
pub(super) fn shrink<T>(blocks: &mut Vec<T>) {
    if blocks.len() <= blocks.capacity() / 4 {
        blocks.shrink_to_fit();
    }
}
