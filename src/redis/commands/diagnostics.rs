//! The commands that find a slow command, a hot key or a large key.

use std::sync::atomic::Ordering::Relaxed;

use super::definition::Handler::{Connection, Key, Operator};
use super::definition::{Access, Call, Command, command};
use super::operation::{Operation, Parsed};
use super::rights::Rights;
use crate::auth::{Action, Databases, Names, Right};
use crate::node::redis_errors::Refusal;
use crate::protocol::updates::parse_number;
use crate::redis::pubsub::names::Kind;
use crate::redis::state::client::Client;
use crate::redis::state::slow_log::{MAX_CAPACITY, SlowCommand};
use crate::redis::wire::arguments::{integer, is, magnitude};
use crate::redis::wire::excerpt::REDACTED;
use crate::redis::wire::reply::{OK, Outcome, Reply, SYNTAX_ERROR, count, quoted};
use crate::store::access::ROW_OVERHEAD;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("monitor", 1, "", Operator(&[], monitor_right, monitor)),
    command("slowlog", -2, "GET|LEN|RESET,[count]", Operator(
        &[("get", 0, 1), ("len", 0, 0), ("reset", 0, 0)], slow_log_right, slow_log,
    )),
    command("memory", -2, "USAGE,key", Connection(&[("help", 0, 0)], memory_help))
        .with_children(&[command("memory|usage", -3, "", Key(Access::Read, 1, memory_usage))]),
];

pub(super) const CONFIG_SET: Command = command(
    "config|set",
    -4,
    "",
    Operator(&[], configure_right, configure),
);

pub(super) const THRESHOLD: &str = "slowlog-log-slower-than";
pub(super) const CAPACITY: &str = "slowlog-max-len";

/// The arguments of other users' commands reveal their keys, values and messages.
const TO_SEE_ARGUMENTS: [Right<'static>; 2] = [
    Right::Admin,
    Right::To(Action::Read(Databases::All), Names::ALL),
];

/// The number of entries that `SLOWLOG GET` returns without a count.
const DEFAULT_COUNT: usize = 10;

fn monitor_right<'a>(rights: &Rights<'_>, _: &[&'a [u8]]) -> Option<Right<'a>> {
    TO_SEE_ARGUMENTS
        .into_iter()
        .find_map(|right| rights.need(right))
}

fn monitor(client: &mut Client, _: &[&[u8]]) -> Outcome {
    client.pin()?;
    client.with_subscriber(|subscriber| subscriber.add(Kind::Monitor, b""));
    Ok(OK)
}

/// Monitoring tools read the slow log without any right, so it is filtered instead of denied.
fn slow_log_right<'a>(rights: &Rights<'_>, arguments: &[&'a [u8]]) -> Option<Right<'a>> {
    if is(arguments[0], "reset") {
        rights.need(Right::Admin)
    } else {
        None
    }
}

fn slow_log(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    if is(arguments[0], "reset") {
        client.service.slow_log.clear();
        return Ok(OK);
    }
    let (principal, mut entries) = (client.principal()?, client.service.slow_log.entries());
    let sees_arguments = TO_SEE_ARGUMENTS
        .into_iter()
        .all(|right| principal.has(right));
    let user = principal.user();
    if !principal.has(Right::Monitor) {
        entries.retain(|entry| entry.client.user == user);
    }
    if is(arguments[0], "len") {
        return Ok(count(entries.len()));
    }
    match arguments.get(1).map(|count| parse_number(count)) {
        None => entries.truncate(DEFAULT_COUNT),
        Some(Some(-1)) => (),
        Some(Some(count @ 0..)) => entries.truncate(magnitude(count)),
        Some(_) => {
            return Err(Reply::error(
                "ERR count should be greater than or equal to -1",
            ));
        }
    }
    let mut replies = Vec::new();
    for entry in entries {
        let mut words = entry.words.clone();
        if !sees_arguments && entry.client.user != user {
            words[1..].fill(REDACTED.into());
        }
        let reply = describe(&entry, words);
        client.cover_reply(reply.stored_bytes())?;
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

fn describe(entry: &SlowCommand, words: Vec<Vec<u8>>) -> Reply {
    Reply::Array(vec![
        Reply::Integer(entry.id),
        Reply::Integer(entry.unix_time.as_secs() as i64),
        Reply::Integer(entry.duration.as_micros() as i64),
        Reply::Array(words.into_iter().map(Reply::Bytes).collect()),
        Reply::string(&entry.client.peer.to_string()),
        Reply::string(&entry.client.name),
    ])
}

/// Other settings are refused as unsupported, whatever the user's rights are.
fn configure_right<'a>(rights: &Rights<'_>, arguments: &[&'a [u8]]) -> Option<Right<'a>> {
    if is(arguments[1], THRESHOLD) || is(arguments[1], CAPACITY) {
        rights.need(Right::Admin)
    } else {
        None
    }
}

/// Runs `CONFIG SET`, which changes nothing unless all its settings are valid.
fn configure(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let (mut threshold, mut capacity) = (None, None);
    for setting in arguments[1..].chunks(2) {
        match *setting {
            [name, value] if is(name, THRESHOLD) => threshold = Some(integer(value)?),
            [name, value] if is(name, CAPACITY) => match usize::try_from(integer(value)?) {
                Ok(entries @ ..=MAX_CAPACITY) => capacity = Some(entries),
                _ => {
                    return Err(Reply::failure(format!(
                        "{CAPACITY} must be between 0 and {MAX_CAPACITY}"
                    )));
                }
            },
            [name, _] => {
                let message = format!(
                    "Unknown option '{}'. CONFIG SET supports only {THRESHOLD} and {CAPACITY}.",
                    quoted(name)
                );
                return Err(Reply::refused(Refusal::Unsupported, message));
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
    if let Some(micros) = threshold {
        client
            .service
            .slow_log
            .threshold_micros
            .store(micros, Relaxed);
    }
    if let Some(entries) = capacity {
        client.service.slow_log.set_capacity(entries);
    }
    Ok(OK)
}

fn memory_help(_: &mut Client, _: &[&[u8]]) -> Outcome {
    let line = "MEMORY USAGE <key> returns the bytes that the key takes on each of its replicas.";
    Ok(Reply::Array(vec![Reply::status(line)]))
}

/// Runs `MEMORY USAGE`, which needs no samples because a collection is one value.
fn memory_usage(call: &Call<'_>) -> Parsed {
    match call.rest {
        [] => (),
        [option, samples] if is(option, "samples") && integer(samples)? >= 0 => (),
        _ => return Err(SYNTAX_ERROR),
    }
    let besides_value = call.key.len() + ROW_OVERHEAD;
    Operation::read(move |state| {
        Ok(if state.exists() {
            count(besides_value + state.len())
        } else {
            Reply::Nil
        })
    })
}
