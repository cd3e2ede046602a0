//! `Database`: an open fjall database, and the room that its work takes.
//!
//! This file relies on how fjall 3.1 works inside, and on methods that it leaves out of its
//! documentation. `Cargo.toml` pins that version; read these points again in the source of another.
//!
//! * One worker seals a full memtable, flushes it to a table, and then merges tables once. So without
//!   writes nothing is merged, and a deletion frees nothing. While the worker merges, the memtable and
//!   the journal grow without a limit.
//! * A journal is removed at a flush, when it has 64 MB. It is synced before the next one is begun.
//! * A merge writes its output beside its input. Rows are ordered by md5, so the input may be all
//!   tables. It is removed only when the next memtable is sealed.
//! * After any error of the worker or the journal the database is *poisoned* until it is opened again.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fjall::config::{BlockSizePolicy, CompressionPolicy, FilterPolicy};
use fjall::{AbstractTree, CompressionType, Keyspace, KeyspaceCreateOptions, PersistMode, Result};

use super::damage::TABLES;
use super::row::Change;
use crate::sys::{Instant, Mutex, free_bytes, thread};

/// Bytes of blocks that are kept in memory. No request reads rows.
const CACHE: u64 = 4 << 20;

/// The smallest limit that fjall takes for its journals.
const JOURNALS: u64 = 64 << 20;

/// Files that are kept open.
const OPEN_FILES: usize = 64;

/// Bytes of a block: rows are read one after the other.
const BLOCK: u32 = 16 * 1024;

/// Bytes of a table that a merge writes, as in fjall's own merges.
const TABLE: u64 = 64 << 20;

/// The most bytes that a table adds to a row.
const ROW_OVERHEAD: u64 = 24;

/// Batches after which a full memtable is sealed without the worker.
const MAX_REQUESTS: u32 = 128;

/// With more sealed memtables fjall stops the writer.
const MAX_SEALED: usize = 3;

/// How long a merge of all tables waits for the worker, and the pause between two looks at it.
const WORKER_TIMEOUT: Duration = Duration::from_secs(10);
const WORKER_POLL: Duration = Duration::from_millis(20);

/// An open database. A cheap handle; it is closed with the last one.
#[derive(Clone)]
pub(super) struct Database {
    pub rows: Keyspace,
    database: fjall::Database,
    memtable: u64,
    /// Without one, changes stay in the journal and in memory, and take no further room.
    pub has_worker: bool,
    /// The batches that have found the memtable full. Held while a batch is appended, so that none is
    /// split between two memtables; and while a scan begins, so that its tables are not removed.
    requests: Arc<Mutex<u32>>,
}

impl Database {
    /// Opens or creates it. Panics on some kinds of damage.
    pub fn open(path: &Path, memtable: u64, has_worker: bool) -> Result<Database> {
        let database = fjall::Database::builder(path)
            .cache_size(CACHE)
            .max_journaling_size(JOURNALS)
            .max_cached_files(Some(OPEN_FILES))
            .worker_threads_unchecked(usize::from(has_worker))
            .manual_journal_persist(true)
            .open()?;
        let options = move || {
            KeyspaceCreateOptions::default()
                .max_memtable_size(memtable)
                .manual_journal_persist(true)
                .filter_policy(FilterPolicy::disabled())
                .data_block_size_policy(BlockSizePolicy::all(BLOCK))
                .data_block_compression_policy(CompressionPolicy::all(CompressionType::None))
        };
        Ok(Database {
            rows: database.keyspace("rows", options)?,
            database,
            memtable,
            has_worker,
            requests: Arc::default(),
        })
    }

    pub fn append(&self, changes: &[Change]) -> Result<()> {
        let mut batch = self.database.batch();
        for Change { key, row, .. } in changes {
            match row {
                Some(row) => batch.insert(&self.rows, &key[..], &row[..]),
                None => batch.remove(&self.rows, &key[..]),
            }
        }
        let mut requests = self.requests.lock();
        batch.durability(Some(PersistMode::Buffer)).commit()?;
        // Each batch that finds the memtable full sends the worker a request to seal it, and to do so
        // the worker sends itself a message. If the requests have filled its queue of 1,000, it waits
        // for itself for ever. Those for a memtable that was sealed here it only drops.
        let is_full = self.has_worker && self.rows.tree.active_memtable().size() > self.memtable;
        *requests = if is_full { *requests + 1 } else { 0 };
        if *requests >= MAX_REQUESTS && self.rows.sealed_memtable_count() < MAX_SEALED {
            *requests = 0;
            self.rows.rotate_memtable()?;
        }
        Ok(())
    }

    /// The row of that key. May read a block of each table.
    pub fn row(&self, key: &[u8]) -> Result<Option<fjall::UserValue>> {
        let _no_table_is_removed = self.requests.lock();
        self.rows.get(key)
    }

    /// Fails if it is poisoned.
    pub fn check(&self) -> Result<()> {
        self.database.persist(PersistMode::Buffer)
    }

    /// Larger than the sequence numbers of all batches so far, and not than that of a later one.
    pub fn sequence(&self) -> u64 {
        self.database.seqno()
    }

    /// The bytes that a flush of the memtables and then a merge of all tables write at most.
    pub fn work(&self) -> u64 {
        self.rows.disk_space() + 2 * self.rows.tree.version_memtable_size_sum()
    }

    /// Of those, the bytes that a flush or a merge in progress has written.
    pub fn work_done(&self) -> u64 {
        let files = fs::read_dir(self.rows.path().join(TABLES)).into_iter();
        let files = files
            .flatten()
            .filter_map(|file| file.ok()?.metadata().ok());
        let bytes: u64 = files.map(|file| file.len()).sum();
        bytes.saturating_sub(self.rows.disk_space())
    }

    /// Removes the tables that have been merged. Fjall keeps them for snapshots, which are not used.
    pub fn remove_merged(&self) -> Result<()> {
        let _no_scan_begins = self.requests.lock();
        let mut versions = self.rows.tree.get_version_history_lock();
        Ok(versions.maintenance(self.rows.path(), self.sequence())?)
    }

    /// Drops the rows that were overwritten or deleted, by a merge of all tables. False if there is no
    /// room for the other rows, or the worker is busy. Blocks while all rows are read and written.
    pub fn merge_all(&self) -> Result<bool> {
        let tree = &self.rows.tree;
        let (stored, mut count, mut bytes) = (tree.approximate_len(), 0, 0);
        let beginning = self.requests.lock();
        let rows = self.rows.iter();
        drop(beginning);
        for row in rows {
            let (key, row) = row.into_inner()?;
            bytes += (key.len() + row.len()) as u64 + ROW_OVERHEAD;
            count += 1;
        }
        if count >= stored {
            return Ok(true);
        }
        let flushed = tree.version_memtable_size_sum().min(bytes);
        if free_bytes(self.rows.path()) < flushed + bytes || !self.flush()? {
            return Ok(false);
        }
        self.remove_merged()?;
        tree.major_compact(TABLE, self.sequence())?;
        self.remove_merged()?;
        Ok(true)
    }

    /// Brings the memtable into a table. False if the worker is busy.
    fn flush(&self) -> Result<bool> {
        if self.has_worker {
            // Only its flushes remove journals.
            return Ok(self.wait_for_worker()? && {
                self.rows.rotate_memtable()?;
                self.wait_for_worker()?
            });
        }
        let (tree, appending) = (&self.rows.tree, self.requests.lock());
        // A table must have nothing that the journal may lose.
        self.database.persist(PersistMode::SyncData)?;
        tree.rotate_memtable();
        drop(appending);
        tree.flush(&tree.get_flush_lock(), self.sequence())?;
        Ok(true)
    }

    /// Waits until the worker neither flushes nor merges. False if that takes long.
    fn wait_for_worker(&self) -> Result<bool> {
        let deadline = Instant::now() + WORKER_TIMEOUT;
        while Instant::now() < deadline {
            let is_flushed = self.rows.sealed_memtable_count() == 0;
            thread::sleep(WORKER_POLL);
            self.check()?;
            if is_flushed && self.database.active_compactions() == 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use std::mem::ManuallyDrop;

    use super::*;
    use crate::store::placement::Key;

    #[test]
    fn a_worker_that_was_busy_for_thousands_of_batches_goes_on() {
        let directory = tempfile::tempdir().unwrap();
        // To close it would wait for a worker that hangs.
        let database = ManuallyDrop::new(Database::open(directory.path(), 1_000, true).unwrap());
        let row = Some(b"row".to_vec());
        let changes = [Change {
            row,
            ..Change::remove(Key::new(b"key"))
        }];
        let (tree, deadline) = (&database.rows.tree, Instant::now() + 3 * WORKER_TIMEOUT);
        let busy = tree.get_flush_lock();
        (0..2_000).for_each(|_| database.append(&changes).unwrap());
        let last = database.sequence();
        drop(busy);
        while tree.get_highest_persisted_seqno() < Some(last) {
            assert!(Instant::now() < deadline, "the worker hangs");
            database.append(&changes).unwrap();
        }
        drop(ManuallyDrop::into_inner(database));
    }
}
