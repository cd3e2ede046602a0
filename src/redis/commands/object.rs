//! `OBJECT`, with which tools describe a key.

use super::collections::sorted_integers;
use super::definition::Handler::{AllKeys, Connection, Key};
use super::definition::{Access, Command, command};
use super::key_state::KeyState;
use super::operation::procedure::Survey;
use super::operation::{Operation, Parsed};
use super::rights::Requirement;
use crate::auth::Names;
use crate::protocol::collections::{Collection, Kind};
use crate::protocol::limits::MAX_KEY;
use crate::protocol::updates::parse_number;
use crate::redis::state::client::Client;
use crate::redis::wire::arguments::stored_key;
use crate::redis::wire::reply::{Outcome, Reply};

const TO_READ: Requirement = |rights, arguments| rights.need_keys(Names::Exactly(arguments[1]));

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("object", -2, "ENCODING|REFCOUNT|IDLETIME|FREQ,key", Connection(&[("help", 0, 0)], help)).with_children(&[
        command("object|encoding", 3, "", Key(Access::Read, 1, |_| describe(encoding))),
        command("object|refcount", 3, "", Key(Access::Read, 1, |_| describe(|_| Ok(Reply::Integer(1))))),
        command("object|freq", 3, "", Key(Access::Read, 1, |_| describe(|_| Err(NO_FREQUENCY)))),
        command("object|idletime", 3, "", AllKeys(Access::Read, TO_READ, idle_time)),
    ]),
];

/// `redis-cli --hotkeys` shows this text.
const NO_FREQUENCY: Reply = Reply::error(
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Use MONITOR to find hot keys.",
);

fn help(_: &mut Client, _: &[&[u8]]) -> Outcome {
    let lines = [
        "OBJECT ENCODING <key> returns the encoding that Redis would choose for the value.",
        "OBJECT IDLETIME <key> returns the seconds since the key was last read or written.",
        "OBJECT REFCOUNT <key> returns 1, because keys share no values.",
    ];
    Ok(Reply::Array(lines.map(Reply::status).into()))
}

fn describe(value: fn(&KeyState) -> Outcome) -> Parsed {
    Operation::read(move |state| {
        if state.exists() {
            value(state)
        } else {
            Ok(Reply::Nil)
        }
    })
}

/// The store has one encoding for each type, but tools know only the names of Redis. These are its default thresholds.
fn encoding(state: &KeyState) -> Outcome {
    if let Some(kind) = state.kind() {
        return state.query(kind, |collection| {
            Ok(Reply::string(encoding_of(collection)))
        });
    }
    Ok(Reply::string(match state.string_len()? {
        45.. => "raw",
        _ if state.string()?.and_then(parse_number).is_some() => "int",
        _ => "embstr",
    }))
}

fn encoding_of(collection: &Collection<'_>) -> &'static str {
    let is_compact = |most: usize| {
        collection.len() <= most
            && collection
                .iter()
                .all(|item| item.name.len().max(item.value.len()) <= 64)
    };
    match collection.kind() {
        Kind::Stream => "stream",
        Kind::List if collection.encoded_len() > 8192 => "quicklist",
        Kind::Set if sorted_integers(collection).is_some() => "intset",
        Kind::Set if !is_compact(128) => "hashtable",
        Kind::Hash if !is_compact(512) => "hashtable",
        Kind::SortedSet if !is_compact(128) => "skiplist",
        _ => "listpack",
    }
}

fn idle_time(survey: &mut Survey<'_>, arguments: &[&[u8]]) -> Outcome {
    let key = stored_key(survey.database, arguments[1])?;
    if key.len() > MAX_KEY {
        return Ok(Reply::Nil);
    }
    match survey.changes().iter().find(|change| change.key == key) {
        Some(change) => Ok(change.type_name.map_or(Reply::Nil, |_| Reply::Integer(0))),
        None => survey.catalog.idle_time(&key),
    }
}
