//! `Row`: the form in which a table stores a key and its entry.

use std::cell::Cell;
use std::cmp::Ordering;

use crate::store::placement::Key;
use crate::store::versions::{Entry, Value, written_at};

/// The estimated memory for a row in addition to its key and value, in bytes.
pub(super) const OVERHEAD: usize = 100;

/// The details of a tombstone that a sweep uses to decide whether to drop it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tombstone {
    /// When the key was deleted, in milliseconds since 1970 on the primary's clock.
    pub deleted_at: i64,
    /// The number of age-counting sweeps that the tombstone has survived.
    pub age: u8,
}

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

/// A key and its entry in one allocation, or just a key to search for. Rows are ordered by their keys. Most
/// comparisons are decided by the points alone, without reading the key bytes.
#[derive(Debug)]
pub(crate) struct Row<'a> {
    pub(super) point: u32,
    pub version: i64,
    pub is_tombstone: bool,
    pub(super) is_unfinished: Cell<bool>,
    /// The number of age-counting sweeps that the row has survived.
    pub(super) age: Cell<u8>,
    bytes: Bytes<'a>,
}

#[derive(Debug)]
enum Bytes<'a> {
    /// A key with its value. The value is empty for a tombstone.
    Stored(Value),
    /// A key to search for.
    Wanted(&'a [u8]),
}

impl<'a> Row<'a> {
    /// Creates the row for an entry. The key must be shorter than 4 GiB.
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

    /// Creates a probe row, which is used only to search for `key`.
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

    /// Returns the value, or `None` for a tombstone.
    pub fn value(&self) -> Option<&Value> {
        match &self.bytes {
            Bytes::Stored(value) if !self.is_tombstone => Some(value),
            _ => None,
        }
    }

    /// Returns the expiry time of the value, if it has one.
    pub fn expires_at(&self) -> Option<i64> {
        self.value()?.expires_at()
    }

    pub(super) fn tombstone(&self) -> Option<Tombstone> {
        self.is_tombstone.then(|| Tombstone {
            deleted_at: written_at(self.version),
            age: self.age.get(),
        })
    }

    /// Returns true if the write is committed, so that the row may be read.
    pub fn is_finished(&self) -> bool {
        !self.is_unfinished.get()
    }

    pub(super) fn usage(&self) -> Usage {
        Usage::of_row(self.size(), self.is_tombstone)
    }

    /// Returns the estimated size of the row in bytes.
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
