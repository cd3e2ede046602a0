//! `Stream`: finds the entries, groups and consumers of a stream.

use std::ops::{Range, RangeInclusive};

use super::id::{ALL_IDS, Id};
use super::records::{Builder, Consumer, Delivery, Entry, Group, Header, Parts, Section};
use crate::protocol::collections::collection::Collection;

/// Yields consecutive records from either end, and knows their number without reading them.
pub(crate) trait Run<T>: DoubleEndedIterator<Item = T> + ExactSizeIterator {}

impl<T, I: DoubleEndedIterator<Item = T> + ExactSizeIterator> Run<T> for I {}

/// An empty collection stands for a stream that does not exist.
#[derive(Clone, Copy)]
pub(crate) struct Stream<'a>(pub &'a Collection<'a>);

impl<'a> Stream<'a> {
    pub fn exists(self) -> bool {
        !self.0.is_empty()
    }

    pub fn header(self) -> Header {
        if !self.exists() {
            return Header::default();
        }
        let rest = self.0.get(0).name.strip_prefix(&[Section::Header as u8]);
        self.0
            .unless_damaged(rest.map(Parts).and_then(Header::decode))
    }

    /// Returns the number of entries.
    pub fn len(self) -> usize {
        self.0.len() - self.0.seek(&[Section::Entries as u8])
    }

    pub fn entries(self, ids: RangeInclusive<Id>) -> impl Run<Entry<'a>> {
        let prefix = Builder::new(Section::Entries);
        self.decode(self.between(&prefix, ids), 1, Entry::decode)
    }

    pub fn entry(self, id: Id) -> Option<Entry<'a>> {
        let position = self.find(&Builder::new(Section::Entries).id(id)).ok()?;
        self.decode(position..position + 1, 1, Entry::decode).next()
    }

    /// Returns the id of the first entry, or 0 if there is none.
    pub fn first_id(self) -> Id {
        self.entries(ALL_IDS).next().unwrap_or_default().id
    }

    /// Returns the id of the last entry, or 0 if there is none.
    pub fn last_entry_id(self) -> Id {
        self.entries(ALL_IDS).next_back().unwrap_or_default().id
    }

    /// Yields the groups with their names. Shorter names come first.
    pub fn groups(self) -> impl Run<(&'a [u8], Group)> {
        self.with_prefix(&Builder::new(Section::Groups), |mut rest| {
            Some((rest.name()?, Group::decode(rest)?))
        })
    }

    pub fn group(self, name: &[u8]) -> Option<Group> {
        self.get(&Builder::new(Section::Groups).name(name), Group::decode)
    }

    /// Yields the consumers of a group with their names. Shorter names come first.
    pub fn consumers(self, group: &[u8]) -> impl Run<(&'a [u8], Consumer)> + use<'a> {
        self.with_prefix(&Builder::new(Section::Consumers).name(group), |mut rest| {
            Some((rest.name()?, Consumer::decode(rest)?))
        })
    }

    pub fn consumer(self, group: &[u8], name: &[u8]) -> Option<Consumer> {
        let key = Builder::new(Section::Consumers).name(group).name(name);
        self.get(&key, Consumer::decode)
    }

    /// Yields the pending entries of a group.
    pub fn pending(
        self,
        group: &[u8],
        ids: RangeInclusive<Id>,
    ) -> impl Run<(Id, Delivery<'a>)> + use<'a> {
        let prefix = Builder::new(Section::Pending).name(group);
        self.decode(self.between(&prefix, ids), prefix.0.len(), |mut rest| {
            Some((rest.id()?, Delivery::decode(rest)?))
        })
    }

    /// Yields the pending entries of one consumer.
    pub fn pending_of(
        self,
        group: &[u8],
        consumer: &[u8],
        ids: RangeInclusive<Id>,
    ) -> impl Run<(Id, Delivery<'a>)> {
        let prefix = Builder::new(Section::Owned).name(group).name(consumer);
        self.decode(
            self.between(&prefix, ids),
            prefix.0.len(),
            move |mut rest| {
                let id = rest.id()?;
                Some((id, self.delivery(group, id)?))
            },
        )
    }

    pub fn delivery(self, group: &[u8], id: Id) -> Option<Delivery<'a>> {
        let key = Builder::new(Section::Pending).name(group).id(id);
        self.get(&key, Delivery::decode)
    }

    /// Returns the position of the record with this key, or else the position at which it belongs.
    pub(super) fn find(self, key: &Builder) -> Result<usize, usize> {
        let position = self.0.seek(&key.0);
        if position < self.0.len() && self.0.get(position).name.starts_with(&key.0) {
            Ok(position)
        } else {
            Err(position)
        }
    }

    /// Returns the positions of the records that begin with `prefix`.
    pub(super) fn positions(self, prefix: &Builder) -> Range<usize> {
        let start = self.0.seek(&prefix.0);
        start..self.seek_behind(prefix.clone()).max(start)
    }

    /// Returns the positions of the records that have one of these ids after `prefix`.
    fn between(self, prefix: &Builder, ids: RangeInclusive<Id>) -> Range<usize> {
        let start = self.0.seek(&prefix.clone().id(*ids.start()).0);
        start..self.seek_behind(prefix.clone().id(*ids.end())).max(start)
    }

    /// Returns the position after all records that begin with `prefix`.
    fn seek_behind(self, Builder(mut prefix): Builder) -> usize {
        while prefix.pop_if(|byte| *byte == u8::MAX).is_some() {}
        *prefix
            .last_mut()
            .expect("no section has the highest number") += 1;
        self.0.seek(&prefix)
    }

    fn get<T: Default>(self, key: &Builder, decode: fn(Parts<'a>) -> Option<T>) -> Option<T> {
        let position = self.find(key).ok()?;
        self.decode(position..position + 1, key.0.len(), decode)
            .next()
    }

    fn with_prefix<T: Default>(
        self,
        prefix: &Builder,
        decode: fn(Parts<'a>) -> Option<T>,
    ) -> impl Run<T> + use<'a, T> {
        self.decode(self.positions(prefix), prefix.0.len(), decode)
    }

    /// Decodes each record at `positions` without its first `skipped` bytes.
    fn decode<T: Default>(
        self,
        positions: Range<usize>,
        skipped: usize,
        decode: impl Fn(Parts<'a>) -> Option<T>,
    ) -> impl Run<T> {
        self.0.items(positions).map(move |record| {
            let rest = record.name.get(skipped..).map(Parts);
            self.0.unless_damaged(rest.and_then(&decode))
        })
    }
}
