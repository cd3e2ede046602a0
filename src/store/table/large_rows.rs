//! `LargeRows`: keeps track of the rows of a table whose values have links to large contents.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use foldhash::fast::RandomState;

use super::row::Row;
use crate::protocol::placement::KeyBytes;
use crate::sys::Mutex;

/// Shared between threads.
#[derive(Debug, Default)]
pub(crate) struct LargeRows {
    /// The size of each key's largest content. The lock is taken under the lock of a stripe.
    sizes: Mutex<HashMap<KeyBytes, usize, RandomState>>,
    memory: AtomicUsize,
}

impl LargeRows {
    /// Returns the estimated memory of the contents.
    pub fn memory(&self) -> usize {
        self.memory.load(Relaxed)
    }

    /// Returns the sizes and the keys of the values that have more than `size` bytes, largest first.
    pub fn above(&self, size: usize) -> Vec<(usize, KeyBytes)> {
        if self.memory() <= size / 2 {
            return Vec::new();
        }
        let sizes = self.sizes.lock();
        let above = sizes.iter().filter(|(_, own)| **own > size);
        let mut above = Vec::from_iter(above.map(|(key, own)| (*own, key.clone())));
        above.sort_unstable_by(|one, other| other.cmp(one));
        above
    }

    /// Records that a row of any kind is added, is removed, or replaces another.
    #[inline]
    pub(super) fn count_change(&self, added: Option<&Row<'_>>, removed: Option<&Row<'_>>) {
        if let Some(row) = added
            && let Some(attachment) = row.attachment()
        {
            let size = attachment.contents.iter().map(|it| it.link.size).max();
            self.sizes
                .lock()
                .insert(row.key().bytes.into(), size.unwrap_or(0));
            self.memory.fetch_add(attachment.memory(), Relaxed);
        }
        if let Some(row) = removed
            && let Some(attachment) = row.attachment()
        {
            if added.and_then(Row::attachment).is_none() {
                self.sizes.lock().remove(row.key().bytes);
            }
            self.memory.fetch_sub(attachment.memory(), Relaxed);
        }
    }
}
