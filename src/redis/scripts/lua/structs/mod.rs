//! The library `struct`, which converts between Lua values and binary records.
//!
//! All three functions walk through the fields that `format` reads from their first argument.

mod format;
mod pack;
mod unpack;

use mlua::{Lua, Result, Table};

use self::format::{Format, Kind};
use super::binding::{Call, define};

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    define(lua, &library, "pack", pack::pack)?;
    define(lua, &library, "unpack", unpack::unpack)?;
    define(lua, &library, "size", size)?;
    Ok(library)
}

fn size(call: &Call<'_>) -> Result<usize> {
    let text = call.string(1)?.as_bytes();
    let (mut format, mut size) = (Format::new(call, &text), 0);
    while let Some(field) = format.next_field(size)? {
        match field.kind {
            Kind::Counted => return Err(call.bad_argument(1, "option 'c0' has no fixed size")),
            Kind::Terminated => return Err(call.bad_argument(1, "option 's' has no fixed size")),
            _ => size = size.saturating_add(field.padding + field.size),
        }
    }
    Ok(size)
}
