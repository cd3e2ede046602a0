//! `Row`: a key with its entry, and the bytes in which a table stores it.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | the version |
//! | 4 | the key's point |
//! | 1 | in a small row, the length of the key |
//! | 1 | the flags |
//! | 4 | the time stamp (`recency`) |
//! | the rest of a small row | the *content*: the key, the value and, if the value expires, the expiry time |
//! | the rest of any other row | where its content is (see `rows`), and the length of the key, in 4 bytes each |

use super::arena::{Address, Arena};
use super::recency::Stamp;
use crate::protocol::large::{Attachment, Link};
use crate::protocol::placement::Key;
use crate::protocol::transactions::{Intent, is_internal, is_record, links_in};
use crate::protocol::versions::{Entry, Value};

/// The estimated memory for a row in addition to its key and value, in bytes.
pub(crate) const OVERHEAD: usize = 50;

/// The maximum size of the content of a small row, in bytes.
const MAX_SMALL: usize = u8::MAX as usize;

/// The positions of the fields in an encoded row.
const POINT_AT: usize = 8;
const KEY_LEN_AT: usize = 12;
const FLAGS_AT: usize = 13;
const STAMP_AT: usize = 14;
const HEADER: usize = 18;
const LONG_KEY_LEN_AT: usize = 22;

const TOMBSTONE: u8 = 1;
const PENDING: u8 = 2;
const EXPIRES: u8 = 4;
const MEDIUM: u8 = 8;
const LARGE: u8 = 16;
const READ: u8 = 32;

/// Where the content of a stored row is.
#[derive(Debug, Clone, Copy)]
pub(super) enum Home {
    Slot,
    Medium(Address),
    /// A position in the stripe's list of large values.
    Large(u32),
}

impl Home {
    #[inline]
    pub fn of(encoded: &[u8]) -> Home {
        match encoded[FLAGS_AT] & (MEDIUM | LARGE) {
            0 => Home::Slot,
            MEDIUM => Home::Medium(u32::from_ne_bytes(field(encoded, HEADER))),
            _ => Home::Large(u32::from_ne_bytes(field(encoded, HEADER))),
        }
    }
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
        Usage::of_value(key, entry.value.as_deref())
    }

    /// Returns the memory of a stored value, or else of a tombstone.
    pub fn of_value(key: Key<'_>, value: Option<&[u8]>) -> Usage {
        let content = value.and_then(Link::within).map_or(0, |link| link.memory());
        let size = key.bytes.len() + value.map_or(0, <[u8]>::len) + OVERHEAD;
        Usage::of_row(size.saturating_add(content), value.is_none())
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
    /// Whether the stamp comes from a read.
    pub(super) was_read: bool,
    key: &'a [u8],
    /// Empty for a tombstone.
    value: &'a [u8],
    expires_at: Option<i64>,
    /// The content in one piece. Only a stored row has it.
    content: Option<&'a [u8]>,
    /// The allocation that holds the key and the value of a large row.
    shared: Option<&'a Value>,
}

impl<'a> Row<'a> {
    pub(super) const MAX_ENCODED_LEN: usize = HEADER + MAX_SMALL;

    /// Returns the allocation that the row of an entry needs, or `None` unless the row is large. The key must be
    /// shorter than 4 GiB.
    pub(super) fn share(key: Key<'_>, entry: &Entry) -> Option<Value> {
        if let Some(value) = entry.value.as_ref().filter(|it| it.attachment().is_some()) {
            let is_whole = |link| {
                value
                    .attachment()
                    .and_then(|it| it.content(&link))
                    .is_some_and(|it| it.is_whole())
            };
            assert!(
                links_in(value).all(is_whole),
                "a table must have the whole content of each link"
            );
            return Some(value.clone().with_key(key.bytes).without_patch());
        }
        if key.bytes.len() + entry.value_len() < Value::MIN_MAPPED {
            return None;
        }
        Some(match &entry.value {
            Some(value) => value.clone().with_key(key.bytes),
            None => Value::of(key.bytes, b""),
        })
    }

    /// Creates the committed row for an entry. `shared` is the result of [`Row::share`].
    pub(super) fn new(key: Key<'a>, entry: &'a Entry, shared: Option<&'a Value>) -> Row<'a> {
        let value = entry.value.as_deref().unwrap_or_default();
        Row {
            is_tombstone: entry.is_tombstone(),
            shared,
            ..Row::of_value(key, entry.version, value, entry.expires_at())
        }
    }

    /// Creates the committed row for a value that is not large.
    pub(super) fn of_value(
        key: Key<'a>,
        version: i64,
        value: &'a [u8],
        expires_at: Option<i64>,
    ) -> Row<'a> {
        Row {
            point: key.point,
            version,
            is_tombstone: false,
            is_pending: false,
            was_read: false,
            stamp: 0,
            key: key.bytes,
            value,
            expires_at,
            content: None,
            shared: None,
        }
    }

    /// Reverses [`encode`](Row::encode). `medium` and `large` hold the contents of the stripe's longer rows.
    #[inline(always)] // Most callers need only the key, and the compiler can then skip the other fields.
    pub(super) fn decode(
        bytes: &'a [u8],
        medium: &'a Arena,
        large: &'a [Option<Value>],
    ) -> Row<'a> {
        let (header, rest) = bytes.split_at(HEADER);
        let flags = header[FLAGS_AT];
        let long_key_len = || u32::from_ne_bytes(field(bytes, LONG_KEY_LEN_AT)) as usize;
        let (content, key_len, shared) = match Home::of(bytes) {
            Home::Slot => (rest, header[KEY_LEN_AT].into(), None),
            Home::Medium(address) => (medium.get(address), long_key_len(), None),
            Home::Large(position) => {
                let pair = large[position as usize]
                    .as_ref()
                    .expect("a large row has its value");
                (pair.content(), long_key_len(), Some(pair))
            }
        };
        let (key, rest) = content.split_at(key_len);
        let (value, expires_at) = match rest.split_last_chunk() {
            Some((value, time)) if flags & EXPIRES != 0 => (value, Some(i64::from_be_bytes(*time))),
            _ => (rest, None),
        };
        Row {
            point: u32::from_ne_bytes(field(header, POINT_AT)),
            version: i64::from_ne_bytes(field(header, 0)),
            is_tombstone: flags & TOMBSTONE != 0,
            is_pending: flags & PENDING != 0,
            was_read: flags & READ != 0,
            stamp: Stamp::from_ne_bytes(field(header, STAMP_AT)),
            key,
            value,
            expires_at,
            content: Some(content),
            shared,
        }
    }

    pub(super) fn is_medium(&self) -> bool {
        self.content_len() > MAX_SMALL && self.shared.is_none()
    }

    pub(super) fn encoded_len(&self) -> usize {
        match self.content_len() {
            len @ ..=MAX_SMALL if self.shared.is_none() => HEADER + len,
            _ => LONG_KEY_LEN_AT + size_of::<u32>(),
        }
    }

    /// Writes the row into `bytes`, which must have its [`encoded_len`](Row::encoded_len).
    pub(super) fn encode(&self, bytes: &mut [u8], home: Home) {
        let (header, rest) = bytes.split_at_mut(HEADER);
        header[..POINT_AT].copy_from_slice(&self.version.to_ne_bytes());
        header[POINT_AT..KEY_LEN_AT].copy_from_slice(&self.point.to_ne_bytes());
        header[FLAGS_AT] = u8::from(self.is_tombstone) * TOMBSTONE
            + u8::from(self.is_pending) * PENDING
            + u8::from(self.expires_at.is_some()) * EXPIRES;
        header[STAMP_AT..].copy_from_slice(&self.stamp.to_ne_bytes());
        let (flag, position) = match home {
            Home::Slot => {
                header[KEY_LEN_AT] = self.key.len() as u8;
                return self.encode_content(rest);
            }
            Home::Medium(address) => (MEDIUM, address),
            Home::Large(position) => (LARGE, position),
        };
        header[FLAGS_AT] |= flag;
        rest.copy_from_slice(
            [position, self.key.len() as u32]
                .map(u32::to_ne_bytes)
                .as_flattened(),
        );
    }

    /// Writes the content into `bytes` in the form of [`Value::content`].
    pub(super) fn encode_content(&self, bytes: &mut [u8]) {
        let (key, rest) = bytes.split_at_mut(self.key.len());
        let (value, rest) = rest.split_at_mut(self.value.len());
        key.copy_from_slice(self.key);
        value.copy_from_slice(self.value);
        if let Some(time) = self.expires_at {
            rest.copy_from_slice(&time.to_be_bytes());
        }
    }

    /// Marks an encoded row as committed.
    pub(super) fn mark_committed(encoded: &mut [u8]) {
        encoded[FLAGS_AT] &= !PENDING;
    }

    /// Records that an encoded row has been read at this time.
    pub(super) fn restamp(encoded: &mut [u8], stamp: Stamp) {
        encoded[FLAGS_AT] |= READ;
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
    fn pair(&self) -> Value {
        match (self.shared, self.content) {
            (Some(pair), _) => pair.clone(),
            (None, Some(content)) => {
                Value::from_content(content, self.key.len(), self.expires_at.is_some())
            }
            (None, None) => Value::of(self.key, self.value).until(self.expires_at),
        }
    }

    pub(super) fn shared(&self) -> Option<&'a Value> {
        self.shared
    }

    /// Returns the value, which is empty for a tombstone.
    pub fn value(&self) -> &'a [u8] {
        self.value
    }

    /// Returns the contents of a large value.
    #[inline]
    pub fn attachment(&self) -> Option<&'a Attachment> {
        self.shared?.attachment()
    }

    /// Returns the length of the flat value, or 0 for a tombstone. An intent counts with both its values.
    pub fn value_len(&self) -> usize {
        match self.attachment() {
            Some(attachment) => attachment.contents.iter().map(|it| it.link.size).sum(),
            None => self.value.len(),
        }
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
        // Mutation: `!self.is_tombstone || self.is_pending` → `!self.is_tombstone` fails `a_listing_shows`.
        !self.is_tombstone || self.is_pending
    }

    /// Returns true for an intent, a commit record or a receipt.
    #[inline]
    pub fn is_internal(&self) -> bool {
        !self.is_tombstone && is_internal(self.key, self.value)
    }

    /// Returns true for a receipt, which is the only internal row that expires.
    pub(super) fn is_receipt(&self) -> bool {
        self.expires_at.is_some() && self.is_internal()
    }

    /// Returns true if the row is counted among the keys with a value. An intent counts as its old value.
    pub(crate) fn counts_as_key(&self) -> bool {
        match Intent::within(self.value) {
            Some(intent) => intent.had_value(),
            None => !self.is_tombstone && !is_record(self.key),
        }
    }

    /// Returns the expiry time with which the row is counted.
    pub(super) fn counted_expiry(&self) -> Option<i64> {
        Intent::within(self.value).map_or(self.expires_at, |intent| intent.old_expiry())
    }

    pub(super) fn usage(&self) -> Usage {
        Usage::of_row(self.size(), self.is_tombstone)
    }

    /// Returns the estimated size of the row in bytes.
    pub fn size(&self) -> usize {
        self.content_len() + OVERHEAD + self.attachment().map_or(0, Attachment::memory)
    }

    /// Returns the size of the key, the value and the expiry time in bytes.
    pub(super) fn content_len(&self) -> usize {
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
