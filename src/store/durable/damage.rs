//! Detects corruption that fjall would ignore. The checks run before fjall opens its files.
//!
//! **Manifests.** In each keyspace, the file `current` names the manifest, which lists the keyspace's tables.
//! It also holds the manifest's checksum, which fjall writes but never verifies.
//!
//! **Journals.** Fjall treats the first unreadable batch in a journal as a torn write at the end. It then
//! either drops everything after that batch or fails to open. This module tells a torn write from corruption:
//!
//! * If every batch is synced before the next is appended, a power cut can tear only the last batch. A
//!   readable batch after an unreadable one therefore proves corruption, which must be reported. If no
//!   readable batch follows, the torn end is truncated and a warning is logged.
//! * If batches are synced at intervals, a power cut can tear any batch since the last sync. A readable batch
//!   after an unreadable one then proves corruption only if it precedes the [`SyncMark`].
//!
//! A journal is a sequence of batches, followed by zeros. A batch has a header (a tag, the item count and a
//! sequence number), its items, and a trailer (a tag, the checksum of the items and a marker). These layouts
//! belong to fjall's format 3, and a database in any other format is refused before anything else is read. To
//! move to a new fjall format, support both here and raise the format of the [directory](super::directory).

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use log::warn;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::journal::journals;
use crate::base::plural::counted;
use crate::sys::{sync_all, sync_data};

/// The directory that contains the keyspaces.
const KEYSPACES: &str = "keyspaces";

/// The directory inside a keyspace that contains its tables.
pub const TABLES: &str = "tables";

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;

/// The marker that ends every batch: three letters and the format number. The file `version` contains the
/// same bytes.
const MARK: &[u8] = b"FJL\x03";

/// The length of a batch header after its tag, and the length of an item's header before its key.
const START_LENGTH: usize = 12;
const ITEM_HEAD: usize = 20;

/// The number of bytes of a journal that are read at a time, unless a batch is longer.
const WINDOW: usize = 1 << 20;

/// A file next to the database that holds a sequence number. All batches before that number have been synced.
///
/// The file may be out of date, missing or unreadable. That only means that less corruption is detected, so
/// errors in writing it are ignored.
pub struct SyncMark(File);

impl SyncMark {
    const EXTENSION: &str = "synced";

    /// Creates the mark for a database that has just been opened.
    pub fn create(database: &Path, sequence: u64) -> Option<SyncMark> {
        let mark = SyncMark(File::create(database.with_extension(Self::EXTENSION)).ok()?);
        mark.reset(sequence);
        Some(mark)
    }

    /// Sets the mark and syncs it. The sync is needed because a reopened database may continue with lower
    /// sequence numbers, for which the old mark would be too high.
    pub fn reset(&self, sequence: u64) {
        self.advance(sequence);
        let _ = sync_data(&self.0);
    }

    /// Advances the mark after the journal has been synced.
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

/// Checks the format, manifests and journals of a database, and truncates a torn write at the end. Pass true
/// for `is_synced` if every batch was synced before the next was appended. Returns false if the database was
/// only partly created and holds no entries.
///
/// # Errors
/// Fails if a file is damaged, has an unsupported format, or cannot be read or truncated.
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
    // Fjall would silently recreate missing keyspaces and journals. There must be two keyspaces: fjall's
    // internal one, and the one for our rows.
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
        // Mutation: `SyncMark::read(database).unwrap_or(0)` → `0` fails `of_an_interval`.
        false => SyncMark::read(database).unwrap_or(0),
    };
    for (index, (_, path)) in journals.iter().enumerate() {
        // Only the last journal can be torn, because the earlier ones were synced when they filled up.
        check_journal(path, synced, index + 1 == journals.len())?;
    }
    Ok(true)
}

pub fn damaged(file: &Path) -> io::Error {
    io::Error::other(format!("{} is damaged or missing", file.display()))
}

/// Returns true if the file `version` is complete. Fjall writes this file last when it creates a database.
fn check_version(file: &Path) -> io::Result<bool> {
    match &fs::read(file).unwrap_or_default()[..] {
        MARK => Ok(true),
        [b'F', b'J', b'L', format @ 1..=u8::MAX, ..] => Err(io::Error::other(format!(
            "{} has format {format}, but this version only reads format {}; use the version that \
             wrote the file",
            file.display(),
            MARK[3]
        ))),
        _ => Ok(false),
    }
}

/// Verifies the manifest of a keyspace. Returns true if the keyspace has tables.
fn check_keyspace(keyspace: &Path) -> io::Result<bool> {
    let tables = fs::read_dir(keyspace.join(TABLES));
    let has_tables = tables.is_ok_and(|mut tables| tables.next().is_some());
    // The file `current` holds the manifest's number, its checksum, and the checksum type.
    let current = match fs::read(keyspace.join("current")) {
        // The keyspace was only partly created. Fjall removes any keyspace without `current`, even one that has
        // tables, so a missing file is accepted only if there are no tables.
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

/// Checks one journal. Every batch with a sequence number below `synced` is known to have been synced, along
/// with everything before it in the file.
fn check_journal(path: &Path, synced: u64, is_last: bool) -> io::Result<()> {
    let (at, rest) = skip_batches(File::open(path)?)?;
    if rest.is_empty() {
        return Ok(());
    }
    // Look for a readable batch after the unreadable one. It can only start right after an end marker.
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
    warn!("dropped {dropped} of an incomplete write at the end of {path_shown}");
    let file = File::options().write(true).open(path)?;
    file.set_len(at)?;
    sync_all(&file)
}

/// Returns the position after the readable batches at the start of a journal, and the remaining bytes without their
/// trailing zeros. Neither the batches nor the zeros are kept in memory.
fn skip_batches(journal: File) -> io::Result<(u64, Vec<u8>)> {
    let (mut at, mut rest, mut zeros, mut read) = (0, Vec::new(), 0, Vec::new());
    loop {
        read.clear();
        // The window grows with a long batch, which would otherwise be parsed again for each of its parts.
        if (&journal)
            .take(WINDOW.max(rest.len() / 2) as u64)
            .read_to_end(&mut read)?
            == 0
        {
            return Ok((at, rest));
        }
        // A batch does not end with a zero, so zeros matter only once something else follows them.
        let content = without_zeros(&read);
        if !content.is_empty() {
            rest.resize(rest.len() + std::mem::take(&mut zeros), 0);
            rest.extend_from_slice(content);
            let mut skipped = 0;
            while let Some((length, _)) = batch(&rest[skipped..]) {
                skipped += length;
            }
            rest.drain(..skipped);
            at += skipped as u64;
        }
        zeros += read.len() - content.len();
    }
}

/// Strips the trailing zeros from `bytes`. A new journal is preallocated with 64 MiB of zeros.
fn without_zeros(mut bytes: &[u8]) -> &[u8] {
    for zeros in [&[0; 4096][..], &[0]] {
        while let Some(rest) = bytes.strip_suffix(zeros) {
            bytes = rest;
        }
    }
    bytes
}

/// Returns the length and sequence number of the batch at the start of `bytes`, or `None` if there is no
/// complete, valid batch.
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
                usize::from(key).saturating_add(value as usize)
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

#[cfg(test)]
mod tests {
    use super::super::database::Database;
    use super::super::row::RowWrite;
    use super::*;
    use crate::protocol::placement::Key;

    #[test]
    fn a_batch_is_readable_however_many_windows_its_zeros_fill() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::open(directory.path(), 64 << 20, false).unwrap();
        for len in [10, 3 * WINDOW, WINDOW - 100, 10] {
            let mut row_write = RowWrite::remove(Key::new(b"key"));
            row_write.row = Some(vec![0; len]);
            database.append(&[row_write]).unwrap();
        }
        let (_, path) = journals(directory.path()).unwrap().remove(0);
        let end = without_zeros(&fs::read(&path).unwrap()).len() as u64;
        let skipped = || skip_batches(File::open(&path).unwrap()).unwrap();
        assert_eq!(skipped(), (end, Vec::new()));
        let journal = File::options().write(true).open(&path).unwrap();
        journal.write_all_at(b"torn", end + 2).unwrap();
        assert_eq!(skipped(), (end, b"\0\0torn".to_vec()));
    }
}
