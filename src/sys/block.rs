//! `Block`: a short run of shared bytes, whose memory the next block of its size reuses on any thread.
//!
//! glibc keeps freed memory in the arena that it came from. The leaves of a large value are replaced by whichever
//! thread changes it, so without this module each arena would grow to the size of the value. For the same reason, glibc
//! is told to return its free pages to the system once many blocks have been freed.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The capacities of blocks are multiples of this, up to `STEP * CLASSES`. Longer blocks are not reused.
const STEP: usize = 32;
const CLASSES: usize = 32;

/// A spare block is freed after one to two of these periods.
const PERIOD: Duration = Duration::from_secs(1);

/// The pages are returned each time that blocks of so many bytes have been freed.
const TRIM_BYTES: usize = 4 << 20;

struct Spare {
    blocks: Vec<Arc<[u8]>>,
    /// So many of the first blocks have not been needed in this period.
    unused: usize,
}

/// No thread waits while it holds one of these locks, so the simulator need not know them.
static SPARE: [Mutex<Spare>; CLASSES] = [const {
    Mutex::new(Spare {
        blocks: Vec::new(),
        unused: 0,
    })
}; CLASSES];
static PERIOD_BEGAN: Mutex<Option<Instant>> = Mutex::new(None);
static UNTRIMMED: AtomicUsize = AtomicUsize::new(0);

fn spare_for(len: usize) -> Option<&'static Mutex<Spare>> {
    SPARE.get(len.checked_sub(1)? / STEP)
}

/// By itself, glibc returns only the end of an arena, which a single allocation can keep in place.
#[allow(unsafe_code)] // No library offers this function to safe code.
fn return_free_pages() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: This is the signature in glibc's `malloc.h`. The function takes no pointer, and locks each arena.
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}

#[derive(Clone, Default)]
pub(crate) struct Block {
    bytes: Option<Arc<[u8]>>,
    len: u32,
}

impl Block {
    pub fn concat(parts: &[&[u8]]) -> Block {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let reused = spare_for(len).and_then(|spare| {
            let mut spare = spare.lock();
            let block = spare.blocks.pop();
            spare.unused = spare.unused.min(spare.blocks.len());
            block
        });
        let mut bytes =
            reused.unwrap_or_else(|| std::iter::repeat_n(0, len.next_multiple_of(STEP)).collect());
        let mut rest = Arc::get_mut(&mut bytes).expect("a spare block has no other owner");
        for part in parts {
            let (own, later) = rest.split_at_mut(part.len());
            own.copy_from_slice(part);
            rest = later;
        }
        Block {
            bytes: Some(bytes),
            len: u32::try_from(len).expect("a block fits into a message"),
        }
    }

    pub fn is_shared(&self) -> bool {
        self.bytes
            .as_ref()
            .is_some_and(|bytes| Arc::strong_count(bytes) > 1)
    }

    /// Frees the spare blocks that have not been needed for a while. Call this now and then.
    pub fn free_unused() {
        let mut began = PERIOD_BEGAN.lock();
        if began.is_some_and(|began| began.elapsed() < PERIOD) {
            return;
        }
        *began = Some(Instant::now());
        drop(began);
        for spare in &SPARE {
            let mut spare = spare.lock();
            let unused = spare.unused;
            let needed = spare.blocks.split_off(unused);
            spare.unused = needed.len();
            let freed_without_the_lock = std::mem::replace(&mut spare.blocks, needed);
            drop(spare);
            UNTRIMMED.fetch_add(
                freed_without_the_lock.iter().map(|it| it.len()).sum(),
                Relaxed,
            );
        }
        if UNTRIMMED.load(Relaxed) >= TRIM_BYTES {
            UNTRIMMED.store(0, Relaxed);
            return_free_pages();
        }
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        if self.is_shared() {
            return;
        }
        let Some(bytes) = self.bytes.take() else {
            return;
        };
        match spare_for(bytes.len()) {
            Some(spare) => spare.lock().blocks.push(bytes),
            None => _ = UNTRIMMED.fetch_add(bytes.len(), Relaxed),
        }
    }
}

impl Deref for Block {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.bytes
            .as_ref()
            .map_or(&[], |bytes| &bytes[..self.len as usize])
    }
}
