//! `Collection`: a sequence of items. Except in a list or a stream, they can also be found by their names.
//!
//! A read touches only the stored items that it needs, and a change takes about logarithmic time. If the collection is
//! flat, the first change and the encoding at the end also take time in proportion to its size.

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use super::edits::Edits;
use super::item::{Item, Kind};
use super::large_collection::{LargeCollection, decode};
use super::packed::{Layout, Packed, Source, hash_of};
use crate::protocol::large::{Attachment, Content, Cursor, Damaged, Draft, Link, sizes};

/// Fewer bytes of removed items than this are not worth a compaction.
const MAX_GARBAGE: usize = 64 * 1024;

/// Cloning is cheap.
#[derive(Debug, Clone)]
pub(crate) struct Collection<'a> {
    form: Form<'a>,
    changes: u64,
    /// The length of the longest item that has been added.
    longest_added: usize,
    /// Set once a read has met damage. All further items then read as empty, so that only [`Collection::check`] fails.
    is_damaged: Cell<bool>,
}

#[derive(Debug, Clone)]
enum Form<'a> {
    Packed(Packed<'a>),
    Edited(Arc<Edits<'a>>),
    Large(Arc<LargeCollection>),
}

impl<'a> Collection<'a> {
    pub fn empty(kind: Kind) -> Collection<'a> {
        Collection::of(Packed::empty(kind))
    }

    /// Returns the collection that a flat value holds, if it holds one. Takes constant time.
    pub fn within(value: &'a [u8]) -> Option<Collection<'a>> {
        Packed::open(Source::Borrowed(value)).map(Collection::of)
    }

    /// Works like [`within`](Collection::within) for a value that may be large.
    pub fn stored(value: &'a [u8], attachment: Option<&Attachment>) -> Option<Collection<'a>> {
        match attachment {
            Some(attachment) => Collection::of_large(attachment.content(&Link::within(value)?)?),
            None => Collection::within(value),
        }
    }

    /// Returns the collection that a large value holds, if it holds one. Takes constant time.
    pub(super) fn of_large(content: &Arc<Content>) -> Option<Collection<'a>> {
        let large = LargeCollection::open(content)?;
        Some(Collection::in_form(Form::Large(Arc::new(large))))
    }

    pub(super) fn of(packed: Packed<'a>) -> Collection<'a> {
        Collection::in_form(Form::Packed(packed))
    }

    fn in_form(form: Form<'a>) -> Collection<'a> {
        Collection {
            form,
            changes: 0,
            longest_added: 0,
            is_damaged: Cell::new(false),
        }
    }

    /// Fails if any read so far has met damage. What has been read must not be used without this check.
    pub fn check(&self) -> Result<(), Damaged> {
        if self.is_damaged.get() {
            Err(Damaged)
        } else {
            Ok(())
        }
    }

    pub fn kind(&self) -> Kind {
        self.layout().kind
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.layout().count
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn encoded_len(&self) -> usize {
        self.layout().len()
    }

    /// Returns the most bytes that the present items can take, however many items are added.
    pub fn widest_len(&self) -> usize {
        self.layout().widest_len()
    }

    /// Returns a number that grows with each change.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    pub fn longest_added(&self) -> usize {
        self.longest_added
    }

    /// Returns the bytes that the next change must copy if a clone exists.
    pub fn added_bytes(&self) -> usize {
        match &self.form {
            Form::Packed(_) | Form::Large(_) => 0,
            Form::Edited(edits) => edits.added_bytes(),
        }
    }

    /// Returns the bytes of the patch so far, or None if the collection is flat.
    pub fn patch_len(&self) -> Option<usize> {
        match &self.form {
            Form::Packed(_) | Form::Edited(_) => None,
            Form::Large(large) => Some(large.draft.patch_len()),
        }
    }

    /// Returns the item at a position below the length.
    pub fn get(&self, position: usize) -> Item<'_> {
        match &self.form {
            Form::Packed(packed) => self.unless_damaged(packed.get(position)),
            Form::Edited(edits) => edits.get(position),
            Form::Large(large) => self.unless_damaged(large.get(position).ok()),
        }
    }

    /// Works like [`get`](Collection::get) for each position, but is faster.
    pub fn items(&self, positions: Range<usize>) -> Items<'_> {
        let order = match &self.form {
            Form::Packed(_) | Form::Edited(_) => Order::Positions(positions),
            Form::Large(large) => Order::Records(large.kind, large.records(positions)),
        };
        Items {
            collection: self,
            order,
        }
    }

    pub fn iter(&self) -> Items<'_> {
        self.items(0..self.len())
    }

    /// Returns the number of members of a sorted set that satisfy `is_before`, which must be the first members. If a
    /// `score` is given, those with a lower score must satisfy it, and those with a higher score must not.
    pub fn partition_point(
        &self,
        score: Option<f64>,
        is_before: impl Fn(Item<'_>) -> bool,
    ) -> usize {
        match &self.form {
            Form::Large(large) => self.unless_damaged(large.partition_point(score, is_before).ok()),
            _ => bisect(self.len(), |position| is_before(self.get(position))),
        }
    }

    /// Returns the position of the first record of a stream that is not below `key`.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        match &self.form {
            Form::Large(large) => self.unless_damaged(large.seek(key).ok()),
            _ => bisect(self.len(), |position| self.get(position).name < key),
        }
    }

    /// Returns the item with this name. The collection must have an index.
    pub fn find(&self, name: &[u8]) -> Option<Item<'_>> {
        match &self.form {
            Form::Packed(_) => self
                .index_from(hash_of(name), name)
                .next()
                .filter(|next| next.name == name),
            Form::Edited(edits) => edits.find(name),
            Form::Large(large) => self.unless_damaged(large.find(name).ok()),
        }
    }

    /// Yields the items from `cursor` on, each with its own cursor. A cursor is the hash of a name, so several
    /// items can share one. The collection must have an index.
    pub fn scan(&self, cursor: u32) -> impl Iterator<Item = (u32, Item<'_>)> {
        let items: Box<dyn Iterator<Item = Item<'_>>> = match &self.form {
            Form::Large(large) => {
                let found = self.unless_damaged(large.scan(cursor).ok().map(Some));
                Box::new(
                    found
                        .into_iter()
                        .flatten()
                        .map(|item| self.unless_damaged(item.ok())),
                )
            }
            _ => Box::new(self.index_from(cursor, b"")),
        };
        items.map(|item| (hash_of(item.name), item))
    }

    /// Inserts an element into a list, or a record into a stream.
    pub fn insert(&mut self, position: usize, element: &[u8]) -> Result<(), Damaged> {
        self.longest_added = self.longest_added.max(element.len());
        self.edit(
            |edits| edits.insert(position, element),
            |large| large.insert(position, element),
        )
    }

    /// Adds an item, or replaces the item with its name. The collection must have an index.
    pub fn put(&mut self, name: &[u8], value: &[u8]) -> Result<(), Damaged> {
        let item = Item { name, value };
        self.longest_added = self.longest_added.max(item.len());
        self.edit(|edits| edits.put(item), |large| large.put(item))
    }

    /// Removes the item with this name, if there is one. The collection must have an index.
    pub fn remove(&mut self, name: &[u8]) -> Result<(), Damaged> {
        if self.find(name).is_none() {
            return Ok(());
        }
        self.edit(|edits| edits.remove(name), |large| large.remove(name))
    }

    /// Removes the items at these positions, which must ascend.
    pub fn remove_at(&mut self, positions: &[usize]) -> Result<(), Damaged> {
        let mut runs = positions.chunk_by(|one, next| one + 1 == *next).rev();
        runs.try_for_each(|run| self.remove_range(run[0]..run[0] + run.len()))
    }

    pub fn remove_range(&mut self, positions: Range<usize>) -> Result<(), Damaged> {
        if positions.is_empty() {
            return Ok(());
        }
        self.edit(
            |edits| {
                positions
                    .clone()
                    .rev()
                    .for_each(|position| edits.remove_at(position))
            },
            |large| large.remove_range(positions.clone()),
        )
    }

    /// Does the work of the first change in advance, so that clones need not repeat it.
    pub fn unpack(&mut self) -> Result<(), Damaged> {
        self.check()?;
        if let Form::Packed(packed) = &self.form {
            let edits = Edits::begin(packed).inspect_err(|_| self.is_damaged.set(true))?;
            self.form = Form::Edited(Arc::new(edits));
        }
        Ok(())
    }

    /// Makes the collection large if it has the size for that. A change after a clone then copies only a few chunks,
    /// instead of all items that were added to the flat form.
    pub fn make_cheap_to_undo(&mut self) -> Result<(), Damaged> {
        if self.encoded_len() >= sizes().large_value {
            self.as_large()?;
        }
        Ok(())
    }

    /// Returns the draft of a large collection. Its other clones keep theirs.
    pub fn draft_mut(&mut self) -> Option<&mut Draft> {
        match &mut self.form {
            Form::Packed(_) | Form::Edited(_) => None,
            Form::Large(large) => Some(&mut Arc::make_mut(large).draft),
        }
    }

    /// Frees the removed items if they take much memory. A script can replace a large field any number of times.
    /// The conditions of [`encode`](Collection::encode) apply.
    pub fn compact(&mut self) {
        if let Form::Edited(edits) = &self.form
            && edits.added_bytes() > 2 * self.encoded_len() + MAX_GARBAGE
        {
            let packed = Packed::open(Source::Owned(edits.encode().into()));
            self.form = Form::Packed(packed.expect("an encoded collection can be opened"));
        }
    }

    /// Returns the flat value. The collection must be neither empty nor above the limit for collections.
    pub fn encode(&self) -> Result<Cow<'_, [u8]>, Damaged> {
        Ok(match &self.form {
            Form::Packed(packed) => packed.bytes().into(),
            Form::Edited(edits) => edits.encode().into(),
            Form::Large(large) => large.encode()?.into(),
        })
    }

    /// Converts the collection unless it is large already.
    pub(super) fn as_large(&mut self) -> Result<&LargeCollection, Damaged> {
        if let Form::Packed(_) = self.form {
            self.unpack()?;
        }
        if let Form::Edited(edits) = &self.form {
            let large =
                LargeCollection::build(self.kind(), self.len(), |position| edits.get(position));
            self.form = Form::Large(Arc::new(large));
        }
        let Form::Large(large) = &self.form else {
            unreachable!("the collection has been converted");
        };
        Ok(large)
    }

    fn layout(&self) -> Layout {
        match &self.form {
            Form::Packed(packed) => packed.layout,
            Form::Edited(edits) => edits.layout(),
            Form::Large(large) => large.layout(),
        }
    }

    /// Makes one change, in the way that suits the form.
    fn edit(
        &mut self,
        if_flat: impl FnOnce(&mut Edits<'a>),
        if_large: impl FnOnce(&mut LargeCollection) -> Result<(), Damaged>,
    ) -> Result<(), Damaged> {
        self.unpack()?;
        match &mut self.form {
            Form::Packed(_) => unreachable!("the collection has been unpacked"),
            Form::Edited(edits) => if_flat(Arc::make_mut(edits)),
            Form::Large(large) => {
                if_large(Arc::make_mut(large)).inspect_err(|_| self.is_damaged.set(true))?
            }
        }
        self.changes += 1;
        Ok(())
    }

    /// Yields the items of a flat collection in the order of the index, from this hash and name on.
    fn index_from<'s>(
        &'s self,
        hash: u32,
        name: &[u8],
    ) -> impl Iterator<Item = Item<'s>> + use<'a, 's> {
        let indexed = |slot| match &self.form {
            Form::Packed(packed) => self.unless_damaged(
                packed
                    .indexed(slot)
                    .and_then(|position| packed.get(position)),
            ),
            Form::Edited(edits) => edits.indexed(slot),
            Form::Large(_) => unreachable!("a large collection searches its own index"),
        };
        let first = bisect(self.len(), |slot| {
            let other = indexed(slot).name;
            (hash_of(other), other) < (hash, name)
        });
        (first..self.len()).map(indexed)
    }

    pub(super) fn unless_damaged<T: Default>(&self, found: Option<T>) -> T {
        match found {
            Some(found) if !self.is_damaged.get() => found,
            _ => {
                self.is_damaged.set(true);
                T::default()
            }
        }
    }
}

/// Yields consecutive items from either end.
pub(crate) struct Items<'a> {
    collection: &'a Collection<'a>,
    order: Order<'a>,
}

enum Order<'a> {
    Positions(Range<usize>),
    Records(Kind, Cursor<'a>),
}

impl<'a> Items<'a> {
    fn decode(&self, kind: Kind, record: Result<&'a [u8], Damaged>) -> Item<'a> {
        self.collection
            .unless_damaged(record.ok().and_then(|record| decode(kind, record)))
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        match &mut self.order {
            Order::Positions(positions) => Some(self.collection.get(positions.next()?)),
            Order::Records(kind, records) => {
                let (kind, record) = (*kind, records.next()?);
                Some(self.decode(kind, record))
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.order {
            Order::Positions(positions) => positions.size_hint(),
            Order::Records(_, records) => records.size_hint(),
        }
    }
}

impl<'a> DoubleEndedIterator for Items<'a> {
    fn next_back(&mut self) -> Option<Item<'a>> {
        match &mut self.order {
            Order::Positions(positions) => Some(self.collection.get(positions.next_back()?)),
            Order::Records(kind, records) => {
                let (kind, record) = (*kind, records.next_back()?);
                Some(self.decode(kind, record))
            }
        }
    }
}

impl ExactSizeIterator for Items<'_> {}

/// Returns the first number below `end` that does not satisfy `is_before`, or else `end`.
fn bisect(end: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (0, end);
    while low < high {
        let middle = low.midpoint(high);
        if is_before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
