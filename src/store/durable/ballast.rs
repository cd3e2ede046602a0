//! `Ballast`: disk space that a node holds in reserve, and releases when another process fills the disk.
//!
//! The released space lets already accepted writes reach the disk, and keeps deletions working. The ballast
//! file is unlinked, so it disappears when the process exits.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::sys::free_bytes;

/// The size of the ballast file, in bytes.
const SIZE: u64 = 8 << 20;

/// Space that is held in reserve on the database's file system.
#[derive(Default)]
pub(super) enum Ballast {
    #[default]
    Released,
    Held {
        _file: File,
    },
    /// The file system cannot preallocate space.
    Unavailable,
}

impl Ballast {
    /// Allocates the ballast if there is plenty of space, and releases it if the disk is almost full. Returns
    /// the number of free bytes, counting the ballast as free.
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
