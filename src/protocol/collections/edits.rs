//! `Edits`: a collection that is being changed.
//!
//! Its stored items stay where they are, and only their ids move. The id of a stored item is its stored position, and
//! the ids of the added items follow.

use super::item::{Item, Kind};
use super::packed::{Layout, Packed, hash_of};
use super::rope::Rope;
use crate::protocol::large::Damaged;

type Id = u32;

#[derive(Debug, Clone)]
pub(super) struct Edits<'a> {
    stored: Packed<'a>,
    /// All items that have been added, even if they have been removed again.
    added: Vec<Added>,
    added_data: Vec<u8>,
    order: Rope<Id>,
    /// The ids with the hashes of their names, in the order of the stored index. It is empty for a list.
    index: Rope<(u32, Id)>,
    data_len: usize,
}

#[derive(Debug, Clone, Copy)]
struct Added {
    /// Where the name begins in `added_data`, where the value begins, and where the value ends.
    bounds: [u32; 3],
    /// The id that the field had when it was first inserted. These ids ascend in the order of a hash or a set.
    first_id: Id,
}

impl<'a> Edits<'a> {
    /// Checks the whole collection, because the other methods rely on its order and its index.
    pub fn begin(stored: &Packed<'a>) -> Result<Edits<'a>, Damaged> {
        let Layout {
            kind,
            count,
            data_len,
            ..
        } = stored.layout;
        let (mut hashes, mut previous) = (Vec::with_capacity(count), Item::default());
        for position in 0..count {
            let item = stored.get(position).ok_or(Damaged)?;
            if kind == Kind::SortedSet && position > 0 && !previous.precedes(item) {
                return Err(Damaged);
            }
            if kind.has_index() {
                hashes.push(hash_of(item.name));
            }
            previous = item;
        }
        let mut index = Vec::with_capacity(hashes.len() + 1);
        for slot in 0..hashes.len() {
            let position = stored.indexed(slot).ok_or(Damaged)?;
            index.push((hashes[position], position as Id));
        }
        // A strict order also proves that the index has every item, and that the names are distinct.
        let name = |id: Id| stored.get(id as usize).map(|item| item.name);
        if !index.is_sorted_by(|&(hash, id), &(next_hash, next)| {
            hash < next_hash || (hash == next_hash && name(id) < name(next))
        }) {
            return Err(Damaged);
        }
        Ok(Edits {
            stored: stored.clone(),
            added: Vec::new(),
            added_data: Vec::new(),
            order: Rope::new((0..count as Id).collect()),
            index: Rope::new(index),
            data_len,
        })
    }

    pub fn layout(&self) -> Layout {
        Layout::new(self.kind(), self.order.len(), self.data_len)
    }

    /// Returns the memory of the added items.
    pub fn added_bytes(&self) -> usize {
        self.added_data.len() + size_of_val(&self.added[..])
    }

    pub fn get(&self, position: usize) -> Item<'_> {
        self.item(self.order.get(position))
    }

    pub fn indexed(&self, slot: usize) -> Item<'_> {
        self.item(self.index.get(slot).1)
    }

    pub fn find(&self, name: &[u8]) -> Option<Item<'_>> {
        self.search(name).ok().map(|slot| self.indexed(slot))
    }

    /// Inserts an element into a list.
    pub fn insert(&mut self, position: usize, element: &[u8]) {
        let id = self.add(
            Item {
                name: element,
                value: b"",
            },
            None,
        );
        self.order.insert(position, id);
    }

    /// Adds an item to a collection with an index, or replaces the item with its name.
    pub fn put(&mut self, item: Item<'_>) {
        let (slot, replaced) = match self.search(item.name) {
            Ok(slot) => (slot, Some(self.remove_slot(slot))),
            Err(slot) => (slot, None),
        };
        let id = self.add(item, replaced);
        self.index.insert(slot, (hash_of(item.name), id));
        self.order.insert(self.position_of(id), id);
    }

    pub fn remove(&mut self, name: &[u8]) {
        if let Ok(slot) = self.search(name) {
            self.remove_slot(slot);
        }
    }

    pub fn remove_at(&mut self, position: usize) {
        let id = self.order.remove(position);
        self.data_len -= self.item(id).len();
        if self.kind().has_index() {
            let slot = self
                .search(self.item(id).name)
                .expect("the index has every item");
            self.index.remove(slot);
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut positions = vec![0; self.next_id() as usize];
        for (id, position) in self.order.iter().zip(0_u32..) {
            positions[id as usize] = position;
        }
        let index = self
            .index
            .iter()
            .map(|(_, id)| positions[id as usize] as usize);
        self.layout()
            .encode(self.order.iter().map(|id| self.item(id)), index)
    }

    fn kind(&self) -> Kind {
        self.stored.layout.kind
    }

    fn next_id(&self) -> Id {
        (self.stored.layout.count + self.added.len()) as Id
    }

    fn added(&self, id: Id) -> Option<Added> {
        Some(self.added[(id as usize).checked_sub(self.stored.layout.count)?])
    }

    fn first_id(&self, id: Id) -> Id {
        self.added(id).map_or(id, |added| added.first_id)
    }

    fn item(&self, id: Id) -> Item<'_> {
        let Some(added) = self.added(id) else {
            return self
                .stored
                .get(id as usize)
                .expect("the stored items have been checked");
        };
        let [start, middle, end] = added.bounds.map(|bound| bound as usize);
        Item {
            name: &self.added_data[start..middle],
            value: &self.added_data[middle..end],
        }
    }

    /// Copies an item, and returns its id.
    fn add(&mut self, item: Item<'_>, replaced: Option<Id>) -> Id {
        let (id, start) = (self.next_id(), self.added_data.len());
        self.added.push(Added {
            bounds: [0, item.name.len(), item.len()].map(|offset| (start + offset) as u32),
            first_id: replaced.map_or(id, |replaced| self.first_id(replaced)),
        });
        self.added_data.reserve(item.len());
        self.added_data.extend_from_slice(item.name);
        self.added_data.extend_from_slice(item.value);
        self.data_len += item.len();
        id
    }

    fn remove_slot(&mut self, slot: usize) -> Id {
        let (_, id) = self.index.remove(slot);
        self.order.remove(self.position_of(id));
        self.data_len -= self.item(id).len();
        id
    }

    /// Returns the slot of the index that has this name, or else the slot where the name belongs.
    fn search(&self, name: &[u8]) -> Result<usize, usize> {
        let wanted = hash_of(name);
        let compare =
            |(hash, id): (u32, Id)| hash.cmp(&wanted).then_with(|| self.item(id).name.cmp(name));
        let slot = self.index.partition_point(|entry| compare(*entry).is_lt());
        if slot < self.index.len() && compare(self.index.get(slot)).is_eq() {
            Ok(slot)
        } else {
            Err(slot)
        }
    }

    /// Returns where an item is, or belongs, in a collection with an index.
    fn position_of(&self, id: Id) -> usize {
        if self.kind() == Kind::SortedSet {
            let item = self.item(id);
            return self
                .order
                .partition_point(|other| self.item(*other).precedes(item));
        }
        let first_id = self.first_id(id);
        self.order
            .partition_point(|other| self.first_id(*other) < first_id)
    }
}
