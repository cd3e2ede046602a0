//! `PromiseFile`: keeps a node's consensus state in the file `promises` in its data directory.
//!
//! It is a [`StateFile`] with the Thrift struct `Promises`. Versions without consensus ignore the file.

use std::path::{Path, PathBuf};

use log::warn;

use super::configuration::{Configuration, Voter};
use super::state::Promises;
use super::wire::{from_promises, to_promises};
use crate::base::error::Error;
use crate::protocol::placement::ProcessId;
use crate::store::state_file::StateFile;

const FILE: StateFile = StateFile {
    name: "promises",
    format: 1,
    remedy: "delete this file to let the node join as a new member",
};

/// The promise file in a data directory. This process must hold the lock on the directory.
pub struct PromiseFile {
    directory: PathBuf,
    /// The promises that are in the file, and the name of the cluster in which they were made.
    saved: Option<(Promises, String)>,
    /// Called to free space when the disk is too full for the file. It may block.
    make_room: Box<dyn Fn() + Send + Sync>,
}

impl PromiseFile {
    /// Reads the promise file in `directory`. A missing file means that nothing has been promised.
    ///
    /// # Errors
    /// Returns [`Error::Data`] if the file is damaged, has a newer format, or cannot be read.
    pub fn open(directory: &Path) -> Result<PromiseFile, Error> {
        let saved = FILE.read(directory, from_promises)?;
        Ok(PromiseFile {
            directory: directory.to_owned(),
            saved,
            make_room: Box::new(|| ()),
        })
    }

    /// Sets a function that frees disk space. If a save finds the disk full, it calls the function and tries
    /// once more.
    pub(crate) fn on_full_disk(&mut self, make_room: impl Fn() + Send + Sync + 'static) {
        self.make_room = Box::new(make_room);
    }

    /// Ignores the saved promises if a release without consensus has used the data directory since the promises
    /// were made. `processes` are the earlier processes of this node that stored their keys in the directory.
    ///
    /// The members in such promises may have been replaced long ago. The node would wait for them forever,
    /// and could make other nodes adopt its outdated configuration.
    pub(crate) fn ignore_if_outdated(&mut self, processes: &[ProcessId]) {
        let Some((promises, _)) = &self.saved else {
            return;
        };
        // A process that takes part in consensus saves its generation in this file before it holds any keys. So a
        // process with a later generation did not take part. A dormant configuration is kept anyway, because it
        // names no members and preserves the number of the era.
        let is_later = |process: &ProcessId| process.generation > promises.generation;
        if !promises.configuration.is_dormant() && processes.iter().any(is_later) {
            warn!(
                "ignoring {}, because an older release has used this data directory since the file was \
                 written; this node joins as a new member",
                self.directory.join(FILE.name).display()
            );
            self.saved = None;
        }
    }

    /// Returns the saved promises, if they were made in the cluster named `network`.
    pub(super) fn promises(&self, network: &str) -> Option<&Promises> {
        let (promises, made_in) = self.saved.as_ref()?;
        (made_in == network).then_some(promises)
    }

    /// Returns the id under which the node has voted in the cluster named `network`, if it has.
    pub(crate) fn voter(&self, network: &str) -> Option<Voter> {
        Some(self.promises(network)?.voter)
    }

    /// Returns the name of the cluster in which the promises were made, and its last known configuration.
    pub(crate) fn cluster(&self) -> Option<(&str, &Configuration)> {
        let (promises, network) = self.saved.as_ref()?;
        Some((network, &promises.configuration))
    }

    pub(crate) fn has_cluster_size(&self) -> bool {
        self.saved
            .as_ref()
            .is_some_and(|(it, _)| it.configuration.cluster_size > 0)
    }

    /// Ignores the saved promises, so that the node votes under a new id.
    pub(crate) fn forget(&mut self) {
        self.saved = None;
    }

    /// Saves the promises under the cluster name `network`.
    pub(crate) fn move_to(&mut self, network: &str) -> Result<(), Error> {
        self.saved
            .clone()
            .map_or(Ok(()), |(promises, _)| self.save(promises, network))
    }

    /// Makes `promises` durable, which blocks for two syncs. Does nothing if they are already saved.
    pub(super) fn save(&mut self, promises: Promises, network: &str) -> Result<(), Error> {
        if self.promises(network) != Some(&promises) {
            let written = FILE.write(
                &self.directory,
                &to_promises(&promises, network.into()),
                &self.make_room,
            );
            let path = self.directory.display();
            written.map_err(|e| {
                Error::Data(format!("cannot save the consensus state in {path}: {e}"))
            })?;
            self.saved = Some((promises, network.into()));
        }
        Ok(())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn promises_are_saved_if_room_can_be_made_on_a_full_disk() {
        let directory = tempfile::tempdir().unwrap();
        let new = directory.path().join("promises.new");
        std::os::unix::fs::symlink("/dev/full", &new).unwrap();
        let mut file = PromiseFile::open(directory.path()).unwrap();
        assert!(file.save(Promises::default(), "network").is_err());
        file.on_full_disk(move || std::fs::remove_file(&new).unwrap());
        file.save(Promises::default(), "network").unwrap();
        let read = PromiseFile::open(directory.path()).unwrap();
        assert!(read.promises("network").is_some());
    }
}
