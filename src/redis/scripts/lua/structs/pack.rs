//! Implements `struct.pack`.

use mlua::{LuaString, Result};

use super::format::{Field, Format, Kind, MAX_INTEGER_BYTES};
use crate::redis::scripts::lua::binding::Call;
use crate::redis::scripts::lua::budget::{self, append, extend};

pub(super) fn pack(call: &Call<'_>) -> Result<LuaString> {
    let (lua, text) = (call.lua, call.string(1)?.as_bytes());
    let mut format = Format::new(call, &text);
    let (mut output, mut position) = (Vec::with_capacity(128), 2);
    while let Some(field) = format.next_field(output.len())? {
        extend(lua, &mut output, &[0; MAX_INTEGER_BYTES][..field.padding])?;
        match field.kind {
            Kind::Filler => {
                extend(lua, &mut output, &[0])?;
                continue;
            }
            Kind::Signed | Kind::Unsigned | Kind::Float | Kind::Double => {
                let mut bytes = [0; MAX_INTEGER_BYTES];
                bytes[..8].copy_from_slice(&bits(field.kind, call.number(position)?).to_le_bytes());
                format.reorder(&mut bytes[..field.size]);
                extend(lua, &mut output, &bytes[..field.size])?;
            }
            Kind::Chars | Kind::Counted | Kind::Terminated => {
                put_string(call, position, &field, &mut output)?;
            }
        }
        position += 1;
    }
    budget::require_room(lua, 2 * output.len())?;
    lua.create_string(output)
}

/// Returns the bits that stand for a number in a field of this kind. An integer that is too large loses its high bytes.
fn bits(kind: Kind, number: f64) -> u64 {
    match kind {
        Kind::Float => (number as f32).to_bits().into(),
        Kind::Double => number.to_bits(),
        _ if number < 0.0 => number as i64 as u64,
        // C leaves the next two cases open. Valkey on x86 gives these results.
        _ if number.is_nan() => 1 << 63,
        _ if number >= u64::MAX as f64 => 0,
        _ => number as u64,
    }
}

fn put_string(call: &Call<'_>, position: usize, field: &Field, output: &mut Vec<u8>) -> Result<()> {
    let string = call.string(position)?.as_bytes();
    let size = match field.kind {
        Kind::Chars => field.size,
        _ => string.len(),
    };
    let Some(bytes) = string.get(..size) else {
        return Err(call.bad_argument(position, "string too short"));
    };
    append(call.lua, output, bytes)?;
    if field.kind == Kind::Terminated {
        extend(call.lua, output, &[0])?;
    }
    Ok(())
}
