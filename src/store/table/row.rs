//! `Row`: a key with its entry, and the bytes in which a table stores it.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | the version |
//! | 4 | the key's point |
//! | 2 | in a small row, the length of the key |
//! | 1 | the flags |
//! | 4 | the time stamp (`recency`) |
//! | the rest of a small row | the key, the value and, if the value expires, the expiry time |
//! | the rest of a large row | the position of its key and value in the stripe's list of large rows |
//!
//! A large row keeps its key and value in a [`Value`] of their own. Readers share that allocation, so that no
//! long copy is made while a stripe is locked.
//!
//! The memory of deleted small rows goes back to the operating system when their chunk shrinks (`chunks`), although
//! the heap may keep the space of their index entries.

use super::recency::Stamp;
use crate::protocol::placement::Key;
use crate::protocol::versions::{Entry, Value};

/// The estimated memory for a row in addition to its key and value, in bytes.
pub(super) const OVERHEAD: usize = 50;

/// The maximum size of the key and the value of a small row together, in bytes.
pub(super) const MAX_SMALL: usize = 256;

/// The positions of the fields in an encoded row.
const POINT_AT: usize = 8;
const KEY_LEN_AT: usize = 12;
const FLAGS_AT: usize = 14;
const STAMP_AT: usize = 15;
const HEADER: usize = 19;

const TOMBSTONE: u8 = 1;
const PENDING: u8 = 2;
const EXPIRES: u8 = 4;
const LARGE: u8 = 8;

/// The estimated memory of some rows, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Usage {
    /// The memory of the keys that have a value, including their values.
    pub values: usize,
    pub tombstones: usize,
}

impl Usage {
    /// Returns the memory that an entry takes in a table.
    pub fn of(key: Key<'_>, entry: &Entry) -> Usage {
        let bytes = entry.value_len();
        Usage::of_row(key.bytes.len() + bytes + OVERHEAD, entry.is_tombstone())
    }

    fn of_row(size: usize, is_tombstone: bool) -> Usage {
        let tombstones = if is_tombstone { size } else { 0 };
        let values = size - tombstones;
        Usage { values, tombstones }
    }
}

/// A borrowed key with its entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Row<'a> {
    pub(super) point: u32,
    pub version: i64,
    pub is_tombstone: bool,
    pub(super) is_pending: bool,
    pub(super) stamp: Stamp,
    key: &'a [u8],
    /// Empty for a tombstone.
    value: &'a [u8],
    expires_at: Option<i64>,
    /// The allocation that holds the key and the value of a large row.
    shared: Option<&'a Value>,
}

impl<'a> Row<'a> {
    pub(super) const MAX_ENCODED_LEN: usize = HEADER + MAX_SMALL + size_of::<i64>();

    /// Returns the allocation that the row of an entry needs, or `None` if the row is small. The key must be
    /// shorter than 4 GiB.
    pub(super) fn share(key: Key<'_>, entry: &Entry) -> Option<Value> {
        if key.bytes.len() + entry.value_len() <= MAX_SMALL {
            return None;
        }
        Some(match &entry.value {
            Some(value) => value.clone().with_key(key.bytes),
            None => Value::of(key.bytes, b""),
        })
    }

    /// Creates the committed row for an entry. `shared` is the result of [`Row::share`].
    pub(super) fn new(key: Key<'a>, entry: &'a Entry, shared: Option<&'a Value>) -> Row<'a> {
        Row {
            point: key.point,
            version: entry.version,
            is_tombstone: entry.is_tombstone(),
            is_pending: false,
            stamp: 0,
            key: key.bytes,
            value: entry.value.as_deref().unwrap_or_default(),
            expires_at: entry.expires_at(),
            shared,
        }
    }

    /// Reverses [`encode`](Row::encode). `large` holds the keys and values of the stripe's large rows.
    #[inline(always)] // Most callers need only the key, and the compiler can then skip the other fields.
    pub(super) fn decode(bytes: &'a [u8], large: &'a [Option<Value>]) -> Row<'a> {
        let shared = Row::large_position(bytes).and_then(|at| large[at as usize].as_ref());
        let (header, rest) = bytes.split_at(HEADER);
        let flags = header[FLAGS_AT];
        let (key, value, expires_at) = match shared {
            Some(pair) => (pair.key(), &**pair, pair.expires_at()),
            None => {
                let (key, rest) =
                    rest.split_at(u16::from_ne_bytes(field(header, KEY_LEN_AT)).into());
                match rest.split_last_chunk() {
                    Some((value, time)) if flags & EXPIRES != 0 => {
                        (key, value, Some(i64::from_ne_bytes(*time)))
                    }
                    _ => (key, rest, None),
                }
            }
        };
        Row {
            point: u32::from_ne_bytes(field(header, POINT_AT)),
            version: i64::from_ne_bytes(field(header, 0)),
            is_tombstone: flags & TOMBSTONE != 0,
            is_pending: flags & PENDING != 0,
            stamp: Stamp::from_ne_bytes(field(header, STAMP_AT)),
            key,
            value,
            expires_at,
            shared,
        }
    }

    /// Returns the position that an encoded row refers to, or `None` if the row is small.
    #[inline]
    pub(super) fn large_position(encoded: &[u8]) -> Option<u32> {
        (encoded[FLAGS_AT] & LARGE != 0).then(|| u32::from_ne_bytes(field(encoded, HEADER)))
    }

    pub(super) fn encoded_len(&self) -> usize {
        match self.shared {
            Some(_) => HEADER + size_of::<u32>(),
            None => HEADER + self.content_len(),
        }
    }

    /// Writes the row into `bytes`, which must have its [`encoded_len`](Row::encoded_len). A large row refers
    /// to `large_position`.
    pub(super) fn encode(&self, bytes: &mut [u8], large_position: u32) {
        let (header, rest) = bytes.split_at_mut(HEADER);
        header[..POINT_AT].copy_from_slice(&self.version.to_ne_bytes());
        header[POINT_AT..KEY_LEN_AT].copy_from_slice(&self.point.to_ne_bytes());
        header[FLAGS_AT] = u8::from(self.is_tombstone) * TOMBSTONE
            + u8::from(self.is_pending) * PENDING
            + u8::from(self.expires_at.is_some()) * EXPIRES;
        Row::restamp(header, self.stamp);
        if self.shared.is_some() {
            header[FLAGS_AT] |= LARGE;
            rest.copy_from_slice(&large_position.to_ne_bytes());
            return;
        }
        header[KEY_LEN_AT..FLAGS_AT].copy_from_slice(&(self.key.len() as u16).to_ne_bytes());
        let (key, rest) = rest.split_at_mut(self.key.len());
        let (value, rest) = rest.split_at_mut(self.value.len());
        key.copy_from_slice(self.key);
        value.copy_from_slice(self.value);
        if let Some(time) = self.expires_at {
            rest.copy_from_slice(&time.to_ne_bytes());
        }
    }

    /// Marks an encoded row as committed.
    pub(super) fn mark_committed(encoded: &mut [u8]) {
        encoded[FLAGS_AT] &= !PENDING;
    }

    /// Sets the time stamp of an encoded row.
    pub(super) fn restamp(encoded: &mut [u8], stamp: Stamp) {
        encoded[STAMP_AT..HEADER].copy_from_slice(&stamp.to_ne_bytes());
    }

    pub fn key(&self) -> Key<'a> {
        Key {
            bytes: self.key,
            point: self.point,
        }
    }

    pub fn entry(&self) -> Entry {
        Entry {
            version: self.version,
            value: (!self.is_tombstone).then(|| self.pair()),
        }
    }

    /// Returns the key and the value in one allocation. The value is empty for a tombstone.
    pub(super) fn pair(&self) -> Value {
        match self.shared {
            Some(pair) => pair.clone(),
            None => Value::of(self.key, self.value).until(self.expires_at),
        }
    }

    pub(super) fn shared(&self) -> Option<&'a Value> {
        self.shared
    }

    /// Returns the value, which is empty for a tombstone.
    pub fn value(&self) -> &'a [u8] {
        self.value
    }

    /// Returns the length of the value, or 0 for a tombstone.
    pub fn value_len(&self) -> usize {
        self.value.len()
    }

    /// Returns the expiry time of the value, if it has one.
    pub fn expires_at(&self) -> Option<i64> {
        self.expires_at
    }

    /// Returns true if the write is committed, so that the row may be read.
    pub fn is_committed(&self) -> bool {
        !self.is_pending
    }

    /// Returns true unless the row is a committed deletion. A pending deletion may still be rolled back.
    pub fn may_have_value(&self) -> bool {
        !self.is_tombstone || self.is_pending
    }

    pub(super) fn usage(&self) -> Usage {
        Usage::of_row(self.size(), self.is_tombstone)
    }

    /// Returns the estimated size of the row in bytes.
    pub fn size(&self) -> usize {
        self.content_len() + OVERHEAD
    }

    /// Returns the size of the key, the value and the expiry time in bytes.
    fn content_len(&self) -> usize {
        let time = self.expires_at.map_or(0, |_| size_of::<i64>());
        self.key.len() + self.value.len() + time
    }
}

/// Returns the `N` bytes of an encoded row that start at the position `at`.
#[inline]
fn field<const N: usize>(encoded: &[u8], at: usize) -> [u8; N] {
    let mut bytes = [0; N];
    bytes.copy_from_slice(&encoded[at..at + N]);
    bytes
}
