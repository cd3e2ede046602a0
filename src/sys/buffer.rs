//! `Buffer`: memory that goes back to the operating system as soon as it is dropped.
//!
//! An allocator keeps freed memory for as long as anything near it is in use. The data that makes up most of a
//! node's memory therefore lives in mappings of its own. That works with every allocator, so it also works in a
//! program that embeds a node.

use std::ops::{Deref, DerefMut};

use memmap2::MmapMut;

/// A fixed number of bytes. The pages of a large buffer take no memory until they are written.
#[derive(Debug)]
pub(crate) enum Buffer {
    Heap(Box<[u8]>),
    Mapped(MmapMut),
}

impl Buffer {
    /// Smaller buffers come from the heap, because rounding them up to whole pages would waste too much.
    pub const MIN_MAPPED: usize = 16 * 1024;

    pub fn zeroed(len: usize) -> Buffer {
        // If the system refuses another mapping, the allocator may still have room.
        if len >= Buffer::MIN_MAPPED
            && let Ok(mapping) = MmapMut::map_anon(len)
        {
            return Buffer::Mapped(mapping);
        }
        Buffer::Heap(vec![0; len].into())
    }
}

impl Default for Buffer {
    fn default() -> Buffer {
        Buffer::Heap(Box::default())
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Buffer::Heap(bytes) => bytes,
            Buffer::Mapped(bytes) => bytes,
        }
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Buffer::Heap(bytes) => bytes,
            Buffer::Mapped(bytes) => bytes,
        }
    }
}
