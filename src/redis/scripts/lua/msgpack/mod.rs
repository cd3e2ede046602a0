//! The library `cmsgpack`, which reads and writes MessagePack.
//!
//! Like Valkey's, it knows the format as it was before the types `bin` and `ext` were added, and refuses those.

mod decoder;
mod encoder;

use mlua::{Error, Lua, MultiValue, Result, Table, Value};

use self::decoder::decode;
use super::binding::{Call, define};

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let fields = [("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")];
    let library = lua.create_table_from(fields)?;
    define(lua, &library, "pack", encoder::pack)?;
    define(lua, &library, "unpack", unpack)?;
    define(lua, &library, "unpack_one", |call| {
        unpack_part(call, 1, call.integer_or(2, 0)?)
    })?;
    define(lua, &library, "unpack_limit", |call| {
        match (call.number(2)? as i64, call.integer_or(3, 0)?) {
            // Valkey takes this for a request for everything, and returns no offset.
            (0, 0) => unpack(call),
            (limit, offset) => unpack_part(call, limit, offset),
        }
    })?;
    Ok(library)
}

fn unpack(call: &Call<'_>) -> Result<MultiValue> {
    let input = call.string(1)?.as_bytes();
    decode(call.lua, &input, usize::MAX).map(|(values, _)| values)
}

/// Returns the offset of the remaining input, or -1 if none remains, and then up to `limit` values.
fn unpack_part(call: &Call<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let input = call.string(1)?.as_bytes();
    let (Ok(most), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    };
    let length = input.len();
    if start > length {
        return Err(Error::runtime(format!(
            "Start offset {start} greater than input length {length}."
        )));
    }
    let (mut values, rest) = decode(call.lua, &input[start..], most)?;
    values.push_front(Value::Number(match rest {
        [] => -1.0,
        _ => (length - rest.len()) as f64,
    }));
    Ok(values)
}
