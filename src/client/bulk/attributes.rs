//! The columns and JSON fields beside a key and its value. Each one either takes effect, or is reported as ignored.
//!
//! Other tools use the same names for other things, so a row is refused if the content of such a field leaves a doubt.

use std::collections::{BTreeMap, BTreeSet};

use super::format::{Expiry, ExpiryUnit, Pair, ReadOptions, from_hex};
use crate::protocol::databases::Database;
use crate::protocol::types::unix_millis;

/// The most ignored fields that a warning names, and the most characters that it shows of a name or a field.
const MAX_NAMES: usize = 20;
const MAX_SHOWN: usize = 60;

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

/// Each attribute in that order, with its name and with what its field must hold.
const ATTRIBUTES: [(Attribute, &str, &str); 4] = [
    (
        Attribute::Encoding,
        "encoding",
        "\"hex\", beside a hexadecimal key and value",
    ),
    (Attribute::Database, "db", "a number from 0 to 15"),
    (
        Attribute::Ttl,
        "ttl",
        "the seconds from 1 to 999999999, or -1",
    ),
    (
        Attribute::ExpiresAt,
        "expires_at",
        "a future time, in milliseconds since 1970 or with its time zone as in 2030-01-31T12:00:00Z (for seconds, or \
         to skip expired rows, give --expiry-unit)",
    ),
];

/// Whether a field is where `storedump` writes it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// A column under the exact header of a CSV dump, or the JSON field `expires_at`.
    Dump,
    Foreign,
}

impl Layout {
    pub fn of(is_dump: bool) -> Layout {
        if is_dump {
            Layout::Dump
        } else {
            Layout::Foreign
        }
    }
}

/// Finds the attributes among the other fields of a row, and remembers what the user should hear about.
pub(super) struct OtherFields {
    options: ReadOptions,
    ignored: BTreeSet<String>,
    /// The names of the attributes that have taken effect, apart from the fields of a dump.
    applied: BTreeSet<&'static str>,
}

impl OtherFields {
    pub fn new(options: &ReadOptions) -> OtherFields {
        OtherFields {
            options: options.clone(),
            ignored: BTreeSet::new(),
            applied: BTreeSet::new(),
        }
    }

    /// Takes the name and the place of each field, and returns the places of the attributes. Case and punctuation do
    /// not matter, as in `Expires At`. There are no attributes if the user has said which fields to store.
    pub fn attributes<'a, P>(
        &mut self,
        fields: impl Iterator<Item = (&'a str, P)>,
    ) -> BTreeMap<Attribute, P> {
        let is_chosen = self.options.rest_as_json || !self.options.columns.is_empty();
        let letters = |name: &'a str| {
            name.bytes()
                .filter(|byte| !b" _-".contains(byte))
                .map(|it| it.to_ascii_lowercase())
        };
        let mut found = BTreeMap::new();
        for (name, place) in fields {
            match ATTRIBUTES
                .iter()
                .find(|(_, known, _)| letters(known).eq(letters(name)))
            {
                Some((it, ..)) if !is_chosen && !found.contains_key(it) => {
                    _ = found.insert(*it, place)
                }
                None if is_chosen => (),
                _ if self.ignored.len() < MAX_NAMES => {
                    _ = self.ignored.insert(format!("{:?}", shown(name)))
                }
                _ => (),
            }
        }
        found
    }

    /// Applies an attribute to `pair`. Returns an error if its field holds anything unexpected.
    pub fn apply(
        &mut self,
        attribute: Attribute,
        layout: Layout,
        field: &[u8],
        pair: &mut Pair,
    ) -> Result<(), String> {
        let text = String::from_utf8_lossy(field.trim_ascii());
        // pandas writes whole numbers as `60.0` if their column has gaps.
        let number = text.trim_suffix(".0").parse::<i64>().ok();
        let (_, name, rule) = ATTRIBUTES[attribute as usize];
        let bad = || {
            format!(
                "{name} is {:?}, but must be empty or {rule}; {IGNORE_ALL}",
                shown(&text)
            )
        };
        match (attribute, number) {
            _ if text.is_empty() || text.eq_ignore_ascii_case("null") => return Ok(()),
            (Attribute::Database, Some(0)) | (Attribute::Ttl, Some(-1)) => return Ok(()),
            (Attribute::ExpiresAt, Some(..=0)) if self.options.expiry_unit.is_some() => {
                return Ok(());
            }
            (Attribute::Encoding, _) if text.eq_ignore_ascii_case("hex") => {
                pair.key = from_hex(&pair.key).map_err(|_| bad())?;
                pair.value = from_hex(&pair.value).map_err(|_| bad())?;
            }
            (Attribute::Database, Some(number)) => {
                let key = Database::new(number).and_then(|database| database.stored(&pair.key));
                pair.key = key.ok_or_else(bad)?.to_vec();
            }
            (Attribute::Ttl, Some(seconds @ 1..DATE_LIKE)) => {
                pair.expiry = Some(Expiry::After(seconds * 1000))
            }
            (Attribute::ExpiresAt, _) => {
                pair.expiry = Some(Expiry::At(
                    self.date(number, &text, layout).ok_or_else(bad)?,
                ))
            }
            _ => return Err(bad()),
        }
        if layout == Layout::Foreign {
            self.applied.insert(name);
        }
        Ok(())
    }

    /// Returns the date in an `expires_at`, or `None` if it is in doubt. A date in the past drops its row, so it needs
    /// the layout of a dump or an option to vouch for it.
    fn date(&self, number: Option<i64>, text: &str, layout: Layout) -> Option<i64> {
        let unit = self.options.expiry_unit;
        let date = match number {
            Some(seconds) if unit == Some(ExpiryUnit::Seconds) => seconds.saturating_mul(1000),
            Some(millis) => millis,
            None => text.parse::<jiff::Timestamp>().ok()?.as_millisecond(),
        };
        let credible = match (unit, layout) {
            (Some(ExpiryUnit::Seconds), _) => 1..=LATEST,
            (Some(ExpiryUnit::Milliseconds), _) => 1..=i64::MAX,
            (None, Layout::Dump) => EARLIEST.min(unix_millis())..=i64::MAX,
            (None, Layout::Foreign) if self.options.deletes_expired => EARLIEST..=LATEST,
            (None, Layout::Foreign) => unix_millis()..=LATEST,
        };
        credible.contains(&date).then_some(date)
    }

    /// Returns the warnings about the fields of the rows so far.
    pub fn warnings(&self) -> Vec<String> {
        let ignored = Vec::from_iter(self.ignored.iter().cloned()).join(", ");
        let applied = Vec::from_iter(self.applied.iter().copied()).join(", ");
        let mut warnings = Vec::new();
        if !ignored.is_empty() {
            warnings.push(format!(
                "ignored {ignored}: only expires_at, ttl, db and encoding have an effect, and none of them with \
                 --columns or --rest-as-json"
            ));
        }
        if !applied.is_empty() {
            warnings.push(format!("applied {applied}: {IGNORE_ALL}"));
        }
        warnings
    }
}

fn shown(text: &str) -> String {
    text.chars().take(MAX_SHOWN).collect()
}
