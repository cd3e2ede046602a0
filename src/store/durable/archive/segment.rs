//! `Segment`: the rows on disk that hold one snapshot of a large value, and the patches that have followed it.
//!
//! These are ordinary [rows](crate::store::durable::row) with version 1. The key of each is `PREFIX`, a number of 8
//! bytes, one byte for the [`Part`], and an index of 8 bytes. The numbers are big-endian. The row's point is the low
//! half of the first number, so a segment is one range on disk.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::{io, mem};

use crate::protocol::large::{Assembly, Content, Damaged, Link, Patch, sizes};
use crate::protocol::placement::Key;
use crate::protocol::transactions::RECORDS;
use crate::protocol::versions::Entry;
use crate::store::durable::engine::Engine;
use crate::store::durable::row::{RowWrite, STORED_OVERHEAD};
use crate::sys::Mutex;

/// Follows the prefix of commit records, under which no client can write.
const PREFIX: &[u8] = b"large/";

/// The bytes that a row takes besides its value.
const ROW_OVERHEAD: usize = STORED_OVERHEAD + RECORDS.len() + PREFIX.len() + 17;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    /// The first of these rows has the link of the snapshot, and the others have its pieces.
    Snapshot = 0,
    Patch = 1,
    /// This row belongs to no segment. It [names the segments](super::directory_row) of one key.
    Directory = 2,
}

/// The key of a row.
#[derive(Debug, Clone, Copy)]
pub(super) struct Address {
    pub number: u64,
    pub part: Part,
    pub index: u64,
}

impl Address {
    pub fn of(key: Key<'_>) -> Option<Address> {
        let rest = key.bytes.strip_prefix(RECORDS)?.strip_prefix(PREFIX)?;
        let (number, rest) = rest.split_first_chunk()?;
        let (part, index) = rest.split_first()?;
        let address = Address {
            number: u64::from_be_bytes(*number),
            part: *[Part::Snapshot, Part::Patch, Part::Directory].get(usize::from(*part))?,
            index: u64::from_be_bytes(index.try_into().ok()?),
        };
        // An earlier release may have stored such a key for a client, but at the point of its hash.
        (key.point == address.number as u32).then_some(address)
    }

    /// Returns the row write that stores `value` here, or else removes the row.
    pub fn row_write(self, value: Option<&[u8]>) -> RowWrite {
        let (number, index) = (self.number.to_be_bytes(), self.index.to_be_bytes());
        let key = Key {
            point: self.number as u32,
            bytes: &[RECORDS, PREFIX, &number, &[self.part as u8], &index].concat(),
        };
        match value {
            Some(value) => RowWrite::of_bytes(key, value),
            None => RowWrite::remove(key),
        }
    }
}

/// What all segments of a directory share.
#[derive(Default)]
pub(super) struct Ledger {
    /// The bytes of all segments that are in use.
    pub bytes: AtomicU64,
    /// The last row of each part of the segments that are not in use any more. The lock is held only briefly.
    garbage: Mutex<VecDeque<Address>>,
}

impl Ledger {
    /// Returns the removals of up to `max` unused rows.
    pub fn take_garbage(&self, max: usize) -> Vec<RowWrite> {
        let (mut garbage, mut removals) = (self.garbage.lock(), Vec::new());
        while removals.len() < max
            && let Some(last) = garbage.pop_front()
        {
            removals.push(last.row_write(None));
            if let Some(index) = last.index.checked_sub(1) {
                garbage.push_front(Address { index, ..last });
            }
        }
        removals
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.bytes.load(SeqCst) == 0 && self.garbage.lock().is_empty()
    }
}

/// Its rows become garbage when it is dropped.
pub(super) struct Segment {
    pub number: u64,
    /// The number of rows of the snapshot, and the number of patches.
    rows: [AtomicU64; 2],
    bytes: AtomicU64,
    /// True once the whole snapshot has been appended, so that earlier segments are not needed.
    pub has_snapshot: AtomicBool,
    /// True if an earlier process has written the segment. It may not have finished the snapshot.
    pub is_inherited: bool,
    ledger: Arc<Ledger>,
}

impl Segment {
    pub fn new(number: u64, is_inherited: bool, ledger: &Arc<Ledger>) -> Arc<Segment> {
        Arc::new(Segment {
            number,
            rows: Default::default(),
            bytes: AtomicU64::default(),
            has_snapshot: AtomicBool::default(),
            is_inherited,
            ledger: ledger.clone(),
        })
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(SeqCst)
    }

    /// Returns the row write that adds a row to the snapshot or to the patches. Each part has only one writer.
    pub fn add(&self, part: Part, value: &[u8]) -> RowWrite {
        let address = Address {
            number: self.number,
            part,
            index: self.rows[part as usize].load(SeqCst),
        };
        self.count(address, value.len());
        address.row_write(Some(value))
    }

    /// Records that the segment has a row with a value of this length.
    pub fn count(&self, address: Address, length: usize) {
        self.rows[address.part as usize].fetch_max(address.index.saturating_add(1), SeqCst);
        for total in [&self.bytes, &self.ledger.bytes] {
            total.fetch_add((length + ROW_OVERHEAD) as u64, SeqCst);
        }
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        let mut garbage = self.ledger.garbage.lock();
        for part in [Part::Snapshot, Part::Patch] {
            if let Some(index) = self.rows[part as usize].load(SeqCst).checked_sub(1) {
                let number = self.number;
                garbage.push_back(Address {
                    number,
                    part,
                    index,
                });
            }
        }
        self.ledger.bytes.fetch_sub(self.bytes(), SeqCst);
    }
}

/// Returns about the most bytes that a segment takes for the snapshot of this content.
pub(super) fn snapshot_bytes(link: &Link) -> u64 {
    let rows = 2 + 2 * link.memory() / sizes().piece;
    (link.memory() + rows * ROW_OVERHEAD) as u64
}

/// What has been read of a value's segments so far.
#[derive(Default)]
struct Reading {
    snapshot: Option<Assembly>,
    snapshot_rows: u64,
    /// The patches by their results. Some belong to writes that were rolled back, or to copies under other keys.
    patches: BTreeMap<[u8; 16], Patch>,
    is_damaged: bool,
}

impl Reading {
    fn add(&mut self, address: Address, entry: &Entry) -> Result<(), Damaged> {
        let value = entry.value.as_deref().ok_or(Damaged)?;
        if address.part == Part::Patch {
            let patch = Patch::decode(value.to_vec())?;
            self.patches.insert(patch.result.id, patch);
            return Ok(());
        }
        if address.index != self.snapshot_rows {
            return Err(Damaged);
        }
        self.snapshot_rows += 1;
        match &mut self.snapshot {
            Some(snapshot) => snapshot.add(value)?,
            None => self.snapshot = Some(Assembly::new(Link::within(value).ok_or(Damaged)?)),
        }
        Ok(())
    }

    fn finish(mut self, link: Link) -> Result<Content, Damaged> {
        let snapshot = self.snapshot.filter(|_| !self.is_damaged).ok_or(Damaged)?;
        let (mut path, mut reached) = (Vec::new(), link);
        while reached != snapshot.link {
            let patch = self
                .patches
                .remove(&reached.id)
                .filter(|it| it.result == reached);
            reached = patch.as_ref().and_then(|patch| patch.base).ok_or(Damaged)?;
            path.extend(patch);
        }
        let mut patches = path.into_iter().rev();
        patches
            .try_fold(snapshot, |assembly, patch| assembly.patch(&patch))?
            .finish()
    }
}

/// Reads the snapshot of the first segment, and applies the patches that lead from there to `link`.
pub(super) fn load(
    engine: &dyn Engine,
    segments: &[Arc<Segment>],
    link: Link,
) -> io::Result<Result<Content, Damaged>> {
    let reading = Mutex::new(Reading::default());
    for (nth, segment) in segments.iter().enumerate() {
        let point = segment.number as u32;
        engine.load_range(point..=point, &|stored| {
            let is_wanted = |address: &Address| {
                let is_needed =
                    address.part == Part::Patch || (nth == 0 && address.part == Part::Snapshot);
                address.number == segment.number && is_needed
            };
            if let Some(address) = Address::of(stored.key).filter(is_wanted) {
                let mut reading = reading.lock();
                reading.is_damaged |= reading.add(address, &stored.entry).is_err();
            }
        })?;
    }
    Ok(mem::take(&mut *reading.lock()).finish(link))
}
