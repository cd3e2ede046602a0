//! `Object`: a line of JSON Lines, as `storeget`, `storelist` and `storedump` print them, or other programs.
//!
//! JSON has only text. So `hex` has the bytes of a value that is not text, and `key_hex` those of such a key.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::tsv::decode_key;

/// The members of an object, not parsed any further: a number keeps its digits.
pub(super) struct Object<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> Object<'a> {
    pub fn parse(line: &'a [u8]) -> Result<Object<'a>, String> {
        serde_json::from_slice(line)
            .map(Object)
            .map_err(|e| match e.is_data() {
                true => "this is not a JSON object".into(),
                false => format!("this is not JSON: {e}").replace("at line 1 column", "at column"),
            })
    }

    /// Did `storelist --json` or `storeget --json` print it?
    pub fn is_printed(&self) -> bool {
        self.is_listed() || self.has(&["key", "found", "version"])
    }

    fn is_listed(&self) -> bool {
        self.0.len() == 3 && self.has(&["key", "bytes", "version"])
    }

    fn has(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.0.contains_key(*name))
    }

    /// The key of an object of our programs.
    pub fn key(&self) -> Result<Vec<u8>, String> {
        if let Some(digits) = self.member("key_hex")? {
            return from_hex(&digits);
        }
        let key = self.required("key")?;
        match self.is_listed() {
            true => Ok(decode_key(&key).map_err(|e| e.to_string())?.into_owned()),
            false => Ok(key),
        }
    }

    /// The text of a string, or the JSON of anything else. None if it is missing or null.
    fn member(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        match self.0.get(name).map(|member| member.get()) {
            None | Some("null") => Ok(None),
            Some(json) if json.starts_with('"') => match serde_json::from_str::<String>(json) {
                Ok(text) => Ok(Some(text.into_bytes())),
                Err(_) => Err(format!("{name:?} has a \\u escape that is no character")),
            },
            Some(json) => Ok(Some(json.into())),
        }
    }

    fn required(&self, name: &str) -> Result<Vec<u8>, String> {
        self.member(name)?.ok_or_else(|| match self.has(&[name]) {
            true => format!("{name:?} is null"),
            false => format!("there is no member {name:?}: name others with --columns KEY,VALUE"),
        })
    }
}

/// Two hexadecimal digits for each byte.
pub(crate) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]))
        .collect()
}

pub(super) fn from_hex(digits: &[u8]) -> Result<Vec<u8>, String> {
    let digit = |digit: &u8| Some(char::from(*digit).to_digit(16)? as u8);
    let byte = |two: &[u8]| Some(digit(&two[0])? << 4 | digit(two.get(1)?)?);
    let bytes: Option<Vec<u8>> = digits.chunks(2).map(byte).collect();
    bytes.ok_or_else(|| "hex needs two hexadecimal digits for each byte".into())
}
