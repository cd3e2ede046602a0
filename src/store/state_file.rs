//! `StateFile`: a small file in a data directory that holds one Thrift struct, and is always replaced as a whole.
//!
//! The file consists of one byte for the format version, the struct in the binary protocol, and an MD5 checksum of
//! both. Adding a field that older readers can skip does not need a new format version.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use md5::{Digest, Md5};
use thrift::protocol::{TBinaryInputProtocol, TBinaryOutputProtocol, TSerializable};

use crate::base::error::Error;
use crate::sys::{is_out_of_space, sync_all, sync_directory};

pub(crate) struct StateFile {
    pub name: &'static str,
    pub format: u8,
    /// What to do if the file is damaged.
    pub remedy: &'static str,
}

impl StateFile {
    /// Reads the file in `directory` and converts its struct. Returns None if there is no such file.
    ///
    /// # Errors
    /// Returns [`Error::Data`] if the file is damaged, has a newer format, or cannot be read.
    pub fn read<W: TSerializable, T>(
        &self,
        directory: &Path,
        convert: impl FnOnce(W) -> Result<T, String>,
    ) -> Result<Option<T>, Error> {
        self.read_body(directory, |body| {
            convert(W::read_from_in_protocol(&mut TBinaryInputProtocol::new(body, true)).ok()?).ok()
        })
    }

    /// Works like [`read`](StateFile::read) for a file in any encoding. `parse` returns None if it is malformed.
    pub fn read_body<T>(
        &self,
        directory: &Path,
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let path = directory.join(self.name);
        let failed = |why: String| Error::Data(format!("{} {why}", path.display()));
        let damaged = || failed(format!("is damaged; {}", self.remedy));
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(failed(format!("cannot be read: {e}"))),
        };
        let (content, checksum) = bytes.split_last_chunk::<16>().ok_or_else(damaged)?;
        // The checksum is verified first, so that a damaged first byte is not mistaken for a newer format.
        if Md5::digest(content)[..] != checksum[..] {
            return Err(damaged());
        }
        let (format, body) = content.split_first().ok_or_else(damaged)?;
        if *format > self.format {
            return Err(failed(format!(
                "has format {format}, but this version only reads formats up to {}; use a newer version",
                self.format
            )));
        }
        parse(body).map(Some).ok_or_else(damaged)
    }

    /// Replaces the file durably, which blocks for two syncs. If the disk is full, it calls `make_room` and tries
    /// once more.
    pub fn write(
        &self,
        directory: &Path,
        state: &impl TSerializable,
        make_room: impl Fn(),
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        let mut output = TBinaryOutputProtocol::new(&mut bytes, true);
        state
            .write_to_out_protocol(&mut output)
            .map_err(io::Error::other)?;
        self.write_body(directory, &bytes, make_room)
    }

    /// Works like [`write`](StateFile::write) for a file in any encoding.
    pub fn write_body(
        &self,
        directory: &Path,
        body: &[u8],
        make_room: impl Fn(),
    ) -> io::Result<()> {
        let mut bytes = [&[self.format], body].concat();
        bytes.extend(Md5::digest(&bytes));
        // The new file is written and synced under another name, and then renamed. After a power failure
        // the directory therefore has either the complete old state or the complete new one.
        let new = directory.join(self.name).with_extension("new");
        let create = || {
            let mut file = File::create(&new)?;
            file.write_all(&bytes)?;
            // Mutation: `sync_all(&file)` → `Ok::<(), io::Error>(())` fails `from_most_of_its_disks`.
            sync_all(&file)
        };
        match create() {
            Err(e) if is_out_of_space(&e) => {
                make_room();
                create()?;
            }
            created => created?,
        }
        fs::rename(&new, directory.join(self.name))?;
        // Until the directory is synced, a power failure could undo the rename.
        sync_directory(directory)
    }
}
