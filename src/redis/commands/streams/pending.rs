//! The commands on the entries that a consumer group has delivered, and that have not been acknowledged yet.

use super::common::{
    GroupName, RECORD_WORK, Visit, by_name, consumption, entry_reply, id_reply, parse_id,
    parse_ids, parse_range, query,
};
use crate::protocol::collections::stream::{ALL_IDS, Delivery, Id, Stream, StreamEditor};
use crate::protocol::updates::parse_number;
use crate::redis::commands::definition::{Call, Command, reads, writes};
use crate::redis::commands::meter::Meter;
use crate::redis::commands::operation::Parsed;
use crate::redis::wire::arguments::{integer, is, magnitude};
use crate::redis::wire::reply::{Outcome, Reply, SYNTAX_ERROR, count, quoted};

const CLAIM: &str = "key,group,consumer,min-idle-time,id,[id ...],[IDLE ms],[TIME ms],[RETRYCOUNT count],[FORCE],\
    [JUSTID],[LASTID id]";

#[rustfmt::skip]
pub(in crate::redis::commands) const COMMANDS: &[Command] = &[
    writes("xack", -4, "key,group,id,[id ...]", acknowledge),
    reads("xpending", -3, "key,group,[[IDLE min-idle-time] start end count [consumer]]", list),
    writes("xclaim", -6, CLAIM, claim),
    writes("xautoclaim", -6, "key,group,consumer,min-idle-time,start,[COUNT count],[JUSTID]", claim_next),
];

/// `XAUTOCLAIM` looks at this many pending entries for each that it may claim.
const LOOKS_PER_CLAIM: usize = 10;

fn group_name(call: &Call<'_>) -> GroupName {
    GroupName::new(call.arguments[0], call.rest[0])
}

fn acknowledge(call: &Call<'_>) -> Parsed {
    // Redis checks the group before it checks the ids.
    let (group, ids) = (call.rest[0].to_vec(), parse_ids(&call.rest[1..]));
    consumption(move |stream, _| {
        let mut acknowledged = 0;
        if stream.read().group(&group).is_some() {
            for id in ids.as_ref().map_err(Reply::clone)? {
                acknowledged += usize::from(stream.acknowledge(&group, *id)?);
            }
        }
        Ok(count(acknowledged))
    })
}

fn list(call: &Call<'_>) -> Parsed {
    let (name, now) = (group_name(call), call.now);
    let (min_idle, rest) = match &call.rest[1..] {
        [] => return query(move |stream, meter| summarize(stream, meter, &name)),
        words if !(3..=6).contains(&words.len()) => return Err(SYNTAX_ERROR),
        [option, time, rest @ ..] if is(option, "idle") => (integer(time)?, rest),
        words => (0, words),
    };
    let [start, end, wanted, consumer @ ..] = rest else {
        return Err(SYNTAX_ERROR);
    };
    let (wanted, ids) = (magnitude(integer(wanted)?.max(0)), parse_range(start, end)?);
    let consumer = consumer.first().map(|name| name.to_vec());
    query(move |stream, meter| {
        name.find(stream, "")?;
        let pending: Box<dyn Iterator<Item = _>> = match &consumer {
            Some(consumer) => Box::new(stream.pending_of(&name.group, consumer, ids.clone())),
            None => Box::new(stream.pending(&name.group, ids.clone())),
        };
        let mut found = Vec::new();
        for (id, delivery) in pending {
            if found.len() == wanted {
                break;
            }
            meter.spend(size_of::<Delivery<'_>>())?;
            if delivery.idle_time(now) >= min_idle {
                meter.spend(6 * size_of::<Reply>())?;
                found.push(Reply::Array(vec![
                    id_reply(id),
                    meter.copy(delivery.consumer)?,
                    Reply::Integer(delivery.idle_time(now)),
                    Reply::Integer(delivery.count),
                ]));
            }
        }
        Ok(Reply::Array(found))
    })
}

fn summarize(stream: Stream<'_>, meter: &mut Meter<'_>, name: &GroupName) -> Outcome {
    name.find(stream, "")?;
    let mut pending = stream.pending(&name.group, ALL_IDS).map(|(id, _)| id);
    let (total, Some(first)) = (count(pending.len()), pending.next()) else {
        return Ok(Reply::Array(vec![
            count(0),
            Reply::Nil,
            Reply::Nil,
            Reply::NilArray,
        ]));
    };
    let (last, mut consumers) = (pending.next_back().unwrap_or(first), Vec::new());
    for (consumer, _) in by_name(meter, stream.consumers(&name.group))? {
        if let owned @ 1.. = stream.pending_of(&name.group, consumer, ALL_IDS).len() {
            let owned = Reply::string(&owned.to_string());
            consumers.push(Reply::Array(vec![meter.copy(consumer)?, owned]));
        }
    }
    Ok(Reply::Array(vec![
        total,
        id_reply(first),
        id_reply(last),
        Reply::Array(consumers),
    ]))
}

/// What `XCLAIM` and `XAUTOCLAIM` do with each entry.
struct Claim {
    group: Vec<u8>,
    consumer: Vec<u8>,
    min_idle: i64,
    now: i64,
    /// The date and the count that the new deliveries get.
    date: i64,
    count: Option<i64>,
    is_forced: bool,
    only_ids: bool,
}

enum Claimed {
    Taken(Reply),
    /// The entry no longer exists, and is no longer pending either.
    Deleted,
    Left,
}

impl Claim {
    fn parse(call: &Call<'_>) -> Result<Claim, Reply> {
        Ok(Claim {
            group: call.rest[0].to_vec(),
            consumer: call.rest[1].to_vec(),
            min_idle: number(call, "min-idle-time", call.rest[2])?,
            now: call.now,
            date: call.now,
            count: None,
            is_forced: false,
            only_ids: false,
        })
    }

    fn apply(
        &self,
        stream: &mut StreamEditor<'_, '_>,
        meter: &mut Meter<'_>,
        id: Id,
    ) -> Result<Claimed, Reply> {
        meter.spend(RECORD_WORK + 2 * (self.group.len() + self.consumer.len()))?;
        let Some(entry) = stream.read().entry(id) else {
            stream.acknowledge(&self.group, id)?;
            return Ok(Claimed::Deleted);
        };
        let deliveries = match stream.read().delivery(&self.group, id) {
            Some(delivery) if delivery.idle_time(self.now) >= self.min_idle => delivery.count,
            None if self.is_forced => 1,
            _ => return Ok(Claimed::Left),
        };
        let (reply, deliveries) = if self.only_ids {
            (id_reply(id), deliveries)
        } else {
            (entry_reply(meter, entry)?, deliveries.saturating_add(1))
        };
        let delivery = Delivery {
            consumer: &self.consumer,
            date: self.date,
            count: self.count.unwrap_or(deliveries),
        };
        stream.set_delivery(&self.group, id, delivery)?;
        Ok(Claimed::Taken(reply))
    }

    fn finish(&self, stream: &mut StreamEditor<'_, '_>, taken: Vec<Reply>) -> Outcome {
        let visit = if taken.is_empty() {
            Visit::Idle(self.now)
        } else {
            Visit::Active(self.now)
        };
        visit.record(stream, &self.group, &self.consumer)?;
        Ok(Reply::Array(taken))
    }
}

fn number(call: &Call<'_>, what: &str, word: &[u8]) -> Result<i64, Reply> {
    parse_number(word).ok_or_else(|| {
        let command = call.name.to_uppercase();
        Reply::failure(format!("Invalid {what} argument for {command}"))
    })
}

/// Returns the claim, its ids, and the id to which the group must advance.
fn parse_claim(call: &Call<'_>) -> Result<(Claim, Vec<Id>, Id), Reply> {
    let (mut claim, mut last_id) = (Claim::parse(call)?, Id::ZERO);
    let ids = Vec::from_iter(call.rest[3..].iter().map_while(|word| Id::parse(word, 0)));
    let mut options = call.rest[3 + ids.len()..].iter();
    while let Some(option) = options.next() {
        if is(option, "force") {
            claim.is_forced = true;
            continue;
        }
        if is(option, "justid") {
            claim.only_ids = true;
            continue;
        }
        match options.next() {
            Some(time) if is(option, "idle") => {
                claim.date = call.now.saturating_sub(number(call, "IDLE option", time)?)
            }
            Some(date) if is(option, "time") => claim.date = number(call, "TIME option", date)?,
            Some(count) if is(option, "retrycount") => {
                claim.count = Some(number(call, "RETRYCOUNT option", count)?).filter(|it| *it >= 0)
            }
            Some(id) if is(option, "lastid") => last_id = parse_id(id)?,
            _ => {
                let option = quoted(option);
                return Err(Reply::failure(format!(
                    "Unrecognized XCLAIM option '{option}'"
                )));
            }
        }
    }
    if !(0..=call.now).contains(&claim.date) {
        claim.date = call.now;
    }
    Ok((claim, ids, last_id))
}

fn claim(call: &Call<'_>) -> Parsed {
    // Redis checks the group before it checks the other arguments.
    let (name, parsed) = (group_name(call), parse_claim(call));
    consumption(move |stream, meter| {
        let mut group = name.find(stream.read(), "")?;
        let (claim, ids, last_id) = parsed.as_ref().map_err(Reply::clone)?;
        if *last_id > group.last_delivered {
            group.last_delivered = *last_id;
            stream.set_group(&name.group, group)?;
        }
        let mut taken = Vec::new();
        for id in ids {
            if let Claimed::Taken(reply) = claim.apply(stream, meter, *id)? {
                taken.push(reply);
            }
        }
        claim.finish(stream, taken)
    })
}

fn claim_next(call: &Call<'_>) -> Parsed {
    let (name, mut claim) = (group_name(call), Claim::parse(call)?);
    let (all_ids, mut wanted) = (parse_range(call.rest[3], b"+")?, 100);
    let mut options = call.rest[4..].iter();
    while let Some(option) = options.next() {
        if is(option, "justid") {
            claim.only_ids = true;
        } else if is(option, "count") {
            wanted = match parse_number(options.next().ok_or(SYNTAX_ERROR)?) {
                Some(wanted) if (1..=i64::MAX / 16).contains(&wanted) => magnitude(wanted),
                _ => return Err(Reply::error("ERR COUNT must be > 0")),
            };
        } else {
            return Err(SYNTAX_ERROR);
        }
    }
    consumption(move |stream, meter| {
        name.find(stream.read(), "")?;
        let first_of = |stream: Stream<'_>, ids| Some(stream.pending(&name.group, ids).next()?.0);
        let (mut taken, mut deleted) = (Vec::new(), Vec::new());
        let mut next = first_of(stream.read(), all_ids.clone());
        for _ in 0..wanted.saturating_mul(LOOKS_PER_CLAIM) {
            let Some(id) = next else {
                break;
            };
            match claim.apply(stream, meter, id)? {
                Claimed::Taken(reply) => taken.push(reply),
                Claimed::Deleted => deleted.push(id_reply(id)),
                Claimed::Left => (),
            }
            next = first_of(stream.read(), id.successors());
            if taken.len() + deleted.len() == wanted {
                break;
            }
        }
        Ok(Reply::Array(vec![
            id_reply(next.unwrap_or_default()),
            claim.finish(stream, taken)?,
            Reply::Array(deleted),
        ]))
    })
}
