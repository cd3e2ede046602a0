//! Makes Rust functions callable from Lua, with the coercions and error messages of Lua's own functions.

use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};

use super::budget::{self, Stopped};

/// The name of a client's script in error messages.
pub(super) const SCRIPT_NAME: &str = "@user_script";

/// The most arguments of a Rust function. mlua can refer to only 8000 Lua values at a time.
const MAX_ARGUMENTS: usize = 4096;

/// `redis.call` needs few other values. Scripts often pass the items of a collection in batches of 5,000 or 7,000.
const MAX_WORDS: usize = 7200;

/// The most values that a Rust function may unpack from a string. mlua has to refer to all of them at once.
pub(super) const MAX_RESULTS: usize = 7200;

/// The most stack frames that are searched for a line of the script.
const MAX_LEVELS: usize = 16;

/// One call of a Rust function. The positions of its arguments start at 1.
pub(super) struct Call<'a> {
    pub lua: &'a Lua,
    pub arguments: MultiValue,
    name: &'static str,
}

impl<'a> Call<'a> {
    pub fn new(lua: &'a Lua, name: &'static str, arguments: MultiValue) -> Result<Call<'a>> {
        let limit = if name == "call" {
            MAX_WORDS
        } else {
            MAX_ARGUMENTS
        };
        if arguments.len() > limit {
            return Err(budget::stop(Stopped::Values));
        }
        Ok(Call {
            lua,
            arguments,
            name,
        })
    }

    /// Returns an argument, or nil if it is missing.
    pub fn value(&self, position: usize) -> &Value {
        self.arguments.get(position - 1).unwrap_or(&Value::Nil)
    }

    pub fn string(&self, position: usize) -> Result<LuaString> {
        let string = self.lua.coerce_string(self.value(position).clone())?;
        string.ok_or_else(|| self.wrong_type(position, "string"))
    }

    pub fn number(&self, position: usize) -> Result<f64> {
        let value = self.value(position);
        if let Value::String(text) = value {
            budget::spend_bytes(self.lua, text.as_bytes().len())?;
        }
        let number = self.lua.coerce_number(value.clone())?;
        number.ok_or_else(|| self.wrong_type(position, "number"))
    }

    pub fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        if self.value(position).is_nil() {
            return Ok(default);
        }
        Ok(self.number(position)? as i64)
    }

    pub fn is_true(&self, position: usize) -> bool {
        !matches!(self.value(position), Value::Nil | Value::Boolean(false))
    }

    pub fn bad_argument(&self, position: usize, problem: &str) -> Error {
        let name = self.name;
        Error::runtime(format!("bad argument #{position} to '{name}' ({problem})"))
    }

    fn wrong_type(&self, position: usize, expected: &str) -> Error {
        let found = self
            .arguments
            .get(position - 1)
            .map_or("no value", type_name);
        self.bad_argument(position, &format!("{expected} expected, got {found}"))
    }
}

/// Adds a function to a library. The message of an `Error::runtime` gets the caller's line as a prefix.
pub(super) fn define<R: IntoLuaMulti>(
    lua: &Lua,
    library: &Table,
    name: &'static str,
    function: impl Fn(&Call<'_>) -> Result<R> + Send + 'static,
) -> Result<()> {
    let function = lua.create_function(move |lua, arguments| {
        function(&Call::new(lua, name, arguments)?).map_err(|error| match error {
            Error::RuntimeError(message) => Error::runtime(caller_prefix(lua) + &message),
            other => other,
        })
    })?;
    library.raw_set(name, function)
}

/// Returns the name that Lua's `type` gives to a value.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// Returns the value if it is a number. mlua has two variants for Lua's one type.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// Returns the script's current line, unless a tail call has removed the script from the stack.
pub(super) fn script_line(lua: &Lua) -> Option<usize> {
    (1..MAX_LEVELS).find_map(|level| {
        lua.inspect_stack(level, |frame| match frame.source().source.as_deref() {
            Some(SCRIPT_NAME) => frame.current_line(),
            _ => None,
        })?
    })
}

fn caller_prefix(lua: &Lua) -> String {
    let prefix = lua.inspect_stack(1, |frame| {
        let (source, line) = (frame.source().short_src?, frame.current_line()?);
        Some(format!("{source}:{line}: "))
    });
    prefix.flatten().unwrap_or_default()
}
