//! Keeps this node's [lineage](crate::store::lineage) in the [`StateFile`] `lineage` of its data directory.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use super::view::View;
use crate::base::error::Error;
use crate::diststore as wire;
use crate::store::lineage::Lineage;
use crate::store::state_file::StateFile;

const FILE: StateFile = StateFile {
    name: "lineage",
    format: 1,
    remedy: "if other nodes serve all keys, move the data directory aside, and otherwise delete only this file",
};

impl View {
    /// Reads the lineage in `directory`, and saves all later ones there.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be used.
    pub fn open_lineage(&self, directory: &Path) -> Result<Lineage, Error> {
        let found = FILE.read::<wire::Lineage, _>(directory, Lineage::try_from)?;
        *self.lineage_directory.lock() = Some(directory.to_owned());
        Ok(found.unwrap_or_default())
    }

    /// Makes the lineage durable, which blocks for two syncs if it has changed. Returns false if that fails, in
    /// which case the store shuts down.
    pub fn save_lineage(&self) -> bool {
        self.save_lineage_unless(|| false)
    }

    /// Makes sure that the saved lineage has a write with this version. Returns false if it cannot be saved.
    pub fn record_write(&self, version: i64) -> bool {
        let is_recorded = || self.routing().has_recorded(version, false);
        if is_recorded() {
            return true;
        }
        self.rebalance().record_write(version);
        self.save_lineage_unless(is_recorded)
    }

    /// Returns true if a save in `directory` has succeeded, and otherwise shuts the store down.
    pub fn check_saved(&self, directory: &Path, result: Result<(), impl Display>) -> bool {
        if let Err(e) = &result {
            let path = directory.display();
            self.fail(Error::Data(format!(
                "cannot save the node's state in {path}: {e}"
            )));
        }
        result.is_ok()
    }

    fn save_lineage_unless(&self, is_done: impl Fn() -> bool) -> bool {
        let directory = self.lineage_directory.lock();
        let Some(directory) = &*directory else {
            return true;
        };
        let rebalance = self.rebalance();
        let (lineage, saved) = (
            rebalance.record.lineage.clone(),
            rebalance.record.durable().clone(),
        );
        drop(rebalance);
        // The thread that had the lock before may have saved enough.
        if Arc::ptr_eq(&lineage, &saved) || is_done() {
            return true;
        }
        // The keys of a new base go first. A witness that lacked them after a power cut would call them deleted.
        if lineage.base != saved.base && !self.storage.disk().sync() {
            return false;
        }
        // A sync makes the storage engine release the space that it holds in reserve for a full disk.
        let make_room = || _ = self.storage.disk().sync();
        let written = FILE.write(directory, &wire::Lineage::from(&*lineage), make_room);
        if !self.check_saved(directory, written) {
            return false;
        }
        self.rebalance().on_lineage_saved(lineage);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_format_1_opens_with_its_writes_and_its_gap() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::copy(
            "tests/data/released/da2bb0f8.lineage",
            directory.path().join(FILE.name),
        )
        .unwrap();
        let found = FILE.read::<wire::Lineage, _>(directory.path(), Lineage::try_from);
        let lineage = found.unwrap().unwrap();
        assert_eq!(lineage.base_term().unwrap().number, 3);
        let written = Vec::from_iter(lineage.terms.values().map(|term| term.writes.is_some()));
        assert_eq!(written, [false, true, false]);
        let awaited = lineage.gaps[0].awaited.first().unwrap();
        assert_eq!(awaited.location.to_string(), "127.0.0.1:19901");
        assert!(lineage.absentees.silent.contains_key(awaited));
    }
}
