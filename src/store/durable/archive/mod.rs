//! `Archive`: keeps the contents of [large values](crate::protocol::large) on disk.
//!
//! The row of a key holds only links. The content of a link is in *segments*, each of which has a snapshot and the
//! patches that have followed it. The archive sits between the committer and the engine. It adds a write's patch to the
//! same batch as the key's row, together with a row that names the segments, so a power cut keeps all three or none.
//!
//! When the patches have made the segments a quarter larger than the content, a new segment begins. The snapshot of a
//! short content goes into the same batch. That of a long one is written piece by piece between other batches, and
//! until it is complete, the value needs the earlier segments too.
//!
//! A segment is removed when the last reference to it is dropped. Those references are the rows that name it, the
//! contents in memory that may still get a row or a patch, and the entries that a restart has not yet used or
//! discarded. The removals follow in later batches. Whatever a crash leaves of them is named by no row, and is removed
//! after the next start.

mod directory_row;
mod segment;
mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::{io, mem};

use smallvec::SmallVec;

use self::segment::{Address, Ledger, Part, Segment};
use self::snapshot::Snapshot;
use super::committer::Disk;
use super::engine::{Engine, OnStored};
use super::room::{Need, Room};
use super::row::{RowWrite, Stored};
use crate::protocol::large::{Attachment, Content, ContentId, Link, Patch, sizes};
use crate::protocol::placement::Key;
use crate::protocol::transactions::links_in;
use crate::protocol::versions::Entry;
use crate::sys::Mutex;

/// The most unused rows that are removed in one batch.
const REMOVALS: usize = 1_024;

/// A value with this many segments gets its next snapshot at once. Each restart may interrupt one.
const MAX_SEGMENTS: usize = 16;

/// The segments that hold one version of a content, oldest first. The first has a whole snapshot.
#[derive(Clone)]
struct Place(SmallVec<Arc<Segment>, 2>);

impl Place {
    fn last(&self) -> &Arc<Segment> {
        self.0.last().expect("a place has a segment")
    }

    /// Drops the segments that a later snapshot has replaced, and returns true if there were any.
    fn prune(&mut self) -> bool {
        let first = self.0.iter().rposition(|it| it.has_snapshot.load(SeqCst));
        self.0.drain(..first.unwrap_or(0)).count() > 0
    }

    fn wants_snapshot(&self, link: &Link) -> bool {
        let is_under_way = self.0.len() > 1 && !self.last().is_inherited;
        let (taken, needed) = (
            self.0.iter().map(|it| it.bytes()).sum::<u64>(),
            segment::snapshot_bytes(link),
        );
        !is_under_way && taken > needed + needed / 4 + sizes().large_value as u64 + 1_024
    }
}

/// The row that names the segments of one key.
struct Directory {
    number: u64,
    places: SmallVec<(ContentId, Place), 1>,
}

impl Directory {
    fn address(&self) -> Address {
        Address {
            number: self.number,
            part: Part::Directory,
            index: 0,
        }
    }

    fn row_write(&self, key: &[u8]) -> RowWrite {
        let numbers = |place: &Place| place.0.iter().map(|segment| segment.number).collect();
        let listings = self.places.iter().map(|(id, place)| (*id, numbers(place)));
        self.address()
            .row_write(Some(&directory_row::encode(key, listings)))
    }
}

#[derive(Default)]
struct State {
    /// The highest number of a segment or a directory row.
    last_number: u64,
    /// What the disk holds for each key with links. The keys are as they are on disk.
    directories: BTreeMap<Vec<u8>, Directory>,
    /// The places of the contents that are in memory.
    places: BTreeMap<ContentId, (Weak<Content>, Place)>,
    /// The snapshots that are written in the background.
    snapshots: VecDeque<Snapshot>,
    /// True if a snapshot has been completed since the last batch.
    may_prune: bool,
}

/// The places of the contents that were on disk when the archive was opened. They stay for as long as this exists.
#[derive(Default)]
pub(crate) struct Inheritance(BTreeMap<ContentId, Place>);

/// Shared between threads.
pub(crate) struct Archive {
    engine: Arc<dyn Engine>,
    ledger: Arc<Ledger>,
    /// The lock is never held while the disk is used.
    state: Mutex<State>,
    /// Spares the batches that lock until the first large value.
    is_used: AtomicBool,
}

impl Archive {
    /// Reads all rows of `engine`, and passes those of keys to `on_stored`. Their links have no contents.
    pub fn open(
        engine: &Arc<dyn Engine>,
        on_stored: &OnStored<'_>,
    ) -> io::Result<(Arc<Archive>, Inheritance)> {
        let (ledger, found) = (Arc::default(), Mutex::new((BTreeMap::new(), Vec::new())));
        engine.load(&|stored| {
            let Some(address) = Address::of(stored.key) else {
                return on_stored(stored);
            };
            let (segments, directories) = &mut *found.lock();
            let (number, value) = (
                address.number,
                stored.entry.value.as_deref().unwrap_or_default(),
            );
            if address.part == Part::Directory {
                return directories.push((number, directory_row::decode(value)));
            }
            let segment = segments
                .entry(number)
                .or_insert_with(|| Segment::new(number, true, &ledger));
            segment.count(address, value.len());
        })?;
        let ((segments, directories), mut inheritance) =
            (found.into_inner(), Inheritance::default());
        let mut state = State {
            last_number: segments.keys().copied().max().unwrap_or(0),
            ..State::default()
        };
        for (number, row) in directories {
            let (key, listings) = row.ok_or_else(damaged)?;
            let mut places = SmallVec::new();
            for (id, numbers) in listings {
                let segments = numbers.iter().map(|number| segments.get(number).cloned());
                let place = Place(Option::from_iter(segments).ok_or_else(damaged)?);
                inheritance.0.insert(id, place.clone());
                places.push((id, place));
            }
            state.directories.insert(key, Directory { number, places });
            state.last_number = state.last_number.max(number);
        }
        let archive = Archive {
            engine: engine.clone(),
            ledger,
            is_used: (state.last_number > 0).into(),
            state: Mutex::new(state),
        };
        Ok((Arc::new(archive), inheritance))
    }

    /// Returns true if this key on disk belongs to the archive, and not to an entry.
    pub fn owns(key: Key<'_>) -> bool {
        Address::of(key).is_some()
    }

    /// Reads the contents of an entry that was on disk when the archive was opened. Call this only while no range of
    /// rows is being read on this thread.
    pub fn attach(
        &self,
        key: Key<'_>,
        mut entry: Entry,
        inheritance: &Inheritance,
    ) -> io::Result<Entry> {
        let mut attachment = Attachment::default();
        for link in links_in(entry.value.as_deref().unwrap_or_default()) {
            let unreadable =
                || io::Error::other(format!("the large value of {key} is damaged or incomplete"));
            let place = inheritance.0.get(&link.id).ok_or_else(unreadable)?;
            let known = self
                .state
                .lock()
                .places
                .get(&link.id)
                .and_then(|(content, _)| content.upgrade());
            let content = match known {
                Some(content) => content,
                None => Arc::new(
                    segment::load(&*self.engine, &place.0, link)?.map_err(|_| unreadable())?,
                ),
            };
            self.state.lock().remember(&content, place.clone());
            attachment.contents.push(content);
        }
        entry.value = entry.value.map(|value| value.with_attachment(attachment));
        Ok(entry)
    }

    /// Returns true if a row can name this content without a snapshot.
    pub fn has(&self, id: &ContentId) -> bool {
        self.state.lock().places.contains_key(id)
    }

    /// Returns the bytes of the segments that are in use.
    pub fn bytes(&self) -> u64 {
        self.ledger.bytes.load(SeqCst)
    }

    /// Returns true if none of the archive's rows is on disk once the queue has been written.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.directories.is_empty() && self.ledger.is_empty()
    }

    /// Writes a snapshot piece by piece, so that the content's first row holds up no other key. Blocks until that is
    /// done, and returns false if the disk is full or has failed.
    pub fn save(&self, content: &Arc<Content>, disk: &Disk) -> bool {
        self.is_used.store(true, SeqCst);
        let segment = self.state.lock().new_segment(&self.ledger);
        for row_write in Snapshot::new(content, &segment) {
            let has_room = disk.check_room(Need::Page(row_write.size() as u64)).is_ok();
            if !has_room || !disk.wait(disk.append([row_write])) {
                return false;
            }
        }
        segment.has_snapshot.store(true, SeqCst);
        self.state
            .lock()
            .remember(content, Place(SmallVec::from([segment])));
        true
    }

    /// Forgets the contents that have left the memory, so that their segments can go.
    pub fn forget_unused(&self) {
        if self.is_used.load(SeqCst) {
            let mut state = self.state.lock();
            state.places.retain(|_, (content, place)| {
                place.prune();
                content.strong_count() > 0
            });
        }
    }

    /// Removes some unused rows, or else writes one piece of a snapshot. Blocks for one batch, and returns false if
    /// there was nothing to do. Only one thread may call this.
    pub fn work(&self, disk: &Disk) -> bool {
        if !self.is_used.load(SeqCst) || disk.check_room(Need::Deletion).is_err() {
            return false;
        }
        let removals = self.ledger.take_garbage(REMOVALS);
        if !removals.is_empty() {
            return disk.wait(disk.append(removals));
        }
        let Some(mut snapshot) = self.state.lock().snapshots.pop_front() else {
            return false;
        };
        // Its value has been deleted, or its write has been rolled back.
        if Arc::strong_count(&snapshot.segment) == 1 {
            return true;
        }
        if disk.check_room(Need::Value).is_err() {
            self.state.lock().snapshots.push_back(snapshot);
            return false;
        }
        let Some(row_write) = snapshot.next() else {
            snapshot.segment.has_snapshot.store(true, SeqCst);
            self.state.lock().may_prune = true;
            return disk.wait(disk.append([RowWrite::without_effect()]));
        };
        self.state.lock().snapshots.push_back(snapshot);
        disk.wait(disk.append([row_write]))
    }

    /// Returns the archive's own row writes for a batch.
    fn rows_for(&self, row_writes: &mut [RowWrite]) -> Vec<RowWrite> {
        let (mut state, mut added) = (self.state.lock(), Vec::new());
        let mut changed = BTreeMap::new();
        for row_write in row_writes {
            let old = state.directories.remove(&row_write.key);
            let Some(attachment) = row_write.attachment.take() else {
                added.extend(old.map(|old| old.address().row_write(None)));
                continue;
            };
            let mut directory = Directory {
                number: old.map_or_else(|| state.new_number(), |old| old.number),
                places: SmallVec::new(),
            };
            for content in &attachment.contents {
                let patch = attachment
                    .patch
                    .as_deref()
                    .filter(|it| it.result == content.link);
                let place = state.place(content, patch, &self.ledger, &mut added);
                directory.places.push((content.link.id, place));
            }
            changed.insert(row_write.key.clone(), directory);
        }
        if mem::take(&mut state.may_prune) {
            for (key, directory) in &mut state.directories {
                let pruned = directory.places.iter_mut().map(|(_, place)| place.prune());
                if pruned.filter(|is_pruned| *is_pruned).count() > 0 {
                    added.push(directory.row_write(key));
                }
            }
        }
        added.extend(
            changed
                .iter()
                .map(|(key, directory)| directory.row_write(key)),
        );
        state.directories.extend(changed);
        added
    }
}

impl State {
    fn new_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn new_segment(&mut self, ledger: &Arc<Ledger>) -> Arc<Segment> {
        Segment::new(self.new_number(), false, ledger)
    }

    fn remember(&mut self, content: &Arc<Content>, place: Place) {
        self.places
            .insert(content.link.id, (Arc::downgrade(content), place));
    }

    fn known_place(&mut self, link: &Link) -> Option<Place> {
        let (_, place) = self.places.get_mut(&link.id)?;
        place.prune();
        Some(place.clone())
    }

    /// Returns where a content is once the rows that this adds to `added` have been written.
    fn place(
        &mut self,
        content: &Arc<Content>,
        patch: Option<&Patch>,
        ledger: &Arc<Ledger>,
        added: &mut Vec<RowWrite>,
    ) -> Place {
        let link = &content.link;
        let mut place = self.known_place(link);
        if place.is_none()
            && let Some(patch) = patch
            && let Some(mut of_base) = patch.base.and_then(|base| self.known_place(&base))
        {
            if !of_base.wants_snapshot(link) {
                // Mutation: `added.push(of_base.last().add(Part::Patch, patch.bytes()))` → `()`
                // fails `middle_of_changes`.
                added.push(of_base.last().add(Part::Patch, patch.bytes()));
                place = Some(of_base);
            } else if link.is_long() && of_base.0.len() < MAX_SEGMENTS {
                // The patch goes into the new segment, so that every segment that a row names has a row itself.
                let segment = self.new_segment(ledger);
                added.push(segment.add(Part::Patch, patch.bytes()));
                self.snapshots.push_back(Snapshot::new(content, &segment));
                of_base.0.push(segment);
                place = Some(of_base);
            }
        }
        let place = place.unwrap_or_else(|| {
            let segment = self.new_segment(ledger);
            added.extend(Snapshot::new(content, &segment));
            segment.has_snapshot.store(true, SeqCst);
            Place(SmallVec::from([segment]))
        });
        self.remember(content, place.clone());
        place
    }
}

impl Engine for Archive {
    fn add_own_rows(&self, row_writes: &mut Vec<RowWrite>) {
        if row_writes.iter().any(|it| it.attachment.is_some()) {
            self.is_used.store(true, SeqCst);
        }
        if self.is_used.load(SeqCst) && !row_writes.is_empty() {
            let added = self.rows_for(row_writes);
            row_writes.extend(added);
        }
    }

    fn append(&self, row_writes: Vec<RowWrite>) -> io::Result<()> {
        self.engine.append(row_writes)
    }

    fn sync(&self) -> io::Result<()> {
        self.engine.sync()
    }

    fn has_newer(&self, row_write: &RowWrite) -> io::Result<bool> {
        self.engine.has_newer(row_write)
    }

    fn load(&self, on_stored: &OnStored<'_>) -> io::Result<()> {
        self.engine.load(&only_keys(on_stored))
    }

    fn load_range(&self, points: RangeInclusive<u32>, on_stored: &OnStored<'_>) -> io::Result<()> {
        self.engine.load_range(points, &only_keys(on_stored))
    }

    fn load_key(&self, key: Key<'_>, on_stored: &OnStored<'_>) -> io::Result<()> {
        self.engine.load_key(key, on_stored)
    }

    fn room(&self) -> io::Result<Room> {
        self.engine.room()
    }
}

fn only_keys(on_stored: &OnStored<'_>) -> impl Fn(Stored<'_>) + Sync {
    move |stored| {
        if !Archive::owns(stored.key) {
            on_stored(stored);
        }
    }
}

fn damaged() -> io::Error {
    io::Error::other(
        "a row that names the segments of a large value is damaged, or a segment is missing",
    )
}
