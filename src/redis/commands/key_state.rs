//! `KeyState`: a key's value and expiry while commands read and change them.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use crate::node::redis_errors::Refusal;
use crate::protocol::collections::{
    Collection, Contents, Damaged, Kind, LargeString, MAX_ITEM, stored_string,
};
use crate::protocol::header::has_header;
use crate::protocol::large::{Content, Draft};
use crate::redis::engine::ValueLimits;
use crate::redis::wire::reply::{Outcome, Reply, WRONG_TYPE};
use crate::store::{Entry, Value};

/// The longest text of a number that an increment can compute.
const MAX_NUMBER: usize = 512;

/// The bytes of chunks that a round is taken to copy for a large value, besides those of its patch.
const PATH_BYTES: usize = 4096;

/// Changing a large value takes about as long as computing this many bytes for each byte of the patch.
const PATCH_FACTOR: usize = 16;

/// One in this many bytes of a stream's limit is kept for its pending entries, so that a full stream can be consumed.
const RESERVE_DIVISOR: usize = 16;

/// What a client is told about a value that exceeds this node's own limit.
const SEE_OPTION: &str = "see --max-value";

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
    /// The same for a string that a command has given as a whole. It stays flat, because it may never be changed.
    Given(Value),
    /// A string that is changed in place. It is copied only while an earlier state is kept for a rollback.
    Edited(Arc<Vec<u8>>),
    LargeString(Arc<LargeString>),
    /// A collection with at least one item.
    Collection(Collection<'static>),
    Unreadable(Value),
}

impl Form {
    fn of(value: Value) -> Form {
        match Contents::of(value) {
            Contents::String(string) => Form::Stored(string),
            Contents::LargeString(string) => Form::LargeString(Arc::new(string)),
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
    /// The limit for a string or an item, and the limit for a collection.
    pub max_value: usize,
    pub max_collection: usize,
    /// The content that was read, if its chunks are at another node.
    remote: Option<Arc<Content>>,
}

/// How often a [`Saved`] state is restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Undo {
    /// Restoring it is cheap, but the next change of a large collection copies the chunks on its path.
    Likely,
    /// A large collection goes on being changed in place. Restoring it repeats the changes since it was read.
    Rare,
}

/// An earlier state of a key.
pub(crate) struct Saved(KeyState, Undo);

impl Saved {
    pub fn restore(self) -> KeyState {
        let Saved(mut state, undo) = self;
        if undo == Undo::Rare
            && let Some(draft) = state.draft_mut()
        {
            draft.rebuild();
        }
        state
    }
}

impl KeyState {
    pub fn new(entry: Option<Entry>, now: i64, limits: ValueLimits) -> KeyState {
        let entry = entry.unwrap_or_default();
        let content = entry.value.as_ref().and_then(Value::large);
        KeyState {
            remote: content.filter(|content| !content.is_whole()).cloned(),
            expiry: entry.expires_at().map_or(Expiry::Never, Expiry::At),
            version: entry.version,
            max_collection: limits.max_collection,
            value: entry.value.map(Form::of),
            is_changed: false,
            computed_bytes: 0,
            hits: 0,
            misses: 0,
            now,
            max_value: limits.max_value,
        }
    }

    /// Returns true if using the value may have to wait for another node.
    pub fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// Returns true if a part of the value could not be fetched. No reply and no change counts then, and the key must
    /// be read again.
    pub fn is_lost(&self) -> bool {
        self.remote
            .as_ref()
            .is_some_and(|content| content.is_lost())
    }

    /// Returns the string, if there is a value. Fails for a value of another type. A large string is copied.
    pub fn string(&self) -> Result<Option<&[u8]>, Reply> {
        match &self.value {
            None => Ok(None),
            Some(Form::Stored(value) | Form::Given(value)) => Ok(Some(value)),
            Some(Form::Edited(bytes)) => Ok(Some(bytes)),
            Some(Form::LargeString(string)) => Ok(Some(string.whole()?)),
            Some(_) => Err(self.wrong_type()),
        }
    }

    /// Returns the length of the string, or 0 if there is no value. Fails for a value of another type.
    pub fn string_len(&self) -> Result<usize, Reply> {
        match &self.value {
            Some(Form::Collection(_) | Form::Unreadable(_)) => Err(self.wrong_type()),
            _ => Ok(self.len()),
        }
    }

    /// Returns as much of a range as lies within the string.
    pub fn part(&self, range: Range<usize>) -> Result<Cow<'_, [u8]>, Reply> {
        let length = self.string_len()?;
        let range = range.start.min(length)..range.end.min(length);
        Ok(match &self.value {
            Some(Form::LargeString(string)) => string.read(range)?.into(),
            _ => self.string()?.unwrap_or_default()[range].into(),
        })
    }

    /// Returns the bytes that are copied to read this many bytes of the string.
    pub fn copied_for(&self, length: usize) -> usize {
        if matches!(self.value, Some(Form::LargeString(_))) {
            length
        } else {
            0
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
            Some(Form::Stored(_) | Form::Given(_) | Form::Edited(_) | Form::LargeString(_)) => {
                "string"
            }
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
            Some(Form::Stored(value) | Form::Given(value) | Form::Unreadable(value)) => value.len(),
            Some(Form::LargeString(string)) => string.len(),
            Some(Form::Edited(bytes)) => bytes.len(),
            Some(Form::Collection(collection)) => collection.encoded_len(),
        }
    }

    /// Returns the bytes of the patch so far, or None unless the value is large.
    fn patch_len(&self) -> Option<usize> {
        match &self.value {
            Some(Form::LargeString(string)) => Some(string.patch_len()),
            Some(Form::Collection(collection)) => collection.patch_len(),
            _ => None,
        }
    }

    /// Returns about how many bytes a round holds and writes for the value. For a large one, that is only its changes.
    pub fn footprint(&self) -> usize {
        self.patch_len()
            .map_or_else(|| self.len(), |patch| PATH_BYTES + patch)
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
            Some(Form::Stored(value) | Form::Given(value)) => Reply::Stored(value.clone(), range),
            Some(Form::LargeString(string)) if range.len() == string.len() => {
                Reply::Stored(string.whole()?.clone(), range)
            }
            _ => Reply::Bytes(self.part(range)?.into_owned()),
        })
    }

    /// Takes the value out, in the form in which it is written to `key`. Blocks if it is remote.
    ///
    /// `prefers_large` gets the size of the value, and whether it is large now. A large value has at most `max_linked`
    /// bytes with its patch.
    pub fn take_value(
        &mut self,
        key: &[u8],
        prefers_large: impl FnOnce(usize, bool) -> bool,
        max_linked: usize,
    ) -> Option<Value> {
        let is_large = prefers_large(self.len(), self.patch_len().is_some());
        let flat = |string: &[u8]| Value::of(key, &stored_string(string));
        let string = |string: &[u8]| {
            if is_large {
                LargeString::build(string).to_large(key, max_linked)
            } else {
                flat(string)
            }
        };
        Some(match self.value.take()? {
            Form::Given(value) if has_header(&value) => flat(&value),
            Form::Given(value) => value,
            Form::Stored(value) => string(&value),
            Form::Edited(bytes) => string(&bytes),
            // A value keeps its form if it is damaged, or if its chunks cannot be fetched.
            Form::LargeString(string) => {
                if !is_large && let Ok(whole) = string.whole() {
                    flat(whole)
                } else {
                    string.to_large(key, max_linked)
                }
            }
            Form::Collection(collection) => collection.into_value(key, is_large, max_linked),
            Form::Unreadable(value) => value.copy_until(key, None),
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
        let may_fail_halfway = kind == Kind::Stream && growth == 0;
        if may_fail_halfway {
            collection.make_cheap_to_undo()?;
        }
        let (changes, patch_len, mut before) = (collection.changes(), collection.patch_len(), None);
        let mut max = self.max_collection;
        if kind == Kind::Stream && growth > 0 {
            max -= max / RESERVE_DIVISOR;
        }
        // A clone makes the change slower, so there is one only if the change may have to be undone.
        let most = growth + MAX_NUMBER;
        let is_near_limit = collection.widest_len() + most > max || most > self.max_value;
        if may_fail_halfway || (growth > 0 && is_near_limit) {
            collection.unpack()?;
            self.computed_bytes += collection.added_bytes();
            before = Some(collection.clone());
        }
        let outcome = change(collection);
        collection.check()?;
        if collection.changes() == changes {
            return outcome;
        }
        if let Some(before) = before {
            let (length, max_item) = (collection.encoded_len(), self.max_value.min(MAX_ITEM));
            if outcome.is_err() {
                *collection = before;
                return outcome;
            }
            if length > max && (growth > 0 || length > before.encoded_len()) {
                *collection = before;
                return Err(too_large(kind.name(), max, SEE_OPTION));
            }
            if collection.longest_added() > max_item {
                *collection = before;
                return Err(too_large("item", max_item, SEE_OPTION));
            }
        }
        self.computed_bytes +=
            PATCH_FACTOR * (collection.patch_len().unwrap_or(0) - patch_len.unwrap_or(0));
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
        self.string_len()?;
        self.check_length(end)?;
        self.is_changed = true;
        if let Some(Form::LargeString(string)) = &mut self.value {
            let before = string.patch_len();
            Arc::make_mut(string).overwrite(offset, part)?;
            self.computed_bytes += string.patch_len() - before;
            return Ok(());
        }
        let (reused, mut edited) = match self.value.take() {
            Some(Form::Edited(bytes)) => match Arc::try_unwrap(bytes) {
                Ok(bytes) => (bytes.len(), bytes),
                Err(shared) => (0, shared.to_vec()),
            },
            Some(Form::Stored(value) | Form::Given(value)) => (0, value.to_vec()),
            _ => (0, Vec::new()),
        };
        if end > edited.len() {
            edited.extend_from_slice(&vec![0; end - edited.len()]);
        }
        edited[offset..end].copy_from_slice(part);
        self.computed_bytes += edited.len() - reused;
        self.value = Some(Form::Edited(Arc::new(edited)));
        Ok(())
    }

    pub fn check_length(&self, length: usize) -> Result<(), Reply> {
        if length > self.max_value {
            return Err(too_large("string", self.max_value, SEE_OPTION));
        }
        Ok(())
    }

    /// Checks that the value is within the limit for its type.
    pub fn check_size(&self) -> Result<(), Reply> {
        match self.kind() {
            Some(kind) if self.len() > self.max_collection => {
                Err(too_large(kind.name(), self.max_collection, SEE_OPTION))
            }
            Some(_) => Ok(()),
            None => self.check_length(self.len()),
        }
    }

    pub fn replace(&mut self, bytes: &[u8]) {
        self.replace_by(Value::of(&[], bytes));
    }

    /// Works like [`replace`](KeyState::replace) without a copy. The value must have no expiry of its own.
    pub fn replace_by(&mut self, value: Value) {
        self.computed_bytes += value.len();
        self.value = Some(Form::Given(value));
        self.is_changed = true;
    }

    /// Saves the state, in such a way that the next changes need not copy the whole value.
    pub fn save(&mut self, undo: Undo) -> Saved {
        if let Some(Form::Collection(collection)) = &mut self.value {
            // The collection remembers any damage, and the change reports it.
            let _ = collection.make_cheap_to_undo();
        }
        let mut state = self.clone();
        if undo == Undo::Rare
            && let Some(draft) = state.draft_mut()
        {
            draft.release();
        }
        Saved(state, undo)
    }

    fn draft_mut(&mut self) -> Option<&mut Draft> {
        match &mut self.value {
            Some(Form::Collection(collection)) => collection.draft_mut(),
            _ => None,
        }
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

fn too_large(what: &str, max: usize, advice: &str) -> Reply {
    let reason = format!("{what} exceeds maximum allowed size ({max} bytes, {advice})");
    Reply::refused(Refusal::OverLimit, reason)
}
