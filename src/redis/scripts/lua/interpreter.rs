//! `Interpreter`: compiles scripts, caches the compiled functions, and runs them within limits.

use std::collections::BTreeMap;

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaString, Table, Value};

use super::binding::SCRIPT_NAME;
use super::budget::{self, Limits, Stopped};
use super::collector::{self, TOLERATED_GARBAGE};
use super::convert::{ReplyBuilder, line};
use super::sandbox;
use super::script::{Script, Sha};
use super::server::{self, Host};
use crate::redis::wire::reply::{Reply, Resp};

/// The most compiled functions in the cache.
const MAX_FUNCTIONS: usize = 512;

/// The number of anchored values at which they are released.
const MAX_ANCHORS: usize = 1024;

/// The most memory that an interpreter keeps between runs, including its cache and its garbage.
const MAX_IDLE_BYTES: usize = 4 * 1024 * 1024;

/// The memory that Lua needs for a string in a list, in addition to the string's bytes.
const STRING_OVERHEAD: usize = 64;

/// The input of one run.
pub(in crate::redis) struct Arguments<'a> {
    pub keys: &'a [&'a [u8]],
    pub values: &'a [&'a [u8]],
    /// The seed of `math.random`.
    pub seed: u64,
    /// The client's version of the protocol.
    pub resp: Resp,
}

/// A Lua state that runs one script after another. No script can affect a later one.
pub(in crate::redis) struct Interpreter {
    functions: BTreeMap<Sha, Function>,
    run_in_sandbox: Function,
    /// Keeps Rust's errors and functions from being collected while a script runs. Their finalizers would fail if
    /// the script had used up its stack or its memory, and their memory would be lost for good.
    anchors: Table,
    /// The size of the heap after the last collection between runs, or 0 if the cache has been emptied since.
    clean_bytes: usize,
    lua: Lua,
}

impl Interpreter {
    pub fn new() -> Result<Interpreter, Reply> {
        let (lua, run_in_sandbox, anchors) = sandbox::create().map_err(error_reply)?;
        Ok(Interpreter {
            functions: BTreeMap::new(),
            run_in_sandbox,
            anchors,
            clean_bytes: lua.used_memory(),
            lua,
        })
    }

    /// Compiles a script into the cache, or returns its syntax error.
    ///
    /// Only the size of the source limits the time: up to 2 ms for 5 KiB, and about a second for the longest.
    pub fn compile(&mut self, script: &Script) -> Result<(), Reply> {
        if self.functions.contains_key(&script.sha) {
            return Ok(());
        }
        let result = self.add_function(script).map(drop).map_err(error_reply);
        self.tidy();
        result
    }

    /// Runs a script, and returns its reply or its error. It compiles the script first if necessary.
    ///
    /// # Errors
    /// Why the script was stopped. The host must undo the commands that the script has called.
    pub fn run(
        &mut self,
        script: &Script,
        arguments: &Arguments<'_>,
        limits: Limits,
        host: &mut dyn Host,
    ) -> Result<Reply, Stopped> {
        budget::start(&self.lua, limits);
        let result = self.execute(script, arguments, host);
        let stopped = budget::with(|budget| budget.stopped);
        self.tidy();
        let outcome = match (stopped, result) {
            (Some(reason), _) => Err(reason),
            (None, Ok(reply)) => Ok(reply),
            (None, Err(error)) if is_out_of_memory(&error) => Err(Stopped::Memory),
            (None, Err(error)) => Ok(error_reply(error)),
        };
        // The errors that stop a script may not have been anchored.
        if outcome.is_err() {
            self.collect();
        }
        outcome
    }

    #[cfg(test)]
    pub(super) fn is_small(&self) -> bool {
        self.lua.used_memory() <= MAX_IDLE_BYTES && self.functions.len() <= MAX_FUNCTIONS
    }

    fn execute(
        &mut self,
        script: &Script,
        arguments: &Arguments<'_>,
        host: &mut dyn Host,
    ) -> mlua::Result<Reply> {
        sandbox::reset(&self.lua, arguments.seed)?;
        let function = match self.functions.get(&script.sha) {
            Some(function) => function.clone(),
            None => {
                budget::admit_source(&self.lua, script.code().len())?;
                self.add_function(script)?
            }
        };
        let lua = &self.lua;
        let (keys, values) = (list(lua, arguments.keys)?, list(lua, arguments.values)?);
        let outcome: (Value, Option<LuaString>, Option<usize>) = lua.scope(|scope| {
            let call_host =
                scope.create_function_mut(|lua, words| server::call_host(lua, host, words))?;
            // mlua is slower while the allocator has a limit, so the code around the script counts for itself.
            lua.set_memory_limit(budget::ceiling())?;
            let outcome = self
                .run_in_sandbox
                .call((function, &keys, &values, call_host));
            lua.set_memory_limit(0)?;
            // A stop can arrive before the sandbox has let go of the lists.
            if outcome.is_err() {
                keys.clear()?;
                values.clear()?;
            }
            outcome
        })?;
        match outcome {
            (result, None, _) => {
                ReplyBuilder::new(lua, server::resp(), arguments.resp).build(&result, 0)
            }
            (_, Some(message), line_number) => {
                let mut message = line(&message.as_bytes());
                if let Some(number) = line_number {
                    message += &format!(" script: on {SCRIPT_NAME}:{number}.");
                }
                Ok(Reply::Error(message.into(), None))
            }
        }
    }

    fn add_function(&mut self, script: &Script) -> mlua::Result<Function> {
        let chunk = self.lua.load(script.code()).set_name(SCRIPT_NAME);
        let function = chunk.set_mode(ChunkMode::Text).into_function()?;
        self.functions.insert(script.sha, function.clone());
        Ok(function)
    }

    /// Replaces a state that has grown large, and frees what the next script could otherwise turn into extra room.
    fn tidy(&mut self) {
        if budget::held_bytes(&self.lua) > MAX_IDLE_BYTES
            && let Ok(fresh) = Interpreter::new()
        {
            *self = fresh;
        }
        if self.functions.len() == MAX_FUNCTIONS {
            self.functions.clear();
            self.clean_bytes = 0;
        }
        if self.lua.used_memory() > self.clean_bytes + TOLERATED_GARBAGE
            || self.anchors.raw_len() >= MAX_ANCHORS
        {
            self.collect();
        }
    }

    /// Releases the anchored values, and collects all garbage.
    fn collect(&mut self) {
        let goal = self.clean_bytes + TOLERATED_GARBAGE / 4;
        // This cannot fail while there is no memory limit.
        let _ = self
            .anchors
            .clear()
            .and_then(|()| collector::collect(&self.lua, goal));
        self.clean_bytes = self.lua.used_memory();
    }
}

fn list(lua: &Lua, words: &[&[u8]]) -> mlua::Result<Table> {
    let bytes = words.iter().map(|word| word.len() + STRING_OVERHEAD).sum();
    budget::require_room(lua, bytes)?;
    budget::spend_bytes(lua, bytes)?;
    // Unlike a `LuaString`, a wrapped string goes straight into the table, without a reference that mlua must track.
    lua.create_sequence_from(words.iter().map(LuaString::wrap))
}

fn is_out_of_memory(error: &Error) -> bool {
    match error {
        Error::CallbackError { cause, .. } => is_out_of_memory(cause),
        other => matches!(other, Error::MemoryError(_) | Error::StackError),
    }
}

fn error_reply(error: Error) -> Reply {
    Reply::failure(match error {
        Error::SyntaxError { message, .. } => {
            format!("Error compiling script (new function): {message}")
        }
        other => format!("the Lua interpreter failed: {other}"),
    })
}
