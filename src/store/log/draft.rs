//! `Draft`: the frame that the leader is making, and the keys as the requests so far have left them.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use foldhash::fast::RandomState;

use super::core::Received;
use super::foreign::Foreign;
use super::message::{Mail, Note};
use super::room::{Allowance, Growth, Rooms};
use crate::base::refusal::StoreError;
use crate::protocol::databases::{DATABASES, Database};
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::types::call_deadline;
use crate::protocol::versions::{Entry, Value, first_version_at, written_at};
use crate::store::consensus::layout::Seat;
use crate::store::holders::{KeyPage, Listing, closed};
use crate::store::local::{Databases, Epoch, Frame, Index, Local};
use crate::store::table::Count;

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
    /// The cluster time at which all requests of the frame take effect.
    pub time: i64,
    /// The changes of the earlier frames that the table may still lack, oldest first.
    tail: &'a VecDeque<Changes>,
    foreign: &'a Foreign,
    rooms: &'a Rooms,
    /// The members that have asked for the names of all changed keys.
    pub(super) watching: Vec<Seat>,
    /// The last frame that the table had when the tail was trimmed.
    applied: Index,
    changes: Changes,
    frame: Frame,
    mail: Vec<Mail>,
}

impl<'a> Draft<'a> {
    /// Begins the frame after the one with this index and version.
    pub(super) fn new(
        (local, foreign, rooms): (&'a Local, &'a Foreign, &'a Rooms),
        tail: &'a VecDeque<Changes>,
        (last, version): (Index, i64),
    ) -> Draft<'a> {
        let version = version.max(first_version_at(local.clock()));
        Draft {
            local,
            time: written_at(version),
            tail,
            foreign,
            rooms,
            watching: Vec::new(),
            applied: tail.front().map_or(last, |oldest| oldest.index - 1),
            changes: Changes {
                index: last + 1,
                flushed: Databases::NONE,
                entries: HashMap::default(),
            },
            frame: Frame::new(last + 1, version),
            mail: (0..foreign.epoch.size()).map(|_| Mail::default()).collect(),
        }
    }

    /// Returns the version for the writes of the next request. It is higher than all earlier versions.
    pub fn next_version(&mut self) -> i64 {
        self.frame.version += 1;
        self.frame.version
    }

    pub fn epoch(&self) -> &Epoch {
        &self.foreign.epoch
    }

    /// Returns the index of this frame.
    pub fn index(&self) -> Index {
        self.frame.index
    }

    /// Rule 8. Fails if no member holds the key. It must then be neither read nor written.
    pub fn check_open(&self, key: Key<'_>) -> Result<(), StoreError> {
        if self.epoch().closed.contains(key.point) {
            return Err(closed());
        }
        Ok(())
    }

    /// Returns the entry of an [open](Draft::check_open) key that has a value, even if the value has expired. It
    /// blocks if it must ask a holder.
    pub fn get(&self, key: Key<'_>) -> Option<Entry> {
        match self.changed(key) {
            Some(entry) => entry,
            // The tail may be being applied, but it does not touch this key.
            None if self.epoch().held.contains(key.point) => self.local.table.read(key),
            None => self.foreign.get(key, self.applied, Some(self.time)),
        }
    }

    /// Fetches together the keys that [`get`](Draft::get) would fetch one by one.
    pub fn prefetch<K: AsRef<[u8]>>(&self, keys: impl FnOnce() -> Vec<K>) {
        let epoch = self.epoch();
        if !epoch.held.is_all() {
            let keys = keys();
            let is_foreign = |key: &Key<'_>| {
                !epoch.held.contains(key.point) && !epoch.closed.contains(key.point)
            };
            let foreign = keys
                .iter()
                .map(|key| Key::new(key.as_ref()))
                .filter(is_foreign);
            let missing = foreign.filter(|key| self.changed(*key).is_none());
            self.foreign.fetch(missing.collect(), self.applied);
        }
    }

    /// Returns true if a holder has not answered. The frame will then be dropped.
    pub(super) fn has_failed(&self) -> bool {
        self.foreign.has_failed()
    }

    /// Returns the keys that this frame has changed so far, in no order.
    pub(super) fn changed_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.changes.keys()
    }

    /// Returns what this frame or the tail has made of a key, if they touch it.
    fn changed(&self, key: Key<'_>) -> Option<Option<Entry>> {
        // Mutation: `self.tail.len()` → `0` fails `serializable_log`.
        let tail = self.tail.iter().rev().take(self.tail.len());
        for changes in [&self.changes].into_iter().chain(tail) {
            if let Some(entry) = changes.entries.get(key.bytes) {
                return Some(entry.value.is_some().then(|| entry.clone()));
            }
            if changes.flushed.has_key(key.bytes) {
                return Some(None);
            }
        }
        None
    }

    /// Returns true if a member has a memory limit or a full disk. Writes must be [admitted](Draft::admit) then.
    pub fn is_limited(&self) -> bool {
        self.rooms.are_limited()
    }

    /// Returns true if even a single command on one key may be refused.
    pub fn is_tight(&self) -> bool {
        self.rooms.are_tight()
    }

    /// Fails if the changes of one request do not fit. Otherwise they count from now on.
    pub fn admit(&self, changes: &[Growth], allowance: Allowance) -> Result<(), StoreError> {
        self.rooms.admit(changes, allowance)
    }

    /// Counts a flush that is about to be made.
    pub fn admit_flush(&self, databases: Databases) {
        if self.is_limited() {
            let counts = self.local.count().map(|it| it.keys);
            let flushed = (0..DATABASES as i64)
                .filter_map(Database::new)
                .filter(|it| databases.has(*it))
                .map(|it| counts[it.number()]);
            self.rooms
                .on_flush(flushed.sum::<i64>() as f64 / counts.iter().sum::<i64>().max(1) as f64);
        }
    }

    /// Has the names of all changed keys sent to the origin of a request for a while.
    pub fn send_names(&mut self, to: &Received) {
        self.watching.push(to.origin);
    }

    /// Begins a snapshot at all members, after this frame.
    pub fn begin_snapshot(&mut self, id: i64) {
        self.mail
            .iter_mut()
            .for_each(|mail| mail.notes.push(Note::Snapshot(id)));
    }

    /// Makes room for this many more changed keys.
    pub fn reserve(&mut self, keys: usize) {
        self.changes.entries.reserve(keys);
    }

    /// Gives a key a new entry, or deletes the key if the entry has no value.
    pub fn put(&mut self, key: Key<'_>, mut entry: Entry) {
        assert!(entry.version <= self.frame.version, "the frame covers it");
        assert!(self.check_open(key).is_ok(), "a closed range never changes");
        match &entry.value {
            None => self.frame.delete(key, entry.version),
            Some(value) if value.large().is_none() => self.frame.put(key, entry.version, value),
            Some(value) => {
                let before = self.get(key).and_then(|entry| entry.value);
                let base = before.as_ref().and_then(Value::large);
                self.frame.put_large(key, entry.version, value, base);
            }
        }
        if !self.epoch().held.contains(key.point) {
            self.foreign.update(key.bytes, &entry);
        }
        // The changes stay until the next frame, and must not keep the replaced content in memory.
        entry.value = entry.value.map(Value::without_patch);
        self.changes.entries.insert(key.bytes.into(), entry);
    }

    /// Empties databases. This must precede all other effects of the frame.
    pub fn flush(&mut self, databases: Databases) {
        assert!(self.changes.entries.is_empty(), "a flush comes first");
        assert!(
            self.epoch().closed.is_empty(),
            "a closed range never changes"
        );
        self.foreign.clear();
        self.changes.flushed = databases;
        self.frame.flushed = databases;
    }

    /// Waits until the tables have all earlier frames. They then stay the same until this frame commits.
    ///
    /// # Errors
    /// Fails if a range is closed, or if those frames do not commit in time.
    pub fn wait_for_tail(&self) -> Result<(), StoreError> {
        if !self.epoch().closed.is_empty() {
            return Err(closed());
        }
        self.local
            .wait_until_applied(self.frame.index - 1, call_deadline())
    }

    /// Lists keys as the earlier frames have left them. Call [`wait_for_tail`](Draft::wait_for_tail) first.
    pub fn list(&self, listing: &Listing) -> Result<KeyPage, StoreError> {
        let at = (self.epoch(), self.frame.index - 1);
        self.foreign
            .holders
            .list(at, listing)
            .map_err(|e| self.foreign.fail(e))
    }

    /// Counts keys in the same way.
    pub fn count(&self) -> Result<[Count; DATABASES], StoreError> {
        let at = (self.epoch(), self.frame.index - 1);
        self.foreign
            .holders
            .count(at)
            .map_err(|e| self.foreign.fail(e))
    }

    /// Returns the time since a value was last used at any node. Call [`wait_for_tail`](Draft::wait_for_tail) first.
    pub fn idle_time(&self, key: Key<'_>) -> Option<Duration> {
        let mut idle = if self.epoch().held.contains(key.point) {
            self.local.table.idle_time(key, self.time)?
        } else {
            let entry = self.foreign.get(key, self.applied, None);
            let entry = entry.filter(|it| !it.has_expired(self.time))?;
            Duration::from_millis((self.time - written_at(entry.version)) as u64)
        };
        let holders = &self.foreign.holders;
        holders.add_reads(self.epoch(), &mut [(key, &mut idle)]);
        Some(idle)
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
