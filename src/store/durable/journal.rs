//! `Journal`: syncs the newest journal of a fjall database by a descriptor of its own.
//!
//! Linux reports a failed write-back once to each open file, and drops the data. Fjall's worker syncs the
//! journal too. If it got the error, a later sync by fjall's descriptor or a new one would succeed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::sys::sync_data;

/// The newest journal, and its number. Stays open while the database is opened again.
pub(super) struct Journal(File, u64);

impl Journal {
    pub fn open(database: &Path) -> io::Result<Journal> {
        let (number, path) = journals(database)?.pop().ok_or(io::ErrorKind::NotFound)?;
        Ok(Journal(File::open(path)?, number))
    }

    /// Goes on to a newer journal if there is one. A removed one takes room until then.
    pub fn follow(&mut self, database: &Path) -> io::Result<()> {
        let exists = |number| fs::exists(database.join(format!("{number}.jnl")));
        // In this order: the next one may be removed already, but only after this one.
        if exists(self.1 + 1)? || !exists(self.1)? {
            sync_data(&self.0)?;
            *self = Journal::open(database)?;
        }
        Ok(())
    }

    /// Makes all batches durable. Fjall has synced the journals that it has completed.
    pub fn sync(&mut self, database: &Path) -> io::Result<()> {
        self.follow(database)?;
        sync_data(&self.0)
    }
}

/// The journals of a database with their numbers, the oldest first.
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
