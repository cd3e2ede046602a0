//! Implements `struct.unpack`.

use mlua::{Error, Lua, MultiValue, Result, Value};

use super::format::{Format, Kind, MAX_INTEGER_BYTES};
use crate::redis::scripts::lua::binding::{Call, MAX_RESULTS};
use crate::redis::scripts::lua::budget::{self, Stopped};

/// Returns the values of the fields, and then the position of the first byte that was not read.
pub(super) fn unpack(call: &Call<'_>) -> Result<MultiValue> {
    let (lua, text, data) = (
        call.lua,
        call.string(1)?.as_bytes(),
        call.string(2)?.as_bytes(),
    );
    let too_short = || call.bad_argument(2, "data string too short");
    let mut offset = match call.integer_or(3, 1)? {
        ..0 => return Err(too_short()),
        0 => return Err(call.bad_argument(3, "offset must be 1 or greater")),
        position => position as usize - 1,
    };
    let (mut format, mut values) = (Format::new(call, &text), MultiValue::new());
    while let Some(field) = format.next_field(offset)? {
        offset += field.padding;
        let rest = data.get(offset..).ok_or_else(too_short)?;
        let size = match field.kind {
            Kind::Counted => take_size(lua, &mut values)?.ok_or_else(too_short)?,
            Kind::Terminated => terminated_size(rest)?,
            _ => field.size,
        };
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        offset += size;
        values.push_back(match field.kind {
            Kind::Filler => continue,
            Kind::Chars | Kind::Counted => string(lua, bytes)?,
            Kind::Terminated => string(lua, &bytes[..size - 1])?,
            Kind::Signed | Kind::Unsigned | Kind::Float | Kind::Double => {
                Value::Number(number(&format, field.kind, bytes))
            }
        });
        if values.len() > MAX_RESULTS {
            return Err(budget::stop(Stopped::Values));
        }
    }
    values.push_back(Value::Number((offset + 1) as f64));
    Ok(values)
}

/// Removes the last value, and returns it as the size for `c0`, unless it is negative or NaN.
fn take_size(lua: &Lua, values: &mut MultiValue) -> Result<Option<usize>> {
    match lua.coerce_number(values.pop_back().unwrap_or_default())? {
        Some(size) if size > -1.0 => Ok(Some(size as usize)),
        Some(_) => Ok(None),
        None => Err(Error::runtime("format 'c0' needs a previous size")),
    }
}

/// Returns the size of the string at the start of `data`, including its zero byte.
fn terminated_size(data: &[u8]) -> Result<usize> {
    match memchr::memchr(0, data) {
        Some(length) => Ok(length + 1),
        None => Err(Error::runtime("unfinished string in data")),
    }
}

fn string(lua: &Lua, bytes: &[u8]) -> Result<Value> {
    budget::build(lua, bytes.len(), || lua.create_string(bytes)).map(Value::String)
}

fn number(format: &Format<'_>, kind: Kind, bytes: &[u8]) -> f64 {
    let (mut buffer, size) = ([0; MAX_INTEGER_BYTES], bytes.len());
    buffer[..size].copy_from_slice(bytes);
    format.reorder(&mut buffer[..size]);
    let bits = u64::from_le_bytes(std::array::from_fn(|index| buffer[index]));
    match kind {
        Kind::Float => f32::from_bits(bits as u32).into(),
        Kind::Double => f64::from_bits(bits),
        Kind::Signed => {
            // Shifting up and back down fills the unused bits with the sign.
            let unused = 64 - 8 * size.clamp(1, 8);
            ((bits << unused) as i64 >> unused) as f64
        }
        _ => bits as f64,
    }
}
