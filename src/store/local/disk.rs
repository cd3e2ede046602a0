//! `Disk`: a member's data directory. It is written all the time, and read only when the node starts.
//!
//! | file | content |
//! |---|---|
//! | `lock` | Nothing. A running node holds a lock on it. |
//! | `promises` | The votes of the [consensus](crate::store::consensus). |
//! | `node` | A [`NodeRecord`]. |
//! | `journal-N` | [`Record`]s. The frames that are waiting share one append and one sync. |
//! | `snapshot` | All keys, a [`Checkpoint`], and the number of the first journal that must be replayed on them. |
//!
//! When the journals have outgrown the table, the node begins a new journal and writes a snapshot, after which it
//! removes the older journals. It does the same when it has copied or dropped ranges, which no journal records.
//! Reads never come from the disk, so a sorted store would only rewrite each row again.
//!
//! With `--sync interval`, frames count as stored once they are written, and are synced within a second. After a
//! restart such a node is not *sure* of its frames, so the barrier prefers the others.
//!
//! | part | job |
//! |---|---|
//! | `recovery` | Reads a directory. |
//! | `snapshot` | Writes and reads a snapshot. |
//! | `space` | Measures the free space, and keeps some for the writes that find none. |
//! | `blocks` | Writes and reads a file of blocks with checksums. |
//! | `record`, `node_record` | Define what the files hold. |

mod blocks;
mod node_record;
mod record;
mod recovery;
mod snapshot;
mod space;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use std::{io, mem};

use self::blocks::BlockWriter;
use self::snapshot::Header;
use self::space::Space;
use super::Local;
use crate::base::error::Error;
use crate::store::durable::engine::SyncMode;
use crate::store::table::Table;
use crate::sys::{Condvar, Instant, Mutex, mpsc, sync_data, sync_directory, thread};

pub(crate) use self::node_record::NodeRecord;
pub(crate) use self::record::{Checkpoint, Record, Standing, Start};

const LOCK: &str = "lock";

const REMEDY: &str = "move the directory aside and start with an empty one, which copies the keys from the other \
    replicas. If there are none, restore a backup";

/// A busy node with plenty of room writes no snapshot that would free fewer bytes.
const MIN_GAIN: u64 = 64 << 20;

/// The longest time for which `--sync interval` leaves a frame unsynced.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The disk is full unless it has room for the next snapshot, and for this many more bytes.
const SPARE_BYTES: u64 = 64 << 20;

/// What a disk tells its log. The methods run on the disk's threads.
pub(crate) trait DiskEvents: Sync {
    /// This many further records are synced.
    fn on_stored(&self, records: usize);
    /// The journals have outgrown the table.
    fn on_checkpoint_due(&self);
    /// Blocks until the table has all that was committed before the last checkpoint.
    fn wait_for_table(&self);
    /// The oldest open checkpoint is synced with its snapshot, or else the node must stop.
    fn on_checkpointed(&self, result: Result<(), Error>);
}

enum Job {
    Record(Record),
    Checkpoint(Checkpoint),
    /// Sync, only to see how long that takes.
    Probe,
}

/// What has been written to the journals since the node started.
#[derive(Clone, Copy, Default)]
pub(crate) struct Totals {
    pub bytes: u64,
    pub syncs: u64,
    pub sync_time: Duration,
}

pub(crate) struct Disk {
    pub path: PathBuf,
    pub totals: Mutex<Totals>,
    sync: SyncMode,
    /// The number of the last journal that is sure to exist.
    pub last_journal: AtomicU64,
    /// The bytes in the journals that were found.
    found_bytes: u64,
    /// What waits for the next sync, or None once the disk is closed. The leader's window limits it.
    queue: Mutex<Option<Vec<Job>>>,
    /// When the present sync began, and how many microseconds the last one took.
    busy_since: Mutex<Option<Instant>>,
    sync_micros: AtomicU64,
    snapshot_bytes: AtomicU64,
    space: Space,
    has_changed: Condvar,
    _lock: File,
}

impl Disk {
    /// Opens or creates a directory, and puts its committed frames into `table`. `known` is the last journal that its
    /// [`NodeRecord`] names. Blocks.
    ///
    /// # Errors
    /// Fails if the directory is in use, holds other files, or is damaged. It is then unchanged.
    pub fn open(
        path: &Path,
        sync: SyncMode,
        table: &Table,
        known: u64,
    ) -> Result<(Disk, Checkpoint), Error> {
        let open = || {
            DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            recovery::check_files(path)?;
            let journals = recovery::list_journals(path)?;
            let lock = File::create(path.join(LOCK))?;
            if lock.try_lock().is_err() {
                return Err(io::Error::other("it is in use by another process"));
            }
            let (recovered, bytes) = recovery::recover(path, table, &journals, known)
                .map_err(|e| io::Error::other(format!("{e}; {REMEDY}")))?;
            snapshot::remove_unfinished(path)?;
            let last = journals.last().copied().unwrap_or(0);
            // A new directory must outlast a power cut too.
            sync_directory(&path.join(".."))?;
            let disk = Disk {
                path: path.into(),
                totals: Mutex::default(),
                sync,
                last_journal: last.into(),
                found_bytes: bytes,
                queue: Mutex::new(Some(Vec::new())),
                busy_since: Mutex::default(),
                sync_micros: AtomicU64::new(0),
                snapshot_bytes: snapshot::size(path).into(),
                space: Space::new(path),
                has_changed: Condvar::new(),
                _lock: lock,
            };
            Ok((disk, recovered))
        };
        open().map_err(|e| Error::Data(format!("cannot open {}: {e}", path.display())))
    }

    /// Adds a record to the next sync. Never blocks.
    pub fn append(&self, record: Record) {
        self.add(Job::Record(record));
    }

    /// Has a snapshot written, which follows the records so far. Never blocks.
    pub fn checkpoint(&self, checkpoint: Checkpoint) {
        self.add(Job::Checkpoint(checkpoint));
    }

    /// Returns for how long the present sync has been running.
    pub fn busy_for(&self) -> Duration {
        self.busy_since
            .lock()
            .map_or(Duration::ZERO, |it| it.elapsed())
    }

    /// Returns how long a sync takes at present, and has that measured again. A node that is out of service makes no
    /// other syncs.
    pub fn measure_sync_time(&self) -> Duration {
        if self.queue.lock().as_ref().is_some_and(Vec::is_empty) {
            self.add(Job::Probe);
        }
        let last = Duration::from_micros(self.sync_micros.load(Relaxed));
        last.max(self.busy_for())
    }

    /// Looks at the file system again.
    pub fn measure(&self, local: &Local) {
        self.space.measure(self.space(local).1);
    }

    /// Returns the free bytes, and the number below which the disk counts as full.
    pub fn space(&self, local: &Local) -> (u64, u64) {
        (self.space.free(), local.table.bytes() as u64 + SPARE_BYTES)
    }

    /// Returns the reason with which writes of values are refused, if the disk is full.
    pub fn full(&self, local: &Local) -> Option<String> {
        let ((free, reserve), path) = (self.space(local), self.path.display());
        let lacking = reserve.checked_sub(free)?.div_ceil(1 << 20);
        Some(format!(
            "the disk of {path} is full: writes are refused until another {lacking} MiB are free"
        ))
    }

    fn add(&self, job: Job) {
        if let Some(queue) = &mut *self.queue.lock() {
            queue.push(job);
        }
        self.has_changed.notify_one();
    }

    /// Ends [`run`](Disk::run). The records that are waiting have not been acknowledged, and are dropped.
    pub fn close(&self) {
        *self.queue.lock() = None;
        self.has_changed.notify_one();
    }

    /// Stores records and snapshots until the disk is closed. Blocks.
    ///
    /// # Errors
    /// Fails if a file cannot be written. A failed sync must never be retried, so the node must stop.
    pub fn run(&self, local: &Local, events: &dyn DiskEvents) -> Result<(), Error> {
        let failed = |e| Error::Data(format!("cannot write to {}: {e}", self.path.display()));
        let ((headers, to_write), open) = (mpsc::channel(), &AtomicUsize::new(0));
        let write_snapshots = move || {
            for header in to_write {
                events.wait_for_table();
                events.on_checkpointed(
                    replace_journals((&self.path, &self.space), local, header).map_err(failed),
                );
                self.snapshot_bytes
                    .store(snapshot::size(&self.path), Relaxed);
                open.fetch_sub(1, Relaxed);
            }
        };
        let written = thread::scope(|scope| {
            let thread = thread::Builder::new().name("log snapshot".into());
            let snapshots = thread.spawn_scoped(scope, write_snapshots)?;
            let written = self.write_journals(local, events, (headers, open));
            snapshots
                .join()
                .unwrap_or_else(|panic| resume_unwind(panic));
            written
        });
        written.map_err(failed)
    }

    /// `open` counts the headers whose snapshots are not finished.
    fn write_journals(
        &self,
        local: &Local,
        events: &dyn DiskEvents,
        (headers, open): (mpsc::Sender<Header>, &AtomicUsize),
    ) -> io::Result<()> {
        // The last journal may end with a torn block, so every start begins a new one.
        let (mut number, mut bytes) = (self.last_journal.load(Relaxed) + 1, self.found_bytes);
        let (mut journal, mut records) = (self.create_journal(number)?, Vec::new());
        let mut synced_at = Instant::now();
        while let Some(jobs) = self.next_jobs(!journal.is_synced(), synced_at) {
            for job in jobs {
                match job {
                    Job::Record(record) => records.push(record),
                    Job::Checkpoint(checkpoint) => {
                        self.store(&mut journal, &mut records, events, true)?;
                        (number, bytes) = (number + 1, 0);
                        journal = self.create_journal(number)?;
                        open.fetch_add(1, Relaxed);
                        let header = Header {
                            first_journal: number,
                            checkpoint,
                        };
                        headers
                            .send(header)
                            .expect("the thread outlives its sender");
                    }
                    Job::Probe if synced_at.elapsed() < SYNC_INTERVAL => (),
                    Job::Probe => {
                        bytes += self.space.append(&mut journal, &Vec::<Record>::new())?
                    }
                }
            }
            let has_start = records.iter().any(|it| matches!(it, Record::Start(_)));
            let is_resting = matches!(records.last(), Some(Record::Commit(_) | Record::Start(_)));
            let must_sync =
                self.sync == SyncMode::Always || has_start || synced_at.elapsed() >= SYNC_INTERVAL;
            if must_sync && !(records.is_empty() && journal.is_synced()) {
                synced_at = Instant::now();
            }
            bytes += self.store(&mut journal, &mut records, events, must_sync)?;
            if open.load(Relaxed) == 0 && self.is_snapshot_due(local, bytes, is_resting) {
                events.on_checkpoint_due();
            }
        }
        if journal.is_synced() {
            Ok(())
        } else {
            journal.sync()
        }
    }

    /// Takes the records, and writes them as one block. Returns its size.
    fn store(
        &self,
        journal: &mut BlockWriter,
        records: &mut Vec<Record>,
        events: &dyn DiskEvents,
        must_sync: bool,
    ) -> io::Result<u64> {
        let began = *self.busy_since.lock().insert(Instant::now());
        let bytes = if records.is_empty() {
            0
        } else {
            self.space.append(journal, records)?
        };
        self.totals.lock().bytes += bytes;
        if must_sync && !journal.is_synced() {
            journal.sync()?;
            let (time, mut totals) = (began.elapsed(), self.totals.lock());
            (totals.syncs, totals.sync_time) = (totals.syncs + 1, totals.sync_time + time);
            self.sync_micros.store(time.as_micros() as u64, Relaxed);
        }
        *self.busy_since.lock() = None;
        if !records.is_empty() {
            events.on_stored(records.drain(..).count());
        }
        Ok(bytes)
    }

    /// A snapshot is worth a smaller gain if the disk is nearly full, or if no frame is waiting. But it must fit.
    fn is_snapshot_due(&self, local: &Local, journal_bytes: u64, is_resting: bool) -> bool {
        let (files, table) = (
            journal_bytes + self.snapshot_bytes.load(Relaxed),
            local.table.bytes() as u64,
        );
        let (free, reserve) = self.space(local);
        let gain = match (free < 2 * reserve, is_resting) {
            (true, _) => table / 4 + MIN_GAIN / 16,
            (false, true) => (2 * table).max(MIN_GAIN / 16),
            (false, false) => (2 * table).max(MIN_GAIN),
        };
        // Even refusals take frames, so the journals of a full disk would soon leave no room for a snapshot.
        let is_last_chance = free < reserve && journal_bytes > SPARE_BYTES / 2;
        (files > table + gain || is_last_chance) && free > table
    }

    fn create_journal(&self, number: u64) -> io::Result<BlockWriter> {
        let path = recovery::journal(&self.path, number);
        let mut journal = self.space.write(|| BlockWriter::create_journal(&path))?;
        if self.sync == SyncMode::Interval {
            self.space.append(&mut journal, &vec![Record::Interval])?;
            journal.sync()?;
        }
        sync_directory(&self.path)?;
        self.last_journal.store(number, Relaxed);
        Ok(journal)
    }

    /// Waits for work, or until a sync is due. Returns None once the disk is closed.
    fn next_jobs(&self, needs_sync: bool, synced_at: Instant) -> Option<Vec<Job>> {
        let (mut queue, is_idle) = (self.queue.lock(), |it: &mut Option<Vec<Job>>| {
            it.as_ref().is_some_and(Vec::is_empty)
        });
        if needs_sync {
            self.has_changed.wait_while_for(
                &mut queue,
                is_idle,
                SYNC_INTERVAL.saturating_sub(synced_at.elapsed()),
            );
        } else {
            self.has_changed.wait_while(&mut queue, is_idle);
        }
        queue.as_mut().map(mem::take)
    }
}

/// Writes a snapshot, and removes the journals that it replaces.
fn replace_journals(
    (path, space): (&Path, &Space),
    local: &Local,
    header: Header,
) -> io::Result<()> {
    let first_journal = header.first_journal;
    snapshot::write((path, space), &local.table, header, || {
        let until = local.last_effect();
        // With `--sync interval`, the table is ahead of the disk.
        for number in recovery::list_journals(path)? {
            sync_data(&File::open(recovery::journal(path, number))?)?;
        }
        Ok(until)
    })?;
    for number in recovery::list_journals(path)? {
        if number < first_journal {
            fs::remove_file(recovery::journal(path, number))?;
        }
    }
    Ok(())
}
