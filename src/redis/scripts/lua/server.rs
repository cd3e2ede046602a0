//! The library `redis`, also named `server`, through which a script calls its `Host`.

use std::ptr::without_provenance_mut;
use std::time::Duration;

use log::Level;
use mlua::{BorrowedBytes, Error, LightUserData, Lua, MultiValue, Result, Table, Value};
use smallvec::SmallVec;

use super::binding::{Call, as_number, define};
use super::budget::{self, Stopped};
use super::convert::{line, reply_value, tagged};
use super::script::sha_of;
use crate::redis::wire::float::double_text;
use crate::redis::wire::reply::{Reply, Resp};

/// The first argument with which `redis.pcall` calls [`call_host`]. A script cannot create such a value.
pub(super) const PCALL: LightUserData = LightUserData(without_provenance_mut(1));
/// The first argument with which `redis.log` calls [`call_host`].
pub(super) const LOG: LightUserData = LightUserData(without_provenance_mut(2));
/// The first argument with which `redis.acl_check_cmd` calls [`call_host`].
pub(super) const ACL_CHECK: LightUserData = LightUserData(without_provenance_mut(3));

/// The most bytes of a script's log message.
const MAX_LOG_BYTES: usize = 1024;

const CONSTANTS: [(&str, u32); 10] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x07_02_04),
];

/// Everything that a script can do outside the interpreter.
pub(in crate::redis) trait Host {
    /// Runs a command, which has at least one word. Returns its reply or error, or `None` to stop the script.
    fn call(&mut self, words: &[&[u8]]) -> Option<Reply>;

    /// Returns how long the last command has waited for other nodes. That does not count as the script's time.
    fn waiting_time(&self) -> Duration;

    /// Returns whether the user has the rights for a command, or `None` if the command is unknown. There is at least
    /// one word, but the number of arguments may be wrong.
    fn may_call(&self, words: &[&[u8]]) -> Option<bool>;

    /// Receives a message from `redis.log`, which is short and has no control characters.
    fn log(&mut self, level: Level, message: String);
}

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let redis = lua.create_table_from(CONSTANTS)?;
    redis.raw_set("REDIS_VERSION", "7.2.4")?;
    define(lua, &redis, "error_reply", error_reply)?;
    define(lua, &redis, "status_reply", status_reply)?;
    define(lua, &redis, "sha1hex", sha1hex)?;
    define(lua, &redis, "setresp", setresp)?;
    define(lua, &redis, "set_repl", set_repl)?;
    define(lua, &redis, "replicate_commands", |_| Ok(true))?;
    Ok(redis)
}

/// Returns the version of the protocol that the script has chosen.
pub(super) fn resp() -> Resp {
    budget::with(|budget| budget.resp)
}

/// Implements `redis.call`, `redis.pcall`, `redis.log` and `redis.acl_check_cmd`.
///
/// A Lua function that borrows the host must be created for each run, which is slow, so the four share one.
pub(super) fn call_host(
    lua: &Lua,
    host: &mut dyn Host,
    mut arguments: MultiValue,
) -> Result<Value> {
    let marker = arguments.front().and_then(Value::as_light_userdata);
    if marker.is_some_and(|marker| [PCALL, LOG, ACL_CHECK].contains(&marker)) {
        arguments.pop_front();
    }
    let call = Call::new(lua, "call", arguments)?;
    if marker == Some(LOG) {
        return log(&call, host).map(|()| Value::Nil);
    }
    if marker == Some(ACL_CHECK) {
        return acl_check_cmd(&call, host).map(Value::Boolean);
    }
    match command(&call, host)? {
        Reply::Error(text, _) if marker != Some(PCALL) => Err(refusal(&text)),
        reply => reply_value(lua, &reply, resp()),
    }
}

/// Returns the error that a script sees as `{err = text}`.
fn refusal(text: &str) -> Error {
    Error::external(text)
}

fn command(call: &Call<'_>, host: &mut dyn Host) -> Result<Reply> {
    if let Some(mistake) = mistake_in_words(call) {
        return Ok(Reply::error(mistake));
    }
    let reply = with_words(call, |words| host.call(words))?;
    let waited = host.waiting_time();
    if !waited.is_zero() {
        budget::with(|budget| budget.started += waited);
    }
    reply.ok_or_else(|| budget::stop(Stopped::ByHost))
}

fn acl_check_cmd(call: &Call<'_>, host: &dyn Host) -> Result<bool> {
    if let Some(mistake) = mistake_in_words(call) {
        return Err(refusal(mistake));
    }
    with_words(call, |words| host.may_call(words))?
        .ok_or_else(|| refusal("ERR Invalid command passed to server.acl_check_cmd()"))
}

/// Returns the error for arguments that cannot be the words of a command.
fn mistake_in_words(call: &Call<'_>) -> Option<&'static str> {
    let is_word = |value: &Value| value.is_string() || as_number(value).is_some();
    if call.arguments.is_empty() {
        Some("ERR Please specify at least one argument for this call")
    } else if !call.arguments.iter().all(is_word) {
        Some("ERR Command arguments must be strings or integers")
    } else {
        None
    }
}

/// Passes the arguments to `task` as the words of a command. They must have passed [`mistake_in_words`].
fn with_words<T>(call: &Call<'_>, task: impl FnOnce(&[&[u8]]) -> T) -> Result<T> {
    enum Word {
        String(BorrowedBytes),
        Number(String),
    }
    let mut held = SmallVec::<Word, 8>::new();
    for argument in &call.arguments {
        if let Value::String(string) = argument {
            held.push(Word::String(string.as_bytes()));
        } else if let Some(number) = as_number(argument) {
            // Adding zero turns -0 into 0.
            held.push(Word::Number(double_text(number + 0.0)));
        }
    }
    let words = SmallVec::<&[u8], 8>::from_iter(held.iter().map(|word| match word {
        Word::String(bytes) => bytes,
        Word::Number(text) => text.as_bytes(),
    }));
    let bytes = words.iter().map(|word| word.len());
    budget::admit_arguments(call.lua, bytes.fold(0, usize::saturating_add))?;
    Ok(task(&words))
}

fn log(call: &Call<'_>, host: &mut dyn Host) -> Result<()> {
    if call.arguments.len() < 2 {
        return Err(refusal("ERR server.log() requires two arguments or more."));
    }
    let level = match call.number(1).map(|level| level as i64) {
        Ok(0) => Level::Trace,
        Ok(1) => Level::Debug,
        Ok(2) => Level::Info,
        Ok(3) => Level::Warn,
        Ok(_) => return Err(refusal("ERR Invalid log level.")),
        Err(_) => return Err(refusal("ERR First argument must be a number (log level).")),
    };
    let mut message = Vec::new();
    for argument in call.arguments.iter().skip(1) {
        if let Some(part) = call.lua.coerce_string(argument.clone())? {
            let room = MAX_LOG_BYTES - message.len();
            message.extend(part.as_bytes().iter().chain(b" ").take(room));
        }
    }
    budget::check(call.lua)?;
    let message = String::from_utf8_lossy(message.trim_ascii_end());
    host.log(level, message.replace(char::is_control, " "));
    Ok(())
}

fn error_reply(call: &Call<'_>) -> Result<Value> {
    let (Value::String(text), 1) = (call.value(1), call.arguments.len()) else {
        return tagged(call.lua, "err", "ERR wrong number or type of arguments");
    };
    let text = line(&text.as_bytes());
    let text = text.trim_prefix('-');
    let (code, message) = text.split_once(' ').unwrap_or(("ERR", text));
    let message = message.trim_matches(['\r', '\n']);
    tagged(call.lua, "err", format!("{code} {message}"))
}

fn status_reply(call: &Call<'_>) -> Result<Value> {
    match (call.value(1), call.arguments.len()) {
        (Value::String(text), 1) => tagged(call.lua, "ok", text),
        _ => tagged(call.lua, "err", "ERR wrong number or type of arguments"),
    }
}

fn sha1hex(call: &Call<'_>) -> Result<Value> {
    if call.arguments.len() != 1 {
        return Err(refusal("ERR wrong number of arguments"));
    }
    let string = call.lua.coerce_string(call.value(1).clone())?;
    let bytes = string.map(|string| string.as_bytes());
    let bytes = bytes.as_deref().unwrap_or_default();
    budget::spend(call.lua, bytes.len())?;
    call.lua.create_string(sha_of(bytes)).map(Value::String)
}

fn setresp(call: &Call<'_>) -> Result<()> {
    if call.arguments.len() != 1 {
        return Err(refusal("ERR server.setresp() requires one argument."));
    }
    let resp = match call.integer_or(1, 0) {
        Ok(2) => Resp::Two,
        Ok(3) => Resp::Three,
        _ => return Err(refusal("ERR RESP version must be 2 or 3.")),
    };
    budget::with(|budget| budget.resp = resp);
    Ok(())
}

/// Only checks its argument, because the store replicates every write.
fn set_repl(call: &Call<'_>) -> Result<()> {
    if call.arguments.len() != 1 {
        return Err(refusal("ERR server.set_repl() requires one argument."));
    }
    match call.integer_or(1, 0)? {
        0..=3 => Ok(()),
        _ => Err(refusal(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}
