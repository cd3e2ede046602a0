//! `StreamEditor`: changes the records of a stream, and keeps the two lists of its pending entries in step.

use super::id::{ALL_IDS, Id};
use super::reader::Stream;
use super::records::{Builder, Consumer, Delivery, Entry, Group, Header, Section};
use crate::protocol::collections::collection::Collection;
use crate::protocol::large::Damaged;

pub(crate) struct StreamEditor<'a, 'b>(pub &'a mut Collection<'b>);

impl StreamEditor<'_, '_> {
    pub fn read(&self) -> Stream<'_> {
        Stream(self.0)
    }

    /// Creates the stream if it does not exist. Call it before any other change of a new stream.
    pub fn set_header(&mut self, header: Header) -> Result<(), Damaged> {
        self.0.remove_range(0..usize::from(self.read().exists()))?;
        let record = header.encode(Builder::new(Section::Header));
        self.0.insert(0, &record.0)
    }

    /// Adds an entry, whose id must be above the last id. Creates the stream if it does not exist.
    pub fn append(&mut self, id: Id, words: &[impl AsRef<[u8]>]) -> Result<(), Damaged> {
        let header = self.read().header();
        self.set_header(Header {
            last_id: id,
            entries_added: header.entries_added.saturating_add(1),
            ..header
        })?;
        self.0.insert(self.0.len(), &Entry::encode(id, words).0)
    }

    /// Removes the first `count` entries. The stream must have that many.
    pub fn trim(&mut self, count: usize) -> Result<(), Damaged> {
        if count == 0 {
            return Ok(());
        }
        let first = self.0.len() - self.read().len();
        self.0.remove_range(first..first + count)
    }

    /// Deletes an entry, and returns whether it existed. It stays pending where it has been delivered.
    pub fn delete(&mut self, id: Id) -> Result<bool, Damaged> {
        let (header, key) = (self.read().header(), Builder::new(Section::Entries).id(id));
        let existed = self.remove(&key)?;
        if existed && id > header.max_deleted_id {
            self.set_header(Header {
                max_deleted_id: id,
                ..header
            })?;
        }
        Ok(existed)
    }

    pub fn set_group(&mut self, name: &[u8], group: Group) -> Result<(), Damaged> {
        let key = Builder::new(Section::Groups).name(name);
        self.put(key, |key| group.encode(key))
    }

    /// Removes a group with its consumers and its pending entries.
    pub fn remove_group(&mut self, name: &[u8]) -> Result<(), Damaged> {
        use Section::{Consumers, Groups, Owned, Pending};
        for section in [Groups, Consumers, Pending, Owned] {
            let positions = self.read().positions(&Builder::new(section).name(name));
            self.0.remove_range(positions)?;
        }
        Ok(())
    }

    pub fn set_consumer(
        &mut self,
        group: &[u8],
        name: &[u8],
        consumer: Consumer,
    ) -> Result<(), Damaged> {
        let key = Builder::new(Section::Consumers).name(group).name(name);
        self.put(key, |key| consumer.encode(key))
    }

    /// Removes a consumer with its pending entries.
    pub fn remove_consumer(&mut self, group: &[u8], name: &[u8]) -> Result<(), Damaged> {
        let pending = self.read().pending_of(group, name, ALL_IDS);
        for id in Vec::from_iter(pending.map(|(id, _)| id)) {
            self.acknowledge(group, id)?;
        }
        self.remove(&Builder::new(Section::Consumers).name(group).name(name))?;
        Ok(())
    }

    /// Makes an entry pending, or changes its delivery.
    pub fn set_delivery(
        &mut self,
        group: &[u8],
        id: Id,
        delivery: Delivery<'_>,
    ) -> Result<(), Damaged> {
        let owned = owned_key(group, delivery.consumer, id);
        let before = self.read().delivery(group, id);
        match before.map(|before| owned_key(group, before.consumer, id)) {
            Some(before) if before.0 == owned.0 => (),
            before => {
                if let Some(before) = before {
                    self.remove(&before)?;
                }
                self.put(owned, |key| key)?;
            }
        }
        let key = Builder::new(Section::Pending).name(group).id(id);
        self.put(key, |key| delivery.encode(key))
    }

    /// Ends the delivery of an entry, and returns whether it was pending.
    pub fn acknowledge(&mut self, group: &[u8], id: Id) -> Result<bool, Damaged> {
        let Some(delivery) = self.read().delivery(group, id) else {
            return Ok(false);
        };
        self.remove(&owned_key(group, delivery.consumer, id))?;
        self.remove(&Builder::new(Section::Pending).name(group).id(id))
    }

    /// Adds or replaces the record with this key. `complete` appends the rest of the record to the key.
    fn put(
        &mut self,
        key: Builder,
        complete: impl FnOnce(Builder) -> Builder,
    ) -> Result<(), Damaged> {
        let found = self.read().find(&key);
        let (Ok(position) | Err(position)) = found;
        if found.is_ok() {
            self.0.remove_range(position..position + 1)?;
        }
        self.0.insert(position, &complete(key).0)
    }

    fn remove(&mut self, key: &Builder) -> Result<bool, Damaged> {
        let Ok(position) = self.read().find(key) else {
            return Ok(false);
        };
        self.0.remove_range(position..position + 1)?;
        Ok(true)
    }
}

fn owned_key(group: &[u8], consumer: &[u8], id: Id) -> Builder {
    let of_consumer = Builder::new(Section::Owned).name(group).name(consumer);
    of_consumer.id(id)
}
