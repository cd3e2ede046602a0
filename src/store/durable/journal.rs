//! `Journal`: syncs the newest journal of a fjall database through a separate file descriptor.
//!
//! When a write-back fails, Linux drops the data and reports the error once to each open file. Fjall's worker
//! also syncs the journal, and may consume that error. A later sync through fjall's descriptor, or through a
//! newly opened one, would then succeed. A descriptor that we keep open always sees the error.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::sys::{is_out_of_space, sync_all, sync_data, sync_directory};

/// The unit in which the operating system counts the blocks of a file, in bytes.
const BLOCK: u64 = 512;

/// The newest journal file and its number. The file stays open even while the database is reopened.
pub(super) struct Journal(File, u64);

impl Journal {
    pub fn open(database: &Path) -> io::Result<Journal> {
        let (number, path) = journals(database)?.pop().ok_or(io::ErrorKind::NotFound)?;
        Ok(Journal(File::open(path)?, number))
    }

    /// Switches to a newer journal if there is one. A removed journal takes up disk space until this is called.
    pub fn follow(&mut self, database: &Path) -> io::Result<()> {
        let exists = |number| fs::exists(database.join(format!("{number}.jnl")));
        // The order of the checks matters. The next journal may already be gone, but only if this one is too.
        if exists(self.1 + 1)? || !exists(self.1)? {
            sync_data(&self.0)?;
            *self = Journal::open(database)?;
        }
        Ok(())
    }

    /// Makes all batches durable. Fjall has already synced every journal before the newest one.
    pub fn sync(&mut self, database: &Path) -> io::Result<()> {
        self.follow(database)?;
        // Mutation: `sync_data(&self.0)` → `Ok(())` fails `a_torn_write`.
        sync_data(&self.0)
    }

    /// Replaces all journals by an empty one, unless there is no room to create it. The database must be
    /// closed, and all its rows must be in tables. A power cut at any step leaves a database with the same rows.
    pub fn replace_all(&mut self, database: &Path) -> io::Result<()> {
        // Once there is a newer journal, a torn end of this journal would count as corruption.
        self.sync(database)?;
        let old = journals(database)?;
        // The new journal comes first, because a database without a journal counts as damaged.
        match File::create_new(database.join(format!("{}.jnl", self.1 + 1))) {
            Err(e) if is_out_of_space(&e) => return Ok(()),
            created => sync_all(&created?)?,
        }
        sync_directory(database)?;
        // The journals must disappear from the disk oldest first. Fjall may replay a journal that it has
        // already flushed, which would bring a removed row back if the journal with its removal were gone.
        for (_, path) in old {
            fs::remove_file(path)?;
            sync_directory(database)?;
        }
        *self = Journal::open(database)?;
        Ok(())
    }
}

/// Returns the disk space that the journals of a database take. Fjall creates them as sparse files.
pub(super) fn journal_bytes(database: &Path) -> u64 {
    // The worker can remove a journal at any moment, so a file that cannot be examined counts as empty.
    let journals = journals(database).unwrap_or_default();
    let files = journals.iter().filter_map(|(_, path)| path.metadata().ok());
    files.map(|file| file.blocks() * BLOCK).sum()
}

/// Returns the journals of a database with their numbers, oldest first.
pub(super) fn journals(database: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut journals = Vec::new();
    for file in fs::read_dir(database)? {
        let path = file?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let number = name.and_then(|name| name.strip_suffix(".jnl")?.parse().ok());
        journals.extend(number.map(|number| (number, path)));
    }
    journals.sort();
    Ok(journals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_journal_is_synced_also_if_one_before_it_was_never_seen() {
        let database = tempfile::tempdir().unwrap();
        let path = |number| database.path().join(format!("{number}.jnl"));
        File::create(path(9)).unwrap();
        let mut journal = Journal::open(database.path()).unwrap();
        File::create(path(10)).unwrap();
        journal.sync(database.path()).unwrap();
        assert_eq!(journal.1, 10);
        fs::rename(path(10), path(12)).unwrap();
        journal.sync(database.path()).unwrap();
        assert_eq!(journal.1, 12);
    }
}
