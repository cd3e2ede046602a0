//! `Database`: wraps an open fjall database, and estimates the disk space that its background work needs.
//!
//! This file relies on the internals of fjall 3.1, and on some of its undocumented methods. `Cargo.toml` pins
//! that version. Before you upgrade, check these assumptions against the new source:
//!
//! * A single worker seals a full memtable, flushes it to a table, and then runs one merge (compaction).
//!   Without writes nothing is merged, so a deletion alone frees no space. While the worker is merging, the
//!   journal can grow without limit, and so would the memtable if `append` did not flush it.
//! * A journal is removed during a flush, once it has reached 64 MB. It is synced before the next one starts.
//! * On opening, the journal with the highest number becomes the current one, even if it is empty. Batches that
//!   are newer than every row in the tables are replayed, and sequence numbers continue after the newest row.
//! * A merge writes its output while its input still exists. Rows are ordered by md5, so the input may be all
//!   tables. The input is removed only when the next memtable is sealed.
//! * After any error in the worker or the journal, the database is *poisoned* until it is reopened.

use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fjall::config::{BlockSizePolicy, CompressionPolicy, FilterPolicy};
use fjall::{AbstractTree, CompressionType, Keyspace, KeyspaceCreateOptions, PersistMode, Result};

use super::damage::TABLES;
use super::row::RowWrite;
use crate::sys::{Instant, Mutex, free_bytes, memory_limit, thread};

/// The size of the block cache, in bytes. It is small because requests are served from memory.
const CACHE: u64 = 4 << 20;

/// The limit on the total size of the journals. This is the smallest limit that fjall accepts.
const JOURNALS: u64 = 64 << 20;

/// The maximum number of files that fjall keeps open.
const OPEN_FILES: usize = 64;

/// The block size in bytes. Large blocks are efficient because rows are read sequentially.
const BLOCK: u32 = 16 * 1024;

/// The target size of a table written by a merge, in bytes. Fjall's own merges use the same size.
const TABLE: u64 = 64 << 20;

/// The maximum overhead of one row in a table, in bytes.
const ROW_OVERHEAD: u64 = 24;

/// The most bytes that a checkpoint flushes. Writes wait during a checkpoint.
const MAX_CHECKPOINT: u64 = 16 << 20;

/// An upper bound on the bytes that a flush writes in addition to its rows.
const METADATA: u64 = 1 << 20;

/// After this many batches have found the memtable full, `append` seals it without waiting for the worker.
const MAX_REQUESTS: u32 = 128;

/// Fjall blocks the writer if there are more sealed memtables than this.
const MAX_SEALED: usize = 3;

/// `append` flushes a memtable of this many bytes itself, because the worker has fallen behind.
const OVERGROWN: u64 = 16 << 20;

/// In a small container it does so at this fraction of the memory. The worker would keep several memtables, for which
/// a full node has no room while its keys are being deleted.
const CONTAINER_DIVISOR: u64 = 64;

/// Each flush adds a run of tables, and at 30 runs fjall blocks the writer until a merge has ended. A long wait would
/// count as a failure of the disk, so beyond this number of runs the memtable grows instead.
const MAX_RUNS: usize = 26;

/// How long a full merge waits for the worker to become idle, and how often it checks.
const WORKER_TIMEOUT: Duration = Duration::from_secs(10);
const WORKER_POLL: Duration = Duration::from_millis(20);

/// A handle to an open database. Cloning it is cheap, and the database closes when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Database {
    pub rows: Keyspace,
    database: fjall::Database,
    memtable: u64,
    overgrown: u64,
    /// Without a worker, row writes stay in the journal and in memory, and take no other disk space.
    pub has_worker: bool,
    /// Counts the batches that have found the memtable full. The lock is held while a batch is appended, so
    /// that no batch is split between two memtables. It is also held while a scan starts, so that the tables
    /// that the scan needs are not removed.
    requests: Arc<Mutex<u32>>,
}

impl Database {
    /// Opens or creates the database at `path`. Fjall panics on some kinds of corruption.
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
            overgrown: OVERGROWN
                .max(memtable)
                .min(memory_limit().unwrap_or(u64::MAX) / CONTAINER_DIVISOR),
            has_worker,
            requests: Arc::default(),
        })
    }

    pub fn append(&self, row_writes: &[RowWrite]) -> Result<()> {
        self.flush_if_overgrown()?;
        let mut batch = self.database.batch();
        for RowWrite { key, row, .. } in row_writes {
            match row {
                Some(row) => batch.insert(&self.rows, &key[..], &row[..]),
                None => batch.remove(&self.rows, &key[..]),
            }
        }
        let mut requests = self.requests.lock();
        batch.durability(Some(PersistMode::Buffer)).commit()?;
        // Every batch that finds the memtable full asks the worker to seal it. To seal it, the worker sends a
        // message to its own queue, which holds 1,000 messages. If the requests have filled that queue, the
        // worker deadlocks. Sealing the memtable here prevents this, because the worker simply discards
        // requests for a memtable that is already sealed.
        let is_full = self.has_worker && self.rows.tree.active_memtable().size() > self.memtable;
        *requests = if is_full { *requests + 1 } else { 0 };
        if *requests >= MAX_REQUESTS && self.may_seal() {
            *requests = 0;
            self.rows.rotate_memtable()?;
        }
        Ok(())
    }

    /// Returns true if fjall can seal the memtable without blocking. Sealing sends a message to the worker, whose
    /// queue may be full if earlier messages are still waiting.
    fn may_seal(&self) -> bool {
        self.rows.sealed_memtable_count() < MAX_SEALED
            && self.database.outstanding_flushes() < MAX_SEALED
    }

    /// Keeps the memtables from taking ever more memory while the worker is busy with a merge.
    fn flush_if_overgrown(&self) -> Result<()> {
        let tree = &self.rows.tree;
        let is_overgrown = tree.active_memtable().size() > self.overgrown;
        if !self.has_worker || !is_overgrown || tree.l0_run_count() >= MAX_RUNS {
            return Ok(());
        }
        // This tells the worker that there is a new table to merge, and perhaps an old journal to remove.
        if self.may_seal() {
            let _no_batch_is_split = self.requests.lock();
            self.rows.rotate_memtable()?;
        }
        self.flush_here()?;
        // The former versions of the tree still refer to the memtables.
        self.remove_merged()
    }

    /// Returns the row for `key`. This may read one block from every table.
    pub fn row(&self, key: &[u8]) -> Result<Option<fjall::UserValue>> {
        let _no_table_is_removed = self.requests.lock();
        self.rows.get(key)
    }

    /// Returns the rows at these points, as they are now.
    pub fn rows_at(&self, points: &RangeInclusive<u32>) -> fjall::Iter {
        let _no_table_is_removed = self.requests.lock();
        let first = points.start().to_be_bytes();
        match points.end().checked_add(1) {
            Some(end) => self.rows.range(first..end.to_be_bytes()),
            None => self.rows.range(first..),
        }
    }

    /// Fails if the database is poisoned.
    pub fn check(&self) -> Result<()> {
        self.database.persist(PersistMode::Buffer)
    }

    /// Returns a sequence number that is higher than all batches so far, and no higher than any later batch.
    pub fn sequence(&self) -> u64 {
        self.database.seqno()
    }

    /// Returns an upper bound on the bytes written by flushing the memtables and then merging all tables.
    pub fn work(&self) -> u64 {
        self.rows.disk_space() + 2 * self.rows.tree.version_memtable_size_sum()
    }

    /// Returns how many of the bytes in [`work`](Database::work) a running flush or merge has already written.
    pub fn work_done(&self) -> u64 {
        let files = fs::read_dir(self.rows.path().join(TABLES)).into_iter();
        let files = files
            .flatten()
            .filter_map(|file| file.ok()?.metadata().ok());
        let bytes: u64 = files.map(|file| file.len()).sum();
        bytes.saturating_sub(self.rows.disk_space())
    }

    /// Removes the input tables of completed merges. Fjall keeps them for snapshots, which we do not use.
    pub fn remove_merged(&self) -> Result<()> {
        let _no_scan_begins = self.requests.lock();
        let mut versions = self.rows.tree.get_version_history_lock();
        Ok(versions.maintenance(self.rows.path(), self.sequence())?)
    }

    /// Merges all tables, which drops overwritten and deleted rows. Returns false if there is no space for the
    /// live rows, on the disk or within `quota` bytes, or if the worker is busy. Blocks while all rows are read and
    /// rewritten.
    pub fn merge_all(&self, quota: u64) -> Result<bool> {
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
        if free_bytes(self.rows.path()).min(quota) < flushed + bytes || !self.flush()? {
            return Ok(false);
        }
        self.remove_merged()?;
        tree.major_compact(TABLE, self.sequence())?;
        self.remove_merged()?;
        Ok(true)
    }

    /// Flushes the memtable to a table. Returns false if the worker is busy.
    fn flush(&self) -> Result<bool> {
        if self.has_worker {
            // Let the worker do the flush, because only its flushes remove old journals.
            return Ok(self.wait_for_worker()? && {
                self.rows.rotate_memtable()?;
                self.wait_for_worker()?
            });
        }
        self.flush_here()?;
        Ok(true)
    }

    /// Moves all rows into tables, so that the journals are not needed until the next append. Returns false and
    /// does nothing if the rows do not fit into `free` bytes, or if flushing and closing would take long.
    pub fn checkpoint(&self, free: u64) -> Result<bool> {
        let tree = &self.rows.tree;
        let unflushed = tree.version_memtable_size_sum();
        let is_working = self.has_worker
            && (self.rows.sealed_memtable_count() > 0 || self.database.active_compactions() > 0);
        if is_working || unflushed > MAX_CHECKPOINT || free < 2 * unflushed + METADATA {
            return Ok(false);
        }
        self.flush_here()?;
        Ok(tree.get_highest_memtable_seqno().is_none())
    }

    /// Flushes all memtables on the calling thread.
    fn flush_here(&self) -> Result<()> {
        let (tree, appending) = (&self.rows.tree, self.requests.lock());
        // Sync the journal first, so that a table never holds a row that the journal could still lose.
        self.database.persist(PersistMode::SyncData)?;
        tree.rotate_memtable();
        drop(appending);
        tree.flush(&tree.get_flush_lock(), self.sequence())?;
        Ok(())
    }

    /// Waits until the worker is neither flushing nor merging. Returns false on a timeout.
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
    use crate::protocol::placement::Key;

    #[test]
    fn the_memtable_does_not_grow_while_the_worker_does_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let mut database = Database::open(directory.path(), 1 << 20, false).unwrap();
        database.has_worker = true;
        // These batches are enough to fill the worker's queue.
        for number in 0..2_000_u32 {
            let mut row_write = RowWrite::remove(Key::new(&number.to_be_bytes()));
            row_write.row = Some(vec![7; 32 << 10]);
            database.append(&[row_write]).unwrap();
            assert!(database.rows.tree.active_memtable().size() < OVERGROWN + (1 << 20));
        }
        assert_eq!(database.rows.sealed_memtable_count(), 0);
        assert_eq!(database.rows_at(&(0..=u32::MAX)).count(), 2_000);
    }

    #[test]
    fn a_worker_that_was_busy_for_thousands_of_batches_goes_on() {
        let directory = tempfile::tempdir().unwrap();
        // If the test fails, closing the database would wait forever for the deadlocked worker.
        let database = ManuallyDrop::new(Database::open(directory.path(), 1_000, true).unwrap());
        let row = Some(b"row".to_vec());
        let row_writes = [RowWrite {
            row,
            ..RowWrite::remove(Key::new(b"key"))
        }];
        let (tree, deadline) = (&database.rows.tree, Instant::now() + 3 * WORKER_TIMEOUT);
        let busy = tree.get_flush_lock();
        (0..2_000).for_each(|_| database.append(&row_writes).unwrap());
        let last = database.sequence();
        drop(busy);
        while tree.get_highest_persisted_seqno() < Some(last) {
            assert!(Instant::now() < deadline, "the worker hangs");
            database.append(&row_writes).unwrap();
        }
        drop(ManuallyDrop::into_inner(database));
    }
}
