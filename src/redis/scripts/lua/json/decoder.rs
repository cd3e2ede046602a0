//! Implements `cjson.decode`.

use mlua::{Error, Lua, Result, Table, Value};

use super::notation::{ESCAPES, is_invalid_number, number_length, unicode_escape};
use super::settings::{MAX_NESTING, OFF, Setting, Settings};
use crate::redis::scripts::lua::binding::Call;
use crate::redis::scripts::lua::budget::{self, Meter, Stopped, append};

pub(super) fn decode(call: &Call<'_>, settings: &Settings) -> Result<Value> {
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
        settings,
        meter: Meter::new(call.lua),
        text: &text,
        token: Token::End,
        start: 0,
        end: 0,
    };
    decoder.advance()?;
    let value = decoder.document()?;
    match decoder.token {
        Token::End => decoder.meter.finish().map(|()| value),
        _ => Err(decoder.expected("the end")),
    }
}

/// A table whose closing bracket has not been read yet, and the place of the item that is being read.
enum Open {
    Array(Table, usize),
    Object(Table, Value),
}

enum Token {
    Scalar(Value),
    Punctuation(u8),
    End,
    Invalid(&'static str),
}

struct Decoder<'a> {
    lua: &'a Lua,
    settings: &'a Settings,
    meter: Meter<'a>,
    text: &'a [u8],
    /// The first token that has not been used. It lies between `start` and `end`.
    token: Token,
    start: usize,
    end: usize,
}

impl Decoder<'_> {
    fn document(&mut self) -> Result<Value> {
        let (mut open, max_depth) = (Vec::new(), self.settings.get(Setting::DecodeDepth)?);
        let mut finished = None;
        loop {
            finished = match finished {
                None => self.begin_value(&mut open, max_depth)?,
                Some(value) => match open.pop() {
                    Some(innermost) => self.add_item(&mut open, innermost, value)?,
                    None => return Ok(value),
                },
            };
        }
    }

    /// Returns a scalar or an empty table. Any other table is added to `open`.
    fn begin_value(&mut self, open: &mut Vec<Open>, max_depth: usize) -> Result<Option<Value>> {
        let closer = match self.token {
            Token::Punctuation(b'[') => b']',
            Token::Punctuation(b'{') => b'}',
            _ => return self.scalar().map(Some),
        };
        let (depth, end) = (open.len() + 1, self.end);
        if depth > max_depth {
            return Err(Error::runtime(format!(
                "Found too many nested data structures ({depth}) at character {end}"
            )));
        }
        if depth > MAX_NESTING {
            return Err(budget::stop(Stopped::Values));
        }
        self.advance()?;
        let table = self.lua.create_table()?;
        if self.skip(closer)? {
            return Ok(Some(Value::Table(table)));
        }
        open.push(match closer {
            b']' => Open::Array(table, 1),
            _ => Open::Object(table, self.key()?),
        });
        Ok(None)
    }

    /// Stores an item, and returns its table if that ends here. Otherwise the table goes back to `open`.
    fn add_item(
        &mut self,
        open: &mut Vec<Open>,
        innermost: Open,
        item: Value,
    ) -> Result<Option<Value>> {
        match innermost {
            Open::Array(table, index) => {
                table.raw_set(index, item)?;
                if self.skip(b']')? {
                    return Ok(Some(Value::Table(table)));
                }
                self.require(b',', "comma or array end")?;
                open.push(Open::Array(table, index + 1));
            }
            Open::Object(table, key) => {
                table.raw_set(key, item)?;
                if self.skip(b'}')? {
                    return Ok(Some(Value::Table(table)));
                }
                self.require(b',', "comma or object end")?;
                open.push(Open::Object(table, self.key()?));
            }
        }
        Ok(None)
    }

    fn scalar(&mut self) -> Result<Value> {
        let Token::Scalar(value) = &mut self.token else {
            return Err(self.expected("value"));
        };
        let value = std::mem::take(value);
        self.advance()?;
        Ok(value)
    }

    fn key(&mut self) -> Result<Value> {
        if !matches!(self.token, Token::Scalar(Value::String(_))) {
            return Err(self.expected("object key string"));
        }
        let key = self.scalar()?;
        self.require(b':', "colon")?;
        Ok(key)
    }

    fn require(&mut self, punctuation: u8, description: &str) -> Result<()> {
        if !self.skip(punctuation)? {
            return Err(self.expected(description));
        }
        Ok(())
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
        let mut rest = &self.text[previous_end..];
        while let [b' ' | b'\t' | b'\n' | b'\r', tail @ ..] = rest {
            rest = tail;
        }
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
        self.meter.count(self.end - previous_end)
    }

    /// Returns the number at the start of `text` and its length.
    fn number(&self, text: &[u8]) -> Result<(Token, usize)> {
        let length = number_length(text);
        let is_refused =
            is_invalid_number(text) && self.settings.get(Setting::DecodeInvalidNumbers)? == OFF;
        if is_refused || length == 0 || text[0] == b'.' {
            let mistake = match text[0] {
                b'-' | b'0'..=b'9' => "invalid number",
                b'+' if !is_refused => "invalid number",
                _ => "invalid token",
            };
            return Ok((Token::Invalid(mistake), 0));
        }
        let word = String::from_utf8_lossy(&text[..length]);
        // Only Lua reads hexadecimal numbers.
        let number = word.parse().or_else(|_| self.lua.convert(&*word))?;
        Ok((Token::Scalar(Value::Number(number)), length))
    }

    /// Returns the string at the start of `text` and its length, or a mistake and its offset.
    fn string(&self, text: &[u8]) -> Result<(Token, usize)> {
        let (mut bytes, mut offset) = (Vec::new(), 1);
        let mistake = loop {
            let rest = &text[offset..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            // A string without escapes needs no buffer.
            if bytes.is_empty() && rest.get(plain) == Some(&b'"') {
                let string = Value::String(self.lua.create_string(&rest[..plain])?);
                return Ok((Token::Scalar(string), plain + 2));
            }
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
