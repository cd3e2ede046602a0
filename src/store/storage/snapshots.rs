//! `Snapshots`: keeps the entries that this primary has replaced since an instant, so that a dump can read them.
//!
//! A client takes a snapshot with two calls to every member:
//!
//! 1. **Hold.** The member starts no more writes, except those that end a transaction. It replies when its writes have
//!    ended and none of its keys holds an intent that may still commit.
//! 2. **Keep.** The member resumes its writes, and from then on keeps the first entry that each of them replaces.
//!
//! The client makes the second calls only when all first calls have returned. So there was an instant at which all
//! members were holding, and no transaction was halfway. A hold that has expired cannot be followed by the second call.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::large::Content;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::stripes::{Cursor, points_of};
use crate::protocol::transactions::{Intent, is_record};
use crate::protocol::versions::{Entry, Value};
use crate::sys::{Instant, Mutex};

/// The longest time for which writes are held.
const MAX_HOLD: Duration = Duration::from_millis(800);

/// How much longer than a hold the time before the next hold is.
const REST_FACTOR: u32 = 3;

/// How long a snapshot is kept while nobody reads it.
const MAX_IDLE: Duration = Duration::from_mins(5);

/// The bytes that a snapshot may keep in addition to the size of the table, because it must also remember new keys.
const SPARE_ROOM: usize = 256 << 20;

/// The most snapshots at once, and how long an unread one keeps its place when another needs it.
const MAX_SNAPSHOTS: usize = 4;
const MAX_IDLE_WHEN_FULL: Duration = Duration::from_secs(10);

/// The memory that a kept entry takes in addition to its value and two copies of its key.
const OVERHEAD: usize = 192;

/// Entries by the points of their keys, and then by the keys, which is the order of a scan.
type Kept = BTreeMap<(u32, KeyBytes), Entry>;

struct Hold {
    id: i64,
    began: Instant,
    until: Instant,
}

struct Snapshot {
    /// The entries that have been replaced, or None once they have outgrown `room`.
    kept: Option<Kept>,
    /// The keys of `kept`, for scans in byte order.
    keys: BTreeSet<KeyBytes>,
    /// The kept values that are large. Each takes only the memory that it no longer shares with its later versions.
    large: Vec<Value>,
    room: usize,
    read_at: Instant,
}

impl Snapshot {
    fn new(room: usize) -> Snapshot {
        Snapshot {
            kept: Some(BTreeMap::new()),
            keys: BTreeSet::new(),
            large: Vec::new(),
            room,
            read_at: Instant::now(),
        }
    }

    fn give_up(&mut self) {
        (self.kept, self.keys, self.large) = Default::default();
    }
}

#[derive(Default)]
struct State {
    /// The latest hold, which may have ended.
    hold: Option<Hold>,
    snapshots: BTreeMap<i64, Snapshot>,
}

impl State {
    /// Drops an idle snapshot if there is no room for another.
    fn make_room(&mut self) {
        if self.snapshots.len() >= MAX_SNAPSHOTS
            && let Some((&idlest, snapshot)) =
                self.snapshots.iter().min_by_key(|(_, it)| it.read_at)
            && snapshot.read_at.elapsed() >= MAX_IDLE_WHEN_FULL
        {
            self.snapshots.remove(&idlest);
        }
    }

    fn is_holding(&self) -> bool {
        self.hold
            .as_ref()
            .is_some_and(|hold| Instant::now() < hold.until)
    }

    /// Returns the kept entries of a snapshot, and their keys. An error says why it cannot be read any more.
    fn read(&mut self, id: i64) -> Result<(&Kept, &BTreeSet<KeyBytes>), &'static str> {
        let snapshot = self.snapshots.get_mut(&id).ok_or(
            "the snapshot is lost, because the members have changed, or because it was idle and has expired or made \
             room for another",
        )?;
        snapshot.read_at = Instant::now();
        let kept = snapshot.kept.as_ref().ok_or(
            "the snapshot is lost, because more has been overwritten than this node has memory for",
        )?;
        Ok((kept, &snapshot.keys))
    }
}

/// Shared between threads. No method blocks.
#[derive(Default)]
pub(crate) struct Snapshots {
    /// The lock is held only to look up, add or copy entries.
    state: Mutex<State>,
    /// Spares the writes that lock while there is neither a hold nor a snapshot.
    is_active: AtomicBool,
}

impl Snapshots {
    /// Returns the bytes that a snapshot may keep, given the memory limit and the size of the table.
    pub fn room(limit: usize, table_bytes: usize) -> usize {
        (limit / 4).min(table_bytes + SPARE_ROOM)
    }

    /// Begins the snapshot `id` without a hold, unless it has begun or there are too many.
    pub fn begin(&self, id: i64, room: usize) {
        let mut state = self.state.lock();
        if !state.snapshots.contains_key(&id) {
            state.make_room();
        }
        if state.snapshots.len() < MAX_SNAPSHOTS {
            state
                .snapshots
                .entry(id)
                .or_insert_with(|| Snapshot::new(room));
            self.is_active.store(true, SeqCst);
        }
    }

    pub fn has(&self, id: i64) -> bool {
        self.state.lock().snapshots.contains_key(&id)
    }

    /// Returns false if no write has to be [recorded](Snapshots::on_write).
    pub fn is_active(&self) -> bool {
        self.is_active.load(SeqCst)
    }

    /// Begins to hold writes for the snapshot `id`, and returns when the hold expires.
    pub fn hold(&self, id: i64) -> Result<Instant, StoreError> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.make_room();
        let is_resting = |hold: &Hold| now < hold.until + (hold.until - hold.began) * REST_FACTOR;
        if state.hold.as_ref().is_some_and(is_resting) || state.snapshots.len() >= MAX_SNAPSHOTS {
            return Err(RefusalKind::Unavailable
                .because("this node is busy with other snapshots; try again later"));
        }
        let (began, until) = (now, now + MAX_HOLD);
        state.hold = Some(Hold { id, began, until });
        self.is_active.store(true, SeqCst);
        Ok(until)
    }

    /// Ends the hold for the snapshot `id`, and begins to keep up to `room` bytes of entries.
    pub fn keep(&self, id: i64, room: usize) -> Result<(), StoreError> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let Some(hold) = state
            .hold
            .as_mut()
            .filter(|hold| hold.id == id && now < hold.until)
        else {
            return Err(RefusalKind::Unavailable
                .because("the writes have resumed before the snapshot was taken"));
        };
        hold.until = now;
        state.snapshots.insert(id, Snapshot::new(room));
        Ok(())
    }

    /// Drops the snapshot `id`, or ends its hold.
    pub fn end(&self, id: i64) {
        let mut state = self.state.lock();
        if let Some(hold) = state.hold.as_mut().filter(|hold| hold.id == id) {
            hold.until = hold.until.min(Instant::now());
        }
        state.snapshots.remove(&id);
    }

    /// Drops all snapshots and ends the hold. Call this when keys may get other primaries, which keep no entries.
    pub fn end_all(&self) {
        if self.is_active.load(SeqCst) {
            *self.state.lock() = State::default();
        }
    }

    /// Drops the snapshots that nobody reads any more, and those whose large values have outgrown their room. Call this
    /// now and then.
    pub fn tidy(&self) {
        if !self.is_active.load(SeqCst) {
            return;
        }
        let mut state = self.state.lock();
        state
            .snapshots
            .retain(|_, snapshot| snapshot.read_at.elapsed() < MAX_IDLE);
        self.is_active
            .store(state.is_holding() || !state.snapshots.is_empty(), SeqCst);
        let large = Vec::from_iter(
            state
                .snapshots
                .iter()
                .map(|(id, it)| (*id, it.large.clone())),
        );
        drop(state);
        for (id, values) in large {
            let contents = values.iter().filter_map(Value::large);
            let bytes: usize = contents.map(Content::unshared_bytes).sum();
            if let Some(snapshot) = self.state.lock().snapshots.get_mut(&id)
                && bytes > snapshot.room
            {
                snapshot.give_up();
            }
        }
    }

    pub fn are_writes_held(&self) -> bool {
        // Mutation: `self.is_active.load(SeqCst) && self.state.lock().is_holding()` → `false`
        // fails `snapshot_holds_all`.
        self.is_active.load(SeqCst) && self.state.lock().is_holding()
    }

    /// Records that the entry `before` of `key` is about to be replaced.
    pub fn on_write(&self, key: Key<'_>, before: Option<&Entry>) {
        // Mutation: `is_record(key.bytes)` → `true` fails `snapshot_holds_all`.
        if !self.is_active.load(SeqCst) || is_record(key.bytes) {
            return;
        }
        // An intent that has outlasted the hold belongs to an aborted round.
        let before = match Intent::of(before) {
            Some(intent) => intent.old_entry(key.bytes),
            None => before.cloned(),
        };
        let before = before.unwrap_or_default();
        let size = 2 * key.bytes.len() + before.value_len() + OVERHEAD;
        let place = (key.point, KeyBytes::from(key.bytes));
        for snapshot in self.state.lock().snapshots.values_mut() {
            let Some(kept) = snapshot
                .kept
                .as_mut()
                .filter(|kept| !kept.contains_key(&place))
            else {
                continue;
            };
            kept.insert(place.clone(), before.clone());
            snapshot.keys.insert(place.1.clone());
            if before.attachment().is_some() {
                snapshot.large.extend(before.value.clone());
            }
            match snapshot.room.checked_sub(size) {
                Some(room) => snapshot.room = room,
                None => snapshot.give_up(),
            }
        }
    }

    /// Passes the kept entries after `cursor` to `visit`, in the order of a scan, until it returns false. An error
    /// says why the snapshot cannot be read any more.
    pub fn visit(
        &self,
        id: i64,
        cursor: &Cursor,
        mut visit: impl FnMut(Key<'_>, &Entry) -> bool,
    ) -> Result<(), &'static str> {
        let mut state = self.state.lock();
        let (kept, _) = state.read(id)?;
        let first = match cursor.place() {
            (_, Some(after)) => Bound::Excluded((after.point, after.bytes.into())),
            (stripe, None) => Bound::Included((*points_of(stripe).start(), KeyBytes::new())),
        };
        for ((point, bytes), entry) in kept.range((first, Bound::Unbounded)) {
            if !visit(
                Key {
                    point: *point,
                    bytes,
                },
                entry,
            ) {
                break;
            }
        }
        Ok(())
    }

    /// Works like [`visit`](Snapshots::visit), but in byte order, from the key `first` on.
    pub fn visit_sorted(
        &self,
        id: i64,
        first: &[u8],
        mut visit: impl FnMut(&[u8], &Entry) -> bool,
    ) -> Result<(), &'static str> {
        let mut state = self.state.lock();
        let (kept, keys) = state.read(id)?;
        for key in keys.range(KeyBytes::from(first)..) {
            if !visit(key, &kept[&(Key::new(key).point, key.clone())]) {
                break;
            }
        }
        Ok(())
    }
}
