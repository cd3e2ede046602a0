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

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::{fs, io};

use log::warn;

use super::ballast::Ballast;
use super::damage::{self, SyncMark};
use super::database::Database;
use super::journal::Journal;
use super::reclaimer::Reclaimer;
use super::room::Room;
use super::row::{Change, Stored, decode};
use crate::parallel::parallel_map;
use crate::store::table::STRIPES;
use crate::sys::{Mutex, free_bytes};

/// The size limit of the memtable, in bytes. The memtable holds the changes that are on disk only in the journal.
pub const MEMTABLE: u64 = 8 * 1024 * 1024;

/// The bytes reserved for deletions and in-flight writes, in addition to the space for fjall's own work.
const MARGIN: u64 = 64 * 1024 * 1024;

/// The number of threads that load rows at startup.
const READERS: usize = 8;

/// Determines when changes are synced to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncMode {
    /// Every write is synced before it is acknowledged.
    Always,
    /// Changes are synced once per second. A power cut may lose the last second of writes, but a crash of the
    /// process loses nothing.
    Interval,
}

/// A callback that receives each entry loaded from disk. It is called from several threads.
pub type OnStored<'a> = dyn Fn(Stored<'_>) + Sync + 'a;

/// Stores rows on disk. All methods except `load` are called from a single thread.
pub trait Engine: Send + Sync {
    /// Atomically appends changes to distinct keys. Until the next sync, the changes survive a crash of the
    /// process but may be lost in a power cut.
    ///
    /// # Errors
    /// Fails if the changes cannot be written. The engine must not be used after that.
    fn append(&self, changes: Vec<Change>) -> io::Result<()>;

    /// Makes all appended changes durable.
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
    fn has_newer(&self, _change: &Change) -> io::Result<bool> {
        Ok(true)
    }

    /// Passes every stored row to `on_stored`, in no particular order.
    ///
    /// # Errors
    /// Fails if a file is damaged or cannot be read.
    fn load(&self, on_stored: &OnStored<'_>) -> io::Result<()>;

    /// Measures the free space, and tries to reclaim some if it is low. It is called before each batch, and at
    /// least twice per second.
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
    /// Locked during each engine call. Client requests never take this lock.
    state: Mutex<State>,
    /// Locked during a sync. Client requests never take this lock.
    journal: Mutex<Journal>,
}

#[derive(Default)]
struct State {
    reclaimer: Reclaimer,
    /// `None` if the database could not be reopened.
    database: Option<Database>,
    ballast: Ballast,
    /// True if the last check found too little space for fjall's worker.
    is_cramped: bool,
}

impl State {
    fn database(&self) -> fjall::Result<Database> {
        self.database.clone().ok_or(fjall::Error::Poisoned)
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
            state: Mutex::new(state),
            journal: Mutex::new(Journal::open(path).map_err(failed("open", path))?),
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
                self.reopen(&mut state, false)?;
                step(&mut state)
            }
            result => result,
        }
        .map_err(failed(done, &self.path))
    }

    fn is_lack_of_room(&self, state: &State, error: &fjall::Error) -> bool {
        match error {
            fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e)) => {
                e.kind() == io::ErrorKind::StorageFull
            }
            // The worker does not report why it failed, so infer the cause from the free space.
            fjall::Error::Poisoned => state.is_cramped || free_bytes(&self.path) < MARGIN / 2,
            _ => false,
        }
    }

    /// Closes and reopens the database, which discards a torn batch and the output of a failed merge.
    fn reopen(&self, state: &mut State, has_worker: bool) -> io::Result<()> {
        *state = State::default();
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
        let mut measure = |done| Room {
            free: state.ballast.adjust(&self.path),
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
}

impl Engine for Fjall {
    fn append(&self, changes: Vec<Change>) -> io::Result<()> {
        self.attempt("write to", |state| {
            state.reclaimer.on_append();
            state.database()?.append(&changes)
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

    fn has_newer(&self, change: &Change) -> io::Result<bool> {
        let row = self.attempt("read", |state| state.database()?.row(&change.key))?;
        Ok(row.is_some_and(|row| change.is_older_than(&row)))
    }

    fn load(&self, on_stored: &OnStored<'_>) -> io::Result<()> {
        let database = self.attempt("read", |state| state.database())?;
        let stripes: Vec<usize> = (0..STRIPES).collect();
        let loaded = parallel_map(&stripes, READERS, |stripe| {
            for row in database.rows.prefix([*stripe as u8]) {
                let (key, row) = row.into_inner().map_err(failed("read", &self.path))?;
                let stored = decode(&key, &row);
                on_stored(stored.ok_or_else(|| failed("read", &self.path)("a row is damaged"))?);
            }
            Ok(())
        });
        if loaded.len() < STRIPES {
            return Err(failed("read", &self.path)("a reader thread has panicked"));
        }
        loaded.into_iter().collect()
    }

    fn room(&self) -> io::Result<Room> {
        let followed = self.journal.lock().follow(&self.path);
        followed.map_err(failed("sync", &self.path))?;
        let room = self.attempt("write to", |state| self.look(state))?;
        let state = &mut *self.state.lock();
        match &state.database {
            _ if state.reclaimer.is_running() => (),
            Some(open) if !open.has_worker && !state.is_cramped => self.reopen(state, true)?,
            Some(open) if room.lack() > 0 => state.reclaimer.start(open),
            _ => (),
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
