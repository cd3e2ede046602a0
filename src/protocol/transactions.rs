//! What a transaction on several keys stores while it commits. `store::transactions` describes the protocol.
//!
//! An `Intent` takes the place of a key's value. Its numbers are little-endian.
//!
//! | bytes | content |
//! |---|---|
//! | 22 | the header of a value that is not a string, with the type 255 and the encoding 1 |
//! | 24 | the [`Round`]: the coordinator, the name of its record, and the number |
//! | 8 | the version that the intent has replaced, or 0 if the key had no entry |
//! | 9 | the old value's `Tag`, and its expiry |
//! | 9 | the same for the new value |
//! | 4 | the length of the old value |
//! | the rest | the old value and then the new value, each exactly as it would be stored by itself |
//!
//! Either value may be a link, so the two versions of a large value share their unchanged chunks.
//!
//! A `Record` is the value of a key with the prefix `RECORDS`. It has 8 bytes for its number, and then its keys,
//! each after 4 bytes for its length.
//!
//! A *receipt* is a value that expires, under the same prefix. It is empty if a client's transaction has been written,
//! and otherwise has the position of the comparison that has failed, in decimal digits.

use std::sync::Arc;

use super::header::{HEADER_LEN, Header, begin_value, has_header};
use super::large::{Attachment, Content, Link};
use super::lifetime::Lifetime;
use super::placement::KeyBytes;
use super::versions::{Entry, Value};

/// The start of the keys of commit records. It lies under the marker of the databases, but in none of them.
pub(crate) const RECORDS: &[u8] = b"@db-k7q2x9vw4m/commit/";

/// The most keys that one transaction may write.
pub const MAX_WRITTEN_KEYS: usize = 65_536;

const INTENT_TYPE: u8 = 255;
const INTENT_ENCODING: u8 = 1;

/// The bytes that an intent takes in addition to its two values.
pub(crate) const INTENT_OVERHEAD: usize = HEADER_LEN + 24 + 8 + 2 * 9 + 4;

/// Identifies a commit record. No id is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    /// The generation of the process that has created the record.
    pub coordinator: i64,
    /// A random number.
    pub name: i64,
}

impl RecordId {
    pub(crate) fn key(self) -> KeyBytes {
        let name = format!("{:016x}{:016x}", self.coordinator, self.name);
        [RECORDS, name.as_bytes()].concat().into()
    }

    /// Reverses [`key`](RecordId::key).
    pub(crate) fn of(key: &[u8]) -> Option<RecordId> {
        let digits = str::from_utf8(key.strip_prefix(RECORDS)?).ok()?;
        let bits = u128::from_str_radix(digits, 16).ok()?;
        let id = RecordId {
            coordinator: (bits >> 64) as i64,
            name: bits as i64,
        };
        (*id.key() == *key).then_some(id)
    }
}

/// Returns the key that records the result of a client's transaction with this id, for its retries. It is hidden like
/// a commit record, but its value expires.
pub(crate) fn receipt_key(origin: i64, number: i64) -> KeyBytes {
    let name = format!("receipt/{origin:016x}{number:016x}");
    [RECORDS, name.as_bytes()].concat().into()
}

/// Returns true if the key is reserved for commit records and receipts.
#[inline]
pub(crate) fn is_record(key: &[u8]) -> bool {
    key.starts_with(RECORDS)
}

/// Returns true if clients must never see this stored value.
#[inline]
pub(crate) fn is_internal(key: &[u8], value: &[u8]) -> bool {
    is_record(key) || Intent::within(value).is_some()
}

/// Yields the links to large values in a stored value. An intent may have one for its old value and one for its new.
pub(crate) fn links_in(value: &[u8]) -> impl Iterator<Item = Link> {
    let links = match Intent::within(value) {
        Some(intent) => [intent.old.bytes, intent.new.bytes].map(Link::within),
        None => [Link::within(value), None],
    };
    links.into_iter().flatten()
}

#[inline]
pub(crate) fn has_links(entry: &Entry) -> bool {
    entry
        .value
        .as_deref()
        .is_some_and(|value| has_header(value) && links_in(value).next().is_some())
}

/// One attempt to commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Round {
    /// The record that decides the round.
    pub record: RecordId,
    /// The rounds of a record are numbered from 1 on.
    pub number: i64,
}

/// How a round has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Its keys have their new values.
    Committed,
    /// Its keys keep their old values.
    Aborted,
}

/// A write that a node makes for a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Replaces the key's entry by an intent to make the write.
    Lock(Round),
    /// Replaces the intent of this round by one of its values. It is unmet if the key holds anything else.
    Release(Round, Verdict),
    /// Writes or deletes a commit record, or writes a receipt.
    Record,
}

/// A condition of a client's transaction.
#[derive(Debug, Clone)]
pub(crate) struct Comparison {
    pub key: KeyBytes,
    pub expected: Expected,
}

#[derive(Debug, Clone)]
pub(crate) enum Expected {
    /// The key must have this version, or no value if it is 0.
    Version(i64),
    Value(Vec<u8>),
}

impl Expected {
    /// `version` is the version by which the entry counts.
    pub fn is_met(&self, entry: Option<&Entry>, version: i64) -> bool {
        let value = entry.and_then(|entry| entry.value.as_deref());
        match self {
            Expected::Version(0) => value.is_none(),
            Expected::Version(expected) => *expected == version,
            Expected::Value(expected) => value == Some(expected),
        }
    }
}

/// Says whether an intent has a value, and what the time after the tag means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tag {
    NoValue = 0,
    Lasting = 1,
    /// The value expires at this cluster time.
    ExpiresAt = 2,
    /// The value expires this many milliseconds after its release.
    ExpiresAfter = 3,
}

/// The old or the new value of an intent.
#[derive(Debug, Clone, Copy)]
struct Side<'a> {
    tag: Tag,
    time: i64,
    bytes: &'a [u8],
    /// The value that has the content, if the bytes are a link.
    owner: Option<&'a Value>,
}

impl<'a> Side<'a> {
    fn of(value: Option<&'a Value>, tag: Tag, time: i64) -> Side<'a> {
        Side {
            tag: if value.is_some() { tag } else { Tag::NoValue },
            time,
            bytes: value.map_or(&[], |value| value),
            owner: value,
        }
    }

    fn until(value: Option<&'a Value>, expires_at: Option<i64>) -> Side<'a> {
        match expires_at {
            Some(time) => Side::of(value, Tag::ExpiresAt, time),
            None => Side::of(value, Tag::Lasting, 0),
        }
    }

    fn decode(tag: u8, time: i64, bytes: &'a [u8]) -> Option<Side<'a>> {
        let tags = [
            Tag::NoValue,
            Tag::Lasting,
            Tag::ExpiresAt,
            Tag::ExpiresAfter,
        ];
        let tag = *tags.get(usize::from(tag))?;
        let owner = None;
        Some(Side {
            tag,
            time,
            bytes,
            owner,
        })
    }

    fn content(self) -> Option<Arc<Content>> {
        self.owner?
            .attachment()?
            .content(&Link::within(self.bytes)?)
            .cloned()
    }

    fn value(self, key: &[u8], now: i64) -> Option<Value> {
        let expires_at = match self.tag {
            Tag::NoValue => return None,
            Tag::Lasting => None,
            Tag::ExpiresAt => Some(self.time),
            Tag::ExpiresAfter => Some(now.saturating_add(self.time)),
        };
        let value = Value::of(key, self.bytes).until(expires_at);
        Some(match self.content() {
            Some(content) => value.with_attachment(Attachment::of(content)),
            None => value,
        })
    }
}

/// A key's old and new value, between which a round has yet to choose. The intent itself has no expiry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Intent<'a> {
    pub round: Round,
    pub old_version: i64,
    old: Side<'a>,
    new: Side<'a>,
}

impl<'a> Intent<'a> {
    /// Returns the intent to replace the entry `old` by `new`. `now` is the cluster time.
    pub fn new(
        round: Round,
        old: Option<&'a Entry>,
        new: Option<&'a Value>,
        lifetime: Option<Lifetime>,
        now: i64,
    ) -> Intent<'a> {
        let old_value = old.and_then(|entry| entry.value.as_ref());
        Intent {
            round,
            old_version: old.map_or(0, |entry| entry.version),
            old: Side::until(old_value, old.and_then(Entry::expires_at)),
            new: match lifetime {
                // A time to live must not be used up while the round waits for a failover.
                Some(Lifetime::For(millis)) => Side::of(new, Tag::ExpiresAfter, millis.max(1)),
                _ => Side::until(new, lifetime.map(|lifetime| lifetime.end(now))),
            },
        }
    }

    /// Returns the intent that an entry holds, if it holds one.
    #[inline]
    pub fn of(entry: Option<&'a Entry>) -> Option<Intent<'a>> {
        let value = entry?.value.as_ref()?;
        let mut intent = Intent::within(value)?;
        (intent.old.owner, intent.new.owner) = (Some(value), Some(value));
        Some(intent)
    }

    /// Returns the intent that a stored value is, if it is one. Takes constant time. Its links have no contents.
    #[inline]
    pub fn within(value: &'a [u8]) -> Option<Intent<'a>> {
        let header = Header::of(value)?;
        if (header.type_number, header.encoding) != (INTENT_TYPE, INTENT_ENCODING) {
            return None;
        }
        Intent::decode(&value[HEADER_LEN..])
    }

    fn decode(mut rest: &'a [u8]) -> Option<Intent<'a>> {
        let number = |rest: &mut &[u8]| take(rest).map(i64::from_le_bytes);
        let record = RecordId {
            coordinator: number(&mut rest)?,
            name: number(&mut rest)?,
        };
        let round = Round {
            record,
            number: number(&mut rest)?,
        };
        let old_version = number(&mut rest)?;
        let ([old_tag], old_time) = (take(&mut rest)?, number(&mut rest)?);
        let ([new_tag], new_time) = (take(&mut rest)?, number(&mut rest)?);
        let old_len = u32::from_le_bytes(take(&mut rest)?);
        let (old, new) = rest.split_at_checked(old_len as usize)?;
        Some(Intent {
            round,
            old_version,
            old: Side::decode(old_tag, old_time, old)?,
            new: Side::decode(new_tag, new_time, new)?,
        })
    }

    /// Returns the value to store under `key`.
    pub fn encode(&self, key: &[u8]) -> Value {
        let length = INTENT_OVERHEAD + self.old.bytes.len() + self.new.bytes.len();
        let mut bytes = begin_value(INTENT_TYPE, INTENT_ENCODING, length);
        let RecordId { coordinator, name } = self.round.record;
        for number in [coordinator, name, self.round.number, self.old_version] {
            bytes.extend(number.to_le_bytes());
        }
        for side in [self.old, self.new] {
            bytes.push(side.tag as u8);
            bytes.extend(side.time.to_le_bytes());
        }
        bytes.extend((self.old.bytes.len() as u32).to_le_bytes());
        bytes.extend_from_slice(self.old.bytes);
        bytes.extend_from_slice(self.new.bytes);
        let contents = [self.old, self.new].into_iter().filter_map(Side::content);
        let attachment = Attachment {
            contents: contents.collect(),
            ..self
                .new
                .owner
                .and_then(Value::attachment)
                .cloned()
                .unwrap_or_default()
        };
        if attachment.contents.is_empty() {
            return Value::of(key, &bytes);
        }
        Value::of(key, &bytes).with_attachment(attachment)
    }

    /// Returns the value that a release leaves in `key` at the cluster time `now`.
    pub fn value_after(&self, verdict: Verdict, key: &[u8], now: i64) -> Option<Value> {
        match verdict {
            Verdict::Committed => self.new.value(key, now),
            Verdict::Aborted => self.old.value(key, now),
        }
    }

    /// Returns the entry that the intent has replaced.
    pub fn old_entry(&self, key: &[u8]) -> Option<Entry> {
        (self.old_version != 0).then(|| Entry {
            version: self.old_version,
            value: self.old.value(key, 0),
        })
    }

    pub fn had_value(&self) -> bool {
        self.old.tag != Tag::NoValue
    }

    pub fn old_expiry(&self) -> Option<i64> {
        (self.old.tag == Tag::ExpiresAt).then_some(self.old.time)
    }

    /// Returns the new value, or None if the key is to be deleted.
    pub fn new_value(&self) -> Option<&'a [u8]> {
        (self.new.tag != Tag::NoValue).then_some(self.new.bytes)
    }
}

/// The last round that a commit record has committed. A new record has the number 0.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    pub number: i64,
    /// The keys that the round has locked. No other key can hold a committed intent that depends on the record.
    pub keys: Vec<KeyBytes>,
}

impl Record {
    pub fn encode(&self) -> Value {
        let mut bytes = Vec::from(self.number.to_le_bytes());
        for key in &self.keys {
            bytes.extend((key.len() as u32).to_le_bytes());
            bytes.extend_from_slice(key);
        }
        bytes.into()
    }

    /// Returns the length of the record of a round with these keys.
    pub fn encoded_len<'k>(keys: impl Iterator<Item = &'k [u8]>) -> usize {
        size_of::<i64>() + keys.map(|key| size_of::<u32>() + key.len()).sum::<usize>()
    }

    /// Returns only the number of a stored record.
    pub fn number_of(mut value: &[u8]) -> Option<i64> {
        take(&mut value).map(i64::from_le_bytes)
    }

    pub fn decode(mut value: &[u8]) -> Option<Record> {
        let (number, mut keys) = (i64::from_le_bytes(take(&mut value)?), Vec::new());
        while !value.is_empty() {
            let length = u32::from_le_bytes(take(&mut value)?);
            keys.push(KeyBytes::from(value.split_off(..length as usize)?));
        }
        Some(Record { number, keys })
    }
}

/// Removes and returns the first `N` bytes.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::databases::{Database, MARKER, is_listed};

    const ROUND: Round = Round {
        record: RecordId {
            coordinator: 1,
            name: -2,
        },
        number: 3,
    };

    fn old_entry() -> Entry {
        Entry {
            version: 4,
            value: Some(Value::of(b"k", b"old").until(Some(5))),
        }
    }

    #[test]
    fn an_intent_of_encoding_1_keeps_its_bytes() {
        let (old, new) = (old_entry(), Value::of(b"", b"n"));
        let intent = Intent::new(ROUND, Some(&old), Some(&new), Some(Lifetime::For(6)), 0);
        let hex = hex::encode(&*intent.encode(b"k"));
        let expected = "999c2a7a797a0ff2f8d0953a883ec015 ff 01 50000000 \
                        0100000000000000 feffffffffffffff 0300000000000000 0400000000000000 \
                        02 0500000000000000 03 0600000000000000 03000000 6f6c64 6e";
        assert_eq!(hex, expected.replace(' ', ""));
    }

    #[test]
    fn an_intent_gives_back_either_value_with_its_expiry() {
        let tombstone = Entry {
            version: 4,
            value: None,
        };
        let news = [
            (None, Some(Lifetime::For(7)), None),
            (Some(&b""[..]), None, None),
            (Some(b"new"), Some(Lifetime::For(7)), Some(107)),
            (Some(b"new"), Lifetime::exactly(50, 1), Some(50)),
        ];
        for old in [None, Some(tombstone), Some(old_entry())] {
            for (new, lifetime, expires_at) in news {
                let new = new.map(Value::from);
                let stored =
                    Intent::new(ROUND, old.as_ref(), new.as_ref(), lifetime, 10).encode(b"k");
                let intent = Intent::within(&stored).unwrap();
                assert_eq!((intent.round, intent.old_entry(b"k")), (ROUND, old.clone()));
                assert_eq!(
                    intent.value_after(Verdict::Committed, b"k", 100),
                    new.map(|new| new.until(expires_at))
                );
                assert!((0..stored.len()).all(|end| Intent::within(&stored[..end]).is_none()));
            }
        }
    }

    #[test]
    fn a_record_is_in_no_database_and_no_listing() {
        let key = ROUND.record.key();
        assert_eq!(RecordId::of(&key), Some(ROUND.record));
        assert_eq!(Database::of(&key), None);
        assert!(key.starts_with(MARKER) && !is_listed(&key, MARKER) && !is_listed(&key, &key));
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let record = Record {
            number: 3,
            keys: vec![KeyBytes::new(), KeyBytes::from(b"key")],
        };
        let stored = record.encode();
        let keys = record.keys.iter().map(|key| &key[..]);
        assert_eq!(stored.len(), Record::encoded_len(keys));
        assert_eq!(Record::decode(&stored[..stored.len() - 1]), None);
        assert_eq!(Record::decode(&stored), Some(record));
    }
}
