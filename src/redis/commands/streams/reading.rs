//! `XREAD` and `XREADGROUP`, which read several streams at one instant, and can wait for entries.

use std::sync::Arc;
use std::time::Duration;

use super::common::{
    GroupName, RECORD_WORK, Visit, consumption, entry_reply, id_reply, parse_id, query,
};
use super::progress::Progress;
use crate::protocol::collections::Kind;
use crate::protocol::collections::stream::{Delivery, Group, Id, Stream, StreamEditor};
use crate::redis::commands::blocking::timeout_in_millis;
use crate::redis::commands::definition::{Access, Call, Command, KeyUse, Touch, blocks};
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::meter::Meter;
use crate::redis::commands::operation::Parsed;
use crate::redis::commands::operation::procedure::waiting_procedure;
use crate::redis::commands::operation::wait::Wait;
use crate::redis::state::waiters::Demand;
use crate::redis::wire::arguments::{integer, is, magnitude};
use crate::redis::wire::reply::{Outcome, Reply, SYNTAX_ERROR, WRONG_TYPE};
use crate::sys::Mutex;

const READ: &str = "[COUNT count],[BLOCK milliseconds],STREAMS,key,[key ...],id,[id ...]";
const READ_GROUP: &str = "GROUP group consumer,[COUNT count],[BLOCK milliseconds],[NOACK],STREAMS,key,[key ...],id,[id ...]";

#[rustfmt::skip]
pub(in crate::redis::commands) const COMMANDS: &[Command] = &[
    blocks("xread", -4, READ, READS_STREAMS, read),
    blocks("xreadgroup", -7, READ_GROUP, WRITES_STREAMS, read_as_group),
];

const READS_STREAMS: KeyUse = (Access::Read, [0, 0, 0], |words| {
    let request = Request::parse("xread", words);
    Touch::each(Access::Read, request.map_or(&[], |it| it.names))
});
const WRITES_STREAMS: KeyUse = (Access::Write, [0, 0, 0], |words| {
    let request = Request::parse("xreadgroup", words);
    Touch::each(Access::Write, request.map_or(&[], |it| it.names))
});

/// The arguments of either command.
struct Request<'a, 'b> {
    names: &'a [&'b [u8]],
    ids: &'a [&'b [u8]],
    /// The most entries from each stream.
    count: usize,
    timeout: Option<Duration>,
    /// The names of the group and the consumer.
    member: Option<[&'b [u8]; 2]>,
    needs_acknowledgement: bool,
}

impl<'a, 'b> Request<'a, 'b> {
    fn parse(command: &str, mut words: &'a [&'b [u8]]) -> Result<Request<'a, 'b>, Reply> {
        let (mut count, mut timeout, mut member) = (usize::MAX, None, None);
        let (has_group, mut needs_acknowledgement) = (command == "xreadgroup", true);
        let only_for_groups = |option: &str| {
            Reply::failure(format!(
                "The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };
        let streams = loop {
            words = match words {
                [name, rest @ ..] if is(name, "streams") && !rest.is_empty() => break rest,
                [name, given, rest @ ..] if is(name, "count") => {
                    count = match integer(given)? {
                        ..=0 => usize::MAX,
                        given => magnitude(given),
                    };
                    rest
                }
                [name, given, rest @ ..] if is(name, "block") => {
                    timeout = Some(timeout_in_millis(given)?);
                    rest
                }
                [name, _, _, ..] if is(name, "group") && !has_group => {
                    return Err(only_for_groups("GROUP"));
                }
                [name, group, consumer, rest @ ..] if is(name, "group") => {
                    member = Some([*group, *consumer]);
                    rest
                }
                [name, ..] if is(name, "noack") && !has_group => {
                    return Err(only_for_groups("NOACK"));
                }
                [name, rest @ ..] if is(name, "noack") => {
                    needs_acknowledgement = false;
                    rest
                }
                _ => return Err(SYNTAX_ERROR),
            };
        };
        if streams.len() % 2 == 1 {
            let sign = if has_group { '>' } else { '$' };
            return Err(Reply::failure(format!(
                "Unbalanced '{command}' list of streams: for each stream key an ID or '{sign}' must be specified."
            )));
        }
        let (names, ids) = streams.split_at(streams.len() / 2);
        Ok(Request {
            names,
            ids,
            count,
            timeout,
            member,
            needs_acknowledgement,
        })
    }
}

fn inspect<T>(state: &KeyState, read: impl FnOnce(Stream<'_>) -> T) -> Result<T, Reply> {
    let records = state.collection(Kind::Stream)?;
    let result = read(Stream(&records));
    records.check()?;
    Ok(result)
}

fn by_stream(found: Vec<(Reply, Reply)>) -> Reply {
    if found.is_empty() {
        Reply::NilArray
    } else {
        Reply::NestedMap(found)
    }
}

/// Where `XREAD` begins in one stream.
#[derive(Clone, Copy)]
enum Start {
    After(Id),
    End,
    LastEntry,
}

impl Start {
    fn parse(word: &[u8]) -> Result<Start, Reply> {
        match word {
            b"$" => Ok(Start::End),
            b"+" => Ok(Start::LastEntry),
            b">" => Err(Reply::error(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            _ => parse_id(word).map(Start::After),
        }
    }

    /// Returns the id after which the wanted entries begin.
    fn resolve(self, stream: Stream<'_>) -> Id {
        match self {
            Start::After(id) => id,
            Start::End => stream.header().last_id,
            Start::LastEntry => {
                let before = stream.last_entry_id().previous();
                before.unwrap_or(stream.header().last_id)
            }
        }
    }
}

/// One stream of an `XREAD`.
struct Source {
    name: Vec<u8>,
    /// Redis checks the key before it checks the id.
    start: Result<Start, Reply>,
    /// What the start has meant in the first attempt. Later attempts must find the entries since then.
    after: Mutex<Id>,
}

impl Source {
    /// Returns the id of the stream's last entry, or 0 if it has none. The first attempt also resolves the start.
    fn last_entry(&self, stream: Stream<'_>, wait: &Wait) -> Result<Id, Reply> {
        if !wait.is_repeated() {
            let after = self.start.clone()?.resolve(stream);
            *self.after.lock() = after;
        }
        Ok(stream.last_entry_id())
    }
}

fn read(call: &Call<'_>) -> Parsed {
    let request = Request::parse(call.name, call.arguments)?;
    let sources = request
        .names
        .iter()
        .zip(request.ids)
        .map(|(name, id)| Source {
            name: name.to_vec(),
            start: Start::parse(id),
            after: Mutex::default(),
        });
    let (sources, count) = (Vec::from_iter(sources), request.count);
    let stored = call.stored_each(request.names)?;
    let wait = Wait::new(stored.clone(), Demand::Entries, request.timeout, None);
    waiting_procedure(stored, Arc::clone(&wait), move |keys, _| {
        let mut found = Vec::new();
        for (nth, (key, source)) in wait.keys.iter().zip(&sources).enumerate() {
            let state = keys.peek(key)?;
            let last_entry = match inspect(state, |stream| source.last_entry(stream, &wait)) {
                // As in Redis, a value of another type does not end a wait that has begun.
                Err(error) if error == WRONG_TYPE && wait.is_repeated() => Id::ZERO,
                found => found??,
            };
            let after = *source.after.lock();
            if last_entry <= after {
                wait.find_nothing_until(nth, state, last_entry);
                continue;
            }
            if wait.is_repeated() {
                wait.wake_others(nth);
            }
            let list = query(move |stream, meter| {
                let entries = stream.entries(after.successors()).take(count);
                meter.collect(entries, entry_reply).map(Reply::Array)
            })?;
            found.push((Reply::Bytes(source.name.clone()), keys.apply(key, &list)?));
        }
        Ok(by_stream(found))
    })
}

/// One stream of an `XREADGROUP`.
struct GroupSource {
    name: GroupName,
    consumer: Arc<[u8]>,
    count: usize,
    needs_acknowledgement: bool,
    /// The id after which the consumer's pending entries are wanted, or None if new entries are.
    history: Result<Option<Id>, Reply>,
}

fn read_as_group(call: &Call<'_>) -> Parsed {
    let request = Request::parse(call.name, call.arguments)?;
    let no_group = Reply::error("ERR Missing GROUP option for XREADGROUP");
    let [group, consumer] = request.member.ok_or(no_group)?.map(Arc::<[u8]>::from);
    let source = |(name, id): (&&[u8], &&[u8])| {
        Arc::new(GroupSource {
            name: GroupName {
                key: name.to_vec(),
                group: group.clone(),
            },
            consumer: consumer.clone(),
            count: request.count,
            needs_acknowledgement: request.needs_acknowledgement,
            history: parse_history(id),
        })
    };
    let sources = Vec::from_iter(request.names.iter().zip(request.ids).map(source));
    let (stored, demand) = (
        call.stored_each(request.names)?,
        Demand::Undelivered(group[..].into()),
    );
    let wait = Wait::new(stored.clone(), demand, request.timeout, None);
    waiting_procedure(stored, Arc::clone(&wait), move |keys, _| {
        let mut found = Vec::new();
        for (nth, (key, source)) in wait.keys.iter().zip(&sources).enumerate() {
            let (state, source) = (keys.peek(key)?, source.clone());
            let undelivered = inspect(state, |stream| source.undelivered(stream))??;
            if undelivered == 0 {
                wait.find_nothing(nth, state);
            }
            let (name, now) = (Reply::Bytes(source.name.key.clone()), state.now);
            let operation = if let Some(after) = source.history.clone()? {
                consumption(move |stream, meter| source.redeliver(stream, meter, after, now))?
            } else if undelivered > 0 && wait.may_take(nth, undelivered.div_ceil(source.count)) {
                consumption(move |stream, meter| source.deliver(stream, meter, now))?
            } else if wait.is_repeated() {
                // A write would wake the group's waiters again.
                continue;
            } else {
                consumption(move |stream, _| {
                    source.finish(stream, Visit::Idle(now), Reply::NilArray)
                })?
            };
            if let entries @ Reply::Array(_) = keys.apply(key, &operation)? {
                found.push((name, entries));
            }
        }
        Ok(by_stream(found))
    })
}

fn parse_history(word: &[u8]) -> Result<Option<Id>, Reply> {
    match word {
        b">" => Ok(None),
        [sign @ (b'$' | b'+')] => Err(Reply::failure(format!(
            "The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result \
             set.",
            char::from(*sign)
        ))),
        _ => parse_id(word).map(Some),
    }
}

impl GroupSource {
    fn group(&self, stream: Stream<'_>) -> Result<Group, Reply> {
        self.name.find(stream, " in XREADGROUP with GROUP option")
    }

    fn undelivered(&self, stream: Stream<'_>) -> Result<usize, Reply> {
        let ids = self.group(stream)?.last_delivered.successors();
        Ok(stream.entries(ids).len())
    }

    /// Delivers the next entries of the group.
    fn deliver(
        &self,
        editor: &mut StreamEditor<'_, '_>,
        meter: &mut Meter<'_>,
        now: i64,
    ) -> Outcome {
        let stream = editor.read();
        let (mut group, progress, mut ids) =
            (self.group(stream)?, Progress::of(stream), Vec::new());
        let entries = stream.entries(group.last_delivered.successors());
        let entries = meter.collect(entries.take(self.count), |meter, entry| {
            progress.advance(&mut group, entry.id);
            ids.push(entry.id);
            entry_reply(meter, entry)
        })?;
        editor.set_group(&self.name.group, group)?;
        let mut visit = Visit::Idle(now);
        if self.needs_acknowledgement {
            for id in ids {
                self.record_delivery(editor, meter, id, now, 1)?;
            }
            visit = Visit::Active(now);
        }
        self.finish(editor, visit, Reply::Array(entries))
    }

    /// Delivers the consumer's pending entries again.
    fn redeliver(
        &self,
        editor: &mut StreamEditor<'_, '_>,
        meter: &mut Meter<'_>,
        after: Id,
        now: i64,
    ) -> Outcome {
        let (stream, mut counts) = (editor.read(), Vec::new());
        let pending = stream.pending_of(&self.name.group, &self.consumer, after.successors());
        let entries = meter.collect(pending.take(self.count), |meter, (id, delivery)| {
            let Some(entry) = stream.entry(id) else {
                meter.spend(RECORD_WORK)?;
                return Ok(Reply::Array(vec![id_reply(id), Reply::NilArray]));
            };
            counts.push((id, delivery.count.saturating_add(1)));
            entry_reply(meter, entry)
        })?;
        for (id, count) in counts {
            self.record_delivery(editor, meter, id, now, count)?;
        }
        self.finish(editor, Visit::Idle(now), Reply::Array(entries))
    }

    fn record_delivery(
        &self,
        stream: &mut StreamEditor<'_, '_>,
        meter: &mut Meter<'_>,
        id: Id,
        date: i64,
        count: i64,
    ) -> Result<(), Reply> {
        let (group, consumer) = (&self.name.group, &self.consumer);
        meter.spend(RECORD_WORK + 2 * (group.len() + consumer.len()))?;
        let delivery = Delivery {
            consumer,
            date,
            count,
        };
        Ok(stream.set_delivery(group, id, delivery)?)
    }

    fn finish(&self, stream: &mut StreamEditor<'_, '_>, visit: Visit, reply: Reply) -> Outcome {
        visit.record(stream, &self.name.group, &self.consumer)?;
        Ok(reply)
    }
}
