//! Snapshots of a table.
//!
//! Frames go on being applied while a snapshot is written, so it shows each key at another instant. Replaying the
//! journal from the beginning of the snapshot to its end brings all keys to the same frame.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::blocks::{self, BlockWriter};
use super::record::Checkpoint;
use super::space::Space;
use crate::protocol::large::{Assembly, Attachment, Link};
use crate::protocol::placement::Key;
use crate::protocol::ranges::Ranges;
use crate::protocol::versions::{Entry, Value};
use crate::store::local::{Frame, Index};
use crate::store::table::{Cursor, STRIPES, Table};
use crate::sys::sync_directory;

pub(super) const NAME: &str = "snapshot";
pub(super) const UNFINISHED: &str = "snapshot.new";

/// About the bytes of rows in one block.
const PAGE_BYTES: usize = 256 << 10;

/// A snapshot is synced whenever it has grown by this many bytes, so that no sync of the journal waits for all of it.
const SYNC_BYTES: u64 = 8 << 20;

#[derive(Serialize, Deserialize)]
pub(super) struct Header {
    pub first_journal: u64,
    /// The end of the log before that journal.
    pub checkpoint: Checkpoint,
}

#[derive(Serialize, Deserialize)]
enum Part {
    Rows(Frame),
    /// A large value, whose content follows in pieces. No block then takes much memory.
    Large(LargeRow),
    Piece(ByteBuf),
    /// The snapshot has no effect of a frame after `until`.
    End {
        header: Header,
        until: Index,
    },
}

#[derive(Serialize, Deserialize)]
struct LargeRow {
    key: ByteBuf,
    version: i64,
    link: ByteBuf,
    expires_at: Option<i64>,
}

/// Writes a snapshot. `applying` returns the last frame that the table has begun to take, once the journals have it.
pub(super) fn write(
    (directory, space): (&Path, &Space),
    table: &Table,
    header: Header,
    applying: impl FnOnce() -> io::Result<Index>,
) -> io::Result<()> {
    let mut file = space.write(|| BlockWriter::create(&directory.join(UNFINISHED)))?;
    let (mut next, mut unsynced) = (Some(Cursor::default()), 0);
    let mut append = |part: Part| {
        unsynced += space.append(&mut file, &part)?;
        if unsynced > SYNC_BYTES {
            unsynced = 0;
            file.sync()?;
        }
        io::Result::Ok(())
    };
    while let Some(cursor) = next {
        let page = table.page(&cursor, PAGE_BYTES, STRIPES, |_| true, |_| true);
        let mut rows = Frame::new(0, 0);
        for (key, Entry { version, value }) in page.entries {
            let value = value.expect("the table has no tombstones");
            let Some(content) = value.large() else {
                rows.put(Key::new(&key), version, &value);
                continue;
            };
            append(Part::Large(LargeRow {
                key: key.into(),
                version,
                link: value.to_vec().into(),
                expires_at: value.expires_at(),
            }))?;
            let mut first = 0;
            while let Some(piece) = content.next_piece(&mut first, PAGE_BYTES) {
                append(Part::Piece(piece.into()))?;
            }
        }
        append(Part::Rows(rows))?;
        next = page.next;
    }
    let until = applying()?;
    append(Part::End { header, until })?;
    file.sync()?;
    fs::rename(directory.join(UNFINISHED), directory.join(NAME))?;
    sync_directory(directory)
}

/// Frees the space of a snapshot that a crash has interrupted.
pub(super) fn remove_unfinished(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(UNFINISHED)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Puts the keys of a directory's snapshot into `table`, if there is one. Returns its header and its last frame.
pub(super) fn read(directory: &Path, table: &Table) -> io::Result<Option<(Header, Index)>> {
    let (path, mut end) = (directory.join(NAME), None);
    if !path.try_exists()? {
        return Ok(None);
    }
    let damaged = || io::Error::other("its snapshot is damaged");
    let mut large = None;
    blocks::read(&path, |part| {
        match part {
            Part::Rows(rows) => _ = rows.apply(table, &Ranges::NONE),
            Part::Large(row) => {
                let link = Link::within(&row.link).ok_or_else(damaged)?;
                large = Some((row, Assembly::new(link)));
            }
            Part::Piece(piece) => {
                let (_, assembly) = large.as_mut().ok_or_else(damaged)?;
                assembly.add(&piece).map_err(|_| damaged())?;
            }
            Part::End { header, until } => end = Some((header, until)),
        }
        if let Some((row, assembly)) = large.take_if(|(_, assembly)| assembly.next().is_none()) {
            let content = Arc::new(assembly.finish().map_err(|_| damaged())?);
            let value = Value::of(&row.key, &row.link).until(row.expires_at);
            let value = Some(value.with_attachment(Attachment::of(content)));
            let version = row.version;
            table.apply(Key::new(&row.key), Entry { version, value });
        }
        Ok(())
    })?;
    end.map(Some).ok_or_else(damaged)
}

/// Returns the bytes of a directory's snapshot, or 0 if it has none.
pub(super) fn size(directory: &Path) -> u64 {
    fs::metadata(directory.join(NAME)).map_or(0, |file| file.len())
}
