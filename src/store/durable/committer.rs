//! `Disk`: brings changes to disk, many in one sync.
//!
//! One thread takes all changes that wait, appends them as one batch, syncs once, and wakes those
//! that wait for them. While it syncs, the next batch gathers.
//!
//! The disk is the shadow of the table. Threads append in any order, so a change is left out if the disk
//! has a newer row of its key. That is looked up only if a newer entry is in the table or is being written.
//!
//! A write or a sync that fails ends the node. It is never repeated: what the system has dropped
//! after a failed sync would seem to be on disk. A disk that does not answer for long ends the node
//! as well: its network goes on without it. So that a full disk does not end the node, changes are
//! refused before they come here ([`room`](super::room)), and a batch that does not fit waits.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::warn;

use super::engine::{Engine, SyncMode};
use super::room::{Budget, Need, Room};
use super::row::Change;
pub use crate::refusal::IS_FULL;
use crate::refusal::StoreError;
use crate::store::placement::Key;
use crate::sys::{Condvar, Instant, Mutex, MutexGuard, thread, wait_while};

/// The most bytes that wait. Who appends more waits until they are less.
const MAX_WAITING: usize = 64 * 1024 * 1024;

/// A disk that has not answered for so long never will.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// It is given up after so many looks in that time, so that a pause of this process counts as one.
const LOOKS: u32 = 30;

/// The most time between two looks at the free space.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The most time between two syncs with [`SyncMode::Interval`].
const INTERVAL: Duration = Duration::from_secs(1);

/// The version of the newest entry of a key that is in the table or is being written. 0 for none.
pub type Newest = dyn Fn(Key<'_>) -> i64 + Send + Sync;

/// Names a place in the order of changes, to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Receipt(u64);

impl Receipt {
    /// Later than all others.
    pub const LAST: Receipt = Receipt(u64::MAX);
}

/// Brings changes to disk, or does nothing where there is no directory. Shared by threads.
#[derive(Default)]
pub struct Disk(Option<Arc<Committer>>);

/// What a disk has done and has still to do.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskStats {
    /// Syncs.
    pub syncs: u64,
    /// The time that they took.
    pub sync_nanos: u64,
    /// Bytes of changes that were written, without what the engine adds.
    pub written: u64,
    /// Bytes of changes that wait.
    pub waiting: u64,
    /// Bytes of the file system that were free at the last look.
    pub free: u64,
    /// Values are refused while fewer are free.
    pub reserve: u64,
}

struct Committer {
    engine: Arc<dyn Engine>,
    path: PathBuf,
    sync: SyncMode,
    patience: Duration,
    newest: Box<Newest>,
    /// Held to add or to take changes, never while they are written.
    queue: Mutex<Queue>,
    /// Notified when there is something to do.
    appended: Condvar,
    /// Notified when changes are on disk, and when that has failed.
    committed: Condvar,
    /// Why nothing comes to disk any more.
    failure: OnceLock<String>,
    /// Bytes that were appended here, and not to the engine.
    waiting: AtomicU64,
    /// What there is room for. Held briefly.
    budget: Mutex<Budget>,
    /// What was done so far. Held briefly.
    stats: Mutex<DiskStats>,
}

#[derive(Default)]
struct Queue {
    changes: Vec<Change>,
    bytes: usize,
    /// The last change that was appended, and the last one that is on disk.
    last: Receipt,
    done: Receipt,
    /// Somebody waits for a sync.
    must_sync: bool,
    is_closed: bool,
    /// The thread has ended: what is not on disk never will be.
    is_over: bool,
}

impl Disk {
    /// Starts the committer's thread for the engine, whose files are at `path`, and which may take
    /// as long as `patience` for a batch.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start(
        engine: Arc<dyn Engine>,
        path: &Path,
        sync: SyncMode,
        patience: Duration,
        newest: Box<Newest>,
    ) -> io::Result<Disk> {
        let committer = Arc::new(Committer {
            engine,
            path: path.to_owned(),
            sync,
            patience,
            newest,
            queue: Mutex::default(),
            appended: Condvar::new(),
            committed: Condvar::new(),
            failure: OnceLock::new(),
            waiting: AtomicU64::new(0),
            budget: Mutex::new(Budget::UNLIMITED),
            stats: Mutex::default(),
        });
        let running = committer.clone();
        let thread = thread::Builder::new().name("committer".into());
        thread.spawn(move || {
            let run = catch_unwind(AssertUnwindSafe(|| running.run()));
            let panicked = |_| Err(io::Error::other("the database has panicked"));
            if let Err(e) = run.unwrap_or_else(panicked) {
                running.fail(e.to_string());
            }
        })?;
        Ok(Disk(Some(committer)))
    }

    /// Is there a directory?
    pub fn is_durable(&self) -> bool {
        self.0.is_some()
    }

    /// What it has done; None where there is no directory. Never blocks for long.
    pub fn stats(&self) -> Option<DiskStats> {
        let committer = self.0.as_ref()?;
        let Room { free, reserve } = committer.budget.lock().room;
        Some(DiskStats {
            waiting: committer.waiting.load(Relaxed),
            free,
            reserve,
            ..*committer.stats.lock()
        })
    }

    /// Why changes cannot be brought to disk any more, if they cannot. Never blocks.
    pub fn failure(&self) -> Option<&String> {
        self.0.as_ref()?.failure.get()
    }

    /// Adds changes. Blocks only while very many wait, until the disk is given up at most.
    pub fn append(&self, changes: impl IntoIterator<Item = Change>) -> Receipt {
        let Some(committer) = &self.0 else {
            return Receipt::default();
        };
        let changes: Vec<Change> = changes.into_iter().collect();
        match changes.is_empty() {
            true => Receipt::default(),
            false => committer.append(changes, false),
        }
    }

    /// Waits until that change is on disk. False if it is not and never will be. Blocks for a sync
    /// or two, until the disk is given up at most.
    pub fn wait(&self, receipt: Receipt) -> bool {
        let is_waiting = |queue: &Queue| queue.done < receipt;
        let mut committer = self.0.iter();
        committer.all(|disk| disk.wait_while(&mut disk.queue.lock(), is_waiting))
    }

    /// Syncs all that was appended before, whatever the mode. False if that fails. Blocks for a
    /// sync or two.
    pub fn sync(&self) -> bool {
        let committer = self.0.as_ref();
        let receipt = committer.map(|committer| committer.append(Vec::new(), true));
        self.wait(receipt.unwrap_or_default())
    }

    /// Is there room for that? Never blocks for long.
    ///
    /// # Errors
    /// The disk is full.
    pub fn check_room(&self, need: Need) -> Result<(), StoreError> {
        let Some(committer) = &self.0 else {
            return Ok(());
        };
        let waiting = committer.waiting.load(Relaxed);
        let is_accepted = committer.budget.lock().accept(need, waiting);
        is_accepted.then_some(()).ok_or_else(|| committer.refusal())
    }

    /// Why values are refused, if the disk is full. Never blocks for long.
    pub fn full(&self) -> Option<StoreError> {
        let committer = self.0.as_ref().filter(|disk| disk.budget.lock().is_full)?;
        Some(committer.refusal())
    }

    /// Brings all changes to disk and ends the thread. Blocks until the disk is given up at most.
    pub fn close(&self) {
        if let Some(committer) = &self.0 {
            committer.queue.lock().is_closed = true;
            committer.appended.notify_one();
            self.wait(Receipt::LAST);
        }
    }
}

impl Committer {
    fn append(&self, changes: Vec<Change>, must_sync: bool) -> Receipt {
        let mut queue = self.queue.lock();
        self.wait_while(&mut queue, |queue| queue.bytes > MAX_WAITING);
        let bytes = changes.iter().map(Change::size).sum::<usize>();
        self.waiting.fetch_add(bytes as u64, Relaxed);
        queue.bytes += bytes;
        queue.changes.extend(changes);
        queue.must_sync |= must_sync;
        queue.last.0 += 1;
        self.appended.notify_one();
        queue.last
    }

    /// Waits while the queue is like that. False if the disk cannot be used any more.
    fn wait_while(
        &self,
        queue: &mut MutexGuard<'_, Queue>,
        is_waiting: impl Fn(&Queue) -> bool,
    ) -> bool {
        let mut looks = 0;
        while is_waiting(queue) && !queue.is_over && self.failure.get().is_none() {
            let done = queue.done;
            let waited = self.committed.wait_for(queue, self.patience / LOOKS);
            looks = match queue.done == done {
                true => looks + u32::from(waited.timed_out()),
                false => 0,
            };
            if looks == LOOKS {
                let (path, patience) = (self.path.display(), self.patience);
                let reason = match self.budget.lock().room.fits(self.waiting.load(Relaxed)) {
                    true => format!("the disk of {path} has not answered for {patience:?}"),
                    false => format!("the disk of {path} has had no room at all for {patience:?}"),
                };
                self.failure.get_or_init(|| reason);
                self.committed.notify_all();
            }
        }
        !is_waiting(queue)
    }

    /// Ends all waits: nothing comes to disk any more.
    fn fail(&self, reason: String) {
        self.failure.get_or_init(|| reason);
        drop(self.queue.lock());
        self.committed.notify_all();
    }

    fn run(&self) -> io::Result<()> {
        let mut unsynced_since: Option<Instant> = None;
        let mut is_over = false;
        self.look()?;
        while !is_over {
            let sync_at = unsynced_since.map(|since| since + INTERVAL);
            let look_at = Instant::now() + LOOK_INTERVAL;
            let taken = self.take(sync_at.map_or(look_at, |at| at.min(look_at)));
            is_over = taken.is_closed && taken.changes.is_empty();
            let changes = self.effective(taken.changes)?;
            let bytes = changes.iter().map(Change::size).sum::<usize>() as u64;
            self.wait_for_room(bytes)?;
            if !changes.is_empty() {
                self.engine.append(changes)?;
                self.stats.lock().written += bytes;
                unsynced_since.get_or_insert_with(Instant::now);
            }
            self.waiting.fetch_sub(taken.bytes as u64, Relaxed);
            let is_due = match self.sync {
                SyncMode::Always => true,
                SyncMode::Interval => sync_at.is_some_and(|at| at <= Instant::now()),
            };
            if (is_due || taken.must_sync || is_over) && unsynced_since.take().is_some() {
                let began = Instant::now();
                self.engine.sync()?;
                let mut stats = self.stats.lock();
                stats.sync_nanos += began.elapsed().as_nanos() as u64;
                stats.syncs += 1;
            }
            let mut queue = self.queue.lock();
            (queue.done, queue.is_over) = (taken.last, is_over);
            drop(queue);
            self.committed.notify_all();
        }
        Ok(())
    }

    /// Waits for changes until that time at most, and takes all of them.
    fn take(&self, until: Instant) -> Queue {
        let mut queue = self.queue.lock();
        let is_idle = |queue: &mut Queue| queue.last == queue.done && !queue.is_closed;
        wait_while(&self.appended, &mut queue, until, is_idle);
        let rest = Queue {
            last: queue.last,
            done: queue.done,
            is_closed: queue.is_closed,
            ..Queue::default()
        };
        std::mem::replace(&mut queue, rest)
    }

    /// The changes that have an effect: the last one of each key, unless the disk has a newer row.
    fn effective(&self, mut changes: Vec<Change>) -> io::Result<Vec<Change>> {
        let newest = |change: &Change| (self.newest)(change.table_key());
        changes.retain(|change| change.row.is_some() || newest(change) == 0);
        changes.sort_by(|one, other| (&one.key, one.version).cmp(&(&other.key, other.version)));
        changes.reverse();
        changes.dedup_by(|one, last| one.key == last.key);
        let mut effective = Vec::with_capacity(changes.len());
        for change in changes {
            if newest(&change) <= change.version || !self.engine.has_newer(&change)? {
                effective.push(change);
            }
        }
        Ok(effective)
    }

    /// Waits until a batch of so many bytes fits, or those that wait for it give the disk up.
    fn wait_for_room(&self, bytes: u64) -> io::Result<()> {
        while !self.look()?.fits(bytes) && bytes > 0 {
            if self.failure.get().is_some() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            // What was appended before does not wait for its sync meanwhile.
            self.engine.sync()?;
            thread::sleep(LOOK_INTERVAL);
        }
        Ok(())
    }

    /// Asks the engine for its room.
    fn look(&self) -> io::Result<Room> {
        let room = self.engine.room()?;
        let has_changed = self.budget.lock().update(room);
        match has_changed {
            true if room.lack() > 0 => warn!("{}", self.refusal()),
            true => warn!("the disk of {} has room again", self.path.display()),
            false => (),
        }
        Ok(room)
    }

    fn refusal(&self) -> StoreError {
        let (path, lack) = (self.path.display(), self.budget.lock().room.lack());
        let lack = lack.max(self.waiting.load(Relaxed)).div_ceil(1 << 20);
        StoreError::disk_full(format!(
            "the disk of {path} {IS_FULL} until there is room ({lack} MiB more)"
        ))
    }
}

#[cfg(test)]
mod tests;
