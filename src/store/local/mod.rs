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
//! | `frame` | Encodes effects, and applies them to a table. |

mod disk;
mod frame;
mod read;

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};

use super::table::{Count, Table};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::node::Node;
use crate::protocol::databases::DATABASES;
use crate::protocol::limits::StoreLimits;
use crate::protocol::placement::{Placement, ProcessId};
use crate::protocol::types::call_deadline;
use crate::sys::{Block, Instant, Mutex, Recycled, mpsc};

pub(crate) use self::disk::{Disk, Identity, Record, Recovered};
pub(crate) use self::frame::{Databases, Frame, Index};
pub(crate) use self::read::{Obstacle, Read};

/// The number of marks. With a thousand keys in the tail, three in a hundred other keys share one of their marks.
const MARKS: usize = 1 << 15;

const STARTING: u8 = 0;
const SERVING: u8 = 1;
const STOPPED: u8 = 2;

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
    node: Node,
    /// A placement in which this node holds all keys, by which the table counts them.
    alone: (Arc<Placement>, ProcessId),
    stage: AtomicU8,
    /// For each mark, the last frame that touches one of its keys.
    marks: Box<[AtomicU64]>,
    /// The last frame that empties a database, and so touches all keys.
    flushed: AtomicU64,
    /// The last frame of the tail, the last one that the table has begun to take, and the last one that it has whole.
    last: AtomicU64,
    applying: AtomicU64,
    applied: AtomicU64,
    /// True if keys have been deleted since the table last gave memory back.
    needs_tidying: AtomicBool,
    /// At most one for each connection. The lock is held only to add or take them.
    waiting: Mutex<Vec<Waiting>>,
}

impl Local {
    /// `table` has the frames up to `applied`.
    pub fn new(node: Node, limits: StoreLimits, table: Table, applied: Index) -> Arc<Local> {
        let own = ProcessId::new(node.location().clone(), 0);
        Arc::new(Local {
            table,
            limits,
            expired: AtomicU64::new(0),
            node,
            alone: (Arc::new(Placement::new([own.clone()])), own),
            stage: AtomicU8::new(STARTING),
            marks: (0..MARKS).map(|_| AtomicU64::new(0)).collect(),
            flushed: AtomicU64::new(0),
            last: applied.into(),
            applying: applied.into(),
            applied: applied.into(),
            needs_tidying: AtomicBool::new(false),
            waiting: Mutex::default(),
        })
    }

    /// Returns the date on this node's clock, in milliseconds since 1970.
    pub fn date(&self) -> i64 {
        self.node.date_of(self.node.time())
    }

    /// Lets the node serve, unless it has stopped.
    pub fn open(&self) {
        let _ = self
            .stage
            .compare_exchange(STARTING, SERVING, Release, Relaxed);
    }

    pub fn close(&self) {
        self.stage.store(STOPPED, Release);
    }

    pub fn check_serving(&self) -> Result<(), StoreError> {
        match self.stage.load(Acquire) {
            SERVING => Ok(()),
            STARTING => Err(RefusalKind::Unavailable.because("not all members have started yet")),
            _ => Err(RefusalKind::Unavailable.because("this node is stopping")),
        }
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
    pub fn apply(&self, frame: &Frame) {
        assert_eq!(frame.index, self.applied() + 1, "frames apply in order");
        self.applying.store(frame.index, Release);
        let outcome = frame.apply(&self.table);
        assert!(!outcome.lacks_base, "a patch applies to the stored value");
        self.needs_tidying.fetch_or(outcome.has_deleted, Relaxed);
        self.applied.store(frame.index, Release);
        for waiting in self.take_waiting(|it| it.index <= frame.index) {
            (waiting.on_applied)(Ok(()));
        }
    }

    /// Returns the last frame that the table has.
    pub fn applied(&self) -> Index {
        self.applied.load(Acquire)
    }

    /// Returns the last frame that the table has begun to take.
    fn applying(&self) -> Index {
        self.applying.load(Acquire)
    }

    pub fn expired_values(&self) -> u64 {
        self.expired.load(Relaxed)
    }

    /// Calls `on_applied` when the table has the frame `index`, or fails at the deadline of a call.
    pub fn when_applied(&self, index: Index, on_applied: OnApplied) {
        let mut waiting = self.waiting.lock();
        if self.applied() >= index {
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
