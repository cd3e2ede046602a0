//! Reads a data directory: its snapshot, and then its journals.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use log::warn;

use super::record::{Checkpoint, Record};
use super::{LOCK, blocks, snapshot, space};
use crate::store::local::Index;
use crate::store::table::Table;
use crate::sys::sync_data;

const JOURNAL: &str = "journal-";

/// The files of a directory besides its journals. The consensus writes the first two.
const OTHER_FILES: [&str; 11] = [
    "promises",
    "promises.new",
    "node",
    "node.new",
    LOCK,
    blocks::NEW_JOURNAL,
    snapshot::NAME,
    snapshot::UNFINISHED,
    space::FILES[0],
    space::FILES[1],
    "lost+found",
];

pub(super) fn journal(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{JOURNAL}{number}"))
}

/// Fails if the directory has a file that does not belong there.
pub(super) fn check_files(directory: &Path) -> io::Result<()> {
    if directory.join("node.json").exists() {
        return Err(io::Error::other(
            "it was made without --one-log, and must be used without that option",
        ));
    }
    for file in fs::read_dir(directory)? {
        let name = file?.file_name().display().to_string();
        if number_of(&name).is_none() && !OTHER_FILES.contains(&&*name) {
            return Err(io::Error::other(format!("{name} is not a file of the log")));
        }
    }
    Ok(())
}

/// Returns the numbers of the journals, in order.
pub(super) fn list_journals(directory: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for file in fs::read_dir(directory)? {
        numbers.extend(file?.file_name().to_str().and_then(number_of));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn number_of(name: &str) -> Option<u64> {
    name.strip_prefix(JOURNAL)?.parse().ok()
}

/// Puts the committed frames of a directory into `table`. Also returns the bytes of the journals that it has read.
/// Fails if the journals end before the number `known`.
pub(super) fn recover(
    directory: &Path,
    table: &Table,
    journals: &[u64],
    known: u64,
) -> io::Result<(Checkpoint, u64)> {
    if journals.last().copied().unwrap_or(0) < known {
        return Err(incomplete());
    }
    let mut replay = Replay {
        table,
        snapshot_end: 0,
        log: Checkpoint::default(),
    };
    let (mut first_journal, mut bytes) = (1, 0);
    if let Some((header, until)) = snapshot::read(directory, table)? {
        replay.log = header.checkpoint;
        (replay.snapshot_end, first_journal) = (until, header.first_journal);
        if !journals.contains(&first_journal) {
            return Err(incomplete());
        }
    }
    let current = journals.iter().filter(|number| **number >= first_journal);
    for (number, expected) in current.zip(first_journal..) {
        if *number != expected {
            return Err(incomplete());
        }
        let path = journal(directory, *number);
        blocks::check_journal_length(&path)?;
        let mut may_be_short = false;
        let (length, is_torn) = blocks::read(&path, |records: Vec<Record>| {
            may_be_short |= matches!(records.first(), Some(Record::Interval));
            records.into_iter().try_for_each(|it| replay.add(it))
        })?;
        bytes += length;
        if is_torn {
            warn!(
                "ignoring the incomplete end of {}, at byte {length}",
                path.display()
            );
        }
        // Damage to a block that was synced and acknowledged looks the same as a tear.
        replay.log.standing.is_sure &= !is_torn && !may_be_short;
        // The last process may have ended before its sync, and this one is about to report these frames as stored.
        sync_data(&File::open(path)?)?;
    }
    // The snapshot has effects of these frames, so they have committed even if no later record says so.
    replay.commit_until(replay.snapshot_end)?;
    Ok((replay.log, bytes))
}

struct Replay<'a> {
    table: &'a Table,
    /// The last frame of which the snapshot may have effects.
    snapshot_end: Index,
    log: Checkpoint,
}

impl Replay<'_> {
    fn add(&mut self, record: Record) -> io::Result<()> {
        match record {
            Record::Start(start) => {
                self.commit_until(start.keep)?;
                self.table.remove_ranges(&start.emptied, |_| ());
                self.log = Checkpoint {
                    standing: start.standing,
                    committed: start.cut,
                    version: start.version,
                    tail: Default::default(),
                };
            }
            Record::Frame { frame, committed } => {
                self.commit_until(committed)?;
                if frame.index != self.log.committed + self.log.tail.len() as Index + 1 {
                    return Err(incomplete());
                }
                self.log.tail.push_back(frame);
            }
            Record::Commit(index) => self.commit_until(index)?,
            Record::Interval => (),
        }
        Ok(())
    }

    fn commit_until(&mut self, index: Index) -> io::Result<()> {
        while self.log.committed < index {
            let frame = self.log.tail.pop_front().ok_or_else(incomplete)?;
            // The base of a patch is missing if the snapshot shows its key after a later write.
            let outcome = frame.apply(self.table, &self.log.standing.held);
            if outcome.lacks_base && frame.index > self.snapshot_end {
                return Err(incomplete());
            }
            (self.log.committed, self.log.version) = (frame.index, frame.version);
        }
        Ok(())
    }
}

fn incomplete() -> io::Error {
    io::Error::other("its snapshot or one of its journals is missing or incomplete")
}
