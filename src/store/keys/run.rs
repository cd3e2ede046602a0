//! Runs the native requests at the leader.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde_bytes::ByteBuf;

use super::receipts::{Attempt, Receipt, Receipts, Written};
use super::request::{Change, Compared, Comparison, Expected, Fetched, Request, Write};
use crate::base::encoding::{decode, encode};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::collections::to_flat;
use crate::protocol::features::Feature;
use crate::protocol::large::{Assembly, Attachment, Link};
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::Key;
use crate::protocol::request::{Condition, Executed, WriteOutcome};
use crate::protocol::transactions::is_record;
use crate::protocol::updates::{Update, increment};
use crate::protocol::versions::{Entry, Value, written_at};
use crate::store::legacy::ring::legacy_owner;
use crate::store::log::{
    Allowance, Draft, Growth, Native, Received, is_owed, is_superseded, stamp_of,
};
use crate::store::table::OVERHEAD as ROW_OVERHEAD;

pub(crate) const NATIVE: Native = Native {
    run,
    keys: |request| decoded(request).keys(),
};

/// A stamp that is younger than this many milliseconds comes from the comparison that a request has just caused.
const FRESH_STAMP: i64 = 500;

fn decoded(received: &Received) -> Request<'_> {
    decode(&received.request.body).expect("a member has encoded this request")
}

fn run(draft: &mut Draft<'_>, requests: &[Received]) {
    let decoded = Vec::from_iter(requests.iter().map(decoded));
    draft.prefetch(|| decoded.iter().flat_map(Request::keys).collect());
    for (received, request) in requests.iter().zip(decoded) {
        let reply = match request {
            Request::Write(writes) => encode(&write_each(draft, &writes, Allowance::Limit)),
            Request::Transaction(comparisons, writes, attempt) => {
                encode(&transact_once(draft, (&comparisons, &writes), attempt))
            }
            Request::Fetch(keys, max_bytes) => {
                let entries = fetch(&keys, max_bytes, |key| get(draft, Key::new(key))).flatten();
                encode(&entries.map(|it| Vec::from_iter(it.into_iter().map(Fetched::of))))
            }
            Request::Expire(keys) => {
                keys.iter().for_each(|key| _ = get(draft, Key::new(key)));
                Vec::new()
            }
            Request::Evict(victims) => encode(&evict(draft, &victims)),
            Request::Compare(keys) => encode(&compared(draft, &keys)),
            Request::Handover(key, value, since) => {
                encode(&take_over(draft, Key::new(key), value, since))
            }
            Request::Names => {
                draft.send_names(received);
                Vec::new()
            }
            Request::Snapshot(id) => {
                draft.begin_snapshot(id);
                Vec::new()
            }
        };
        draft.reply(received, reply);
    }
}

/// Reads the flat values of as many of the first keys as fit into `max_bytes`. Fails at once if `get` does.
pub(super) fn fetch<E>(
    keys: &[impl AsRef<[u8]>],
    max_bytes: usize,
    mut get: impl FnMut(&[u8]) -> Result<Option<Entry>, E>,
) -> Result<Result<Vec<Option<Entry>>, StoreError>, E> {
    let (mut entries, mut bytes) = (Vec::with_capacity(keys.len()), 0);
    for key in keys {
        let entry = get(key.as_ref())?;
        bytes += entry.as_ref().map_or(0, Entry::size);
        if bytes > max_bytes && !entries.is_empty() {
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
fn get(draft: &mut Draft<'_>, key: Key<'_>) -> Result<Option<Entry>, StoreError> {
    draft.check_open(key)?;
    let entry = draft.get(key);
    if !entry.as_ref().is_some_and(|it| it.has_expired(draft.time)) {
        return Ok(entry);
    }
    delete(draft, key, entry);
    draft
        .local
        .expired
        .fetch_add(u64::from(!is_record(key.bytes)), Relaxed);
    Ok(None)
}

fn delete(draft: &mut Draft<'_>, key: Key<'_>, entry: Option<Entry>) {
    let shrinkage = growth(key, entry.and_then(|it| it.value).as_ref(), None);
    draft
        .admit(&[shrinkage], Allowance::Unlimited)
        .expect("a deletion fits");
    let (version, value) = (draft.next_version(), None);
    draft.put(key, Entry { version, value });
}

fn evict(draft: &mut Draft<'_>, victims: &[(ByteBuf, i64)]) -> u64 {
    let mut evicted = 0;
    for (key, version) in victims {
        let key = Key::new(key);
        if let Ok(
            entry @ Some(Entry {
                version: present, ..
            }),
        ) = get(draft, key)
            && present == *version
        {
            delete(draft, key, entry);
            evicted += 1;
        }
    }
    evicted
}

fn compared(draft: &Draft<'_>, keys: &[ByteBuf]) -> Compared {
    let keys = || {
        keys.iter()
            .map(|key| Key::new(key))
            .filter(|key| draft.check_open(*key).is_ok())
    };
    let owed = keys().filter(|key| {
        legacy_owner(&draft.local.node, *key).is_some_and(|it| is_owed(draft, &it, *key))
    });
    let mut stamps = keys().filter_map(|key| stamp_of(draft, key.bytes));
    let has_sent = stamps.any(|it| draft.time - written_at(it.version) < FRESH_STAMP);
    Compared {
        owed: owed.count(),
        has_sent,
    }
}

fn take_over(
    draft: &mut Draft<'_>,
    key: Key<'_>,
    value: &[u8],
    since: Option<i64>,
) -> Result<(), StoreError> {
    // A stamp is written after the version that it confirms, and one without a key stands for a deletion.
    let is_newer = match (since, get(draft, key)?, stamp_of(draft, key.bytes)) {
        (None, ..) => is_superseded(draft, key, value),
        (Some(since), Some(ours), stamp) => {
            written_at(ours.version) >= since || stamp.is_some_and(|it| it.version < ours.version)
        }
        (Some(_), None, stamp) => stamp.is_some(),
    };
    if !is_newer {
        write(
            draft,
            key,
            &Write::plain(key.bytes, Change::Put(value)),
            Allowance::Limit,
        )?;
    }
    Ok(())
}

fn growth(key: Key<'_>, before: Option<&Value>, after: Option<&Value>) -> Growth {
    let size = |value: &Value| {
        let content = value.attachment().map_or(0, Attachment::memory);
        (ROW_OVERHEAD
            + key.bytes.len()
            + value.len()
            + content
            + value.expires_at().map_or(0, |it| size_of_val(&it))) as i64
    };
    let bytes = after.map_or(0, size) - before.map_or(0, size);
    Growth {
        point: key.point,
        bytes,
        written: after
            .map_or(0, |value| value.len())
            .max(bytes.max(0) as usize),
        is_addition: after.is_some(),
    }
}

fn assemble(key: Key<'_>, link: &[u8], records: &[u8]) -> Value {
    let mut assembly = Assembly::new(Link::within(link).expect("the origin has made the link"));
    let content = assembly.add(records).and_then(|()| assembly.finish());
    let content = Arc::new(content.expect("the origin has checked the records"));
    Value::of(key.bytes, link).with_attachment(Attachment::of(content))
}

fn write_each(draft: &mut Draft<'_>, writes: &[Write<'_>], allowance: Allowance) -> Vec<Written> {
    draft.reserve(writes.len());
    let points = writes.iter().map(|it| Key::new(it.key).point);
    let placed = writes.iter().zip(draft.local.table.prefetching(points));
    let (mut results, mut open) = (Vec::with_capacity(writes.len()), None::<Receipts>);
    for (each, point) in placed {
        let key = Key {
            point,
            bytes: each.key,
        };
        let Some(attempt) = &each.attempt else {
            results.push(write(draft, key, each, allowance));
            continue;
        };
        if let Some(earlier) = open.take_if(|it| it.group != attempt.group()) {
            earlier.save(draft);
        }
        let receipts = open.get_or_insert_with(|| Receipts::open(draft, attempt));
        results.push(match receipts.find(draft, attempt) {
            Ok(Some(Receipt::Write(written))) => written,
            Ok(Some(Receipt::Transaction(_))) => Err(reused_id()),
            // A closed range may open before the next attempt, so its refusal gets no receipt.
            Ok(None) if let Err(error) = draft.check_open(key) => Err(match each.attempt {
                Some(attempt) if attempt.is_retry => error.after_earlier_attempt(),
                _ => error,
            }),
            Ok(None) => {
                let written = write(draft, key, each, allowance);
                receipts.add(attempt, Receipt::Write(written.clone()));
                written
            }
            Err(error) => Err(error),
        });
    }
    open.into_iter().for_each(|receipts| receipts.save(draft));
    results
}

fn reused_id() -> StoreError {
    RefusalKind::Invalid.because("a write and a transaction have the same id")
}

fn write(draft: &mut Draft<'_>, key: Key<'_>, write: &Write<'_>, allowance: Allowance) -> Written {
    // A transaction has been checked as a whole.
    let is_checked = allowance == Allowance::Unlimited;
    if !is_checked
        && draft.local.node.has_legacy()
        && let Some(feature) = write.feature()
    {
        return Err(feature.refusal());
    }
    let held = get(draft, key)?;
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
        Change::PutLarge(link, records) => Some(assemble(key, link, records).until(expiry)),
    };
    if !is_checked && draft.is_limited() {
        draft.admit(&[growth(key, current.as_ref(), value.as_ref())], allowance)?;
    }
    let version = draft.next_version();
    // A key may exist only on a legacy node.
    if existed || value.is_some() || draft.local.node.has_legacy() {
        draft.put(key, Entry { version, value });
    }
    let outcome = WriteOutcome {
        version,
        existed,
        ..WriteOutcome::default()
    };
    Ok(Executed { outcome, number })
}

fn transact_once(
    draft: &mut Draft<'_>,
    (comparisons, writes): (&[Comparison<'_>], &[Write<'_>]),
    attempt: Option<Attempt>,
) -> Result<Option<usize>, StoreError> {
    let mut keys = comparisons
        .iter()
        .map(|it| it.key)
        .chain(writes.iter().map(|it| it.key));
    keys.try_for_each(|key| draft.check_open(Key::new(key)))?;
    let Some(attempt) = &attempt else {
        return transact(draft, comparisons, writes);
    };
    // A transaction does not say whether it is a retry, so it never runs without a receipt.
    draft.check_open(Key::new(&attempt.receipt_key()))?;
    let mut receipts = Receipts::open(draft, attempt);
    match receipts.find(draft, attempt)? {
        Some(Receipt::Transaction(differing)) => Ok(differing),
        Some(Receipt::Write(_)) => Err(reused_id()),
        None => {
            let differing = transact(draft, comparisons, writes)?;
            receipts.add(attempt, Receipt::Transaction(differing));
            receipts.save(draft);
            Ok(differing)
        }
    }
}

/// All keys must be open.
fn transact(
    draft: &mut Draft<'_>,
    comparisons: &[Comparison<'_>],
    writes: &[Write<'_>],
) -> Result<Option<usize>, StoreError> {
    if draft.local.node.has_legacy() {
        return Err(Feature::Transactions.refusal());
    } else if let Some(differing) = comparisons.iter().position(|it| !holds(draft, it)) {
        return Ok(Some(differing));
    }
    if draft.is_limited() {
        let mut changes = Vec::new();
        for write in writes {
            let (key, after) = (
                Key::new(write.key),
                write.change.value().map(|it| Value::of(write.key, it)),
            );
            let before = get(draft, key)?.and_then(|entry| entry.value);
            changes.push(growth(key, before.as_ref(), after.as_ref()));
        }
        draft.admit(&changes, Allowance::Limit)?;
    }
    for written in write_each(draft, writes, Allowance::Unlimited) {
        written.expect("a transaction only puts and deletes, which cannot fail");
    }
    Ok(None)
}

fn holds(draft: &mut Draft<'_>, Comparison { key, expected }: &Comparison<'_>) -> bool {
    let entry = get(draft, Key::new(key)).expect("the key is open");
    match expected {
        Expected::Version(version) => entry.map_or(0, |entry| entry.version) == *version,
        Expected::Value(expected) => {
            let value = entry.and_then(|entry| to_flat(entry.value?, expected.len()).ok());
            value.is_some_and(|value| *value == expected[..])
        }
    }
}
