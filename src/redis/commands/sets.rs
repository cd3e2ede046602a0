//! The commands on sets.

use super::collections::{
    EXISTS, draw, length, look_up, look_up_each, owned, pick, pop_count, remove, scan,
    sorted_integers,
};
use super::definition::{Call, Command, reads, writes};
use super::operation::{Operation, Parsed};
use crate::base::rng::Rng;
use crate::protocol::collections::Kind::Set;
use crate::redis::wire::reply::{Reply, count};
use crate::sys::random_bits;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    reads("sismember", 3, "key,member", |call| look_up(Set, call, EXISTS)),
    reads("smismember", -3, "key,member,[member ...]", |call| look_up_each(Set, call, EXISTS)),
    writes("sadd", -3, "key,member,[member ...]", add),
    writes("srem", -3, "key,member,[member ...]", |call| remove(Set, call)),
    writes("spop", -2, "key,[count]", pop),
    reads("scard", 2, "key", |_| length(Set)),
    reads("smembers", 2, "key", members),
    reads("srandmember", -2, "key,[count]", |call| pick(Set, call)),
    reads("sscan", -3, "key,cursor,[MATCH pattern],[COUNT count]", |call| scan(Set, call)),
];

fn add(call: &Call<'_>) -> Parsed {
    let members = owned(call.rest);
    Operation::addition(Set, call.rest, move |set, _| {
        let before = set.len();
        for member in &members {
            if set.find(member).is_none() {
                set.put(member, b"")?;
            }
        }
        Ok(count(set.len() - before))
    })
}

fn pop(call: &Call<'_>) -> Parsed {
    let (count, seed) = (pop_count(call)?, random_bits() as u64);
    Operation::removal(Set, move |set, meter| {
        let mut random = Rng::new(seed);
        let positions = draw(&mut random, meter, count.unwrap_or(1), set.len())?;
        let mut members = meter.names(positions.iter().map(|position| set.get(*position)))?;
        set.remove_at(positions.into_iter())?;
        random.shuffle(&mut members);
        Ok(match count {
            Some(_) => Reply::Set(members),
            None => members.pop().unwrap_or(Reply::Nil),
        })
    })
}

fn members(_: &Call<'_>) -> Parsed {
    Operation::query(Set, |set, meter| {
        let members = match sorted_integers(set) {
            Some(sorted) => meter.names(sorted.into_iter()),
            None => meter.names(set.iter()),
        };
        members.map(Reply::Set)
    })
}
