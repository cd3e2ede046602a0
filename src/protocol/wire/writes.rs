//! Encodes and decodes write requests, replicated writes and write results.

use std::time::Duration;

use super::DecodeError;
use crate::base::refusal::StoreError;
use crate::diststore as wire;
use crate::protocol::lifetime::Lifetime;
use crate::protocol::placement::Key;
use crate::protocol::request::{
    Condition, Executed, WriteId, WriteIds, WriteOutcome, WriteReply, WriteRequest,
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
    let mut decode = request_decoder(deadline, clock, ids);
    let mut requests = Vec::with_capacity(writes.len());
    for write in writes {
        let key = write.key.as_ref().ok_or("received a write without a key")?;
        requests.push(decode(key, write.value.as_deref(), &write));
    }
    Ok(requests)
}

/// Returns a function that works like [`to_requests`] for one write. It takes the key and the value separately.
pub(crate) fn request_decoder(
    deadline: Instant,
    clock: Instant,
    ids: &WriteIds,
) -> impl FnMut(&[u8], Option<&[u8]>, &wire::Write) -> WriteRequest {
    // No caller retries a write that is older than this.
    let lifetime = Duration::from_millis(ATTEMPT_LIFETIME_MS);
    let now = Instant::now();
    let earliest = now.checked_sub(lifetime).unwrap_or(clock);
    let mut new_id = ids.on_demand();
    move |key, value, write| {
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
        // Ignore a start time in the future. A client may still use the clock of the previous process at this address.
        let began = began.filter(|began| *began <= now + MAX_DRIFT);
        let until = by_clock(write.deadline);
        let ttl = write.ttl.filter(|ttl| *ttl != 0);
        let id = write.id.clone().map_or_else(&mut new_id, WriteId::from);
        let started = if is_named {
            began.unwrap_or(earliest)
        } else {
            now
        };
        let value = value.map(|value| Value::of(key, value));
        let mut request = WriteRequest::of(Key::new(key), value, id, started, Duration::ZERO);
        request.deadline = until.unwrap_or(deadline).min(deadline);
        request.lifetime = ttl.map(Lifetime::For);
        request.condition = write.if_version.map(Condition::Version);
        // A write with an id but no deadline may have been delayed while its caller tried another node.
        request.is_retry = write.is_retry.unwrap_or(false) || (is_named && until.is_none());
        request
    }
}

/// Encodes a write for its primary. The start time and the deadline are given on the primary's clock.
pub fn from_request(request: &WriteRequest, (started, deadline): (i64, i64)) -> wire::Write {
    wire::Write {
        key: Some(request.key.to_vec()),
        value: request.value.as_ref().map(|value| value.to_vec()),
        id: Some(request.id.into()),
        is_retry: Some(request.is_retry),
        deadline: Some(deadline),
        started: Some(started),
        if_version: if_version_of(request),
        ttl: request.lifetime.map(Lifetime::remaining),
    }
}

/// Returns the Thrift form of a write's condition.
pub(super) fn if_version_of(request: &WriteRequest) -> Option<i64> {
    match request.condition? {
        Condition::Version(version) => Some(version),
        Condition::NoEntry => Some(0),
        Condition::Unchanged(_) | Condition::Evictable(_) => None,
    }
}

impl From<WriteReply> for wire::WriteResult {
    fn from(reply: WriteReply) -> wire::WriteResult {
        let code = |version| wire::WriteResult {
            version: Some(version),
            existed: Some(false),
            differs: Some(false),
            ..wire::WriteResult::default()
        };
        match reply {
            WriteReply::Done(done) => wire::WriteResult {
                existed: Some(done.existed),
                differs: Some(done.is_unmet),
                ..code(done.version)
            },
            WriteReply::Counted(done, number) => wire::WriteResult {
                number: Some(number),
                ..WriteReply::Done(done).into()
            },
            WriteReply::NotPrimary => code(NOT_PRIMARY),
            WriteReply::Pending => code(PENDING),
            WriteReply::Refused(error) => wire::WriteResult {
                refusal_kind: error.kind().to_wire(),
                refused: Some(error.into()),
                ..code(0)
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
