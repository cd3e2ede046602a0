//! The commands on lists.

use super::blocking::{POPS, POPS_COUNTED, Pop, PutBack, timeout_in_seconds};
use super::collections::End::{self, Back, Front};
use super::collections::{MultiPop, between, length, owned, pop_count, pop_one_waiting};
use super::definition::{Call, Command, MOVES, WRITES_COUNTED, across, blocks, reads, writes};
use super::meter::Meter;
use super::operation::procedure::{Keys, procedure};
use super::operation::{Operation, Parsed};
use crate::protocol::collections::Kind::List;
use crate::protocol::collections::{Collection, Damaged, Item};
use crate::protocol::placement::KeyBytes;
use crate::redis::wire::arguments::{at_least, integer, is, magnitude, negatable};
use crate::redis::wire::reply::{OK, Outcome, Reply, SYNTAX_ERROR, count};

const PUSH: &str = "key,element,[element ...]";
const ENDS: [&str; 2] = ["left", "right"];

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    writes("lpush", -3, PUSH, |call| push(call.rest, Front, IfMissing::Create)),
    writes("rpush", -3, PUSH, |call| push(call.rest, Back, IfMissing::Create)),
    writes("lpushx", -3, PUSH, |call| push(call.rest, Front, IfMissing::Skip)),
    writes("rpushx", -3, PUSH, |call| push(call.rest, Back, IfMissing::Skip)),
    writes("lpop", -2, "key,[count]", |call| pop(call, Front)),
    writes("rpop", -2, "key,[count]", |call| pop(call, Back)),
    across("lmpop", -4, "numkeys,key,[key ...],LEFT|RIGHT,[COUNT count]", WRITES_COUNTED, |call| {
        MultiPop::parse(List, call.arguments, ENDS, element)?.at_once(call)
    }),
    reads("llen", 2, "key", |_| length(List)),
    reads("lindex", 3, "key,index", get),
    reads("lrange", 4, "key,start,stop", range),
    reads("lpos", -3, "key,element,[RANK rank],[COUNT count],[MAXLEN length]", find),
    writes("lset", 4, "key,index,element", set),
    writes("linsert", 5, "key,BEFORE|AFTER,pivot,element", insert),
    writes("lrem", 4, "key,count,element", remove),
    writes("ltrim", 4, "key,start,stop", trim),
    across("rpoplpush", 3, "source,destination", MOVES, |call| move_element(call, Back, Front)),
    across("lmove", 5, "source,destination,LEFT|RIGHT,LEFT|RIGHT", MOVES, |call| {
        move_element(call, End::parse(call.rest[1], ENDS)?, End::parse(call.rest[2], ENDS)?)
    }),
    blocks("blpop", -3, "key,[key ...],timeout", POPS, |call| pop_waiting(call, Front)),
    blocks("brpop", -3, "key,[key ...],timeout", POPS, |call| pop_waiting(call, Back)),
    blocks("blmpop", -5, "timeout,numkeys,key,[key ...],LEFT|RIGHT,[COUNT count]", POPS_COUNTED, |call| {
        let pop = MultiPop::parse(List, &call.arguments[1..], ENDS, element)?;
        pop.waiting(call, put_back(pop.end))
    }),
    blocks("brpoplpush", 4, "source,destination,timeout", MOVES, |call| move_waiting(call, Back, Front)),
    blocks("blmove", 6, "source,destination,LEFT|RIGHT,LEFT|RIGHT,timeout", MOVES, |call| {
        move_waiting(call, End::parse(call.rest[1], ENDS)?, End::parse(call.rest[2], ENDS)?)
    }),
];

#[derive(PartialEq, Eq)]
enum IfMissing {
    Create,
    Skip,
}

fn element(meter: &mut Meter<'_>, item: Item<'_>) -> Outcome {
    meter.copy(item.name)
}

fn push_at(end: End, list: &mut Collection<'_>, element: &[u8]) -> Result<(), Damaged> {
    list.insert(if end == Front { 0 } else { list.len() }, element)
}

fn push(words: &[&[u8]], end: End, if_missing: IfMissing) -> Parsed {
    let elements = owned(words);
    Operation::addition(List, words, move |list, _| {
        if if_missing == IfMissing::Create || !list.is_empty() {
            for element in &elements {
                push_at(end, list, element)?;
            }
        }
        Ok(count(list.len()))
    })
}

fn pop(call: &Call<'_>, end: End) -> Parsed {
    if call.rest.len() > 1 {
        return Err(Reply::wrong_arity(call.name));
    }
    pop_elements(end, pop_count(call)?)
}

fn pop_elements(end: End, count: Option<usize>) -> Parsed {
    Operation::removal(List, move |list, meter| match count {
        None => Ok(end
            .pop(list, meter, 1, element)?
            .pop()
            .unwrap_or(Reply::Nil)),
        Some(_) if list.is_empty() => Ok(Reply::NilArray),
        Some(count) => end.pop(list, meter, count, element).map(Reply::Array),
    })
}

fn pop_waiting(call: &Call<'_>, end: End) -> Parsed {
    pop_one_waiting(List, call, pop_elements(end, None)?, put_back(end))
}

fn put_back(end: End) -> impl PutBack {
    move |popped: &[&[u8]]| {
        let last_first = Vec::from_iter(popped.iter().rev().copied());
        push(&last_first, end, IfMissing::Create)
    }
}

fn move_element(call: &Call<'_>, from: End, to: End) -> Parsed {
    if call.arguments[0] == call.arguments[1] {
        return rotate(from, to);
    }
    let pair = call.stored_each(&call.arguments[..2])?;
    procedure(pair.clone(), move |keys, _| {
        move_between(keys, &pair, from, to)
    })
}

fn move_waiting(call: &Call<'_>, from: End, to: End) -> Parsed {
    let pair = call.stored_each(&call.arguments[..2])?;
    let pop = Pop {
        kind: List,
        sources: vec![pair[0].clone()],
        destination: Some(pair[1].clone()),
        count: 1,
        timeout: timeout_in_seconds(call.rest[call.rest.len() - 1])?,
        undo: None,
    };
    pop.taking(move |keys, _| move_between(keys, &pair, from, to))
}

fn move_between(keys: &mut dyn Keys, pair: &[KeyBytes], from: End, to: End) -> Outcome {
    if pair[0] == pair[1] {
        return keys.apply(&pair[0], &rotate(from, to)?);
    }
    let moved = keys.apply(&pair[0], &pop_elements(from, None)?)?;
    if let Reply::Bytes(element) = &moved {
        keys.apply(&pair[1], &push(&[element], to, IfMissing::Create)?)?;
    }
    Ok(moved)
}

/// Moves an element within its list, which keeps its expiry even if it has no other element.
fn rotate(from: End, to: End) -> Parsed {
    Operation::addition(List, &[], move |list, meter| {
        let Some(Reply::Bytes(moved)) = from.pop(list, meter, 1, element)?.pop() else {
            return Ok(Reply::Nil);
        };
        push_at(to, list, &moved)?;
        Ok(Reply::Bytes(moved))
    })
}

/// Returns the position for an index, if the list has it. Redis checks the key before it checks the index.
fn position_of(index: &Result<i64, Reply>, list: &Collection<'_>) -> Result<Option<usize>, Reply> {
    match *index {
        _ if list.is_empty() => Ok(None),
        Ok(index) => Ok(between(index, index, list.len()).next()),
        Err(ref error) => Err(error.clone()),
    }
}

fn get(call: &Call<'_>) -> Parsed {
    let index = integer(call.rest[0]);
    Operation::query(List, move |list, meter| match position_of(&index, list)? {
        Some(position) => element(meter, list.get(position)),
        None => Ok(Reply::Nil),
    })
}

fn set(call: &Call<'_>) -> Parsed {
    let (index, element) = (integer(call.rest[0]), call.rest[1].to_vec());
    Operation::addition(List, call.rest, move |list, _| {
        if list.is_empty() {
            return Err(Reply::error("ERR no such key"));
        }
        let position = position_of(&index, list)?.ok_or(Reply::error("ERR index out of range"))?;
        list.remove_range(position..position + 1)?;
        list.insert(position, &element)?;
        Ok(OK)
    })
}

fn range(call: &Call<'_>) -> Parsed {
    let (first, last) = (integer(call.rest[0])?, integer(call.rest[1])?);
    Operation::query(List, move |list, meter| {
        meter
            .names(list.items(between(first, last, list.len())))
            .map(Reply::Array)
    })
}

fn trim(call: &Call<'_>) -> Parsed {
    let (first, last) = (integer(call.rest[0])?, integer(call.rest[1])?);
    Operation::removal(List, move |list, meter| {
        let kept = between(first, last, list.len());
        meter.removal(list, list.len() - kept.len())?;
        list.remove_range(kept.end..list.len())?;
        list.remove_range(0..kept.start)?;
        Ok(OK)
    })
}

/// A search for the occurrences of an element.
struct Search {
    element: Vec<u8>,
    from: End,
    /// The most occurrences to find.
    max_matches: usize,
    /// The most elements to look at.
    max_length: usize,
}

impl Search {
    /// Creates a search for `count` occurrences, or for all if that is 0. A negative count begins at the back.
    fn new(element: &[u8], count: i64) -> Search {
        Search {
            element: element.to_vec(),
            from: if count < 0 { Back } else { Front },
            max_matches: or_unlimited(magnitude(count)),
            max_length: usize::MAX,
        }
    }

    /// Returns the positions of the occurrences, in the order of the search.
    fn run(&self, list: &Collection<'_>, meter: &mut Meter<'_>) -> Result<Vec<usize>, Reply> {
        let mut found = Vec::new();
        let positions = self.from.part(0..list.len(), 0, self.max_length);
        for (position, Item { name: element, .. }) in
            self.from.walk(positions.clone().zip(list.items(positions)))
        {
            meter.spend(size_of::<usize>() + element.len())?;
            if element == self.element {
                found.push(position);
                if found.len() == self.max_matches {
                    break;
                }
            }
        }
        Ok(found)
    }
}

fn or_unlimited(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

fn find(call: &Call<'_>) -> Parsed {
    let (mut rank, mut wanted, mut max_length) = (1, None, 0);
    for option in call.rest[1..].chunks(2) {
        match *option {
            [name, given] if is(name, "rank") => rank = negatable(given)?,
            [name, given] if is(name, "count") => {
                wanted = Some(at_least(0, given, "ERR COUNT can't be negative")?)
            }
            [name, given] if is(name, "maxlen") => {
                max_length = at_least(0, given, "ERR MAXLEN can't be negative")?
            }
            _ => return Err(SYNTAX_ERROR),
        }
        if rank == 0 {
            return Err(Reply::error(
                "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
                 start from the end of the list",
            ));
        }
    }
    let skipped = magnitude(rank) - 1;
    let search = Search {
        max_matches: skipped.saturating_add(wanted.map_or(1, or_unlimited)),
        max_length: or_unlimited(max_length),
        ..Search::new(call.rest[0], rank)
    };
    Operation::query(List, move |list, meter| {
        let mut found = search.run(list, meter)?.into_iter().skip(skipped);
        match wanted {
            Some(_) => meter
                .collect(found, |_, position| Ok(count(position)))
                .map(Reply::Array),
            None => Ok(found.next().map_or(Reply::Nil, count)),
        }
    })
}

fn insert(call: &Call<'_>) -> Parsed {
    let side = End::parse(call.rest[0], ["before", "after"])?;
    let (pivot, element) = (Search::new(call.rest[1], 1), call.rest[2].to_vec());
    Operation::addition(List, call.rest, move |list, meter| {
        match pivot.run(list, meter)?.pop() {
            Some(position) => list.insert(position + usize::from(side == Back), &element)?,
            None if list.is_empty() => (),
            None => return Ok(Reply::Integer(-1)),
        }
        Ok(count(list.len()))
    })
}

fn remove(call: &Call<'_>) -> Parsed {
    let search = Search::new(call.rest[1], negatable(call.rest[0])?);
    Operation::removal(List, move |list, meter| {
        let mut found = search.run(list, meter)?;
        found.sort_unstable();
        list.remove_at(&found)?;
        Ok(count(found.len()))
    })
}
