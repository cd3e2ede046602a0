//! `Recycled`: a large [`Buffer`] that the next buffer of about its size can reuse.
//!
//! New pages cost several times as much as copying a value into them, and a write usually frees a value of about the
//! size that the next write needs.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

use super::Buffer;

/// The most bytes that wait for reuse.
const MAX_SPARE: usize = 8 << 20;

/// A spare buffer is reused if it exceeds the wanted length by no more than that length divided by this number.
const EXCESS_DIVISOR: usize = 8;

/// The spare buffers, oldest first. No thread waits while it holds the lock, so the simulator need not know it.
static SPARE: parking_lot::Mutex<VecDeque<Buffer>> = parking_lot::Mutex::new(VecDeque::new());

pub(crate) struct Recycled {
    buffer: Buffer,
    len: usize,
}

impl Recycled {
    /// Returns `len` bytes, all of which the caller must overwrite.
    pub fn new(len: usize) -> Recycled {
        let fits = |buffer: &Buffer| (len..=len + len / EXCESS_DIVISOR).contains(&buffer.len());
        let mut spare = SPARE.lock();
        let found = spare.iter().rposition(fits).and_then(|at| spare.remove(at));
        drop(spare);
        let buffer = found.unwrap_or_else(|| {
            let buffer = Buffer::zeroed(len.next_multiple_of(Buffer::MIN_MAPPED));
            buffer.prepare(0..len);
            buffer
        });
        Recycled { buffer, len }
    }

    /// Gives the spare buffers back to the operating system.
    pub fn release_spare() {
        let _unmapped_without_the_lock = std::mem::take(&mut *SPARE.lock());
    }
}

impl Drop for Recycled {
    fn drop(&mut self) {
        let mut unmapped_without_the_lock = Vec::new();
        let mut spare = SPARE.lock();
        spare.push_back(std::mem::take(&mut self.buffer));
        while spare.iter().map(|buffer| buffer.len()).sum::<usize>() > MAX_SPARE {
            unmapped_without_the_lock.extend(spare.pop_front());
        }
    }
}

impl Deref for Recycled {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer[..self.len]
    }
}

impl DerefMut for Recycled {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.buffer[..self.len]
    }
}
