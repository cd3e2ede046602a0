//! `Operation`: what a command does to one key, as a pure function from the key's entry to a new entry and a
//! reply.

use std::ops::Range;

use crate::protocol::updates::parse_number;
use crate::redis::wire::float::Float;
use crate::redis::wire::reply::{NOT_AN_INTEGER, OK, OVERFLOW, Outcome, Reply};
use crate::store::{Entry, Value};

pub(crate) const NOT_A_FLOAT: Reply = Reply::error("ERR value is not a valid float");

/// What a command does to one key. All times are dates in milliseconds since 1970.
#[derive(Debug, Clone)]
pub(crate) enum Operation {
    Get,
    Exists,
    Type,
    Length,
    /// Reports the version of the entry, which may be a tombstone.
    Version,
    GetRange(i64, i64),
    GetBit(usize),
    /// Reports the expiry in this form.
    Expiry(TimeForm),
    Set(Set),
    Delete,
    GetDelete,
    DeleteIfEqual(Box<[u8]>),
    /// Returns the value, and gives it this expiry.
    GetExpiring(Expiry),
    Append(Box<[u8]>),
    SetRange(usize, Box<[u8]>),
    SetBit(usize, bool),
    Increment(i64),
    IncrementFloat(Float),
    Expire(Expiry, ExpireIf),
    Persist,
}

impl Operation {
    /// Returns about the most bytes that the operation copies or compares in a value of `length` bytes.
    pub fn cost(&self, length: usize) -> usize {
        let end = match self {
            Operation::Set(set) => set.value.len(),
            Operation::Append(tail) => length.saturating_add(tail.len()),
            Operation::SetRange(offset, part) => offset.saturating_add(part.len()),
            Operation::SetBit(offset, _) => offset / 8,
            Operation::GetExpiring(_)
            | Operation::Expire(..)
            | Operation::Persist
            | Operation::IncrementFloat(_) => 0,
            _ => return 0,
        };
        end.max(length)
    }

    /// Returns true if the operation never changes its key.
    pub fn only_reads(&self) -> bool {
        matches!(
            self,
            Operation::Get
                | Operation::Exists
                | Operation::Type
                | Operation::Length
                | Operation::Version
                | Operation::GetRange(..)
                | Operation::GetBit(_)
                | Operation::Expiry(_)
        )
    }

    /// Returns true if the operation counts as a hit or a miss.
    fn is_lookup(&self) -> bool {
        match self {
            Operation::Version => false,
            Operation::GetDelete | Operation::GetExpiring(_) => true,
            Operation::Set(set) => set.reply == SetReply::OldValue,
            _ => self.only_reads(),
        }
    }

    /// Returns true if the operation may give the value an expiry.
    pub fn sets_expiry(&self) -> bool {
        let (Operation::Set(Set { expiry, .. })
        | Operation::GetExpiring(expiry)
        | Operation::Expire(expiry, _)) = self
        else {
            return false;
        };
        matches!(expiry, Expiry::At(_) | Expiry::After(_))
    }

    /// Returns true if the operation gives an expiry to a value that has none.
    pub fn leaves_no_lasting_value(&self) -> bool {
        matches!(self, Operation::Expire(_, only) if !only.is_expiring && !only.is_later)
    }

    /// Returns true if the operation keeps the expiry of a value, but creates a lasting value in an empty key.
    pub fn inherits_expiry(&self) -> bool {
        match self {
            Operation::Set(set) => set.expiry == Expiry::Keep,
            Operation::Append(_)
            | Operation::SetRange(..)
            | Operation::SetBit(..)
            | Operation::Increment(_)
            | Operation::IncrementFloat(_) => true,
            _ => false,
        }
    }
}

/// `SET` and its relatives.
#[derive(Debug, Clone)]
pub(crate) struct Set {
    pub value: Value,
    pub condition: SetIf,
    pub expiry: Expiry,
    pub reply: SetReply,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SetIf {
    Always,
    Absent,
    Present,
    Equal(Box<[u8]>),
    NotEqual(Box<[u8]>),
}

/// The form of the reply to a [`Set`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SetReply {
    OkOrNil,
    OneOrZero,
    OldValue,
}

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

/// The options `NX`, `XX`, `GT` and `LT` of `EXPIRE`. All that are set must hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ExpireIf {
    pub is_lasting: bool,
    pub is_expiring: bool,
    pub is_later: bool,
    pub is_earlier: bool,
}

/// The ways in which commands express an expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeForm {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl TimeForm {
    /// Returns the milliseconds in one unit, and the date from which the units count.
    pub fn scale(self, now: i64) -> (i64, i64) {
        match self {
            TimeForm::Seconds => (1000, now),
            TimeForm::Millis => (1, now),
            TimeForm::UnixSeconds => (1000, 0),
            TimeForm::UnixMillis => (1, 0),
        }
    }
}

impl SetReply {
    /// Returns the reply to a write that was or was not made, in a key that had the value `old`.
    pub fn of(self, is_written: bool, old: Option<Value>) -> Reply {
        match self {
            SetReply::OkOrNil if is_written => OK,
            SetReply::OkOrNil => Reply::Nil,
            SetReply::OneOrZero => flag(is_written),
            SetReply::OldValue => Reply::value(old),
        }
    }
}

/// A key's entry while operations are applied to it.
#[derive(Debug, Clone)]
pub(crate) struct State {
    /// The value. Its own expiry is out of date, and `expiry` replaces it.
    pub value: Option<Value>,
    /// This is never `Keep`.
    pub expiry: Expiry,
    /// True if the entry must be written back.
    pub is_changed: bool,
    /// The total size of the values that the operations have computed.
    pub computed_bytes: usize,
    pub hits: u64,
    pub misses: u64,
    /// The version of the entry that was read, which may be a tombstone.
    version: i64,
    /// The instant at which all operations take effect.
    pub now: i64,
    max_value: usize,
}

impl State {
    pub fn new(entry: Option<Entry>, now: i64, max_value: usize) -> State {
        let entry = entry.unwrap_or_default();
        State {
            expiry: entry.expires_at().map_or(Expiry::Never, Expiry::At),
            version: entry.version,
            value: entry.value,
            is_changed: false,
            computed_bytes: 0,
            hits: 0,
            misses: 0,
            now,
            max_value,
        }
    }

    /// Returns the length of the value, or 0 if there is none.
    pub fn len(&self) -> usize {
        self.value.as_ref().map_or(0, |value| value.len())
    }

    /// Returns about the length of the value that an operation computes, or 0 if it computes none.
    pub fn length_after(&self, operation: &Operation) -> usize {
        let length = operation.cost(self.len());
        if length > self.max_value { 0 } else { length }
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

    /// Applies an operation and returns its reply. An operation that fails changes nothing.
    pub fn apply(&mut self, operation: &Operation) -> Reply {
        if operation.is_lookup() {
            self.hits += u64::from(self.value.is_some());
            self.misses += u64::from(self.value.is_none());
        }
        self.try_apply(operation).unwrap_or_else(|error| error)
    }

    fn try_apply(&mut self, operation: &Operation) -> Outcome {
        let old = self.value.clone();
        let (bytes, exists) = (old.as_deref().unwrap_or_default(), old.is_some());
        Ok(match *operation {
            Operation::Get => Reply::value(old),
            Operation::Exists => flag(exists),
            Operation::Type => Reply::status(if exists { "string" } else { "none" }),
            Operation::Length => Reply::Integer(bytes.len() as i64),
            Operation::Version => Reply::Integer(self.version),
            Operation::GetRange(first, last) => {
                let range = range_of(bytes.len(), first, last);
                old.map_or(Reply::string(""), |value| Reply::Stored(value, range))
            }
            Operation::GetBit(offset) => flag(bit_of(bytes, offset)),
            Operation::Expiry(form) => Reply::Integer(self.expiry_in(form)),
            Operation::Set(ref set) => set.reply.of(self.set(set)?, old),
            Operation::Delete => flag(self.delete()),
            Operation::GetDelete => {
                self.delete();
                Reply::value(old)
            }
            Operation::DeleteIfEqual(ref expected) => flag(*bytes == **expected && self.delete()),
            Operation::GetExpiring(expiry) => {
                self.set_expiry(expiry);
                Reply::value(old)
            }
            Operation::Append(ref tail) => self.overwrite(bytes, bytes.len(), tail)?,
            Operation::SetRange(_, ref part) if part.is_empty() => {
                Reply::Integer(bytes.len() as i64)
            }
            Operation::SetRange(offset, ref part) => self.overwrite(bytes, offset, part)?,
            Operation::SetBit(offset, is_set) => {
                let (byte, mask) = (bytes.get(offset / 8).unwrap_or(&0), 0x80 >> (offset % 8));
                let byte = if is_set { byte | mask } else { byte & !mask };
                self.overwrite(bytes, offset / 8, &[byte])?;
                flag(bit_of(bytes, offset))
            }
            Operation::Increment(amount) => {
                let number = parse_number(old.as_deref().unwrap_or(b"0"));
                let sum = number.ok_or(NOT_AN_INTEGER)?.checked_add(amount);
                let sum = sum.ok_or(OVERFLOW)?;
                self.replace(sum.to_string().as_bytes());
                Reply::Integer(sum)
            }
            Operation::IncrementFloat(amount) => {
                let number = Float::parse(old.as_deref().unwrap_or(b"0"));
                let sum = number.ok_or(NOT_A_FLOAT)?.plus(amount);
                let sum = sum.ok_or(Reply::error("ERR increment would produce NaN or Infinity"))?;
                self.replace(sum.as_bytes());
                Reply::Bytes(sum.into())
            }
            Operation::Expire(expiry, condition) => flag(self.expire(expiry, condition)),
            Operation::Persist => {
                let had_expiry = self.expiry != Expiry::Never;
                self.set_expiry(Expiry::Never);
                flag(had_expiry)
            }
        })
    }

    /// Writes the value if the condition is met, and returns whether it is.
    fn set(&mut self, set: &Set) -> Result<bool, Reply> {
        self.check_length(set.value.len())?;
        let old = self.value.as_deref();
        let is_met = match &set.condition {
            SetIf::Always => true,
            SetIf::Absent => old.is_none(),
            SetIf::Present => old.is_some(),
            SetIf::Equal(expected) => old == Some(expected),
            SetIf::NotEqual(unwanted) => old != Some(unwanted),
        };
        if is_met {
            self.replace(&set.value);
            self.set_expiry(set.expiry);
        }
        Ok(is_met)
    }

    /// Writes `part` into a copy of `old` at `offset`, fills any gap with zeros, and returns the new length.
    fn overwrite(&mut self, old: &[u8], offset: usize, part: &[u8]) -> Outcome {
        let end = offset.saturating_add(part.len());
        self.check_length(end)?;
        let mut bytes = vec![0; end.max(old.len())];
        bytes[..old.len()].copy_from_slice(old);
        bytes[offset..end].copy_from_slice(part);
        self.replace(&bytes);
        Ok(Reply::Integer(bytes.len() as i64))
    }

    fn check_length(&self, length: usize) -> Result<(), Reply> {
        if length > self.max_value {
            return Err(Reply::failure(format!(
                "string exceeds maximum allowed size ({} bytes, see --max-value)",
                self.max_value
            )));
        }
        Ok(())
    }

    fn replace(&mut self, bytes: &[u8]) {
        self.value = Some(Value::of(&[], bytes));
        self.computed_bytes += bytes.len();
        self.is_changed = true;
    }

    /// Deletes the value, and returns whether there was one.
    fn delete(&mut self) -> bool {
        let existed = self.value.take().is_some();
        self.expiry = Expiry::Never;
        self.is_changed |= existed;
        existed
    }

    fn expire(&mut self, expiry: Expiry, condition: ExpireIf) -> bool {
        let date = expiry.date(self.now);
        // For `GT` and `LT`, a value without an expiry expires later than any other.
        let is_met = match self.expiry.date(self.now) {
            _ if self.value.is_none() => false,
            None => !condition.is_expiring && !condition.is_later,
            old => {
                !condition.is_lasting
                    && (!condition.is_later || date > old)
                    && (!condition.is_earlier || date < old)
            }
        };
        if is_met {
            self.set_expiry(expiry);
        }
        is_met
    }

    /// Changes the expiry of the value, if there is a value. A date in the past deletes it.
    fn set_expiry(&mut self, expiry: Expiry) {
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

    /// Returns the expiry in the given form, -1 if there is none, and -2 if there is no value.
    fn expiry_in(&self, form: TimeForm) -> i64 {
        match (&self.value, self.expiry.date(self.now)) {
            (None, _) => -2,
            (Some(_), None) => -1,
            (Some(_), Some(date)) => {
                let (unit, origin) = form.scale(self.now);
                date.saturating_sub(origin).max(0).saturating_add(unit / 2) / unit
            }
        }
    }
}

pub(crate) fn flag(is_true: bool) -> Reply {
    Reply::Integer(is_true.into())
}

fn bit_of(bytes: &[u8], offset: usize) -> bool {
    let byte = bytes.get(offset / 8).unwrap_or(&0);
    byte & (0x80 >> (offset % 8)) != 0
}

/// Returns the range from `first` to `last` inclusive in a value. Negative positions count from the end.
fn range_of(length: usize, first: i64, last: i64) -> Range<usize> {
    if last < first && first < 0 {
        return 0..0;
    }
    let length = length as i64;
    let from_start = |position: i64| match position {
        0.. => position,
        _ => (position + length).max(0),
    };
    let (first, last) = (from_start(first), from_start(last).min(length - 1));
    if first > last {
        return 0..0;
    }
    first as usize..last as usize + 1
}
