//! `Settings`: what a script can configure in an instance of `cjson`.

use mlua::{IntoLua, MultiValue, Result, Table, Value};

use crate::redis::scripts::lua::binding::Call;
use crate::redis::scripts::lua::convert::line;

/// The deepest nesting, whatever a script asks for. A level takes two of the 8000 values that mlua can refer to.
pub(super) const MAX_NESTING: usize = 2000;

const MAX_INTEGER: usize = i32::MAX as usize;

/// The values of a switch, which are the positions of their names in `Kind::Switch`.
pub(super) const OFF: usize = 0;
pub(super) const ON: usize = 1;

/// The functions that change and return settings, each with its parameters.
pub(super) const FUNCTIONS: [(&str, &[Setting]); 7] = [
    (
        "encode_sparse_array",
        &[
            Setting::SparseAsObject,
            Setting::SparseRatio,
            Setting::SparseSafeLength,
        ],
    ),
    ("encode_max_depth", &[Setting::EncodeDepth]),
    ("decode_max_depth", &[Setting::DecodeDepth]),
    ("encode_number_precision", &[Setting::Precision]),
    ("encode_keep_buffer", &[Setting::KeepBuffer]),
    ("encode_invalid_numbers", &[Setting::EncodeInvalidNumbers]),
    ("decode_invalid_numbers", &[Setting::DecodeInvalidNumbers]),
];

#[derive(Clone, Copy)]
pub(super) enum Setting {
    /// Whether an array that is too sparse becomes an object instead of an error.
    SparseAsObject,
    /// The greatest ratio of an array's length to the number of its items, or 0 for any.
    SparseRatio,
    /// The length up to which no array is too sparse.
    SparseSafeLength,
    EncodeDepth,
    DecodeDepth,
    Precision,
    /// It has no effect, because no buffer outlives a call.
    KeepBuffer,
    EncodeInvalidNumbers,
    DecodeInvalidNumbers,
}

enum Kind {
    Between(usize, usize),
    Switch(&'static [&'static str]),
}

impl Setting {
    fn kind_and_default(self) -> (Kind, usize) {
        match self {
            Setting::SparseAsObject => (Kind::Switch(&["off", "on"]), OFF),
            Setting::SparseRatio => (Kind::Between(0, MAX_INTEGER), 2),
            Setting::SparseSafeLength => (Kind::Between(0, MAX_INTEGER), 10),
            Setting::EncodeDepth | Setting::DecodeDepth => (Kind::Between(1, MAX_INTEGER), 1000),
            Setting::Precision => (Kind::Between(1, 14), 14),
            Setting::KeepBuffer | Setting::DecodeInvalidNumbers => {
                (Kind::Switch(&["off", "on"]), ON)
            }
            Setting::EncodeInvalidNumbers => (Kind::Switch(&["off", "on", "null"]), OFF),
        }
    }
}

impl Kind {
    fn parse(&self, call: &Call<'_>, position: usize) -> Result<usize> {
        match (self, call.value(position)) {
            (&Kind::Between(least, most), _) => {
                match usize::try_from(call.number(position)? as i64) {
                    Ok(number) if (least..=most).contains(&number) => Ok(number),
                    // Valkey always blames the first argument.
                    _ => Err(call
                        .bad_argument(1, &format!("expected integer between {least} and {most}"))),
                }
            }
            (Kind::Switch(_), Value::Boolean(is_on)) => Ok(usize::from(*is_on)),
            (Kind::Switch(names), _) => {
                let word = line(&call.string(position)?.as_bytes());
                let index = names.iter().position(|name| *name == word);
                index
                    .ok_or_else(|| call.bad_argument(position, &format!("invalid option '{word}'")))
            }
        }
    }
}

/// The settings that have been changed. A Lua table counts as the script's memory, and needs no finalizer.
#[derive(Clone)]
pub(super) struct Settings(pub Table);

impl Settings {
    pub fn get(&self, setting: Setting) -> Result<usize> {
        let changed: Option<usize> = self.0.raw_get(setting as u8)?;
        Ok(changed.unwrap_or(setting.kind_and_default().1))
    }

    /// Changes each parameter whose argument is not nil, and returns the values of all.
    pub fn configure(&self, call: &Call<'_>, parameters: &[Setting]) -> Result<MultiValue> {
        if call.arguments.len() > parameters.len() {
            return Err(call.bad_argument(parameters.len() + 1, "found too many arguments"));
        }
        let mut values = MultiValue::new();
        for (position, &setting) in (1..).zip(parameters) {
            let (kind, _) = setting.kind_and_default();
            if !call.value(position).is_nil() {
                self.0.raw_set(setting as u8, kind.parse(call, position)?)?;
            }
            values.push_back(match (kind, self.get(setting)?) {
                (Kind::Between(..), number) => Value::Number(number as f64),
                (Kind::Switch(_), value @ (OFF | ON)) => Value::Boolean(value == ON),
                (Kind::Switch(names), index) => names[index].into_lua(call.lua)?,
            });
        }
        Ok(values)
    }
}
