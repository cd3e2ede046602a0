//! Implements `cmsgpack.pack`. Each value gets its shortest encoding.

use mlua::{Lua, LuaString, Result, Table, Value};

use crate::redis::scripts::lua::binding::Call;
use crate::redis::scripts::lua::budget::{self, Meter};

/// A table inside this many others is written as nil, as in Valkey. That also ends the recursion at a cycle.
const MAX_NESTING: usize = 16;

pub(super) fn pack(call: &Call<'_>) -> Result<LuaString> {
    if call.arguments.is_empty() {
        return Err(call.bad_argument(0, "MessagePack pack needs input."));
    }
    let lua = call.lua;
    let mut encoder = Encoder {
        lua,
        meter: Meter::new(lua),
        output: Vec::with_capacity(128),
    };
    for value in &call.arguments {
        encoder.value(value, 0)?;
    }
    encoder.meter.finish()?;
    budget::require_room(lua, 2 * encoder.output.len())?;
    lua.create_string(encoder.output)
}

struct Encoder<'a> {
    lua: &'a Lua,
    meter: Meter<'a>,
    output: Vec<u8>,
}

impl Encoder<'_> {
    /// Writes the byte that tells a value's type, and the bytes that follow it.
    fn put(&mut self, marker: u8, bytes: &[u8]) -> Result<()> {
        budget::extend(self.lua, &mut self.output, &[marker])?;
        budget::extend(self.lua, &mut self.output, bytes)?;
        self.meter.count(bytes.len())
    }

    /// Writes a value that lies inside `depth` tables. A value that MessagePack has no type for becomes nil.
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match value {
            Value::Boolean(false) => self.put(0xc2, &[]),
            Value::Boolean(true) => self.put(0xc3, &[]),
            Value::Integer(number) => self.integer(*number),
            Value::Number(number) => self.number(*number),
            Value::String(string) => self.string(&string.as_bytes()),
            Value::Table(table) if depth < MAX_NESTING => self.table(table, depth + 1),
            _ => self.put(0xc0, &[]),
        }
    }

    fn integer(&mut self, number: i64) -> Result<()> {
        let (marker, size) = match number {
            -0x20..0x80 => (number as u8, 0),
            0x80..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-0x20 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            ..-0x8000_0000 => (0xd3, 8),
        };
        self.put(marker, &number.to_be_bytes()[8 - size..])
    }

    /// Writes a number that mlua does not take for an integer. The only integer among those is -0.
    fn number(&mut self, number: f64) -> Result<()> {
        let single = number as f32;
        if number == 0.0 {
            self.integer(0)
        } else if f64::from(single) == number {
            self.put(0xca, &single.to_be_bytes())
        } else {
            self.put(0xcb, &number.to_be_bytes())
        }
    }

    fn string(&mut self, bytes: &[u8]) -> Result<()> {
        match bytes.len() {
            length @ 0..0x20 => return self.put(0xa0 + length as u8, bytes),
            length @ 0x20..0x100 => self.put(0xd9, &[length as u8])?,
            length => self.long_header(0xda, length)?,
        }
        budget::extend(self.lua, &mut self.output, bytes)?;
        self.meter.count(bytes.len())
    }

    /// Writes an array if the keys are 1 to n, which includes an empty table, and otherwise a map.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (mut count, mut indexes, mut last_index) = (0, 0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.meter.count(0)?;
            count += 1;
            if let Value::Integer(index @ 1..) = pair?.0 {
                indexes += 1;
                last_index = last_index.max(index);
            }
        }
        if indexes == count && last_index == count as i64 {
            self.table_header(0x90, 0xdc, count)?;
            return (1..=count).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        self.table_header(0x80, 0xde, count)?;
        for pair in table.pairs() {
            let (key, item) = pair?;
            self.value(&key, depth)?;
            self.value(&item, depth)?;
        }
        Ok(())
    }

    fn table_header(&mut self, short_marker: u8, long_marker: u8, count: usize) -> Result<()> {
        if count < 0x10 {
            return self.put(short_marker + count as u8, &[]);
        }
        self.long_header(long_marker, count)
    }

    /// Writes a length in two bytes after `marker`, or in four bytes after the next higher marker.
    fn long_header(&mut self, marker: u8, length: usize) -> Result<()> {
        match u16::try_from(length) {
            Ok(length) => self.put(marker, &length.to_be_bytes()),
            Err(_) => self.put(marker + 1, &(length as u32).to_be_bytes()),
        }
    }
}
