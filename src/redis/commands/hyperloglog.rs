//! The commands on HyperLogLogs, which are strings that estimate the number of distinct elements.

mod sketch;

use self::sketch::{DENSE_LEN, Sketch};
use super::definition::{Call, Command, READS_ALL, STORES_ALL, across, writes};
use super::key_state::KeyState;
use super::meter::Meter;
use super::operation::procedure::{Keys, procedure};
use super::operation::{Growth, OnExpiry, Operation, Parsed};
use crate::protocol::placement::KeyBytes;
use crate::redis::wire::reply::{OK, Reply, flag};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    writes("pfadd", -2, "key,[element ...]", |call| add(call.rest, flag)),
    across("pfcount", -2, "key,[key ...]", READS_ALL, count),
    across("pfmerge", -2, "destination,[source ...]", STORES_ALL, merge),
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
            replace(state, &sketch)?;
        }
        Ok(reply(is_changed))
    })
}

fn replace(state: &mut KeyState, sketch: &Sketch) -> Result<(), Reply> {
    let bytes = sketch.encode();
    state.check_length(bytes.len())?;
    state.replace(&bytes);
    Ok(())
}

/// Redis saves the count in the value. Here that would turn a read into a replicated write.
fn count(call: &Call<'_>) -> Parsed {
    if has_one_key(call) {
        return Operation::metered_read(|state, meter| {
            meter.spend(DENSE_LEN)?;
            Ok(Reply::Integer(Sketch::decode(state.string()?)?.count()))
        });
    }
    let stored = call.stored_each(call.arguments)?;
    procedure(stored.clone(), move |keys, meter| {
        Ok(Reply::Integer(union(keys, meter, &stored)?.count()))
    })
}

fn merge(call: &Call<'_>) -> Parsed {
    if has_one_key(call) {
        return add(&[], |_| OK);
    }
    let stored = call.stored_each(call.arguments)?;
    procedure(stored.clone(), move |keys, meter| {
        let (merged, mut state) = (union(keys, meter, &stored)?, keys.read(&stored[0])?);
        replace(&mut state, &merged)?;
        keys.write(&stored[0], &state)?;
        Ok(OK)
    })
}

fn union(keys: &mut dyn Keys, meter: &mut Meter<'_>, stored: &[KeyBytes]) -> Result<Sketch, Reply> {
    let mut union = Sketch::decode(None)?;
    for key in stored {
        meter.spend(DENSE_LEN)?;
        union.merge(&Sketch::decode(keys.read(key)?.string()?)?);
    }
    Ok(union)
}

fn has_one_key(call: &Call<'_>) -> bool {
    call.rest.iter().all(|other| *other == call.arguments[0])
}
