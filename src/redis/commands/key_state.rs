//! `KeyState`: a key's value and expiry while commands read and change them.

use std::ops::Range;
use std::sync::Arc;

use crate::redis::wire::reply::Reply;
use crate::store::{Entry, Value};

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
enum Content {
    /// Replies can share this form.
    Stored(Value),
    /// This form is changed in place. It is copied only while an earlier state is kept for a rollback.
    Edited(Arc<Vec<u8>>),
}

/// A key's entry while operations are applied to it.
#[derive(Debug, Clone)]
pub(crate) struct KeyState {
    /// The value. Its own expiry is out of date, and `expiry` replaces it.
    value: Option<Content>,
    /// This is never `Keep`.
    pub expiry: Expiry,
    /// True if the entry must be written back.
    pub is_changed: bool,
    /// True if an operation has run that could have changed the entry.
    pub has_writer: bool,
    /// The bytes that the operations have copied or added.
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
            value: entry.value.map(Content::Stored),
            is_changed: false,
            has_writer: false,
            computed_bytes: 0,
            hits: 0,
            misses: 0,
            now,
            max_value,
        }
    }

    pub fn bytes(&self) -> Option<&[u8]> {
        Some(match self.value.as_ref()? {
            Content::Stored(value) => value,
            Content::Edited(bytes) => bytes,
        })
    }

    pub fn exists(&self) -> bool {
        self.value.is_some()
    }

    /// Returns the length of the value, or 0 if there is none.
    pub fn len(&self) -> usize {
        self.bytes().map_or(0, <[u8]>::len)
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

    /// Returns the value as a reply, and counts the lookup.
    pub fn get(&mut self) -> Reply {
        self.count_lookup();
        if let Some(Content::Edited(bytes)) = &self.value {
            self.computed_bytes += bytes.len();
            self.value = Some(Content::Stored(Value::of(&[], bytes)));
        }
        if self.exists() {
            self.slice(0..self.len())
        } else {
            Reply::Nil
        }
    }

    /// Returns a part of the value as a reply.
    pub fn slice(&self, range: Range<usize>) -> Reply {
        match &self.value {
            Some(Content::Stored(value)) => Reply::Stored(value.clone(), range),
            Some(Content::Edited(bytes)) => Reply::Bytes(bytes[range].to_vec()),
            None => Reply::string(""),
        }
    }

    /// Takes the value out, in the form in which it is written to `key`.
    pub fn take_value(&mut self, key: &[u8]) -> Option<Value> {
        let value = self.bytes().map(|bytes| Value::of(key, bytes));
        self.value = None;
        value
    }

    /// Writes `part` into the value at `offset`, and fills any gap with zeros.
    pub fn overwrite(&mut self, offset: usize, part: &[u8]) -> Result<(), Reply> {
        let end = offset.saturating_add(part.len());
        self.check_length(end)?;
        let (reused, mut edited) = match self.value.take() {
            Some(Content::Edited(bytes)) => match Arc::try_unwrap(bytes) {
                Ok(bytes) => (bytes.len(), bytes),
                Err(shared) => (0, shared.to_vec()),
            },
            Some(Content::Stored(value)) => (0, value.to_vec()),
            None => (0, Vec::new()),
        };
        if end > edited.len() {
            edited.extend_from_slice(&vec![0; end - edited.len()]);
        }
        edited[offset..end].copy_from_slice(part);
        self.computed_bytes += edited.len() - reused;
        self.value = Some(Content::Edited(Arc::new(edited)));
        self.is_changed = true;
        Ok(())
    }

    pub fn check_length(&self, length: usize) -> Result<(), Reply> {
        if length > self.max_value {
            return Err(Reply::failure(format!(
                "string exceeds maximum allowed size ({} bytes, see --max-value)",
                self.max_value
            )));
        }
        Ok(())
    }

    pub fn replace(&mut self, bytes: &[u8]) {
        self.value = Some(Content::Stored(Value::of(&[], bytes)));
        self.computed_bytes += bytes.len();
        self.is_changed = true;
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
