//! `Local`: what one member holds, and the reads that it answers by itself.
//!
//! The table has only committed frames. A frame in the tail may have been committed and acknowledged elsewhere, though,
//! so a read must wait for those frames that touch its keys. To find them without a lock, each frame leaves its index
//! as a *mark* on its keys before the member acknowledges it. Keys share marks, which at worst delays a read.
//!
//! | part | job |
//! |---|---|
//! | `disk` | Keeps the frames and a snapshot in a directory. |
//! | `read` | Reads keys at one instant. |
//! | `copying` | Stores and drops the ranges that move. |
//! | `room` | Says how much more fits. |
//! | `epoch` | Says who holds which keys. |
//! | `frame` | Encodes effects, and applies them to a table. |

mod copying;
mod disk;
mod epoch;
mod frame;
mod read;
mod room;

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwapOption;

use self::copying::Kept;
use super::consensus::Agreement;
use super::consensus::configuration::ConfigurationId;
use super::storage::hints::Hints;
use super::storage::memory::MemoryBudget;
use super::storage::snapshots::Snapshots;
use super::table::{Count, Table};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::node::Node;
use crate::protocol::databases::DATABASES;
use crate::protocol::limits::StoreLimits;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::ranges::Ranges;
use crate::protocol::types::call_deadline;
use crate::protocol::versions::Entry;
use crate::sys::{Block, Condvar, Instant, Mutex, Recycled, mpsc};

pub(crate) use self::disk::{Checkpoint, Disk, DiskEvents, NodeRecord, Record, Standing, Start};
pub(crate) use self::epoch::Epoch;
pub(crate) use self::frame::{Databases, Frame};
pub(crate) use self::read::{Obstacle, Read};
pub(crate) use self::room::Room;
pub(crate) use super::consensus::layout::Index;

/// The number of marks. With a thousand keys in the tail, three in a hundred other keys share one of their marks.
const MARKS: usize = 1 << 15;

/// The changes of a prefix are kept for this long after its last watcher. A later one has to list the prefix again.
const WATCH_TIME: std::time::Duration = std::time::Duration::from_secs(30);

static NO_RANGES: Ranges = Ranges::NONE;

/// Is told when a frame has been applied, or has not been in time. It may run on any thread, and must not block.
pub(crate) type OnApplied = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

struct Waiting {
    index: Index,
    deadline: Instant,
    on_applied: OnApplied,
}

pub(crate) struct Local {
    pub table: Table,
    pub limits: StoreLimits,
    /// The number of expired values that this node has deleted as the leader.
    pub expired: AtomicU64,
    /// The number of values that have been evicted at this node's request.
    pub evicted: AtomicU64,
    /// The numbers of reads that this node has answered by itself, and has left to the leader.
    pub local_reads: AtomicU64,
    pub forwarded_reads: AtomicU64,
    pub memory: MemoryBudget,
    pub hints: Hints,
    pub snapshots: Snapshots,
    pub node: Node,
    /// A placement in which this node holds all keys, by which the table counts them.
    alone: (Arc<Placement>, ProcessId),
    agreement: Arc<Agreement>,
    /// The latest epoch whose start the table has.
    epoch: ArcSwapOption<Epoch>,
    /// Why this node refuses all requests, if it does.
    refusal: ArcSwapOption<StoreError>,
    /// Held while the table is changed.
    writing: Mutex<Option<Kept>>,
    /// For each mark, the last frame that touches one of its keys.
    marks: Box<[AtomicU64]>,
    /// The last frame that empties a database, and so touches all keys.
    flushed: AtomicU64,
    /// The last frame of the tail, the last one that the table has begun to take, and the last one that it has whole.
    last: AtomicU64,
    applying: AtomicU64,
    applied: AtomicU64,
    /// Like `applying`, but without the frames that have been skipped.
    last_effect: AtomicU64,
    /// True if keys have been deleted since the table last gave memory back.
    needs_tidying: AtomicBool,
    /// At most one for each connection. The lock is held only to add or take them.
    waiting: Mutex<Vec<Waiting>>,
    /// Wakes the threads that wait for an epoch.
    has_begun: Condvar,
}

impl Local {
    /// `table` has the frames up to `applied`.
    pub fn new(
        node: Node,
        agreement: Arc<Agreement>,
        limits: StoreLimits,
        (table, applied): (Table, Index),
    ) -> Arc<Local> {
        let own = ProcessId::new(node.location().clone(), 0);
        Arc::new(Local {
            table,
            memory: MemoryBudget::new(limits.clone()),
            limits,
            evicted: AtomicU64::new(0),
            local_reads: AtomicU64::new(0),
            forwarded_reads: AtomicU64::new(0),
            hints: Hints::default(),
            snapshots: Snapshots::default(),
            expired: AtomicU64::new(0),
            node,
            alone: (Arc::new(Placement::new([own.clone()])), own),
            agreement,
            epoch: ArcSwapOption::empty(),
            refusal: ArcSwapOption::empty(),
            writing: Mutex::default(),
            marks: (0..MARKS).map(|_| AtomicU64::new(0)).collect(),
            flushed: AtomicU64::new(0),
            last: applied.into(),
            applying: applied.into(),
            last_effect: applied.into(),
            applied: applied.into(),
            needs_tidying: AtomicBool::new(false),
            waiting: Mutex::default(),
            has_begun: Condvar::new(),
        })
    }

    /// Returns the date on this node's clock, in milliseconds since 1970.
    pub fn date(&self) -> i64 {
        self.node.date_of(self.node.time())
    }

    /// Returns an entry whose expiry is a date. Tables and frames have the cluster time, which no wall clock can move.
    pub fn dated(&self, Entry { version, value }: Entry) -> Entry {
        let value = value.map(|value| {
            let date = value.expires_at().map(|time| self.node.date_of(time));
            value.until(date)
        });
        Entry { version, value }
    }

    /// Returns the cluster time.
    pub fn clock(&self) -> i64 {
        self.node.time()
    }

    /// Makes this node refuse all requests, or accept them again.
    pub fn set_refusal(&self, refusal: Option<StoreError>) {
        self.refusal.store(refusal.map(Arc::new));
    }

    pub fn check_serving(&self) -> Result<(), StoreError> {
        self.refusal.load().as_deref().cloned().map_or(Ok(()), Err)
    }

    pub fn epoch(&self) -> Option<Arc<Epoch>> {
        self.epoch.load_full()
    }

    /// Returns this epoch as soon as it has begun, or None if it is over or has not begun by the deadline.
    pub fn wait_for_epoch(&self, id: ConfigurationId, deadline: Instant) -> Option<Arc<Epoch>> {
        let is_behind =
            |_: &mut Vec<Waiting>| self.epoch.load().as_ref().is_none_or(|it| it.id < id);
        let time = deadline.saturating_duration_since(Instant::now());
        self.has_begun
            .wait_while_for(&mut self.waiting.lock(), is_behind, time);
        self.epoch().filter(|epoch| epoch.id == id)
    }

    /// Returns true if no write can have committed without this process since `epoch` began.
    pub fn has_lease(&self, epoch: &Epoch) -> bool {
        self.agreement.has_lease(&epoch.me) && !epoch.is_over()
    }

    /// Ends an epoch, and forgets the frames after its cut. Call this before a frame of the next epoch is expected.
    pub fn end(&self, epoch: Option<&Epoch>, cut: Index) {
        epoch.into_iter().for_each(Epoch::end);
        for mark in self.marks.iter().chain([&self.flushed]) {
            mark.store(mark.load(Relaxed).min(cut), Release);
        }
        self.last.store(cut, Release);
    }

    /// Begins an epoch, once the frames that it keeps have been applied.
    pub fn begin(&self, epoch: Arc<Epoch>, emptied: &Ranges) {
        let mut kept = self.writing.lock();
        *kept = None;
        self.snapshots.end_all();
        self.table.remove_ranges(emptied, |_| ());
        self.skip_to(epoch.layout.cut);
        self.epoch.store(Some(epoch));
        drop(kept);
        // The frames that they wait for have been applied or dropped.
        for waiting in self.take_waiting(|_| true) {
            (waiting.on_applied)(Ok(()));
        }
        self.has_begun.notify_all();
        self.hints.interrupt_all();
    }

    /// Takes up the epoch that an earlier process has begun.
    pub fn resume(&self, epoch: Arc<Epoch>) {
        self.epoch.store(Some(epoch));
        drop(self.waiting.lock());
        self.has_begun.notify_all();
    }

    /// Goes on after this frame, without applying it.
    pub fn skip_to(&self, index: Index) {
        self.applying.store(index, Release);
        self.applied.store(index, Release);
        self.last.fetch_max(index, Release);
    }

    /// Applies a slice of a committed frame to ranges that this node does not serve.
    pub fn catch_up(&self, slice: &Frame) {
        let _writing = self.writing.lock();
        slice.apply(&self.table, &Ranges::NONE);
    }

    /// Makes reads wait for a frame that has entered the tail. Call this before the frame is acknowledged.
    pub fn expect(&self, frame: &Frame) {
        for point in frame.points() {
            self.mark(point).store(frame.index, Release);
        }
        if frame.flushed != Databases::NONE {
            self.flushed.store(frame.index, Release);
        }
        self.last.store(frame.index, Release);
    }

    /// Applies the next committed frame, and wakes the reads that wait for it. Only one thread at a time may do so.
    pub fn apply(&self, frame: &Arc<Frame>) {
        let (mut kept, epoch) = (self.writing.lock(), self.epoch.load());
        copying::keep(&mut kept, frame);
        assert_eq!(frame.index, self.applied() + 1, "frames apply in order");
        if self.snapshots.is_active()
            && let Some(epoch) = epoch.as_deref()
        {
            self.keep_for_snapshots(epoch, frame);
        }
        self.applying.store(frame.index, Release);
        self.last_effect.store(frame.index, Release);
        let outcome = frame.apply(
            &self.table,
            epoch.as_ref().map_or(&NO_RANGES, |it| &it.held),
        );
        assert!(!outcome.lacks_base, "a patch applies to the stored value");
        self.needs_tidying.fetch_or(outcome.has_deleted, Relaxed);
        self.applied.store(frame.index, Release);
        drop(kept);
        for waiting in self.take_waiting(|it| it.index <= frame.index) {
            (waiting.on_applied)(Ok(()));
        }
        if frame.flushed != Databases::NONE {
            self.hints.interrupt_all();
        } else if self.hints.has_watchers() {
            frame
                .keys()
                .for_each(|key| self.hints.on_committed(key.bytes));
        }
    }

    fn keep_for_snapshots(&self, epoch: &Epoch, frame: &Frame) {
        if frame.flushed != Databases::NONE {
            return self.snapshots.end_all();
        }
        for key in frame
            .keys()
            .filter(|key| epoch.placement.is_primary(&epoch.me, *key))
        {
            self.snapshots.on_write(key, self.table.read(key).as_ref());
        }
    }

    /// Returns a frame after which no frame has touched a held key.
    pub fn touched_at(&self, key: Key<'_>) -> Index {
        self.mark(key.point).load(Acquire)
    }

    /// Returns the last frame that the table has.
    pub fn applied(&self) -> Index {
        self.applied.load(Acquire)
    }

    /// Returns the last frame that the table has begun to take.
    pub fn applying(&self) -> Index {
        self.applying.load(Acquire)
    }

    /// Returns the last frame that has changed held keys. Unlike a skipped frame, it is in a journal.
    fn last_effect(&self) -> Index {
        self.last_effect.load(Acquire)
    }

    pub fn expired_values(&self) -> u64 {
        self.expired.load(Relaxed)
    }

    /// Calls `on_applied` when the table has the frame `index` or an epoch has dropped it, or fails at the
    /// deadline of a call.
    pub fn when_applied(&self, index: Index, on_applied: OnApplied) {
        let mut waiting = self.waiting.lock();
        if self.applied() >= index.min(self.last.load(Acquire)) {
            drop(waiting);
            return on_applied(Ok(()));
        }
        waiting.push(Waiting {
            index,
            deadline: call_deadline(),
            on_applied,
        });
    }

    /// Works like [`when_applied`](Local::when_applied), but blocks, at most until `deadline`.
    pub fn wait_until_applied(&self, index: Index, deadline: Instant) -> Result<(), StoreError> {
        let (sender, receiver) = mpsc::channel();
        self.when_applied(index, Box::new(move |result| _ = sender.send(result)));
        let result = receiver.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        result.unwrap_or_else(|_| Err(not_committed()))
    }

    /// Ends the waits that are overdue, and gives the memory of deleted keys back. Call this several times a second.
    pub fn tick(&self) {
        let now = Instant::now();
        for waiting in self.take_waiting(|it| it.deadline <= now) {
            (waiting.on_applied)(Err(not_committed()));
        }
        self.table.tick();
        self.snapshots.tidy();
        self.hints.drop_idle_logs(WATCH_TIME);
        if self.needs_tidying.swap(false, Relaxed) {
            self.table.tidy_all();
        }
        Recycled::release_spare();
        Block::free_unused();
    }

    /// Counts the values of each database, including those that have expired but are not deleted yet.
    pub fn count(&self) -> [Count; DATABASES] {
        self.table.census(&self.alone.0, &self.alone.1)
    }

    fn mark(&self, point: u32) -> &AtomicU64 {
        // Keys of 32 hexadecimal digits are not hashed, so either half of a point may be the same for many keys.
        &self.marks[(point ^ (point >> 16)) as usize % MARKS]
    }

    fn take_waiting(&self, is_over: impl FnMut(&mut Waiting) -> bool) -> Vec<Waiting> {
        self.waiting.lock().extract_if(.., is_over).collect()
    }
}

fn not_committed() -> StoreError {
    RefusalKind::Unavailable.because("an earlier write has not reached all members in time")
}
