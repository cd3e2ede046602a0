//! Encodes and decodes updates, each of which wraps a write.

use std::borrow::Borrow;

use super::DecodeError;
use crate::diststore::{self as wire, UpdateKind};
use crate::protocol::lifetime::Lifetime;
use crate::protocol::request::{Condition, WriteRequest};
use crate::protocol::updates::Update;

/// Returns true if the requests must be sent as updates. As plain writes, they would overwrite or delete values,
/// or lose their exact expiry or condition.
pub fn has_updates(requests: &[impl Borrow<WriteRequest>]) -> bool {
    requests
        .iter()
        .map(Borrow::borrow)
        .any(|request: &WriteRequest| {
            request.update.is_some() || exact_expiry(request).is_some() || wants_no_entry(request)
        })
}

fn exact_expiry(request: &WriteRequest) -> Option<i64> {
    match request.lifetime? {
        Lifetime::Exactly(cluster_time, _) => Some(cluster_time),
        Lifetime::For(_) | Lifetime::Until(_) => None,
    }
}

fn wants_no_entry(request: &WriteRequest) -> bool {
    request.condition == Some(Condition::NoEntry)
}

/// Wraps the encoded `writes` of `requests` in updates.
pub fn to_updates(
    requests: &[impl Borrow<WriteRequest>],
    writes: Vec<wire::Write>,
) -> Vec<wire::Update> {
    let wrap = |(request, write): (&WriteRequest, wire::Write)| {
        let kind = match request.update {
            None => UpdateKind::PLAIN,
            Some(Update::Increment(_)) => UpdateKind::INCREMENT,
            Some(Update::Touch) => UpdateKind::TOUCH,
            Some(Update::KeepTtl) => UpdateKind::KEEP_TTL,
        };
        wire::Update {
            expires_at: exact_expiry(request),
            if_no_entry: wants_no_entry(request).then_some(true),
            ..wire::Update::new(kind, write, request.amount())
        }
    };
    requests
        .iter()
        .map(Borrow::borrow)
        .zip(writes)
        .map(wrap)
        .collect()
}

/// Splits an update into its write and what it does. The second part is None for a plain write.
///
/// # Errors
/// Fails if the kind is unknown, or if the fields do not suit the kind.
pub fn from_update(update: wire::Update) -> Result<(wire::Write, Option<Update>), DecodeError> {
    let write = update.request.ok_or("received an update without a write")?;
    let (has_value, has_condition) = (write.value.is_some(), write.if_version.is_some());
    let decoded = match (update.kind, update.amount) {
        (Some(UpdateKind::INCREMENT), Some(amount)) if !has_value && !has_condition => {
            Ok(Some(Update::Increment(amount)))
        }
        (Some(UpdateKind::INCREMENT), _) => {
            Err("an increment needs `amount`, and takes neither `value` nor `if_version`")
        }
        (_, Some(_)) => Err("only an increment takes `amount`"),
        (Some(UpdateKind::PLAIN), None) => Ok(None),
        (Some(UpdateKind::TOUCH), None) if has_value => Err("a touch takes no `value`"),
        (Some(UpdateKind::TOUCH), None) => Ok(Some(Update::Touch)),
        (Some(UpdateKind::KEEP_TTL), None) if has_value => Ok(Some(Update::KeepTtl)),
        (Some(UpdateKind::KEEP_TTL), None) => Err("a write that keeps the expiry needs `value`"),
        _ => Err("received an update without a kind that this node knows"),
    };
    Ok((write, decoded?))
}
