//! `KeyState`: a key's value and expiry while commands read and change them.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use crate::node::redis_errors::Refusal;
use crate::protocol::collections::{Collection, Contents, Damaged, Kind, stored_string};
use crate::redis::wire::reply::{Outcome, Reply, WRONG_TYPE};
use crate::store::{Entry, Value};

/// The longest text of a number that an increment can compute.
const MAX_NUMBER: usize = 512;

/// The expiry that a write leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    Keep,
    Never,
    At(i64),
    /// This many milliseconds after the write takes effect, however long it takes to get there.
    After(i64),
}

impl Expiry {
    /// Returns the date that this expiry sets if it takes effect at `now`.
    pub fn date(self, now: i64) -> Option<i64> {
        match self {
            Expiry::Keep | Expiry::Never => None,
            Expiry::At(date) => Some(date),
            Expiry::After(millis) => Some(now.saturating_add(millis)),
        }
    }
}

#[derive(Debug, Clone)]
enum Form {
    /// A string in a form that replies can share.
    Stored(Value),
    /// A string that is changed in place. It is copied only while an earlier state is kept for a rollback.
    Edited(Arc<Vec<u8>>),
    /// A collection with at least one item.
    Collection(Collection<'static>),
    Unreadable(Value),
}

impl Form {
    fn of(value: Value) -> Form {
        match Contents::of(value) {
            Contents::String(string) => Form::Stored(string),
            Contents::Collection(collection) => Form::Collection(collection),
            Contents::Unreadable(value) => Form::Unreadable(value),
        }
    }
}

/// A key's entry while operations are applied to it.
#[derive(Debug, Clone)]
pub(crate) struct KeyState {
    /// The value. Its own expiry is out of date, and `expiry` replaces it.
    value: Option<Form>,
    /// This is never `Keep`.
    pub expiry: Expiry,
    /// True if the entry must be written back.
    pub is_changed: bool,
    /// The bytes that the last operation has copied or added, and its lookups.
    pub computed_bytes: usize,
    pub hits: u64,
    pub misses: u64,
    /// The version of the entry that was read, which may be a tombstone.
    pub version: i64,
    /// The instant at which all operations take effect.
    pub now: i64,
    pub max_value: usize,
}

impl KeyState {
    pub fn new(entry: Option<Entry>, now: i64, max_value: usize) -> KeyState {
        let entry = entry.unwrap_or_default();
        KeyState {
            expiry: entry.expires_at().map_or(Expiry::Never, Expiry::At),
            version: entry.version,
            value: entry.value.map(Form::of),
            is_changed: false,
            computed_bytes: 0,
            hits: 0,
            misses: 0,
            now,
            max_value,
        }
    }

    /// Returns the string, if there is a value. Fails for a value of another type.
    pub fn string(&self) -> Result<Option<&[u8]>, Reply> {
        match &self.value {
            None => Ok(None),
            Some(Form::Stored(value)) => Ok(Some(value)),
            Some(Form::Edited(bytes)) => Ok(Some(bytes)),
            Some(_) => Err(self.wrong_type()),
        }
    }

    /// Returns the kind of the value, if it is a collection.
    pub fn kind(&self) -> Option<Kind> {
        match &self.value {
            Some(Form::Collection(collection)) => Some(collection.kind()),
            _ => None,
        }
    }

    pub fn type_name(&self) -> &'static str {
        match &self.value {
            None => "none",
            Some(Form::Stored(_) | Form::Edited(_)) => "string",
            Some(Form::Collection(collection)) => collection.kind().name(),
            Some(Form::Unreadable(_)) => "unknown",
        }
    }

    fn wrong_type(&self) -> Reply {
        match self.value {
            Some(Form::Unreadable(_)) => Damaged.into(),
            _ => WRONG_TYPE,
        }
    }

    pub fn exists(&self) -> bool {
        self.value.is_some()
    }

    /// Returns the length of the value, or 0 if there is none.
    pub fn len(&self) -> usize {
        match &self.value {
            None => 0,
            Some(Form::Stored(value) | Form::Unreadable(value)) => value.len(),
            Some(Form::Edited(bytes)) => bytes.len(),
            Some(Form::Collection(collection)) => collection.encoded_len(),
        }
    }

    pub fn has_expired(&self) -> bool {
        self.expiry
            .date(self.now)
            .is_some_and(|date| date <= self.now)
    }

    /// Returns true if this is still the entry with that version.
    pub fn has_version(&self, version: i64) -> bool {
        self.version == version && !self.is_changed
    }

    /// Counts a hit or a miss.
    pub fn count_lookup(&mut self) {
        self.hits += u64::from(self.exists());
        self.misses += u64::from(!self.exists());
    }

    /// Returns the string as a reply, and counts the lookup.
    pub fn get(&mut self) -> Outcome {
        self.count_lookup();
        if let Some(Form::Edited(bytes)) = &self.value {
            self.computed_bytes += bytes.len();
            self.value = Some(Form::Stored(Value::of(&[], bytes)));
        }
        if self.exists() {
            self.slice(0..self.len())
        } else {
            Ok(Reply::Nil)
        }
    }

    /// Returns a part of the string as a reply.
    pub fn slice(&self, range: Range<usize>) -> Outcome {
        Ok(match &self.value {
            Some(Form::Stored(value)) => Reply::Stored(value.clone(), range),
            _ => Reply::Bytes(self.string()?.unwrap_or_default()[range].to_vec()),
        })
    }

    /// Takes the value out, in the form in which it is written to `key`.
    pub fn take_value(&mut self, key: &[u8]) -> Option<Value> {
        Some(match self.value.take()? {
            Form::Stored(value) => Value::of(key, &stored_string(&value)),
            Form::Edited(bytes) => Value::of(key, &stored_string(&bytes)),
            Form::Collection(collection) => Value::of(key, &collection.encode()),
            Form::Unreadable(value) => Value::of(key, &value),
        })
    }

    /// Returns the collection, which the caller must [check](Collection::check) after reading it. A key without a value
    /// has an empty collection of every kind.
    pub fn collection(&self, kind: Kind) -> Result<Cow<'_, Collection<'static>>, Reply> {
        match &self.value {
            None => Ok(Cow::Owned(Collection::empty(kind))),
            Some(Form::Collection(collection)) if collection.kind() == kind => {
                Ok(Cow::Borrowed(collection))
            }
            Some(_) => Err(self.wrong_type()),
        }
    }

    /// Reads the collection.
    pub fn query(&self, kind: Kind, read: impl FnOnce(&Collection<'_>) -> Outcome) -> Outcome {
        let collection = self.collection(kind)?;
        let outcome = read(&collection);
        collection.check()?;
        outcome
    }

    /// Changes the collection, unless it would become too large. `change` may add `growth` bytes, and one number.
    pub fn edit(
        &mut self,
        kind: Kind,
        growth: usize,
        change: impl FnOnce(&mut Collection<'_>) -> Outcome,
    ) -> Outcome {
        let mut new = Collection::empty(kind);
        let collection = match &mut self.value {
            None => &mut new,
            Some(Form::Collection(collection)) if collection.kind() == kind => collection,
            Some(_) => return Err(self.wrong_type()),
        };
        let (changes, mut before) = (collection.changes(), None);
        // A clone makes the change slower, so there is one only near the limit.
        if growth > 0 && collection.widest_len() + growth + MAX_NUMBER > self.max_value {
            collection.unpack()?;
            self.computed_bytes += collection.added_bytes();
            before = Some(collection.clone());
        }
        let outcome = change(collection);
        collection.check()?;
        if collection.changes() == changes {
            return outcome;
        }
        if let Some(before) = before
            && collection.encoded_len() > self.max_value
        {
            *collection = before;
            return Err(self.too_large(kind.name()));
        }
        if collection.is_empty() {
            self.delete();
            return outcome;
        }
        collection.compact();
        self.value.get_or_insert(Form::Collection(new));
        self.is_changed = true;
        outcome
    }

    /// Writes `part` into the string at `offset`, and fills any gap with zeros.
    pub fn overwrite(&mut self, offset: usize, part: &[u8]) -> Result<(), Reply> {
        let end = offset.saturating_add(part.len());
        self.string()?;
        self.check_length(end)?;
        let (reused, mut edited) = match self.value.take() {
            Some(Form::Edited(bytes)) => match Arc::try_unwrap(bytes) {
                Ok(bytes) => (bytes.len(), bytes),
                Err(shared) => (0, shared.to_vec()),
            },
            Some(Form::Stored(value)) => (0, value.to_vec()),
            _ => (0, Vec::new()),
        };
        if end > edited.len() {
            edited.extend_from_slice(&vec![0; end - edited.len()]);
        }
        edited[offset..end].copy_from_slice(part);
        self.computed_bytes += edited.len() - reused;
        self.value = Some(Form::Edited(Arc::new(edited)));
        self.is_changed = true;
        Ok(())
    }

    pub fn check_length(&self, length: usize) -> Result<(), Reply> {
        if length > self.max_value {
            return Err(self.too_large("string"));
        }
        Ok(())
    }

    fn too_large(&self, type_name: &str) -> Reply {
        Reply::refused(
            Refusal::OverLimit,
            format!(
                "{type_name} exceeds maximum allowed size ({} bytes, see --max-value)",
                self.max_value
            ),
        )
    }

    pub fn replace(&mut self, bytes: &[u8]) {
        self.value = Some(Form::Stored(Value::of(&[], bytes)));
        self.computed_bytes += bytes.len();
        self.is_changed = true;
    }

    /// Takes over the value and the expiry of another key.
    pub fn assign(&mut self, other: &KeyState) {
        if other.exists() {
            (self.value, self.expiry) = (other.value.clone(), other.expiry);
            self.is_changed = true;
        } else {
            self.delete();
        }
    }

    /// Deletes the value, and returns whether there was one.
    pub fn delete(&mut self) -> bool {
        let existed = self.value.take().is_some();
        self.expiry = Expiry::Never;
        self.is_changed |= existed;
        existed
    }

    /// Changes the expiry of the value, if there is a value. A date in the past deletes it.
    pub fn set_expiry(&mut self, expiry: Expiry) {
        if expiry == Expiry::Keep || self.value.is_none() {
            return;
        }
        if expiry.date(self.now).is_some_and(|date| date <= self.now) {
            self.delete();
            return;
        }
        self.is_changed |= expiry != Expiry::Never || self.expiry != Expiry::Never;
        self.expiry = expiry;
    }
}
