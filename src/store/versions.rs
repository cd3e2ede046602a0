//! `Entry`: what a node holds for a key, and the versions that order entries.
//!
//! Of two entries of a key the one with the larger version wins, on every node and in any
//! order. A deletion is an entry without a value, a tombstone: without it, an older copy that
//! arrives late would bring the key back.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// Low bits of a version, which identify its writer.
const WRITER_BITS: u32 = 16;

/// Bits of a version below its milliseconds: the writer's, and four that count the writes of
/// a key in one millisecond. Further ones make the version run ahead of the clock.
const BELOW_MILLIS: u32 = WRITER_BITS + 4;

/// What a node holds for a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Entry {
    /// Larger versions win. 0 is older than any that was written.
    pub version: i64,
    /// The value. None for a tombstone.
    pub value: Option<Value>,
}

/// The bytes of a value, usually in one allocation with its key, as a table keeps them. Cheap
/// to clone, because several connections may send it at once.
#[derive(Clone)]
pub struct Value {
    /// A key, the value and, if it expires, the time of that.
    bytes: Arc<[u8]>,
    /// The length of the key, which may be missing.
    key_len: u32,
    expires: bool,
}

impl Value {
    /// A value in one allocation with its key, which has at most 4 GiB.
    pub fn of(key: &[u8], value: &[u8]) -> Value {
        // Most are short, and need no second allocation to be put together.
        let bytes = match [0; 256].get_mut(..key.len() + value.len()) {
            Some(both) => {
                both[..key.len()].copy_from_slice(key);
                both[key.len()..].copy_from_slice(value);
                Arc::from(both)
            }
            None => [key, value].concat().into(),
        };
        Value {
            bytes,
            key_len: key.len() as u32,
            expires: false,
        }
    }

    /// The same value, which expires at that time, in milliseconds since 1970. None or 0: never.
    pub fn until(self, expires_at: Option<i64>) -> Value {
        let Some(time) = expires_at.filter(|time| *time != 0) else {
            return self;
        };
        Value {
            bytes: [self.key(), &self, &time.to_be_bytes()].concat().into(),
            key_len: self.key_len,
            expires: true,
        }
    }

    /// The same value, which expires that long after this time.
    pub fn expiring(self, ttl: Duration, unix_millis: i64) -> Value {
        let ttl = i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX);
        self.until(Some(unix_millis.saturating_add(ttl)))
    }

    /// The milliseconds from this time until it expires, if it does: at least 1.
    pub fn ttl(&self, unix_millis: i64) -> Option<i64> {
        let time = self.expires_at()?;
        Some(time.saturating_sub(unix_millis).max(1))
    }

    /// When it expires, if it does, in milliseconds since 1970: the network's time in a node, a date
    /// in a client.
    pub fn expires_at(&self) -> Option<i64> {
        let time = self.bytes.last_chunk().filter(|_| self.expires)?;
        Some(i64::from_be_bytes(*time))
    }

    /// The same value in one allocation with that key.
    pub(super) fn with_key(self, key: &[u8]) -> Value {
        if self.key() == key {
            self
        } else {
            Value::of(key, &self).until(self.expires_at())
        }
    }

    /// The key in the same allocation. Empty if there is none.
    pub(super) fn key(&self) -> &[u8] {
        &self.bytes[..self.key_len as usize]
    }

    /// The bytes of the allocation.
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }
}

impl From<Vec<u8>> for Value {
    /// A value without its key. A table adds the key.
    fn from(value: Vec<u8>) -> Value {
        Value {
            bytes: value.into(),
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
    /// Is this a deletion?
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }

    /// When the value expires, if it does.
    pub fn expires_at(&self) -> Option<i64> {
        self.value.as_ref()?.expires_at()
    }

    /// Is this a value whose time has come?
    pub fn has_expired(&self, unix_millis: i64) -> bool {
        self.expires_at().is_some_and(|time| time <= unix_millis)
    }

    /// The length of the value, 0 for a tombstone.
    pub fn value_len(&self) -> usize {
        self.value.as_ref().map_or(0, |value| value.len())
    }
}

/// The writer in a version: the number that was passed to [`next_version`], but for its last bit.
pub fn writer_of(version: i64) -> u16 {
    (version & !UNDO) as u16
}

/// The version of a write by `writer` at `unix_millis`, when `newest` is the newest known
/// version of the key: larger than that, even if the clock was set back.
///
/// No other writer assigns the same version. A primary may die in the middle of a write; the
/// next one, which has not seen the write, must not give its own write that version.
pub fn next_version(unix_millis: i64, newest: i64, writer: u16) -> i64 {
    let least = (unix_millis << BELOW_MILLIS).max(newest + 1);
    let version = least >> WRITER_BITS << WRITER_BITS | i64::from(writer) & !UNDO;
    if version < least {
        version + (1 << WRITER_BITS)
    } else {
        version
    }
}

/// In a version: the entry undoes the write that has the version without this bit.
const UNDO: i64 = 1;

/// The version that undoes the write of that version. No other version is between the two, so a
/// later write is newer than both.
pub fn undo_of(version: i64) -> i64 {
    version | UNDO
}

/// When the entry of this version was written, in milliseconds since 1970 by its writer's
/// clock, unless versions ran ahead of that.
pub fn written_at(version: i64) -> i64 {
    version >> BELOW_MILLIS
}

/// The largest version that a node accepts from others: there is room for millions of later writes.
/// It does not depend on a clock: what one node accepts, all do, or a write could neither be
/// finished nor undone.
const MAX_VERSION: i64 = i64::MAX - (1 << 40);

/// Can a write have this version?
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
        // Right, ahead, right again, behind: each writer has seen what was written before.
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
        assert!(undo_of(write) > write);
        for writer in [0, 1, 6, 7, 8, u16::MAX] {
            let later = next_version(0, write, writer);
            assert!(later > undo_of(write), "writer {writer}");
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
