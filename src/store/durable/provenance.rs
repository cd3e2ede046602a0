//! `Provenance`: records which node a data directory belongs to, and recognizes a copy of the directory.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::location::Location;

/// The node that last saved its state in a directory, and where the node and the directory were then.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Provenance {
    /// The node's id, which stays the same across restarts and moves.
    pub node: u64,
    /// The address that the node advertised.
    pub address: Location,
    path: PathBuf,
    fingerprint: u64,
}

/// How a directory relates to the directory in which its state was saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It is the same directory, although it may have been renamed or mounted on another host. A snapshot
    /// of a whole disk or file system looks the same.
    Original,
    /// Its files were copied, and the original is not at its former path on this host.
    Copy,
    /// Its files were copied, and the original is still at its former path on this host.
    CopyBesideOriginal,
    /// The operator has assigned the directory to another cluster.
    OtherCluster,
}

impl Provenance {
    /// Returns the provenance of the directory at `path`, whose node has the id `node` and runs at `address`.
    pub fn new(node: u64, address: Location, path: &Path) -> Provenance {
        Provenance {
            node,
            address,
            path: fs::canonicalize(path).unwrap_or_else(|_| path.to_owned()),
            fingerprint: fingerprint(path).unwrap_or(0),
        }
    }

    /// Returns the origin of the directory at `path`, in which this provenance was found.
    pub fn origin_of(&self, path: &Path) -> Origin {
        let is_original = |path| fingerprint(path) == Some(self.fingerprint);
        if is_original(path) {
            Origin::Original
        } else if is_original(&self.path) {
            Origin::CopyBesideOriginal
        } else {
            Origin::Copy
        }
    }

    pub fn to_json(&self) -> Value {
        json!({
            "node": format!("{:016x}", self.node),
            "address": self.address.name(),
            "path": self.path.to_string_lossy(),
            "fingerprint": format!("{:016x}", self.fingerprint),
        })
    }

    pub fn from_json(value: &Value) -> Option<Provenance> {
        let number = |field: &str| u64::from_str_radix(value[field].as_str()?, 16).ok();
        Some(Provenance {
            node: number("node")?,
            address: value["address"].as_str()?.parse().ok()?,
            path: value["path"].as_str()?.into(),
            fingerprint: number("fingerprint")?,
        })
    }
}

/// Returns the origin of a directory that has no provenance, because an earlier release wrote it. `used_at` is
/// the time that its `lock` file records, in milliseconds since 1970 on this host's clock.
pub(super) fn origin_without_provenance(lock: &File, used_at: Option<i64>) -> Origin {
    let created = lock.metadata().and_then(|file| file.created()).ok();
    let created = created.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    match (created, used_at) {
        // Only a copy of a file can be younger than its contents.
        (Some(created), Some(used_at)) if created.as_millis() as i64 > used_at => Origin::Copy,
        _ => Origin::Original,
    }
}

/// Returns a digest of the inode number and the creation time of a directory. No command that copies files
/// can preserve them. The device number is left out, because it may change with every mount.
fn fingerprint(path: &Path) -> Option<u64> {
    let directory = fs::metadata(path).ok()?;
    let created = directory.created().unwrap_or(UNIX_EPOCH);
    let created = created.duration_since(UNIX_EPOCH).unwrap_or_default();
    let text = format!("{} {}", directory.ino(), created.as_nanos());
    Some(xxh3_64(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_directory_is_the_original_and_any_other_directory_is_a_copy() {
        let parent = tempfile::tempdir().unwrap();
        let [data, copy, renamed] = ["data", "copy", "renamed"].map(|it| parent.path().join(it));
        fs::create_dir(&data).unwrap();
        fs::create_dir(&copy).unwrap();
        let saved = Provenance::new(u64::MAX, "::1:9900".parse().unwrap(), &data);
        let provenance = Provenance::from_json(&saved.to_json()).unwrap();
        assert_eq!(provenance, saved);
        assert_eq!(provenance.origin_of(&data), Origin::Original);
        assert_eq!(provenance.origin_of(&copy), Origin::CopyBesideOriginal);
        fs::rename(&data, &renamed).unwrap();
        assert_eq!(provenance.origin_of(&renamed), Origin::Original);
        fs::rename(&copy, &data).unwrap();
        assert_eq!(provenance.origin_of(&data), Origin::Copy);
    }

    #[test]
    fn a_lock_file_that_is_younger_than_its_contents_is_a_copy() {
        let lock = tempfile::tempfile().unwrap();
        if lock.metadata().unwrap().created().is_ok() {
            assert_eq!(origin_without_provenance(&lock, Some(1)), Origin::Copy);
        }
        for used_at in [None, Some(i64::MAX)] {
            assert_eq!(origin_without_provenance(&lock, used_at), Origin::Original);
        }
    }
}
