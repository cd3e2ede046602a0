//! `Ballast`: disk space that a node holds in reserve, and releases when another process fills the disk.
//!
//! The released space lets already accepted writes reach the disk, and keeps deletions working. The ballast
//! file is unlinked, so it disappears when the process exits.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::sys::{free_bytes, is_out_of_space};

/// The size of the ballast file, in bytes.
const SIZE: u64 = 8 << 20;

/// Space that is held in reserve on the database's file system.
#[derive(Default)]
pub(crate) enum Ballast {
    #[default]
    Released,
    Held {
        _file: File,
    },
    /// The file system cannot preallocate space.
    Unavailable,
    /// The file system reports plenty of space but had none for the ballast, so a quota must be exceeded.
    Denied,
}

impl Ballast {
    /// Allocates the ballast if there is plenty of space, and releases it if the disk is almost full. Returns
    /// the number of free bytes, counting the ballast as free. `name` is the path that the ballast has for a moment.
    pub fn adjust(&mut self, directory: &Path, name: &Path) -> u64 {
        let free = free_bytes(directory);
        match self {
            Ballast::Held { .. } => {
                if free < SIZE {
                    *self = Ballast::Released;
                }
                return free.saturating_add(SIZE);
            }
            Ballast::Released if free > 4 * SIZE => {
                let file = unnamed_file(name);
                *self = match file.and_then(|file| allocate(&file, 0, SIZE).map(|()| file)) {
                    Ok(_file) => Ballast::Held { _file },
                    Err(e) if is_out_of_space(&e) => Ballast::Denied,
                    Err(_) => Ballast::Unavailable,
                };
            }
            _ => (),
        }
        free
    }
}

/// Creates a file that disappears when it is closed.
pub(super) fn unnamed_file(path: &Path) -> io::Result<File> {
    let file = File::create(path)?;
    fs::remove_file(path)?;
    Ok(file)
}

/// Allocates disk space for `bytes` bytes of `file`, beginning at the offset `start`.
#[cfg(target_os = "linux")]
pub(super) fn allocate(file: &File, start: u64, bytes: u64) -> io::Result<()> {
    let offset = |number: u64| number.try_into().map_err(io::Error::other);
    Ok(nix::fcntl::posix_fallocate(
        file,
        offset(start)?,
        offset(bytes)?,
    )?)
}

/// Allocates disk space for `bytes` bytes of `file`, beginning at the offset `start`, by writing to it.
#[cfg(not(target_os = "linux"))]
pub(super) fn allocate(mut file: &File, start: u64, bytes: u64) -> io::Result<()> {
    io::Seek::seek(&mut file, io::SeekFrom::Start(start))?;
    io::copy(&mut io::Read::take(io::repeat(1), bytes), &mut file).map(drop)
}
