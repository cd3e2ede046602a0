//! `Storage`: what this node holds, in memory and on disk, and whether there is room for more.
//!
//! It knows no other node, and calls only `table` and `durable`. Of two entries of a key it keeps the one
//! with the larger version, in whatever order they come.

pub(super) mod key_locks;
pub mod pending_writes;

use std::sync::{Arc, LazyLock, OnceLock};

use arc_swap::ArcSwapOption;

use self::key_locks::KeyLocks;
use self::pending_writes::PendingWrites;
use crate::error::Error;
use crate::refusal::StoreError;
use crate::store::durable::committer::{Disk, PATIENCE, Receipt};
use crate::store::durable::directory::Directory;
use crate::store::durable::room::Need;
use crate::store::durable::row::Change;
use crate::store::limits::StoreLimits;
use crate::store::placement::Key;
use crate::store::table::{Page, Table};
use crate::store::versions::Entry;

/// Shared by threads. Each field has its own locks.
#[derive(Default)]
pub(crate) struct Storage {
    pub table: Arc<Table>,
    /// The keys that this node is writing as their primary.
    pub locks: KeyLocks,
    /// The copies in the table that may not be read yet.
    pub unfinished: PendingWrites,
    /// What was on disk when this process started. None when that is not needed any more.
    pub recovered: ArcSwapOption<Table>,
    pub limits: StoreLimits,
    /// Set before the node joins, if it has a directory.
    disk: OnceLock<Disk>,
}

impl Storage {
    pub fn new(limits: StoreLimits) -> Arc<Storage> {
        Arc::new(Storage {
            limits,
            ..Storage::default()
        })
    }

    /// Keeps the entries in this directory too, from which these were `recovered`.
    pub fn attach(&self, directory: &Directory, recovered: Table) -> Result<(), Error> {
        let (table, locks) = (self.table.clone(), self.locks.clone());
        let newest = move |key: Key<'_>| {
            // In this order: a write that ends meanwhile is in the table by then.
            let pending = locks.pending_version(key);
            pending.max(table.version(key).unwrap_or(0))
        };
        let (engine, sync) = (directory.engine().clone(), directory.sync());
        let disk = Disk::start(engine, directory.path(), sync, PATIENCE, Box::new(newest));
        if let Err(second) = self.disk.set(disk.map_err(Error::Io)?) {
            second.close();
            return Err(Error::Usage("a store has one data directory".into()));
        }
        self.recovered.store(Some(Arc::new(recovered)));
        Ok(())
    }

    /// The disk. It does nothing without a directory.
    pub fn disk(&self) -> &Disk {
        static NONE: LazyLock<Disk> = LazyLock::new(Disk::default);
        self.disk.get().unwrap_or(&NONE)
    }

    /// Keeps a finished entry, unless the table has a newer one. Returns its place in the order of
    /// what comes to disk.
    pub fn keep(&self, key: Key<'_>, entry: Entry) -> Receipt {
        if let Some(recovered) = &*self.recovered.load() {
            recovered.apply(key, entry.clone());
        }
        let is_durable = self.disk().is_durable();
        let change = is_durable.then(|| Change::write(key, &entry, None));
        let is_kept = self.table.apply(key, entry);
        self.disk().append(change.filter(|_| is_kept))
    }

    /// The entry that was `read`, or a newer finished one of the table: it has returned with this node, and
    /// reads find it only when it has moved. So it may be deleted, but not shown.
    pub fn or_newer(&self, key: Key<'_>, read: Option<Entry>) -> Option<Entry> {
        let version = read.as_ref().map_or(0, |entry| entry.version);
        let own = self.table.look_up(key);
        let newer = own.filter(|own| own.is_finished && own.entry.version > version);
        newer.map(|own| own.entry).or(read)
    }

    /// Checks that a copy fits the limits. That of a deletion has room if its primary has.
    ///
    /// # Errors
    /// Why it does not.
    pub fn check_copy(&self, key: Key<'_>, entry: &Entry) -> Result<(), StoreError> {
        let mut used = match entry.is_tombstone() {
            true => 0,
            false => self.table.bytes(),
        };
        self.check_room(&mut used, [(key, entry)])
    }

    /// Checks that all these entries together fit the limits when so many bytes are `used`, and
    /// adds theirs.
    ///
    /// # Errors
    /// Why one of them does not.
    pub fn check_room<'a>(
        &self,
        used: &mut usize,
        entries: impl IntoIterator<Item = (Key<'a>, &'a Entry)>,
    ) -> Result<(), StoreError> {
        for (key, entry) in entries {
            self.disk().check_room(match entry.is_tombstone() {
                true => Need::Deletion,
                false => Need::Value,
            })?;
            let growth = match self.limits.memory {
                usize::MAX => 0,
                _ => self.table.growth(key, entry),
            };
            self.limits
                .check_sizes(key.bytes.len(), entry.value_len())?;
            self.limits.check_memory(growth, *used)?;
            *used += growth;
        }
        Ok(())
    }

    /// Does the disk take what this node lacks of a page?
    pub fn has_room_for(&self, page: &Page) -> bool {
        if self.disk().full().is_none() {
            return true;
        }
        let entries = page.entries.iter();
        let new =
            entries.filter(|(key, entry)| self.table.version(Key::new(key)) < Some(entry.version));
        let bytes = new.map(|(key, entry)| (key.len() + entry.value_len()) as u64);
        self.disk().check_room(Need::Page(bytes.sum())).is_ok()
    }
}
