//! `InternalRows`: keeps track of the rows that transactions have stored in a table.
//!
//! Intents and commit records are listed, because a cleaner must find them. Receipts only need to be counted, because
//! they expire. Users cannot free a receipt, so the first few megabytes of receipts do not count as used memory.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use foldhash::fast::RandomState;

use super::row::Row;
use crate::protocol::placement::KeyBytes;
use crate::sys::Mutex;

/// The bytes of receipts that do not count towards the memory limit.
const RECEIPT_ALLOWANCE: usize = 8 << 20;

/// Shared between threads.
#[derive(Debug, Default)]
pub(crate) struct InternalRows {
    /// The keys of the intents and commit records. The lock is taken under the lock of a stripe.
    keys: Mutex<HashSet<KeyBytes, RandomState>>,
    /// The number of those keys.
    len: AtomicUsize,
    receipt_bytes: AtomicUsize,
}

impl InternalRows {
    /// Returns the number of intents and commit records.
    pub fn len(&self) -> usize {
        self.len.load(Relaxed)
    }

    /// Returns the keys of the intents and commit records, in order.
    pub fn keys(&self) -> Vec<KeyBytes> {
        let mut keys = Vec::from_iter(self.keys.lock().iter().cloned());
        keys.sort_unstable();
        keys
    }

    /// Returns the bytes of receipts that count towards the memory limit.
    pub fn counted_bytes(&self) -> usize {
        let bytes = self.receipt_bytes.load(Relaxed);
        bytes.saturating_sub(RECEIPT_ALLOWANCE)
    }

    /// Records that a row of any kind is added, is removed, or replaces another.
    pub(super) fn count_change(&self, added: Option<&Row<'_>>, removed: Option<&Row<'_>>) {
        let added = added.filter(|row| row.is_internal());
        let removed = removed.filter(|row| row.is_internal());
        if let Some(receipt) = added.filter(|row| row.is_receipt()) {
            self.receipt_bytes.fetch_add(receipt.size(), Relaxed);
        }
        if let Some(receipt) = removed.filter(|row| row.is_receipt()) {
            self.receipt_bytes.fetch_sub(receipt.size(), Relaxed);
        }
        let is_listed = |row: &&Row<'_>| !row.is_receipt();
        match (added.filter(is_listed), removed.filter(is_listed)) {
            (Some(row), None) => self.edit_keys(|keys| keys.insert(row.key().bytes.into())),
            (None, Some(row)) => self.edit_keys(|keys| keys.remove(row.key().bytes)),
            _ => (),
        }
    }

    fn edit_keys(&self, edit: impl FnOnce(&mut HashSet<KeyBytes, RandomState>) -> bool) {
        let mut keys = self.keys.lock();
        edit(&mut keys);
        self.len.store(keys.len(), Relaxed);
    }
}
