//! `Engine`: what keeps rows on disk, and its implementation by fjall.
//!
//! Fjall is a log-structured merge tree: a batch is appended to a journal, and one sync makes all
//! that was appended durable. Rows are ordered by md5, so every batch touches the whole range of
//! keys. Beside it redb, a copy-on-write tree, wrote 2,100 rows a second where fjall wrote 31,800,
//! in synced groups of eight rows of 100 bytes on one disk, because it writes a path of pages for
//! each row.
//!
//! The reserve covers all that fjall may write by itself. If another program takes that room, fjall
//! fails. The database is then opened again without its worker, as after the end of a process, and once
//! more with it when there is room.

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

/// Bytes in memory of changes that are in the journal only.
pub const MEMTABLE: u64 = 8 * 1024 * 1024;

/// Bytes of the reserve beyond fjall's own work: for deletions, and for writes that are on their way.
const MARGIN: u64 = 64 * 1024 * 1024;

/// Threads that read rows at the start.
const READERS: usize = 8;

/// When changes are synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncMode {
    /// Before anybody who waits for them continues.
    Always,
    /// Every second. A power cut may lose the last second, the end of the process nothing.
    Interval,
}

/// Takes an entry that was on disk. Called from several threads.
pub type OnStored<'a> = dyn Fn(Stored<'_>) + Sync + 'a;

/// Keeps rows on disk. All but `load` is called by one thread.
pub trait Engine: Send + Sync {
    /// Appends changes of different keys, all or none of them. They may be lost in a power cut, but
    /// not by the end of the process.
    ///
    /// # Errors
    /// What failed. The engine must not be used any more.
    fn append(&self, changes: Vec<Change>) -> io::Result<()>;

    /// Makes all that was appended durable.
    ///
    /// # Errors
    /// What failed. The engine must not be used any more.
    fn sync(&self) -> io::Result<()>;

    /// Was a row of that key appended whose version is larger? Rarely asked. An engine that cannot look a
    /// row up says yes: the newer one has then been appended, or is about to be.
    ///
    /// # Errors
    /// A file is damaged or cannot be read.
    fn has_newer(&self, _change: &Change) -> io::Result<bool> {
        Ok(true)
    }

    /// Passes all rows on, in no order.
    ///
    /// # Errors
    /// A file is damaged or cannot be read.
    fn load(&self, on_stored: &OnStored<'_>) -> io::Result<()>;

    /// Looks how much room there is, and makes some if there is little. Called before each batch, and
    /// twice a second.
    ///
    /// # Errors
    /// What failed. The engine must not be used any more.
    fn room(&self) -> io::Result<Room> {
        Ok(Room::UNLIMITED)
    }
}

/// Rows in a fjall database.
pub struct Fjall {
    path: PathBuf,
    memtable: u64,
    mark: Option<SyncMark>,
    /// Held during each call. No request takes it.
    state: Mutex<State>,
    /// Held during a sync. No request takes it.
    journal: Mutex<Journal>,
}

#[derive(Default)]
struct State {
    reclaimer: Reclaimer,
    /// None if it could not be opened again.
    database: Option<Database>,
    ballast: Ballast,
    /// At the last look there was too little room for the worker.
    is_cramped: bool,
}

impl State {
    fn database(&self) -> fjall::Result<Database> {
        self.database.clone().ok_or(fjall::Error::Poisoned)
    }
}

impl Fjall {
    /// Opens the database in that directory, which was `written` in that way, or creates one.
    /// `memtable` limits the bytes of the changes in memory.
    ///
    /// # Errors
    /// A file is damaged, of another format, or cannot be read or written.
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

    /// It is written in that way from now on.
    pub fn synced(mut self, mode: SyncMode) -> Fjall {
        let database = self.state.lock().database().ok();
        let database = database.filter(|_| mode == SyncMode::Interval);
        self.mark = database.and_then(|open| SyncMark::create(&self.path, open.sequence()));
        self
    }

    /// Takes a step. If it fails for lack of room, takes it once more without the worker.
    fn attempt<T>(
        &self,
        done: &'static str,
        step: impl Fn(&mut State) -> fjall::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.state.lock();
        match step(&mut state) {
            Err(e) if self.is_lack_of_room(&state, &e) => {
                let path = self.path.display();
                warn!("{path} has run out of room: merges wait until there is some");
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
            // The worker does not tell why it has failed.
            fjall::Error::Poisoned => state.is_cramped || free_bytes(&self.path) < MARGIN / 2,
            _ => false,
        }
    }

    /// Closes the database and opens it, which drops a torn batch and the output of a failed merge.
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
        // Not an attempt: a sync that has failed is never repeated.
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
                on_stored(stored.ok_or_else(|| failed("read", &self.path)("a damaged row"))?);
            }
            Ok(())
        });
        if loaded.len() < STRIPES {
            return Err(failed("read", &self.path)("a reader has panicked"));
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

/// Looks for damage, and opens the database.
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
    let opened = opened.map_err(|_| failed("open", path)("it is damaged"))?;
    opened.map_err(failed("open", path))
}

/// The error when something was done with the files at `path`.
fn failed<E: ToString>(done: &'static str, path: &Path) -> impl Fn(E) -> io::Error {
    move |error| {
        let (path, error) = (path.display(), error.to_string());
        io::Error::other(format!("cannot {done} {path}: {error}"))
    }
}
