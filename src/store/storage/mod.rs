//! `Storage`: the entries that this node holds in memory and on disk, and the checks for room to store more.
//!
//! Storage never talks to other nodes, and it calls only `table` and `durable`. When it gets two entries of
//! the same key, it keeps the entry with the larger version, in whichever order they arrive.

mod awaited_keys;
mod catalog;
pub(super) mod deliveries;
pub(crate) mod gauge;
pub(super) mod hints;
pub(super) mod key_locks;
pub(super) mod key_log;
pub(super) mod memory;
pub(super) mod notices;
pub mod pending_writes;
pub(super) mod recovered;
pub(crate) mod snapshots;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, LazyLock, OnceLock};

use arc_swap::ArcSwapOption;

use self::awaited_keys::AwaitedKeys;
use self::catalog::Catalog;
use self::deliveries::is_delivery;
use self::hints::Hints;
use self::key_locks::KeyLocks;
use self::memory::MemoryBudget;
use self::pending_writes::PendingWrites;
use self::recovered::Recovered;
use self::snapshots::Snapshots;
use crate::base::error::Error;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::large::{Attachment, Link};
use crate::protocol::limits::{DEFAULT_COLLECTION, MAX_COLLECTION, MAX_VALUE, StoreLimits};
use crate::protocol::placement::Key;
use crate::protocol::transactions::{Intent, is_record};
use crate::protocol::versions::Entry;
use crate::store::durable::archive::Archive;
use crate::store::durable::committer::{Disk, PATIENCE, Receipt};
use crate::store::durable::directory::Directory;
use crate::store::durable::node_file::{NodeFile, Rows};
use crate::store::durable::room::Need;
use crate::store::durable::row::{RowWrite, STORED_OVERHEAD};
use crate::store::table::{Page, Table, Usage};

/// This node's data. Shared between threads; each field does its own locking.
#[derive(Default)]
pub(crate) struct Storage {
    pub table: Arc<Table>,
    /// The keys that this node is writing as their primary.
    pub locks: Arc<KeyLocks>,
    /// The number of expired values that this node has found when it wrote their keys as the primary.
    pub expired: AtomicU64,
    /// The writes that other nodes have replicated to this node and that must not be read yet.
    pub pending: PendingWrites,
    /// The keys and prefixes whose watchers must hear of writes.
    pub hints: Hints,
    pub awaited: AwaitedKeys,
    pub snapshots: Snapshots,
    /// The entries that were on disk when this process started, or None once they are not needed any more.
    pub recovered: ArcSwapOption<Recovered>,
    pub catalog: Catalog,
    pub limits: StoreLimits,
    /// The limit for collections, if the operator has set one.
    max_collection: OnceLock<usize>,
    pub memory: MemoryBudget,
    /// The writer of the data directory. If the node has a data directory, this is set before the node joins.
    disk: OnceLock<Disk>,
    archive: OnceLock<Arc<Archive>>,
    /// The file that states the data directory's format.
    node_file: OnceLock<Arc<NodeFile>>,
}

impl Storage {
    pub fn new(limits: StoreLimits) -> Arc<Storage> {
        Arc::new(Storage {
            memory: MemoryBudget::new(limits.clone()),
            limits,
            ..Storage::default()
        })
    }

    /// Starts to store entries in `directory` as well as in memory. `recovered` holds the entries that were read
    /// from that directory.
    ///
    /// # Errors
    /// Fails if the disk's thread cannot be started, or if a directory is attached already.
    pub fn attach(&self, directory: &Directory, recovered: Recovered) -> Result<(), Error> {
        let (table, locks) = (self.table.clone(), self.locks.clone());
        // The disk's thread uses this closure to notice that a row write is late and could overwrite a newer row.
        let newest = move |key: Key<'_>| {
            // The lock must be read before the table. A write that commits in between is in the table by then.
            // In the opposite order, the write could be missed in both places.
            // Mutation: `locks.table().pending_version(key)`
            // → `let held = table.version(key).unwrap_or(0); return held.max(locks.table().pending_version(key))`
            // fails `comes_to_disk_late`.
            let pending = locks.table().pending_version(key);
            pending.max(table.version(key).unwrap_or(0))
        };
        let (archive, sync) = (recovered.archive.clone(), directory.sync());
        let disk = Disk::start(
            archive.clone(),
            directory.path(),
            sync,
            PATIENCE,
            Box::new(newest),
        );
        if let Err(second) = self.disk.set(disk.map_err(Error::Io)?) {
            second.close();
            return Err(Error::Usage(
                "this store already has a data directory and cannot use a second one".into(),
            ));
        }
        let recovered = Arc::new(recovered);
        // The engine keeps this closure, and the archive keeps the engine.
        let archive = Arc::downgrade(self.archive.get_or_init(|| archive));
        let (table, loaded) = (self.table.clone(), Arc::downgrade(&recovered));
        // The rows that were loaded from disk are not waste while the node still waits to use or discard them.
        directory.engine().track_live_bytes(Box::new(move || {
            let loaded = loaded.upgrade().map_or(0, |rows| rows.totals.stored_bytes);
            let archived = archive.upgrade().map_or(0, |archive| archive.bytes());
            table.bytes_with(STORED_OVERHEAD).max(loaded) as u64 + archived
        }));
        let (table, loaded) = (self.table.clone(), Arc::downgrade(&recovered));
        let node_file = self.node_file.get_or_init(|| directory.node_file()).clone();
        self.disk().before_each_write(Box::new(move |row_write| {
            if Archive::owns(row_write.table_key()) {
                return node_file.allow(Rows::WithLargeValues);
            }
            if row_write.is_internal() {
                node_file.allow(Rows::WithTransactions)?;
            }
            match loaded.upgrade() {
                Some(recovered) => recovered.displace(row_write.table_key(), &table),
                None => Ok(()),
            }
        }));
        self.recovered.store(Some(recovered));
        Ok(())
    }

    /// Returns the writer of the data directory. Without a data directory, it returns a writer that does nothing.
    pub fn disk(&self) -> &Disk {
        static NONE: LazyLock<Disk> = LazyLock::new(Disk::default);
        self.disk.get().unwrap_or(&NONE)
    }

    /// Returns the archive of large values, if the node has a data directory.
    pub fn archive(&self) -> Option<&Arc<Archive>> {
        self.archive.get()
    }

    /// Sets the limit on the size of a collection. Only the first call counts.
    pub fn limit_collections(&self, bytes: usize) {
        self.max_collection
            .get_or_init(|| bytes.min(MAX_COLLECTION));
    }

    /// Returns the limit on the size of a collection. A lowered limit for values applies to collections too.
    pub fn max_collection(&self) -> usize {
        match self.max_collection.get() {
            Some(bytes) => *bytes,
            None if self.limits.value == MAX_VALUE => DEFAULT_COLLECTION,
            None => self.limits.value.min(MAX_COLLECTION),
        }
    }

    /// Stores a committed entry, unless the table has a newer entry. Returns a receipt with which the caller
    /// can wait until the entry is on disk.
    pub fn keep(&self, key: Key<'_>, entry: Entry) -> Receipt {
        // The row is encoded first, because the table takes ownership of the entry.
        let is_durable = self.disk().is_durable();
        let row_write = is_durable.then(|| RowWrite::write(key, &entry, None));
        let is_kept = self.table.apply(key, entry);
        // A key that has moved here must reach the disk too, or a power failure would lose this replica of it.
        // Mutation: `is_kept` → `false` fails `has_moved_is_on`.
        let row_write = if is_kept { row_write } else { None };
        self.disk().append(row_write)
    }

    /// Makes the disk mirror the table again, after a write of `key` with this `version` has reached only the disk.
    /// Otherwise the row could outlive the key's deletion, and would come back after a restart.
    pub fn revert_row(&self, key: Key<'_>, version: i64) {
        let held = self.table.look_up(key).map(|held| held.entry);
        if held.as_ref().map_or(0, |entry| entry.version) >= version {
            return;
        }
        let mut row_writes = Vec::from_iter(held.map(|entry| RowWrite::write(key, &entry, None)));
        // The disk skips a removal unless the table lacks the key by then.
        row_writes.push(RowWrite::remove(key));
        self.disk().append(row_writes);
    }

    /// Returns this node's own committed entry of `key` if it is newer than `read`, and `read` otherwise.
    ///
    /// A node that returns to the cluster can bring an entry that the other replicas lack. Reads find that entry
    /// only after the rebalance has copied it. A deletion must remove the entry, or the value would appear
    /// afterwards. The returned entry must not be shown to a client.
    pub fn or_newer(&self, key: Key<'_>, read: Option<Entry>) -> Option<Entry> {
        let read_version = read.as_ref().map_or(0, |entry| entry.version);
        match self.table.look_up(key) {
            Some(own) if own.is_committed && own.entry.version > read_version => Some(own.entry),
            _ => read,
        }
    }

    /// Returns true if this node has neither a value of `key` nor a tombstone that would replace `version`.
    pub fn lacks(&self, key: Key<'_>, version: i64) -> bool {
        // The disk comes first, because its entries move to the table.
        if self
            .recovered
            .load()
            .as_ref()
            .is_some_and(|disk| disk.may_have(key, version))
        {
            return false;
        }
        self.table
            .read(key)
            .is_none_or(|entry| entry.is_tombstone() && entry.version < version)
    }

    /// Checks that this node has room for a write that another node has replicated to it.
    ///
    /// # Errors
    /// Fails if the entry exceeds a size limit or the memory limit, or if the disk is full.
    pub fn check_replicated_write(&self, key: Key<'_>, entry: &Entry) -> Result<(), StoreError> {
        // A replica whose memory is full still accepts a deletion for which the primary had room.
        let deletes = |intent: Intent<'_>| intent.new_value().is_none();
        let mut used = if entry.is_tombstone() || Intent::of(Some(entry)).is_some_and(deletes) {
            Usage::default()
        } else {
            self.table.usage()
        };
        self.check_room(&mut used, [(key, entry)])
    }

    /// Checks that this node has room for all these entries together. `used` is the memory that is already in
    /// use, and the function adds the memory that the entries need.
    ///
    /// # Errors
    /// Fails at the first entry that exceeds a size limit or the memory limit, or for which the disk is too full.
    pub fn check_room<'a>(
        &self,
        used: &mut Usage,
        entries: impl IntoIterator<Item = (Key<'a>, &'a Entry)>,
    ) -> Result<(), StoreError> {
        for (key, entry) in entries {
            // A transaction that has begun must be able to end, and one that deletes is how users free space.
            if is_record(key.bytes) {
                self.disk().check_room(Need::Deletion)?;
                continue;
            }
            if let Err(refusal) = self.check_room_for_value(used, key, entry) {
                // The release of an intent needs no more room than the intent has.
                if Intent::of(self.table.read(key).as_ref()).is_none() {
                    return Err(refusal);
                }
                self.disk().check_room(Need::Deletion)?;
            }
        }
        Ok(())
    }

    /// Works like [`check_room`](Storage::check_room) for one value, or else for a tombstone.
    fn check_room_for_value(
        &self,
        used: &mut Usage,
        key: Key<'_>,
        entry: &Entry,
    ) -> Result<(), StoreError> {
        let value = written_value(entry);
        let length = value.map_or(0, <[u8]>::len);
        self.disk()
            .check_room(value.map_or(Need::Deletion, |_| Need::Value))?;
        let stored_size = || self.table.read(key).map_or(0, |entry| entry.size());
        if let Some(Link { size, .. }) = value.and_then(Link::within) {
            self.limits.check_sizes(key.bytes.len(), 0)?;
            // Clients must be able to remove items, whatever the limits are, and even if that converts the value.
            if size <= stored_size() {
                return Ok(());
            }
            let max = self.max_collection();
            if size > max {
                let reason = format!(
                    "the collection has {size} bytes; at most {max} are accepted (see --max-value)"
                );
                return Err(RefusalKind::OverLimit.because(reason));
            }
        } else {
            self.limits.check_sizes(key.bytes.len(), length)?;
        }
        if let Some(container) = self.memory.container() {
            let written = length + entry.attachment().map_or(0, Attachment::patch_len);
            container.check_value(written, self.memory.counted(*used), stored_size)?;
        }
        // The check costs a lookup in the table, which is wasted if there is no memory limit.
        if self.memory.limit().is_some() {
            let (old, new) = (self.table.usage_of(key), Usage::of_value(key, value));
            if let Err(refusal) = self.memory.admit(used, old, new) {
                let stored = self.table.read(key);
                if !stored.is_some_and(|stored| is_delivery(&stored, entry)) {
                    return Err(refusal);
                }
                if !self.memory.admit_to_reserve(used, old, new) {
                    return Err(RefusalKind::OutOfSpace.because(format!(
                        "{}; a stream's consumer can instead acknowledge entries, or ask for a smaller COUNT",
                        refusal.reason()
                    )));
                }
            }
        }
        Ok(())
    }

    /// Fails if the memory is full and receipts have used up their allowance. The primaries accept every receipt, so
    /// the coordinators must stop adding them.
    pub fn check_room_for_receipt(&self) -> Result<(), StoreError> {
        if self.table.internal.counted_bytes() == 0 {
            return Ok(());
        }
        self.full_memory().map_or(Ok(()), Err)
    }

    /// Returns the refusal that writes receive if the memory is full, or else `None`.
    pub fn full_memory(&self) -> Option<StoreError> {
        self.memory.full(self.table.usage())
    }

    /// Returns true unless the reserve for deliveries is used up.
    pub fn has_reserve(&self) -> bool {
        self.memory.has_reserve_for(1, self.table.usage())
    }

    /// Returns true if this node is above its memory limit, but not for long.
    pub fn is_making_room(&self) -> bool {
        self.memory.is_making_room(self.table.usage())
    }

    /// Returns true if the disk has room for a page of keys that a rebalance has copied. Only the entries that
    /// are newer than this node's own entries need room.
    pub fn has_room_for(&self, page: &Page) -> bool {
        if self.disk().full().is_none() {
            return true;
        }
        let mut bytes = 0;
        for (key, entry) in &page.entries {
            if self.table.version(Key::new(key)) < Some(entry.version) {
                bytes += (key.len() + entry.size()) as u64;
            }
        }
        self.disk().check_room(Need::Page(bytes)).is_ok()
    }
}

/// Returns the value that an entry writes. An intent counts as its new value.
fn written_value(entry: &Entry) -> Option<&[u8]> {
    match Intent::of(Some(entry)) {
        Some(intent) => intent.new_value(),
        None => entry.value.as_deref(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::transactions::receipt_key;
    use crate::protocol::versions::Value;

    #[test]
    fn receipts_beyond_their_allowance_keep_to_the_memory_limit() {
        let storage = Storage::new(StoreLimits {
            memory: 1 << 20,
            ..StoreLimits::default()
        });
        let put = |number: i64, version, value: Option<Value>| {
            storage.keep(Key::new(&receipt_key(1, number)), Entry { version, value });
        };
        let mut count = 0;
        while count < 200_000 && storage.check_room_for_receipt().is_ok() {
            put(
                count,
                1 << 20,
                Some(Value::of(b"", b"").until(Some(60_000))),
            );
            count += 1;
        }
        assert!((70_000..90_000).contains(&count), "{count}");
        (0..count).for_each(|number| put(number, 2 << 20, None));
        assert_eq!(storage.table.usage().values, 0);
    }
}
