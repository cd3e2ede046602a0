//! `Chunks`: the memory in which a stripe keeps its rows.
//!
//! An allocation for each row would cost more memory. It would also keep the heap from shrinking after deletions,
//! because every page would still hold some row. Rows are therefore packed into *chunks*, each with a [`Buffer`].
//!
//! A row is addressed by its *slot*, which stays the same for as long as the key is in the table, so replacing a
//! row changes no index. A row that fits is written over the previous row of its slot, and any other row is
//! appended to the chunk. When the buffer is full or has too many gaps, the rows are copied to a new buffer. That
//! copies one chunk, however large the table is.

use std::ops::Range;

use super::capacity::fit;
use super::row::Row;
use crate::protocol::versions::Value;
use crate::sys::Buffer;

/// The number of slots in a chunk. More slots would make copying a chunk slower, and fewer slots would need more
/// mappings, of which Linux allows 65,530 by default.
const SLOTS: usize = 2048;

/// A chunk is compacted when its gaps exceed the size of its rows divided by this number.
const GAP_DIVISOR: usize = 8;

/// The number of bits in a [`Place`] that hold the length.
const LEN_BITS: u32 = 9;

const _: () = assert!(Row::MAX_ENCODED_LEN < 1 << LEN_BITS);
const _: () = assert!(2 * SLOTS * Row::MAX_ENCODED_LEN < 1 << (u32::BITS - LEN_BITS));

/// The address of a row within its stripe.
pub(super) type Slot = u32;

#[derive(Debug, Default)]
pub(super) struct Chunks {
    chunks: Vec<Chunk>,
    /// For each slot, where its row is in its chunk.
    places: Vec<Place>,
    free_slots: Vec<Slot>,
    /// The keys and values of the large rows, which refer to them by their positions in this list.
    large: Vec<Option<Value>>,
    free_large: Vec<u32>,
}

#[derive(Debug, Default)]
struct Chunk {
    bytes: Buffer,
    /// Where the next row is appended.
    end: usize,
    /// The total size of the rows. The other bytes before `end` are gaps.
    used: usize,
}

/// A range of bytes in a chunk. It is empty if the slot is free.
#[derive(Debug, Clone, Copy, Default)]
struct Place(u32);

impl Place {
    fn new(start: usize, len: usize) -> Place {
        Place((start << LEN_BITS | len) as u32)
    }

    #[inline]
    fn range(self) -> Range<usize> {
        let start = (self.0 >> LEN_BITS) as usize;
        start..start + self.0 as usize % (1 << LEN_BITS)
    }
}

impl Chunks {
    /// Returns a number that is larger than every slot in use.
    pub fn end(&self) -> Slot {
        self.places.len() as Slot
    }

    pub fn is_used(&self, slot: Slot) -> bool {
        let place = self.places.get(slot as usize);
        place.is_some_and(|place| !place.range().is_empty())
    }

    /// Returns the row in a slot, which must be in use.
    #[inline]
    pub fn get(&self, slot: Slot) -> Row<'_> {
        Row::decode(self.encoded(slot), &self.large)
    }

    /// Returns the key of the row in a slot, which must be in use.
    #[inline]
    pub fn key(&self, slot: Slot) -> &[u8] {
        self.get(slot).key().bytes
    }

    #[inline]
    fn encoded(&self, slot: Slot) -> &[u8] {
        let slot = slot as usize;
        &self.chunks[slot / SLOTS].bytes[self.places[slot].range()]
    }

    /// Returns the encoded row in a slot, for changes that keep its size.
    pub fn encoded_mut(&mut self, slot: Slot) -> &mut [u8] {
        let slot = slot as usize;
        &mut self.chunks[slot / SLOTS].bytes[self.places[slot].range()]
    }

    /// Stores a row in a free slot, and returns that slot.
    pub fn insert(&mut self, row: &Row<'_>) -> Slot {
        let slot = take_free(&mut self.places, &mut self.free_slots);
        if slot as usize / SLOTS == self.chunks.len() {
            self.chunks.push(Chunk::default());
        }
        self.write(slot, row);
        slot
    }

    /// Replaces the row in a slot that is in use.
    pub fn replace(&mut self, slot: Slot, row: &Row<'_>) {
        self.release_large(slot);
        self.write(slot, row);
    }

    /// Frees a slot that is in use.
    pub fn remove(&mut self, slot: Slot) {
        self.release_large(slot);
        self.resize(slot as usize, 0);
        self.free_slots.push(slot);
    }

    fn write(&mut self, slot: Slot, row: &Row<'_>) {
        let mut large = 0;
        if let Some(pair) = row.shared() {
            large = take_free(&mut self.large, &mut self.free_large);
            self.large[large as usize] = Some(pair.clone());
        }
        self.resize(slot as usize, row.encoded_len());
        row.encode(self.encoded_mut(slot), large);
    }

    /// Drops the key and the value of the row in a slot, if that row is large.
    fn release_large(&mut self, slot: Slot) {
        if let Some(position) = Row::large_position(self.encoded(slot)) {
            self.large[position as usize] = None;
            self.free_large.push(position);
        }
    }

    /// Gives a slot `len` bytes, whose content is unspecified.
    fn resize(&mut self, slot: usize, len: usize) {
        let (number, old) = (slot / SLOTS, self.places[slot].range());
        let chunk = &mut self.chunks[number];
        chunk.used = chunk.used - old.len() + len;
        let fits_in_place = len <= old.len();
        let end = chunk.end + if fits_in_place { 0 } else { len };
        if end > chunk.bytes.len() || end - chunk.used > chunk.used / GAP_DIVISOR {
            self.places[slot] = Place::default();
            self.compact(number);
        } else if fits_in_place {
            self.places[slot] = Place::new(old.start, len);
            return;
        }
        let chunk = &mut self.chunks[number];
        self.places[slot] = Place::new(chunk.end, len);
        chunk.end += len;
    }

    /// Copies the rows of a chunk to a new buffer, without gaps, and leaves room for appending more.
    fn compact(&mut self, number: usize) {
        let chunk = &mut self.chunks[number];
        let mut capacity = chunk.used + chunk.used / 2;
        // The unwritten pages of a mapping take no memory. A chunk that is still filling up therefore gets room for
        // all its slots, which saves copying it again and again.
        if capacity >= Buffer::MIN_MAPPED {
            let slots_in_use = (self.places.len() - number * SLOTS).min(SLOTS);
            capacity = capacity * SLOTS / slots_in_use;
        }
        let mut bytes = Buffer::zeroed(capacity);
        let mut end = 0;
        for place in self.places[number * SLOTS..].iter_mut().take(SLOTS) {
            let row = &chunk.bytes[place.range()];
            bytes[end..end + row.len()].copy_from_slice(row);
            *place = Place::new(end, row.len());
            end += row.len();
        }
        (chunk.bytes, chunk.end) = (bytes, end);
    }

    /// Returns the bytes that the chunks have written or allocated, without the keys and values of large rows.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        let rows = self.chunks.iter().map(|chunk| chunk.end).sum::<usize>();
        rows + (self.places.capacity() + self.free_slots.capacity()) * size_of::<Slot>()
    }
}

/// Returns the position of an unused element of `items`. It adds an element if `free` lists none.
fn take_free<T: Default>(items: &mut Vec<T>, free: &mut Vec<u32>) -> u32 {
    if let Some(position) = free.pop() {
        return position;
    }
    let len = items.len();
    fit(items, len + 1);
    items.push(T::default());
    u32::try_from(len).expect("a stripe has fewer than 2^32 rows")
}
