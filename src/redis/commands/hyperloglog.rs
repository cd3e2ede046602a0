//! The commands on HyperLogLogs, which are strings that estimate the number of distinct elements.

mod sketch;

use self::sketch::{DENSE_LEN, Sketch};
use super::collections::OTHER_KEY;
use super::definition::{Call, Command, reads, writes};
use super::operation::{Growth, OnExpiry, Operation, Parsed};
use crate::redis::wire::reply::{OK, Reply, flag};

pub(super) const COMMANDS: &[Command] = &[
    writes("pfadd", -2, "key,[element ...]", |call| {
        add(call.rest, flag)
    }),
    reads("pfcount", -2, "key", count),
    writes("pfmerge", -2, "key", merge),
];

/// `reply` learns whether the value has changed.
fn add(elements: &[&[u8]], reply: fn(bool) -> Reply) -> Parsed {
    let hashes = Vec::from_iter(elements.iter().map(|element| sketch::hash(element)));
    Operation::update(Growth::To(DENSE_LEN), OnExpiry::Inherits, move |state| {
        let (mut sketch, mut is_changed) = (Sketch::decode(state.string()?)?, !state.exists());
        state.computed_bytes += DENSE_LEN;
        for hash in &hashes {
            is_changed |= sketch.add(*hash);
        }
        if is_changed {
            let bytes = sketch.encode();
            state.check_length(bytes.len())?;
            state.replace(&bytes);
        }
        Ok(reply(is_changed))
    })
}

/// Redis saves the count in the value. Here that would turn a read into a replicated write.
fn count(call: &Call<'_>) -> Parsed {
    require_one_key(call)?;
    Operation::metered_read(|state, meter| {
        meter.spend(DENSE_LEN)?;
        Ok(Reply::Integer(Sketch::decode(state.string()?)?.count()))
    })
}

fn merge(call: &Call<'_>) -> Parsed {
    require_one_key(call)?;
    add(&[], |_| OK)
}

fn require_one_key(call: &Call<'_>) -> Result<(), Reply> {
    if call.rest.iter().any(|other| *other != call.arguments[0]) {
        return Err(OTHER_KEY);
    }
    Ok(())
}
