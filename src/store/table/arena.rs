//! `Arena`: the memory in which a stripe keeps its rows or the blocks of an index.
//!
//! The heap cannot move an allocation. After deletions, each of its pages would still hold some row, and larger rows
//! would not fit in between. An arena therefore packs its *records* into [`Chunk`]s, which can move them.

use super::chunk::{Chunk, MAX_RECORDS};

/// The unused bytes that a chunk may keep until it is [tidied](Arena::tidy). Without them, a key that is set and
/// deleted in a small table would map and unmap a buffer each time.
const TOLERATED: usize = 16 << 10;

/// Names a record, wherever it is in its chunk.
pub(super) type Address = u32;

#[derive(Debug, Default)]
pub(super) struct Arena {
    chunks: Vec<Chunk>,
    /// All earlier chunks are full.
    first_open: usize,
}

impl Arena {
    /// Returns one more than the highest address in use.
    pub fn end(&self) -> Address {
        let last = self.chunks.iter().rposition(|chunk| chunk.numbers() > 0);
        last.map_or(0, |last| address_of(last, self.chunks[last].numbers()))
    }

    pub fn contains(&self, address: Address) -> bool {
        let (chunk, number) = split(address);
        self.chunks
            .get(chunk)
            .is_some_and(|chunk| chunk.contains(number))
    }

    #[inline]
    pub fn get(&self, address: Address) -> &[u8] {
        let (chunk, number) = split(address);
        self.chunks[chunk].get(number)
    }

    #[inline]
    pub fn get_mut(&mut self, address: Address) -> &mut [u8] {
        let (chunk, number) = split(address);
        self.chunks[chunk].get_mut(number)
    }

    /// Adds a record with unspecified content. It gets the lowest possible address, so that the last chunks drain.
    pub fn insert(&mut self, len: usize) -> Address {
        while self.chunks.get(self.first_open).is_some_and(Chunk::is_full) {
            self.first_open += 1;
        }
        if self.first_open == self.chunks.len() {
            // Most arenas never get a second chunk.
            self.chunks.reserve_exact(1);
            self.chunks.push(Chunk::default());
        }
        address_of(self.first_open, self.chunks[self.first_open].insert(len))
    }

    /// Gives a record a new length and unspecified content. Returns its address, which changes only if its chunk
    /// has too few bytes left.
    pub fn resize(&mut self, address: Address, len: usize) -> Address {
        let (at, number) = split(address);
        let chunk = &mut self.chunks[at];
        if !chunk.can_resize(number, len) {
            self.remove(address);
            return self.insert(len);
        }
        chunk.resize(number, len);
        chunk.trim(TOLERATED);
        if !chunk.is_full() {
            self.first_open = self.first_open.min(at);
        }
        address
    }

    pub fn remove(&mut self, address: Address) {
        self.abandon(address);
        self.chunks[split(address).0].trim(TOLERATED);
    }

    /// Removes a record, but leaves it to [`tidy`](Arena::tidy) to give the memory back. Removing many records in
    /// this way copies each chunk only once.
    pub fn abandon(&mut self, address: Address) {
        let (chunk, number) = split(address);
        self.chunks[chunk].remove(number);
        self.first_open = self.first_open.min(chunk);
    }

    /// Gives back the unused memory of one chunk. Returns false if there was nothing left to do.
    pub fn tidy(&mut self) -> bool {
        if self.chunks.iter_mut().any(|chunk| chunk.trim(0)) {
            return true;
        }
        self.chunks
            .truncate((self.end() as usize).div_ceil(MAX_RECORDS));
        self.chunks.shrink_to_fit();
        false
    }

    /// Returns the bytes that the chunks have written.
    #[cfg(test)]
    pub fn allocated(&self) -> usize {
        self.chunks.iter().map(Chunk::allocated).sum()
    }
}

fn address_of(chunk: usize, number: usize) -> Address {
    Address::try_from(chunk * MAX_RECORDS + number).expect("an arena has fewer than 2^21 chunks")
}

/// Reverses [`address_of`].
#[inline]
fn split(address: Address) -> (usize, usize) {
    (
        address as usize / MAX_RECORDS,
        address as usize % MAX_RECORDS,
    )
}

#[cfg(test)]
mod tests {
    use super::super::chunk::MAX_LEN;
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn records_of_any_length_keep_their_content_and_waste_at_most_a_fifth() {
        let mut rng = Rng::new(1);
        let mut below = |bound: usize| rng.below(bound);
        let (mut arena, mut model) = (Arena::default(), Vec::<(Address, Vec<u8>)>::new());
        for (count, max_len) in [
            (5_000, 40),
            (3_000, 2_000),
            (60, MAX_LEN),
            (500, 9_000),
            (3, 9),
        ] {
            for step in 0..4 * count {
                let bytes = vec![step as u8; 1 + below(max_len)];
                while model.len() > count {
                    let (address, expected) = model.swap_remove(below(model.len()));
                    assert!(arena.get(address) == expected);
                    arena.remove(address);
                }
                let address = if !model.is_empty() && below(2) == 0 {
                    let (address, expected) = model.swap_remove(below(model.len()));
                    assert!(arena.get(address) == expected);
                    arena.resize(address, bytes.len())
                } else {
                    arena.insert(bytes.len())
                };
                arena.get_mut(address).copy_from_slice(&bytes);
                model.push((address, bytes));
            }
            let used: usize = model.iter().map(|(_, bytes)| bytes.len()).sum();
            assert!(arena.allocated() <= used + used / 5 + arena.chunks.len() * 2 * TOLERATED);
        }
        model
            .iter()
            .for_each(|(address, _)| arena.abandon(*address));
        while arena.tidy() {}
        assert!(arena.chunks.is_empty());
    }
}
