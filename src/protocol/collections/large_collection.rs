//! `LargeCollection`: a collection in the records of a [large value](crate::protocol::large).
//!
//! A list or a stream has one record for each item. Any other collection of N items has N records of an index, and
//! then N records of items. An item begins with its *key*, by which the items are ordered.
//!
//! | kind | the key | the rest of the item |
//! |---|---|---|
//! | hash | 6 bytes for a number that grows with each new item | 3 bytes for the name's length, the name, the value |
//! | set | the same | the name |
//! | sorted set | 8 bytes for the score, and the name | nothing |
//!
//! A record of the index has 6 bytes for the [`tag`] of a name, and then the item's key. The index is ordered by tag.
//! The score is a little-endian `f64`, and all other numbers are big-endian.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::item::{Item, Kind};
use super::packed::{Layout, hash_of};
use crate::protocol::large::{Content, Cursor, Damaged, Draft, Head, Tree};

const TAG_LEN: usize = 6;
const NUMBER_LEN: usize = 6;
const NAME_LEN_LEN: usize = 3;

/// The most bytes of an item, whatever the limit for values is.
pub(crate) const MAX_ITEM: usize = (1 << (8 * NAME_LEN_LEN)) - 1;

/// Returns the cursor of a scan, followed by 16 bits that depend on the whole name even if it is long.
fn tag(name: &[u8]) -> u64 {
    u64::from(hash_of(name)) << 16 | xxh3_64(name) >> 48
}

fn six_bytes(number: u64) -> [u8; 6] {
    let [_, _, bytes @ ..] = number.to_be_bytes();
    bytes
}

/// Returns the tag or the number with which a record begins, or 0 if it is too short.
#[inline]
fn leading_number(record: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    bytes[2..].copy_from_slice(record.first_chunk::<6>().unwrap_or(&[0; 6]));
    u64::from_be_bytes(bytes)
}

/// Passes the parts of an item's record to `put`.
fn with_record<T>(kind: Kind, number: u64, item: Item<'_>, put: impl FnOnce(&[&[u8]]) -> T) -> T {
    let [_, name_len @ ..] = (item.name.len() as u32).to_be_bytes();
    match kind {
        Kind::List | Kind::Stream => put(&[item.name]),
        Kind::Set => put(&[&six_bytes(number), item.name]),
        Kind::Hash => put(&[&six_bytes(number), &name_len, item.name, item.value]),
        Kind::SortedSet => put(&[item.value, item.name]),
    }
}

/// Passes the parts of an item's record in the index to `put`.
fn with_entry<T>(kind: Kind, number: u64, item: Item<'_>, put: impl FnOnce(&[&[u8]]) -> T) -> T {
    let tag = six_bytes(tag(item.name));
    match kind {
        Kind::SortedSet => put(&[&tag, item.value, item.name]),
        _ => put(&[&tag, &six_bytes(number)]),
    }
}

#[inline]
pub(super) fn decode(kind: Kind, record: &[u8]) -> Option<Item<'_>> {
    let (name, value) = match kind {
        Kind::List | Kind::Stream => (record, &b""[..]),
        Kind::Set => (record.get(NUMBER_LEN..)?, &b""[..]),
        Kind::Hash => {
            let (&[high, middle, low], rest) = record.get(NUMBER_LEN..)?.split_first_chunk()?;
            rest.split_at_checked(u32::from_be_bytes([0, high, middle, low]) as usize)?
        }
        Kind::SortedSet => {
            let (score, name) = record.split_first_chunk()?;
            if f64::from_le_bytes(*score).is_nan() {
                return None;
            }
            (name, &score[..])
        }
    };
    Some(Item { name, value })
}

/// Cloning takes constant time.
#[derive(Clone)]
pub(super) struct LargeCollection {
    pub kind: Kind,
    pub draft: Draft,
}

/// An item that has been found by its name.
struct Found<'a> {
    /// The position of its record in the index.
    slot: usize,
    /// Its position among the items. A sorted set can answer a lookup without it.
    position: Option<usize>,
    record: &'a [u8],
    item: Item<'a>,
}

impl LargeCollection {
    pub fn open(content: &Arc<Content>) -> Option<LargeCollection> {
        Some(LargeCollection {
            kind: Kind::numbered(content.link.type_number)?,
            draft: Draft::of(content.clone()),
        })
    }

    /// `item` returns each of the `count` items. They must be in the order of their kind, and have distinct names.
    pub fn build<'a>(
        kind: Kind,
        count: usize,
        item: impl Fn(usize) -> Item<'a>,
    ) -> LargeCollection {
        let draft = Draft::build(|put| {
            if kind.has_index() {
                let mut index = Vec::from_iter((0..count).map(|at| (tag(item(at).name), at)));
                index.sort_unstable();
                for (_, at) in index {
                    with_entry(kind, at as u64, item(at), &mut *put);
                }
            }
            (0..count).for_each(|at| with_record(kind, at as u64, item(at), &mut *put));
        });
        LargeCollection { kind, draft }
    }

    fn tree(&self) -> &Tree {
        self.draft.tree()
    }

    pub fn len(&self) -> usize {
        self.tree().len() - self.first_item()
    }

    /// Returns the position of the first item among the records.
    fn first_item(&self) -> usize {
        if self.kind.has_index() {
            self.tree().len() / 2
        } else {
            0
        }
    }

    /// Returns the layout that the flat value would have.
    pub fn layout(&self) -> Layout {
        let (count, bytes) = (self.len(), self.tree().totals().bytes);
        let without = |overhead: usize| bytes.saturating_sub(count.saturating_mul(overhead));
        let data_len = match self.kind {
            Kind::List | Kind::Stream => bytes,
            Kind::Set => without(TAG_LEN + 2 * NUMBER_LEN),
            Kind::Hash => without(TAG_LEN + 2 * NUMBER_LEN + NAME_LEN_LEN),
            Kind::SortedSet => without(TAG_LEN) / 2,
        };
        Layout::new(self.kind, count, data_len)
    }

    pub fn get(&self, position: usize) -> Result<Item<'_>, Damaged> {
        decode(self.kind, self.tree().get(self.first_item() + position)?).ok_or(Damaged)
    }

    /// Yields the records of these items, for [`decode`].
    pub fn records(&self, positions: Range<usize>) -> Cursor<'_> {
        let first = self.first_item();
        self.tree()
            .records(first + positions.start..first + positions.end)
    }

    /// Works like [`Collection::partition_point`](super::Collection::partition_point).
    pub fn partition_point(
        &self,
        score: Option<f64>,
        is_before: impl Fn(Item<'_>) -> bool,
    ) -> Result<usize, Damaged> {
        self.search_members(self.first_item(), score, is_before)
    }

    /// Works like [`Collection::seek`](super::Collection::seek).
    pub fn seek(&self, key: &[u8]) -> Result<usize, Damaged> {
        let known = key.len().min(size_of::<Head>());
        let by_head = |head: Head| {
            let order = head[..known].cmp(&key[..known]);
            // A short record's head is filled up with zeros, so only a key that ends with another byte is decisive.
            let is_decided = order.is_ne() || (known == key.len() && key.last() != Some(&0));
            is_decided.then_some(order.is_lt())
        };
        let found = self
            .tree()
            .search(0..self.len(), by_head, |record| record < key);
        Ok(found?.0)
    }

    /// Searches a sorted set whose items begin at `first`, and returns a position among the items.
    fn search_members(
        &self,
        first: usize,
        score: Option<f64>,
        is_before: impl Fn(Item<'_>) -> bool,
    ) -> Result<usize, Damaged> {
        let by_head = |head: Head| {
            let order = f64::from_le_bytes(head).partial_cmp(&score?)?;
            order.is_ne().then_some(order.is_lt())
        };
        let is_before = |record: &[u8]| decode(self.kind, record).is_some_and(&is_before);
        Ok(self
            .tree()
            .search(first..self.tree().len(), by_head, is_before)?
            .0
            - first)
    }

    /// Returns the first record at `positions` that begins with at least this number, and its position.
    fn search_number(
        &self,
        positions: Range<usize>,
        number: u64,
    ) -> Result<(usize, Option<&[u8]>), Damaged> {
        let is_before = |record: &[u8]| leading_number(record) < number;
        let end = positions.end;
        match self
            .tree()
            .search(positions, |head| Some(is_before(&head)), is_before)?
        {
            (position, None) if position < end => Ok((position, Some(self.tree().get(position)?))),
            found => Ok(found),
        }
    }

    /// Returns the item to which the record `entry` in this slot of the index belongs.
    fn indexed<'a>(&'a self, slot: usize, entry: &'a [u8]) -> Result<Found<'a>, Damaged> {
        let (mut record, mut position) = (entry.get(TAG_LEN..).ok_or(Damaged)?, None);
        if self.kind != Kind::SortedSet {
            let (first, number) = (self.first_item(), leading_number(record));
            let (at, found) = self.search_number(first..self.tree().len(), number)?;
            record = found
                .filter(|found| leading_number(found) == number)
                .ok_or(Damaged)?;
            position = Some(at - first);
        }
        let item = decode(self.kind, record).ok_or(Damaged)?;
        Ok(Found {
            slot,
            position,
            record,
            item,
        })
    }

    /// Returns the item with this name, or else the slot of the index at which the name belongs.
    fn look_up(&self, name: &[u8]) -> Result<Result<Found<'_>, usize>, Damaged> {
        let (tag, end) = (tag(name), self.first_item());
        let (mut slot, mut next) = self.search_number(0..end, tag)?;
        while let Some(entry) = next.filter(|entry| leading_number(entry) == tag) {
            let found = self.indexed(slot, entry)?;
            if found.item.name == name {
                return Ok(Ok(found));
            }
            slot += 1;
            next = self.tree().records(slot..end).next().transpose()?;
        }
        Ok(Err(slot))
    }

    pub fn find(&self, name: &[u8]) -> Result<Option<Item<'_>>, Damaged> {
        Ok(self.look_up(name)?.ok().map(|found| found.item))
    }

    /// Yields the items in the order of the index, from this cursor on.
    pub fn scan(
        &self,
        cursor: u32,
    ) -> Result<impl Iterator<Item = Result<Item<'_>, Damaged>>, Damaged> {
        let end = self.first_item();
        let (first, _) = self.search_number(0..end, u64::from(cursor) << 16)?;
        // A range that does not reach to the end keeps a remote index from being fetched in large parts.
        Ok((first..end).map(|slot| Ok(self.indexed(slot, self.tree().get(slot)?)?.item)))
    }

    /// Inserts an element into a list.
    pub fn insert(&mut self, position: usize, element: &[u8]) -> Result<(), Damaged> {
        self.draft.put(position..position, &[element])
    }

    /// Adds an item to a collection with an index, or replaces the item with its name.
    pub fn put(&mut self, item: Item<'_>) -> Result<(), Damaged> {
        let (kind, first, end) = (self.kind, self.first_item(), self.tree().len());
        let (slots, number, replaced) = match self.look_up(item.name)? {
            Ok(found) => (
                found.slot..found.slot + 1,
                leading_number(found.record),
                Some(first + self.position_of(&found)?),
            ),
            Err(slot) if kind == Kind::SortedSet || first == end => (slot..slot, 0, None),
            Err(slot) => (
                slot..slot,
                leading_number(self.tree().get(end - 1)?) + 1,
                None,
            ),
        };
        let mut positions = replaced.map_or(end..end, |at| at..at + 1);
        if kind == Kind::SortedSet {
            if replaced.is_some() {
                self.draft.remove(positions)?;
            }
            let at = first
                + self.search_members(first, Some(item.score()), |other| other.precedes(item))?;
            positions = at..at;
        }
        with_record(kind, number, item, |parts| self.draft.put(positions, parts))?;
        // The index comes last, because it moves the items.
        if kind == Kind::SortedSet || replaced.is_none() {
            with_entry(kind, number, item, |parts| self.draft.put(slots, parts))?;
        }
        Ok(())
    }

    /// Removes the item with this name, if there is one.
    pub fn remove(&mut self, name: &[u8]) -> Result<(), Damaged> {
        let Ok(found) = self.look_up(name)? else {
            return Ok(());
        };
        let (slot, at) = (found.slot, self.first_item() + self.position_of(&found)?);
        self.draft.remove(at..at + 1)?;
        self.draft.remove(slot..slot + 1)
    }

    pub fn remove_range(&mut self, positions: Range<usize>) -> Result<(), Damaged> {
        if !self.kind.has_index() {
            return self.draft.remove(positions);
        }
        let mut slots = Vec::with_capacity(positions.len());
        for record in self.records(positions.clone()) {
            let item = decode(self.kind, record?).ok_or(Damaged)?;
            slots.push(self.look_up(item.name)?.or(Err(Damaged))?.slot);
        }
        slots.sort_unstable();
        let first = self.first_item();
        self.draft
            .remove(first + positions.start..first + positions.end)?;
        for adjacent in slots.chunk_by(|one, next| one + 1 == *next).rev() {
            self.draft
                .remove(adjacent[0]..adjacent[0] + adjacent.len())?;
        }
        Ok(())
    }

    fn position_of(&self, found: &Found<'_>) -> Result<usize, Damaged> {
        match found.position {
            Some(position) => Ok(position),
            None => {
                self.partition_point(Some(found.item.score()), |other| other.precedes(found.item))
            }
        }
    }

    /// Returns the flat value.
    pub fn encode(&self) -> Result<Vec<u8>, Damaged> {
        let items = self
            .records(0..self.len())
            .map(|record| decode(self.kind, record?).ok_or(Damaged));
        let items = Result::<Vec<_>, _>::from_iter(items)?;
        let mut index = Vec::new();
        if self.kind.has_index() {
            index.extend(
                items
                    .iter()
                    .zip(0_u32..)
                    .map(|(item, at)| (hash_of(item.name), at)),
            );
            let name = |at: u32| items[at as usize].name;
            index.sort_unstable_by(|one, other| {
                one.0
                    .cmp(&other.0)
                    .then_with(|| name(one.1).cmp(name(other.1)))
            });
        }
        let layout = Layout::new(
            self.kind,
            items.len(),
            items.iter().map(|item| item.len()).sum(),
        );
        Ok(layout.encode(
            items.into_iter(),
            index.into_iter().map(|(_, at)| at as usize),
        ))
    }

    /// Checks everything that the other methods rely on, and returns the length of the longest item.
    pub fn verify(&self) -> Result<usize, Damaged> {
        let (kind, first) = (self.kind, self.first_item());
        let (mut longest, mut checksum, mut previous) = (0, 0_u64, None);
        for record in self.records(0..self.len()) {
            let record = record?;
            let (number, item) = (leading_number(record), decode(kind, record).ok_or(Damaged)?);
            let follows = |(other_number, other): (u64, Item<'_>)| match kind {
                Kind::List | Kind::Stream => true,
                Kind::SortedSet => other.precedes(item),
                Kind::Hash | Kind::Set => other_number < number,
            };
            let is_number_too_high = matches!(kind, Kind::Hash | Kind::Set) && number >> 47 != 0;
            if !previous.replace((number, item)).is_none_or(follows) || is_number_too_high {
                return Err(Damaged);
            }
            if kind.has_index() {
                checksum = checksum.wrapping_add(with_entry(kind, number, item, |parts| {
                    xxh3_64(&parts.concat())
                }));
            }
            longest = longest.max(item.len());
        }
        let mut previous_tag = None;
        for (slot, entry) in self.tree().records(0..first).enumerate() {
            let (entry, tag) = entry.map(|entry| (entry, Some(leading_number(entry))))?;
            // A name that occurs twice has its tag twice, and a lookup finds its first slot.
            let is_found = || {
                Ok(self
                    .look_up(self.indexed(slot, entry)?.item.name)?
                    .is_ok_and(|it| it.slot == slot))
            };
            if tag < previous_tag || (tag == previous_tag && !is_found()?) {
                return Err(Damaged);
            }
            (checksum, previous_tag) = (checksum.wrapping_sub(xxh3_64(entry)), tag);
        }
        let is_balanced = !kind.has_index() || first == self.len();
        (checksum == 0 && is_balanced && self.len() > 0)
            .then_some(longest)
            .ok_or(Damaged)
    }
}

impl fmt::Debug for LargeCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.layout().fmt(f)
    }
}
