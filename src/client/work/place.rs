//! `Place`: identifies the directories of a task's files, so that machines notice when they share them.
//!
//! A directory is used rather than the file, because it stays when a program replaces the file.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use xxhash_rust::xxh3::Xxh3Default;

use crate::sys::host_name;

/// Identifies the running kernel. Without Linux's `/proc`, the host name has to do.
static BOOT: LazyLock<String> = LazyLock::new(|| {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_else(|_| host_name())
});

static EXPORTS: LazyLock<HashMap<u64, String>> = LazyLock::new(|| {
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    String::from_utf8_lossy(&mounts)
        .lines()
        .filter_map(export)
        .collect()
});

pub(super) struct Place {
    /// Equal on all machines that share the directories, but also on clones of one disk. It is a reason to wait.
    pub likely: u64,
    /// Equal only if the directories are on the same export of a file server, or on the same device under the same
    /// kernel. It is a reason to replace another machine's result.
    pub exact: u64,
}

impl Place {
    pub fn of(files: &[(&Path, Metadata)]) -> Place {
        let (mut directories, mut devices) = (Xxh3Default::new(), Vec::new());
        for (path, file) in files {
            // A mount may put a local file into a shared directory.
            devices.push(file.dev());
            if let Ok(directory) = path
                .canonicalize()
                .and_then(|path| path.with_file_name("").metadata())
            {
                // The top directories of different disks have the same inode.
                let created = directory.created().unwrap_or(UNIX_EPOCH);
                let age = created.duration_since(UNIX_EPOCH).unwrap_or_default();
                directories.update(&directory.ino().to_le_bytes());
                directories.update(&age.as_nanos().to_le_bytes());
                devices.push(directory.dev());
            }
        }
        let likely = directories.digest();
        for device in devices {
            match EXPORTS.get(&device) {
                Some(export) => directories.update(export.as_bytes()),
                None => directories.update(format!("{}{device}", *BOOT).as_bytes()),
            }
        }
        Place {
            likely,
            exact: directories.digest(),
        }
    }
}

/// Returns the device and the source in a line of `mountinfo`, if the source is `SERVER:PATH` or `//SERVER/SHARE`.
fn export(mount: &str) -> Option<(u64, String)> {
    let words = Vec::from_iter(mount.split(' '));
    let [_, _, device, .., source, _] = words[..] else {
        return None;
    };
    let (major, minor) = device.split_once(':')?;
    let device = nix::libc::makedev(major.parse().ok()?, minor.parse().ok()?) as u64;
    let is_export = source.starts_with("//") || !source.starts_with('/') && source.contains(":/");
    // A tunnel may lead to any server.
    let server = source.trim_start_matches('/');
    let is_tunnel = ["localhost", "127.", "[::1]"]
        .iter()
        .any(|own| server.starts_with(own));
    (is_export && !is_tunnel).then(|| (device, source.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_file_servers_have_exports() {
        for (source, is_export) in [
            ("nfs4 files:/data", true),
            ("lustre 10.0.0.1@tcp:/scratch", true),
            ("cifs //files/data", true),
            ("nfs4 127.0.0.1:/", false),
            ("ext4 /dev/sda1", false),
            ("xfs /dev/disk/by-path/pci-0000:00:/1", false),
            ("zfs tank/data", false),
            ("overlay overlay", false),
        ] {
            let found = export(&format!("36 35 0:53 / /mnt rw shared:1 - {source} rw"));
            let expected = (53, source.split_once(' ').unwrap().1.to_string());
            assert_eq!(found, is_export.then_some(expected));
        }
    }
}
