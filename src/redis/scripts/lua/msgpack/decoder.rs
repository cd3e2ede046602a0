//! Turns MessagePack into Lua values. It does not recurse, because a thread's stack is too small for a thousand levels.
//!
//! A table grows item by item, whatever length the input declares. A false length therefore allocates nothing, and `#`
//! gives the same result as in Valkey for an array that contains nil.

use mlua::{Error, Lua, MultiValue, Result, Table, Value};

use crate::redis::scripts::lua::binding::MAX_RESULTS;
use crate::redis::scripts::lua::budget::{self, Meter, Stopped};

/// The deepest nesting of tables. Each level holds up to two of the 8000 values that mlua can refer to.
const MAX_NESTING: usize = 1000;

/// Returns up to `most` values from the start of `input`, and the rest of the input.
pub(super) fn decode<'a>(
    lua: &'a Lua,
    input: &'a [u8],
    most: usize,
) -> Result<(MultiValue, &'a [u8])> {
    let mut decoder = Decoder {
        lua,
        meter: Meter::new(lua),
        rest: input,
        open: Vec::new(),
    };
    // Most inputs are so short that they would end before the meter lifts the limit.
    decoder.meter.charge()?;
    let mut values = MultiValue::new();
    while values.len() < most && !decoder.rest.is_empty() {
        if values.len() == MAX_RESULTS {
            return Err(budget::stop(Stopped::Values));
        }
        values.push_back(decoder.document()?);
    }
    decoder.meter.finish()?;
    Ok((values, decoder.rest))
}

/// A table whose last item has not been read yet.
struct Open {
    table: Table,
    missing_items: usize,
    next: Place,
}

/// Where the next value goes in its table.
enum Place {
    Index(usize),
    Key,
    ValueOf(Value),
}

struct Decoder<'a> {
    lua: &'a Lua,
    meter: Meter<'a>,
    rest: &'a [u8],
    open: Vec<Open>,
}

impl<'a> Decoder<'a> {
    /// Reads one value with everything in it.
    fn document(&mut self) -> Result<Value> {
        let mut finished = None;
        loop {
            finished = match finished {
                None => self.begin_value()?,
                Some(value) => match self.open.pop() {
                    Some(innermost) => self.add(innermost, value)?,
                    None => return Ok(value),
                },
            };
        }
    }

    /// Returns a scalar or an empty table. Any other table is added to `open`.
    fn begin_value(&mut self) -> Result<Option<Value>> {
        self.meter.count(0)?;
        let [marker] = self.fixed()?;
        let number = match marker {
            0x00..=0x7f | 0xe0..=0xff => f64::from(marker as i8),
            0xca => f32::from_be_bytes(self.fixed()?).into(),
            0xcb => f64::from_be_bytes(self.fixed()?),
            0xcc => u8::from_be_bytes(self.fixed()?).into(),
            0xcd => u16::from_be_bytes(self.fixed()?).into(),
            0xce => u32::from_be_bytes(self.fixed()?).into(),
            0xd0 => i8::from_be_bytes(self.fixed()?).into(),
            0xd1 => i16::from_be_bytes(self.fixed()?).into(),
            0xd2 => i32::from_be_bytes(self.fixed()?).into(),
            // Valkey reads 64 bits as signed, even if they are marked as unsigned.
            0xcf | 0xd3 => i64::from_be_bytes(self.fixed()?) as f64,
            0xc0 => return Ok(Some(Value::Nil)),
            0xc2 | 0xc3 => return Ok(Some(Value::Boolean(marker == 0xc3))),
            0xa0..=0xbf | 0xd9..=0xdb => return self.string(marker).map(Some),
            0x90..=0x9f | 0xdc | 0xdd => return self.begin_table(marker, Place::Index(1)),
            0x80..=0x8f | 0xde | 0xdf => return self.begin_table(marker, Place::Key),
            0xc1 | 0xc4..=0xc9 | 0xd4..=0xd8 => {
                return Err(Error::runtime("Bad data format in input."));
            }
        };
        Ok(Some(Value::Number(number)))
    }

    fn string(&mut self, marker: u8) -> Result<Value> {
        let length = self.length(marker)?;
        let bytes = self.take(length)?;
        self.meter.count(length)?;
        self.lua.create_string(bytes).map(Value::String)
    }

    fn begin_table(&mut self, marker: u8, first: Place) -> Result<Option<Value>> {
        if self.open.len() == MAX_NESTING {
            return Err(budget::stop(Stopped::Values));
        }
        let (missing_items, table) = (self.length(marker)?, self.lua.create_table()?);
        if missing_items == 0 {
            return Ok(Some(Value::Table(table)));
        }
        self.open.push(Open {
            table,
            missing_items,
            next: first,
        });
        Ok(None)
    }

    /// Stores a value, and returns its table if that is complete. Otherwise the table goes back to `open`.
    fn add(&mut self, mut open: Open, value: Value) -> Result<Option<Value>> {
        open.next = match open.next {
            Place::Index(index) => {
                open.table.raw_set(index, value)?;
                open.missing_items -= 1;
                Place::Index(index + 1)
            }
            Place::Key => Place::ValueOf(value),
            Place::ValueOf(Value::Nil) => return Err(Error::runtime("table index is nil")),
            Place::ValueOf(Value::Number(key)) if key.is_nan() => {
                return Err(Error::runtime("table index is NaN"));
            }
            Place::ValueOf(key) => {
                open.table.raw_set(key, value)?;
                open.missing_items -= 1;
                Place::Key
            }
        };
        if open.missing_items == 0 {
            return Ok(Some(Value::Table(open.table)));
        }
        self.open.push(open);
        Ok(None)
    }

    /// Returns the length of a string, an array or a map. It follows the marker, or is part of it.
    fn length(&mut self, marker: u8) -> Result<usize> {
        Ok(match marker {
            0xd9 => u8::from_be_bytes(self.fixed()?).into(),
            0xda | 0xdc | 0xde => u16::from_be_bytes(self.fixed()?).into(),
            0xdb | 0xdd | 0xdf => u32::from_be_bytes(self.fixed()?) as usize,
            0xa0..=0xbf => (marker & 0x1f).into(),
            _ => (marker & 0x0f).into(),
        })
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("N bytes were taken"))
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        let bytes = self.rest.split_off(..length);
        bytes.ok_or_else(|| Error::runtime("Missing bytes in input."))
    }
}
