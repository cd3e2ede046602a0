//! `Workspace`: the keys that a round has read, in the state in which its tasks have left them so far.
//!
//! A round on one key gets that key's entry in advance. A round on several keys reads each key when a task first needs
//! it, together with the keys that are expected next. Such reads are not a snapshot, but the round counts only if its
//! [`Transaction`] finds them unchanged.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use foldhash::fast::RandomState;
use smallvec::SmallVec;

use super::memory::{JobMemory, Shortfall};
use super::task::{Interrupt, KeyTask};
use super::writes::client_write;
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::{Condition, Terms, WriteRequest};
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::operation::procedure::Change;
use crate::redis::engine::ValueLimits;
use crate::store::Entry;
use crate::store::access::{Found, Purpose, Seen, Transaction};
use crate::store::store::Store;
use crate::store::work_memory::WRITE_COPIES;
use crate::sys::Instant;

/// The most keys that are read together, and the most bytes of their values. No job pays for these bytes yet.
const READ_AT_ONCE: usize = 1024;
const MAX_READ_AHEAD: usize = 4 << 20;

/// The number of keys up to which a search is faster than an index.
const FEW_KEYS: usize = 8;

/// Where the keys come from.
pub(super) enum Source<'a> {
    /// The tasks are not expected to use any key.
    Nowhere,
    /// The only key has been read in advance.
    OneKey,
    Cluster(Reader<'a>),
}

/// Reads keys for a transaction. It blocks.
pub(super) struct Reader<'a> {
    transaction: &'a Transaction<'a>,
    purpose: Purpose,
    deadline: Instant,
    /// The keys that will probably be needed, in order.
    expected: VecDeque<KeyBytes>,
    /// How many of the first of them the latest command has added.
    added: usize,
    /// The lengths of the values that were read ahead, and dropped for lack of memory.
    dropped: BTreeMap<KeyBytes, usize>,
}

impl<'a> Reader<'a> {
    pub fn new(
        transaction: &'a Transaction<'a>,
        purpose: Purpose,
        deadline: Instant,
        expected: VecDeque<KeyBytes>,
    ) -> Reader<'a> {
        Reader {
            transaction,
            purpose,
            deadline,
            expected,
            added: 0,
            dropped: BTreeMap::new(),
        }
    }
}

struct Slot {
    key: KeyBytes,
    state: KeyState,
    /// The version that was read, or 0 if the key had no entry.
    version: i64,
    had_value: bool,
    /// True once a task has used the key. A key that was only read ahead does not concern the round.
    is_used: bool,
    /// The depth of the innermost savepoint that has the state from before its changes.
    saved_at: usize,
    /// The last job that has paid for the value, and the bytes that it has paid.
    paid: (usize, usize),
}

/// What the tasks have done in total.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    /// The bytes that they have copied or added.
    pub computed_bytes: usize,
    pub hits: u64,
    pub misses: u64,
    /// True if an operation has run that could have changed a key.
    pub has_writer: bool,
}

struct Savepoint {
    tally: Tally,
    /// The positions of the slots that have changed since, with their earlier states and values of `saved_at`.
    states: SmallVec<(usize, KeyState, usize), 1>,
}

/// What a round asks of the store.
#[derive(Default)]
pub(super) struct Changes {
    pub seen: Vec<Seen>,
    pub writes: Vec<WriteRequest>,
    /// True if one of the writes is of a collection.
    pub has_collection: bool,
}

pub(super) struct Workspace<'a> {
    pub store: &'a Store,
    /// The instant at which all operations take effect.
    pub now: i64,
    pub tally: Tally,
    /// How long the tasks have waited for other nodes.
    pub waiting_time: Duration,
    /// The position of the key that was used last.
    last_used: Option<usize>,
    source: Source<'a>,
    slots: SmallVec<Slot, 1>,
    /// The positions of the slots, once there are more than a few.
    index: Option<HashMap<KeyBytes, usize, RandomState>>,
    savepoints: SmallVec<Savepoint, 1>,
    /// The positions of the slots whose values are at other nodes.
    remote: Vec<usize>,
    /// The number of the job that is running.
    job: usize,
}

impl<'a> Workspace<'a> {
    pub fn new(store: &'a Store, source: Source<'a>) -> Workspace<'a> {
        Workspace {
            store,
            now: store.date(),
            tally: Tally::default(),
            waiting_time: Duration::ZERO,
            last_used: None,
            source,
            slots: SmallVec::new(),
            index: None,
            savepoints: SmallVec::new(),
            remote: Vec::new(),
            job: 0,
        }
    }

    pub fn of_one_key(store: &'a Store, key: &KeyBytes, entry: Option<Entry>) -> Workspace<'a> {
        let mut workspace = Workspace::new(store, Source::OneKey);
        workspace.add(key.clone(), entry);
        workspace
    }

    /// Returns the number of keys that have been read.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_for_several_keys(&self) -> bool {
        matches!(self.source, Source::Cluster(_))
    }

    /// Returns true if the tasks may have to wait for the chunks of a large value.
    pub fn has_remote_value(&self) -> bool {
        !self.remote.is_empty()
    }

    /// Returns true if such chunks could not be fetched, so that the round must start again.
    pub fn has_lost_value(&self) -> bool {
        self.remote
            .iter()
            .any(|position| self.state(*position).is_lost())
    }

    pub fn blank(&self) -> KeyState {
        KeyState::new(None, self.now, ValueLimits::of(self.store))
    }

    /// Lets the next job pay for the values that it uses, although earlier jobs have paid too.
    pub fn begin_job(&mut self, memory: &JobMemory) {
        self.job += 1;
        memory.begin_run();
    }

    /// Returns the total length of the values whose keys a task names, as far as they have been read.
    pub fn length_of_values(&self, (key, task): &KeyTask) -> usize {
        let Source::Cluster(reader) = &self.source else {
            return 0;
        };
        let mut lengths = BTreeMap::new();
        task.visit_keys(key, &mut |key| {
            let length = match self.position_of(key) {
                Some(position) => self.state(position).footprint(),
                None => reader.dropped.get(key).copied().unwrap_or(0),
            };
            lengths.insert(KeyBytes::from(key), length);
        });
        lengths.values().sum()
    }

    /// Says that these keys will be needed next. They replace the keys of the previous call.
    pub fn expect(&mut self, keys: impl DoubleEndedIterator<Item = KeyBytes>) {
        if let Source::Cluster(reader) = &mut self.source {
            reader.expected.drain(..mem::take(&mut reader.added));
            for key in keys.rev() {
                reader.expected.push_front(key);
                reader.added += 1;
            }
        }
    }

    /// Returns the position of a key's slot. It may read the key first.
    pub fn open(&mut self, key: &[u8]) -> Result<usize, Interrupt> {
        let position = match (self.position_of(key), &self.source) {
            (_, Source::Nowhere) => return Err(Interrupt::Moved(key.into())),
            (Some(position), _) => position,
            (None, Source::Cluster(_)) => self.read(key)?,
            (None, _) => return Err(Interrupt::OtherKey),
        };
        (self.slots[position].is_used, self.last_used) = (true, Some(position));
        Ok(position)
    }

    /// Returns the key that was used last, unless none has been used since the previous call.
    pub fn take_last_used(&mut self) -> Option<&KeyBytes> {
        Some(&self.slots[self.last_used.take()?].key)
    }

    pub fn state(&self, position: usize) -> &KeyState {
        &self.slots[position].state
    }

    /// Lets `run` work on a key's state. It may change the key only if `may_change` is true.
    pub fn with<T>(
        &mut self,
        position: usize,
        may_change: bool,
        run: impl FnOnce(&mut KeyState) -> T,
    ) -> T {
        let (slot, depth) = (&mut self.slots[position], self.savepoints.len());
        if may_change && slot.saved_at < depth {
            let saved_at = mem::replace(&mut slot.saved_at, depth);
            self.savepoints[depth - 1]
                .states
                .push((position, slot.state.clone(), saved_at));
        }
        let result = run(&mut slot.state);
        self.tally.computed_bytes += mem::take(&mut slot.state.computed_bytes);
        self.tally.hits += mem::take(&mut slot.state.hits);
        self.tally.misses += mem::take(&mut slot.state.misses);
        result
    }

    /// Makes the running job pay for a key's value, and for writing a value of `written` bytes to the key.
    pub fn pay_for(
        &mut self,
        position: usize,
        written: usize,
        memory: &JobMemory,
    ) -> Result<(), Shortfall> {
        let is_one_of_many = self.is_for_several_keys();
        let slot = &mut self.slots[position];
        // The only key of a round may be written on behalf of any of its jobs.
        let bytes = match (is_one_of_many, written) {
            (false, _) => WRITE_COPIES * written.max(slot.state.footprint()),
            (true, 0) => size_of::<Slot>() + slot.key.len() + slot.state.footprint(),
            (true, _) => {
                size_of::<Slot>()
                    + slot.key.len()
                    + WRITE_COPIES * (written + slot.state.footprint())
            }
        };
        let paid = if slot.paid.0 == self.job {
            slot.paid.1
        } else {
            0
        };
        memory.cover_values(bytes.saturating_sub(paid))?;
        slot.paid = (self.job, paid.max(bytes));
        Ok(())
    }

    /// Begins a savepoint, which must be ended by [`keep`](Workspace::keep) or [`undo`](Workspace::undo).
    pub fn save(&mut self) {
        self.savepoints.push(Savepoint {
            tally: self.tally,
            states: SmallVec::new(),
        });
    }

    /// Ends the innermost savepoint, and keeps the changes since then.
    pub fn keep(&mut self) {
        let inner = self.savepoints.pop().expect("a savepoint is open");
        let depth = self.savepoints.len();
        for (position, state, saved_at) in inner.states {
            self.slots[position].saved_at = depth;
            if saved_at < depth {
                self.savepoints[depth - 1]
                    .states
                    .push((position, state, saved_at));
            }
        }
    }

    /// Ends the innermost savepoint, and undoes the changes since then. The keys still count as used.
    pub fn undo(&mut self) {
        let inner = self.savepoints.pop().expect("a savepoint is open");
        self.tally = inner.tally;
        for (position, state, saved_at) in inner.states {
            let slot = &mut self.slots[position];
            (slot.state, slot.saved_at) = (state, saved_at);
        }
    }

    /// Ends the innermost savepoint in one of the two ways.
    pub fn keep_if(&mut self, is_kept: bool) {
        if is_kept { self.keep() } else { self.undo() }
    }

    /// Lets a key be written even if it has not changed, provided that a task has used it.
    pub fn mark_changed(&mut self, key: &[u8]) {
        if let Some(position) = self.position_of(key) {
            let slot = &mut self.slots[position];
            slot.state.is_changed |= slot.is_used;
        }
    }

    pub fn changes(&self) -> Vec<Change> {
        let changed = self.slots.iter().filter(|slot| slot.state.is_changed);
        let describe = |slot: &Slot| Change {
            key: slot.key.clone(),
            had_value: slot.had_value,
            type_name: slot.state.exists().then(|| slot.state.type_name()),
        };
        changed.map(describe).collect()
    }

    /// Returns the reads and writes that make the tasks count. To most tasks one tombstone is like another, and like no
    /// entry. With `is_exact`, the writes also notice if a key has been created and deleted again.
    pub fn into_changes(self, is_exact: bool) -> Changes {
        let (mut changes, is_one_of_many) = (Changes::default(), self.is_for_several_keys());
        for Slot {
            key,
            mut state,
            version,
            had_value,
            is_used,
            ..
        } in self.slots
        {
            if !state.is_changed {
                if is_used && is_one_of_many {
                    changes.seen.push(Seen { key, version });
                }
                continue;
            }
            let condition = match version {
                _ if !had_value && !is_exact => Condition::Version(0),
                0 => Condition::NoEntry,
                _ => Condition::Version(version),
            };
            // An expiry that the value keeps is written as a date. If the value expires before the write, the new value
            // is then expired too, and the tasks count as having happened before that.
            let terms = Terms {
                condition: Some(condition),
                ..Terms::default()
            };
            changes.has_collection |= state.kind().is_some();
            let prefers_large = |size, is_large| self.store.prefers_large(size, is_large);
            let value = state.take_value(&key, prefers_large, self.store.max_linked());
            let value = value.map(|value| value.with_key(&key));
            changes
                .writes
                .push(client_write(self.store, &key, value, terms, state.expiry));
        }
        changes
    }

    fn position_of(&self, key: &[u8]) -> Option<usize> {
        match &self.index {
            Some(index) => index.get(key).copied(),
            None => self.slots.iter().position(|slot| *slot.key == *key),
        }
    }

    fn add(&mut self, key: KeyBytes, entry: Option<Entry>) -> usize {
        let mut state = KeyState::new(entry, self.now, ValueLimits::of(self.store));
        let (position, version) = (self.slots.len(), state.version);
        if let Source::Cluster(reader) = &self.source {
            state.version = reader.transaction.version_without_attempts(&key, version);
        }
        if state.is_remote() {
            self.remote.push(position);
        }
        if position >= FEW_KEYS {
            let keys = self.slots.iter().map(|slot| slot.key.clone());
            self.index
                .get_or_insert_with(|| keys.zip(0..).collect())
                .insert(key.clone(), position);
        }
        self.slots.push(Slot {
            key,
            had_value: state.exists(),
            state,
            version,
            is_used: false,
            saved_at: 0,
            paid: (0, 0),
        });
        position
    }

    /// Reads `key`, and as many of the expected keys as can be read with it. Returns the position of its slot.
    fn read(&mut self, key: &[u8]) -> Result<usize, Interrupt> {
        let Source::Cluster(reader) = &self.source else {
            unreachable!("only a round on several keys reads");
        };
        let (began, purpose, deadline) = (Instant::now(), reader.purpose, reader.deadline);
        self.read_ahead();
        let position = match self.position_of(key) {
            Some(position) => Ok(position),
            None => self
                .store
                .read(key, purpose, deadline)
                .map(|entry| self.add(key.into(), entry)),
        };
        self.waiting_time += began.elapsed();
        position.map_err(|error| Interrupt::Failed(error.into()))
    }

    /// Makes one attempt to read the next expected keys.
    fn read_ahead(&mut self) {
        let Source::Cluster(reader) = &mut self.source else {
            return;
        };
        let count = reader.expected.len().min(READ_AT_ONCE);
        let mut keys = Vec::from_iter(reader.expected.drain(..count));
        reader.added = reader.added.saturating_sub(count);
        let purpose = reader.purpose;
        keys.retain(|expected| self.position_of(expected).is_none());
        if keys.is_empty() {
            return;
        }
        keys.sort_unstable();
        keys.dedup();
        let taken = Arc::new(AtomicUsize::new(0));
        let has_room = move |length| taken.fetch_add(length, Relaxed) + length <= MAX_READ_AHEAD;
        let found = self.store.try_read(&keys, purpose, has_room);
        for (key, found) in keys.into_iter().zip(found) {
            match (found, &mut self.source) {
                (Some(Found::Entry(entry)), _) => _ = self.add(key, entry),
                (Some(Found::Dropped(length)), Source::Cluster(reader)) => {
                    reader.dropped.insert(key, length);
                }
                _ => (),
            }
        }
    }
}
