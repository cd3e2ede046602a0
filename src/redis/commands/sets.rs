//! The commands on sets.

use super::collections::{
    EXISTS, draw, length, look_up, look_up_each, owned, pick, pop_count, remove, scan,
    sorted_integers,
};
use super::definition::{Call, Command, MOVES, across, reads, writes};
use super::operation::procedure::procedure;
use super::operation::{Operation, Parsed};
use crate::base::rng::Rng;
use crate::protocol::collections::Kind::Set;
use crate::redis::wire::reply::{Reply, count, flag};
use crate::sys::random_bits;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    reads("sismember", 3, "key,member", |call| look_up(Set, call, EXISTS)),
    reads("smismember", -3, "key,member,[member ...]", |call| look_up_each(Set, call, EXISTS)),
    writes("sadd", -3, "key,member,[member ...]", |call| add(call.rest)),
    writes("srem", -3, "key,member,[member ...]", |call| remove(Set, call.rest)),
    writes("spop", -2, "key,[count]", pop),
    reads("scard", 2, "key", |_| length(Set)),
    reads("smembers", 2, "key", members),
    reads("srandmember", -2, "key,[count]", |call| pick(Set, call)),
    reads("sscan", -3, "key,cursor,[MATCH pattern],[COUNT count]", |call| scan(Set, call)),
    across("smove", 4, "source,destination,member", MOVES, move_member),
];

fn add(words: &[&[u8]]) -> Parsed {
    let members = owned(words);
    Operation::addition(Set, words, move |set, _| {
        let before = set.len();
        for member in &members {
            if set.find(member).is_none() {
                set.put(member, b"")?;
            }
        }
        Ok(count(set.len() - before))
    })
}

fn move_member(call: &Call<'_>) -> Parsed {
    let (pair, member) = (
        call.stored_each(&call.arguments[..2])?,
        call.rest[1].to_vec(),
    );
    let (removal, addition) = (remove(Set, &[&member])?, add(&[&member])?);
    procedure(pair.clone(), move |keys, _| {
        let source = keys.read(&pair[0])?;
        if !source.exists() {
            return Ok(flag(false));
        }
        let is_member = source.query(Set, |set| Ok(flag(set.find(&member).is_some())))?;
        keys.read(&pair[1])?.collection(Set)?;
        if is_member == flag(true) && pair[0] != pair[1] {
            keys.apply(&pair[0], &removal)?;
            keys.apply(&pair[1], &addition)?;
        }
        Ok(is_member)
    })
}

fn pop(call: &Call<'_>) -> Parsed {
    let (count, seed) = (pop_count(call)?, random_bits() as u64);
    Operation::removal(Set, move |set, meter| {
        let mut random = Rng::new(seed);
        let positions = draw(&mut random, meter, count.unwrap_or(1), set.len())?;
        let mut members = meter.names(positions.iter().map(|position| set.get(*position)))?;
        set.remove_at(&positions)?;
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
