//! The commands that set and read expiry times, and the options with which other commands set them.

use self::TimeForm::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::definition::{Call, Command, reads, writes};
use super::key_state::{Expiry, KeyState};
use super::operation::{Growth, OnExpiry, Operation, Parsed};
use crate::redis::wire::arguments::{integer, is};
use crate::redis::wire::reply::{Reply, SYNTAX_ERROR, flag, quoted};

const EXPIRE: &str = "key,time,[NX|XX|GT|LT]";

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    writes("expire", -3, EXPIRE, |call| expire(call, Seconds)),
    writes("pexpire", -3, EXPIRE, |call| expire(call, Millis)),
    writes("expireat", -3, EXPIRE, |call| expire(call, UnixSeconds)),
    writes("pexpireat", -3, EXPIRE, |call| expire(call, UnixMillis)),
    reads("ttl", 2, "key", |_| time_left(Seconds)),
    reads("pttl", 2, "key", |_| time_left(Millis)),
    reads("expiretime", 2, "key", |_| time_left(UnixSeconds)),
    reads("pexpiretime", 2, "key", |_| time_left(UnixMillis)),
    writes("persist", 2, "key", persist),
];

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
    fn scale(self, now: i64) -> (i64, i64) {
        match self {
            TimeForm::Seconds => (1000, now),
            TimeForm::Millis => (1, now),
            TimeForm::UnixSeconds => (1000, 0),
            TimeForm::UnixMillis => (1, 0),
        }
    }
}

/// The options `NX`, `XX`, `GT` and `LT` of `EXPIRE`. All that are set must hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct ExpireIf {
    is_lasting: bool,
    is_expiring: bool,
    is_later: bool,
    is_earlier: bool,
}

impl ExpireIf {
    fn parse(options: &[&[u8]]) -> Result<ExpireIf, Reply> {
        let mut only = ExpireIf::default();
        for option in options {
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
        Ok(only)
    }

    fn is_met(self, state: &KeyState, expiry: Expiry) -> bool {
        let date = expiry.date(state.now);
        // For `GT` and `LT`, a value without an expiry expires later than any other.
        match state.expiry.date(state.now) {
            None => state.exists() && self.accepts_lasting(),
            old => {
                !self.is_lasting
                    && (!self.is_later || date > old)
                    && (!self.is_earlier || date < old)
            }
        }
    }

    fn accepts_lasting(self) -> bool {
        !self.is_expiring && !self.is_later
    }
}

fn expire(call: &Call<'_>, form: TimeForm) -> Parsed {
    let only = ExpireIf::parse(&call.rest[1..])?;
    let expiry = timed(call, integer(call.rest[0])?, form)?;
    let change = move |state: &mut KeyState| {
        let is_met = only.is_met(state, expiry);
        if is_met {
            state.set_expiry(expiry);
        }
        Ok(flag(is_met))
    };
    if expiry.date(call.now) <= Some(call.now) {
        Operation::deletion(change)
    } else if only == ExpireIf::default() {
        Ok(Operation::Touch(expiry))
    } else if only.accepts_lasting() {
        Operation::update(Growth::None, OnExpiry::Ensures, change)
    } else {
        Operation::update(Growth::None, OnExpiry::Sets, change)
    }
}

/// Reports the expiry in the given form, -1 if there is none, and -2 if there is no value.
fn time_left(form: TimeForm) -> Parsed {
    Operation::read(move |state| {
        let (unit, origin) = form.scale(state.now);
        Ok(Reply::Integer(match state.expiry.date(state.now) {
            Some(date) => date.saturating_sub(origin).max(0).saturating_add(unit / 2) / unit,
            None if state.exists() => -1,
            None => -2,
        }))
    })
}

fn persist(_: &Call<'_>) -> Parsed {
    Operation::update(Growth::None, OnExpiry::SetsNone, |state| {
        let had_expiry = state.expiry != Expiry::Never;
        state.set_expiry(Expiry::Never);
        Ok(flag(had_expiry))
    })
}

/// An option about expiry whose argument has not been checked yet. Redis reports syntax errors first.
#[derive(Clone, Copy)]
pub(super) enum ExpiryOption<'a> {
    Fixed(Expiry),
    Timed(TimeForm, &'a [u8]),
}

/// Parses an option about expiry, and takes its time from `rest`. `fixed` is the command's option without a time.
/// An option may repeat the `earlier` one, but not contradict it.
pub(super) fn expiry_option<'a>(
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

/// Returns the expiry that an option of `SET` or `GETEX` asks for.
pub(super) fn expiry_of(
    call: &Call<'_>,
    option: Option<ExpiryOption<'_>>,
    default: Expiry,
) -> Result<Expiry, Reply> {
    match option {
        None => Ok(default),
        Some(ExpiryOption::Fixed(expiry)) => Ok(expiry),
        Some(ExpiryOption::Timed(form, time)) => match integer(time)? {
            ..=0 => Err(invalid_time(call)),
            time => timed(call, time, form),
        },
    }
}

fn timed(call: &Call<'_>, time: i64, form: TimeForm) -> Result<Expiry, Reply> {
    let (unit, origin) = form.scale(call.now);
    let millis = time.checked_mul(unit);
    let Some(millis) = millis.filter(|millis| millis.checked_add(origin).is_some()) else {
        return Err(invalid_time(call));
    };
    Ok(match form {
        TimeForm::Seconds | TimeForm::Millis => Expiry::After(millis),
        TimeForm::UnixSeconds | TimeForm::UnixMillis => Expiry::At(millis),
    })
}

fn invalid_time(call: &Call<'_>) -> Reply {
    Reply::failure(format!("invalid expire time in '{}' command", call.name))
}
