//! The commands on sorted sets.

use std::cmp::Ordering;
use std::ops::Range;

use self::By::{Name, Rank, Score};
use super::blocking::{POPS, POPS_COUNTED};
use super::collections::End::{self, Back, Front};
use super::collections::{
    Describe, MultiPop, between, length, look_up, look_up_each, pair, pick, pop_count,
    pop_one_waiting, remove, scan,
};
use super::definition::{Call, Command, STORES_ONE, WRITES_COUNTED, across, blocks, reads, writes};
use super::meter::Meter;
use super::operation::procedure::{procedure, store_items};
use super::operation::{Operation, Parsed};
use crate::protocol::collections::Kind::SortedSet;
use crate::protocol::collections::{Collection, Item};
use crate::redis::wire::arguments::{integer, is};
use crate::redis::wire::float::{double_text, parse_double, parse_score};
use crate::redis::wire::reply::{NOT_A_FLOAT, Outcome, Reply, SYNTAX_ERROR, count};

const RANGE: &str = "key,start,stop,[BYSCORE|BYLEX],[REV],[LIMIT offset count],[WITHSCORES]";
const RANGE_STORE: &str =
    "destination,source,start,stop,[BYSCORE|BYLEX],[REV],[LIMIT offset count]";
const ENDS: [&str; 2] = ["min", "max"];
const BY_SCORE: &str = "key,start,stop,[WITHSCORES],[LIMIT offset count]";
const BY_NAME: &str = "key,start,stop,[LIMIT offset count]";

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    reads("zscore", 3, "key,member", |call| look_up(SortedSet, call, SCORE)),
    reads("zmscore", -3, "key,member,[member ...]", |call| look_up_each(SortedSet, call, SCORE)),
    writes("zadd", -4, "key,[NX|XX],[GT|LT],[CH],[INCR],score,member,[score member ...]", |call| add(call.rest)),
    writes("zincrby", 4, "key,amount,member", |call| add(&[b"incr", call.rest[0], call.rest[1]])),
    reads("zcard", 2, "key", |_| length(SortedSet)),
    reads("zcount", 4, "key,min,max", |call| count_range(call, Score)),
    reads("zlexcount", 4, "key,min,max", |call| count_range(call, Name)),
    writes("zrem", -3, "key,member,[member ...]", |call| remove(SortedSet, call.rest)),
    writes("zremrangebyscore", 4, "key,min,max", |call| remove_range(call, Score)),
    writes("zremrangebyrank", 4, "key,start,stop", |call| remove_range(call, Rank)),
    writes("zremrangebylex", 4, "key,min,max", |call| remove_range(call, Name)),
    reads("zrange", -4, RANGE, |call| range(call, None, None)),
    reads("zrevrange", -4, "key,start,stop,[WITHSCORES]", |call| range(call, Some(Rank), Some(Back))),
    reads("zrangebyscore", -4, BY_SCORE, |call| range(call, Some(Score), Some(Front))),
    reads("zrevrangebyscore", -4, BY_SCORE, |call| range(call, Some(Score), Some(Back))),
    reads("zrangebylex", -4, BY_NAME, |call| range(call, Some(Name), Some(Front))),
    reads("zrevrangebylex", -4, BY_NAME, |call| range(call, Some(Name), Some(Back))),
    across("zrangestore", -5, RANGE_STORE, STORES_ONE, store_range),
    reads("zrank", -3, "key,member,[WITHSCORE]", |call| rank(call, Front)),
    reads("zrevrank", -3, "key,member,[WITHSCORE]", |call| rank(call, Back)),
    writes("zpopmin", -2, "key,[count]", |call| pop(Front, pop_count(call)?)),
    writes("zpopmax", -2, "key,[count]", |call| pop(Back, pop_count(call)?)),
    across("zmpop", -4, "numkeys,key,[key ...],MIN|MAX,[COUNT count]", WRITES_COUNTED, |call| {
        MultiPop::parse(SortedSet, call.arguments, ENDS, member_and_score)?.at_once(call)
    }),
    blocks("bzpopmin", -3, "key,[key ...],timeout", POPS, |call| pop_waiting(call, Front)),
    blocks("bzpopmax", -3, "key,[key ...],timeout", POPS, |call| pop_waiting(call, Back)),
    blocks("bzmpop", -5, "timeout,numkeys,key,[key ...],MIN|MAX,[COUNT count]", POPS_COUNTED, |call| {
        MultiPop::parse(SortedSet, &call.arguments[1..], ENDS, member_and_score)?.waiting(call, put_back)
    }),
    reads("zrandmember", -2, "key,[count [WITHSCORES]]", |call| pick(SortedSet, call)),
    reads("zscan", -3, "key,cursor,[MATCH pattern],[COUNT count],[NOSCORES]", |call| scan(SortedSet, call)),
];

const SCORE: Describe = |_, member| Ok(member.map_or(Reply::Nil, |member| double(member.score())));

fn double(score: f64) -> Reply {
    Reply::Double(double_text(score))
}

fn scored(meter: &mut Meter<'_>, member: Item<'_>) -> Result<(Reply, Reply), Reply> {
    pair(SortedSet, meter, member)
}

fn member_and_score(meter: &mut Meter<'_>, member: Item<'_>) -> Outcome {
    meter.spend(2 * size_of::<Reply>())?;
    let (name, score) = scored(meter, member)?;
    Ok(Reply::Array(vec![name, score]))
}

/// The options `NX`, `XX`, `GT`, `LT`, `CH` and `INCR` of `ZADD`.
#[derive(Default)]
struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    increments: bool,
}

impl AddOptions {
    /// Sets an option. Returns false if the word is not an option.
    fn set(&mut self, word: &[u8]) -> bool {
        match word.to_ascii_lowercase().as_slice() {
            b"nx" => self.only_new = true,
            b"xx" => self.only_existing = true,
            b"gt" => self.only_greater = true,
            b"lt" => self.only_less = true,
            b"ch" => self.counts_changes = true,
            b"incr" => self.increments = true,
            _ => return false,
        }
        true
    }

    fn check(&self, members: usize) -> Result<(), Reply> {
        let conditions =
            u8::from(self.only_new) + u8::from(self.only_greater) + u8::from(self.only_less);
        Err(Reply::error(if self.only_new && self.only_existing {
            "ERR XX and NX options at the same time are not compatible"
        } else if conditions > 1 {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increments && members > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        }))
    }

    /// Returns the new score of a member, or None if a condition is not met.
    fn score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>, Reply> {
        let Some(old) = old else {
            return Ok((!self.only_existing).then_some(given));
        };
        let new = if self.increments { old + given } else { given };
        if self.only_new || (self.only_greater && new <= old) || (self.only_less && new >= old) {
            return Ok(None);
        }
        if new.is_nan() {
            return Err(Reply::error("ERR resulting score is not a number (NaN)"));
        }
        Ok(Some(new))
    }
}

pub(super) fn add(mut words: &[&[u8]]) -> Parsed {
    let mut options = AddOptions::default();
    while let [word, rest @ ..] = words
        && options.set(word)
    {
        words = rest;
    }
    let (pairs @ [_, ..], []) = words.as_chunks() else {
        return Err(SYNTAX_ERROR);
    };
    options.check(pairs.len())?;
    let mut members = Vec::with_capacity(pairs.len());
    for [score, name] in pairs {
        members.push((parse_score(score).ok_or(NOT_A_FLOAT)?, name.to_vec()));
    }
    Operation::addition(SortedSet, words, move |set, _| {
        let (mut counted, mut new) = (0, None);
        for (given, name) in &members {
            let old = set.find(name).map(Item::score);
            new = options.score(old, *given)?;
            if let Some(score) = new
                && new != old
            {
                // Adding zero turns -0 into 0, as a small sorted set does in Redis.
                set.put(name, &(score + 0.0).to_le_bytes())?;
                counted += usize::from(old.is_none() || options.counts_changes);
            }
        }
        Ok(if options.increments {
            new.map_or(Reply::Nil, double)
        } else {
            count(counted)
        })
    })
}

fn rank(call: &Call<'_>, from: End) -> Parsed {
    let with_score = match call.rest[1..] {
        [] => false,
        [option] if is(option, "withscore") => true,
        [_] => return Err(SYNTAX_ERROR),
        _ => return Err(Reply::wrong_arity(call.name)),
    };
    let name = call.rest[0].to_vec();
    Operation::query(SortedSet, move |set, _| {
        let Some(member) = set.find(&name) else {
            return Ok(if with_score {
                Reply::NilArray
            } else {
                Reply::Nil
            });
        };
        let rank = count(match from {
            Front => set.partition_point(Some(member.score()), |other| other.precedes(member)),
            Back => {
                set.len()
                    - set.partition_point(Some(member.score()), |other| !member.precedes(other))
            }
        });
        Ok(if with_score {
            Reply::Array(vec![rank, double(member.score())])
        } else {
            rank
        })
    })
}

fn pop_waiting(call: &Call<'_>, end: End) -> Parsed {
    pop_one_waiting(SortedSet, call, pop(end, None)?, put_back)
}

/// Adds members that are each followed by their score, unless a client has added them again.
fn put_back(popped: &[&[u8]]) -> Parsed {
    let mut words: Vec<&[u8]> = vec![b"nx"];
    for [name, score] in popped.as_chunks().0 {
        words.extend([score, name]);
    }
    add(&words)
}

fn pop(end: End, count: Option<usize>) -> Parsed {
    Operation::removal(SortedSet, move |set, meter| match count {
        Some(count) => end.pop(set, meter, count, scored).map(Reply::Pairs),
        None => Ok(end
            .pop(set, meter, 1, member_and_score)?
            .pop()
            .unwrap_or(Reply::Array(Vec::new()))),
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    /// This makes sense only if all scores are equal.
    Name,
}

/// One end of a range of scores or names.
struct Bound {
    point: Point,
    is_inclusive: bool,
}

enum Point {
    Score(f64),
    Name(Vec<u8>),
    BeforeAll,
    AfterAll,
}

impl Bound {
    fn parse(by: By, argument: &[u8]) -> Result<Bound, Reply> {
        let point = match (by, argument) {
            (Score, [b'(', score @ ..] | score) => Point::Score(
                parse_double(score).ok_or(Reply::error("ERR min or max is not a float"))?,
            ),
            (_, [b'(' | b'[', name @ ..]) => Point::Name(name.to_vec()),
            (_, b"-") => Point::BeforeAll,
            (_, b"+") => Point::AfterAll,
            _ => return Err(Reply::error("ERR min or max not valid string range item")),
        };
        Ok(Bound {
            point,
            is_inclusive: !argument.starts_with(b"("),
        })
    }

    /// Returns the position at which this bound cuts the set, if it is the given end of a range.
    fn cut(&self, set: &Collection<'_>, end: End) -> usize {
        let equal_is_before = self.is_inclusive == (end == Back);
        let score = match self.point {
            Point::Score(score) => Some(score),
            _ => None,
        };
        set.partition_point(score, |member| {
            let order = match &self.point {
                Point::Score(score) => member.score().partial_cmp(score).expect("no score is NaN"),
                Point::Name(name) => member.name.cmp(name),
                Point::BeforeAll => Ordering::Greater,
                Point::AfterAll => Ordering::Less,
            };
            order.is_lt() || (order.is_eq() && equal_is_before)
        })
    }
}

/// Consecutive members of a sorted set.
enum Selection {
    /// The first and the last rank, counted from this end.
    Ranks(End, i64, i64),
    Between(Bound, Bound),
}

impl Selection {
    /// Parses the first two arguments, of which the first is nearer to the end `from`.
    fn parse(words: &[&[u8]], by: By, from: End) -> Result<Selection, Reply> {
        let (start, stop) = (words[0], words[1]);
        Ok(match (by, from) {
            (Rank, _) => Selection::Ranks(from, integer(start)?, integer(stop)?),
            (_, Front) => Selection::Between(Bound::parse(by, start)?, Bound::parse(by, stop)?),
            (_, Back) => Selection::Between(Bound::parse(by, stop)?, Bound::parse(by, start)?),
        })
    }

    fn positions(&self, set: &Collection<'_>) -> Range<usize> {
        match self {
            Selection::Ranks(from, first, last) => {
                let ranks = between(*first, *last, set.len());
                from.part(0..set.len(), ranks.start, ranks.len())
            }
            Selection::Between(min, max) => {
                let start = min.cut(set, Front);
                start..max.cut(set, Back).max(start)
            }
        }
    }
}

fn count_range(call: &Call<'_>, by: By) -> Parsed {
    let selection = Selection::parse(call.rest, by, Front)?;
    Operation::query(SortedSet, move |set, _| {
        Ok(count(selection.positions(set).len()))
    })
}

fn remove_range(call: &Call<'_>, by: By) -> Parsed {
    let selection = Selection::parse(call.rest, by, Front)?;
    Operation::removal(SortedSet, move |set, meter| {
        let positions = selection.positions(set);
        meter.removal(set, positions.len())?;
        set.remove_range(positions.clone())?;
        Ok(count(positions.len()))
    })
}

/// The members that `ZRANGE` selects.
struct MemberRange {
    selection: Selection,
    from: End,
    offset: usize,
    count: usize,
    with_scores: bool,
}

impl MemberRange {
    /// Parses the words from the start of the range on. The deprecated forms of `ZRANGE` fix `by` and `from`, and have
    /// no options for them.
    fn parse(
        call: &Call<'_>,
        words: &[&[u8]],
        mut by: Option<By>,
        mut from: Option<End>,
    ) -> Result<MemberRange, Reply> {
        let may_have_scores = call.name != "zrangestore";
        let (mut options, mut with_scores, mut limit) = (words[2..].iter(), false, [0, -1]);
        while let Some(option) = options.next() {
            match (option.to_ascii_lowercase().as_slice(), options.as_slice()) {
                (b"withscores", _) if may_have_scores => with_scores = true,
                (b"limit", [offset, count, rest @ ..]) => {
                    limit = [integer(offset)?, integer(count)?];
                    options = rest.iter();
                }
                (b"rev", _) if from.is_none() => from = Some(Back),
                (b"byscore", _) if by.is_none() => by = Some(Score),
                (b"bylex", _) if by.is_none() => by = Some(Name),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let (by, from) = (by.unwrap_or(Rank), from.unwrap_or(Front));
        match (by, limit) {
            (Rank, [_, -1]) => limit = [0, -1],
            (Rank, _) => {
                return Err(Reply::error(
                    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
                ));
            }
            (Name, _) if with_scores => {
                return Err(Reply::error(
                    "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
                ));
            }
            _ => (),
        }
        let selection = Selection::parse(words, by, from)?;
        // A negative offset skips all members, and a negative count takes all.
        let [offset, count] = limit.map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        Ok(MemberRange {
            selection,
            from,
            offset,
            count,
            with_scores,
        })
    }

    fn members<'a>(&self, set: &'a Collection<'_>) -> impl ExactSizeIterator<Item = Item<'a>> {
        let positions = self
            .from
            .part(self.selection.positions(set), self.offset, self.count);
        self.from.walk(set.items(positions))
    }
}

fn range(call: &Call<'_>, by: Option<By>, from: Option<End>) -> Parsed {
    let range = MemberRange::parse(call, call.rest, by, from)?;
    Operation::query(SortedSet, move |set, meter| {
        if range.with_scores {
            meter.collect(range.members(set), scored).map(Reply::Pairs)
        } else {
            meter.names(range.members(set)).map(Reply::Array)
        }
    })
}

fn store_range(call: &Call<'_>) -> Parsed {
    let range = MemberRange::parse(call, &call.rest[1..], None, None)?;
    let pair = call.stored_each(&call.arguments[..2])?;
    procedure(pair.clone(), move |keys, meter| {
        keys.read(&pair[1])?.query(SortedSet, |set| {
            let members = meter.collect(range.members(set), |_, member| Ok(member))?;
            store_items(keys, meter, &pair[0], SortedSet, &members)
        })
    })
}
