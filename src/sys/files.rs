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
    match statvfs(path) {
        // A file system without a fixed size, such as ramfs, reports that it has no blocks at all.
        Ok(disk) if disk.blocks() > 0 => bytes_of(disk.blocks_available(), disk.fragment_size()),
        _ => u64::MAX,
    }
}

/// Returns the size of `count` blocks. Each argument has 32 or 64 bits, depending on the system.
fn bytes_of(count: impl Into<u64>, block_size: impl Into<u64>) -> u64 {
    count.into().saturating_mul(block_size.into())
}

/// Returns true if an operation failed because the file system is full or a quota is exceeded.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_that_reports_no_blocks_is_not_full() {
        assert_eq!(statvfs("/proc").unwrap().blocks(), 0);
        assert_eq!(free_bytes(Path::new("/proc")), u64::MAX);
    }
}
