//! `Draft`: the frame that the leader is making, and the keys as the requests so far have left them.

use std::collections::{HashMap, VecDeque};

use foldhash::fast::RandomState;

use super::core::Received;
use super::message::{Mail, Seat};
use crate::base::refusal::StoreError;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::types::call_deadline;
use crate::protocol::versions::{Entry, Value, first_version_at, written_at};
use crate::store::local::{Databases, Frame, Index, Local};

/// What one frame changes, in a form that can be searched.
pub(super) struct Changes {
    pub index: Index,
    /// These databases are emptied before the entries are stored.
    flushed: Databases,
    /// A deletion has no value.
    entries: HashMap<KeyBytes, Entry, RandomState>,
}

impl Changes {
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.entries.keys().map(|key| &key[..])
    }
}

pub(crate) struct Draft<'a> {
    pub local: &'a Local,
    /// The date at which all requests of the frame take effect, in milliseconds since 1970.
    pub time: i64,
    /// The changes of the earlier frames that the table may still lack, oldest first.
    tail: &'a VecDeque<Changes>,
    changes: Changes,
    frame: Frame,
    mail: Vec<Mail>,
}

impl<'a> Draft<'a> {
    /// Begins the frame after the one with this index and version. `now` is the date on the leader's clock.
    pub(super) fn new(
        local: &'a Local,
        tail: &'a VecDeque<Changes>,
        (last, version): (Index, i64),
        now: i64,
        members: usize,
    ) -> Draft<'a> {
        let version = version.max(first_version_at(now));
        Draft {
            local,
            time: written_at(version),
            tail,
            changes: Changes {
                index: last + 1,
                flushed: Databases::NONE,
                entries: HashMap::default(),
            },
            frame: Frame::new(last + 1, version),
            mail: (0..members).map(|_| Mail::default()).collect(),
        }
    }

    /// Returns the version for the writes of the next request. It is higher than all earlier versions.
    pub fn next_version(&mut self) -> i64 {
        self.frame.version += 1;
        self.frame.version
    }

    /// Returns the entry of a key that has a value, even if the value has expired.
    pub fn get(&self, key: Key<'_>) -> Option<Entry> {
        // Mutation: `self.tail.len()` → `0` fails `serializable_log`.
        let tail = self.tail.iter().rev().take(self.tail.len());
        for changes in [&self.changes].into_iter().chain(tail) {
            if let Some(entry) = changes.entries.get(key.bytes) {
                return entry.value.is_some().then(|| entry.clone());
            }
            if changes.flushed.has_key(key.bytes) {
                return None;
            }
        }
        // The tail may be being applied, but it does not touch this key.
        self.local.table.read(key)
    }

    /// Makes room for this many more changed keys.
    pub fn reserve(&mut self, keys: usize) {
        self.changes.entries.reserve(keys);
    }

    /// Gives a key a new entry, or deletes the key if the entry has no value.
    pub fn put(&mut self, key: Key<'_>, entry: Entry) {
        assert!(entry.version <= self.frame.version, "the frame covers it");
        match &entry.value {
            None => self.frame.delete(key, entry.version),
            Some(value) if value.large().is_none() => self.frame.put(key, entry.version, value),
            Some(value) => {
                let before = self.get(key).and_then(|entry| entry.value);
                let base = before.as_ref().and_then(Value::large);
                self.frame.put_large(key, entry.version, value, base);
            }
        }
        self.changes.entries.insert(key.bytes.into(), entry);
    }

    /// Empties databases. This must precede all other effects of the frame.
    pub fn flush(&mut self, databases: Databases) {
        assert!(self.changes.entries.is_empty(), "a flush comes first");
        self.changes.flushed = databases;
        self.frame.flushed = databases;
    }

    /// Waits until the table has all earlier frames. It then stays the same until this frame commits.
    ///
    /// # Errors
    /// Fails if those frames do not commit in time.
    pub fn wait_for_tail(&self) -> Result<(), StoreError> {
        self.local
            .wait_until_applied(self.frame.index - 1, call_deadline())
    }

    /// Sends a message to the Redis port of a member, when the frame commits.
    pub fn send(&mut self, member: Seat, message: Vec<u8>) {
        self.mail[member].messages.push(message.into());
    }

    pub fn reply(&mut self, to: &Received, reply: Vec<u8>) {
        let reply = (to.request.sequence, Ok(reply.into()));
        self.mail[to.origin].replies.push(reply);
    }

    /// Tells the origin of a request that it has not been run.
    pub(super) fn refuse(&mut self, to: &Received, reason: &str) {
        let reply = (to.request.sequence, Err(reason.into()));
        self.mail[to.origin].replies.push(reply);
    }

    pub(super) fn finish(self) -> (Frame, Vec<Mail>, Changes) {
        (self.frame, self.mail, self.changes)
    }
}
