//! Turns the arguments of the commands on keys into operations. The number of arguments has been checked.

use super::operation::{ExpireIf, Expiry, NOT_A_FLOAT, Operation, Set, SetIf, SetReply, TimeForm};
use crate::protocol::databases::Database;
use crate::protocol::limits::{MAX_KEY, MAX_VALUE};
use crate::protocol::placement::KeyBytes;
use crate::protocol::updates::parse_number;
use crate::redis::wire::float::Float;
use crate::redis::wire::reply::{NOT_AN_INTEGER, OK, Reply, SYNTAX_ERROR, quoted};
use crate::store::Value;

/// A command on one key.
pub(crate) struct Call<'a> {
    /// The command's name in lower case.
    pub name: &'static str,
    pub key: &'a [u8],
    /// The arguments after the key.
    pub rest: &'a [&'a [u8]],
    /// The present date, with which a time to live must not overflow.
    pub now: i64,
}

/// An operation, or the error reply for invalid arguments.
pub(crate) type Parsed = Result<Operation, Reply>;

/// A command that does the same to each of several keys, one key at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EachKey {
    Get,
    Set,
    Delete,
    Exists,
}

impl EachKey {
    /// Returns the number of arguments for each key.
    pub fn step(self) -> usize {
        if self == EachKey::Set { 2 } else { 1 }
    }

    /// Returns the operation for a stored key and the arguments after it.
    pub fn operation(self, key: &[u8], rest: &[&[u8]]) -> Operation {
        match self {
            EachKey::Get => Operation::Get,
            EachKey::Set => Operation::Set(plain_set(key, rest[0])),
            EachKey::Delete => Operation::Delete,
            EachKey::Exists => Operation::Exists,
        }
    }

    /// Combines the replies for the keys into the command's reply.
    pub fn combine(self, replies: Vec<Reply>) -> Reply {
        if let Some(error) = self.failure(&replies) {
            return error;
        }
        match self {
            EachKey::Get => Reply::Array(replies),
            EachKey::Set => OK,
            EachKey::Delete | EachKey::Exists => {
                let found = replies.iter().filter(|reply| **reply == Reply::Integer(1));
                Reply::Integer(found.count() as i64)
            }
        }
    }

    /// Returns the command's error if it has failed for any key.
    fn failure(self, replies: &[Reply]) -> Option<Reply> {
        let mut errors = Vec::new();
        for reply in replies {
            if let Reply::Error(text) = reply {
                errors.push(text);
            }
        }
        let first = errors.first()?;
        let is_write = matches!(self, EachKey::Set | EachKey::Delete);
        if !is_write || errors.len() == replies.len() && errors.iter().all(|text| text == first) {
            return Some(Reply::Error((*first).clone()));
        }
        // The code of one key's error, such as `TRYAGAIN`, would claim that nothing was written.
        let (failed, all) = (errors.len(), replies.len());
        let text = format!(
            "PARTIAL the command failed for {failed} of {all} keys, and may have taken effect for any key: \
             {first}"
        );
        Some(Reply::Error(text.into()))
    }
}

/// Returns true if `argument` is this keyword, in any case.
pub(crate) fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

pub(crate) fn integer(argument: &[u8]) -> Result<i64, Reply> {
    parse_number(argument).ok_or(NOT_AN_INTEGER)
}

pub(crate) fn stored_key(database: Database, key: &[u8]) -> Result<KeyBytes, Reply> {
    // A read of such a key would not fit into a message to its replica.
    if key.len() > MAX_VALUE {
        return Err(Reply::failure(format!(
            "the key has {} bytes; at most {MAX_KEY} are accepted",
            key.len()
        )));
    }
    database.stored(key).ok_or(Reply::error(
        "ERR the key starts with the prefix that is reserved for the databases 1 to 15",
    ))
}

/// Returns true if these are valid arguments for a command that flushes something.
pub(crate) fn is_flush_mode(arguments: &[&[u8]]) -> bool {
    match arguments {
        [] => true,
        [mode] => is(mode, "sync") || is(mode, "async"),
        _ => false,
    }
}

fn plain_set(key: &[u8], value: &[u8]) -> Set {
    Set {
        value: Value::of(key, value),
        condition: SetIf::Always,
        expiry: Expiry::Never,
        reply: SetReply::OkOrNil,
    }
}

/// An option about expiry whose argument has not been checked yet. Redis reports syntax errors first.
#[derive(Clone, Copy)]
enum ExpiryOption<'a> {
    Fixed(Expiry),
    Timed(TimeForm, &'a [u8]),
}

impl Call<'_> {
    pub fn set(&self) -> Parsed {
        let (mut set, mut expiry) = (plain_set(self.key, self.rest[0]), None);
        let mut options = self.rest[1..].iter().copied();
        while let Some(option) = options.next() {
            let condition = if is(option, "nx") {
                SetIf::Absent
            } else if is(option, "xx") {
                SetIf::Present
            } else if is(option, "ifeq") && set.condition == SetIf::Always {
                SetIf::Equal(options.next().ok_or(SYNTAX_ERROR)?.into())
            } else if is(option, "ifne") && set.condition == SetIf::Always {
                SetIf::NotEqual(options.next().ok_or(SYNTAX_ERROR)?.into())
            } else if is(option, "get") {
                set.reply = SetReply::OldValue;
                continue;
            } else {
                let keep = ("keepttl", Expiry::Keep);
                expiry = Some(expiry_option(option, &mut options, keep, expiry)?);
                continue;
            };
            if set.condition != SetIf::Always && set.condition != condition {
                return Err(SYNTAX_ERROR);
            }
            set.condition = condition;
        }
        set.expiry = self.expiry(expiry, Expiry::Never)?;
        Ok(Operation::Set(set))
    }

    /// Parses `SETEX` or `PSETEX`.
    pub fn set_expiring(&self, form: TimeForm) -> Parsed {
        let option = ExpiryOption::Timed(form, self.rest[0]);
        Ok(Operation::Set(Set {
            expiry: self.expiry(Some(option), Expiry::Never)?,
            ..plain_set(self.key, self.rest[1])
        }))
    }

    /// Parses `SETNX` or `GETSET`.
    pub fn set_with(&self, condition: SetIf, reply: SetReply) -> Parsed {
        Ok(Operation::Set(Set {
            condition,
            reply,
            ..plain_set(self.key, self.rest[0])
        }))
    }

    pub fn get_expiring(&self) -> Parsed {
        let (mut options, mut expiry) = (self.rest.iter().copied(), None);
        while let Some(option) = options.next() {
            let persist = ("persist", Expiry::Never);
            expiry = Some(expiry_option(option, &mut options, persist, expiry)?);
        }
        Ok(Operation::GetExpiring(self.expiry(expiry, Expiry::Keep)?))
    }

    pub fn get_range(&self) -> Parsed {
        let (first, last) = (integer(self.rest[0])?, integer(self.rest[1])?);
        Ok(Operation::GetRange(first, last))
    }

    pub fn set_range(&self) -> Parsed {
        let offset = usize::try_from(integer(self.rest[0])?);
        let offset = offset.map_err(|_| Reply::error("ERR offset is out of range"))?;
        Ok(Operation::SetRange(offset, self.rest[1].into()))
    }

    pub fn bit_offset(&self) -> Result<usize, Reply> {
        let offset = parse_number(self.rest[0]).and_then(|offset| u32::try_from(offset).ok());
        let invalid = Reply::error("ERR bit offset is not an integer or out of range");
        Ok(offset.ok_or(invalid)? as usize)
    }

    pub fn set_bit(&self) -> Parsed {
        let offset = self.bit_offset()?;
        match self.rest[1] {
            bit @ (b"0" | b"1") => Ok(Operation::SetBit(offset, bit == b"1")),
            _ => Err(Reply::error("ERR bit is not an integer or out of range")),
        }
    }

    pub fn decrement_by(&self) -> Parsed {
        let amount = integer(self.rest[0])?.checked_neg();
        let amount = amount.ok_or(Reply::error("ERR decrement would overflow"))?;
        Ok(Operation::Increment(amount))
    }

    pub fn increment_by_float(&self) -> Parsed {
        let amount = Float::parse(self.rest[0]).ok_or(NOT_A_FLOAT)?;
        Ok(Operation::IncrementFloat(amount))
    }

    pub fn expire(&self, form: TimeForm) -> Parsed {
        let mut only = ExpireIf::default();
        for option in &self.rest[1..] {
            match option.to_ascii_lowercase().as_slice() {
                b"nx" => only.is_lasting = true,
                b"xx" => only.is_expiring = true,
                b"gt" => only.is_later = true,
                b"lt" => only.is_earlier = true,
                _ => {
                    let option = quoted(option);
                    return Err(Reply::failure(format!("Unsupported option {option}")));
                }
            }
        }
        let incompatible = |options| {
            Reply::failure(format!(
                "{options} options at the same time are not compatible"
            ))
        };
        if only.is_lasting && (only.is_expiring || only.is_later || only.is_earlier) {
            return Err(incompatible("NX and XX, GT or LT"));
        }
        if only.is_later && only.is_earlier {
            return Err(incompatible("GT and LT"));
        }
        let expiry = self.timed(integer(self.rest[0])?, form)?;
        Ok(Operation::Expire(expiry, only))
    }

    /// Returns the expiry that an option of `SET` or `GETEX` asks for.
    fn expiry(&self, option: Option<ExpiryOption<'_>>, default: Expiry) -> Result<Expiry, Reply> {
        match option {
            None => Ok(default),
            Some(ExpiryOption::Fixed(expiry)) => Ok(expiry),
            Some(ExpiryOption::Timed(form, time)) => match integer(time)? {
                ..=0 => Err(self.invalid_time()),
                time => self.timed(time, form),
            },
        }
    }

    fn timed(&self, time: i64, form: TimeForm) -> Result<Expiry, Reply> {
        let (unit, origin) = form.scale(self.now);
        let millis = time.checked_mul(unit);
        let Some(millis) = millis.filter(|millis| millis.checked_add(origin).is_some()) else {
            return Err(self.invalid_time());
        };
        Ok(match form {
            TimeForm::Seconds | TimeForm::Millis => Expiry::After(millis),
            TimeForm::UnixSeconds | TimeForm::UnixMillis => Expiry::At(millis),
        })
    }

    fn invalid_time(&self) -> Reply {
        Reply::failure(format!("invalid expire time in '{}' command", self.name))
    }
}

/// Parses an option about expiry, and takes its time from `rest`. `fixed` is the command's option without a time.
/// An option may repeat the `earlier` one, but not contradict it.
fn expiry_option<'a>(
    option: &[u8],
    rest: &mut dyn Iterator<Item = &'a [u8]>,
    fixed: (&str, Expiry),
    earlier: Option<ExpiryOption<'a>>,
) -> Result<ExpiryOption<'a>, Reply> {
    const FORMS: [(&str, TimeForm); 4] = [
        ("ex", TimeForm::Seconds),
        ("px", TimeForm::Millis),
        ("exat", TimeForm::UnixSeconds),
        ("pxat", TimeForm::UnixMillis),
    ];
    let parsed = match FORMS.iter().find(|(name, _)| is(option, name)) {
        Some((_, form)) => ExpiryOption::Timed(*form, rest.next().ok_or(SYNTAX_ERROR)?),
        None if is(option, fixed.0) => ExpiryOption::Fixed(fixed.1),
        None => return Err(SYNTAX_ERROR),
    };
    match (earlier, parsed) {
        (None, _) | (Some(ExpiryOption::Fixed(_)), ExpiryOption::Fixed(_)) => Ok(parsed),
        (Some(ExpiryOption::Timed(one, _)), ExpiryOption::Timed(other, _)) if one == other => {
            Ok(parsed)
        }
        _ => Err(SYNTAX_ERROR),
    }
}
