//! Files of blocks, each of which holds one encoded value. The numbers are little-endian.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | the length of the value |
//! | 8 | the XXH3 of the value |
//! | 8 | the length of the file that was synced when the block was written |
//! | 8 | the XXH3 of the 24 bytes before, seeded with the block's offset and the number of the format |
//! | the rest | the value |
//!
//! Zeros may follow the last block. A power cut can tear only the blocks that were not synced, so a bad block is damage
//! if a later one says that it was. The length of a journal is always a multiple of [`UNIT`], because it is set before
//! a block is written. A journal of another length has been truncated.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::encoding::{append, decode};
use crate::sys::sync_data;

const FORMAT: u64 = 1;
const HEADER: usize = 32;

/// A journal grows by this many zeros at a time. A sync that changes neither the size nor the extents of a file need
/// not wait for the journal of the file system.
const ROOM: usize = 1 << 20;

/// A prime, so that a copy that breaks off at the end of a page or at a round number does not look complete.
const UNIT: u64 = 4_093;

pub(super) const NEW_JOURNAL: &str = "journal.new";

/// The largest buffer that is kept between blocks.
const BUFFER: usize = 1 << 20;

/// `fields` are the first three of the table above.
fn header(fields: [u64; 3], offset: u64) -> [u8; HEADER] {
    let fields = fields.map(u64::to_le_bytes);
    let own = xxh3_64_with_seed(fields.as_flattened(), offset << 8 | FORMAT);
    let all = [fields[0], fields[1], fields[2], own.to_le_bytes()];
    all.as_flattened().try_into().expect("it has four fields")
}

/// Returns those fields, if this is a valid header for its offset.
fn parse_header(bytes: &[u8; HEADER], offset: u64) -> Option<[u64; 3]> {
    let fields = [0, 1, 2].map(|nth| u64::from_le_bytes(bytes.as_chunks().0[nth]));
    (fields[0] > 0 && *bytes == header(fields, offset)).then_some(fields)
}

pub(super) struct BlockWriter {
    file: File,
    /// The end of the last block, and the end of the zeros after it in a journal.
    end: u64,
    size: Option<u64>,
    synced: u64,
    buffer: Vec<u8>,
}

impl BlockWriter {
    pub fn create(path: &Path) -> io::Result<BlockWriter> {
        Ok(BlockWriter {
            file: File::create(path)?,
            end: 0,
            size: None,
            synced: 0,
            buffer: Vec::new(),
        })
    }

    /// Creates a file that grows ahead of its blocks. The caller must sync the directory.
    pub fn create_journal(path: &Path) -> io::Result<BlockWriter> {
        let unfinished = path.with_file_name(NEW_JOURNAL);
        let mut journal = BlockWriter::create(&unfinished)?;
        journal.file.set_len(*journal.size.insert(UNIT))?;
        journal.sync()?;
        fs::rename(unfinished, path)?;
        Ok(journal)
    }

    /// Writes a block, and returns its size. If that fails, the call may be repeated.
    pub fn append(&mut self, value: &impl Serialize) -> io::Result<u64> {
        self.buffer.resize(HEADER, 0);
        append(value, &mut self.buffer);
        let (length, (start, body)) = (self.buffer.len(), self.buffer.split_at_mut(HEADER));
        start.copy_from_slice(&header(
            [body.len() as u64, xxh3_64(body), self.synced],
            self.end,
        ));
        let end = self.end + length as u64;
        if let Some(size) = self.size.as_mut().filter(|size| end > **size) {
            // Zeros would double what a stream of large blocks writes, and a sync is a small part of their cost. A node
            // that restarts again and again leaves short journals.
            let room = if length < ROOM / 16 {
                self.end.min(ROOM as u64)
            } else {
                0
            };
            let grown = (end + room).next_multiple_of(UNIT);
            self.file.set_len(grown)?;
            *size = grown;
            self.buffer.resize((*size - self.end) as usize, 0);
        }
        self.file.write_all_at(&self.buffer, self.end)?;
        self.end = end;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER);
        Ok(length as u64)
    }

    pub fn is_synced(&self) -> bool {
        self.synced == self.end
    }

    pub fn sync(&mut self) -> io::Result<()> {
        sync_data(&self.file)?;
        self.synced = self.end;
        Ok(())
    }
}

/// Passes the values in a file to `visit`, and returns the bytes of their blocks. A torn end is ignored, and
/// the flag is true then.
pub(super) fn read<T: DeserializeOwned>(
    path: &Path,
    mut visit: impl FnMut(T) -> io::Result<()>,
) -> io::Result<(u64, bool)> {
    let (mut input, mut offset) = (BufReader::new(File::open(path)?), 0);
    let mut take = |length: u64, bytes: &mut Vec<u8>| {
        bytes.clear();
        input.by_ref().take(length).read_to_end(bytes)
    };
    let mut bytes = Vec::new();
    loop {
        take(HEADER as u64, &mut bytes)?;
        let start = bytes.first_chunk();
        let Some([length, checksum, _]) = start.and_then(|it| parse_header(it, offset)) else {
            break;
        };
        take(length, &mut bytes)?;
        if xxh3_64(&bytes) != checksum {
            break;
        }
        visit(decode(&bytes).map_err(io::Error::other)?)?;
        offset += HEADER as u64 + length;
    }
    bytes.clear();
    input.seek(SeekFrom::Start(offset + 1))?;
    input.read_to_end(&mut bytes)?;
    let path = path.display();
    let mut later = bytes.array_windows().zip(offset + 1..);
    if later.any(|(bytes, start)| {
        parse_header(bytes, start).is_some_and(|[.., synced]| synced > offset)
    }) {
        return Err(io::Error::other(format!(
            "{path} is damaged at byte {offset}"
        )));
    }
    Ok((offset, bytes.iter().any(|byte| *byte != 0)))
}

pub(super) fn check_journal_length(path: &Path) -> io::Result<()> {
    let length = fs::metadata(path)?.len();
    let truncated = || io::Error::other(format!("{} has been truncated", path.display()));
    (length > 0 && length.is_multiple_of(UNIT)).ok_or_else(truncated)
}
