//! What the commands of hashes, sets, sorted sets and lists have in common.

use std::collections::BTreeSet;
use std::ops::Range;

use smallvec::SmallVec;

use super::blocking::{Pop, PutBack, timeout_in_seconds, undo_with};
use super::definition::Call;
use super::meter::Meter;
use super::operation::procedure::procedure;
use super::operation::{Operation, Parsed};
use crate::base::rng::Rng;
use crate::protocol::collections::{Collection, Item, Kind};
use crate::protocol::updates::parse_number;
use crate::redis::wire::arguments::{at_least, cursor, integer, is, negatable};
use crate::redis::wire::float::double_text;
use crate::redis::wire::glob::{self, Matcher};
use crate::redis::wire::reply::{Outcome, Reply, SYNTAX_ERROR, count, flag};
use crate::sys::random_bits;

/// A scan returns a collection of up to this many items whole and in order, as Redis does.
const SMALL: usize = 128;

/// Redis keeps a set of up to this many integers in ascending order.
const MAX_INTEGERS: usize = 512;

/// An end of a list or a sorted set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Front,
    Back,
}

impl End {
    /// Parses an end, given the keywords for the front and the back.
    pub fn parse(argument: &[u8], [front, back]: [&str; 2]) -> Result<End, Reply> {
        if is(argument, front) {
            Ok(End::Front)
        } else if is(argument, back) {
            Ok(End::Back)
        } else {
            Err(SYNTAX_ERROR)
        }
    }

    /// Skips `offset` of the positions at this end, and returns up to `count` of the next positions.
    pub fn part(self, positions: Range<usize>, offset: usize, count: usize) -> Range<usize> {
        let offset = offset.min(positions.len());
        let count = count.min(positions.len() - offset);
        match self {
            End::Front => positions.start + offset..positions.start + offset + count,
            End::Back => positions.end - offset - count..positions.end - offset,
        }
    }

    /// Yields the elements, beginning at this end.
    pub fn walk<I>(self, mut elements: I) -> impl ExactSizeIterator<Item = I::Item>
    where
        I: DoubleEndedIterator + ExactSizeIterator,
    {
        (0..elements.len()).map(move |_| {
            let next = match self {
                End::Front => elements.next(),
                End::Back => elements.next_back(),
            };
            next.expect("the iterator knows its length")
        })
    }

    /// Removes up to `count` items from this end, and returns what `build` has made of each.
    pub fn pop<T>(
        self,
        collection: &mut Collection<'_>,
        meter: &mut Meter<'_>,
        count: usize,
        build: impl Fn(&mut Meter<'_>, Item<'_>) -> Result<T, Reply>,
    ) -> Result<Vec<T>, Reply> {
        let positions = self.part(0..collection.len(), 0, count);
        let built = meter.collect(self.walk(collection.items(positions.clone())), build)?;
        collection.remove_range(positions)?;
        Ok(built)
    }
}

/// Returns the positions from `first` to `last` inclusive. Negative numbers count from the end.
pub(super) fn between(first: i64, last: i64, length: usize) -> Range<usize> {
    let length = length as i64;
    let from_start = |position: i64| {
        if position < 0 {
            position + length
        } else {
            position
        }
    };
    let start = from_start(first).clamp(0, length);
    start as usize..from_start(last).saturating_add(1).clamp(start, length) as usize
}

/// Copies arguments for an operation. Most are short enough to need no allocation.
pub(super) fn owned(words: &[&[u8]]) -> Vec<SmallVec<u8, 24>> {
    words.iter().map(|word| SmallVec::from(*word)).collect()
}

/// Returns the name of an item, with its value or its score.
pub(super) fn pair(
    kind: Kind,
    meter: &mut Meter<'_>,
    item: Item<'_>,
) -> Result<(Reply, Reply), Reply> {
    let value = match kind {
        Kind::SortedSet => Reply::Double(double_text(item.score())),
        _ => meter.copy(item.value)?,
    };
    Ok((meter.copy(item.name)?, value))
}

/// Returns a small set of integers in ascending order. Redis does, and programs have come to rely on that.
pub(super) fn sorted_integers<'a>(set: &'a Collection<'_>) -> Option<Vec<Item<'a>>> {
    if set.kind() != Kind::Set
        || set.len() > MAX_INTEGERS
        || set.iter().any(|member| parse_number(member.name).is_none())
    {
        return None;
    }
    let mut members = Vec::from_iter(set.iter());
    ascending_if_integers(&mut members);
    Some(members)
}

/// Puts the members of a set into the order of [`sorted_integers`], if that applies to them.
pub(super) fn ascending_if_integers(members: &mut [Item<'_>]) {
    if members.len() <= MAX_INTEGERS
        && members
            .iter()
            .all(|member| parse_number(member.name).is_some())
    {
        members.sort_by_cached_key(|member| parse_number(member.name));
    }
}

pub(super) fn length(kind: Kind) -> Parsed {
    Operation::query(kind, |collection, _| Ok(count(collection.len())))
}

/// Returns the reply for an item that has been looked up.
pub(super) type Describe = fn(&mut Meter<'_>, Option<Item<'_>>) -> Outcome;

pub(super) const EXISTS: Describe = |_, item| Ok(flag(item.is_some()));

pub(super) fn look_up(kind: Kind, call: &Call<'_>, describe: Describe) -> Parsed {
    let name = call.rest[0].to_vec();
    Operation::query(kind, move |collection, meter| {
        describe(meter, collection.find(&name))
    })
}

pub(super) fn look_up_each(kind: Kind, call: &Call<'_>, describe: Describe) -> Parsed {
    let names = owned(call.rest);
    Operation::query(kind, move |collection, meter| {
        meter
            .collect(names.iter(), |meter, name| {
                describe(meter, collection.find(name))
            })
            .map(Reply::Array)
    })
}

pub(super) fn remove(kind: Kind, names: &[&[u8]]) -> Parsed {
    let names = owned(names);
    Operation::removal(kind, move |collection, _| {
        let before = collection.len();
        for name in &names {
            collection.remove(name)?;
        }
        Ok(count(before - collection.len()))
    })
}

/// Parses the optional count of a pop.
pub(super) fn pop_count(call: &Call<'_>) -> Result<Option<usize>, Reply> {
    match call.rest {
        [] => Ok(None),
        [count] => at_least(0, count, "ERR value is out of range, must be positive").map(Some),
        _ => Err(SYNTAX_ERROR),
    }
}

/// The arguments of `LMPOP` and `ZMPOP`, which their blocking forms have too.
pub(super) struct MultiPop<'a> {
    kind: Kind,
    names: &'a [&'a [u8]],
    pub end: End,
    count: usize,
    build: fn(&mut Meter<'_>, Item<'_>) -> Outcome,
}

impl<'a> MultiPop<'a> {
    /// Parses the words from the number of keys on. `build` makes the reply for one item.
    pub fn parse(
        kind: Kind,
        words: &'a [&'a [u8]],
        ends: [&str; 2],
        build: fn(&mut Meter<'_>, Item<'_>) -> Outcome,
    ) -> Result<MultiPop<'a>, Reply> {
        let keys = at_least(1, words[0], "ERR numkeys should be greater than 0")?;
        let Some((names, [end, options @ ..])) = words[1..].split_at_checked(keys) else {
            return Err(SYNTAX_ERROR);
        };
        let end = End::parse(end, ends)?;
        let count = match options {
            [] => 1,
            [name, count, ..] if is(name, "count") => {
                at_least(1, count, "ERR count should be greater than 0")?
            }
            _ => return Err(SYNTAX_ERROR),
        };
        if options.len() > 2 {
            return Err(SYNTAX_ERROR);
        }
        Ok(MultiPop {
            kind,
            names,
            end,
            count,
            build,
        })
    }

    /// Returns the operation that pops from the first key with items, and does not wait.
    pub fn at_once(&self, call: &Call<'_>) -> Parsed {
        if self.names.iter().all(|name| *name == self.names[0]) {
            return self.pop_from(self.names[0]);
        }
        let (stored, pops) = (call.stored_each(self.names)?, self.pops()?);
        procedure(stored.clone(), move |keys, _| {
            let mut popped = stored
                .iter()
                .zip(&pops)
                .map(|(key, pop)| keys.apply(key, pop));
            popped
                .find(|outcome| *outcome != Ok(Reply::NilArray))
                .unwrap_or(Ok(Reply::NilArray))
        })
    }

    /// Returns the operation of the blocking form, whose first argument is its timeout.
    pub fn waiting(&self, call: &Call<'_>, put_back: impl PutBack) -> Parsed {
        let (stored, pops) = (call.stored_each(self.names)?, self.pops()?);
        let pop = Pop {
            kind: self.kind,
            sources: stored.clone(),
            destination: None,
            count: self.count,
            timeout: timeout_in_seconds(call.arguments[0])?,
            undo: Some(undo_with(call, put_back)),
        };
        pop.taking(move |keys, nth| keys.apply(&stored[nth], &pops[nth]))
    }

    fn pops(&self) -> Result<Vec<Operation>, Reply> {
        self.names.iter().map(|name| self.pop_from(name)).collect()
    }

    fn pop_from(&self, name: &[u8]) -> Parsed {
        let (name, end, count, build) = (name.to_vec(), self.end, self.count, self.build);
        Operation::removal(self.kind, move |collection, meter| {
            if collection.is_empty() {
                return Ok(Reply::NilArray);
            }
            Ok(Reply::Array(vec![
                meter.copy(&name)?,
                Reply::Array(end.pop(collection, meter, count, build)?),
            ]))
        })
    }
}

/// Parses `BLPOP`, `BRPOP`, `BZPOPMIN` or `BZPOPMAX`. `pop_one` replies with an item, or with the parts of one.
pub(super) fn pop_one_waiting(
    kind: Kind,
    call: &Call<'_>,
    pop_one: Operation,
    put_back: impl PutBack,
) -> Parsed {
    let (timeout, names) = call.arguments.split_last().expect("the arity is valid");
    let (stored, names) = (call.stored_each(names)?, owned(names));
    let pop = Pop {
        kind,
        sources: stored.clone(),
        destination: None,
        count: 1,
        timeout: timeout_in_seconds(timeout)?,
        undo: Some(undo_with(call, put_back)),
    };
    pop.taking(move |keys, nth| {
        let mut reply = vec![Reply::Bytes(names[nth].to_vec())];
        match keys.apply(&stored[nth], &pop_one)? {
            Reply::Array(parts) => reply.extend(parts),
            item => reply.push(item),
        }
        Ok(Reply::Array(reply))
    })
}

/// Draws up to `count` distinct positions below `length` by Floyd's algorithm. They ascend.
pub(super) fn draw(
    random: &mut Rng,
    meter: &mut Meter<'_>,
    count: usize,
    length: usize,
) -> Result<Vec<usize>, Reply> {
    let (count, mut drawn) = (count.min(length), BTreeSet::new());
    meter.spend(3 * count * size_of::<usize>())?;
    for last in length - count..length {
        if !drawn.insert(random.below(last + 1)) {
            drawn.insert(last);
        }
    }
    Ok(Vec::from_iter(drawn))
}

/// Parses `HRANDFIELD`, `SRANDMEMBER` or `ZRANDMEMBER`. A negative count allows repetitions.
pub(super) fn pick(kind: Kind, call: &Call<'_>) -> Parsed {
    if kind == Kind::Set && call.rest.len() > 1 {
        return Err(SYNTAX_ERROR);
    }
    let count = call
        .rest
        .first()
        .map(|count| negatable(count))
        .transpose()?;
    let with_values = match (kind, call.rest) {
        (_, [] | [_]) => false,
        (Kind::Hash, [_, option]) if is(option, "withvalues") => true,
        (Kind::SortedSet, [_, option]) if is(option, "withscores") => true,
        _ => return Err(SYNTAX_ERROR),
    };
    let wanted = count.unwrap_or(1).abs();
    if with_values && wanted > i64::MAX / 2 {
        return Err(Reply::error("ERR value is out of range"));
    }
    let (wanted, seed) = (
        usize::try_from(wanted).unwrap_or(usize::MAX),
        random_bits() as u64,
    );
    Operation::query(kind, move |collection, meter| {
        let (mut random, length) = (Rng::new(seed), collection.len());
        let mut positions = match count {
            Some(..0) if length > 0 => meter.collect(0..wanted, |_, _| Ok(random.below(length)))?,
            _ => draw(&mut random, meter, wanted, length)?,
        };
        if wanted < length {
            random.shuffle(&mut positions);
        }
        let items = positions
            .into_iter()
            .map(|position| collection.get(position));
        match count {
            None => Ok(meter.names(items)?.pop().unwrap_or(Reply::Nil)),
            Some(_) if with_values => meter
                .collect(items, |meter, item| pair(kind, meter, item))
                .map(Reply::Pairs),
            Some(_) => meter.names(items).map(Reply::Array),
        }
    })
}

struct ScanOptions {
    pattern: Vec<u8>,
    count: usize,
    with_values: bool,
}

impl ScanOptions {
    fn parse(kind: Kind, words: &[&[u8]]) -> Result<ScanOptions, Reply> {
        let mut options = ScanOptions {
            pattern: b"*".into(),
            count: 10,
            with_values: kind != Kind::Set,
        };
        let mut words = words.iter();
        while let Some(option) = words.next() {
            match (option.to_ascii_lowercase().as_slice(), kind) {
                (b"match", _) => {
                    options.pattern = glob::checked(words.next().ok_or(SYNTAX_ERROR)?)?.into()
                }
                (b"count", _) => match integer(words.next().ok_or(SYNTAX_ERROR)?)? {
                    ..=0 => return Err(SYNTAX_ERROR),
                    count => options.count = usize::try_from(count).unwrap_or(usize::MAX),
                },
                (b"novalues", Kind::Hash) | (b"noscores", Kind::SortedSet) => {
                    options.with_values = false
                }
                (b"novalues", _) => {
                    return Err(Reply::error(
                        "ERR NOVALUES option can only be used in HSCAN",
                    ));
                }
                (b"noscores", _) => {
                    return Err(Reply::error(
                        "ERR NOSCORES option can only be used in ZSCAN",
                    ));
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(options)
    }

    /// Returns the next cursor, and the page at `cursor`.
    fn page(
        &self,
        collection: &Collection<'_>,
        meter: &mut Meter<'_>,
        cursor: u64,
    ) -> Result<(u32, Vec<Reply>), Reply> {
        let (mut page, mut matcher) = (Vec::new(), Matcher::new(&self.pattern));
        let mut visit = |item: Item<'_>| -> Result<(), Reply> {
            meter.spend(2 * size_of::<Reply>() + item.name.len())?;
            if matcher.matches(item.name)? {
                page.push(meter.copy(item.name)?);
                match collection.kind() {
                    _ if !self.with_values => (),
                    Kind::SortedSet => page.push(Reply::string(&double_text(item.score()))),
                    _ => page.push(meter.copy(item.value)?),
                }
            }
            Ok(())
        };
        if let Some(sorted) = sorted_integers(collection) {
            sorted.into_iter().try_for_each(visit)?;
        } else if collection.len() <= SMALL {
            collection.iter().try_for_each(visit)?;
        } else if let Ok(mut last) = u32::try_from(cursor) {
            for (visited, (next, item)) in collection.scan(last).enumerate() {
                // The items that share a cursor must share a page.
                if visited >= self.count && next > last {
                    return Ok((next, page));
                }
                visit(item)?;
                last = last.max(next);
            }
        }
        Ok((0, page))
    }
}

/// Parses `HSCAN`, `SSCAN` or `ZSCAN`. A cursor stays valid at every node, however the collection changes.
pub(super) fn scan(kind: Kind, call: &Call<'_>) -> Parsed {
    let (cursor, options) = (
        cursor(call.rest[0])?,
        ScanOptions::parse(kind, &call.rest[1..]),
    );
    Operation::query(kind, move |collection, meter| {
        let (next, page) = match &options {
            _ if collection.is_empty() => (0, Vec::new()),
            Ok(options) => options.page(collection, meter, cursor)?,
            Err(error) => return Err(error.clone()),
        };
        Ok(Reply::Array(vec![
            Reply::string(&next.to_string()),
            Reply::Array(page),
        ]))
    })
}
