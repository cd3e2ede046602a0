//! The commands that work on keys of any type.

use super::definition::{
    Access, Call, Command, EachKey, Handler, KeyUse, MOVES, Touch, across, command, reads,
};
use super::operation::procedure::{Keys, procedure};
use super::operation::{Operation, Parsed};
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::wire::arguments::{database, is, stored_key};
use crate::redis::wire::reply::{OK, Reply, SYNTAX_ERROR, flag};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("del", -2, "key,[key ...]", DELETE),
    command("unlink", -2, "key,[key ...]", DELETE),
    command("exists", -2, "key,[key ...]", EXISTS),
    command("touch", -2, "key,[key ...]", EXISTS),
    reads("type", 2, "key", type_name),
    across("rename", 3, "key,newkey", MOVES, |call| rename(call, IfPresent::Replace)),
    across("renamenx", 3, "key,newkey", MOVES, |call| rename(call, IfPresent::Keep)),
    across("copy", -3, "source,destination,[DB number],[REPLACE]", COPIES, copy),
    across("move", 3, "key,database", MOVES_TO_DATABASE, move_to_database),
];

const SAME_KEY: Reply = Reply::error("ERR source and destination objects are the same");

const COPIES: KeyUse = (Access::Write, [1, 2, 1], |words| {
    let mut touches = Touch::storing(words[1], &words[..1]);
    touches[0].database = copy_options(&words[2..])
        .ok()
        .and_then(|(database, _)| database);
    touches
});

const MOVES_TO_DATABASE: KeyUse = (Access::Write, [1, 1, 1], |words| {
    let mut touches = Touch::each(Access::Write, &[words[0], words[0]]);
    touches[0].database = database(words[1]).ok();
    touches
});

/// What becomes of a destination that has a value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfPresent {
    Replace,
    Keep,
}

const DELETE: Handler = Handler::Keys(EachKey {
    access: Access::Write,
    step: 1,
    parse: |_| Ok(Operation::Delete),
    combine: count_found,
});

const EXISTS: Handler = Handler::Keys(EachKey {
    access: Access::Read,
    step: 1,
    parse: |_| Operation::read(|state| Ok(flag(state.exists()))),
    combine: count_found,
});

fn count_found(replies: Vec<Reply>) -> Reply {
    let found = replies.iter().filter(|reply| **reply == Reply::Integer(1));
    Reply::Integer(found.count() as i64)
}

fn type_name(_: &Call<'_>) -> Parsed {
    Operation::read(|state| Ok(Reply::status(state.type_name())))
}

/// Copies a value with its expiry. Returns whether it has done so, or None if the source has no value.
fn copy_value(
    keys: &mut dyn Keys,
    (source, destination): (&[u8], &[u8]),
    if_present: IfPresent,
) -> Result<Option<bool>, Reply> {
    let state = keys.read(source)?;
    if !state.exists() {
        return Ok(None);
    }
    if source == destination || (if_present == IfPresent::Keep && keys.read(destination)?.exists())
    {
        return Ok(Some(false));
    }
    keys.write(destination, &state)?;
    Ok(Some(true))
}

/// Works like [`copy_value`], and deletes what it has copied.
fn move_value(
    keys: &mut dyn Keys,
    pair: &[KeyBytes],
    if_present: IfPresent,
) -> Result<Option<bool>, Reply> {
    let is_copied = copy_value(keys, (&pair[0], &pair[1]), if_present)?;
    if is_copied == Some(true) {
        keys.apply(&pair[0], &Operation::Delete)?;
    }
    Ok(is_copied)
}

fn rename(call: &Call<'_>, if_present: IfPresent) -> Parsed {
    let pair = call.stored_each(call.arguments)?;
    procedure(pair.clone(), move |keys, _| {
        let is_moved =
            move_value(keys, &pair, if_present)?.ok_or(Reply::error("ERR no such key"))?;
        Ok(if if_present == IfPresent::Replace {
            OK
        } else {
            flag(is_moved)
        })
    })
}

fn move_to_database(call: &Call<'_>) -> Parsed {
    let pair = vec![
        call.key.into(),
        stored_key(database(call.rest[0])?, call.arguments[0])?,
    ];
    if pair[0] == pair[1] {
        return Err(SAME_KEY);
    }
    procedure(pair.clone(), move |keys, _| {
        Ok(flag(
            move_value(keys, &pair, IfPresent::Keep)? == Some(true),
        ))
    })
}

fn copy_options(options: &[&[u8]]) -> Result<(Option<Database>, IfPresent), Reply> {
    let (mut options, mut target, mut if_present) = (options.iter(), None, IfPresent::Keep);
    while let Some(option) = options.next() {
        if is(option, "replace") {
            if_present = IfPresent::Replace;
        } else if is(option, "db") {
            target = Some(database(options.next().ok_or(SYNTAX_ERROR)?)?);
        } else {
            return Err(SYNTAX_ERROR);
        }
    }
    Ok((target, if_present))
}

fn copy(call: &Call<'_>) -> Parsed {
    let (target, if_present) = copy_options(&call.rest[1..])?;
    let source = KeyBytes::from(call.key);
    let destination = stored_key(target.unwrap_or(call.database), call.rest[0])?;
    if source == destination {
        return Err(SAME_KEY);
    }
    procedure(vec![source.clone(), destination.clone()], move |keys, _| {
        Ok(flag(
            copy_value(keys, (&source, &destination), if_present)? == Some(true),
        ))
    })
}
