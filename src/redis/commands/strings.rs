//! The commands on strings and counters.

use std::ops::Range;

use super::definition::{
    Access, Call, Command, EachKey, Handler, KeyUse, Touch, across, command, reads, writes,
};
use super::expiry::{ExpiryOption, TimeForm, expiry_of, expiry_option};
use super::key_state::{Expiry, KeyState};
use super::operation::procedure::procedure;
use super::operation::{Growth, OnExpiry, Operation, Parsed, Put};
use crate::redis::wire::arguments::{integer, is};
use crate::redis::wire::float::Float;
use crate::redis::wire::reply::{
    NOT_A_FLOAT, NOT_FINITE, OK, Outcome, Reply, SYNTAX_ERROR, count, flag,
};
use crate::store::Value;

const SET: &str =
    "key,value,[NX|XX|IFEQ value|IFNE value],[GET],[EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]";

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    reads("get", 2, "key", |_| Ok(Operation::Get)),
    writes("set", -3, SET, set),
    writes("incr", 2, "key", |_| Ok(Operation::Increment(1))),
    writes("decr", 2, "key", |_| Ok(Operation::Increment(-1))),
    writes("incrby", 3, "key,amount", |call| integer(call.rest[0]).map(Operation::Increment)),
    writes("decrby", 3, "key,amount", decrement_by),
    writes("incrbyfloat", 3, "key,amount", increment_by_float),
    writes("setnx", 3, "key,value", set_if_absent),
    writes("getset", 3, "key,value", |call| set_with(call, &[b"get"])),
    writes("setex", 4, "key,seconds,value", |call| set_expiring(call, TimeForm::Seconds)),
    writes("psetex", 4, "key,milliseconds,value", |call| set_expiring(call, TimeForm::Millis)),
    writes("getdel", 2, "key", get_and_delete),
    writes("getex", -2, "key,[EX s|PX ms|EXAT s|PXAT ms|PERSIST]", get_and_expire),
    writes("delifeq", 3, "key,value", delete_if_equal),
    writes("append", 3, "key,value", append),
    reads("strlen", 2, "key", |_| Operation::read(length)),
    reads("getrange", 4, "key,start,end", get_range),
    reads("substr", 4, "key,start,end", get_range),
    writes("setrange", 4, "key,offset,value", set_range),
    command("mget", -2, "key,[key ...]", Handler::Keys(EachKey {
        access: Access::Read, step: 1, parse: |_| Ok(Operation::GetOrNil), combine: Reply::Array,
    })),
    command("mset", -3, "key,value,[key value ...]", Handler::Keys(EachKey {
        access: Access::Write, step: 2, parse: set, combine: |_| OK,
    })),
    across("msetnx", -3, "key,value,[key value ...]", WRITES_PAIRS, set_all_if_absent),
];

const WRITES_PAIRS: KeyUse = (Access::Write, [1, -1, 2], |words| {
    Touch::each(
        Access::Write,
        &Vec::from_iter(words.iter().copied().step_by(2)),
    )
});

#[derive(PartialEq, Eq)]
enum SetIf {
    Always,
    Absent,
    Present,
    Equal(Box<[u8]>),
    NotEqual(Box<[u8]>),
}

impl SetIf {
    fn is_met(&self, state: &KeyState) -> Result<bool, Reply> {
        Ok(match self {
            SetIf::Always => true,
            SetIf::Absent => !state.exists(),
            SetIf::Present => state.exists(),
            SetIf::Equal(expected) => state.string()? == Some(expected),
            SetIf::NotEqual(unwanted) => state.string()? != Some(unwanted),
        })
    }
}

struct SetOptions {
    condition: SetIf,
    expiry: Expiry,
    returns_old: bool,
}

impl SetOptions {
    fn parse(call: &Call<'_>, options: &[&[u8]]) -> Result<SetOptions, Reply> {
        let (mut condition, mut expiry, mut returns_old) = (SetIf::Always, None, false);
        let mut options = options.iter().copied();
        while let Some(option) = options.next() {
            let given = if is(option, "nx") {
                SetIf::Absent
            } else if is(option, "xx") {
                SetIf::Present
            } else if is(option, "ifeq") && condition == SetIf::Always {
                SetIf::Equal(options.next().ok_or(SYNTAX_ERROR)?.into())
            } else if is(option, "ifne") && condition == SetIf::Always {
                SetIf::NotEqual(options.next().ok_or(SYNTAX_ERROR)?.into())
            } else if is(option, "get") {
                returns_old = true;
                continue;
            } else {
                let keep = ("keepttl", Expiry::Keep);
                expiry = Some(expiry_option(option, &mut options, keep, expiry)?);
                continue;
            };
            if condition != SetIf::Always && condition != given {
                return Err(SYNTAX_ERROR);
            }
            condition = given;
        }
        Ok(SetOptions {
            condition,
            expiry: expiry_of(call, expiry, Expiry::Never)?,
            returns_old,
        })
    }
}

fn set(call: &Call<'_>) -> Parsed {
    set_with(call, &call.rest[1..])
}

fn set_with(call: &Call<'_>, options: &[&[u8]]) -> Parsed {
    let SetOptions {
        condition,
        expiry,
        returns_old,
    } = SetOptions::parse(call, options)?;
    let value = Value::of(call.key, call.rest[0]);
    if !returns_old && matches!(condition, SetIf::Always | SetIf::Absent) {
        return Ok(Operation::Put(Put {
            value,
            expiry,
            only_if_absent: condition == SetIf::Absent,
            reply: ok_or_nil,
        }));
    }
    let growth = Growth::To(value.len());
    Operation::update(growth, OnExpiry::of_put(expiry), move |state| {
        let is_met = condition.is_met(state)?;
        let reply = if returns_old {
            state.get()?
        } else {
            ok_or_nil(is_met)
        };
        state.check_length(value.len())?;
        if is_met {
            state.replace(&value);
            state.set_expiry(expiry);
        }
        Ok(reply)
    })
}

fn ok_or_nil(is_written: bool) -> Reply {
    if is_written { OK } else { Reply::Nil }
}

fn set_if_absent(call: &Call<'_>) -> Parsed {
    Ok(Operation::Put(Put {
        value: Value::of(call.key, call.rest[0]),
        expiry: Expiry::Never,
        only_if_absent: true,
        reply: flag,
    }))
}

fn set_all_if_absent(call: &Call<'_>) -> Parsed {
    let (pairs, []) = call.arguments.as_chunks() else {
        return Err(Reply::wrong_arity(call.name));
    };
    let mut puts = Vec::with_capacity(pairs.len());
    for [name, value] in pairs {
        let put = Put {
            value: Value::of(&[], value),
            expiry: Expiry::Never,
            only_if_absent: false,
            reply: flag,
        };
        puts.push((call.stored(name)?, Operation::Put(put)));
    }
    procedure(
        puts.iter().map(|(key, _)| key.clone()).collect(),
        move |keys, _| {
            for (key, _) in &puts {
                if keys.read(key)?.exists() {
                    return Ok(flag(false));
                }
            }
            for (key, put) in &puts {
                keys.apply(key, put)?;
            }
            Ok(flag(true))
        },
    )
}

fn set_expiring(call: &Call<'_>, form: TimeForm) -> Parsed {
    let option = ExpiryOption::Timed(form, call.rest[0]);
    Ok(Operation::Put(Put {
        expiry: expiry_of(call, Some(option), Expiry::Never)?,
        value: Value::of(call.key, call.rest[1]),
        only_if_absent: false,
        reply: ok_or_nil,
    }))
}

fn get_and_delete(_: &Call<'_>) -> Parsed {
    Operation::deletion(|state| {
        let old = state.get()?;
        state.delete();
        Ok(old)
    })
}

fn delete_if_equal(call: &Call<'_>) -> Parsed {
    let expected = call.rest[0].to_vec();
    Operation::deletion(move |state| Ok(flag(state.string()? == Some(&expected) && state.delete())))
}

fn get_and_expire(call: &Call<'_>) -> Parsed {
    let (mut options, mut expiry) = (call.rest.iter().copied(), None);
    while let Some(option) = options.next() {
        let persist = ("persist", Expiry::Never);
        expiry = Some(expiry_option(option, &mut options, persist, expiry)?);
    }
    let expiry = expiry_of(call, expiry, Expiry::Keep)?;
    let on_expiry = match expiry {
        Expiry::Keep | Expiry::Never => OnExpiry::SetsNone,
        Expiry::At(_) | Expiry::After(_) => OnExpiry::Sets,
    };
    Operation::update(Growth::None, on_expiry, move |state| {
        let old = state.get()?;
        state.set_expiry(expiry);
        Ok(old)
    })
}

fn decrement_by(call: &Call<'_>) -> Parsed {
    let amount = integer(call.rest[0])?.checked_neg();
    let amount = amount.ok_or(Reply::error("ERR decrement would overflow"))?;
    Ok(Operation::Increment(amount))
}

fn increment_by_float(call: &Call<'_>) -> Parsed {
    let amount = Float::parse(call.rest[0]);
    Operation::update(Growth::None, OnExpiry::Inherits, move |state| {
        let number = Float::parse(state.string()?.unwrap_or(b"0"));
        let (number, amount) = number.zip(amount).ok_or(NOT_A_FLOAT)?;
        let sum = number.plus(amount).ok_or(NOT_FINITE)?;
        state.replace(sum.as_bytes());
        Ok(Reply::Bytes(sum.into()))
    })
}

fn length(state: &KeyState) -> Outcome {
    Ok(count(state.string_len()?))
}

fn append(call: &Call<'_>) -> Parsed {
    let tail = call.rest[0].to_vec();
    Operation::update(Growth::By(tail.len()), OnExpiry::Inherits, move |state| {
        state.overwrite(state.len(), &tail)?;
        length(state)
    })
}

fn get_range(call: &Call<'_>) -> Parsed {
    let (first, last) = (integer(call.rest[0])?, integer(call.rest[1])?);
    Operation::metered_read(move |state, meter| {
        let range = range_of(state.len(), first, last);
        meter.spend(state.copied_for(range.len()))?;
        state.slice(range)
    })
}

/// Returns the range from `first` to `last` inclusive in a value. Negative positions count from the end.
pub(super) fn range_of(length: usize, first: i64, last: i64) -> Range<usize> {
    if last < first && first < 0 {
        return 0..0;
    }
    clamped_range(length, first, last)
}

/// Works like [`range_of`], but two positions before the start cover the first item even in the wrong order.
pub(super) fn clamped_range(length: usize, first: i64, last: i64) -> Range<usize> {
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

fn set_range(call: &Call<'_>) -> Parsed {
    let offset = usize::try_from(integer(call.rest[0])?);
    let offset = offset.map_err(|_| Reply::error("ERR offset is out of range"))?;
    let part = call.rest[1].to_vec();
    let growth = Growth::To(offset.saturating_add(part.len()));
    Operation::update(growth, OnExpiry::Inherits, move |state| {
        if !part.is_empty() {
            state.overwrite(offset, &part)?;
        }
        length(state)
    })
}
