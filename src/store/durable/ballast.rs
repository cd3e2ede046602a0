//! `Ballast`: room that a node holds, and gives back when another program has taken all the rest.
//!
//! Writes that were accepted just before then still reach the disk, and deletions go on. The file has
//! no name, so it ends with the process.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::sys::free_bytes;

/// The bytes that are held.
const SIZE: u64 = 8 << 20;

/// Room on the file system of a database.
#[derive(Default)]
pub(super) enum Ballast {
    #[default]
    Released,
    Held {
        _file: File,
    },
    /// The file system cannot allocate room in advance.
    Unavailable,
}

impl Ballast {
    /// Takes the room if there is plenty, or gives it back if there is no other. Returns the free
    /// bytes, with those that it holds.
    pub fn adjust(&mut self, database: &Path) -> u64 {
        let free = free_bytes(database);
        match self {
            Ballast::Held { .. } => {
                if free < SIZE {
                    *self = Ballast::Released;
                }
                return free.saturating_add(SIZE);
            }
            Ballast::Released if free > 4 * SIZE => {
                let file = allocate(&database.with_extension("ballast"));
                *self = file.map_or(Ballast::Unavailable, |_file| Ballast::Held { _file });
            }
            _ => (),
        }
        free
    }
}

fn allocate(path: &Path) -> io::Result<File> {
    let file = File::create(path)?;
    fs::remove_file(path)?;
    #[cfg(target_os = "linux")]
    nix::fcntl::posix_fallocate(&file, 0, SIZE as _)?;
    #[cfg(not(target_os = "linux"))]
    io::copy(&mut io::Read::take(io::repeat(1), SIZE), &mut &file)?;
    Ok(file)
}
