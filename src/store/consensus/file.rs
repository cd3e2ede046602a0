//! `PromiseFile`: the file `promises` in a data directory, which older programs ignore.
//!
//! It has one byte for its format, the struct `Promises` of the interface in Thrift's binary protocol, and
//! the md5 of both. It is replaced as a whole. A field that older readers may skip needs no new format.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use md5::{Digest, Md5};
use thrift::protocol::{TBinaryInputProtocol, TBinaryOutputProtocol, TSerializable};

use super::state::Promises;
use super::wire::{from_promises, to_promises};
use crate::diststore as wire;
use crate::error::Error;
use crate::sys::{sync_all, sync_directory};

const FORMAT: u8 = 1;
const NAME: &str = "promises";
const NEW_NAME: &str = "promises.new";

/// The file of a directory that this process has locked.
pub struct PromiseFile {
    directory: PathBuf,
    /// What it holds, and for which network.
    saved: Option<(Promises, String)>,
    /// Called when the disk has no room for it. May block.
    make_room: Box<dyn Fn() + Send + Sync>,
}

impl PromiseFile {
    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// [`Error::Data`]: it is damaged, of a newer format, or cannot be read.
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

    /// If the disk is full, it calls this and tries once more.
    pub(crate) fn on_full_disk(&mut self, make_room: impl Fn() + Send + Sync + 'static) {
        self.make_room = Box::new(make_room);
    }

    /// What was promised in that network.
    pub(super) fn promises(&self, network: &str) -> Option<&Promises> {
        let (promises, given_in) = self.saved.as_ref()?;
        (given_in == network).then_some(promises)
    }

    /// Makes these promises durable, unless they are. Blocks for two syncs.
    pub(super) fn save(&mut self, promises: Promises, network: &str) -> Result<(), Error> {
        if self.promises(network) != Some(&promises) {
            let written = self.write(&to_promises(&promises, network.into()));
            let path = self.directory.display();
            written.map_err(|e| Error::Data(format!("cannot write to {path}: {e}")))?;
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
        let new = self.directory.join(NEW_NAME);
        let create = || {
            let mut file = File::create(&new)?;
            file.write_all(&bytes)?;
            sync_all(&file)
        };
        match create() {
            Err(e) if e.kind() == io::ErrorKind::StorageFull => {
                (self.make_room)();
                create()?;
            }
            created => created?,
        }
        fs::rename(&new, self.directory.join(NAME))?;
        sync_directory(&self.directory)
    }
}

fn decode(bytes: &[u8]) -> Result<(Promises, String), String> {
    let damaged = || "is damaged".to_owned();
    let (content, checksum) = bytes.split_last_chunk::<16>().ok_or_else(damaged)?;
    let is_whole = Md5::digest(content)[..] == checksum[..];
    let (format, body) = content
        .split_first()
        .filter(|_| is_whole)
        .ok_or_else(damaged)?;
    if *format > FORMAT {
        return Err(format!(
            "has format {format}; this version reads formats up to {FORMAT}: use a newer one"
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
