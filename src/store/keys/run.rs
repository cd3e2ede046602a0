//! Runs the native requests at the leader.

use std::sync::atomic::Ordering::Relaxed;

use super::request::{Change, Comparison, Expected, Fetched, Request, Write, Written};
use crate::base::encoding::{decode, encode};
use crate::base::refusal::StoreError;
use crate::protocol::collections::to_flat;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::Key;
use crate::protocol::request::{Condition, Executed, WriteOutcome};
use crate::protocol::updates::{Update, increment};
use crate::protocol::versions::{Entry, Value};
use crate::store::log::{Draft, Received};

/// Runs requests, and replies to each.
pub(crate) fn run(draft: &mut Draft<'_>, requests: &[Received]) {
    for received in requests {
        let request = decode(&received.request.body).expect("a member has encoded this request");
        let reply = match request {
            Request::Write(writes) => encode(&write_each(draft, &writes)),
            Request::Transaction(comparisons, writes) => {
                encode(&transact(draft, &comparisons, &writes))
            }
            Request::Fetch(keys) => {
                let Ok(entries) = fetch(&keys, |key| Ok::<_, !>(get(draft, Key::new(key))));
                encode(&entries.map(|it| Vec::from_iter(it.into_iter().map(Fetched::of))))
            }
            Request::Expire(keys) => {
                keys.iter().for_each(|key| _ = get(draft, Key::new(key)));
                Vec::new()
            }
        };
        draft.reply(received, reply);
    }
}

/// Reads the flat values of as many of the first keys as fit into one message. Fails at once if `get` does.
pub(super) fn fetch<E>(
    keys: &[impl AsRef<[u8]>],
    mut get: impl FnMut(&[u8]) -> Result<Option<Entry>, E>,
) -> Result<Result<Vec<Option<Entry>>, StoreError>, E> {
    let (mut entries, mut bytes) = (Vec::with_capacity(keys.len()), 0);
    for key in keys {
        let entry = get(key.as_ref())?;
        bytes += entry.as_ref().map_or(0, Entry::size);
        if bytes > MAX_VALUE && !entries.is_empty() {
            break;
        }
        entries.push(entry);
    }
    let flatten = |Entry { version, value }| {
        let value = value.map(|value| to_flat(value, MAX_VALUE)).transpose()?;
        Ok(Entry { version, value })
    };
    let entries = entries.into_iter();
    Ok(entries.map(|it| it.map(flatten).transpose()).collect())
}

/// Returns the entry of a key that has a value. A value that has expired is deleted.
fn get(draft: &mut Draft<'_>, key: Key<'_>) -> Option<Entry> {
    let entry = draft.get(key)?;
    if !entry.has_expired(draft.time) {
        return Some(entry);
    }
    let (version, value) = (draft.next_version(), None);
    draft.put(key, Entry { version, value });
    draft.local.expired.fetch_add(1, Relaxed);
    None
}

fn write_each(draft: &mut Draft<'_>, writes: &[Write<'_>]) -> Vec<Written> {
    draft.reserve(writes.len());
    let points = writes.iter().map(|it| Key::new(it.key).point);
    let placed = writes.iter().zip(draft.local.table.prefetching(points));
    let mut results = Vec::with_capacity(writes.len());
    for (each, point) in placed {
        let bytes = each.key;
        results.push(write(draft, Key { point, bytes }, each));
    }
    results
}

fn write(draft: &mut Draft<'_>, key: Key<'_>, write: &Write<'_>) -> Written {
    let held = get(draft, key);
    let condition = write.if_version.map(Condition::Version);
    if let Some(outcome) = condition.and_then(|it| it.unmet(held.as_ref(), draft.time)) {
        let number = None;
        return Ok(Executed { outcome, number });
    }
    let current = held.and_then(|entry| entry.value);
    let expiry = write.ttl.map(|ttl| draft.time.saturating_add(ttl.max(1)));
    let update =
        |update: Update, given: &[u8]| update.apply(key.bytes, current.as_ref(), given, expiry);
    let (mut number, existed) = (None, current.is_some());
    let value = match &write.change {
        Change::Put(value) => Some(Value::of(key.bytes, value).until(expiry)),
        Change::Delete => None,
        Change::Increment(amount) => {
            let sum = number.insert(increment(current.as_deref(), *amount)?);
            update(Update::Increment(*amount), sum.to_string().as_bytes())
        }
        Change::Touch => update(Update::Touch, b""),
        Change::KeepTtl(value) => update(Update::KeepTtl, value),
    };
    let version = draft.next_version();
    if existed || value.is_some() {
        draft.put(key, Entry { version, value });
    }
    let outcome = WriteOutcome {
        version,
        existed,
        ..WriteOutcome::default()
    };
    Ok(Executed { outcome, number })
}

fn transact(
    draft: &mut Draft<'_>,
    comparisons: &[Comparison<'_>],
    writes: &[Write<'_>],
) -> Option<usize> {
    let differing = comparisons.iter().position(|it| !holds(draft, it));
    if differing.is_none() {
        for written in write_each(draft, writes) {
            written.expect("a transaction only puts and deletes, which cannot fail");
        }
    }
    differing
}

fn holds(draft: &mut Draft<'_>, Comparison { key, expected }: &Comparison<'_>) -> bool {
    let entry = get(draft, Key::new(key));
    match expected {
        Expected::Version(version) => entry.map_or(0, |entry| entry.version) == *version,
        Expected::Value(expected) => {
            let value = entry.and_then(|entry| to_flat(entry.value?, expected.len()).ok());
            value.is_some_and(|value| *value == expected[..])
        }
    }
}
