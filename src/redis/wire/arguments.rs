//! Reads the arguments that many commands have.

use super::reply::{NOT_AN_INTEGER, Reply};
use crate::node::redis_errors::Refusal;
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

/// Parses an integer whose sign can be reversed.
pub(crate) fn negatable(argument: &[u8]) -> Result<i64, Reply> {
    match integer(argument)? {
        i64::MIN => Err(Reply::failure(format!(
            "value is out of range, value must between -{0} and {0}",
            i64::MAX
        ))),
        number => Ok(number),
    }
}

/// Parses a count, and fails with `error` unless it is at least `least`.
pub(crate) fn at_least(least: i64, argument: &[u8], error: &'static str) -> Result<usize, Reply> {
    match parse_number(argument) {
        Some(number) if number >= least => Ok(magnitude(number)),
        _ => Err(Reply::error(error)),
    }
}

pub(crate) fn magnitude(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}

pub(crate) fn cursor(argument: &[u8]) -> Result<u64, Reply> {
    let cursor = str::from_utf8(argument)
        .ok()
        .and_then(|text| text.parse().ok());
    cursor.ok_or(Reply::error("ERR invalid cursor"))
}

pub(crate) fn database(argument: &[u8]) -> Result<Database, Reply> {
    Database::new(integer(argument)?).ok_or(Reply::error("ERR DB index is out of range"))
}

pub(crate) fn stored_key(database: Database, key: &[u8]) -> Result<KeyBytes, Reply> {
    // A read of such a key would not fit into a message to its replica.
    if key.len() > MAX_VALUE {
        return Err(Reply::refused(
            Refusal::OverLimit,
            format!(
                "the key has {} bytes; at most {MAX_KEY} are accepted",
                key.len()
            ),
        ));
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
