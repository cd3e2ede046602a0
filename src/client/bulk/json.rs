//! Reads and writes JSON Lines. The reader accepts the output of `storeget`, `storelist` and `storedump`, and
//! objects from other tools.
//!
//! JSON strings can only hold text. A value that is not text is therefore written in hexadecimal in the field
//! `hex`, and a key that is not text in the field `key_hex`.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::attributes::{Layout, OtherFields};
use super::format::{Pair, Parsed, ReadOptions, from_hex};
use super::lines::Sample;
use super::tsv::decode_key;

/// The fields that `storeget --json` adds for information. Nothing is lost without them.
const INFORMATIVE: [&str; 5] = ["found", "version", "hex", "type", "items"];

/// The fields of one JSON object. Their values stay unparsed, so that a number keeps its exact digits.
pub(super) struct Object<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> Object<'a> {
    pub fn parse(line: &'a [u8]) -> Result<Object<'a>, String> {
        serde_json::from_slice(line)
            .map(Object)
            .map_err(|e| match e.is_data() {
                true => "this line is not a JSON object".into(),
                false => format!("this line is not valid JSON: {e}")
                    .replace("at line 1 column", "at column"),
            })
    }

    /// Returns true if the object has the fields that `storelist --json` or `storeget --json` prints.
    pub fn is_printed(&self) -> bool {
        self.is_listed() || self.has(&["key", "found", "version"])
    }

    fn is_listed(&self) -> bool {
        self.0.len() == 3 && self.has(&["key", "bytes", "version"])
    }

    fn has(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.0.contains_key(*name))
    }

    /// Returns the key of an object that was printed by `storeget`, `storelist` or `storedump`.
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

    /// Returns the pair in the object, or `None` if the object reports a key that `storeget` did not find.
    pub fn pair(&self, options: &ReadOptions, others: &mut OtherFields) -> Parsed {
        let column = |at| options.columns.get(at).map(String::as_str);
        let key_name = column(0).unwrap_or("key");
        let key = if key_name == "key" {
            self.key()?
        } else {
            self.required(key_name)?
        };
        let mut value_name = column(1).unwrap_or("value");
        let value = match column(1) {
            Some(name) => self.required(name)?,
            None if options.rest_as_json => {
                let rest = self.0.iter().filter(|(name, _)| *name != key_name);
                object_of(rest.map(|(name, json)| (name, json.get().to_owned())))
            }
            None if self.is_listed() => {
                return Err(
                    "this is output of storelist, which has no values: pipe it through \
                     `storeget --json --keys-from -` to add them"
                        .into(),
                );
            }
            None if self.is_printed() && self.required("found")? == b"false" => return Ok(None),
            None => match self.member("value")? {
                Some(value) => value,
                None if self.has(&["hex"]) => {
                    value_name = "hex";
                    from_hex(&self.required("hex")?)?
                }
                None => self.required("value")?,
            },
        };
        let is_used = |name: &str| {
            [key_name, "key_hex", value_name].contains(&name)
                || INFORMATIVE.contains(&name) && self.is_printed()
        };
        let rest = self
            .0
            .iter()
            .filter(|(name, json)| !is_used(name) && json.get() != "null");
        let mut pair = Pair {
            key,
            value,
            expiry: None,
        };
        for (attribute, name) in others.attributes(rest.map(|(name, _)| (name.as_str(), name))) {
            let layout = Layout::of(name == "expires_at");
            let field = self
                .required(name)
                .unwrap_or_else(|_| self.0[name].get().into());
            others.apply(attribute, layout, &field, &mut pair)?;
        }
        Ok(Some(pair))
    }

    /// Returns the content of a field: the text if it is a string, and its JSON source otherwise. Returns
    /// `None` if the field is missing or null.
    fn member(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        match self.0.get(name).map(|member| member.get()) {
            None | Some("null") => Ok(None),
            Some(json) if json.starts_with('"') => match serde_json::from_str::<String>(json) {
                Ok(text) => Ok(Some(text.into_bytes())),
                Err(_) => Err(format!(
                    "the field {name:?} has a \\u escape that is not a valid character"
                )),
            },
            Some(json) => Ok(Some(json.into())),
        }
    }

    fn required(&self, name: &str) -> Result<Vec<u8>, String> {
        self.member(name)?.ok_or_else(|| match self.has(&[name]) {
            true => format!("the field {name:?} is null"),
            false => format!(
                "the object has no field {name:?}: use --columns KEY,VALUE to select other fields"
            ),
        })
    }
}

/// Returns true if the sample starts with JSON Lines, ignoring comments. Returns an error if it starts with
/// JSON in another layout, such as an array or an object that spans several lines.
pub(super) fn begins(sample: &Sample) -> Result<bool, String> {
    let mut lines = sample.texts().into_iter().map(<[u8]>::trim_ascii);
    let first = lines.find(|line| !matches!(line, [b'#' | b'`' | b'/', ..]));
    let Some((bracket, rest)) = first.and_then(<[u8]>::split_first) else {
        return Ok(false);
    };
    let convert = |what, filter| {
        Err(format!(
            "the file contains {what}, but one JSON object per line is required: convert it with \
             `jq -c {filter}`"
        ))
    };
    match (bracket, rest.trim_ascii()) {
        (b'{', []) => convert("JSON that spans several lines", "."),
        (b'[', [] | [b'{', ..] | [b']']) => convert("a single JSON array", "'.[]'"),
        (b'[', [b'"' | b'[', .., b']']) => Err(
            "the file contains JSON arrays, but each line must be an object with a key and a value"
                .into(),
        ),
        (b'{', [b'"', ..]) => Ok(true),
        _ => Ok(false),
    }
}

/// Appends a pair to `lines` as one JSON object, followed by a newline.
pub(super) fn encode(key: &[u8], value: &[u8], expires_at: Option<i64>, lines: &mut Vec<u8>) {
    let member = |bytes, as_text, as_hex| match str::from_utf8(bytes) {
        Ok(text) => (as_text, quoted(text)),
        Err(_) => (as_hex, quoted(&hex::encode(bytes))),
    };
    let pair = [member(key, "key", "key_hex"), member(value, "value", "hex")];
    let time = expires_at.map(|time| ("expires_at", time.to_string()));
    lines.extend(object_of(pair.into_iter().chain(time)));
    lines.push(b'\n');
}

/// Builds a JSON object from field names and values that are already JSON. The fields keep their order.
pub(super) fn object_of(members: impl IntoIterator<Item = (impl AsRef<str>, String)>) -> Vec<u8> {
    let members = members
        .into_iter()
        .map(|(name, json)| quoted(name.as_ref()) + ":" + &json);
    format!("{{{}}}", Vec::from_iter(members).join(",")).into_bytes()
}

/// Formats text as a JSON string, with quotes and escapes.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
