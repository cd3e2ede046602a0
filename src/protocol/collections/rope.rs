//! `Rope`: a sequence in chunks, so that an insertion or a removal moves the elements of only one chunk.
//!
//! Clones share their chunks, because each script and transaction keeps a clone for a rollback.

use std::sync::Arc;

use smallvec::SmallVec;

/// A chunk is split once it has twice this many elements. The tests use short chunks, so that they have many.
const CHUNK: usize = if cfg!(test) { 2 } else { 512 };

#[derive(Debug, Clone)]
pub(super) struct Rope<T> {
    /// There is at least one chunk, and only a sole chunk can be empty.
    chunks: SmallVec<Arc<Vec<T>>, 1>,
    /// The positions at which the second and all later chunks begin.
    starts: Vec<u32>,
}

impl<T: Copy> Rope<T> {
    pub fn new(elements: Vec<T>) -> Rope<T> {
        let starts = (CHUNK as u32..elements.len() as u32)
            .step_by(CHUNK)
            .collect();
        let chunks = if elements.len() <= CHUNK {
            SmallVec::from([Arc::new(elements)])
        } else {
            elements
                .chunks(CHUNK)
                .map(|chunk| Arc::new(chunk.to_vec()))
                .collect()
        };
        Rope { chunks, starts }
    }

    pub fn len(&self) -> usize {
        let last = self.starts.len();
        self.start_of(last) + self.chunks[last].len()
    }

    pub fn iter(&self) -> impl Iterator<Item = T> {
        self.chunks.iter().flat_map(|chunk| chunk.iter().copied())
    }

    pub fn get(&self, position: usize) -> T {
        let (chunk, offset) = self.locate(position);
        self.chunks[chunk][offset]
    }

    /// Works like [`slice::partition_point`].
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let chunk = self.chunks[1..].partition_point(|chunk| is_before(&chunk[0]));
        self.start_of(chunk) + self.chunks[chunk].partition_point(is_before)
    }

    pub fn insert(&mut self, position: usize, element: T) {
        let (chunk, offset) = self.locate(position);
        let elements = Arc::make_mut(&mut self.chunks[chunk]);
        elements.insert(offset, element);
        self.starts[chunk..]
            .iter_mut()
            .for_each(|start| *start += 1);
        if elements.len() == 2 * CHUNK {
            let second_half = Arc::new(elements.split_off(CHUNK));
            self.chunks.insert(chunk + 1, second_half);
            self.starts
                .insert(chunk, (position - offset + CHUNK) as u32);
        }
    }

    pub fn remove(&mut self, position: usize) -> T {
        let (chunk, offset) = self.locate(position);
        let element = Arc::make_mut(&mut self.chunks[chunk]).remove(offset);
        self.starts[chunk..]
            .iter_mut()
            .for_each(|start| *start -= 1);
        if self.chunks[chunk].is_empty() && self.chunks.len() > 1 {
            self.chunks.remove(chunk);
            self.starts.remove(chunk.saturating_sub(1));
        }
        element
    }

    fn start_of(&self, chunk: usize) -> usize {
        self.starts[..chunk]
            .last()
            .map_or(0, |start| *start as usize)
    }

    /// Returns the chunk that holds a position, and the offset within that chunk.
    fn locate(&self, position: usize) -> (usize, usize) {
        let chunk = self
            .starts
            .partition_point(|start| *start as usize <= position);
        (chunk, position - self.start_of(chunk))
    }
}
