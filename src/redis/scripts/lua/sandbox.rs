//! Creates a Lua state with the libraries that scripts may use, and gives `sandbox.lua` its helpers.

use mlua::{Error, Function, IntoLua, Lua, LuaOptions, Result, StdLib, Table, Value};

use super::binding::{Call, define, script_line};
use super::budget::{self, Stopped};
use super::convert::tagged;
use super::script::MAX_SOURCE_BYTES;
use super::{json, msgpack, numbers, server, strings, structs};

/// The size of the 8000 stack slots that a C function may ask for.
const MAX_FRAME_BYTES: usize = 128_000;

/// Returns a new state, the function of `sandbox.lua` that runs a script, and the list in which that function
/// anchors the values that have a finalizer.
pub(super) fn create() -> Result<(Lua, Function, Table)> {
    let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
    let lua = Lua::new_with(libraries, LuaOptions::new())?;
    let (globals, helpers, os) = (lua.globals(), helpers(&lua)?, lua.create_table()?);
    define(&lua, &os, "clock", |_| {
        Ok(budget::with(|budget| budget.started)
            .elapsed()
            .as_secs_f64())
    })?;
    globals.raw_set("os", os)?;
    globals.raw_set("redis", server::library(&lua)?)?;
    globals.raw_set("cjson", json::library(&lua, &helpers)?)?;
    globals.raw_set("cmsgpack", msgpack::library(&lua)?)?;
    globals.raw_set("struct", structs::library(&lua)?)?;
    globals.raw_set("bit", numbers::bit_library(&lua)?)?;
    numbers::replace_random(&lua, &globals.raw_get("math")?)?;
    strings::replace(&lua, &globals.raw_get("string")?, &helpers)?;
    let guards = lua.load(include_str!("sandbox.lua")).set_name("=sandbox");
    let anchors = lua.create_table()?;
    let run = guards.call((helpers, &anchors))?;
    budget::install(&lua)?;
    // Lua creates these messages where nothing catches a failed allocation, which would end the process.
    // A string that exists already needs no allocation.
    let messages = [
        "C stack overflow",
        "cannot resume non-suspended coroutine",
        "error in error handling",
    ];
    lua.set_named_registry_value("messages", messages)?;
    Ok((lua, run, anchors))
}

/// Resets everything that a script can change in the libraries.
pub(super) fn reset(lua: &Lua, seed: u64) -> Result<()> {
    numbers::seed(lua, seed);
    json::reset(lua)
}

fn helpers(lua: &Lua) -> Result<Table> {
    let helpers = lua.create_table_from([("PCALL", server::PCALL), ("LOG", server::LOG)])?;
    helpers.raw_set("ACL_CHECK", server::ACL_CHECK)?;
    helpers.raw_set("MAX_SOURCE_BYTES", MAX_SOURCE_BYTES)?;
    define(lua, &helpers, "caught", caught)?;
    define(lua, &helpers, "check", |call| budget::check(call.lua))?;
    define(lua, &helpers, "line", |call| Ok(script_line(call.lua)))?;
    define(lua, &helpers, "admit_source", |call| {
        budget::admit_source(call.lua, call.number(1)? as usize)
    })?;
    define(lua, &helpers, "admit_arguments", |call| {
        budget::admit_arguments(call.lua, call.number(1)? as usize)
    })?;
    Ok(helpers)
}

/// Returns the value that a script may see for a caught error, or fails if the error must not be caught.
fn caught(call: &Call<'_>) -> Result<Value> {
    let lua = call.lua;
    let error = match call.value(1) {
        Value::Error(error) => rust_error(lua, error)?,
        other => other.clone(),
    };
    budget::check(lua)?;
    if let Value::String(message) = &error {
        // Lua 5.1 tells `pcall` of a failed allocation only by these texts. A script that imitates them stops itself.
        let message = message.as_bytes();
        if *message == *b"not enough memory" {
            return Err(budget::stop(Stopped::Memory));
        }
        let full_stack = [" to unpack", " to resume", "(string slice too long)"];
        if full_stack
            .iter()
            .any(|end| message.ends_with(end.as_bytes()))
        {
            require_room_for_stack(lua)?;
        }
    }
    Ok(error)
}

/// Turns the error of a Rust function into a string, or into `{err = text}` if it comes from `redis`.
fn rust_error(lua: &Lua, error: &Error) -> Result<Value> {
    match error {
        Error::CallbackError { cause, traceback } => {
            budget::charge_error(lua, traceback.len() + cause.to_string().len())?;
            rust_error(lua, cause)
        }
        Error::RuntimeError(message) => message.as_str().into_lua(lua),
        Error::ExternalError(refusal) => tagged(lua, "err", refusal.to_string()),
        Error::MemoryError(_) => Err(budget::stop(Stopped::Memory)),
        // There are more values than mlua can refer to.
        Error::StackError => {
            require_room_for_stack(lua)?;
            Err(budget::stop(Stopped::Values))
        }
        other => {
            require_room_for_stack(lua)?;
            other.to_string().into_lua(lua)
        }
    }
}

/// Stops the script if a stack may have failed to grow for lack of memory, which Lua reports as a full stack.
fn require_room_for_stack(lua: &Lua) -> Result<()> {
    // A collection would hide that there was no room.
    if !budget::has_room(lua, lua.used_memory().max(MAX_FRAME_BYTES)) {
        return Err(budget::stop(Stopped::Memory));
    }
    Ok(())
}
