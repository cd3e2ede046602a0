//! Saves the keys of a node that fails without a data directory, because it may have their only copies.

use std::env;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{self, Path, PathBuf};

use jiff::Timestamp;
use log::{error, warn};

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::client::bulk::dump::{DumpFormat, Source, dump_as};
use crate::client::bulk::progress::Progress;
use crate::diststore::{KeyRange, ScannedKeys};
use crate::protocol::stripes::Cursor;
use crate::protocol::types::unix_millis;
use crate::sys::{sync_all, sync_directory};

/// The most files that nodes with the same port can save to one directory within a second.
const MAX_NAMESAKES: usize = 100;

/// Returns a page of the node's pairs.
type Pages<'a> = &'a (dyn Fn(&Cursor, &KeyRange) -> Result<ScannedKeys, Error> + Sync);

/// Saves the keys that would end with the process of the node at `location`. Returns its `failure`, extended by the
/// name of the file or by the reason why there is none.
pub(super) fn save_keys(pages: Pages<'_>, location: &Location, failure: Error) -> Error {
    let outcome = save_anywhere(pages, location);
    match failure {
        Error::Data(text) => Error::Data(format!("{text}; {outcome}")),
        // The kind of the error decides the exit status, so it must stay.
        other => {
            error!("{outcome}");
            other
        }
    }
}

/// Saves the keys in the first directory that takes them, and describes the outcome.
fn save_anywhere(pages: Pages<'_>, location: &Location) -> String {
    // Under systemd, the working directory is read-only, and the temporary directory is deleted with the service.
    let directories = match env::var_os("STATE_DIRECTORY") {
        Some(list) if !list.is_empty() => env::split_paths(&list).collect(),
        _ => vec![PathBuf::from("."), env::temp_dir()],
    };
    let time = Timestamp::from_millisecond(unix_millis()).unwrap_or_default();
    let name = format!(
        "storeserver-{}-{}",
        location.port(),
        time.strftime("%Y%m%dT%H%M%SZ")
    );
    let mut reasons = Vec::new();
    for directory in directories {
        let directory = path::absolute(&directory).unwrap_or(directory);
        match save(pages, &directory, &name) {
            Ok((path, keys)) => {
                return format!(
                    "saved {} to {}, which storeload can load; the values may be stale",
                    counted(keys, "key"),
                    path.display()
                );
            }
            Err(e) => {
                warn!("cannot save the keys in {}: {e}", directory.display());
                reasons.push(format!("in {} ({e})", directory.display()));
            }
        }
    }
    format!(
        "the keys that no other node holds are lost, because they could not be saved {}",
        reasons.join(" or ")
    )
}

/// Writes a dump to a new file in `directory`, and syncs it. Returns its path and its number of keys.
fn save(pages: Pages<'_>, directory: &Path, name: &str) -> Result<(PathBuf, u64), Error> {
    let (path, file) = create(directory, name).map_err(Error::Output)?;
    let (source, progress) = (Source::Node(pages), Progress::of(None));
    // The end marker shows if a second signal has cut the file short.
    let written = dump_as(DumpFormat::Tsv, true, b"", source, &file, &progress)
        .and_then(|_| sync_all(&file).map_err(Error::Output));
    if let Err(e) = written {
        // The next directory may be on the same disk, and need the room.
        let _ = fs::remove_file(&path);
        return Err(e);
    }
    // The file is complete, so it is kept even if its directory cannot be opened.
    if let Err(e) = sync_directory(directory) {
        warn!("cannot sync {}: {e}", directory.display());
    }
    Ok((path, progress.keys()))
}

/// Creates a file that only its owner can read. It gets a number if the name is taken.
fn create(directory: &Path, name: &str) -> io::Result<(PathBuf, File)> {
    let mut path = directory.join(format!("{name}.tsv"));
    for number in 1..=MAX_NAMESAKES {
        match OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
        {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {
                path = directory.join(format!("{name}-{}.tsv", number + 1));
            }
            file => return Ok((path, file?)),
        }
    }
    Err(ErrorKind::AlreadyExists.into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_file_is_for_its_owner_alone_and_replaces_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let earlier = directory.path().join("keys.tsv");
        fs::write(&earlier, "earlier").unwrap();
        let (path, file) = create(directory.path(), "keys").unwrap();
        assert_eq!(path, directory.path().join("keys-2.tsv"));
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_to_string(earlier).unwrap(), "earlier");
    }
}
