//! What the commands on streams have in common.

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::protocol::collections::Kind;
use crate::protocol::collections::stream::{Entry, Group, Id, Stream, StreamEditor};
use crate::redis::commands::meter::Meter;
use crate::redis::commands::operation::{Operation, Parsed};
use crate::redis::wire::reply::{Outcome, Reply, quoted};

pub(super) const INVALID_ID: Reply =
    Reply::error("ERR Invalid stream ID specified as stream command argument");
pub(super) const NO_SUCH_KEY: Reply = Reply::error("ERR no such key");

/// Finding and changing the records of one pending entry takes about as long as computing this many bytes.
pub(super) const RECORD_WORK: usize = 256;

/// Changes a stream, and returns the reply.
pub(super) trait Edit:
    Fn(&mut StreamEditor<'_, '_>, &mut Meter<'_>) -> Outcome + Send + Sync + 'static
{
}

impl<F: Fn(&mut StreamEditor<'_, '_>, &mut Meter<'_>) -> Outcome + Send + Sync + 'static> Edit
    for F
{
}

pub(super) fn query(
    read: impl Fn(Stream<'_>, &mut Meter<'_>) -> Outcome + Send + Sync + 'static,
) -> Parsed {
    Operation::query(Kind::Stream, move |records, meter| {
        read(Stream(records), meter)
    })
}

/// Returns an operation that may create a stream, or add these words to it. If it fails, it must have changed nothing.
pub(super) fn addition(words: &[&[u8]], edit: impl Edit) -> Parsed {
    Operation::addition(Kind::Stream, words, move |records, meter| {
        edit(&mut StreamEditor(records), meter)
    })
}

/// Returns an operation that removes or delivers entries, and so also works on a full stream. If it fails, its changes
/// are undone.
pub(super) fn consumption(edit: impl Edit) -> Parsed {
    Operation::removal(Kind::Stream, move |records, meter| {
        edit(&mut StreamEditor(records), meter)
    })
}

pub(super) fn wrong_options(command: &str, subcommand: &[u8]) -> Reply {
    let subcommand = quoted(subcommand);
    Reply::failure(format!(
        "unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} HELP."
    ))
}

pub(super) fn parse_id(word: &[u8]) -> Result<Id, Reply> {
    Id::parse(word, 0).ok_or(INVALID_ID)
}

pub(super) fn parse_ids(words: &[&[u8]]) -> Result<Vec<Id>, Reply> {
    words.iter().map(|word| parse_id(word)).collect()
}

/// Parses an id that may also be `-` or `+`.
pub(super) fn parse_bound(word: &[u8], missing: u64) -> Result<Id, Reply> {
    match word {
        b"-" => Ok(Id::ZERO),
        b"+" => Ok(Id::MAX),
        _ => Id::parse(word, missing).ok_or(INVALID_ID),
    }
}

/// Parses the ends of a range. An end is left out of it if it begins with a parenthesis.
pub(super) fn parse_range(start: &[u8], end: &[u8]) -> Result<RangeInclusive<Id>, Reply> {
    let start = match start {
        [b'(', id @ ..] => parse_id(id)?
            .next()
            .ok_or(Reply::error("ERR invalid start ID for the interval"))?,
        _ => parse_bound(start, 0)?,
    };
    let end = match end {
        [b'(', id @ ..] => Id::parse(id, u64::MAX)
            .ok_or(INVALID_ID)?
            .previous()
            .ok_or(Reply::error("ERR invalid end ID for the interval"))?,
        _ => parse_bound(end, u64::MAX)?,
    };
    Ok(start..=end)
}

pub(super) fn id_reply(id: Id) -> Reply {
    Reply::Bytes(id.to_string().into())
}

pub(super) fn entry_reply(meter: &mut Meter<'_>, entry: Entry<'_>) -> Outcome {
    let mut words = Vec::new();
    for word in entry.words() {
        meter.spend(size_of::<Reply>())?;
        words.push(meter.copy(word)?);
    }
    meter.spend(3 * size_of::<Reply>())?;
    Ok(Reply::Array(vec![id_reply(entry.id), Reply::Array(words)]))
}

/// Returns groups or consumers in the order of their names, as Redis lists them.
pub(super) fn by_name<'a, T>(
    meter: &mut Meter<'_>,
    named: impl ExactSizeIterator<Item = (&'a [u8], T)>,
) -> Result<Vec<(&'a [u8], T)>, Reply> {
    let mut sorted = meter.collect(named, |meter, pair| meter.spend(RECORD_WORK).map(|()| pair))?;
    sorted.sort_unstable_by_key(|(name, _)| *name);
    Ok(sorted)
}

/// The names of a stream and of one of its groups, as a client has given them.
#[derive(Clone)]
pub(super) struct GroupName {
    pub key: Vec<u8>,
    /// The streams of an `XREADGROUP` share this name.
    pub group: Arc<[u8]>,
}

impl GroupName {
    pub fn new(key: &[u8], group: &[u8]) -> GroupName {
        GroupName {
            key: key.to_vec(),
            group: group.into(),
        }
    }

    /// Returns the group. `context` ends the error for a missing stream or group.
    pub fn find(&self, stream: Stream<'_>, context: &str) -> Result<Group, Reply> {
        stream.group(&self.group).ok_or_else(|| {
            let (key, group) = (quoted(&self.key), quoted(&self.group));
            let text = format!("NOGROUP No such key '{key}' or consumer group '{group}'{context}");
            Reply::Error(text.into(), None)
        })
    }

    /// Returns the group of a stream that is known to exist.
    pub fn find_in_existing(&self, stream: Stream<'_>) -> Result<Group, Reply> {
        stream.group(&self.group).ok_or_else(|| {
            let (key, group) = (quoted(&self.key), quoted(&self.group));
            let text = format!("NOGROUP No such consumer group '{group}' for key name '{key}'");
            Reply::Error(text.into(), None)
        })
    }
}

/// The date at which a consumer has asked for entries, and whether any have become pending for it.
#[derive(Clone, Copy)]
pub(super) enum Visit {
    Idle(i64),
    Active(i64),
}

impl Visit {
    /// Updates the dates of a consumer, and creates it if it is new.
    pub fn record(
        self,
        stream: &mut StreamEditor<'_, '_>,
        group: &[u8],
        name: &[u8],
    ) -> Result<(), Reply> {
        let mut consumer = stream.read().consumer(group, name).unwrap_or_default();
        match self {
            Visit::Idle(date) => consumer.seen_at = date,
            Visit::Active(date) => (consumer.seen_at, consumer.active_at) = (date, Some(date)),
        }
        Ok(stream.set_consumer(group, name, consumer)?)
    }
}
