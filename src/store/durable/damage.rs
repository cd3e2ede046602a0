//! Looks for damage that fjall passes over, before fjall opens its files.
//!
//! **Manifests.** The file `current` of a keyspace names the list of its tables, with a checksum that
//! fjall writes and does not compare.
//!
//! **Journals.** Fjall takes the first batch of a journal that it cannot read for its torn end, and drops all that
//! follows, or does not open at all. Where every batch is synced before the next one is appended, a
//! power cut can tear only the last one. So a batch that can be read behind one that cannot shows
//! damage, which must not pass in silence; without one, the rest is dropped here, and told. Where
//! batches are synced at intervals, a power cut can tear any since the last sync, so only a batch before
//! the [`SyncMark`] shows damage.
//!
//! A journal is a sequence of batches, then zeros. A batch is a start (a tag, the number of its items,
//! its sequence number), its items, and an end (a tag, the checksum of the items, a mark). These are
//! fjall's, of its format 3. A database of another format is refused before anything else is read.
//! To move to another, read both here, and raise the format of the [directory](super::directory).

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use log::warn;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::journal::journals;
use crate::plural::counted;
use crate::sys::{sync_all, sync_data};

/// The directory of the keyspaces.
const KEYSPACES: &str = "keyspaces";

/// In a keyspace, the directory of its tables.
pub const TABLES: &str = "tables";

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;

/// The end of a batch, and all of the file `version`: three letters and the format.
const MARK: &[u8] = b"FJL\x03";

/// Bytes of a start after its tag, and of an item before its key.
const START_LENGTH: usize = 12;
const ITEM_HEAD: usize = 20;

/// A file beside a database with a sequence number: all batches before it were synced. It may be behind,
/// missing or unreadable. Then less damage is found, so no error in writing it matters.
pub struct SyncMark(File);

impl SyncMark {
    const EXTENSION: &str = "synced";

    /// Marks a database that was opened just now.
    pub fn create(database: &Path, sequence: u64) -> Option<SyncMark> {
        let mark = SyncMark(File::create(database.with_extension(Self::EXTENSION)).ok()?);
        mark.reset(sequence);
        Some(mark)
    }

    /// Sets it durably: a database that is opened again may go on with smaller numbers.
    pub fn reset(&self, sequence: u64) {
        self.advance(sequence);
        let _ = sync_data(&self.0);
    }

    /// Moves it forward after a sync.
    pub fn advance(&self, sequence: u64) {
        let checked = [sequence, !sequence].map(u64::to_be_bytes);
        let _ = self.0.write_all_at(checked.as_flattened(), 0);
    }

    fn read(database: &Path) -> Option<u64> {
        let bytes = fs::read(database.with_extension(Self::EXTENSION)).ok()?;
        let sequence = u64::from_be_bytes(*bytes.first_chunk()?);
        (bytes[8..] == (!sequence).to_be_bytes()).then_some(sequence)
    }
}

/// Checks the format, the manifests and the journals of a database, and then drops a torn end.
/// `is_synced`: every batch was synced before the next one was appended. False if its creation was not
/// completed.
///
/// # Errors
/// A file is damaged, of another format, or cannot be read or cut.
pub fn check(database: &Path, is_synced: bool) -> io::Result<bool> {
    let version = database.join("version");
    let mut lacking = (!check_version(&version)?).then_some(version);
    let (mut has_tables, mut keyspaces) = (false, 0);
    if database.join(KEYSPACES).exists() {
        for keyspace in fs::read_dir(database.join(KEYSPACES))? {
            let keyspace = keyspace?.path();
            has_tables |= check_keyspace(&keyspace)?;
            keyspaces += usize::from(keyspace.join("current").exists());
        }
    }
    let journals = journals(database)?;
    // Fjall would make these again. It has a keyspace of its own beside that of the rows.
    lacking = lacking.or((keyspaces < 2).then(|| database.join(KEYSPACES)));
    lacking = lacking.or(journals.is_empty().then(|| database.join("*.jnl")));
    if let Some(lacking) = lacking {
        let mut has_entries = has_tables;
        for (_, path) in &journals {
            has_entries |= !without_zeros(&fs::read(path)?).is_empty();
        }
        return if has_entries {
            Err(damaged(&lacking))
        } else {
            Ok(false)
        };
    }
    let synced = match is_synced {
        true => u64::MAX,
        false => SyncMark::read(database).unwrap_or(0),
    };
    for (index, (_, path)) in journals.iter().enumerate() {
        // The others were synced when they were full.
        check_journal(path, synced, index + 1 == journals.len())?;
    }
    Ok(true)
}

pub fn damaged(file: &Path) -> io::Error {
    io::Error::other(format!("{} is damaged or missing", file.display()))
}

/// Is the file complete? Fjall writes it last when it creates a database.
fn check_version(file: &Path) -> io::Result<bool> {
    match &fs::read(file).unwrap_or_default()[..] {
        MARK => Ok(true),
        [b'F', b'J', b'L', format @ 1..=u8::MAX, ..] => Err(io::Error::other(format!(
            "{} has format {format}; this version reads format {}: use the one that wrote it",
            file.display(),
            MARK[3]
        ))),
        _ => Ok(false),
    }
}

/// Checks the manifest of a keyspace. Does it have tables?
fn check_keyspace(keyspace: &Path) -> io::Result<bool> {
    let tables = fs::read_dir(keyspace.join(TABLES));
    let has_tables = tables.is_ok_and(|mut tables| tables.next().is_some());
    // The number of the list, its checksum, and the kind of that.
    let current = match fs::read(keyspace.join("current")) {
        // Its creation was not completed. Fjall removes such a keyspace, also one with tables.
        Err(_) if !has_tables => return Ok(false),
        current => current.unwrap_or_default(),
    };
    let parts = current.split_first_chunk::<8>().and_then(|(number, rest)| {
        let (checksum, kind) = rest.split_first_chunk::<16>()?;
        (kind == [0]).then_some((u64::from_le_bytes(*number), u128::from_le_bytes(*checksum)))
    });
    let (number, checksum) = parts.ok_or_else(|| damaged(&keyspace.join("current")))?;
    let manifest = keyspace.join(format!("v{number}"));
    let bytes = fs::read(&manifest).map_err(|_| damaged(&keyspace.join("current")))?;
    match xxh3_128(&bytes) == checksum {
        true => Ok(has_tables),
        false => Err(damaged(&manifest)),
    }
}

/// The batches before the sequence number `synced` were synced, and all that precedes them.
fn check_journal(path: &Path, synced: u64, is_last: bool) -> io::Result<()> {
    let bytes = fs::read(path)?;
    let mut at = 0;
    while let Some((length, _)) = batch(&bytes[at..]) {
        at += length;
    }
    let rest = without_zeros(&bytes[at..]);
    if rest.is_empty() {
        return Ok(());
    }
    // What begins where another batch has ended, or may have.
    let ends = rest.windows(MARK.len()).enumerate();
    let mut ends = ends.filter(|(_, bytes)| *bytes == MARK);
    let next = ends.find_map(|(end, _)| batch(&rest[end + MARK.len()..]));
    let path_shown = path.display();
    if !is_last || next.is_some_and(|(_, sequence)| sequence < synced) {
        return Err(io::Error::other(format!(
            "{path_shown} is damaged at byte {at}"
        )));
    }
    let dropped = counted(rest.len(), "byte");
    warn!("{path_shown}: dropped {dropped} of an incomplete write at its end");
    let file = File::options().write(true).open(path)?;
    file.set_len(at as u64)?;
    sync_all(&file)
}

/// These bytes without the zeros at their end, of which a new journal has 64 MiB.
fn without_zeros(mut bytes: &[u8]) -> &[u8] {
    for zeros in [&[0; 4096][..], &[0]] {
        while let Some(rest) = bytes.strip_suffix(zeros) {
            bytes = rest;
        }
    }
    bytes
}

/// The length and the sequence number of the batch at the start of these bytes. None if there is none
/// that is complete.
fn batch(bytes: &[u8]) -> Option<(usize, u64)> {
    let mut rest = bytes;
    let mut take = |count: usize| {
        let (taken, left) = rest.split_at_checked(count)?;
        rest = left;
        Some(taken)
    };
    if take(1)? != [START] {
        return None;
    }
    let start = take(START_LENGTH)?;
    let items = u32::from_le_bytes(*start.first_chunk()?);
    let sequence = u64::from_le_bytes(*start.last_chunk()?);
    let mut checksum = Xxh3::new();
    for _ in 0..items {
        let tag = take(1)?;
        checksum.update(tag);
        let length = match tag {
            [ITEM] => {
                let head = take(ITEM_HEAD)?;
                checksum.update(head);
                let key = u16::from_le_bytes(*head[10..].first_chunk()?);
                let value = u32::from_le_bytes(*head[16..].first_chunk()?);
                usize::from(key) + value as usize
            }
            [CLEAR] => 8,
            _ => return None,
        };
        checksum.update(take(length)?);
    }
    let is_end = take(1)? == [END];
    let written = u64::from_le_bytes(*take(8)?.first_chunk()?);
    let is_complete = is_end && take(MARK.len())? == MARK && written == checksum.digest();
    is_complete.then_some((bytes.len() - rest.len(), sequence))
}
