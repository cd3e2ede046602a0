//! The library `cjson`.
//!
//! serde_json does not fit here: strings need not be UTF-8, numbers are read and printed as in Lua, and clients
//! see the error messages.

use mlua::{Error, Lua, LuaString, Result, Table, Value};

use super::binding::{Call, as_number, define, type_name};
use super::budget::{self, MAX_DEPTH, append};

/// The bytes that have a short escape, each with the letter that follows the backslash.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (8, b'b'),
    (12, b'f'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
];

/// The longest array in which more than half of the items may be missing.
const MAX_SPARSE_LENGTH: usize = 10;

/// The settings that a script can change for the rest of its run.
#[derive(Clone, Copy)]
struct Settings {
    encode_depth: usize,
    decode_depth: usize,
    encodes_invalid_numbers: bool,
}

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let cjson = lua.create_table_from([("null", Value::NULL)])?;
    define(lua, &cjson, "encode", encode)?;
    define(lua, &cjson, "decode", decode)?;
    let depth_setting = |name, field: fn(&mut Settings) -> &mut usize| {
        define(lua, &cjson, name, move |call| {
            let current = *field(&mut settings(call.lua)) as i64;
            let depth = call.integer_or(1, current)?.clamp(1, MAX_DEPTH as i64);
            *field(&mut settings(call.lua)) = depth as usize;
            Ok(depth)
        })
    };
    depth_setting("encode_max_depth", |settings| &mut settings.encode_depth)?;
    depth_setting("decode_max_depth", |settings| &mut settings.decode_depth)?;
    define(lua, &cjson, "encode_invalid_numbers", |call| {
        match call.value(1) {
            Value::Boolean(is_on) => settings(call.lua).encodes_invalid_numbers = *is_on,
            Value::Nil => {}
            _ => return Err(call.bad_argument(1, "boolean expected")),
        }
        Ok(settings(call.lua).encodes_invalid_numbers)
    })?;
    define(lua, &cjson, "encode_keep_buffer", |_| Ok(false))?;
    Ok(cjson)
}

/// Forgets the previous script's settings.
pub(super) fn reset(lua: &Lua) {
    lua.set_app_data(Settings {
        encode_depth: MAX_DEPTH,
        decode_depth: MAX_DEPTH,
        encodes_invalid_numbers: false,
    });
}

fn settings(lua: &Lua) -> mlua::AppDataRefMut<'_, Settings> {
    lua.app_data_mut().expect("a run has started")
}

fn encode(call: &Call<'_>) -> Result<LuaString> {
    if call.arguments.len() != 1 {
        return Err(call.bad_argument(1, "expected 1 argument"));
    }
    let (lua, text) = (call.lua, Vec::with_capacity(128));
    let mut encoder = Encoder { lua, text };
    encoder.value(call.value(1), 0)?;
    budget::require_room(lua, 2 * encoder.text.len())?;
    lua.create_string(encoder.text)
}

struct Encoder<'a> {
    lua: &'a Lua,
    text: Vec<u8>,
}

impl Encoder<'_> {
    fn put(&mut self, bytes: &[u8]) -> Result<()> {
        append(self.lua, &mut self.text, bytes)
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match value {
            Value::Nil | Value::LightUserData(_) => self.put(b"null"),
            Value::Boolean(true) => self.put(b"true"),
            Value::Boolean(false) => self.put(b"false"),
            Value::Integer(_) | Value::Number(_) => self.put(&self.number(value)?.as_bytes()),
            Value::String(string) => self.string(string),
            Value::Table(_) if depth >= settings(self.lua).encode_depth => {
                let message = format!("Cannot serialise, excessive nesting ({})", depth + 1);
                Err(Error::runtime(message))
            }
            Value::Table(table) => match self.array_length(table)? {
                0 => self.object(table, depth + 1),
                length => self.array(table, length, depth + 1),
            },
            other => Err(cannot_encode(type_name(other), "type not supported")),
        }
    }

    fn number(&self, value: &Value) -> Result<LuaString> {
        if !as_number(value).is_some_and(f64::is_finite)
            && !settings(self.lua).encodes_invalid_numbers
        {
            return Err(cannot_encode("number", "must not be NaN or Inf"));
        }
        self.lua.unpack(value.clone())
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

    /// Returns the greatest key if all keys are positive integers, and otherwise 0.
    fn array_length(&self, table: &Table) -> Result<usize> {
        let (mut length, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            budget::spend(self.lua, 4)?;
            match as_number(&pair?.0) {
                Some(key) if key >= 1.0 && key.fract() == 0.0 => length = length.max(key as usize),
                _ => return Ok(0),
            }
            count += 1;
        }
        if length > MAX_SPARSE_LENGTH.max(2 * count) {
            return Err(cannot_encode("table", "excessively sparse array"));
        }
        Ok(length)
    }

    fn array(&mut self, table: &Table, length: usize, depth: usize) -> Result<()> {
        for index in 1..=length {
            self.put(if index == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.put(b"]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.put(b"{")?;
        for (index, pair) in table.pairs().enumerate() {
            let (key, value) = pair?;
            if index > 0 {
                self.put(b",")?;
            }
            match &key {
                Value::String(name) => self.string(name)?,
                Value::Integer(_) | Value::Number(_) => self.string(&self.number(&key)?)?,
                _ => {
                    return Err(cannot_encode(
                        type_name(&key),
                        "table key must be a number or string",
                    ));
                }
            }
            self.put(b":")?;
            self.value(&value, depth)?;
        }
        self.put(b"}")
    }
}

fn cannot_encode(kind: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {reason}"))
}

fn decode(call: &Call<'_>) -> Result<Value> {
    if call.arguments.len() != 1 {
        return Err(call.bad_argument(1, "expected 1 argument"));
    }
    let text = call.string(1)?.as_bytes();
    if matches!(*text, [0, _, ..] | [_, 0, ..]) {
        return Err(Error::runtime(
            "JSON parser does not support UTF-16 or UTF-32",
        ));
    }
    let mut decoder = Decoder {
        lua: call.lua,
        text: &text,
        token: Token::End,
        start: 0,
        end: 0,
    };
    decoder.advance()?;
    let value = decoder.value(0)?;
    match decoder.token {
        Token::End => Ok(value),
        _ => Err(decoder.expected("the end")),
    }
}

enum Token {
    Scalar(Value),
    Punctuation(u8),
    End,
    Invalid(&'static str),
}

struct Decoder<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    /// The first token that has not been used. It lies between `start` and `end`.
    token: Token,
    start: usize,
    end: usize,
}

impl Decoder<'_> {
    fn value(&mut self, depth: usize) -> Result<Value> {
        if let Token::Scalar(value) = &self.token {
            let value = value.clone();
            self.advance()?;
            return Ok(value);
        }
        let (closer, wanted) = match self.token {
            Token::Punctuation(b'[') => (b']', "comma or array end"),
            Token::Punctuation(b'{') => (b'}', "comma or object end"),
            _ => return Err(self.expected("value")),
        };
        let (depth, end) = (depth + 1, self.end);
        if depth > settings(self.lua).decode_depth {
            return Err(Error::runtime(format!(
                "Found too many nested data structures ({depth}) at character {end}"
            )));
        }
        self.advance()?;
        let (table, mut count) = (self.lua.create_table()?, 0);
        while !self.skip(closer)? {
            if count > 0 && !self.skip(b',')? {
                return Err(self.expected(wanted));
            }
            count += 1;
            let key = if closer == b']' {
                Value::Integer(count)
            } else {
                self.key()?
            };
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn key(&mut self) -> Result<Value> {
        if !matches!(self.token, Token::Scalar(Value::String(_))) {
            return Err(self.expected("object key string"));
        }
        let key = self.value(0)?;
        if !self.skip(b':')? {
            return Err(self.expected("colon"));
        }
        Ok(key)
    }

    /// Skips this punctuation if it comes next, and returns whether it did.
    fn skip(&mut self, wanted: u8) -> Result<bool> {
        let is_next = matches!(self.token, Token::Punctuation(byte) if byte == wanted);
        if is_next {
            self.advance()?;
        }
        Ok(is_next)
    }

    /// Reads the next token.
    fn advance(&mut self) -> Result<()> {
        let previous_end = self.end;
        let rest = self.text[previous_end..].trim_ascii_start();
        self.start = self.text.len() - rest.len();
        let (token, length) = match rest {
            [] | [0, ..] => (Token::End, 0),
            [byte @ (b'[' | b']' | b'{' | b'}' | b',' | b':'), ..] => {
                (Token::Punctuation(*byte), 1)
            }
            [b'"', ..] => self.string(rest)?,
            _ if rest.starts_with(b"true") => (Token::Scalar(Value::Boolean(true)), 4),
            _ if rest.starts_with(b"false") => (Token::Scalar(Value::Boolean(false)), 5),
            _ if rest.starts_with(b"null") => (Token::Scalar(Value::NULL), 4),
            _ => self.number(rest)?,
        };
        (self.token, self.end) = (token, self.start + length);
        budget::spend_bytes(self.lua, self.end - previous_end)
    }

    /// Returns the number at the start of `text` and its length. Like Valkey, it accepts `0x10` and `nan`.
    fn number(&self, text: &[u8]) -> Result<(Token, usize)> {
        let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let length = text.iter().take_while(is_part).count();
        let word = Value::String(self.lua.create_string(&text[..length])?);
        Ok(match (self.lua.coerce_number(word)?, text[0]) {
            (Some(number), first) if first != b'.' => {
                (Token::Scalar(Value::Number(number)), length)
            }
            (_, b'+' | b'-' | b'0'..=b'9') => (Token::Invalid("invalid number"), 0),
            _ => (Token::Invalid("invalid token"), 0),
        })
    }

    /// Returns the string at the start of `text` and its length, or a mistake and its offset.
    fn string(&self, text: &[u8]) -> Result<(Token, usize)> {
        let (mut bytes, mut offset) = (Vec::new(), 1);
        let mistake = loop {
            let rest = &text[offset..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            append(self.lua, &mut bytes, &rest[..plain])?;
            offset += plain;
            let (character, length) = match &text[offset..] {
                [b'"', ..] => {
                    budget::require_room(self.lua, 2 * bytes.len())?;
                    let string = Value::String(self.lua.create_string(bytes)?);
                    return Ok((Token::Scalar(string), offset + 1));
                }
                escape @ [b'\\', b'u', ..] => match unicode_escape(escape) {
                    Some(character) => (character, 6 * character.len_utf16()),
                    None => break "invalid unicode escape code",
                },
                [b'\\', rest @ ..] => match ESCAPES
                    .iter()
                    .find(|(_, letter)| rest.first() == Some(letter))
                {
                    Some(&(byte, _)) => (char::from(byte), 2),
                    None => break "invalid escape code",
                },
                _ => break "unexpected end of string",
            };
            append(
                self.lua,
                &mut bytes,
                character.encode_utf8(&mut [0; 4]).as_bytes(),
            )?;
            offset += length;
        };
        Ok((Token::Invalid(mistake), offset))
    }

    fn expected(&self, wanted: &str) -> Error {
        let mut position = self.start + 1;
        let found = match self.token {
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b',') => "T_COMMA",
            Token::Punctuation(_) => "T_COLON",
            Token::End => "T_END",
            Token::Invalid(mistake) => {
                position = self.end + 1;
                mistake
            }
        };
        Error::runtime(format!(
            "Expected {wanted} but found {found} at character {position}"
        ))
    }
}

/// Decodes the `\uXXXX` at the start of `text`, or two of them if they are a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let add_digit =
        |unit: u16, &digit: &u8| Some(unit << 4 | char::from(digit).to_digit(16)? as u16);
    let unit = |escape: &[u8]| escape.strip_prefix(b"\\u")?.iter().try_fold(0, add_digit);
    char::decode_utf16(text.chunks_exact(6).map_while(unit))
        .next()?
        .ok()
}
