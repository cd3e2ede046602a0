//! `Buffer`: memory that goes back to the operating system as soon as it is dropped.
//!
//! An allocator keeps freed memory for as long as anything near it is in use. The data that makes up most of a
//! node's memory therefore lives in mappings of its own. That works with every allocator, so it also works in a
//! program that embeds a node.
//!
//! Linux allows a process 65,530 mappings by default, and threads need them too. Buffers take at most a quarter of
//! them, and further buffers come from the heap.

use std::ops::{Deref, DerefMut, Range};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use memmap2::MmapMut;

const MAX_MAPPINGS: usize = 16_000;

/// The number of mapped buffers in this process.
static MAPPINGS: AtomicUsize = AtomicUsize::new(0);

/// A fixed number of bytes. The pages of a mapped buffer take no memory until they are written.
#[derive(Debug)]
pub(crate) enum Buffer {
    Heap(Box<[u8]>),
    Mapped(MmapMut),
}

impl Buffer {
    /// Smaller buffers come from the heap, because rounding them up to whole pages would waste too much.
    pub const MIN_MAPPED: usize = 4 * 1024;

    pub fn zeroed(len: usize) -> Buffer {
        // If there can be no further mapping, the allocator may still have room.
        if len >= Buffer::MIN_MAPPED
            && let Some(buffer) = Buffer::mapped(len)
        {
            return buffer;
        }
        Buffer::Heap(vec![0; len].into())
    }

    /// Returns a zeroed buffer with a mapping of its own, or `None` if there can be no further mapping.
    pub fn mapped(len: usize) -> Option<Buffer> {
        if MAPPINGS.load(Relaxed) >= MAX_MAPPINGS {
            return None;
        }
        let mapping = MmapMut::map_anon(len).ok()?;
        // Linux joins neighboring mappings, and a huge page would then make their unwritten parts resident.
        #[cfg(target_os = "linux")]
        let _ = mapping.advise(memmap2::Advice::NoHugePage);
        MAPPINGS.fetch_add(1, Relaxed);
        Some(Buffer::Mapped(mapping))
    }

    /// Announces that a range is about to be written. Getting its pages at once is faster than a fault for each.
    #[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
    pub fn prepare(&self, range: Range<usize>) {
        #[cfg(target_os = "linux")]
        if let Buffer::Mapped(mapping) = self {
            let _ = mapping.advise_range(memmap2::Advice::PopulateWrite, range.start, range.len());
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Buffer::Mapped(_) = self {
            MAPPINGS.fetch_sub(1, Relaxed);
        }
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
