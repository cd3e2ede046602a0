//! `PromiseFile`: keeps a node's consensus state in the file `promises` in its data directory.
//!
//! The file consists of one byte for the format version, the Thrift struct `Promises` in the binary protocol,
//! and an MD5 checksum of both. It is always replaced as a whole. Adding a field that older readers can skip
//! does not need a new format version. Versions without consensus ignore the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use log::warn;
use md5::{Digest, Md5};
use thrift::protocol::{TBinaryInputProtocol, TBinaryOutputProtocol, TSerializable};

use super::configuration::Voter;
use super::state::Promises;
use super::wire::{from_promises, to_promises};
use crate::base::error::Error;
use crate::diststore as wire;
use crate::protocol::placement::ProcessId;
use crate::sys::{is_out_of_space, sync_all, sync_directory};

const FORMAT: u8 = 1;
const NAME: &str = "promises";
const NEW_NAME: &str = "promises.new";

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
        let path = directory.join(NAME);
        let saved = match fs::read(&path) {
            Ok(bytes) => decode(&bytes).map(Some),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(format!("cannot be read: {e}")),
        };
        let saved = saved.map_err(|why| Error::Data(format!("{} {why}", path.display())))?;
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
                self.directory.join(NAME).display()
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

    /// Ignores the saved promises, so that the node votes under a new id.
    pub(crate) fn forget(&mut self) {
        self.saved = None;
    }

    /// Makes `promises` durable, which blocks for two syncs. Does nothing if they are already saved.
    pub(super) fn save(&mut self, promises: Promises, network: &str) -> Result<(), Error> {
        if self.promises(network) != Some(&promises) {
            let written = self.write(&to_promises(&promises, network.into()));
            let path = self.directory.display();
            written.map_err(|e| {
                Error::Data(format!("cannot save the consensus state in {path}: {e}"))
            })?;
            self.saved = Some((promises, network.into()));
        }
        Ok(())
    }

    fn write(&self, promises: &wire::Promises) -> io::Result<()> {
        let mut bytes = vec![FORMAT];
        let mut output = TBinaryOutputProtocol::new(&mut bytes, true);
        promises
            .write_to_out_protocol(&mut output)
            .map_err(io::Error::other)?;
        bytes.extend(Md5::digest(&bytes));
        // The new file is written and synced under another name, and then renamed. After a power failure
        // the directory therefore has either the complete old promises or the complete new ones.
        let new = self.directory.join(NEW_NAME);
        let create = || {
            let mut file = File::create(&new)?;
            file.write_all(&bytes)?;
            sync_all(&file)
        };
        match create() {
            Err(e) if is_out_of_space(&e) => {
                (self.make_room)();
                create()?;
            }
            created => created?,
        }
        fs::rename(&new, self.directory.join(NAME))?;
        // Until the directory is synced, a power failure could undo the rename.
        sync_directory(&self.directory)
    }
}

/// Decodes the contents of a promise file into the promises and the name of their cluster. An error is text
/// such as "is damaged", which the caller puts after the file's path.
fn decode(bytes: &[u8]) -> Result<(Promises, String), String> {
    let damaged = || "is damaged; delete this file to let the node join as a new member".to_owned();
    let (content, checksum) = bytes.split_last_chunk::<16>().ok_or_else(damaged)?;
    // The checksum is verified first, so that a damaged first byte is not mistaken for a newer format.
    if Md5::digest(content)[..] != checksum[..] {
        return Err(damaged());
    }
    let (format, body) = content.split_first().ok_or_else(damaged)?;
    if *format > FORMAT {
        return Err(format!(
            "has format {format}, but this version only reads formats up to {FORMAT}; use a newer version"
        ));
    }
    let read = wire::Promises::read_from_in_protocol(&mut TBinaryInputProtocol::new(body, true));
    from_promises(read.map_err(|_| damaged())?).map_err(|_| damaged())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn promises_are_saved_if_room_can_be_made_on_a_full_disk() {
        let directory = tempfile::tempdir().unwrap();
        let new = directory.path().join(NEW_NAME);
        std::os::unix::fs::symlink("/dev/full", &new).unwrap();
        let mut file = PromiseFile::open(directory.path()).unwrap();
        assert!(file.save(Promises::default(), "network").is_err());
        file.on_full_disk(move || fs::remove_file(&new).unwrap());
        file.save(Promises::default(), "network").unwrap();
        let read = PromiseFile::open(directory.path()).unwrap();
        assert!(read.promises("network").is_some());
    }
}
