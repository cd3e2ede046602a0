//! The file operations whose results depend on the disk: syncing, and measuring free space.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::sys::statvfs::statvfs;

/// Makes the contents and metadata of a file durable.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.sync(file);
    }
    file.sync_all()
}

/// Makes the contents of a file durable.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.sync(file);
    }
    file.sync_data()
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    sync_all(&File::open(path)?)
}

/// Returns the free bytes on the file system of `path`. If that cannot be determined, the space is unlimited.
pub(crate) fn free_bytes(path: &Path) -> u64 {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.free_bytes();
    }
    statvfs(path).map_or(u64::MAX, |disk| {
        disk.blocks_available() * disk.fragment_size()
    })
}
