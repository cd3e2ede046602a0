//! `Frame`: the effects of a batch of requests on keys. They have the same bytes on a link and on a disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::base::encoding::{append, take, values};
use crate::protocol::databases::{DATABASES, Database};
use crate::protocol::large::{Assembly, Attachment, Content, ContentId, Damaged, Link, Patch};
use crate::protocol::placement::Key;
use crate::protocol::ranges::Ranges;
use crate::protocol::versions::{Entry, Value};
use crate::store::consensus::layout::Index;
use crate::store::table::Table;

/// A set of databases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Databases(u16);

impl Databases {
    pub const NONE: Databases = Databases(0);
    pub const ALL: Databases = Databases(u16::MAX >> (u16::BITS as usize - DATABASES));

    pub fn only(database: Database) -> Databases {
        Databases(1 << database.number())
    }

    pub fn and(self, other: Databases) -> Databases {
        Databases(self.0 | other.0)
    }

    pub fn has(self, database: Database) -> bool {
        self.and(Databases::only(database)) == self
    }

    /// Returns true if a stored key lies in one of the databases.
    pub fn has_key(self, key: &[u8]) -> bool {
        self != Databases::NONE && Database::of(key).is_some_and(|database| self.has(database))
    }
}

/// What becomes of one key.
#[derive(Serialize, Deserialize)]
struct Effect<'a> {
    #[serde(with = "serde_bytes")]
    key: &'a [u8],
    #[serde(with = "postcard::fixint::le")]
    version: i64,
    /// None for a deletion. For a large value, this is its link.
    #[serde(with = "serde_bytes")]
    value: Option<&'a [u8]>,
    expires_at: Option<i64>,
    content: Option<Source<'a>>,
}

/// How a member comes by the content of a large value.
#[derive(Serialize, Deserialize)]
enum Source<'a> {
    /// The key has this content already, and only its expiry changes.
    Unchanged,
    /// The patch applies to the content that the key has.
    Patch(#[serde(with = "serde_bytes")] &'a [u8]),
    Records(#[serde(with = "serde_bytes")] &'a [u8]),
}

/// What has happened while a frame was applied.
#[derive(Default)]
pub(crate) struct Outcome {
    pub has_deleted: bool,
    /// A held key did not have the content that an effect builds on, so the effect was left out.
    pub lacks_base: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Frame {
    pub index: Index,
    /// No effect of this frame or of an earlier one has a higher version. It also tells the time of the frame.
    pub version: i64,
    /// These databases are emptied before the other effects apply.
    pub flushed: Databases,
    /// The point of each effect's key, in four bytes. It saves the other members from hashing the keys.
    #[serde(with = "serde_bytes")]
    points: Vec<u8>,
    #[serde(with = "serde_bytes")]
    effects: Vec<u8>,
    /// At the leader, the whole contents of large values, which it need not build again.
    #[serde(skip)]
    contents: BTreeMap<ContentId, Arc<Content>>,
}

impl Frame {
    pub fn new(index: Index, version: i64) -> Frame {
        Frame {
            index,
            version,
            flushed: Databases::NONE,
            points: Vec::new(),
            effects: Vec::new(),
            contents: BTreeMap::new(),
        }
    }

    pub fn delete(&mut self, key: Key<'_>, version: i64) {
        self.add(key, version, None, None);
    }

    /// Adds the write of a value that is not large.
    pub fn put(&mut self, key: Key<'_>, version: i64, value: &Value) {
        self.add(key, version, Some(value), None);
    }

    /// Adds the write of a large value. `base` is the content that the key has before.
    pub fn put_large(
        &mut self,
        key: Key<'_>,
        version: i64,
        value: &Value,
        base: Option<&Arc<Content>>,
    ) {
        let content = value.large().expect("the value is large");
        let base = base.map(|base| base.link);
        let patch = value.attachment().and_then(|it| it.patch.as_ref());
        let records;
        let source = match patch {
            _ if base == Some(content.link) => Source::Unchanged,
            // The patch of a value that was renamed or copied builds on another key.
            Some(patch) if patch.base.is_none() || patch.base == base => {
                Source::Patch(patch.bytes())
            }
            _ => {
                // If the holder of the content does not answer, the frame is dropped.
                records = content.piece(0, usize::MAX).unwrap_or_default();
                Source::Records(&records)
            }
        };
        self.add(key, version, Some(value), Some(source));
        if content.is_whole() {
            self.contents.insert(content.link.id, content.clone());
        }
    }

    /// Returns the frame with only its effects on these ranges.
    pub fn select(self: &Arc<Self>, ranges: &Ranges) -> Arc<Frame> {
        if ranges.is_all() {
            return self.clone();
        }
        let mut part = Frame {
            flushed: self.flushed,
            contents: self.contents.clone(),
            ..Frame::new(self.index, self.version)
        };
        let mut rest = &self.effects[..];
        for point in self.points() {
            let from = rest;
            take::<Effect<'_>>(&mut rest).expect("each point has an effect");
            if ranges.contains(point) {
                part.points.extend(point.to_le_bytes());
                part.effects.extend(&from[..from.len() - rest.len()]);
            }
        }
        Arc::new(part)
    }

    /// Returns the frame with the effects that `other`, which is another slice of it, has on these ranges.
    pub fn merge(self: &Arc<Self>, other: &Frame, ranges: &Ranges) -> Arc<Frame> {
        assert_eq!((self.index, self.version), (other.index, other.version));
        let mut merged = Arc::unwrap_or_clone(self.select(&(&Ranges::all() - ranges)));
        merged.points.extend(&other.points);
        merged.effects.extend(&other.effects);
        Arc::new(merged)
    }

    /// Returns the bytes of the effects.
    pub fn size(&self) -> usize {
        self.effects.len()
    }

    pub fn keys(&self) -> impl Iterator<Item = Key<'_>> {
        let effects = values::<Effect<'_>>(&self.effects).zip(self.points());
        effects.map(|(effect, point)| Key {
            point,
            bytes: effect.key,
        })
    }

    /// Yields the points of the keys that the effects name.
    pub fn points(&self) -> impl Iterator<Item = u32> {
        let points = self.points.as_chunks().0.iter();
        points.map(|bytes| u32::from_le_bytes(*bytes))
    }

    /// Applies the effects. A key keeps an entry that is newer than the effect, so a frame can be replayed on a
    /// snapshot that has some of its successors. Keys outside the `held` ranges may be missing or stale.
    pub fn apply(&self, table: &Table, held: &Ranges) -> Outcome {
        if self.flushed != Databases::NONE {
            table.remove_all(|row| {
                row.version <= self.version && self.flushed.has_key(row.key().bytes)
            });
        }
        let (writer, mut outcome) = (table.writer(), Outcome::default());
        let effects = values::<Effect<'_>>(&self.effects);
        for (effect, point) in effects.zip(table.prefetching(self.points())) {
            let (bytes, version) = (effect.key, effect.version);
            let key = Key { point, bytes };
            match (effect.value, effect.content) {
                (None, _) => outcome.has_deleted |= table.remove_older(key, version),
                (Some(value), None) => writer.put(key, version, value, effect.expires_at),
                (Some(link), Some(source)) => {
                    let known =
                        Link::within(link).and_then(|it| self.contents.get(&it.id).cloned());
                    let Ok(content) = known.map_or_else(|| source.build(table, key, link), Ok)
                    else {
                        outcome.lacks_base |= held.contains(point);
                        continue;
                    };
                    let value = Value::of(bytes, link).until(effect.expires_at);
                    let value = Some(value.with_attachment(Attachment::of(content)));
                    writer.apply(key, &Entry { version, value });
                }
            }
        }
        outcome
    }

    fn add(&mut self, key: Key<'_>, version: i64, value: Option<&Value>, content: Option<Source>) {
        let effect = Effect {
            key: key.bytes,
            version,
            value: value.map(|value| &value[..]),
            expires_at: value.and_then(Value::expires_at),
            content,
        };
        self.points.extend(key.point.to_le_bytes());
        append(&effect, &mut self.effects);
    }
}

impl Source<'_> {
    /// Returns the content that `link` names.
    fn build(&self, table: &Table, key: Key<'_>, link: &[u8]) -> Result<Arc<Content>, Damaged> {
        let link = Link::within(link).ok_or(Damaged)?;
        let base = || table.read(key)?.value?.large().cloned();
        match self {
            Source::Unchanged => base().filter(|base| base.link == link).ok_or(Damaged),
            Source::Patch(bytes) => {
                let patch = Patch::decode(bytes.to_vec())?;
                let base = patch.base.and_then(|_| base());
                Content::patched(base.as_deref(), &patch).map(Arc::new)
            }
            Source::Records(records) => {
                let mut assembly = Assembly::new(link);
                assembly.add(records)?;
                assembly.finish().map(Arc::new)
            }
        }
    }
}
