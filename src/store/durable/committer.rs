//! `Disk`: writes rows to disk with group commit, so that many writes share one sync.
//!
//! One thread takes all queued row writes, appends them as one batch, syncs once, and wakes the threads that are
//! waiting for them. The next batch accumulates during the sync.
//!
//! The disk mirrors the table. Threads can queue their row writes in any order, so a row write is skipped if the
//! disk already has a newer row for its key. The committer looks that row up only if a newer entry is in the
//! table or is being written.
//!
//! If a write or a sync fails, the node exits. The operation is never retried, because the kernel drops the
//! data after a failed sync, and a second sync would wrongly report success. The node also exits if the disk
//! stops responding for a long time, and the cluster continues without it.
//!
//! A full disk should not make the node exit. Writes are therefore refused before they are queued (see
//! [`room`](super::room)), and a batch that does not fit waits for space.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::warn;

use super::engine::{Engine, SyncMode};
use super::room::{Budget, Need, Room};
use super::row::RowWrite;
use super::sync_timer::SyncTimer;
use crate::base::refusal::StoreError;
use crate::protocol::placement::Key;
use crate::sys::{Condvar, Instant, Mutex, MutexGuard, thread, wait_while};

/// The maximum size of the queue, in bytes. While the queue is larger, `append` blocks.
const MAX_WAITING: usize = 16 * 1024 * 1024;

/// The memory that a queued row write takes in addition to its key and its row.
const QUEUED_OVERHEAD: usize = 128;

/// A disk that has not responded for this long is considered failed.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The wait for the disk is divided into this many timeouts. A long pause of the whole process then counts as
/// only one timeout, and is not mistaken for a disk failure.
const LOOKS: u32 = 30;

/// The maximum time between two checks of the free space.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// How long housekeeping waits for a batch of the clients.
const BATCH_WAIT: Duration = Duration::from_millis(2);

/// The maximum time between two syncs with [`SyncMode::Interval`].
const INTERVAL: Duration = Duration::from_secs(1);

/// Returns the version of a key's newest entry that is in the table or is being written, or 0 if there is none.
pub type Newest = dyn Fn(Key<'_>) -> i64 + Send + Sync;

/// Is told of each row that is about to be written or removed. An error makes the disk fail.
type BeforeWrite = dyn Fn(&RowWrite) -> io::Result<()> + Send + Sync;

/// A position in the sequence of row writes. Pass it to [`Disk::wait`] to wait until that row write is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Receipt(u64);

impl Receipt {
    /// A receipt that comes after all other receipts.
    pub const LAST: Receipt = Receipt(u64::MAX);
}

/// Writes rows to disk, or does nothing if the node has no data directory. It is shared between threads.
#[derive(Default)]
pub struct Disk(Option<Arc<Committer>>);

/// Statistics about a disk's completed and queued work.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskStats {
    /// The number of syncs.
    pub syncs: u64,
    /// The total time spent in syncs, in nanoseconds.
    pub sync_nanos: u64,
    /// The bytes of rows written, not counting the engine's overhead.
    pub written: u64,
    /// The bytes of rows that are waiting to be written.
    pub waiting: u64,
    /// The free bytes on the file system at the last check.
    pub free: u64,
    /// New values are refused while fewer than this many bytes are free.
    pub reserve: u64,
}

struct Committer {
    engine: Arc<dyn Engine>,
    path: PathBuf,
    sync: SyncMode,
    patience: Duration,
    newest: Box<Newest>,
    before_write: OnceLock<Box<BeforeWrite>>,
    /// Locked to add or take row writes, but never while they are being written.
    queue: Mutex<Queue>,
    /// Wakes the committer thread when there is work.
    appended: Condvar,
    /// Wakes waiting threads when row writes have reached the disk, or when the disk has failed.
    committed: Condvar,
    /// The reason why the disk has failed. Once it is set, waiting for a row write fails.
    failure: OnceLock<String>,
    /// The bytes that have been queued but not yet passed to the engine.
    waiting: AtomicU64,
    /// Decides which writes there is space for. Locked only briefly.
    budget: Mutex<Budget>,
    /// The result of the last check of the free space, which the health checks read without a lock.
    is_full: AtomicBool,
    has_spare_room: AtomicBool,
    /// The statistics so far. Locked only briefly.
    stats: Mutex<DiskStats>,
    /// Times the batches. Locked only briefly.
    timer: Mutex<SyncTimer>,
}

#[derive(Default)]
struct Queue {
    row_writes: Vec<RowWrite>,
    bytes: usize,
    /// `last` is the latest queued row write, and `done` is the latest row write that is on disk.
    last: Receipt,
    done: Receipt,
    /// True if a caller is waiting for a sync.
    must_sync: bool,
    is_closed: bool,
    /// True once the committer thread has exited, after which no further row write reaches the disk.
    is_over: bool,
}

impl Disk {
    /// Starts the committer thread for `engine`, whose files are at `path`. The disk is considered failed if
    /// a batch takes longer than `patience`.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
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
            before_write: OnceLock::new(),
            queue: Mutex::default(),
            appended: Condvar::new(),
            committed: Condvar::new(),
            failure: OnceLock::new(),
            waiting: AtomicU64::new(0),
            budget: Mutex::new(Budget::UNLIMITED),
            is_full: AtomicBool::new(false),
            has_spare_room: AtomicBool::new(false),
            stats: Mutex::default(),
            timer: Mutex::default(),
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

    /// Sets the function that the committer thread calls before it changes the row of a key.
    pub(crate) fn before_each_write(&self, before_write: Box<BeforeWrite>) {
        if let Some(committer) = &self.0 {
            committer.before_write.get_or_init(|| before_write);
        }
    }

    /// Returns true if the node has a data directory.
    pub fn is_durable(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the statistics, or `None` if the node has no data directory. Never blocks for long.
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

    /// Returns how long a write currently waits for the disk, which is zero unless every write is synced. If the
    /// disk is idle, this also queues a row write without effect, so that the next call has a fresh measurement.
    /// Never blocks for long.
    pub fn measure_sync_time(&self) -> Duration {
        let Some(committer) = self.0.as_ref().filter(|disk| disk.sync == SyncMode::Always) else {
            return Duration::ZERO;
        };
        let is_idle = committer.timer.lock().is_outdated() && committer.waiting.load(Relaxed) == 0;
        if is_idle {
            // A full disk gets no test write, so an old measurement would keep the node out of service for good.
            if committer.budget.lock().is_full {
                return Duration::ZERO;
            }
            committer.append(vec![RowWrite::without_effect()], false);
        }
        committer.timer.lock().sync_time()
    }

    /// Returns the last result of [`measure_sync_time`](Disk::measure_sync_time) or of a write. Never blocks for long.
    pub fn sync_time(&self) -> Duration {
        match &self.0 {
            Some(committer) if committer.sync == SyncMode::Always => {
                committer.timer.lock().sync_time()
            }
            _ => Duration::ZERO,
        }
    }

    /// Returns the reason why the disk has failed, or `None` if it is working. Never blocks.
    pub fn failure(&self) -> Option<&String> {
        self.0.as_ref()?.failure.get()
    }

    /// Queues row writes. Blocks only while the queue is full, and at most until the disk fails.
    pub fn append(&self, row_writes: impl IntoIterator<Item = RowWrite>) -> Receipt {
        let Some(committer) = &self.0 else {
            return Receipt::default();
        };
        let row_writes: Vec<RowWrite> = row_writes.into_iter().collect();
        match row_writes.is_empty() {
            true => Receipt::default(),
            false => committer.append(row_writes, false),
        }
    }

    /// Lets a few row writes go to disk with the next batch of the clients, who would otherwise have to wait for an
    /// extra sync. If no such batch comes soon, they get their own. Blocks until they are on disk or the disk fails.
    pub(crate) fn append_to_next_batch(&self, row_writes: Vec<RowWrite>) {
        let Some(committer) = &self.0 else {
            return;
        };
        let mut queue = committer.queue.lock();
        committer.enqueue(&mut queue, row_writes);
        let next = Receipt(queue.last.0 + 1);
        let is_waiting = |queue: &mut Queue| queue.done < next;
        wait_while(
            &committer.committed,
            &mut queue,
            Instant::now() + BATCH_WAIT,
            is_waiting,
        );
        if queue.last < next {
            queue.last = next;
            committer.appended.notify_one();
        }
        committer.wait_while(&mut queue, |queue| queue.done < next);
    }

    /// Waits until the row write with this receipt is on disk, which normally takes one or two syncs. Returns
    /// false if the disk fails or is closed first.
    pub fn wait(&self, receipt: Receipt) -> bool {
        let is_waiting = |queue: &Queue| queue.done < receipt;
        let mut committer = self.0.iter();
        committer.all(|disk| disk.wait_while(&mut disk.queue.lock(), is_waiting))
    }

    /// Syncs all row writes queued so far, regardless of the sync mode. Blocks for one or two syncs, and returns
    /// false if the disk fails.
    pub fn sync(&self) -> bool {
        let committer = self.0.as_ref();
        let receipt = committer.map(|committer| committer.append(Vec::new(), true));
        self.wait(receipt.unwrap_or_default())
    }

    /// Checks that the disk has space for `need`. Never blocks for long.
    ///
    /// # Errors
    /// Fails if the disk is full.
    pub fn check_room(&self, need: Need) -> Result<(), StoreError> {
        let Some(committer) = &self.0 else {
            return Ok(());
        };
        let waiting = committer.waiting.load(Relaxed);
        let is_accepted = committer.budget.lock().accept(need, waiting);
        is_accepted.then_some(()).ok_or_else(|| committer.refusal())
    }

    /// Returns the refusal that writes receive if the disk is full, or else `None`. Never blocks for long.
    pub fn full(&self) -> Option<StoreError> {
        let committer = self.0.as_ref().filter(|disk| disk.budget.lock().is_full)?;
        Some(committer.refusal())
    }

    /// Returns true if the disk is full. Never blocks.
    pub(crate) fn is_full(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|disk| disk.is_full.load(Relaxed))
    }

    /// Returns true if the disk has room for the keys of another member, or if there is no disk. Never blocks.
    pub(crate) fn has_spare_room(&self) -> bool {
        self.0
            .as_ref()
            .is_none_or(|disk| disk.has_spare_room.load(Relaxed))
    }

    /// Writes out the whole queue and stops the committer thread. Blocks until that is done or the disk fails.
    pub fn close(&self) {
        if let Some(committer) = &self.0 {
            committer.queue.lock().is_closed = true;
            committer.appended.notify_one();
            self.wait(Receipt::LAST);
        }
    }
}

impl Committer {
    fn append(&self, row_writes: Vec<RowWrite>, must_sync: bool) -> Receipt {
        let mut queue = self.queue.lock();
        self.wait_while(&mut queue, |queue| {
            queue.bytes + queue.row_writes.len() * QUEUED_OVERHEAD > MAX_WAITING
        });
        self.enqueue(&mut queue, row_writes);
        queue.must_sync |= must_sync;
        queue.last.0 += 1;
        self.appended.notify_one();
        queue.last
    }

    fn enqueue(&self, queue: &mut Queue, row_writes: Vec<RowWrite>) {
        let bytes = row_writes.iter().map(RowWrite::size).sum::<usize>();
        self.waiting.fetch_add(bytes as u64, Relaxed);
        queue.bytes += bytes;
        queue.row_writes.extend(row_writes);
    }

    /// Waits while `is_waiting` is true. Returns false if the disk fails or is closed first.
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
                    true => format!("the disk of {path} has not responded for {patience:?}"),
                    false => {
                        format!("the disk of {path} has been completely full for {patience:?}")
                    }
                };
                self.failure.get_or_init(|| reason);
                self.committed.notify_all();
            }
        }
        !is_waiting(queue)
    }

    /// Marks the disk as failed, and wakes all waiting threads.
    fn fail(&self, reason: String) {
        self.failure.get_or_init(|| reason);
        // Taking the lock ensures that no thread is between checking for a failure and starting to wait.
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
            is_over = taken.is_closed && taken.row_writes.is_empty();
            let mut row_writes = self.effective(taken.row_writes)?;
            self.engine.add_own_rows(&mut row_writes);
            let bytes = row_writes.iter().map(RowWrite::size).sum::<usize>() as u64;
            self.wait_for_room(bytes)?;
            if let Some(before_write) = self.before_write.get() {
                row_writes.iter().try_for_each(before_write)?;
            }
            if !row_writes.is_empty() {
                self.timer.lock().start(bytes);
                self.engine.append(row_writes)?;
                self.stats.lock().written += bytes;
                unsynced_since.get_or_insert_with(Instant::now);
            }
            self.waiting.fetch_sub(taken.bytes as u64, Relaxed);
            let is_due = match self.sync {
                // Mutation: `true` → `false` fails `disk_of_every_owner`.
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
            self.timer.lock().stop();
            let mut queue = self.queue.lock();
            (queue.done, queue.is_over) = (taken.last, is_over);
            drop(queue);
            self.committed.notify_all();
        }
        Ok(())
    }

    /// Waits until there are row writes or `until` has passed, and then takes the whole queue.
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

    /// Keeps only the newest row write for each key, and drops that too if the disk already has a newer row.
    fn effective(&self, mut row_writes: Vec<RowWrite>) -> io::Result<Vec<RowWrite>> {
        let newest = |row_write: &RowWrite| (self.newest)(row_write.table_key());
        row_writes.retain(|row_write| row_write.row.is_some() || newest(row_write) == 0);
        row_writes.sort_by(|one, other| (&one.key, one.version).cmp(&(&other.key, other.version)));
        // Mutation: `row_writes.reverse()` → `()` fails `several_writes_in_one_batch`.
        row_writes.reverse();
        row_writes.dedup_by(|one, last| one.key == last.key);
        let mut effective = Vec::with_capacity(row_writes.len());
        for row_write in row_writes {
            // Mutation: `self.engine.has_newer(&row_write)?` → `true` fails `although_a_write`.
            if newest(&row_write) <= row_write.version || !self.engine.has_newer(&row_write)? {
                effective.push(row_write);
            }
        }
        Ok(effective)
    }

    /// Waits until a batch of `bytes` fits on the disk, or until a waiting thread declares the disk failed.
    fn wait_for_room(&self, bytes: u64) -> io::Result<()> {
        while !self.look()?.fits(bytes) && bytes > 0 {
            if self.failure.get().is_some() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            // Sync earlier batches now, so that the wait for space does not delay their durability.
            self.engine.sync()?;
            thread::sleep(LOOK_INTERVAL);
        }
        Ok(())
    }

    /// Checks the free space, and logs a warning when the disk becomes full or has space again.
    fn look(&self) -> io::Result<Room> {
        let room = self.engine.room()?;
        let mut budget = self.budget.lock();
        let has_changed = budget.update(room);
        self.is_full.store(budget.is_full, Relaxed);
        self.has_spare_room.store(room.is_ample(), Relaxed);
        drop(budget);
        match has_changed {
            true if room.lack() > 0 => warn!("{}", self.refusal()),
            true => warn!(
                "the disk of {} has room again, so writes are accepted",
                self.path.display()
            ),
            false => (),
        }
        Ok(room)
    }

    fn refusal(&self) -> StoreError {
        let (path, lack) = (self.path.display(), self.budget.lock().room.lack());
        let lack = lack.max(self.waiting.load(Relaxed)).div_ceil(1 << 20);
        StoreError::disk_full(format!(
            "the disk of {path} is full: writes are refused until another {lack} MiB are free"
        ))
    }
}

#[cfg(test)]
mod tests;
