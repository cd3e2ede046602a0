//! Converts the reply to `XINFO STREAM key FULL COUNT 0` into a stream with its groups.
//!
//! Each version of Redis has other fields, so they are found by their names. Each function returns None if the reply
//! makes no sense.

use super::words::{Nested, number};
use crate::protocol::collections::stream::{Consumer, Delivery, Group, Header, Id, StreamEditor};
use crate::protocol::collections::{Collection, Kind};

pub(super) fn decode(mut reply: Nested<'_>) -> Option<Collection<'static>> {
    let mut records = Collection::empty(Kind::Stream);
    let (stream, mut header) = (&mut StreamEditor(&mut records), Header::default());
    stream.set_header(header).ok()?;
    for _ in 0..reply.array()? / 2 {
        match reply.word()? {
            b"last-generated-id" => header.last_id = id(&mut reply)?,
            b"max-deleted-entry-id" => header.max_deleted_id = id(&mut reply)?,
            b"entries-added" => header.entries_added = natural(&mut reply)?,
            b"entries" => reply.each(|reply| add_entry(stream, reply))?,
            b"groups" => reply.each(|reply| add_group(stream, reply))?,
            _ => reply.skip()?,
        }
    }
    // Redis 6 does not count the entries that were ever added.
    let copied = stream.read().header();
    header.entries_added = header.entries_added.max(copied.entries_added);
    header.last_id = header.last_id.max(copied.last_id);
    stream.set_header(header).ok()?;
    Some(records)
}

fn id(reply: &mut Nested<'_>) -> Option<Id> {
    Id::parse(reply.word()?, 0)
}

fn natural(reply: &mut Nested<'_>) -> Option<i64> {
    number(reply.word()?).filter(|number| *number >= 0)
}

/// Reads a number for which Redis has nil or -1 if it is unknown.
fn if_known(reply: &mut Nested<'_>) -> Option<i64> {
    match reply.array() {
        Some(_) => None,
        None => natural(reply),
    }
}

fn add_entry(stream: &mut StreamEditor<'_, '_>, reply: &mut Nested<'_>) -> Option<()> {
    let (2, id) = (reply.array()?, id(reply)?) else {
        return None;
    };
    let words = Option::<Vec<_>>::from_iter((0..reply.array()?).map(|_| reply.word()))?;
    if id <= stream.read().header().last_id {
        return None;
    }
    stream.append(id, &words).ok()
}

fn add_group(stream: &mut StreamEditor<'_, '_>, reply: &mut Nested<'_>) -> Option<()> {
    let (mut name, mut group) = (None, Group::default());
    for _ in 0..reply.array()? / 2 {
        match reply.word()? {
            b"name" => name = reply.word(),
            b"last-delivered-id" => group.last_delivered = id(reply)?,
            b"entries-read" => group.entries_read = if_known(reply),
            b"pending" => reply.each(|reply| add_pending(stream, name?, reply))?,
            b"consumers" => reply.each(|reply| add_consumer(stream, name?, reply))?,
            _ => reply.skip()?,
        }
    }
    stream.set_group(name?, group).ok()
}

fn add_pending(
    stream: &mut StreamEditor<'_, '_>,
    group: &[u8],
    reply: &mut Nested<'_>,
) -> Option<()> {
    let (4, id) = (reply.array()?, id(reply)?) else {
        return None;
    };
    let delivery = Delivery {
        consumer: reply.word()?,
        date: natural(reply)?,
        count: natural(reply)?,
    };
    stream.set_delivery(group, id, delivery).ok()
}

fn add_consumer(
    stream: &mut StreamEditor<'_, '_>,
    group: &[u8],
    reply: &mut Nested<'_>,
) -> Option<()> {
    let (mut name, mut consumer) = (None, Consumer::default());
    for _ in 0..reply.array()? / 2 {
        match reply.word()? {
            b"name" => name = reply.word(),
            b"seen-time" => consumer.seen_at = natural(reply)?,
            b"active-time" => consumer.active_at = if_known(reply),
            _ => reply.skip()?,
        }
    }
    stream.set_consumer(group, name?, consumer).ok()
}
