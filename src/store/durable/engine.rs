//! `Engine`: the interface to the storage engine, and its implementation with fjall.
//!
//! Fjall is a log-structured merge tree. Each batch is appended to a journal, and one sync makes all appended
//! batches durable. This suits our rows, which are ordered by md5, so that every batch is spread over the whole
//! key range. A copy-on-write tree has to rewrite a path of pages for each row. With synced groups of eight
//! 100-byte rows on the same disk, redb wrote 2,100 rows per second and fjall wrote 31,800.
//!
//! The disk reserve covers everything that fjall may write in the background. If another process takes that
//! space, fjall fails. The database is then reopened without its background worker, and recovers as it would
//! after a crash. When there is space again, it is reopened with the worker.
//!
//! Fjall frees no space while it is idle, so the engine reviews its files (`waste`) and frees the space itself.
//! When a review starts an empty journal, the old journal is removed only after all its data is synced in the
//! tables.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use log::{debug, warn};

use super::ballast::Ballast;
use super::damage::{self, SyncMark};
use super::database::Database;
use super::journal::{Journal, journal_bytes};
use super::quota::{Quota, allocatable};
use super::reclaimer::{Motive, Reclaimer};
use super::room::Room;
use super::row::{RowWrite, Stored, decode};
use super::waste::{Activity, Footprint, Reviews};
use crate::base::parallel::parallel_map;
use crate::protocol::placement::Key;
use crate::protocol::stripes::{STRIPES, points_of};
use crate::sys::{Instant, Mutex, free_bytes, is_out_of_space};

/// The size limit of the memtable, in bytes. The memtable holds the rows that are on disk only in the journal.
pub const MEMTABLE: u64 = 8 * 1024 * 1024;

/// The bytes reserved for deletions and in-flight writes, in addition to the space for fjall's own work.
const MARGIN: u64 = 64 * 1024 * 1024;

/// The number of threads that load rows at startup.
pub(crate) const READERS: usize = 8;

/// Determines when writes are synced to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncMode {
    /// Every write is synced before it is acknowledged.
    Always,
    /// Writes are synced once per second. A power cut may lose the last second of writes, but a crash of the
    /// process loses nothing.
    Interval,
}

/// A callback that receives each entry loaded from disk. It is called from several threads.
pub type OnStored<'a> = dyn Fn(Stored<'_>) + Sync + 'a;

/// Returns the estimated disk space that the current rows of all keys need, in bytes. It must be quick.
pub type LiveBytes = dyn Fn() -> u64 + Send + Sync;

/// Stores rows on disk. A single thread calls all methods, except `track_live_bytes` and those that load rows.
pub trait Engine: Send + Sync {
    /// Adds the rows that the engine itself needs to a batch, before the room for that batch is checked.
    fn add_own_rows(&self, _row_writes: &mut Vec<RowWrite>) {}

    /// Atomically appends row writes to distinct keys. Until the next sync, they survive a crash of the
    /// process but may be lost in a power cut.
    ///
    /// # Errors
    /// Fails if the rows cannot be written. The engine must not be used after that.
    fn append(&self, row_writes: Vec<RowWrite>) -> io::Result<()>;

    /// Makes all appended row writes durable.
    ///
    /// # Errors
    /// Fails if the sync fails. The engine must not be used after that.
    fn sync(&self) -> io::Result<()>;

    /// Returns true if a row with a higher version has been appended for the same key. This is rarely called,
    /// and only if a newer entry exists in memory. An engine that cannot look up rows may return true, because
    /// that newer entry has been appended or is about to be.
    ///
    /// # Errors
    /// Fails if a file is damaged or cannot be read.
    fn has_newer(&self, _row_write: &RowWrite) -> io::Result<bool> {
        Ok(true)
    }

    /// Passes every stored row to `on_stored`, in no particular order.
    ///
    /// # Errors
    /// Fails if a file is damaged or cannot be read.
    fn load(&self, on_stored: &OnStored<'_>) -> io::Result<()>;

    /// Like [`load`](Engine::load), but passes only the rows at these points. Other threads may append rows
    /// meanwhile, and `on_stored` must not wait for them.
    ///
    /// # Errors
    /// Fails if a file is damaged or cannot be read.
    fn load_range(&self, points: RangeInclusive<u32>, on_stored: &OnStored<'_>) -> io::Result<()> {
        self.load(&|stored| {
            if points.contains(&stored.key.point) {
                on_stored(stored);
            }
        })
    }

    /// Passes the row of `key` to `on_stored`, if there is such a row.
    ///
    /// # Errors
    /// Fails if a file is damaged or cannot be read.
    fn load_key(&self, key: Key<'_>, on_stored: &OnStored<'_>) -> io::Result<()> {
        self.load_range(key.point..=key.point, &|stored| {
            if stored.key == key {
                on_stored(stored);
            }
        })
    }

    /// Tells the engine how to find out how much space it needs. From then on, the engine frees the space that
    /// it takes beyond that. The estimate only decides when to do so, and never which rows are kept.
    fn track_live_bytes(&self, _live_bytes: Box<LiveBytes>) {}

    /// Measures the free space, and tries to reclaim some if it is low or if much is wasted. It is called before
    /// each batch, and at least twice per second.
    ///
    /// # Errors
    /// Fails if the database has failed. The engine must not be used after that.
    fn room(&self) -> io::Result<Room> {
        Ok(Room::UNLIMITED)
    }
}

/// The engine that stores rows in a fjall database.
pub struct Fjall {
    path: PathBuf,
    memtable: u64,
    mark: Option<SyncMark>,
    live_bytes: OnceLock<Box<LiveBytes>>,
    /// Locked during each engine call. Client requests never take this lock.
    state: Mutex<State>,
    /// Locked during a sync. Client requests never take this lock.
    journal: Mutex<Journal>,
    /// A thread holds one of these locks while it reads a range, which keeps the database open. They are only taken
    /// while `state` is locked.
    readers: [Mutex<()>; READERS],
}

#[derive(Default)]
struct State {
    reclaimer: Reclaimer,
    /// `None` if the database could not be reopened.
    database: Option<Database>,
    ballast: Ballast,
    /// Present while the space is limited by something that the file system does not report.
    quota: Option<Quota>,
    reviews: Reviews,
    /// True if the last check found too little space for fjall's worker.
    is_cramped: bool,
}

impl State {
    fn database(&self) -> fjall::Result<Database> {
        self.database.clone().ok_or(fjall::Error::Poisoned)
    }

    fn start_merge(&mut self, motive: Motive) {
        let quota = self.quota.as_ref().map_or(u64::MAX, Quota::free);
        if let Some(database) = &self.database {
            self.reclaimer.start(database, motive, quota);
        }
    }
}

impl Fjall {
    /// Opens or creates the database at `path`. `written` is the sync mode in which it was last written, and
    /// `memtable` is the size limit of the memtable in bytes.
    ///
    /// # Errors
    /// Fails if a file is damaged, has an unsupported format, or cannot be read or written.
    pub fn open(path: &Path, written: SyncMode, memtable: u64) -> io::Result<Fjall> {
        let state = State {
            database: Some(open_checked(path, written, memtable, true)?),
            ..State::default()
        };
        Ok(Fjall {
            path: path.to_owned(),
            memtable,
            mark: None,
            live_bytes: OnceLock::new(),
            state: Mutex::new(state),
            journal: Mutex::new(Journal::open(path).map_err(failed("open", path))?),
            readers: Default::default(),
        })
    }

    /// Sets the sync mode in which the database is written from now on.
    pub fn synced(mut self, mode: SyncMode) -> Fjall {
        let database = self.state.lock().database().ok();
        let database = database.filter(|_| mode == SyncMode::Interval);
        self.mark = database.and_then(|open| SyncMark::create(&self.path, open.sequence()));
        self
    }

    /// Runs `step`. If it fails for lack of space, reopens the database without its worker and retries once.
    fn attempt<T>(
        &self,
        done: &'static str,
        step: impl Fn(&mut State) -> fjall::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.state.lock();
        match step(&mut state) {
            Err(e) if self.is_lack_of_room(&state, &e) => {
                let path = self.path.display();
                warn!(
                    "{path} has run out of disk space; pausing compaction until space is available"
                );
                // This is measured first, because reopening frees the output of a failed merge.
                let seems_roomy = free_bytes(&self.path) >= MARGIN / 2;
                self.reopen(&mut state, false)?;
                if seems_roomy {
                    self.suspect_quota(&mut state);
                }
                step(&mut state)
            }
            result => result,
        }
        .map_err(failed(done, &self.path))
    }

    fn is_lack_of_room(&self, state: &State, error: &fjall::Error) -> bool {
        match error {
            fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e)) => {
                is_out_of_space(e)
            }
            // The worker does not report why it failed, so infer the cause from the free space.
            fjall::Error::Poisoned => {
                let little = MARGIN / 2;
                state.is_cramped
                    || free_bytes(&self.path) < little
                    || allocatable(&self.path, little) < little
            }
            _ => false,
        }
    }

    /// Stops trusting the free space that the file system reports.
    fn suspect_quota(&self, state: &mut State) {
        let path = self.path.display();
        warn!(
            "{path} cannot grow although its file system reports free space; check the disk quota"
        );
        (state.ballast, state.quota) = (Ballast::Released, Some(Quota::default()));
    }

    /// Closes and reopens the database, which discards a torn batch and the output of a failed merge.
    fn reopen(&self, state: &mut State, has_worker: bool) -> io::Result<()> {
        self.wait_for_readers();
        *state = State::default();
        self.open_again(state, has_worker)
    }

    /// Waits until no thread reads a range, so that the database can be closed. `state` must be locked.
    fn wait_for_readers(&self) {
        self.readers.iter().for_each(|reader| drop(reader.lock()));
    }

    fn decode<'a>(&self, key: &'a [u8], row: &[u8]) -> io::Result<Stored<'a>> {
        decode(key, row).ok_or_else(|| failed("read", &self.path)("a row is damaged"))
    }

    /// Opens the database after it has been closed.
    fn open_again(&self, state: &mut State, has_worker: bool) -> io::Result<()> {
        // There was no power cut, so only the last batch can be torn.
        let database = open_checked(&self.path, SyncMode::Always, self.memtable, has_worker)?;
        if let Some(mark) = &self.mark {
            mark.reset(database.sequence());
        }
        state.database = Some(database);
        Ok(())
    }

    fn look(&self, state: &mut State) -> fjall::Result<Room> {
        let database = state.database()?;
        state.reclaimer.poll()?;
        database.check()?;
        if let Some(room) = self.room_under_quota(state, &database) {
            state.is_cramped = true;
            return Ok(room);
        }
        let mut measure = |done| Room {
            free: state
                .ballast
                .adjust(&self.path, &self.path.with_extension("ballast")),
            reserve: MARGIN + database.work().saturating_sub(done),
        };
        let mut room = measure(0);
        if room.lack() > 0 {
            database.remove_merged()?;
            room = measure(database.work_done());
        }
        state.is_cramped = room.free < room.reserve - MARGIN / 2;
        Ok(room)
    }

    /// Returns the room that a quota leaves, or `None` if no quota is known to leave too little.
    fn room_under_quota(&self, state: &mut State, database: &Database) -> Option<Room> {
        if matches!(state.ballast, Ballast::Denied) {
            self.suspect_quota(state);
        }
        let quota = state.quota.as_mut()?;
        let reserve = MARGIN + database.work();
        // A measurement would take the space that the merge needs.
        if !state.reclaimer.is_running() {
            quota.measure(&self.path, Room { free: 0, reserve }.lack());
        }
        let free = quota.free();
        let room = Room { free, reserve };
        if room.lack() == 0 {
            state.quota = None;
            return None;
        }
        Some(room)
    }

    /// Frees the space of the journals and of dead rows, if enough is wasted. No merge may be running.
    fn review(&self, activity: Activity, room: Room) -> io::Result<()> {
        let Some(live) = self.live_bytes.get().map(|live_bytes| live_bytes()) else {
            return Ok(());
        };
        let measure = |state: &mut State| {
            let database = state.database()?;
            database.remove_merged()?;
            Ok(Footprint {
                tables: database.rows.disk_space(),
                journals: journal_bytes(&self.path),
                live,
            })
        };
        let mut files = self.attempt("write to", measure)?;
        if files.wants_new_journal(activity) {
            debug!(
                "replacing the journal of {}: {files:?}",
                self.path.display()
            );
            self.replace_journals(room)?;
            // The rows that were only in the journals are now in the tables.
            files = self.attempt("write to", measure)?;
        }
        if files.wants_merge(activity) {
            self.state.lock().start_merge(Motive::Waste);
        }
        Ok(())
    }

    /// Replaces the journals by an empty one. Fjall has no call for that, so the database is closed meanwhile.
    /// Nothing can be appended after the checkpoint, because this thread is the only one that appends.
    fn replace_journals(&self, room: Room) -> io::Result<()> {
        if !self.attempt("write to", |state| state.database()?.checkpoint(room.free))? {
            return Ok(());
        }
        let state = &mut *self.state.lock();
        self.wait_for_readers();
        let has_worker = state.database.take().is_some_and(|open| open.has_worker);
        let replaced = self.journal.lock().replace_all(&self.path);
        replaced.map_err(failed("replace the journal of", &self.path))?;
        self.open_again(state, has_worker)
    }
}

impl Engine for Fjall {
    fn append(&self, row_writes: Vec<RowWrite>) -> io::Result<()> {
        let bytes = row_writes.iter().map(RowWrite::size).sum::<usize>() as u64;
        self.attempt("write to", |state| {
            state.reclaimer.on_append();
            state.reviews.on_append(bytes);
            if let Some(quota) = &mut state.quota {
                // The journal's overhead at most doubles the size.
                quota.spend(2 * bytes);
            }
            state.database()?.append(&row_writes)
        })
    }

    fn sync(&self) -> io::Result<()> {
        let sequence = self.attempt("sync", |state| {
            let database = state.database()?;
            database.check().map(|()| database.sequence())
        })?;
        // This does not go through `attempt`, because a failed sync must never be retried.
        let synced = self.journal.lock().sync(&self.path);
        synced.map_err(failed("sync", &self.path))?;
        if let Some(mark) = &self.mark {
            mark.advance(sequence);
        }
        Ok(())
    }

    fn has_newer(&self, row_write: &RowWrite) -> io::Result<bool> {
        let row = self.attempt("read", |state| state.database()?.row(&row_write.key))?;
        Ok(row.is_some_and(|row| row_write.is_older_than(&row)))
    }

    fn load(&self, on_stored: &OnStored<'_>) -> io::Result<()> {
        let stripes: Vec<usize> = (0..STRIPES).collect();
        let loaded = parallel_map(&stripes, READERS, |stripe| {
            self.load_range(points_of(*stripe), on_stored)
        });
        if loaded.len() < STRIPES {
            return Err(failed("read", &self.path)("a reader thread has panicked"));
        }
        loaded.into_iter().collect()
    }

    fn load_range(&self, points: RangeInclusive<u32>, on_stored: &OnStored<'_>) -> io::Result<()> {
        let (_reader, rows) = self.attempt("read", |state| {
            let free = self.readers.iter().find_map(Mutex::try_lock);
            let reader = free.unwrap_or_else(|| self.readers[0].lock());
            Ok((reader, state.database()?.rows_at(&points)))
        })?;
        for row in rows {
            let (key, row) = row.into_inner().map_err(failed("read", &self.path))?;
            on_stored(self.decode(&key, &row)?);
        }
        Ok(())
    }

    fn load_key(&self, key: Key<'_>, on_stored: &OnStored<'_>) -> io::Result<()> {
        let key = RowWrite::remove(key).key;
        if let Some(row) = self.attempt("read", |state| state.database()?.row(&key))? {
            on_stored(self.decode(&key, &row)?);
        }
        Ok(())
    }

    fn track_live_bytes(&self, live_bytes: Box<LiveBytes>) {
        self.live_bytes.get_or_init(|| live_bytes);
    }

    fn room(&self) -> io::Result<Room> {
        let followed = self.journal.lock().follow(&self.path);
        followed.map_err(failed("sync", &self.path))?;
        let room = self.attempt("write to", |state| self.look(state))?;
        let mut state = self.state.lock();
        if state.reclaimer.is_running() {
            return Ok(room);
        }
        let lacks_worker = state.database.as_ref().is_some_and(|open| !open.has_worker);
        if lacks_worker && !state.is_cramped {
            self.reopen(&mut state, true)?;
        } else if let Some(activity) = state.reviews.take_due(Instant::now()) {
            drop(state);
            self.review(activity, room)?;
        } else if room.lack() > 0 {
            state.start_merge(Motive::FullDisk);
        }
        Ok(room)
    }
}

/// Checks the database for corruption, and then opens it.
fn open_checked(
    path: &Path,
    written: SyncMode,
    memtable: u64,
    has_worker: bool,
) -> io::Result<Database> {
    if path.exists() && !damage::check(path, written == SyncMode::Always)? {
        fs::remove_dir_all(path)?;
    }
    let opened = catch_unwind(AssertUnwindSafe(|| {
        Database::open(path, memtable, has_worker)
    }));
    let opened = opened.map_err(|_| failed("open", path)("the database is damaged"))?;
    opened.map_err(failed("open", path))
}

/// Returns a function that wraps an error with the failed action and the path of the database.
fn failed<E: ToString>(done: &'static str, path: &Path) -> impl Fn(E) -> io::Error {
    move |error| {
        let (path, error) = (path.display(), error.to_string());
        io::Error::other(format!("cannot {done} {path}: {error}"))
    }
}

#[cfg(test)]
mod tests;
