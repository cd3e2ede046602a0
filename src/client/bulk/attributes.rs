//! The columns and JSON fields beside a key and its value. Each one either takes effect, or is reported as ignored.
//!
//! Other tools use the same names for other things, so a field takes effect only if its content leaves no doubt.
//! Otherwise its row is stored as if the field were missing.

use std::collections::{BTreeMap, BTreeSet};

use super::format::{Expiry, ExpiryUnit, Pair, ReadOptions, from_hex};
use crate::base::plural::counted;
use crate::protocol::databases::Database;
use crate::protocol::types::unix_millis;

/// The most ignored fields that a warning names, and the most characters that it shows of each name.
const MAX_NAMES: usize = 20;
const MAX_NAME: usize = 60;

const IGNORE_ALL: &str = "use --columns KEY,VALUE to ignore all other fields";

/// A `ttl` of this many seconds, over 31 years, is more likely a date. Some tools export dates under that name.
const DATE_LIKE: i64 = 1_000_000_000;

/// The years 2001 and 2286 in milliseconds since 1970. A date outside them probably has another unit.
const EARLIEST: i64 = DATE_LIKE * 1000;
const LATEST: i64 = EARLIEST * 10;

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

    fn name(self) -> &'static str {
        match self {
            Attribute::Encoding => "encoding",
            Attribute::Database => "db",
            Attribute::Ttl => "ttl",
            Attribute::ExpiresAt => "expires_at",
        }
    }

    fn rule(self) -> &'static str {
        match self {
            Attribute::Encoding => {
                "must be empty or \"hex\", and every row with \"hex\" needs a hexadecimal key and value"
            }
            Attribute::Database => "must be a number from 0 to 15 in every row",
            Attribute::Ttl => {
                "must be a whole number of seconds from 1 to 999999999, or -1 for no expiry"
            }
            Attribute::ExpiresAt => {
                "must be a future time in milliseconds since 1970 (for seconds, or to skip expired rows, give \
                 --expiry-unit)"
            }
        }
    }
}

/// Whether a field is where `storedump` writes it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// A column under the exact header of a CSV dump, or the JSON field `expires_at`.
    Dump,
    Foreign,
}

/// What a field has done to its pair.
enum Effect {
    /// The field asks for no change.
    Nothing,
    Applied,
    /// The pair is unchanged, because the meaning of the field is in doubt.
    Doubtful,
    /// The pair is unchanged, and the field shows that its whole column means something else. If the `db` 16 or
    /// the "hexadecimal" key 100 occurs, then the `db` 15 or the key 99 fits only by chance.
    Refuting,
}

/// The attributes that must not take effect in any row of a file.
#[derive(Default, Clone)]
pub(crate) struct Refuted(BTreeSet<Attribute>);

/// Finds the attributes among the other fields of a row, and remembers the names of the fields without an effect.
#[derive(Default)]
pub(super) struct OtherFields {
    /// True if the user has said which fields to store. No other field has an effect then, and a warning is only
    /// needed for the attributes.
    is_chosen: bool,
    expiry_unit: Option<ExpiryUnit>,
    deletes_expired: bool,
    ignored: BTreeSet<String>,
    has_more: bool,
    /// The number of rows in which each attribute was ignored because of its content.
    unusable: BTreeMap<Attribute, u64>,
    /// The number of rows in which each attribute took effect, apart from the fields of a dump.
    applied: BTreeMap<Attribute, u64>,
    /// The attributes that the rows so far have refuted. They take effect until they are dismissed.
    pub refuted: Refuted,
    dismissed: Refuted,
}

impl OtherFields {
    pub fn new(options: &ReadOptions) -> OtherFields {
        OtherFields {
            is_chosen: options.rest_as_json || !options.columns.is_empty(),
            expiry_unit: options.expiry_unit,
            deletes_expired: options.deletes_expired,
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

    /// Stops applying these attributes, and counts them as ignored in the rows so far.
    pub fn dismiss(&mut self, refuted: Refuted) {
        for attribute in refuted.0 {
            self.dismissed.0.insert(attribute);
            if let Some(rows) = self.applied.remove(&attribute) {
                *self.unusable.entry(attribute).or_default() += rows;
            }
        }
    }

    /// Applies an attribute to `pair` unless its meaning is in doubt, and counts it for the warning. Returns an
    /// error if a row of a dump cannot be decoded.
    pub fn apply(
        &mut self,
        attribute: Attribute,
        layout: Layout,
        field: &[u8],
        pair: &mut Pair,
    ) -> Result<(), String> {
        let text = String::from_utf8_lossy(field.trim_ascii());
        match (self.change(attribute, layout, &text, pair), layout) {
            (Effect::Nothing, _) | (Effect::Applied, Layout::Dump) => (),
            (Effect::Applied, Layout::Foreign) => *self.applied.entry(attribute).or_default() += 1,
            (_, Layout::Dump) if attribute == Attribute::Encoding => {
                return Err(format!("encoding {}; {IGNORE_ALL}", attribute.rule()));
            }
            (Effect::Doubtful, _) => *self.unusable.entry(attribute).or_default() += 1,
            (Effect::Refuting, _) => {
                self.refuted.0.insert(attribute);
                *self.unusable.entry(attribute).or_default() += 1;
            }
        }
        Ok(())
    }

    fn change(&self, attribute: Attribute, layout: Layout, text: &str, pair: &mut Pair) -> Effect {
        // pandas writes whole numbers as `60.0` if their column has gaps.
        let number = text.trim_suffix(".0").parse::<i64>();
        match (attribute, number) {
            _ if text.is_empty() => return Effect::Nothing,
            (Attribute::Database, Ok(0)) | (Attribute::Ttl, Ok(-1)) => return Effect::Nothing,
            _ if self.dismissed.0.contains(&attribute) => return Effect::Doubtful,
            (Attribute::Encoding, _) if text.eq_ignore_ascii_case("hex") => {
                let (Ok(key), Ok(value)) = (from_hex(&pair.key), from_hex(&pair.value)) else {
                    return Effect::Refuting;
                };
                (pair.key, pair.value) = (key, value);
            }
            (Attribute::Database, Ok(number @ 1..)) => {
                let Some(key) =
                    Database::new(number).and_then(|database| database.stored(&pair.key))
                else {
                    return Effect::Refuting;
                };
                pair.key = key.to_vec();
            }
            (Attribute::Ttl, Ok(seconds @ 1..DATE_LIKE)) => {
                pair.expiry = Some(Expiry::After(seconds * 1000));
            }
            (Attribute::ExpiresAt, Ok(..=0)) if self.expiry_unit.is_some() => {
                return Effect::Nothing;
            }
            (Attribute::ExpiresAt, Ok(number)) => {
                let Some(date) = self.date(number, layout, unix_millis()) else {
                    return Effect::Doubtful;
                };
                pair.expiry = Some(Expiry::At(date));
            }
            _ => return Effect::Doubtful,
        }
        Effect::Applied
    }

    /// Returns the date that a number in `expires_at` stands for, or `None` if that is in doubt. A date in the past
    /// drops its row, so it needs the layout of a dump or an option to vouch for it.
    fn date(&self, number: i64, layout: Layout, now: i64) -> Option<i64> {
        let (date, credible) = match (self.expiry_unit, layout) {
            (Some(ExpiryUnit::Seconds), _) => (number.saturating_mul(1000), 1..=LATEST),
            (Some(ExpiryUnit::Milliseconds), _) => (number, 1..=i64::MAX),
            (None, Layout::Dump) => (number, EARLIEST.min(now)..=i64::MAX),
            (None, Layout::Foreign) if self.deletes_expired => (number, EARLIEST..=LATEST),
            (None, Layout::Foreign) => (number, now..=LATEST),
        };
        credible.contains(&date).then_some(date)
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
            let rule = match (attribute, self.expiry_unit) {
                (Attribute::ExpiresAt, Some(_)) => {
                    "must be a whole number in the unit of --expiry-unit"
                }
                _ => attribute.rule(),
            };
            let (name, rows) = (attribute.name(), counted(*rows, "row"));
            parts.push(format!("ignored {name} in {rows}: the field {rule}"));
        }
        for (attribute, rows) in &self.applied {
            let (name, rows) = (attribute.name(), counted(*rows, "row"));
            parts.push(format!("applied {name} to {rows}"));
        }
        if !self.unusable.is_empty() || !self.applied.is_empty() {
            parts.push(IGNORE_ALL.into());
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
