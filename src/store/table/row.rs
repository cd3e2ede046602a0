//! `Row`: a key with its entry, as a table keeps it.

use std::cell::Cell;
use std::cmp::Ordering;

use crate::store::placement::Key;
use crate::store::versions::{Entry, Value, written_at};

/// Estimated bytes of a key beyond itself and its value.
pub(super) const OVERHEAD: usize = 100;

/// A tombstone, as a sweep sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tombstone {
    /// When the key was deleted, in milliseconds since 1970 by the clock of the primary.
    pub deleted_at: i64,
    /// How many sweeps that count the age have passed it.
    pub age: u8,
}

/// The estimated bytes of an entry in a table.
pub(super) fn estimated_size(key: Key<'_>, entry: &Entry) -> usize {
    key.bytes.len() + entry.value_len() + OVERHEAD
}

/// A key with its entry in one allocation, or a key alone to search by. Rows are ordered like
/// their keys: most comparisons are decided by the points, without reading the bytes.
#[derive(Debug)]
pub(crate) struct Row<'a> {
    pub(super) point: u32,
    pub version: i64,
    pub is_tombstone: bool,
    pub(super) is_unfinished: Cell<bool>,
    /// Sweeps that count the age and have passed the row.
    pub(super) age: Cell<u8>,
    bytes: Bytes<'a>,
}

#[derive(Debug)]
enum Bytes<'a> {
    /// A key with its value, which is empty in a tombstone.
    Stored(Value),
    /// A key to search by.
    Wanted(&'a [u8]),
}

impl<'a> Row<'a> {
    /// The entry of a key of at most 4 GiB.
    pub(super) fn new(key: Key<'_>, entry: Entry) -> Row<'a> {
        let Entry { version, value } = entry;
        let is_tombstone = value.is_none();
        let value = value.unwrap_or_else(|| Value::of(key.bytes, b""));
        Row {
            point: key.point,
            version,
            is_tombstone,
            is_unfinished: Cell::new(false),
            age: Cell::new(0),
            bytes: Bytes::Stored(value.with_key(key.bytes)),
        }
    }

    /// Searches for the row of that key.
    pub(super) fn wanted(key: Key<'a>) -> Row<'a> {
        Row {
            point: key.point,
            version: 0,
            is_tombstone: true,
            is_unfinished: Cell::new(false),
            age: Cell::new(0),
            bytes: Bytes::Wanted(key.bytes),
        }
    }

    pub fn key(&self) -> Key<'_> {
        let bytes = match &self.bytes {
            Bytes::Stored(value) => value.key(),
            Bytes::Wanted(bytes) => bytes,
        };
        let point = self.point;
        Key { bytes, point }
    }

    pub fn entry(&self) -> Entry {
        Entry {
            version: self.version,
            value: self.value().cloned(),
        }
    }

    /// The value. None in a tombstone.
    pub fn value(&self) -> Option<&Value> {
        match &self.bytes {
            Bytes::Stored(value) if !self.is_tombstone => Some(value),
            _ => None,
        }
    }

    /// When the value expires, if it does.
    pub fn expires_at(&self) -> Option<i64> {
        self.value()?.expires_at()
    }

    pub(super) fn tombstone(&self) -> Option<Tombstone> {
        self.is_tombstone.then(|| Tombstone {
            deleted_at: written_at(self.version),
            age: self.age.get(),
        })
    }

    /// Its write is finished: it may be read.
    pub fn is_finished(&self) -> bool {
        !self.is_unfinished.get()
    }

    /// The estimated bytes in a table.
    pub(super) fn size(&self) -> usize {
        let length = match &self.bytes {
            Bytes::Stored(value) => value.size(),
            Bytes::Wanted(bytes) => bytes.len(),
        };
        length + OVERHEAD
    }
}

impl Ord for Row<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_point = self.point.cmp(&other.point);
        by_point.then_with(|| self.key().bytes.cmp(other.key().bytes))
    }
}

impl PartialOrd for Row<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Row<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Row<'_> {}
