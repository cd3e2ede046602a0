//! Encodes and decodes write requests, replicated writes and write results.

use std::time::Duration;

use super::DecodeError;
use crate::base::refusal::StoreError;
use crate::diststore as wire;
use crate::protocol::lifetime::Lifetime;
use crate::protocol::request::{
    Condition, Executed, SentTo, WriteId, WriteIds, WriteOutcome, WriteReply, WriteRequest,
};
use crate::protocol::types::{ATTEMPT_LIFETIME_MS, NOT_PRIMARY, PENDING};
use crate::protocol::versions::Value;
use crate::sys::Instant;

/// How far a sender's estimate of this node's clock may be ahead of the actual clock.
const MAX_DRIFT: Duration = Duration::from_secs(1);

impl From<WriteId> for wire::WriteId {
    fn from(id: WriteId) -> wire::WriteId {
        wire::WriteId::new(id.origin, id.number, None)
    }
}

impl From<wire::WriteId> for WriteId {
    fn from(id: wire::WriteId) -> WriteId {
        WriteId {
            origin: id.origin.unwrap_or(0),
            number: id.number.unwrap_or(0),
        }
    }
}

/// Decodes the writes sent by a client or another node. `deadline` is both the default and the latest allowed
/// deadline. Times in the message are relative to `clock`. A write that has no id gets one from `ids`.
///
/// # Errors
/// Fails if a write has no key.
pub fn to_requests(
    writes: Vec<wire::Write>,
    deadline: Instant,
    clock: Instant,
    ids: &WriteIds,
) -> Result<Vec<WriteRequest>, DecodeError> {
    // No caller retries a write that is older than this.
    let lifetime = Duration::from_millis(ATTEMPT_LIFETIME_MS);
    let now = Instant::now();
    let earliest = now.checked_sub(lifetime).unwrap_or(clock);
    let mut new_id = ids.on_demand();
    let request = |write: wire::Write| -> Result<WriteRequest, DecodeError> {
        let key = write.key.ok_or("received a write without a key")?;
        let is_named = write.id.is_some();
        let by_clock = |millis: Option<i64>| {
            let millis = u64::try_from(millis?).unwrap_or(0);
            clock.checked_add(Duration::from_millis(millis))
        };
        // A negative start time means that the write began before this process started.
        let before = write.started.filter(|started| *started < 0);
        let before = before.map(|started| Duration::from_millis(started.unsigned_abs()));
        let began = match before {
            Some(before) => clock.checked_sub(before),
            None => by_clock(write.started),
        };
        // Ignore a start time in the future. Older clients keep using the clock of the previous process at
        // this address.
        let began = began.filter(|began| *began <= now + MAX_DRIFT);
        let until = by_clock(write.deadline);
        let ttl = write.ttl.filter(|ttl| *ttl != 0);
        let value = write.value.map(|value| Value::of(&key, &value));
        Ok(WriteRequest {
            lifetime: ttl.map(Lifetime::For),
            value,
            update: None,
            may_restart: false,
            key,
            id: write.id.map_or_else(&mut new_id, WriteId::from),
            // A write with an id but no deadline may have been delayed while its caller tried another node.
            is_retry: write.is_retry.unwrap_or(false) || (is_named && until.is_none()),
            started: match is_named {
                true => began.unwrap_or(earliest),
                false => now,
            },
            deadline: until.unwrap_or(deadline).min(deadline),
            sent_to: SentTo::Nobody,
            condition: write.if_version.map(Condition::Version),
        })
    };
    let mut requests = Vec::with_capacity(writes.len());
    for request in writes.into_iter().map(request) {
        requests.push(request?);
    }
    Ok(requests)
}

/// Encodes a write for its primary. The start time and the deadline are given on the primary's clock.
pub fn from_request(request: &WriteRequest, (started, deadline): (i64, i64)) -> wire::Write {
    wire::Write {
        key: Some(request.key.clone()),
        value: request.value.as_ref().map(|value| value.to_vec()),
        id: Some(request.id.into()),
        is_retry: Some(request.is_retry),
        deadline: Some(deadline),
        started: Some(started),
        if_version: match request.condition {
            Some(Condition::Version(version)) => Some(version),
            Some(Condition::NoEntry) => Some(0),
            Some(Condition::Unchanged(_) | Condition::Evictable(_)) | None => None,
        },
        ttl: request.lifetime.map(Lifetime::remaining),
    }
}

impl From<WriteReply> for wire::WriteResult {
    fn from(reply: WriteReply) -> wire::WriteResult {
        let code = |version| wire::WriteResult::new(version, false, None, false);
        match reply {
            WriteReply::Done(done) => {
                wire::WriteResult::new(done.version, done.existed, None, done.is_unmet)
            }
            WriteReply::Counted(done, number) => wire::WriteResult {
                number: Some(number),
                ..WriteReply::Done(done).into()
            },
            WriteReply::NotPrimary => code(NOT_PRIMARY),
            WriteReply::Pending => code(PENDING),
            WriteReply::Refused(error) => wire::WriteResult {
                refusal_kind: error.kind().to_wire(),
                ..wire::WriteResult::new(0, false, String::from(error), false)
            },
        }
    }
}

impl From<wire::WriteResult> for WriteReply {
    fn from(result: wire::WriteResult) -> WriteReply {
        match (result.refused, result.version.unwrap_or(0)) {
            (Some(reason), _) => {
                WriteReply::Refused(StoreError::from_wire(result.refusal_kind, reason))
            }
            (None, NOT_PRIMARY) => WriteReply::NotPrimary,
            (None, PENDING) => WriteReply::Pending,
            (None, version) => {
                let outcome = WriteOutcome {
                    version,
                    existed: result.existed.unwrap_or(false),
                    is_undone: false,
                    is_unmet: result.differs.unwrap_or(false),
                };
                let number = result.number;
                Executed { outcome, number }.into()
            }
        }
    }
}
