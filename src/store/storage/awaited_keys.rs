//! `AwaitedKeys`: the keys at which this node, as their primary, has turned a write away because of an intent.

use std::collections::BTreeSet;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::protocol::placement::KeyBytes;
use crate::sys::Mutex;

/// Further keys are left out. Their writes are retried, and add them later.
const MAX_KEYS: usize = 4096;

/// Shared between threads.
#[derive(Default)]
pub(crate) struct AwaitedKeys {
    /// The lock is held only to add or take keys.
    keys: Mutex<BTreeSet<KeyBytes>>,
    has_keys: AtomicBool,
    total: AtomicU64,
}

impl AwaitedKeys {
    pub fn add(&self, key: &[u8]) {
        let mut keys = self.keys.lock();
        if keys.len() < MAX_KEYS {
            keys.insert(key.into());
        }
        self.has_keys.store(true, Relaxed);
        self.total.fetch_add(1, Relaxed);
    }

    /// Returns how many attempts of writes have been turned away.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        !self.has_keys.load(Relaxed)
    }

    /// Removes and returns all keys.
    pub fn take(&self) -> BTreeSet<KeyBytes> {
        let mut keys = self.keys.lock();
        self.has_keys.store(false, Relaxed);
        mem::take(&mut keys)
    }
}
