//! `Collection`: a sequence of items. Except in a list, they can also be found by their names.
//!
//! A read touches only the stored items that it needs. The first change takes time in proportion to the size of the
//! collection, and so does the encoding at the end. The changes in between take about logarithmic time.

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use super::edits::Edits;
use super::item::{Item, Kind};
use super::packed::{Damaged, Layout, Packed, Source, hash_of};

/// Fewer bytes of removed items than this are not worth a compaction.
const MAX_GARBAGE: usize = 64 * 1024;

/// Cloning is cheap.
#[derive(Debug, Clone)]
pub(crate) struct Collection<'a> {
    form: Form<'a>,
    changes: u64,
    /// Set once a read has met damage. All further items then read as empty, so that only [`Collection::check`] fails.
    is_damaged: Cell<bool>,
}

#[derive(Debug, Clone)]
enum Form<'a> {
    Packed(Packed<'a>),
    Edited(Arc<Edits<'a>>),
}

impl<'a> Collection<'a> {
    pub fn empty(kind: Kind) -> Collection<'a> {
        Collection::of(Packed::empty(kind))
    }

    /// Returns the collection that a stored value holds, if it holds one. Takes constant time.
    pub fn within(value: &'a [u8]) -> Option<Collection<'a>> {
        Packed::open(Source::Borrowed(value)).map(Collection::of)
    }

    pub(super) fn of(packed: Packed<'a>) -> Collection<'a> {
        Collection {
            form: Form::Packed(packed),
            changes: 0,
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

    /// Returns the bytes that the next change must copy if a clone exists.
    pub fn added_bytes(&self) -> usize {
        match &self.form {
            Form::Packed(_) => 0,
            Form::Edited(edits) => edits.added_bytes(),
        }
    }

    /// Returns the item at a position below the length.
    pub fn get(&self, position: usize) -> Item<'_> {
        match &self.form {
            Form::Packed(packed) => self.unless_damaged(packed.get(position)),
            Form::Edited(edits) => edits.get(position),
        }
    }

    pub fn items(
        &self,
        positions: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Item<'_>> + ExactSizeIterator {
        positions.map(|position| self.get(position))
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Item<'_>> + ExactSizeIterator {
        self.items(0..self.len())
    }

    /// Returns the number of items that satisfy `is_before`, which must be the first items.
    pub fn partition_point(&self, is_before: impl Fn(Item<'_>) -> bool) -> usize {
        bisect(self.len(), |position| is_before(self.get(position)))
    }

    /// Returns the item with this name. The collection must not be a list.
    pub fn find(&self, name: &[u8]) -> Option<Item<'_>> {
        if let Form::Edited(edits) = &self.form {
            return edits.find(name);
        }
        let next = self.index_from(hash_of(name), name).next()?;
        (next.name == name).then_some(next)
    }

    /// Yields the items from `cursor` on, each with its own cursor. A cursor is the hash of a name, so several
    /// items can share one. The collection must not be a list.
    pub fn scan(&self, cursor: u32) -> impl Iterator<Item = (u32, Item<'_>)> {
        self.index_from(cursor, b"")
            .map(|item| (hash_of(item.name), item))
    }

    /// Inserts an element into a list.
    pub fn insert(&mut self, position: usize, element: &[u8]) -> Result<(), Damaged> {
        self.edit(|edits| edits.insert(position, element))
    }

    /// Adds an item, or replaces the item with its name. The collection must not be a list.
    pub fn put(&mut self, name: &[u8], value: &[u8]) -> Result<(), Damaged> {
        self.edit(|edits| edits.put(Item { name, value }))
    }

    /// Removes the item with this name, if there is one. The collection must not be a list.
    pub fn remove(&mut self, name: &[u8]) -> Result<(), Damaged> {
        if self.find(name).is_none() {
            return Ok(());
        }
        self.edit(|edits| edits.remove(name))
    }

    /// Removes the items at these positions, which must ascend.
    pub fn remove_at(
        &mut self,
        positions: impl DoubleEndedIterator<Item = usize>,
    ) -> Result<(), Damaged> {
        positions
            .rev()
            .try_for_each(|position| self.edit(|edits| edits.remove_at(position)))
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

    /// Frees the removed items if they take much memory. A script can replace a large field any number of times.
    /// The conditions of [`encode`](Collection::encode) apply.
    pub fn compact(&mut self) {
        if self.added_bytes() > 2 * self.encoded_len() + MAX_GARBAGE {
            let packed = Packed::open(Source::Owned(self.encode().into_owned().into()));
            self.form = Form::Packed(packed.expect("an encoded collection can be opened"));
        }
    }

    /// Returns the value to store. The collection must be neither empty nor too large for a value.
    pub fn encode(&self) -> Cow<'_, [u8]> {
        match &self.form {
            Form::Packed(packed) => packed.bytes().into(),
            Form::Edited(edits) => edits.encode().into(),
        }
    }

    fn layout(&self) -> Layout {
        match &self.form {
            Form::Packed(packed) => packed.layout,
            Form::Edited(edits) => edits.layout(),
        }
    }

    fn edit(&mut self, change: impl FnOnce(&mut Edits<'a>)) -> Result<(), Damaged> {
        self.unpack()?;
        let Form::Edited(edits) = &mut self.form else {
            unreachable!("the collection has been unpacked");
        };
        change(Arc::make_mut(edits));
        self.changes += 1;
        Ok(())
    }

    /// Yields the items in the order of the index, from this hash and name on.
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
        };
        let first = bisect(self.len(), |slot| {
            let other = indexed(slot).name;
            (hash_of(other), other) < (hash, name)
        });
        (first..self.len()).map(indexed)
    }

    fn unless_damaged<'i>(&self, item: Option<Item<'i>>) -> Item<'i> {
        match item {
            Some(item) if !self.is_damaged.get() => item,
            _ => {
                self.is_damaged.set(true);
                Item::default()
            }
        }
    }
}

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
