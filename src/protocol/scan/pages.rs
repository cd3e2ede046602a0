//! The sizes of the pages in which many keys travel, and the pause between two pages.

use std::time::Duration;

use crate::diststore::ListedKey;
use crate::sys::{processor_time, thread};

/// The maximum size of one page for another node or a client, in bytes.
pub(crate) const PAGE: usize = 1024 * 1024;

/// The page size while the sending node is busy with clients. Copying such a page takes about a millisecond.
pub(crate) const SMALL_PAGE: usize = 128 * 1024;

/// The number of bytes that a listed key takes in a page in addition to the key and the value.
pub(crate) const OVERHEAD: usize = 40;

/// While clients keep nodes busy, a thread pauses after each page of keys for this multiple of the CPU time
/// that it spent on the page. The sending node works about as long, so a transfer uses a sixteenth of a core.
const PAUSE_PER_WORK: u32 = 30;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// The scan [yields](yield_to_clients) while the members are busy.
    Low,
    Normal,
}

/// Returns the number of bytes that a listed key takes in a page.
pub(crate) fn size(listed: &ListedKey) -> usize {
    listed.key.len() + listed.value.as_ref().map_or(0, Vec::len) + OVERHEAD
}

/// Pauses after a page of keys, to leave the CPU to clients. `before` is this thread's CPU time before the page.
///
/// The pause is based on CPU time and not on elapsed time. On a busy host a thread spends most of its time
/// waiting, and counting that time would make the pauses far too long.
pub(crate) fn yield_to_clients(before: Duration) {
    thread::sleep(processor_time().saturating_sub(before) * PAUSE_PER_WORK);
}
