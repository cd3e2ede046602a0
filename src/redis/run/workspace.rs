//! `Workspace`: the keys that commands have opened, in the state in which they have left them.
//!
//! The leader has one workspace for each frame. A collection stays open in it, so all requests of the frame change it
//! in place, and it is encoded once. A read at the origin has a workspace of its own.

mod effects;
mod room;
mod undo;

use std::cell::{Cell, RefCell};
use std::hash::BuildHasher;
use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use self::room::Counted;
pub(super) use self::room::Reach;
use self::undo::Savepoint;
use super::catalog::TableCatalog;
use super::quota::Quota;
use super::steps::RefusedCall;
use crate::protocol::databases::Database;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::versions::Entry;
use crate::redis::commands::key_state::{Expiry, KeyState, Saved, Undo};
use crate::redis::commands::meter::Meter;
use crate::redis::commands::operation::Operation;
use crate::redis::commands::operation::procedure::{Change, Keys, Procedure, Survey};
use crate::redis::engine::ValueLimits;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{MAX_WORKING_BYTES, Outcome, Reply, TOO_MUCH_DATA, TOO_MUCH_WORK};
use crate::store::local::{Databases, Local, Obstacle, Read};
use crate::store::log::{Draft, Seat};

/// The most bytes that one request may copy. A change after a `GET` copies the whole value.
const MAX_COPIED: usize = 3 << 30;

/// The number of keys up to which a search is faster than an index.
const FEW_KEYS: usize = 4;

/// The error with which an obstacle passes through a command. No client sees it.
const INTERRUPTED: Reply = Reply::unavailable("UNAVAILABLE the read was interrupted");

/// Where the keys come from.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Frame(&'a Draft<'a>),
    Table(&'a Read<'a>),
}

struct Slot {
    key: KeyBytes,
    point: u32,
    /// `state.is_changed` is true if the present request has changed the key.
    state: KeyState,
    /// False if the source is known to have no value, not even an expired one.
    may_be_stored: bool,
    /// True if an earlier request has changed the key.
    is_dirty: bool,
    /// True while the slot is in `Workspace::written`.
    is_written: bool,
    /// The depth of the innermost savepoint that has the state from before its changes.
    saved_at: usize,
    /// Kept only while the room is limited.
    counted: Counted,
}

pub(super) struct Workspace<'a> {
    pub service: &'a Service,
    /// The number of keys that reads have found, and have not found.
    pub lookups: [u64; 2],
    /// The messages for the members' Redis ports.
    pub messages: Vec<(Seat, Vec<u8>)>,
    /// The date at which all commands take effect.
    pub now: i64,
    pub quota: Quota,
    /// What the scripts of the present client have called in vain.
    pub refused: Vec<RefusedCall>,
    /// Why the source could not give a key. No reply counts then.
    pub obstacle: Option<Obstacle>,
    /// The time that the scripts of the present request have taken.
    pub script_time: Duration,
    /// How far the date is ahead of the cluster time, in which tables and frames give the expiry.
    skew: i64,
    /// True if writes can be refused for lack of room.
    is_limited: bool,
    source: Source<'a>,
    local: &'a Local,
    limits: ValueLimits,
    slots: SmallVec<Slot, 2>,
    /// The positions of the slots, unless they are few enough for a search.
    index: HashTable<usize>,
    hasher: RandomState,
    /// The slots that the present request may have changed.
    written: Vec<usize>,
    flushed: Databases,
    /// The stored states of the keys that were opened after their flush. An undo of the flush brings them back.
    hidden: Vec<(usize, KeyState)>,
    savepoints: Vec<Savepoint>,
    /// The earlier states of slots, each with its position and its earlier `saved_at`.
    undo_log: Vec<(usize, Saved, usize)>,
    /// The bytes that the present request has copied and sent, and the size of the replies that its procedure may keep.
    copied: usize,
    sent: usize,
    kept: usize,
}

impl<'a> Workspace<'a> {
    pub fn new(service: &'a Service, local: &'a Local, source: Source<'a>, time: i64) -> Self {
        let skew = local.node.date_of(0);
        Workspace {
            service,
            lookups: [0; 2],
            messages: Vec::new(),
            now: time + skew,
            skew,
            is_limited: matches!(source, Source::Frame(draft) if draft.is_limited()),
            quota: Quota::new(MAX_WORKING_BYTES),
            refused: Vec::new(),
            obstacle: None,
            script_time: Duration::ZERO,
            source,
            local,
            limits: service.store.value_limits(),
            slots: SmallVec::new(),
            index: HashTable::new(),
            hasher: RandomState::default(),
            written: Vec::new(),
            flushed: Databases::NONE,
            hidden: Vec::new(),
            savepoints: Vec::new(),
            undo_log: Vec::new(),
            copied: 0,
            sent: 0,
            kept: 0,
        }
    }

    /// Makes room for this many keys.
    pub fn reserve(&mut self, keys: usize) {
        self.slots.reserve(keys);
        self.index = HashTable::with_capacity(keys);
    }

    /// Returns the number of keys that have been opened.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Applies an operation, and returns its reply. It changes nothing if it fails.
    pub fn run(&mut self, key: &[u8], operation: &Operation) -> Reply {
        let outcome = match operation {
            Operation::Across(procedure) => self.run_procedure(procedure),
            // `GETSET` and `GETDEL` know the size of their reply only after their change, which may have to be undone.
            Operation::Update(..) | Operation::Deletion(_) if self.exceeds_quota(key) => {
                self.atomically(Undo::Rare, |it| it.run_on_key(key, operation))
            }
            _ => self.run_on_key(key, operation),
        };
        let (Ok(reply) | Err(reply)) = outcome;
        reply
    }

    /// Returns true if the key had a value when the frame began, even an expired one.
    pub fn had_value(&self, key: &[u8]) -> bool {
        self.draft().get(Key::new(key)).is_some()
    }

    /// Ends a request, and passes the keys that it has changed to `on_change`.
    pub fn end_request(&mut self, mut on_change: impl FnMut(&[u8])) {
        assert!(self.savepoints.is_empty(), "a request ends as a whole");
        (self.copied, self.sent, self.script_time) = (0, 0, Duration::ZERO);
        if self.is_limited {
            self.admit(false).expect("nothing is refused");
        }
        for position in self.written.drain(..) {
            let slot = &mut self.slots[position];
            slot.is_written = false;
            if mem::take(&mut slot.state.is_changed) {
                slot.is_dirty = true;
                on_change(&slot.key);
            }
        }
    }

    /// Adds a message for the Redis port of a member.
    pub fn send(&mut self, member: Seat, message: Vec<u8>) -> Result<(), Reply> {
        self.sent += message.len();
        if self.sent > MAX_WORKING_BYTES {
            return Err(TOO_MUCH_DATA);
        }
        self.messages.push((member, message));
        Ok(())
    }

    /// Returns true if any member is a Sentinel.
    pub fn has_sentinels(&self) -> bool {
        self.draft()
            .epoch()
            .layout
            .offers
            .iter()
            .any(|it| it.sentinel.is_some())
    }

    /// Returns the databases that have been emptied.
    pub fn flushed(&self) -> Databases {
        self.flushed
    }

    fn run_on_key(&mut self, key: &[u8], operation: &Operation) -> Outcome {
        if self.copied > MAX_COPIED {
            return Err(TOO_MUCH_WORK);
        }
        let position = if operation.only_reads() {
            self.open(key)?
        } else {
            self.skip_reading(key, operation);
            self.open_to_write(key)?
        };
        let (state, quota) = (&mut self.slots[position].state, &mut self.quota);
        if let Operation::Update(..) = operation {
            quota.afford(operation.written_length(state))?;
        }
        let reply = operation.apply(state, |bytes| quota.afford(self.kept + bytes));
        self.copied += mem::take(&mut state.computed_bytes);
        self.lookups[0] += mem::take(&mut state.hits);
        self.lookups[1] += mem::take(&mut state.misses);
        // An edit has paid for its reply in advance.
        match &reply {
            _ if operation.edits_collection() => (),
            Ok(Reply::Stored(_, range)) => quota.afford(range.len())?,
            Ok(Reply::Bytes(bytes)) => quota.afford(bytes.len())?,
            _ => (),
        }
        reply
    }

    fn exceeds_quota(&mut self, key: &[u8]) -> bool {
        let quota = self.quota.bytes();
        let is_longer = |state: &KeyState| state.kind().is_none() && state.len() > quota;
        self.peek(key).is_ok_and(is_longer)
    }

    fn run_procedure(&mut self, procedure: &Procedure) -> Outcome {
        let (quota, kept, mut wanted) = (self.quota.bytes(), self.kept, 0);
        let mut allow = |bytes| {
            wanted = bytes;
            bytes <= quota
        };
        let mut meter = Meter::new(&mut allow);
        let outcome = self.atomically(Undo::Likely, |keys| (procedure.run)(keys, &mut meter));
        (self.kept, self.copied) = (kept, self.copied + meter.spent);
        outcome.or_else(|error| self.quota.afford(wanted).and(Err(error)))
    }

    /// Returns the position of a key's slot. It reads the key first if it has none.
    fn open(&mut self, key: &[u8]) -> Result<usize, Reply> {
        if let Some(position) = self.position_of(key) {
            return Ok(position);
        }
        let placed = Key::new(key);
        let entry = match self.source {
            Source::Frame(draft) => draft.check_open(placed).map(|()| draft.get(placed))?,
            Source::Table(read) => read.get(placed).map_err(|obstacle| {
                self.obstacle = Some(obstacle);
                INTERRUPTED
            })?,
        };
        let position = self.add_slot(placed, entry.is_some(), entry);
        if self.slots[position].state.has_expired() {
            // The value stays deleted even if the request is undone.
            self.local.expired.fetch_add(1, Relaxed);
            self.mark_written(position).state.delete();
        } else if self.flushed.has_key(key) {
            self.hide_flushed(position);
        }
        Ok(position)
    }

    /// Opens a key without its value, if the operation is sure to replace that, and nothing can undo it.
    fn skip_reading(&mut self, key: &[u8], operation: &Operation) {
        if let Operation::Put(put) = operation
            && !put.only_if_absent
            && put.expiry != Expiry::Keep
            && self.savepoints.is_empty()
            && !self.is_limited
            && let Ok(()) = self.local.limits.check_sizes(key.len(), put.value.len())
            && self.position_of(key).is_none()
            && self.draft().epoch().closed.is_empty()
        {
            self.add_slot(Key::new(key), true, None);
        }
    }

    fn add_slot(&mut self, key: Key<'_>, may_be_stored: bool, entry: Option<Entry>) -> usize {
        let position = self.slots.len();
        let mut state = KeyState::new(entry, self.now, self.limits);
        if let Expiry::At(time) = &mut state.expiry {
            *time = time.saturating_add(self.skew);
        }
        self.slots.push(Slot {
            counted: if self.is_limited {
                Counted::of(key.bytes, &state)
            } else {
                Counted::default()
            },
            key: key.bytes.into(),
            point: key.point,
            state,
            may_be_stored,
            is_dirty: false,
            is_written: false,
            saved_at: 0,
        });
        self.add_to_index(position);
        position
    }

    fn draft(&self) -> &'a Draft<'a> {
        match self.source {
            Source::Frame(draft) => draft,
            Source::Table(_) => unreachable!("only the leader runs the commands on all keys"),
        }
    }

    /// Empties the slot of a key that was opened after its database was flushed.
    fn hide_flushed(&mut self, position: usize) {
        let blank = self.blank();
        let slot = &mut self.slots[position];
        let stored = mem::replace(&mut slot.state, blank);
        self.hidden.push((position, stored));
    }

    /// Deletes the open keys of the databases that have just been flushed.
    fn flush(&mut self, flushed: Databases) {
        for position in 0..self.slots.len() {
            let key = &self.slots[position].key;
            if flushed.has_key(key) && !self.flushed.has_key(key) {
                self.save(position);
                self.slots[position].state.delete();
            }
        }
        if self.flushed != flushed {
            self.draft().admit_flush(flushed);
        }
        self.flushed = flushed;
    }

    fn open_to_write(&mut self, key: &[u8]) -> Result<usize, Reply> {
        self.local.limits.check_sizes(key.len(), 0)?;
        let position = self.open(key)?;
        self.save(position);
        Ok(position)
    }

    fn mark_written(&mut self, position: usize) -> &mut Slot {
        let slot = &mut self.slots[position];
        if !mem::replace(&mut slot.is_written, true) {
            self.written.push(position);
        }
        slot
    }

    fn position_of(&self, key: &[u8]) -> Option<usize> {
        if self.index.is_empty() {
            return self.slots.iter().position(|slot| *slot.key == *key);
        }
        let has_key = |position: &usize| *self.slots[*position].key == *key;
        self.index.find(self.hasher.hash_one(key), has_key).copied()
    }

    fn add_to_index(&mut self, last: usize) {
        if last >= FEW_KEYS {
            let hash = |position: &usize| self.hasher.hash_one(&self.slots[*position].key[..]);
            for position in self.index.len()..=last {
                self.index.insert_unique(hash(&position), position, hash);
            }
        }
    }
}

impl Keys for Workspace<'_> {
    fn read(&mut self, key: &[u8]) -> Result<KeyState, Reply> {
        let state = self.peek(key)?.clone();
        self.lookups[usize::from(!state.exists())] += 1;
        Ok(state)
    }

    fn peek(&mut self, key: &[u8]) -> Result<&KeyState, Reply> {
        let position = self.open(key)?;
        Ok(&self.slots[position].state)
    }

    fn write(&mut self, key: &[u8], state: &KeyState) -> Result<(), Reply> {
        state.check_size()?;
        let position = self.open_to_write(key)?;
        self.slots[position].state.assign(state);
        Ok(())
    }

    fn apply(&mut self, key: &[u8], operation: &Operation) -> Outcome {
        let reply = self.run(key, operation);
        self.kept += reply.stored_bytes();
        match reply {
            error if error.is_error() => Err(error),
            reply => self.quota.afford(self.kept).map(|()| reply),
        }
    }

    fn expect(&mut self, _: Vec<KeyBytes>) {}

    fn blank(&self) -> KeyState {
        KeyState::new(None, self.now, self.limits)
    }

    fn survey(&mut self, database: Database, run: &dyn Fn(&mut Survey<'_>) -> Outcome) -> Outcome {
        // The table and the workspace then show all keys, without a search through the tail.
        self.draft().wait_for_tail()?;
        let catalog = TableCatalog {
            draft: self.draft(),
            limits: self.limits,
            flushed: Cell::new(self.flushed),
            expired: RefCell::default(),
        };
        let outcome = run(&mut Survey {
            service: self.service,
            catalog: &catalog,
            database,
            memory: self.service.requests.open(Duration::ZERO),
            transaction: Some(self),
        });
        self.flush(catalog.flushed.get());
        for key in catalog.expired.into_inner() {
            self.open(&key)?;
        }
        outcome
    }

    fn changes(&self) -> Vec<Change> {
        let is_changed = |slot: &&Slot| slot.is_dirty || slot.state.is_changed;
        let describe = |slot: &Slot| Change {
            key: slot.key.clone(),
            had_value: !self.flushed.has_key(&slot.key) && self.had_value(&slot.key),
            type_name: slot.state.exists().then(|| slot.state.type_name()),
        };
        self.slots.iter().filter(is_changed).map(describe).collect()
    }
}
