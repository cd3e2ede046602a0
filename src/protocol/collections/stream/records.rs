//! The records of a stream. Each begins with its *key*, by whose bytes the records are ordered.
//!
//! | record | the key | the rest |
//! |---|---|---|
//! | header | 0 | the last id, the number of entries ever added, the highest deleted id |
//! | group | 1, its name | the last delivered id, the number of entries read or -1 |
//! | consumer | 2, the group, its name | the dates at which it was last seen, and last active or -1 |
//! | pending entry | 3, the group, the id | the date of its last delivery, the number of deliveries, the consumer |
//! | the same by consumer | 4, the group, the consumer, the id | nothing |
//! | entry | 5, the id | its fields and values, each after its length as in a [run](crate::protocol::large) |
//!
//! The first number of a key has one byte, an id has 16, and any other number has 8. A name follows 4 bytes for its
//! length, so that no key is the beginning of another. All these are big-endian.

use super::id::Id;
use crate::protocol::large::{Records, put_record};

/// The first byte of a key.
#[derive(Clone, Copy)]
pub(super) enum Section {
    Header = 0,
    Groups = 1,
    Consumers = 2,
    Pending = 3,
    Owned = 4,
    Entries = 5,
}

/// Builds a record, a key, or the beginning of some keys.
#[derive(Clone)]
pub(super) struct Builder(pub Vec<u8>);

impl Builder {
    pub fn new(section: Section) -> Builder {
        let mut bytes = Vec::with_capacity(64);
        bytes.push(section as u8);
        Builder(bytes)
    }

    pub fn name(mut self, name: &[u8]) -> Builder {
        self.0.extend((name.len() as u32).to_be_bytes());
        self.0.extend_from_slice(name);
        self
    }

    pub fn id(mut self, id: Id) -> Builder {
        self.0.extend(id.0.to_be_bytes());
        self
    }

    fn number(mut self, number: i64) -> Builder {
        self.0.extend(number.to_be_bytes());
        self
    }
}

/// Reads the parts of a record in their order. Each method returns None if the record is too short.
pub(super) struct Parts<'a>(pub &'a [u8]);

impl<'a> Parts<'a> {
    pub fn name(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_be_bytes(self.take()?);
        self.0.split_off(..length as usize)
    }

    pub fn id(&mut self) -> Option<Id> {
        Some(Id(u128::from_be_bytes(self.take()?)))
    }

    fn number(&mut self) -> Option<i64> {
        self.take().map(i64::from_be_bytes)
    }

    /// Reads a count or a date that cannot be negative, which keeps differences from overflowing.
    fn natural(&mut self) -> Option<i64> {
        self.number().filter(|number| *number >= 0)
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}

fn unless_negative(number: i64) -> Option<i64> {
    (number >= 0).then_some(number)
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Header {
    /// Each new entry must have a higher id, even if this entry has been removed.
    pub last_id: Id,
    pub entries_added: i64,
    /// Trimming does not count as deleting.
    pub max_deleted_id: Id,
}

impl Header {
    pub(super) fn encode(self, key: Builder) -> Builder {
        let record = key.id(self.last_id).number(self.entries_added);
        record.id(self.max_deleted_id)
    }

    pub(super) fn decode(mut rest: Parts<'_>) -> Option<Header> {
        Some(Header {
            last_id: rest.id()?,
            entries_added: rest.natural()?,
            max_deleted_id: rest.id()?,
        })
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Group {
    pub last_delivered: Id,
    /// How many entries were ever added up to that id, if that is known.
    pub entries_read: Option<i64>,
}

impl Group {
    pub(super) fn encode(self, key: Builder) -> Builder {
        key.id(self.last_delivered)
            .number(self.entries_read.unwrap_or(-1))
    }

    pub(super) fn decode(mut rest: Parts<'_>) -> Option<Group> {
        Some(Group {
            last_delivered: rest.id()?,
            entries_read: unless_negative(rest.number()?),
        })
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Consumer {
    /// When it has last tried to read or claim entries, and when it has last got some.
    pub seen_at: i64,
    pub active_at: Option<i64>,
}

impl Consumer {
    pub(super) fn encode(self, key: Builder) -> Builder {
        key.number(self.seen_at)
            .number(self.active_at.unwrap_or(-1))
    }

    pub(super) fn decode(mut rest: Parts<'_>) -> Option<Consumer> {
        Some(Consumer {
            seen_at: rest.natural()?,
            active_at: unless_negative(rest.number()?),
        })
    }
}

/// The state of an entry that a group has delivered, and that has not been acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Delivery<'a> {
    pub consumer: &'a [u8],
    pub date: i64,
    pub count: i64,
}

impl<'a> Delivery<'a> {
    pub(super) fn encode(self, key: Builder) -> Builder {
        key.number(self.date).number(self.count).name(self.consumer)
    }

    pub(super) fn decode(mut rest: Parts<'a>) -> Option<Delivery<'a>> {
        Some(Delivery {
            date: rest.natural()?,
            count: rest.natural()?,
            consumer: rest.name()?,
        })
    }

    /// Returns the milliseconds since the delivery, which a node with a faster clock may have made.
    pub fn idle_time(self, now: i64) -> i64 {
        (now - self.date).max(0)
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Entry<'a> {
    pub id: Id,
    words: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(super) fn encode(id: Id, words: &[impl AsRef<[u8]>]) -> Builder {
        let mut record = Builder::new(Section::Entries).id(id);
        for word in words {
            put_record(&[word.as_ref()], &mut record.0);
        }
        record
    }

    /// Reads the parts after the first byte.
    pub(super) fn decode(mut rest: Parts<'a>) -> Option<Entry<'a>> {
        Some(Entry {
            id: rest.id()?,
            words: rest.0,
        })
    }

    /// Yields each field, followed by its value.
    pub fn words(self) -> impl Iterator<Item = &'a [u8]> {
        Records(self.words)
    }
}
