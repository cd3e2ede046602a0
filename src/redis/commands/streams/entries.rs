//! The commands that add, list and remove the entries of a stream.

use super::common::{
    INVALID_ID, NO_SUCH_KEY, addition, consumption, entry_reply, id_reply, parse_id, parse_ids,
    parse_range, query,
};
use crate::protocol::collections::stream::{Id, Stream};
use crate::redis::commands::collections::End::{self, Back, Front};
use crate::redis::commands::collections::owned;
use crate::redis::commands::definition::{Call, Command, reads, writes};
use crate::redis::commands::meter::Meter;
use crate::redis::commands::operation::Parsed;
use crate::redis::wire::arguments::{integer, is, magnitude};
use crate::redis::wire::reply::{OK, Reply, SYNTAX_ERROR, count};

const ADD: &str = "key,[NOMKSTREAM],[MAXLEN|MINID [=|~] threshold [LIMIT count]],*|id,field value,[field value ...]";

#[rustfmt::skip]
pub(in crate::redis::commands) const COMMANDS: &[Command] = &[
    writes("xadd", -5, ADD, add),
    reads("xlen", 2, "key", |_| query(|stream, _| Ok(count(stream.len())))),
    reads("xrange", -4, "key,start,end,[COUNT count]", |call| range(call, Front)),
    reads("xrevrange", -4, "key,end,start,[COUNT count]", |call| range(call, Back)),
    writes("xtrim", -4, "key,MAXLEN|MINID,[=|~],threshold,[LIMIT count]", trim),
    writes("xdel", -3, "key,id,[id ...]", delete),
    writes("xsetid", -3, "key,last-id,[ENTRIESADDED count],[MAXDELETEDID id]", set_id),
];

/// With `~`, entries are removed in blocks of at most this many entries and about this many bytes, as in Redis. Most
/// writes then need not change the beginning of the stream.
const BLOCK_ENTRIES: usize = 100;
const BLOCK_BYTES: usize = 8192;

/// The most entries that `~` removes at once, unless there is a `LIMIT`.
const DEFAULT_LIMIT: usize = 100 * BLOCK_ENTRIES;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLength(usize),
    MinId(Id),
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Options {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
    only_existing: bool,
}

impl Options {
    /// Returns the options, and the words from the first that is not an option.
    fn parse<'a>(call: &Call<'a>) -> Result<(Options, &'a [&'a [u8]]), Reply> {
        let (mut options, mut words) = (Options::default(), call.rest);
        loop {
            words = match words {
                [name, rest @ ..] if is(name, "nomkstream") && call.name == "xadd" => {
                    options.only_existing = true;
                    rest
                }
                [name, rest @ ..]
                    if !rest.is_empty() && (is(name, "maxlen") || is(name, "minid")) =>
                {
                    options.parse_threshold(name, rest)?
                }
                [name, limit, rest @ ..] if is(name, "limit") => {
                    let negative = Reply::error("ERR The LIMIT argument must be >= 0.");
                    options.limit = Some(usize::try_from(integer(limit)?).or(Err(negative))?);
                    rest
                }
                _ => return Ok((options, words)),
            };
        }
    }

    fn parse_threshold<'a>(
        &mut self,
        name: &[u8],
        mut words: &'a [&'a [u8]],
    ) -> Result<&'a [&'a [u8]], Reply> {
        if self.threshold.is_some() {
            return Err(Reply::error(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        if let [sign @ (b"~" | b"="), _, ..] = words {
            (self.is_approximate, words) = (sign == b"~", &words[1..]);
        }
        self.threshold = Some(if is(name, "maxlen") {
            let negative = Reply::error("ERR The MAXLEN argument must be >= 0.");
            Threshold::MaxLength(usize::try_from(integer(words[0])?).or(Err(negative))?)
        } else {
            Threshold::MinId(parse_id(words[0])?)
        });
        Ok(&words[1..])
    }

    fn check(&self, call: &Call<'_>) -> Result<(), Reply> {
        let error = match (self.threshold, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if call.name == "xtrim" => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        };
        Err(Reply::error(error))
    }

    /// Returns the number of entries to remove once the entry `new`, if any, has been added. Pays for their removal.
    fn excess(
        &self,
        stream: Stream<'_>,
        new: Option<Id>,
        meter: &mut Meter<'_>,
    ) -> Result<usize, Reply> {
        let Some(threshold) = self.threshold else {
            return Ok(0);
        };
        let length = stream.len() + usize::from(new.is_some());
        let kept = match threshold {
            Threshold::MaxLength(max) => max,
            Threshold::MinId(min) => {
                stream.entries(min..=Id::MAX).len() + usize::from(new >= Some(min))
            }
        };
        let mut excess = length.saturating_sub(kept);
        let limit = match self.limit.unwrap_or(DEFAULT_LIMIT) {
            0 => usize::MAX,
            limit => limit,
        };
        if self.is_approximate && (excess < length || excess > limit) {
            let average = stream.0.encoded_len() / stream.0.len().max(1);
            let block = (BLOCK_BYTES / average).clamp(1, BLOCK_ENTRIES);
            excess = excess.min(limit) / block * block;
        }
        meter.removal(stream.0, excess)?;
        Ok(excess)
    }
}

/// The id that `XADD` asks for.
#[derive(Clone, Copy)]
enum NewId {
    Any,
    /// The next id with these milliseconds.
    Within(u64),
    Exactly(Id),
}

impl NewId {
    fn parse(word: &[u8]) -> Result<NewId, Reply> {
        Ok(match word.strip_suffix(b"-*") {
            _ if word == b"*" => NewId::Any,
            Some(millis) if millis.contains(&b'-') => return Err(INVALID_ID),
            Some(millis) => NewId::Within(parse_id(millis)?.millis()),
            None => NewId::Exactly(parse_id(word)?),
        })
    }

    /// Returns the id of an entry that follows `last`. It does so even if this node's clock is behind.
    fn after(self, last: Id, now: i64) -> Result<Id, Reply> {
        let next = last.next().ok_or(Reply::error(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        match self {
            NewId::Any => Ok(next.max(Id::new(now.max(0) as u64, 0))),
            NewId::Within(millis) if millis >= next.millis() => Ok(next.max(Id::new(millis, 0))),
            NewId::Exactly(id) if id >= next => Ok(id),
            _ => Err(Reply::error(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

fn add(call: &Call<'_>) -> Parsed {
    let (options, rest) = Options::parse(call)?;
    let new_id = rest.first().map(|word| NewId::parse(word)).transpose()?;
    options.check(call)?;
    let has_pairs = rest.len() >= 3 && rest.len() % 2 == 1;
    let (Some(new_id), true) = (new_id, has_pairs) else {
        return Err(Reply::wrong_arity(call.name));
    };
    if matches!(new_id, NewId::Exactly(Id::ZERO)) {
        return Err(Reply::error(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    let (words, now) = (owned(&rest[1..]), call.now);
    addition(rest, move |stream, meter| {
        if options.only_existing && !stream.read().exists() {
            return Ok(Reply::Nil);
        }
        let id = new_id.after(stream.read().header().last_id, now)?;
        let excess = options.excess(stream.read(), Some(id), meter)?;
        stream.append(id, &words)?;
        stream.trim(excess)?;
        Ok(id_reply(id))
    })
}

fn trim(call: &Call<'_>) -> Parsed {
    let (options, []) = Options::parse(call)? else {
        return Err(SYNTAX_ERROR);
    };
    options.check(call)?;
    consumption(move |stream, meter| {
        let excess = options.excess(stream.read(), None, meter)?;
        stream.trim(excess)?;
        Ok(count(excess))
    })
}

fn range(call: &Call<'_>, from: End) -> Parsed {
    let ids = match from {
        Front => parse_range(call.rest[0], call.rest[1])?,
        Back => parse_range(call.rest[1], call.rest[0])?,
    };
    let mut wanted = usize::MAX;
    for option in call.rest[2..].chunks(2) {
        match *option {
            [name, given] if is(name, "count") => wanted = magnitude(integer(given)?.max(0)),
            _ => return Err(SYNTAX_ERROR),
        }
    }
    query(move |stream, meter| {
        if wanted == 0 && stream.exists() {
            return Ok(Reply::NilArray);
        }
        let entries = from.walk(stream.entries(ids.clone())).take(wanted);
        meter.collect(entries, entry_reply).map(Reply::Array)
    })
}

fn delete(call: &Call<'_>) -> Parsed {
    // Redis checks the key before it checks the ids.
    let ids = parse_ids(call.rest);
    consumption(move |stream, _| {
        let mut deleted = 0;
        if stream.read().exists() {
            for id in ids.as_ref().map_err(Reply::clone)? {
                deleted += usize::from(stream.delete(*id)?);
            }
        }
        Ok(count(deleted))
    })
}

fn set_id(call: &Call<'_>) -> Parsed {
    let too_small =
        |what: &str| Reply::failure(format!("The ID specified in XSETID is smaller than {what}"));
    let (last_id, mut entries_added, mut max_deleted_id) =
        (parse_id(call.rest[0])?, None, Id::ZERO);
    for option in call.rest[1..].chunks(2) {
        match *option {
            [name, given] if is(name, "entriesadded") => match integer(given)? {
                ..0 => return Err(Reply::error("ERR entries_added must be positive")),
                added => entries_added = Some(added),
            },
            [name, given] if is(name, "maxdeletedid") => max_deleted_id = parse_id(given)?,
            _ => return Err(SYNTAX_ERROR),
        }
        if last_id < max_deleted_id {
            return Err(too_small("the provided max_deleted_entry_id"));
        }
    }
    consumption(move |editor, _| {
        let stream = editor.read();
        let mut header = stream.header();
        if !stream.exists() {
            return Err(NO_SUCH_KEY);
        }
        if last_id < header.max_deleted_id {
            return Err(too_small("current max_deleted_entry_id"));
        }
        if last_id < stream.last_entry_id() {
            return Err(too_small("the target stream top item"));
        }
        if entries_added.is_some_and(|added| magnitude(added) < stream.len()) {
            return Err(Reply::error(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            ));
        }
        header.last_id = last_id;
        header.entries_added = entries_added.unwrap_or(header.entries_added);
        if max_deleted_id != Id::ZERO {
            header.max_deleted_id = max_deleted_id;
        }
        editor.set_header(header)?;
        Ok(OK)
    })
}
