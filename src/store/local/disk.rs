//! `Disk`: a member's data directory. It is written all the time, and read only when the node starts.
//!
//! | file | content |
//! |---|---|
//! | `lock` | Nothing. A running node holds a lock on it. |
//! | `journal-N` | [`Record`]s. The frames that are waiting share one append and one sync. |
//! | `snapshot` | All keys, and the number of the first journal that must be replayed on them. |
//!
//! When the journals have outgrown the table, the node begins a new journal and writes a snapshot, after which it
//! removes the older journals. Reads never come from the disk, so a sorted store would only rewrite each row again.
//!
//! | part | job |
//! |---|---|
//! | `recovery` | Reads a directory. |
//! | `snapshot` | Writes and reads a snapshot. |
//! | `blocks` | Writes and reads a file of blocks with checksums. |
//! | `record` | Defines what a journal holds. |

mod blocks;
mod record;
mod recovery;
mod snapshot;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, mem};

use self::blocks::BlockWriter;
use self::snapshot::Header;
use super::Local;
use super::frame::Index;
use crate::base::error::Error;
use crate::protocol::types::call_deadline;
use crate::store::table::Table;
use crate::sys::{Condvar, Mutex, sync_directory, thread};

pub(crate) use self::record::{Identity, Record};
pub(crate) use self::recovery::Recovered;

const LOCK: &str = "lock";

/// A snapshot is due when the journals have this many bytes, and twice as many as the table.
const MIN_JOURNAL: u64 = 64 << 20;

pub(crate) struct Disk {
    path: PathBuf,
    /// The number of the last journal that was found, and the bytes in all of them.
    found: (u64, u64),
    /// The records that wait for the next sync, or None once the disk is closed. The leader's window limits them.
    queue: Mutex<Option<Vec<Record>>>,
    has_changed: Condvar,
    _lock: File,
}

impl Disk {
    /// Opens or creates a directory, and puts its committed frames into `table`. Blocks.
    ///
    /// # Errors
    /// Fails if the directory is in use, holds other files, or is damaged. It is then unchanged.
    pub fn open(path: &Path, table: &Table) -> Result<(Disk, Recovered), Error> {
        let open = || {
            fs::create_dir_all(path)?;
            let journals = recovery::list_journals(path, LOCK)?;
            let lock = File::create(path.join(LOCK))?;
            if lock.try_lock().is_err() {
                return Err(io::Error::other("another process is using it"));
            }
            let (recovered, bytes) = recovery::recover(path, table, &journals)?;
            // A new directory must outlast a power cut too.
            sync_directory(&path.join(".."))?;
            let disk = Disk {
                path: path.into(),
                found: (journals.last().copied().unwrap_or(0), bytes),
                queue: Mutex::new(Some(Vec::new())),
                has_changed: Condvar::new(),
                _lock: lock,
            };
            Ok((disk, recovered))
        };
        open().map_err(|e| Error::Data(format!("cannot open {}: {e}", path.display())))
    }

    /// Adds a record to the next sync. Never blocks.
    pub fn append(&self, record: Record) {
        if let Some(queue) = &mut *self.queue.lock() {
            queue.push(record);
        }
        self.has_changed.notify_one();
    }

    /// Ends [`run`](Disk::run). The records that are waiting have not been acknowledged, and are dropped.
    pub fn close(&self) {
        *self.queue.lock() = None;
        self.has_changed.notify_one();
    }

    /// Stores records until the disk is closed, and reports the last frame after each sync. Blocks.
    ///
    /// # Errors
    /// Fails if a file cannot be written. A failed sync must never be retried, so the node must stop.
    pub fn run(&self, local: &Arc<Local>, on_stored: impl FnMut(Index)) -> Result<(), Error> {
        let failed = |e| Error::Data(format!("cannot write to {}: {e}", self.path.display()));
        self.write(local, on_stored).map_err(failed)
    }

    fn write(&self, local: &Arc<Local>, mut on_stored: impl FnMut(Index)) -> io::Result<()> {
        // The last journal may end with a torn block, so every start begins a new one.
        let (mut number, mut bytes) = (self.found.0 + 1, self.found.1);
        let mut journal = self.create_journal(number)?;
        let (mut identity, mut snapshot) = (None, None::<thread::JoinHandle<io::Result<()>>>);
        while let Some(records) = self.next_records() {
            bytes += journal.append(&records)?;
            journal.sync()?;
            let last = records.last().expect("a batch has records");
            on_stored(last.last_index());
            identity = identity.or(records[0].identity());
            if let Some(writer) = snapshot.take_if(|writer| writer.is_finished()) {
                writer.join().expect("a snapshot does not panic")?;
            }
            if snapshot.is_none()
                && bytes > MIN_JOURNAL.max(2 * local.table.bytes() as u64)
                && let Record::Frame { frame, .. } = last
            {
                (number, bytes) = (number + 1, 0);
                journal = self.create_journal(number)?;
                let header = Header {
                    identity: identity.expect("an epoch begins with its start"),
                    first_journal: number,
                    after: frame.index,
                    version: frame.version,
                };
                let (path, local) = (self.path.clone(), local.clone());
                let thread = thread::Builder::new().name("log snapshot".into());
                snapshot = Some(thread.spawn(move || replace_journals(&path, &local, header))?);
            }
        }
        Ok(())
    }

    fn create_journal(&self, number: u64) -> io::Result<BlockWriter> {
        let journal = BlockWriter::create(&recovery::journal(&self.path, number))?;
        sync_directory(&self.path)?;
        Ok(journal.with_room_ahead())
    }

    /// Waits for records. Returns None once the disk is closed.
    fn next_records(&self) -> Option<Vec<Record>> {
        let mut queue = self.queue.lock();
        self.has_changed.wait_while(&mut queue, |queue| {
            queue.as_ref().is_some_and(Vec::is_empty)
        });
        queue.as_mut().map(mem::take)
    }
}

/// Writes a snapshot, and removes the journals that it replaces.
fn replace_journals(path: &Path, local: &Local, header: Header) -> io::Result<()> {
    // Frames do not commit while a member is away. The journals then stay until the next snapshot is due.
    if local
        .wait_until_applied(header.after, call_deadline())
        .is_err()
    {
        return Ok(());
    }
    snapshot::write(path, &local.table, header, || local.applying())?;
    for number in recovery::list_journals(path, LOCK)? {
        if number < header.first_journal {
            fs::remove_file(recovery::journal(path, number))?;
        }
    }
    Ok(())
}
