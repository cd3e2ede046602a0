//! The on-disk encoding of an entry, which is called a row.
//!
//! The on-disk key is the key's ring position (its point) in big-endian order, followed by the key itself.
//! Rows therefore sort in the same order as the table, and each stripe is one contiguous range. A row contains
//! flags, the version, the write's id (if known), the expiry time (if any), and the value.
//!
//! A tombstone stays on disk until it is swept, and takes the size of its key plus about 40 bytes.

use crate::protocol::large::Attachment;
use crate::protocol::placement::Key;
use crate::protocol::request::{WriteId, WriteOutcome};
use crate::protocol::transactions::{Intent, is_record};
use crate::protocol::versions::{Entry, Value};

/// The size of a point, in bytes.
const POINT: usize = 4;

/// The size of the flags plus the version, and the size of a write id, in bytes.
const HEAD: usize = 9;
const ID: usize = 16;

/// The approximate size of a row in the engine's tables, without its key and value. The engine adds a few bytes
/// of its own.
pub(crate) const STORED_OVERHEAD: usize = POINT + HEAD + ID + 16;

/// The flag bits in the first byte of a row.
const TOMBSTONE: u8 = 1;
const HAS_ID: u8 = 2;
const EXISTED: u8 = 4;
const ROLLED_BACK: u8 = 8;
const EXPIRES: u8 = 16;

/// A row to write to disk, or to remove from it.
#[derive(Debug, Clone)]
pub struct RowWrite {
    /// The key on disk.
    pub key: Vec<u8>,
    /// The version of the entry. A removal has the highest possible version.
    pub version: i64,
    /// The encoded row, or `None` to remove the key.
    pub row: Option<Vec<u8>>,
    /// The contents of the value's links, for the `archive`.
    pub(super) attachment: Option<Box<Attachment>>,
}

/// An entry that was loaded from disk, together with the write that created it, if that is known.
#[derive(Debug, PartialEq, Eq)]
pub struct Stored<'a> {
    /// The key.
    pub key: Key<'a>,
    /// The key's entry.
    pub entry: Entry,
    /// The id and result of the key's last write.
    pub write: Option<(WriteId, WriteOutcome)>,
}

impl RowWrite {
    /// Returns the row write that stores `entry`. The id and result of `write` are stored too, unless it was a
    /// conditional write whose condition failed, because such a write did not create the entry.
    pub fn write(key: Key<'_>, entry: &Entry, write: Option<(WriteId, WriteOutcome)>) -> RowWrite {
        let write = write.filter(|(_, outcome)| !outcome.is_unmet);
        let mut flags = if entry.is_tombstone() { TOMBSTONE } else { 0 };
        if let Some((_, outcome)) = write {
            flags |= HAS_ID | if outcome.existed { EXISTED } else { 0 };
            flags |= if outcome.is_undone { ROLLED_BACK } else { 0 };
        }
        let expires_at = entry.expires_at();
        flags |= if expires_at.is_some() { EXPIRES } else { 0 };
        let mut row = Vec::with_capacity(HEAD + ID + entry.value.as_deref().map_or(0, <[u8]>::len));
        row.push(flags);
        row.extend(entry.version.to_be_bytes());
        if let Some((id, _)) = write {
            row.extend(id.origin.to_be_bytes());
            row.extend(id.number.to_be_bytes());
        }
        row.extend(expires_at.map(i64::to_be_bytes).into_iter().flatten());
        row.extend_from_slice(entry.value.as_deref().unwrap_or_default());
        RowWrite {
            row: Some(row),
            version: entry.version,
            attachment: entry.attachment().cloned().map(Box::new),
            ..RowWrite::remove(key)
        }
    }

    /// Returns the row write that stores these bytes with version 1.
    pub(super) fn of_bytes(key: Key<'_>, value: &[u8]) -> RowWrite {
        let version = 1_i64;
        RowWrite {
            row: Some([&[0], &version.to_be_bytes()[..], value].concat()),
            version,
            ..RowWrite::remove(key)
        }
    }

    /// Returns the row write that removes a key, for use after the key has been dropped from the table.
    pub fn remove(key: Key<'_>) -> RowWrite {
        RowWrite {
            key: [&key.point.to_be_bytes(), key.bytes].concat(),
            version: i64::MAX,
            row: None,
            attachment: None,
        }
    }

    /// Returns a row write that makes the disk write something, but alters no row. It removes the empty key at
    /// point 0, which no row can have, because the empty key hashes to another point.
    pub fn without_effect() -> RowWrite {
        RowWrite::remove(Key {
            point: 0,
            bytes: b"",
        })
    }

    /// Returns the key in the form that the table uses.
    pub fn table_key(&self) -> Key<'_> {
        key_of(&self.key).unwrap_or(Key::new(&self.key))
    }

    /// Returns true if the row holds an intent, a commit record or a receipt.
    pub(crate) fn is_internal(&self) -> bool {
        let Some(row @ [flags, ..]) = self.row.as_deref() else {
            return false;
        };
        if flags & TOMBSTONE != 0 {
            return false;
        }
        let start = if flags & HAS_ID == 0 { HEAD } else { HEAD + ID };
        let is_intent = flags & EXPIRES == 0 && row.get(start..).and_then(Intent::within).is_some();
        is_intent || is_record(self.table_key().bytes)
    }

    /// Returns true if `row`, a stored row for the same key, has a higher version than this row write.
    pub fn is_older_than(&self, row: &[u8]) -> bool {
        decode(&self.key, row).is_some_and(|stored| stored.entry.version > self.version)
    }

    /// Returns the approximate size of the row write in memory, in bytes.
    pub fn size(&self) -> usize {
        let patch = self.attachment.as_deref().map_or(0, Attachment::patch_len);
        self.key.len() + self.row.as_ref().map_or(0, Vec::len) + patch
    }
}

fn key_of(bytes: &[u8]) -> Option<Key<'_>> {
    let (point, bytes) = bytes.split_first_chunk::<POINT>()?;
    let point = u32::from_be_bytes(*point);
    Some(Key { point, bytes })
}

/// Decodes a row. Returns `None` if it is damaged.
pub fn decode<'a>(key: &'a [u8], row: &[u8]) -> Option<Stored<'a>> {
    let key = key_of(key)?;
    let (flags, row) = row.split_first()?;
    let (version, mut value) = row.split_first_chunk()?;
    let version = i64::from_be_bytes(*version);
    let mut number = || {
        let (number, rest) = value.split_first_chunk()?;
        value = rest;
        Some(i64::from_be_bytes(*number))
    };
    let mut write = None;
    if flags & HAS_ID != 0 {
        let id = WriteId {
            origin: number()?,
            number: number()?,
        };
        let outcome = WriteOutcome {
            version,
            existed: flags & EXISTED != 0,
            is_undone: flags & ROLLED_BACK != 0,
            is_unmet: false,
        };
        write = Some((id, outcome));
    }
    let expires_at = match flags & EXPIRES {
        0 => None,
        _ => Some(number()?),
    };
    let value = (flags & TOMBSTONE == 0).then(|| Value::of(key.bytes, value).until(expires_at));
    let entry = Entry { version, value };
    Some(Stored { key, entry, write })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_read_as_it_was_written() {
        let key = Key::new(b"key");
        let id = WriteId {
            origin: -7,
            number: 8,
        };
        let value = |value: &[u8]| Some(Value::of(key.bytes, value));
        let expiring = value(b"value").map(|value| value.until(Some(7)));
        for value in [None, value(b""), value(b"value"), expiring] {
            let entry = Entry {
                version: i64::MAX - 3,
                value,
            };
            let outcome = WriteOutcome {
                version: entry.version,
                existed: true,
                ..WriteOutcome::default()
            };
            for write in [None, Some((id, outcome))] {
                let row_write = RowWrite::write(key, &entry, write);
                let entry = entry.clone();
                let row = row_write.row.as_deref().unwrap_or_default();
                let expected = Stored { key, entry, write };
                assert_eq!(decode(&row_write.key, row), Some(expected));
                let cut = &row[..HEAD - 1];
                assert_eq!(decode(&row_write.key, cut), None);
            }
        }
    }
}
