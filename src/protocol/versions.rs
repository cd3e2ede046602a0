//! `Entry`: what a node stores for a key, and the versions that order a key's entries.
//!
//! When two entries for the same key meet, the higher version wins. This holds on every node, in whatever
//! order the entries arrive. A deletion is stored as a tombstone, which is an entry without a value. Without
//! the tombstone, an older write that arrives late would bring the key back.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::large::{Attachment, Content, Link};
use crate::sys::Recycled;

/// The number of low bits in a version that identify the writer.
const WRITER_BITS: u32 = 16;

/// The number of bits below a version's millisecond timestamp: the writer's bits, and four bits that count a
/// key's writes within one millisecond. If there are more writes, the version runs ahead of the clock.
const BELOW_MILLIS: u32 = WRITER_BITS + 4;

/// The version and value that a node stores for a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Entry {
    /// Orders the entries of a key: the higher version wins. Version 0 is older than any write.
    pub version: i64,
    /// The value, or `None` for a tombstone.
    pub value: Option<Value>,
}

/// The bytes of a value. They usually share one allocation with the key, which is how the table stores large values.
/// Cloning is cheap, so several connections can send the same value at once.
// Inside a node, the bytes may be a link to a large value, whose content is then attached.
#[derive(Clone)]
pub struct Value {
    /// The key, followed by the value and, if the value expires, the expiry time.
    bytes: Shared,
    /// The length of the key in `bytes`, or 0 if the key is not included.
    key_len: u32,
    expires: bool,
}

/// Bytes that are cheap to clone.
#[derive(Clone)]
enum Shared {
    Heap(Arc<[u8]>),
    Rare(Arc<Rare>),
}

/// The rare forms share one variant, which keeps every value a word shorter.
enum Rare {
    Mapped(Recycled),
    Linked(Shared, Attachment),
}

impl Shared {
    fn concat(parts: &[&[u8]]) -> Shared {
        let len = parts.iter().map(|part| part.len()).sum();
        let fill = |bytes: &mut [u8]| {
            let mut end = 0;
            for part in parts {
                bytes[end..end + part.len()].copy_from_slice(part);
                end += part.len();
            }
        };
        // Most parts are short enough to be joined on the stack, which saves a second allocation.
        if let Some(bytes) = [0; 256].get_mut(..len) {
            fill(bytes);
            return Shared::Heap(bytes.into());
        }
        if len < Value::MIN_MAPPED {
            return Shared::Heap(parts.concat().into());
        }
        let mut buffer = Recycled::new(len);
        fill(&mut buffer);
        Shared::Rare(Arc::new(Rare::Mapped(buffer)))
    }
}

impl Deref for Shared {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Shared::Heap(bytes) => bytes,
            Shared::Rare(rare) => match &**rare {
                Rare::Mapped(bytes) => bytes,
                Rare::Linked(bytes, _) => bytes,
            },
        }
    }
}

impl Value {
    /// From this size on, a value with its key gets a mapping of its own, so that it leaves no hole in the heap.
    pub(crate) const MIN_MAPPED: usize = 256 << 10;

    /// Creates a value that shares one allocation with its key. The key must be shorter than 4 GiB.
    pub fn of(key: &[u8], value: &[u8]) -> Value {
        Value {
            bytes: Shared::concat(&[key, value]),
            key_len: key.len() as u32,
            expires: false,
        }
    }

    /// Returns this value with an expiry time, in milliseconds since 1970. `None` and 0 set no expiry time.
    pub fn until(self, expires_at: Option<i64>) -> Value {
        let Some(time) = expires_at.filter(|time| *time != 0) else {
            return self;
        };
        let expiring = Value {
            bytes: Shared::concat(&[self.key(), &self, &time.to_be_bytes()]),
            key_len: self.key_len,
            expires: true,
        };
        expiring.with_attachment_of(&self)
    }

    /// Returns a copy for `key` that has exactly this expiry time.
    pub(crate) fn copy_until(&self, key: &[u8], expires_at: Option<i64>) -> Value {
        Value::of(key, self)
            .until(expires_at)
            .with_attachment_of(self)
    }

    /// Returns this value with an expiry time of `ttl` after `unix_millis`.
    pub fn expiring(self, ttl: Duration, unix_millis: i64) -> Value {
        let ttl = i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX);
        self.until(Some(unix_millis.saturating_add(ttl)))
    }

    /// Returns the milliseconds from `unix_millis` until the value expires, or `None` if it never expires. The
    /// result is always at least 1.
    pub fn ttl(&self, unix_millis: i64) -> Option<i64> {
        let time = self.expires_at()?;
        Some(time.saturating_sub(unix_millis).max(1))
    }

    /// Returns the expiry time in milliseconds since 1970, or `None` if the value never expires. Inside a node
    /// this is cluster time, and in a client it is wall-clock time.
    pub fn expires_at(&self) -> Option<i64> {
        let time = self.bytes.last_chunk().filter(|_| self.expires)?;
        Some(i64::from_be_bytes(*time))
    }

    /// Returns this value without its first `count` bytes, and copies nothing. They become a part of its key.
    pub(crate) fn skip(mut self, count: usize) -> Value {
        self.key_len += count.min(self.len()) as u32;
        self
    }

    /// Returns the same value in an allocation that it shares with `key`.
    pub(crate) fn with_key(self, key: &[u8]) -> Value {
        if self.key() == key {
            self
        } else {
            self.copy_until(key, self.expires_at())
        }
    }

    #[inline]
    pub(crate) fn attachment(&self) -> Option<&Attachment> {
        match &self.bytes {
            Shared::Rare(rare) => match &**rare {
                Rare::Linked(_, attachment) => Some(attachment),
                Rare::Mapped(_) => None,
            },
            Shared::Heap(_) => None,
        }
    }

    /// Returns this value with another attachment.
    pub(crate) fn with_attachment(mut self, attachment: Attachment) -> Value {
        if let Shared::Rare(rare) = &self.bytes
            && let Rare::Linked(bytes, _) = &**rare
        {
            self.bytes = bytes.clone();
        }
        self.bytes = Shared::Rare(Arc::new(Rare::Linked(self.bytes, attachment)));
        self
    }

    fn with_attachment_of(self, other: &Value) -> Value {
        match other.attachment() {
            Some(attachment) => self.with_attachment(attachment.clone()),
            None => self,
        }
    }

    /// Returns this value without what only its write needs.
    pub(crate) fn without_patch(self) -> Value {
        let Some(attachment) = self.attachment() else {
            return self;
        };
        let contents = attachment.contents.clone();
        self.with_attachment(Attachment {
            contents,
            ..Attachment::default()
        })
    }

    /// Returns the content, if the bytes are a link and its content is attached.
    pub(crate) fn large(&self) -> Option<&Arc<Content>> {
        self.attachment()?.content(&Link::within(self)?)
    }

    /// Returns the length that clients see.
    pub(crate) fn size(&self) -> usize {
        Link::within(self).map_or(self.len(), |link| link.size)
    }

    /// Returns the bytes that the value adds to a message between nodes.
    #[inline]
    pub(crate) fn len_with_patch(&self) -> usize {
        self.len() + self.attachment().map_or(0, Attachment::patch_len)
    }

    /// Returns the key, the value and, if the value expires, the expiry time in big-endian order.
    pub(crate) fn content(&self) -> &[u8] {
        &self.bytes
    }

    /// Creates a value from a copy of its [`content`](Value::content).
    pub(crate) fn from_content(content: &[u8], key_len: usize, expires: bool) -> Value {
        Value {
            bytes: Shared::Heap(content.into()),
            key_len: key_len as u32,
            expires,
        }
    }

    /// Returns the key that shares the allocation, or an empty slice if there is none.
    pub(crate) fn key(&self) -> &[u8] {
        &self.bytes[..self.key_len as usize]
    }
}

impl From<Vec<u8>> for Value {
    /// Creates a value without a key. The table adds the key when it stores the value.
    fn from(value: Vec<u8>) -> Value {
        Value {
            bytes: Shared::Heap(value.into()),
            key_len: 0,
            expires: false,
        }
    }
}

impl From<&[u8]> for Value {
    fn from(value: &[u8]) -> Value {
        value.to_vec().into()
    }
}

impl Deref for Value {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let end = self.bytes.len() - if self.expires { size_of::<i64>() } else { 0 };
        &self.bytes[self.key_len as usize..end]
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        **self == **other && self.expires_at() == other.expires_at()
    }
}

impl Eq for Value {}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

impl Entry {
    /// Returns true if this entry records a deletion.
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }

    /// Returns the expiry time of the value, or `None` for a tombstone or a value that never expires.
    pub fn expires_at(&self) -> Option<i64> {
        self.value.as_ref()?.expires_at()
    }

    /// Returns true if this entry has a value that expires at or before `unix_millis`.
    pub fn has_expired(&self, unix_millis: i64) -> bool {
        self.expires_at().is_some_and(|time| time <= unix_millis)
    }

    /// Returns the length of the value, or 0 for a tombstone.
    // Inside a node, a large value counts with its link and its patch, which is what a message carries.
    pub fn value_len(&self) -> usize {
        self.value.as_ref().map_or(0, Value::len_with_patch)
    }

    /// Returns the length that clients see, or 0 for a tombstone. It differs from `value_len` for a large value.
    pub(crate) fn size(&self) -> usize {
        self.value.as_ref().map_or(0, Value::size)
    }

    pub(crate) fn attachment(&self) -> Option<&Attachment> {
        self.value.as_ref()?.attachment()
    }
}

/// Returns the writer number that was passed to [`next_version`], with its lowest bit cleared.
pub fn writer_of(version: i64) -> u16 {
    (version & !ROLLBACK) as u16
}

/// Returns the version for a write that `writer` makes at `unix_millis`. The result is higher than `newest`,
/// the key's newest known version, even if the clock was set back.
///
/// Different writers never assign the same version. This matters when a primary dies in the middle of a write:
/// its successor may not have seen that write, and must not reuse its version for a different value.
pub fn next_version(unix_millis: i64, newest: i64, writer: u16) -> i64 {
    let least = first_version_at(unix_millis).max(newest + 1);
    let version = least >> WRITER_BITS << WRITER_BITS | i64::from(writer) & !ROLLBACK;
    if version < least {
        version + (1 << WRITER_BITS)
    } else {
        version
    }
}

/// Returns the lowest version that a write can have at `unix_millis`.
pub(crate) fn first_version_at(unix_millis: i64) -> i64 {
    unix_millis << BELOW_MILLIS
}

/// The version bit that marks a rollback. The same version without this bit is the write being rolled back.
const ROLLBACK: i64 = 1;

/// Returns the version that rolls back the write with `version`. No other version lies between the two, so any
/// later write is newer than both the write and its rollback.
pub fn rollback_of(version: i64) -> i64 {
    version | ROLLBACK
}

/// Returns the version for a write that only says something about the entry with `version`, such as that it has
/// expired. It ranks below every write that a client makes later.
///
/// The result has the next higher writer number. If another process happens to have that number, it can
/// assign the same version, but only in the sixteenth of a millisecond in which `version` was assigned.
pub fn just_above(version: i64) -> i64 {
    rollback_of(version) + 1
}

/// Returns a version above the one that any writer would take next after `version` without its clock, and above the
/// rollback or the expiry of that write. It still ranks below later writes that follow the clock.
pub(crate) fn above_next(version: i64) -> i64 {
    version.saturating_add(2 << WRITER_BITS)
}

/// Returns the timestamp in a version, in milliseconds since 1970. This is the writer's clock at the time of
/// the write, unless the key's versions had run ahead of that clock.
pub fn written_at(version: i64) -> i64 {
    version >> BELOW_MILLIS
}

/// The highest version that a node accepts from other nodes. It leaves room for millions of later writes.
/// The limit must not depend on a clock: if only some replicas accepted a version, the write could be neither
/// committed nor rolled back.
const MAX_VERSION: i64 = i64::MAX - (1 << 40);

/// Returns true if `version` is in the range that a write may use.
pub fn is_valid(version: i64) -> bool {
    (1..=MAX_VERSION).contains(&version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_grow_even_when_the_clock_goes_back() {
        let first = next_version(1_000, 0, 7);
        let second = next_version(1_000, first, 3);
        let third = next_version(500, second, 9);
        assert!(first < second && second < third);
        assert!(next_version(1_001, third, 0) > third);
        assert_eq!(written_at(third), 1_000);
    }

    #[test]
    fn a_clock_that_steps_an_hour_orders_writes_as_they_were_made() {
        const HOUR: i64 = 3_600_000;
        let now = 1_000 * HOUR;
        let mut newest = 0;
        // The clock is correct, ahead, correct again, and then behind. Each writer has seen the earlier writes.
        for (writer, clock) in [now, now + HOUR, now + 1, now - HOUR]
            .into_iter()
            .enumerate()
        {
            let version = next_version(clock, newest, writer as u16);
            assert!(version > newest, "write {writer}");
            newest = version;
        }
    }

    #[test]
    fn versions_of_any_clock_are_valid_and_leave_room_for_later_ones() {
        const YEAR: i64 = 365 * 24 * 3_600_000;
        for clock in [0, 1_000, 50 * YEAR, 200 * YEAR] {
            assert!(is_valid(next_version(clock, 0, 7)), "{clock}");
        }
        assert!(next_version(0, MAX_VERSION, 7) > MAX_VERSION);
        for version in [0, -1, i64::MIN, i64::MAX, MAX_VERSION + 1] {
            assert!(!is_valid(version), "{version}");
        }
    }

    #[test]
    fn an_undo_is_newer_than_its_write_and_older_than_any_later_write() {
        let write = next_version(1_000, 0, 7);
        assert!(rollback_of(write) > write);
        for writer in [0, 1, 6, 7, 8, u16::MAX] {
            let later = next_version(0, write, writer);
            assert!(later > rollback_of(write), "writer {writer}");
        }
    }

    #[test]
    fn a_version_just_above_another_is_older_than_a_later_write_even_if_the_clock_is_behind() {
        let write = next_version(1_000, 0, 6);
        assert!(just_above(write) > rollback_of(write));
        assert!(rollback_of(just_above(write)) > just_above(write));
        for writer in [0, 4, 6, 10, u16::MAX] {
            assert!(next_version(0, write, writer) > just_above(write));
        }
        assert!(is_valid(just_above(0)));
    }

    #[test]
    fn the_release_of_a_committed_intent_outranks_the_abort_by_any_writer() {
        let writers = [0, 2, 6, 8, u16::MAX];
        for intent in writers.map(|writer| next_version(1_000, 0, writer)) {
            let aborts = writers.map(|writer| next_version(0, intent, writer));
            for writer in writers {
                let commit = next_version(0, above_next(intent), writer);
                assert!(aborts.iter().all(|abort| just_above(*abort) < commit));
                assert_eq!(written_at(commit), 1_000);
            }
        }
    }

    #[test]
    fn two_writers_never_make_the_same_version() {
        for newest in [0, next_version(1_000, 0, 5), next_version(2_000, 0, 6) + 1] {
            let one = next_version(1_000, newest, 2);
            let other = next_version(1_000, newest, 4);
            assert!(one > newest && other > newest && one != other);
        }
    }
}
