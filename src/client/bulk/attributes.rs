//! The columns and JSON fields beside a key and its value. Each one either takes effect, or is reported as ignored.

use std::collections::{BTreeMap, BTreeSet};

use super::format::{Expiry, Pair, ReadOptions, from_hex};
use crate::base::plural::counted;
use crate::protocol::databases::Database;

/// The most ignored fields that a warning names, and the most characters that it shows of each name.
const MAX_NAMES: usize = 20;
const MAX_NAME: usize = 60;

/// A `ttl` of this many seconds, over 31 years, is more likely a date. Some tools export dates under that name.
const DATE_LIKE: i64 = 1_000_000_000;

/// The meaning of a field. Attributes take effect in this order, so that a key is decoded before it gets the prefix
/// of its database, and a date overrides a time to live.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Attribute {
    Encoding,
    Database,
    Ttl,
    ExpiresAt,
}

impl Attribute {
    /// Returns the attribute with this name. Case and punctuation do not matter, as in `Expires At`.
    pub fn named(name: &str) -> Option<Attribute> {
        let letters = name.bytes().filter(|byte| !b" _-".contains(byte));
        let letters = letters.map(|byte| byte.to_ascii_lowercase());
        let known = [
            ("encoding", Attribute::Encoding),
            ("db", Attribute::Database),
            ("ttl", Attribute::Ttl),
            ("expiresat", Attribute::ExpiresAt),
        ];
        let found = known
            .iter()
            .find(|(name, _)| letters.clone().eq(name.bytes()));
        found.map(|(_, attribute)| *attribute)
    }

    /// Changes `pair` as the content of the field says. An empty field changes nothing.
    fn apply(self, field: &[u8], pair: &mut Pair) -> Result<(), String> {
        let text = String::from_utf8_lossy(field.trim_ascii());
        if text.is_empty() {
            return Ok(());
        }
        // pandas writes whole numbers as `60.0` if their column has gaps.
        let number = text.strip_suffix(".0").unwrap_or(&text).parse::<i64>();
        match (self, number) {
            (Attribute::Encoding, _) if text.eq_ignore_ascii_case("hex") => {
                (pair.key, pair.value) = (from_hex(&pair.key)?, from_hex(&pair.value)?);
            }
            (Attribute::Database, Ok(0)) | (Attribute::Ttl, Ok(-1)) => (),
            (Attribute::Database, Ok(number)) => {
                let stored = Database::new(number).and_then(|database| database.stored(&pair.key));
                pair.key = stored.ok_or(self.rule())?.to_vec();
            }
            (Attribute::Ttl, Ok(seconds @ 1..DATE_LIKE)) => {
                pair.expiry = Some(Expiry::After(seconds * 1000));
            }
            (Attribute::ExpiresAt, Ok(date)) => pair.expiry = Some(Expiry::At(date)),
            _ => return Err(self.rule().into()),
        }
        Ok(())
    }

    /// Returns true if a field that cannot take effect probably means something else, such as the `db` "sales" or the
    /// `ttl` 0. Released versions load such files, so the field gets a warning instead of an error.
    fn may_ignore(self, field: &[u8]) -> bool {
        let field = field.trim_ascii();
        match self {
            Attribute::Encoding => {
                !field.eq_ignore_ascii_case(b"hex") && !field.eq_ignore_ascii_case(b"base64")
            }
            Attribute::Database => !field.iter().all(u8::is_ascii_digit),
            Attribute::Ttl => true,
            Attribute::ExpiresAt => false,
        }
    }

    fn rule(self) -> &'static str {
        match self {
            Attribute::Encoding => "encoding must be empty or \"hex\"",
            Attribute::Database => "db must be a number from 0 to 15",
            Attribute::Ttl => {
                "ttl must be a whole number of seconds from 1 to 999999999, or -1 for no expiry"
            }
            Attribute::ExpiresAt => "expires_at must be a whole number of milliseconds since 1970",
        }
    }
}

/// Finds the attributes among the other fields of a row, and remembers the names of the fields without an effect.
#[derive(Default)]
pub(super) struct OtherFields {
    /// True if the user has said which fields to store. No other field has an effect then, and a warning is only
    /// needed for the attributes.
    is_chosen: bool,
    ignored: BTreeSet<String>,
    has_more: bool,
    /// The number of rows in which each attribute was ignored because of its content.
    unusable: BTreeMap<Attribute, u64>,
}

impl OtherFields {
    pub fn new(options: &ReadOptions) -> OtherFields {
        OtherFields {
            is_chosen: options.rest_as_json || !options.columns.is_empty(),
            ..OtherFields::default()
        }
    }

    /// Takes the name and the place of each field, and returns the places of the attributes.
    pub fn attributes<'a, P>(
        &mut self,
        fields: impl Iterator<Item = (&'a str, P)>,
    ) -> BTreeMap<Attribute, P> {
        let mut found = BTreeMap::new();
        for (name, place) in fields {
            match Attribute::named(name) {
                Some(attribute) if !self.is_chosen && !found.contains_key(&attribute) => {
                    found.insert(attribute, place);
                }
                None if self.is_chosen => (),
                _ => self.ignore(name),
            }
        }
        found
    }

    /// Applies an attribute to `pair`, or counts it for the warning.
    pub fn apply(
        &mut self,
        attribute: Attribute,
        field: &[u8],
        pair: &mut Pair,
    ) -> Result<(), String> {
        match attribute.apply(field, pair) {
            Ok(()) => (),
            Err(_) if attribute.may_ignore(field) => {
                *self.unusable.entry(attribute).or_default() += 1
            }
            Err(why) => {
                return Err(format!(
                    "{why}; use --columns KEY,VALUE to ignore all other fields"
                ));
            }
        }
        Ok(())
    }

    fn ignore(&mut self, name: &str) {
        let name = String::from_iter(name.chars().take(MAX_NAME));
        if self.ignored.len() < MAX_NAMES {
            self.ignored.insert(name);
        } else if !self.ignored.contains(&name) {
            self.has_more = true;
        }
    }

    pub fn warning(&self) -> Option<String> {
        let mut parts = Vec::from_iter(self.warning_about_names());
        for (attribute, rows) in &self.unusable {
            parts.push(format!(
                "ignored a field in {}: {}",
                counted(*rows, "row"),
                attribute.rule()
            ));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    fn warning_about_names(&self) -> Option<String> {
        if self.ignored.is_empty() {
            return None;
        }
        let names = Vec::from_iter(self.ignored.iter().map(|name| format!("{name:?}"))).join(", ");
        let more = if self.has_more { " and more" } else { "" };
        let why = if self.is_chosen {
            "with --columns or --rest-as-json, no field sets an expiry, a database or an encoding"
        } else {
            "beside the key and the value, only expires_at, ttl, db and encoding have an effect"
        };
        Some(format!("ignored {names}{more}: {why}"))
    }
}
