//! Encodes and decodes updates, each of which wraps a write.

use std::borrow::Borrow;

use super::DecodeError;
use crate::base::location::Location;
use crate::diststore::{self as wire, UpdateKind};
use crate::locator;
use crate::protocol::large::{Attachment, Link, Patch};
use crate::protocol::lifetime::Lifetime;
use crate::protocol::request::{Condition, WriteRequest};
use crate::protocol::transactions::{Comparison, Expected, RecordId, Round, Step, Verdict};
use crate::protocol::updates::Update;

/// Returns true if the requests must be sent as updates. As plain writes, they would overwrite or delete values,
/// or lose their exact expiry, their condition or their patch.
pub fn has_updates(requests: &[impl Borrow<WriteRequest>]) -> bool {
    requests
        .iter()
        .map(Borrow::borrow)
        .any(|request: &WriteRequest| {
            request.update.is_some()
                || exact_expiry(request).is_some()
                || wants_no_entry(request)
                || request.attachment().is_some()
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
        let (kind, round) = match request.update {
            None => (UpdateKind::PLAIN, None),
            Some(Update::Increment(_)) => (UpdateKind::INCREMENT, None),
            Some(Update::Touch) => (UpdateKind::TOUCH, None),
            Some(Update::KeepTtl) => (UpdateKind::KEEP_TTL, None),
            Some(Update::Step(step)) => from_step(step),
        };
        let (write, linked) = match request.attachment() {
            Some(attachment) => {
                let patch = attachment
                    .patch
                    .as_ref()
                    .map(|patch| patch.bytes().to_vec());
                let holder = attachment.holder.as_ref().map(locator::Location::from);
                (None, Some(wire::LinkedWrite::new(write, patch, holder)))
            }
            None => (Some(write), None),
        };
        wire::Update {
            linked,
            expires_at: exact_expiry(request),
            if_no_entry: wants_no_entry(request).then_some(true),
            round: round.map(from_round),
            kind: Some(kind),
            request: write,
            amount: request.amount(),
        }
    };
    requests
        .iter()
        .map(Borrow::borrow)
        .zip(writes)
        .map(wrap)
        .collect()
}

/// Turns an update whose value is a link into an ordinary update, and returns the attachment for its value.
///
/// # Errors
/// Fails if the value is no link, or if the holder or the patch is malformed.
pub(crate) fn take_attachment(
    update: &mut wire::Update,
) -> Result<Option<Attachment>, DecodeError> {
    let Some(wire::LinkedWrite {
        request,
        patch,
        holder,
    }) = update.linked.take()
    else {
        return Ok(None);
    };
    let link = request
        .as_ref()
        .and_then(|write| Link::within(write.value.as_ref()?));
    let link = link.ok_or("received a linked write without a link")?;
    let patch = match patch.map(Patch::decode) {
        Some(Ok(patch)) if patch.result == link => Some(patch.into()),
        Some(_) => return Err("received a patch that does not lead to its link".into()),
        None => None,
    };
    update.request = request;
    Ok(Some(Attachment {
        patch,
        holder: Some(Location::try_from(&holder.unwrap_or_default()).map_err(|e| e.to_string())?),
        ..Attachment::default()
    }))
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
        (kind, None) => to_step(kind, update.round).map(|step| Some(Update::Step(step))),
    };
    Ok((write, decoded?))
}

fn from_step(step: Step) -> (UpdateKind, Option<Round>) {
    match step {
        Step::Lock(round) => (UpdateKind::LOCK, Some(round)),
        Step::Release(round, Verdict::Committed) => (UpdateKind::RELEASE_NEW, Some(round)),
        Step::Release(round, Verdict::Aborted) => (UpdateKind::RELEASE_OLD, Some(round)),
        Step::Record => (UpdateKind::RECORD, None),
    }
}

fn to_step(kind: Option<UpdateKind>, round: Option<wire::Round>) -> Result<Step, &'static str> {
    let round = round
        .map(to_round)
        .ok_or("this kind of update needs `round`");
    match kind {
        Some(UpdateKind::LOCK) => Ok(Step::Lock(round?)),
        Some(UpdateKind::RELEASE_NEW) => Ok(Step::Release(round?, Verdict::Committed)),
        Some(UpdateKind::RELEASE_OLD) => Ok(Step::Release(round?, Verdict::Aborted)),
        Some(UpdateKind::RECORD) => Ok(Step::Record),
        _ => Err("received an update without a kind that this node knows"),
    }
}

fn from_round(Round { record, number }: Round) -> wire::Round {
    wire::Round::new(record.coordinator, record.name, number)
}

fn to_round(round: wire::Round) -> Round {
    let record = RecordId {
        coordinator: round.coordinator.unwrap_or(0),
        name: round.record.unwrap_or(0),
    };
    let number = round.number.unwrap_or(0);
    Round { record, number }
}

impl TryFrom<wire::Comparison> for Comparison {
    type Error = DecodeError;

    fn try_from(comparison: wire::Comparison) -> Result<Comparison, DecodeError> {
        let key = comparison
            .key
            .ok_or("received a comparison without a key")?;
        let expected = match (comparison.version, comparison.value) {
            (Some(version), None) => Expected::Version(version),
            (None, Some(value)) => Expected::Value(value),
            _ => return Err("a comparison needs either `version` or `value`".into()),
        };
        Ok(Comparison {
            key: key.into(),
            expected,
        })
    }
}

impl From<&Comparison> for wire::Comparison {
    fn from(Comparison { key, expected }: &Comparison) -> wire::Comparison {
        match expected {
            Expected::Version(version) => wire::Comparison::new(key.to_vec(), *version, None),
            Expected::Value(value) => wire::Comparison::new(key.to_vec(), None, value.clone()),
        }
    }
}
