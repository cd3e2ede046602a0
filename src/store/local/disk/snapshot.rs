//! Snapshots of a table.
//!
//! Frames go on being applied while a snapshot is written, so it shows each key at another instant. Replaying the
//! journal from the beginning of the snapshot to its end brings all keys to the same frame.

use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::blocks::{self, BlockWriter};
use super::record::Identity;
use crate::protocol::placement::Key;
use crate::store::local::frame::{Frame, Index};
use crate::store::table::{Cursor, STRIPES, Table};
use crate::sys::sync_directory;

pub(super) const NAME: &str = "snapshot";
pub(super) const UNFINISHED: &str = "snapshot.new";

/// About the bytes of rows in one block.
const PAGE_BYTES: usize = 256 << 10;

/// A snapshot is synced whenever it has grown by this many bytes, so that no sync of the journal waits for all of it.
const SYNC_BYTES: u64 = 8 << 20;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Header {
    pub identity: Identity,
    pub first_journal: u64,
    /// The last frame before that journal, and its version. The snapshot has all effects up to this frame.
    pub after: Index,
    pub version: i64,
}

#[derive(Serialize, Deserialize)]
enum Part {
    Rows(Frame),
    /// The snapshot has no effect of a frame after `until`.
    End {
        header: Header,
        until: Index,
    },
}

/// Writes a snapshot. `applying` returns the last frame that the table has begun to take.
pub(super) fn write(
    directory: &Path,
    table: &Table,
    header: Header,
    applying: impl FnOnce() -> Index,
) -> io::Result<()> {
    let mut file = BlockWriter::create(&directory.join(UNFINISHED))?;
    let (mut next, mut unsynced) = (Some(Cursor::default()), 0);
    while let Some(cursor) = next {
        let page = table.page(&cursor, PAGE_BYTES, STRIPES, |_| true, |_| true);
        let mut rows = Frame::new(0, 0);
        for (key, entry) in &page.entries {
            let value = entry.value.as_ref().expect("the table has no tombstones");
            match value.large() {
                Some(_) => rows.put_large(Key::new(key), entry.version, value, None),
                None => rows.put(Key::new(key), entry.version, value),
            }
        }
        unsynced += file.append(&Part::Rows(rows))?;
        if unsynced > SYNC_BYTES {
            unsynced = 0;
            file.sync()?;
        }
        next = page.next;
    }
    let until = applying();
    file.append(&Part::End { header, until })?;
    file.sync()?;
    fs::rename(directory.join(UNFINISHED), directory.join(NAME))?;
    sync_directory(directory)
}

/// Puts the keys of a directory's snapshot into `table`, if there is one. Returns its header and its last frame.
pub(super) fn read(directory: &Path, table: &Table) -> io::Result<Option<(Header, Index)>> {
    let (path, mut end) = (directory.join(NAME), None);
    if !path.try_exists()? {
        return Ok(None);
    }
    let damaged = || io::Error::other("its snapshot is damaged");
    blocks::read(&path, |part| {
        match part {
            Part::Rows(rows) if rows.apply(table).lacks_base => return Err(damaged()),
            Part::Rows(_) => (),
            Part::End { header, until } => end = Some((header, until)),
        }
        Ok(())
    })?;
    end.map(Some).ok_or_else(damaged)
}
