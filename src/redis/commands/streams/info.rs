//! `XINFO`, which describes a stream, its groups or their consumers.

use super::common::{
    GroupName, NO_SUCH_KEY, RECORD_WORK, by_name, entry_reply, id_reply, query, wrong_options,
};
use super::progress::Progress;
use crate::protocol::collections::stream::{ALL_IDS, Consumer, Delivery, Entry, Group, Id, Stream};
use crate::redis::commands::definition::Handler::{Connection, Key};
use crate::redis::commands::definition::{Access, Call, Command, command};
use crate::redis::commands::meter::Meter;
use crate::redis::commands::operation::Parsed;
use crate::redis::state::client::Client;
use crate::redis::wire::arguments::{integer, is, magnitude};
use crate::redis::wire::reply::{Outcome, Reply, count};

#[rustfmt::skip]
pub(in crate::redis::commands) const COMMANDS: &[Command] = &[
    command("xinfo", -2, "STREAM|GROUPS|CONSUMERS,key,[argument ...]", Connection(&[("help", 0, 0)], help)).with_children(&[
        command("xinfo|stream", -3, "", Key(Access::Read, 1, stream)),
        command("xinfo|groups", 3, "", Key(Access::Read, 1, |_| describe(groups))),
        command("xinfo|consumers", 4, "", Key(Access::Read, 1, consumers)),
    ]),
];

/// The most entries in each list of `FULL`, unless it has a `COUNT`.
const DEFAULT_COUNT: usize = 10;

/// Redis keeps up to this many entries under one key of its tree. Clients expect the fields for that tree.
const ENTRIES_PER_NODE: usize = 100;

fn help(_: &mut Client, _: &[&[u8]]) -> Outcome {
    let lines = [
        "XINFO STREAM <key> [FULL [COUNT <count>]] describes a stream, and with FULL also its groups.",
        "XINFO GROUPS <key> describes the consumer groups of a stream.",
        "XINFO CONSUMERS <key> <group> describes the consumers of a group.",
    ];
    Ok(Reply::Array(lines.map(Reply::status).into()))
}

fn describe(
    read: impl Fn(Stream<'_>, &mut Meter<'_>) -> Outcome + Send + Sync + 'static,
) -> Parsed {
    query(move |stream, meter| {
        if !stream.exists() {
            return Err(NO_SUCH_KEY);
        }
        read(stream, meter)
    })
}

/// Returns a map for each group or consumer. `describe` returns its fields after the name.
fn each_named<'a, T>(
    meter: &mut Meter<'_>,
    named: impl ExactSizeIterator<Item = (&'a [u8], T)>,
    describe: impl Fn(&mut Meter<'_>, &[u8], T) -> Result<Vec<(&'static str, Reply)>, Reply>,
) -> Outcome {
    let sorted = by_name(meter, named)?.into_iter();
    let maps = meter.collect(sorted, |meter, (name, item)| {
        let mut fields = vec![("name", meter.copy(name)?)];
        fields.extend(describe(meter, name, item)?);
        meter.spend(3 * fields.len() * size_of::<Reply>())?;
        Ok(Reply::fields(fields))
    });
    maps.map(Reply::Array)
}

fn position(progress: &Progress, group: Group) -> [(&'static str, Reply); 3] {
    let if_known = |number: Option<i64>| number.map_or(Reply::Nil, Reply::Integer);
    [
        ("last-delivered-id", id_reply(group.last_delivered)),
        ("entries-read", if_known(group.entries_read)),
        ("lag", if_known(progress.lag(group))),
    ]
}

fn groups(stream: Stream<'_>, meter: &mut Meter<'_>) -> Outcome {
    let progress = Progress::of(stream);
    each_named(meter, stream.groups(), |_, name, group| {
        let mut fields = vec![
            ("consumers", count(stream.consumers(name).len())),
            ("pending", count(stream.pending(name, ALL_IDS).len())),
        ];
        fields.extend(position(&progress, group));
        Ok(fields)
    })
}

fn consumers(call: &Call<'_>) -> Parsed {
    let (name, now) = (GroupName::new(call.arguments[1], call.rest[0]), call.now);
    let since = move |date: i64| (now - date).max(0);
    describe(move |stream, meter| {
        name.find_in_existing(stream)?;
        each_named(meter, stream.consumers(&name.group), |_, own, consumer| {
            let pending = stream.pending_of(&name.group, own, ALL_IDS);
            Ok(vec![
                ("pending", count(pending.len())),
                ("idle", Reply::Integer(since(consumer.seen_at))),
                (
                    "inactive",
                    Reply::Integer(consumer.active_at.map_or(-1, since)),
                ),
            ])
        })
    })
}

/// Returns the most entries in each list of `FULL`, or None without that option.
fn parse_full(call: &Call<'_>) -> Result<Option<usize>, Reply> {
    match call.rest {
        [] => Ok(None),
        [full] if is(full, "full") => Ok(Some(DEFAULT_COUNT)),
        [full, name, given] if is(full, "full") && is(name, "count") => {
            Ok(Some(match integer(given)? {
                ..0 => DEFAULT_COUNT,
                0 => usize::MAX,
                given => magnitude(given),
            }))
        }
        _ => Err(wrong_options("XINFO", call.arguments[0])),
    }
}

fn stream(call: &Call<'_>) -> Parsed {
    let full = parse_full(call);
    describe(move |stream, meter| {
        let (header, nodes) = (stream.header(), stream.len().div_ceil(ENTRIES_PER_NODE));
        let mut fields = vec![
            ("length", count(stream.len())),
            ("radix-tree-keys", count(nodes)),
            ("radix-tree-nodes", count(nodes + 1)),
            ("last-generated-id", id_reply(header.last_id)),
            ("max-deleted-entry-id", id_reply(header.max_deleted_id)),
            ("entries-added", Reply::Integer(header.entries_added)),
            ("recorded-first-entry-id", id_reply(stream.first_id())),
        ];
        if let Some(most) = full.clone()? {
            let entries = meter.collect(stream.entries(ALL_IDS).take(most), entry_reply)?;
            fields.push(("entries", Reply::Array(entries)));
            fields.push(("groups", full_groups(stream, meter, most)?));
        } else {
            let mut show = |entry: Option<Entry<'_>>| {
                entry.map_or(Ok(Reply::Nil), |it| entry_reply(meter, it))
            };
            fields.extend([
                ("groups", count(stream.groups().len())),
                ("first-entry", show(stream.entries(ALL_IDS).next())?),
                ("last-entry", show(stream.entries(ALL_IDS).next_back())?),
            ]);
        }
        Ok(Reply::fields(fields))
    })
}

fn full_groups(stream: Stream<'_>, meter: &mut Meter<'_>, most: usize) -> Outcome {
    let progress = Progress::of(stream);
    each_named(meter, stream.groups(), |meter, name, group| {
        let (mut fields, pending) = (
            Vec::from(position(&progress, group)),
            stream.pending(name, ALL_IDS),
        );
        fields.push(("pel-count", count(pending.len())));
        let pending = meter.collect(pending.take(most), |meter, (id, delivery)| {
            let consumer = meter.copy(delivery.consumer)?;
            pending_entry(meter, id, Some(consumer), delivery)
        })?;
        fields.push(("pending", Reply::Array(pending)));
        let consumers = each_named(meter, stream.consumers(name), |meter, own, consumer| {
            full_consumer(meter, consumer, stream.pending_of(name, own, ALL_IDS), most)
        })?;
        fields.push(("consumers", consumers));
        Ok(fields)
    })
}

fn full_consumer<'a>(
    meter: &mut Meter<'_>,
    consumer: Consumer,
    pending: impl ExactSizeIterator<Item = (Id, Delivery<'a>)>,
    most: usize,
) -> Result<Vec<(&'static str, Reply)>, Reply> {
    let total = count(pending.len());
    let pending = meter.collect(pending.take(most), |meter, (id, delivery)| {
        pending_entry(meter, id, None, delivery)
    })?;
    Ok(vec![
        ("seen-time", Reply::Integer(consumer.seen_at)),
        (
            "active-time",
            Reply::Integer(consumer.active_at.unwrap_or(-1)),
        ),
        ("pel-count", total),
        ("pending", Reply::Array(pending)),
    ])
}

fn pending_entry(
    meter: &mut Meter<'_>,
    id: Id,
    consumer: Option<Reply>,
    delivery: Delivery<'_>,
) -> Outcome {
    meter.spend(RECORD_WORK)?;
    let mut parts = vec![id_reply(id)];
    parts.extend(consumer);
    parts.extend([delivery.date, delivery.count].map(Reply::Integer));
    Ok(Reply::Array(parts))
}
