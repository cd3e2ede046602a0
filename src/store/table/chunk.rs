//! `Chunk`: a [`Buffer`] into which up to 2,048 records of any length are packed.
//!
//! The buffer starts with a *directory*, which holds the place of each record. Records can therefore move while
//! their numbers stay the same. A record that shrinks, grows or is removed leaves a *gap*. Three rules keep the
//! memory close to the size of the records:
//!
//! 1. A record goes into a known gap if it fits, and is otherwise appended.
//! 2. Before a chunk with too many gaps would touch new memory, its records are moved together.
//! 3. A chunk that has touched much more memory than it now needs is copied to a new buffer. Safe code has no other
//!    way to give pages back.
//!
//! Each step moves at most one chunk, however large the table is.

use std::ops::Range;

use crate::sys::Buffer;

/// The maximum number of records in a chunk, and the size at which it takes no further record. Larger chunks would
/// take longer to copy, and smaller chunks would need more mappings.
pub(super) const MAX_RECORDS: usize = 2048;
pub(super) const FULL_BYTES: usize = 1 << 20;

/// The maximum length of a record.
pub(super) const MAX_LEN: usize = 257 << 10;

/// Rule 2 applies when the gaps exceed the size of the records divided by this number.
const GAP_DIVISOR: usize = 8;

/// Rule 3 applies when the unused memory exceeds the size of the records divided by this number.
const WASTE_DIVISOR: usize = 5;

/// The most bytes that the records of a chunk and their gaps can need.
const MAX_ROOM: usize = with_gaps(FULL_BYTES + MAX_LEN);

/// The number of gaps that a chunk remembers.
const KNOWN_GAPS: usize = 16;

/// The bytes of a place in the directory, and the number of its bits that hold the length.
const PLACE_LEN: usize = 5;
const LEN_BITS: usize = 19;

const _: () = assert!(MAX_LEN < 1 << LEN_BITS);
const _: () = assert!(MAX_ROOM < 1 << (8 * PLACE_LEN - LEN_BITS));

#[derive(Debug, Default)]
pub(super) struct Chunk {
    bytes: Buffer,
    /// The size of the directory in bytes. All other positions are counted from its end.
    directory: usize,
    /// The number of records.
    count: usize,
    /// One more than the highest number in use.
    numbers: usize,
    /// All smaller numbers are in use.
    first_free: usize,
    /// The total size of the records.
    used: usize,
    /// Where the next record is appended.
    end: usize,
    /// The largest `end` that this buffer has had.
    touched: usize,
    /// Some of the largest gaps. The remaining elements are empty.
    gaps: [Place; KNOWN_GAPS],
}

/// A range of bytes in a chunk. The place of a free number is empty.
#[derive(Debug, Clone, Copy, Default)]
struct Place {
    start: u32,
    len: u32,
}

impl Place {
    fn new(start: usize, len: usize) -> Place {
        let (start, len) = (start as u32, len as u32);
        Place { start, len }
    }

    fn end(self) -> u32 {
        self.start + self.len
    }

    /// Returns what is left of this place without its first `len` bytes.
    fn after(self, len: usize) -> Place {
        Place::new(self.start as usize + len, self.len as usize - len)
    }
}

impl Chunk {
    /// Returns one more than the highest number in use.
    pub fn numbers(&self) -> usize {
        self.numbers
    }

    pub fn contains(&self, number: usize) -> bool {
        number < self.numbers && self.place(number).len > 0
    }

    pub fn is_full(&self) -> bool {
        self.count == MAX_RECORDS || self.used >= FULL_BYTES
    }

    /// Returns true if a record may be given this length without leaving the chunk.
    pub fn can_resize(&self, number: usize, len: usize) -> bool {
        self.used - self.place(number).len as usize + len <= FULL_BYTES + MAX_LEN
    }

    #[inline]
    pub fn get(&self, number: usize) -> &[u8] {
        &self.bytes[self.range_of(number)]
    }

    #[inline]
    pub fn get_mut(&mut self, number: usize) -> &mut [u8] {
        let range = self.range_of(number);
        &mut self.bytes[range]
    }

    /// Adds a record with unspecified content under the lowest free number, and returns that number. The chunk must
    /// not be full.
    pub fn insert(&mut self, len: usize) -> usize {
        let mut number = if self.count == self.numbers {
            self.numbers
        } else {
            self.first_free
        };
        while self.contains(number) {
            number += 1;
        }
        if number * PLACE_LEN == self.directory {
            self.move_to_new_buffer(self.used + len);
        }
        self.numbers = self.numbers.max(number + 1);
        self.first_free = number + 1;
        self.count += 1;
        self.resize(number, len);
        number
    }

    /// Gives a record a new length and unspecified content.
    pub fn resize(&mut self, number: usize, len: usize) {
        assert!(
            (1..=MAX_LEN).contains(&len),
            "a record cannot have {len} bytes"
        );
        let old = self.place(number);
        self.used = self.used - old.len as usize + len;
        let start = if len <= old.len as usize {
            self.add_gap(old.after(len));
            old.start as usize
        } else {
            self.add_gap(old);
            self.set_place(number, Place::default());
            self.allocate(len)
        };
        self.set_place(number, Place::new(start, len));
    }

    pub fn remove(&mut self, number: usize) {
        let old = self.place(number);
        self.add_gap(old);
        self.set_place(number, Place::default());
        self.used -= old.len as usize;
        self.count -= 1;
        self.first_free = self.first_free.min(number);
        while self.numbers > 0 && !self.contains(self.numbers - 1) {
            self.numbers -= 1;
        }
    }

    /// Gives memory back if the chunk wastes more than its share plus `tolerated` bytes. Returns true if it did so.
    pub fn trim(&mut self, tolerated: usize) -> bool {
        if self.touched <= self.used + self.used / WASTE_DIVISOR + tolerated {
            return false;
        }
        if self.count == 0 {
            *self = Chunk::default();
        } else {
            self.move_to_new_buffer(self.used);
        }
        true
    }

    /// Returns the start of `len` free bytes, which `used` must include already.
    fn allocate(&mut self, len: usize) -> usize {
        let fitting = self.gaps.iter_mut().filter(|gap| gap.len as usize >= len);
        if let Some(gap) = fitting.min_by_key(|gap| gap.len) {
            return std::mem::replace(gap, gap.after(len)).start as usize;
        }
        let (room, allowed) = (self.bytes.len() - self.directory, with_gaps(self.used));
        if self.end + len > allowed.clamp(self.touched, room) {
            if allowed > room {
                self.move_to_new_buffer(self.used);
            } else {
                self.compact();
            }
        }
        self.end += len;
        self.touched = self.touched.max(self.end);
        self.end - len
    }

    fn add_gap(&mut self, mut gap: Place) {
        if gap.len == 0 {
            return;
        }
        for known in &mut self.gaps {
            if known.end() == gap.start || gap.end() == known.start {
                gap.start = gap.start.min(known.start);
                gap.len += std::mem::take(known).len;
            }
        }
        if gap.end() as usize == self.end {
            self.end = gap.start as usize;
        } else if let Some(smallest) = self.gaps.iter_mut().min_by_key(|known| known.len)
            && smallest.len < gap.len
        {
            *smallest = gap;
        }
    }

    /// Moves the records together within the buffer.
    fn compact(&mut self) {
        let numbers = (0..self.numbers).filter(|number| self.contains(*number));
        let mut records: Vec<_> = numbers
            .map(|number| (self.place(number).start, number as u32))
            .collect();
        records.sort_by_key(|(start, _)| *start);
        (self.end, self.gaps) = Default::default();
        for (_, number) in records {
            let range = self.range_of(number as usize);
            self.set_place(number as usize, Place::new(self.end, range.len()));
            self.bytes
                .copy_within(range.clone(), self.directory + self.end);
            self.end += range.len();
        }
    }

    /// Copies the records without gaps to a buffer that has room for another number and for `needed` bytes in all.
    fn move_to_new_buffer(&mut self, needed: usize) {
        let sizes = |grow: fn(usize) -> usize| {
            let directory = grow(self.numbers + 1).min(MAX_RECORDS) * PLACE_LEN;
            (directory, directory + grow(needed).min(MAX_ROOM))
        };
        // The untouched pages of a mapping take no memory, so ample room costs nothing and saves further copies.
        let (ample, tight) = (sizes(|size| 4 * size), sizes(|size| size + size / 4));
        let mapped = if tight.1 >= Buffer::MIN_MAPPED {
            Buffer::mapped(ample.1)
        } else {
            None
        };
        let (directory, bytes) = match mapped {
            Some(bytes) => (ample.0, bytes),
            None => (tight.0, Buffer::zeroed(tight.1)),
        };
        bytes.prepare(directory..directory + needed);
        let mut moved = Chunk {
            bytes,
            directory,
            end: 0,
            gaps: Default::default(),
            ..*self
        };
        for number in (0..self.numbers).filter(|number| self.contains(*number)) {
            let record = self.get(number);
            moved.set_place(number, Place::new(moved.end, record.len()));
            moved.get_mut(number).copy_from_slice(record);
            moved.end += record.len();
        }
        moved.touched = moved.end;
        *self = moved;
    }

    #[inline]
    fn range_of(&self, number: usize) -> Range<usize> {
        let place = self.place(number);
        self.directory + place.start as usize..self.directory + place.end() as usize
    }

    #[inline]
    fn place(&self, number: usize) -> Place {
        let mut bits = [0; size_of::<u64>()];
        bits[..PLACE_LEN].copy_from_slice(&self.bytes[number * PLACE_LEN..][..PLACE_LEN]);
        let bits = u64::from_le_bytes(bits);
        Place::new(
            (bits >> LEN_BITS) as usize,
            (bits % (1 << LEN_BITS)) as usize,
        )
    }

    fn set_place(&mut self, number: usize, place: Place) {
        let bits = u64::from(place.start) << LEN_BITS | u64::from(place.len);
        self.bytes[number * PLACE_LEN..][..PLACE_LEN]
            .copy_from_slice(&bits.to_le_bytes()[..PLACE_LEN]);
    }

    /// Returns the bytes that the chunk has written.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        self.numbers * PLACE_LEN + self.touched
    }
}

/// Returns the room for records of this size and the gaps that they may have.
const fn with_gaps(used: usize) -> usize {
    used + used / GAP_DIVISOR
}
