//! Turns the replies of commands into Lua values, and the result of a script into a reply.

use mlua::{IntoLua, Lua, LuaString, Result, Table, Value};

use super::binding::as_number;
use super::budget::{self, MAX_DEPTH};
use crate::redis::wire::float::double_text;
use crate::redis::wire::reply::{Reply, Resp};

/// The most bytes of a script's string that become a status, an error or a big number.
const MAX_LINE_BYTES: usize = 64 * 1024;

/// Returns a table with one field, such as `{ok = "OK"}`.
pub(super) fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> Result<Value> {
    lua.create_table_from([(tag, value)]).map(Value::Table)
}

/// Returns the value that a script sees for a reply. `resp` is the version that the script has chosen.
pub(super) fn reply_value(lua: &Lua, reply: &Reply, resp: Resp) -> Result<Value> {
    let bytes = match reply {
        Reply::Integer(number) => return Ok(Value::Number(*number as f64)),
        Reply::Stored(_, range) => range.len(),
        _ => reply.stored_bytes(),
    };
    budget::build(lua, bytes, || to_value(lua, reply, resp))
}

fn to_value(lua: &Lua, reply: &Reply, resp: Resp) -> Result<Value> {
    let string = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    let list = |items: &mut dyn Iterator<Item = &Reply>| {
        let table = lua.create_table_with_capacity(items.size_hint().0, 0)?;
        for (index, item) in items.enumerate() {
            table.raw_set(index + 1, to_value(lua, item, resp)?)?;
        }
        Ok(Value::Table(table))
    };
    match (reply, resp) {
        (Reply::Status(text), _) => tagged(lua, "ok", &**text),
        (Reply::Error(text, _), _) => tagged(lua, "err", &**text),
        (Reply::Integer(number), _) => Ok(Value::Number(*number as f64)),
        (Reply::Nil | Reply::NilArray, Resp::Two) => Ok(Value::Boolean(false)),
        (Reply::Nil | Reply::NilArray, Resp::Three) => Ok(Value::Nil),
        (Reply::Bytes(bytes), _) | (Reply::Text(_, bytes), Resp::Two) => string(bytes),
        (Reply::Stored(value, range), _) => string(&value[range.clone()]),
        (Reply::Text(format, text), Resp::Three) => {
            let fields = [("format", string(format)?), ("string", string(text)?)];
            tagged(lua, "verbatim_string", lua.create_table_from(fields)?)
        }
        (Reply::Double(text), Resp::Two) => string(text.as_bytes()),
        (Reply::Double(text), Resp::Three) => tagged(lua, "double", text.parse::<f64>().ok()),
        (Reply::Array(items), _) | (Reply::Set(items), Resp::Two) => list(&mut items.iter()),
        (Reply::Set(items), Resp::Three) => {
            let set = lua.create_table()?;
            for item in items {
                set.raw_set(to_value(lua, item, resp)?, true)?;
            }
            tagged(lua, "set", set)
        }
        (Reply::Pairs(pairs), Resp::Three) | (Reply::NestedMap(pairs), Resp::Two) => {
            let table = lua.create_table()?;
            for (name, value) in pairs {
                table.raw_push(list(&mut [name, value].into_iter())?)?;
            }
            Ok(Value::Table(table))
        }
        (Reply::Map(pairs) | Reply::Pairs(pairs), Resp::Two) => {
            list(&mut pairs.iter().flat_map(|(name, value)| [name, value]))
        }
        (Reply::Map(pairs) | Reply::NestedMap(pairs), Resp::Three) => {
            let map = lua.create_table()?;
            for (name, value) in pairs {
                map.raw_set(to_value(lua, name, resp)?, to_value(lua, value, resp)?)?;
            }
            tagged(lua, "map", map)
        }
        // The other kinds of reply come from scripts, and a script cannot call a script.
        _ => tagged(lua, "err", "ERR a script cannot read this reply"),
    }
}

/// Builds the reply for a script's result, without calling any metamethod.
///
/// A table or string is copied as often as it occurs, so a small result can make a huge reply. The reply's size
/// therefore counts as the script's memory.
pub(super) struct ReplyBuilder<'a> {
    lua: &'a Lua,
    script_resp: Resp,
    client_resp: Resp,
    bytes: usize,
}

impl<'a> ReplyBuilder<'a> {
    pub fn new(lua: &'a Lua, script_resp: Resp, client_resp: Resp) -> ReplyBuilder<'a> {
        ReplyBuilder {
            lua,
            script_resp,
            client_resp,
            bytes: 0,
        }
    }

    /// Returns the reply for a value that lies inside `depth` tables.
    pub fn build(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        // A growing vector has room for up to twice its items.
        self.charge(2 * size_of::<Reply>())?;
        Ok(match value {
            Value::String(string) => Reply::Bytes(self.copy(string)?),
            Value::Boolean(value) => match (self.script_resp, self.client_resp) {
                (Resp::Two, _) if !value => Reply::Nil,
                (Resp::Three, Resp::Three) => Reply::Boolean(*value),
                _ => Reply::Integer(i64::from(*value)),
            },
            Value::Table(_) if depth == MAX_DEPTH => Reply::error("ERR reached lua stack limit"),
            Value::Table(table) => match self.scalar(table)? {
                Some(reply) => reply,
                None => self.collection(table, depth + 1)?,
            },
            other => match as_number(other) {
                Some(number) if number < i64::MAX as f64 => Reply::Integer(number as i64),
                // Valkey on x86 gives this for NaN and for all numbers out of range.
                Some(_) => Reply::Integer(i64::MIN),
                None => Reply::Nil,
            },
        })
    }

    /// Returns the reply for a table that stands for a single value, such as `{ok = "OK"}`.
    fn scalar(&mut self, table: &Table) -> Result<Option<Reply>> {
        let reply = if let Value::String(text) = table.raw_get("err")? {
            let text = line(&text.as_bytes());
            Reply::Error(text.trim_end_matches(['\r', '\n']).to_owned().into(), None)
        } else if let Value::String(text) = table.raw_get("ok")? {
            Reply::Status(line(&text.as_bytes()).into())
        } else if let Some(number) = as_number(&table.raw_get("double")?) {
            Reply::Double(double_text(number))
        } else if let Value::String(text) = table.raw_get("big_number")? {
            Reply::BigNumber(line(&text.as_bytes()).replace(['\r', '\n'], " "))
        } else if let Value::Table(fields) = table.raw_get("verbatim_string")?
            && let Value::String(format) = fields.raw_get("format")?
            && let Value::String(text) = fields.raw_get("string")?
        {
            let format =
                std::array::from_fn(|index| *format.as_bytes().get(index).unwrap_or(&b' '));
            return Ok(Some(Reply::Text(format, self.copy(&text)?)));
        } else {
            return Ok(None);
        };
        self.charge(reply.stored_bytes())?;
        Ok(Some(reply))
    }

    fn collection(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        // A vector starts with room for four items.
        self.charge(4 * size_of::<Reply>())?;
        if let Value::Table(map) = table.raw_get("map")? {
            let mut pairs = Vec::new();
            for pair in map.pairs() {
                let (name, value) = pair?;
                pairs.push((self.build(&name, depth)?, self.build(&value, depth)?));
            }
            return Ok(Reply::Map(pairs));
        }
        let mut items = Vec::new();
        if let Value::Table(set) = table.raw_get("set")? {
            for pair in set.pairs::<Value, Value>() {
                items.push(self.build(&pair?.0, depth)?);
            }
            return Ok(Reply::Set(items));
        }
        for item in table.sequence_values() {
            items.push(self.build(&item?, depth)?);
        }
        Ok(Reply::Array(items))
    }

    fn copy(&mut self, string: &LuaString) -> Result<Vec<u8>> {
        let bytes = string.as_bytes();
        self.charge(bytes.len())?;
        Ok(bytes.to_vec())
    }

    fn charge(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        budget::require_room(self.lua, self.bytes)?;
        budget::spend_bytes(self.lua, bytes)
    }
}

/// Returns the text for a status or an error. As in Valkey, it ends at the first zero byte.
pub(super) fn line(bytes: &[u8]) -> String {
    let bytes = &bytes[..bytes.len().min(MAX_LINE_BYTES)];
    let end = memchr::memchr(0, bytes).unwrap_or(bytes.len());
    String::from_utf8_lossy(&bytes[..end]).into_owned()
}
