//! Implements `cjson.encode`.

use std::ops::RangeInclusive;

use mlua::{Error, Function, Lua, LuaString, Result, Table, Value};

use super::notation::{ESCAPES, rounded};
use super::settings::{MAX_NESTING, OFF, ON, Setting, Settings};
use crate::redis::scripts::lua::binding::{Call, as_number, type_name};
use crate::redis::scripts::lua::budget::{self, Meter, Stopped};

/// Lua's own `next`. An iterator of mlua borrows its table, so the two could not be kept in one list.
pub(super) struct Next(pub Function);

pub(super) fn encode(call: &Call<'_>, settings: &Settings) -> Result<LuaString> {
    if call.arguments.len() != 1 {
        return Err(call.bad_argument(1, "expected 1 argument"));
    }
    let lua = call.lua;
    let mut encoder = Encoder {
        lua,
        next: lua
            .app_data_ref::<Next>()
            .expect("the library exists")
            .0
            .clone(),
        settings,
        max_depth: settings.get(Setting::EncodeDepth)?,
        precision: settings.get(Setting::Precision)?,
        meter: Meter::new(lua),
        open: Vec::new(),
        text: Vec::with_capacity(128),
    };
    encoder.value(call.value(1).clone())?;
    while let Some(innermost) = encoder.open.pop() {
        encoder.resume(innermost)?;
    }
    encoder.meter.finish()?;
    budget::require_room(lua, 2 * encoder.text.len())?;
    lua.create_string(encoder.text)
}

/// A table whose closing bracket has not been written yet.
enum Open {
    /// An array, and the indexes that remain.
    Array(Table, RangeInclusive<usize>),
    /// An object, and the key that was written last, or nil.
    Object(Table, Value),
}

struct Encoder<'a> {
    lua: &'a Lua,
    next: Function,
    settings: &'a Settings,
    max_depth: usize,
    precision: usize,
    meter: Meter<'a>,
    open: Vec<Open>,
    text: Vec<u8>,
}

impl Encoder<'_> {
    fn put(&mut self, bytes: &[u8]) -> Result<()> {
        budget::extend(self.lua, &mut self.text, bytes)?;
        self.meter.count(bytes.len())
    }

    /// Writes a scalar, or opens a table.
    fn value(&mut self, value: Value) -> Result<()> {
        match value {
            Value::Nil | Value::LightUserData(_) => self.put(b"null"),
            Value::Boolean(true) => self.put(b"true"),
            Value::Boolean(false) => self.put(b"false"),
            Value::Integer(number) => self.number(number as f64),
            Value::Number(number) => self.number(number),
            Value::String(string) => self.string(&string),
            Value::Table(table) => self.begin(table),
            other => Err(cannot_encode(type_name(&other), "type not supported")),
        }
    }

    fn begin(&mut self, table: Table) -> Result<()> {
        let depth = self.open.len() + 1;
        if depth > self.max_depth {
            let message = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(Error::runtime(message));
        }
        if depth > MAX_NESTING {
            return Err(budget::stop(Stopped::Values));
        }
        let length = self.array_length(&table)?;
        if length == 0 {
            self.open.push(Open::Object(table, Value::Nil));
            return self.put(b"{");
        }
        self.open.push(Open::Array(table, 1..=length));
        self.put(b"[")
    }

    /// Begins the next item of a table, or closes the table.
    fn resume(&mut self, open: Open) -> Result<()> {
        match open {
            Open::Array(table, mut indexes) => {
                let Some(index) = indexes.next() else {
                    return self.put(b"]");
                };
                if index > 1 {
                    self.put(b",")?;
                }
                let item = table.raw_get(index)?;
                self.open.push(Open::Array(table, indexes));
                self.value(item)
            }
            Open::Object(table, previous) => {
                let (key, item): (Value, Value) = self.next.call((&table, &previous))?;
                if key.is_nil() {
                    return self.put(b"}");
                }
                if !previous.is_nil() {
                    self.put(b",")?;
                }
                self.key(&key)?;
                self.put(b":")?;
                self.open.push(Open::Object(table, key));
                self.value(item)
            }
        }
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        if let Value::String(name) = key {
            return self.string(name);
        }
        let Some(number) = as_number(key) else {
            return Err(cannot_encode(
                type_name(key),
                "table key must be a number or string",
            ));
        };
        self.put(b"\"")?;
        self.number(number)?;
        self.put(b"\"")
    }

    fn number(&mut self, number: f64) -> Result<()> {
        if number.is_finite() {
            return self.put(rounded(number, self.precision).as_bytes());
        }
        match self.settings.get(Setting::EncodeInvalidNumbers)? {
            OFF => Err(cannot_encode("number", "must not be NaN or Inf")),
            ON => self.put(number.to_string().to_lowercase().as_bytes()),
            _ => self.put(b"null"),
        }
    }

    fn string(&mut self, string: &LuaString) -> Result<()> {
        let needs_escape = |byte: &u8| matches!(byte, 0..32 | 127 | b'"' | b'\\' | b'/');
        let bytes = string.as_bytes();
        let mut rest = &*bytes;
        self.put(b"\"")?;
        while let Some(index) = rest.iter().position(needs_escape) {
            self.put(&rest[..index])?;
            match ESCAPES.iter().find(|(byte, _)| *byte == rest[index]) {
                Some(&(_, letter)) => self.put(&[b'\\', letter])?,
                None => self.put(format!("\\u{:04x}", rest[index]).as_bytes())?,
            }
            rest = &rest[index + 1..];
        }
        self.put(rest)?;
        self.put(b"\"")
    }

    /// Returns the greatest key of a table that becomes an array, or 0 if it becomes an object.
    fn array_length(&mut self, table: &Table) -> Result<usize> {
        let (mut length, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.meter.count(0)?;
            match as_number(&pair?.0) {
                Some(key) if key >= 1.0 && key == f64::from(key as i32) => {
                    length = length.max(key as usize)
                }
                _ => return Ok(0),
            }
            count += 1;
        }
        if length == count || length <= self.settings.get(Setting::SparseSafeLength)? {
            return Ok(length);
        }
        let ratio = self.settings.get(Setting::SparseRatio)?;
        if ratio == 0 || length <= ratio.saturating_mul(count) {
            return Ok(length);
        }
        if self.settings.get(Setting::SparseAsObject)? == OFF {
            return Err(cannot_encode("table", "excessively sparse array"));
        }
        Ok(0)
    }
}

fn cannot_encode(kind: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {reason}"))
}
