//! The commands on hashes.

use super::collections::{
    Describe, EXISTS, length, look_up, look_up_each, owned, pair, pick, remove, scan,
};
use super::definition::{Call, Command, reads, writes};
use super::operation::{Operation, Parsed};
use crate::protocol::collections::Kind::Hash;
use crate::protocol::updates::parse_number;
use crate::redis::wire::arguments::{integer, is};
use crate::redis::wire::float::Float;
use crate::redis::wire::reply::{
    NOT_A_FLOAT, NOT_FINITE, OK, OVERFLOW, Reply, SYNTAX_ERROR, count, flag,
};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    reads("hget", 3, "key,field", |call| look_up(Hash, call, VALUE)),
    reads("hmget", -3, "key,field,[field ...]", |call| look_up_each(Hash, call, VALUE)),
    writes("hset", -4, "key,field,value,[field value ...]", |call| set(call, count)),
    writes("hmset", -4, "key,field,value,[field value ...]", |call| set(call, |_| OK)),
    writes("hsetnx", 4, "key,field,value", set_if_absent),
    writes("hincrby", 4, "key,field,amount", increment),
    writes("hincrbyfloat", 4, "key,field,amount", increment_by_float),
    writes("hdel", -3, "key,field,[field ...]", |call| remove(Hash, call.rest)),
    writes("hgetdel", -5, "key,FIELDS count,field,[field ...]", get_and_delete),
    reads("hexists", 3, "key,field", |call| look_up(Hash, call, EXISTS)),
    reads("hstrlen", 3, "key,field", |call| look_up(Hash, call, VALUE_LENGTH)),
    reads("hlen", 2, "key", |_| length(Hash)),
    reads("hgetall", 2, "key", all),
    reads("hkeys", 2, "key", fields),
    reads("hvals", 2, "key", values),
    reads("hrandfield", -2, "key,[count [WITHVALUES]]", |call| pick(Hash, call)),
    reads("hscan", -3, "key,cursor,[MATCH pattern],[COUNT count],[NOVALUES]", |call| scan(Hash, call)),
];

const VALUE: Describe =
    |meter, field| field.map_or(Ok(Reply::Nil), |field| meter.copy(field.value));
const VALUE_LENGTH: Describe = |_, field| Ok(count(field.map_or(0, |field| field.value.len())));

/// `reply` gets the number of new fields.
fn set(call: &Call<'_>, reply: fn(usize) -> Reply) -> Parsed {
    if !call.rest.len().is_multiple_of(2) {
        return Err(Reply::wrong_arity(call.name));
    }
    let words = owned(call.rest);
    Operation::addition(Hash, call.rest, move |hash, _| {
        let before = hash.len();
        for [field, value] in words.as_chunks().0 {
            hash.put(field, value)?;
        }
        Ok(reply(hash.len() - before))
    })
}

fn set_if_absent(call: &Call<'_>) -> Parsed {
    let (field, value) = (call.rest[0].to_vec(), call.rest[1].to_vec());
    Operation::addition(Hash, call.rest, move |hash, _| {
        let is_absent = hash.find(&field).is_none();
        if is_absent {
            hash.put(&field, &value)?;
        }
        Ok(flag(is_absent))
    })
}

fn increment(call: &Call<'_>) -> Parsed {
    let (field, amount) = (call.rest[0].to_vec(), integer(call.rest[1])?);
    Operation::addition(Hash, call.rest, move |hash, _| {
        let number = parse_number(hash.find(&field).map_or(b"0", |old| old.value));
        let number = number.ok_or(Reply::error("ERR hash value is not an integer"))?;
        let sum = number.checked_add(amount).ok_or(OVERFLOW)?;
        hash.put(&field, sum.to_string().as_bytes())?;
        Ok(Reply::Integer(sum))
    })
}

fn increment_by_float(call: &Call<'_>) -> Parsed {
    let (field, amount) = (
        call.rest[0].to_vec(),
        Float::parse(call.rest[1]).ok_or(NOT_A_FLOAT)?,
    );
    if amount.is_infinite() {
        return Err(Reply::error("ERR value is NaN or Infinity"));
    }
    Operation::addition(Hash, call.rest, move |hash, _| {
        let number = Float::parse(hash.find(&field).map_or(b"0", |old| old.value));
        let number = number.ok_or(Reply::error("ERR hash value is not a float"))?;
        let sum = number.plus(amount).ok_or(NOT_FINITE)?;
        hash.put(&field, sum.as_bytes())?;
        Ok(Reply::Bytes(sum.into()))
    })
}

fn get_and_delete(call: &Call<'_>) -> Parsed {
    let fields = owned(&call.rest[2..]);
    if !is(call.rest[0], "fields") {
        return Err(SYNTAX_ERROR);
    }
    if integer(call.rest[1])? != fields.len() as i64 {
        return Err(Reply::error(
            "ERR numfields should be greater than 0 and match the provided number of fields",
        ));
    }
    Operation::removal(Hash, move |hash, meter| {
        let mut values =
            meter.collect(fields.iter(), |meter, field| VALUE(meter, hash.find(field)))?;
        for (field, value) in fields.iter().zip(&mut values) {
            // A field that is named twice is gone the second time.
            if hash.find(field).is_none() {
                *value = Reply::Nil;
            }
            hash.remove(field)?;
        }
        Ok(Reply::Array(values))
    })
}

fn all(_: &Call<'_>) -> Parsed {
    Operation::query(Hash, |hash, meter| {
        meter
            .collect(hash.iter(), |meter, field| pair(Hash, meter, field))
            .map(Reply::Map)
    })
}

fn fields(_: &Call<'_>) -> Parsed {
    Operation::query(Hash, |hash, meter| {
        meter.names(hash.iter()).map(Reply::Array)
    })
}

fn values(_: &Call<'_>) -> Parsed {
    Operation::query(Hash, |hash, meter| {
        meter
            .collect(hash.iter(), |meter, field| meter.copy(field.value))
            .map(Reply::Array)
    })
}
