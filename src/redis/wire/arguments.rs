//! Reads the arguments that many commands have.

use super::reply::{NOT_AN_INTEGER, Reply};
use crate::protocol::databases::Database;
use crate::protocol::limits::{MAX_KEY, MAX_VALUE};
use crate::protocol::placement::KeyBytes;
use crate::protocol::updates::parse_number;

/// Returns true if `argument` is this keyword, in any case.
pub(crate) fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

pub(crate) fn integer(argument: &[u8]) -> Result<i64, Reply> {
    parse_number(argument).ok_or(NOT_AN_INTEGER)
}

pub(crate) fn stored_key(database: Database, key: &[u8]) -> Result<KeyBytes, Reply> {
    // A read of such a key would not fit into a message to its replica.
    if key.len() > MAX_VALUE {
        return Err(Reply::failure(format!(
            "the key has {} bytes; at most {MAX_KEY} are accepted",
            key.len()
        )));
    }
    database.stored(key).ok_or(Reply::error(
        "ERR the key starts with the prefix that is reserved for the databases 1 to 15",
    ))
}

/// Returns true if these are valid arguments for a command that flushes something.
pub(crate) fn is_flush_mode(arguments: &[&[u8]]) -> bool {
    match arguments {
        [] => true,
        [mode] => is(mode, "sync") || is(mode, "async"),
        _ => false,
    }
}
