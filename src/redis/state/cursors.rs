//! `Cursors`: expresses the position of a `SCAN` as a number.
//!
//! A scan follows the ring, so a position is usually a point, which means the same at every node. But any number of
//! keys can share a point. A position between two of them is a key, which this node remembers under its hash.
//!
//! All cursors are below 2⁵³, because some clients keep them in floating-point numbers.

use xxhash_rust::xxh3::xxh3_64;

use crate::protocol::placement::Key;
use crate::protocol::stripes::stripe_of;
use crate::redis::recent::Recent;
use crate::sys::Mutex;

/// A point follows this bit.
const POINT: u64 = 1 << 33;

/// A stripe and the hash of a key follow this bit.
const KEY: u64 = 1 << 52;
const HASH_BITS: u32 = 44;

/// The lock is held only to add or find a key.
pub(crate) struct Cursors(Mutex<Recent<u64, Vec<u8>>>);

impl Default for Cursors {
    fn default() -> Cursors {
        Cursors(Mutex::new(Recent::new(4096, 4 * 1024 * 1024)))
    }
}

impl Cursors {
    /// Returns the cursor for a scan that has passed the point `passed`, and continues with the key `next`.
    pub fn before(&self, next: Key<'_>, passed: u32) -> u64 {
        if next.point != passed {
            return at(next.point);
        }
        let cursor = KEY
            | (stripe_of(next) as u64) << HASH_BITS
            | xxh3_64(next.bytes) >> (u64::BITS - HASH_BITS);
        self.0
            .lock()
            .insert(cursor, next.bytes.to_vec(), next.bytes.len());
        cursor
    }

    pub fn key_of(&self, cursor: u64) -> Option<Vec<u8>> {
        self.0.lock().get(&cursor)
    }
}

pub(crate) fn at(point: u32) -> u64 {
    POINT | u64::from(point)
}

pub(crate) fn stands_for_key(cursor: u64) -> bool {
    (KEY..2 * KEY).contains(&cursor)
}

/// Returns the point of a cursor, or an earlier point if it stands for a key. Returns None if no scan has this cursor.
pub(crate) fn point_of(cursor: u64) -> Option<u32> {
    let start_of_stripe = |stripe: u64| Some((stripe as u32) << 24);
    if stands_for_key(cursor) {
        return start_of_stripe((cursor - KEY) >> HASH_BITS);
    }
    if cursor == 0 {
        return Some(0);
    }
    cursor.checked_sub(POINT)?.try_into().ok()
}
