//! The types that describe a write: its id, the request that travels to the primary, the condition, and the
//! primary's reply.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::features::Feature;
use super::large::Attachment;
use super::lifetime::Lifetime;
use super::placement::{Key, KeyBytes, ProcessId};
use super::transactions::Step;
use super::types::Mutation;
use super::updates::Update;
use super::versions::{Entry, Value};
use crate::base::refusal::{MAY_HAVE_TAKEN_EFFECT, RefusalKind, StoreError};
use crate::sys::{Instant, random_bits};

/// The unique id of a write, by which nodes recognize a retry.
///
/// Both halves are random, except that the writes of one call may have consecutive values of `number`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId {
    /// The first 64 bits of the id.
    pub origin: i64,
    /// The last 64 bits of the id.
    pub number: i64,
}

impl WriteId {
    /// Marks a write that gets its id when its first attempt leaves a `WriteQueue`. Nobody else sees this id.
    pub(crate) const UNASSIGNED: WriteId = WriteId {
        origin: i64::MIN,
        number: i64::MIN,
    };
}

/// Generates write ids from fresh random bits that it gets from the kernel.
///
/// The generator keeps no state. A child of `fork()` or a clone of a running virtual machine therefore does
/// not repeat the ids of its parent, provided that the two kernels return different bits. For a clone, this
/// requires that its kernel is told about the cloning (VM Generation ID) or has handled interrupts since then.
///
/// A write that had been sent when the machine was cloned has the same id in both machines, so it takes
/// effect only once.
#[derive(Debug, Default)]
pub struct WriteIds(());

impl WriteIds {
    /// Returns a new id.
    pub fn next(&self) -> WriteId {
        let bits = random_bits();
        WriteId {
            origin: (bits >> 64) as i64,
            number: bits as i64,
        }
    }

    /// Returns an endless series of new ids, which have the same `origin` and consecutive values of `number`.
    pub fn several(&self) -> impl Iterator<Item = WriteId> + use<> {
        let first = self.next();
        (0..).map(move |nth| WriteId {
            number: first.number.wrapping_add(nth),
            ..first
        })
    }

    /// Works like [`several`](WriteIds::several), but makes no system call until an id is needed.
    pub(crate) fn on_demand(&self) -> impl FnMut() -> WriteId + use<> {
        let mut series = None;
        move || {
            let series = series.get_or_insert_with(|| WriteIds(()).several());
            series.next().expect("the series is endless")
        }
    }
}

/// A write that a client has requested. All attempts of the write have the same id and the same deadline.
#[derive(Debug, Clone)]
pub struct WriteRequest {
    /// The key to write. It must not change, because `point` is derived from it.
    pub key: KeyBytes,
    /// The key's point on the ring, so that a process hashes the key only once.
    pub(crate) point: u32,
    /// The new value. It is None for a deletion, an increment and a touch.
    pub value: Option<Value>,
    /// How the new entry derives from the key's current entry, if it does.
    pub update: Option<Update>,
    /// The id by which a primary recognizes further attempts of this write.
    pub id: WriteId,
    /// True if an earlier attempt may have reached a different process, and may have taken effect there.
    pub is_retry: bool,
    /// The time at which the first attempt started, or an earlier time.
    pub started: Instant,
    /// The time after which no primary may start the write. If the write is still pending at this time, the
    /// primary tries to roll it back.
    pub deadline: Instant,
    /// The condition that the key must meet for the write to take effect, if there is one.
    pub condition: Option<Condition>,
    /// How long the value lives, if it expires.
    pub lifetime: Option<Lifetime>,
    /// The destination of the latest attempt that this process has sent.
    pub sent_to: SentTo,
    /// True if this process chose the id, and starts the write again under a new id if it is rolled back.
    pub may_restart: bool,
    /// True if no other attempt exists, and none can begin until this one has returned. That is so if the primary's own
    /// process sends the write for the first time and chooses its id. A result that it returns need not be cached.
    pub(crate) is_only_attempt: bool,
    /// The write's position among the writes of its caller.
    pub(crate) position: usize,
}

/// Everything that a caller can ask of a write, apart from its key and its value.
#[derive(Debug, Clone, Copy, Default)]
pub struct Terms {
    /// The condition that the key must meet for the write to take effect, if there is one.
    pub condition: Option<Condition>,
    /// How the new entry derives from the key's current entry, if it does.
    pub update: Option<Update>,
    /// How long the value lives, if it expires.
    pub lifetime: Option<Lifetime>,
}

impl Terms {
    /// Returns the terms of an ordinary write or deletion.
    pub fn write(if_version: Option<i64>) -> Terms {
        Terms {
            condition: if_version.map(Condition::Version),
            ..Terms::default()
        }
    }

    /// Returns the terms of a write whose value expires after `ttl`.
    pub fn expiring(ttl: Duration, if_version: Option<i64>) -> Terms {
        Terms {
            lifetime: Lifetime::of_ttl(ttl),
            ..Terms::write(if_version)
        }
    }

    /// Returns the terms of an increment. `ttl` applies if the increment creates the key.
    pub fn increment(amount: i64, ttl: Option<Duration>) -> Terms {
        Terms {
            condition: None,
            update: Some(Update::Increment(amount)),
            lifetime: ttl.and_then(Lifetime::of_ttl),
        }
    }

    /// Returns the terms of a touch.
    pub fn touch(ttl: Option<Duration>, if_version: Option<i64>) -> Terms {
        Terms {
            condition: if_version.map(Condition::Version),
            update: Some(Update::Touch),
            lifetime: ttl.and_then(Lifetime::of_ttl),
        }
    }

    /// Returns the terms of a write that keeps the expiry.
    pub fn keep_ttl(if_version: Option<i64>) -> Terms {
        Terms {
            condition: if_version.map(Condition::Version),
            update: Some(Update::KeepTtl),
            lifetime: None,
        }
    }
}

/// The destination of an attempt of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SentTo {
    /// No attempt has been sent yet.
    Nobody,
    /// The attempt was sent directly to this primary.
    Primary(ProcessId),
    /// The attempt was sent to a node that forwards it, so the sender does not know which primary received it.
    AnyNode,
}

impl WriteRequest {
    /// Creates an unconditional write that starts at once. Its deadline is `time` after its start.
    pub fn new((key, value): Mutation, id: WriteId, time: Duration) -> WriteRequest {
        WriteRequest::of(Key::new(&key), value, id, Instant::now(), time)
    }

    /// Works like [`new`](WriteRequest::new) for a caller that has hashed the key and read the clock.
    pub(crate) fn of(
        key: Key<'_>,
        value: Option<Value>,
        id: WriteId,
        started: Instant,
        time: Duration,
    ) -> WriteRequest {
        WriteRequest {
            key: KeyBytes::from(key.bytes),
            point: key.point,
            lifetime: value.as_ref().and_then(Lifetime::of_value),
            value,
            id,
            is_retry: false,
            started,
            deadline: started + time,
            condition: None,
            update: None,
            sent_to: SentTo::Nobody,
            may_restart: false,
            is_only_attempt: false,
            position: 0,
        }
    }

    /// Returns the key with its point.
    pub(crate) fn key(&self) -> Key<'_> {
        Key {
            point: self.point,
            bytes: &self.key,
        }
    }

    /// Returns the bytes that the new value adds to a message, or 0 if there is none.
    pub(crate) fn value_len(&self) -> usize {
        self.value.as_ref().map_or(0, Value::len_with_patch)
    }

    /// Returns the attachment of the new value, if that is large.
    pub(crate) fn attachment(&self) -> Option<&Attachment> {
        self.value.as_ref()?.attachment()
    }

    /// Returns this write with the given terms.
    pub fn with(mut self, terms: Terms) -> WriteRequest {
        self.condition = terms.condition;
        self.update = terms.update;
        self.lifetime = terms.lifetime.or(self.lifetime);
        self
    }

    /// Turns a write that was rolled back into a new write with the same deadline.
    pub fn restart(&mut self, id: WriteId) {
        self.id = id;
        self.started = Instant::now();
        self.is_retry = false;
        self.sent_to = SentTo::Nobody;
    }

    /// Records that the next attempt goes to `to`, and returns the request to send.
    ///
    /// Only the process that received an attempt knows its result. The write is therefore marked as a retry
    /// as soon as its attempts may have reached two different processes.
    pub fn attempt(&mut self, to: SentTo) -> WriteRequest {
        self.address(to);
        self.clone()
    }

    /// Works like [`attempt`](WriteRequest::attempt) for a caller that sends this very request.
    pub(crate) fn address(&mut self, to: SentTo) {
        // This also applies if the previous reply was "not the primary". A call is resent when its connection
        // breaks, so that reply may have come from a new process after the old process executed the write.
        self.is_retry |= match &self.sent_to {
            SentTo::Nobody => false,
            SentTo::Primary(_) => self.sent_to != to,
            SentTo::AnyNode => true,
        };
        self.sent_to = to;
    }

    /// Returns the time to live that begins when this write takes effect, in milliseconds. Returns None if the
    /// value gets a date, keeps its expiry or does not expire. `has_value` says whether the key has a value before.
    pub fn own_ttl(&self, has_value: bool) -> Option<i64> {
        let keeps_expiry =
            has_value && matches!(self.update, Some(Update::Increment(_) | Update::KeepTtl));
        match self.lifetime? {
            lifetime @ Lifetime::For(_) if !keeps_expiry && self.step().is_none() => {
                Some(lifetime.remaining())
            }
            _ => None,
        }
    }

    /// Returns true if the result of this write depends on the key's current entry. This is the case for a
    /// conditional write, for an update, and for a deletion, which reports whether the key had a value.
    pub fn depends_on_value(&self) -> bool {
        self.is_deletion() || !self.is_plain()
    }

    /// Returns true if this write deletes its key.
    pub fn is_deletion(&self) -> bool {
        self.value.is_none() && self.update.is_none()
    }

    /// Returns true if this write has the same effect whatever entry it replaces.
    pub fn is_plain(&self) -> bool {
        self.condition.is_none() && self.update.is_none()
    }

    /// Returns the amount that this write adds, or None if it is not an increment.
    pub fn amount(&self) -> Option<i64> {
        match self.update {
            Some(Update::Increment(amount)) => Some(amount),
            Some(Update::Touch | Update::KeepTtl | Update::Step(_)) | None => None,
        }
    }

    /// Returns the step of a transaction that this write takes, if any.
    pub(crate) fn step(&self) -> Option<Step> {
        match self.update {
            Some(Update::Step(step)) => Some(step),
            _ => None,
        }
    }

    /// Returns true if this write has an effect only on a key whose value has expired.
    pub(crate) fn is_expiry(&self) -> bool {
        self.is_deletion() && self.condition == Some(Condition::Version(0))
    }

    /// Adapts the refusal of one attempt to the whole write. An attempt at another process may have taken effect,
    /// and only an absent member may know of it.
    pub fn refusal_of_attempt(&self, refusal: StoreError) -> StoreError {
        if self.is_retry {
            refusal.after_earlier_attempt()
        } else {
            refusal
        }
    }

    /// Returns why a cluster with legacy nodes cannot execute this write, or None if it can.
    pub fn refusal_if_mixed(&self) -> Option<StoreError> {
        if self.lifetime.is_some() && !self.is_deletion() {
            return Some(Feature::Expiry.refusal());
        }
        match self.condition {
            // This is how an expired value is deleted, which must keep working when a legacy node joins.
            Some(Condition::Version(0)) if self.value.is_none() => None,
            Some(Condition::Version(_) | Condition::NoEntry | Condition::Evictable(_)) => {
                Some(Feature::Conditions.refusal())
            }
            Some(Condition::Unchanged(_)) | None => None,
        }
    }
}

/// The condition of a conditional write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The key must have this version. Version 0 means that the key must have no value, which is also true of
    /// a deleted key. Clients use this condition.
    Version(i64),
    /// The key must have no entry, not even a tombstone. It has then not been created and deleted again since it
    /// was found without an entry.
    NoEntry,
    /// The key must not have been written since it had this version. A node uses this condition when it copies
    /// a value from a legacy node.
    Unchanged(i64),
    /// The key must still have this version, which its primary has chosen to evict.
    Evictable(i64),
}

impl Condition {
    /// Checks the condition against `held`, the key's entry at the cluster time `unix_millis`. Returns None if
    /// the condition is met. Otherwise returns the result that the write's caller gets.
    ///
    /// An expired value meets the condition "no value", but it also keeps its version until it is deleted or
    /// replaced. A key never returns to an earlier version, so only "no value" and "no entry" can be met after they
    /// have failed once.
    pub fn unmet(self, held: Option<&Entry>, unix_millis: i64) -> Option<WriteOutcome> {
        let version = held.map_or(0, |entry| entry.version);
        let existed = held.is_some_and(|entry| !entry.is_tombstone());
        let has_expired = held.is_some_and(|entry| entry.has_expired(unix_millis));
        let is_met = match self {
            Condition::Version(0) => !existed || has_expired,
            // Mutation: `held.is_none()` → `!existed` fails `created_and_deleted_while_it_ran`.
            Condition::NoEntry => held.is_none(),
            Condition::Version(wanted)
            | Condition::Unchanged(wanted)
            // Mutation: `wanted == version` → `true` fails `one_condition`.
            | Condition::Evictable(wanted) => wanted == version,
        };
        if is_met {
            return None;
        }
        Some(WriteOutcome {
            // A client sees a deleted key as version 0, not as the version of its tombstone.
            version: if existed { version } else { 0 },
            existed,
            is_undone: false,
            is_unmet: true,
        })
    }
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WriteOutcome {
    /// The version that the write created, or the version of its rollback. If the condition was not met, this
    /// is the version that the key had, or 0 if the key had no value.
    pub version: i64,
    /// True if the key had a value before the write.
    pub existed: bool,
    /// True if the write was refused or rolled back, so that the key kept its previous value.
    pub is_undone: bool,
    /// True if the write's condition was not met, so that nothing was written. The Thrift interface calls this
    /// field `differs`.
    pub is_unmet: bool,
}

impl WriteOutcome {
    /// The result of a write that has not taken effect and never will.
    pub const UNDONE: WriteOutcome = WriteOutcome {
        version: 0,
        existed: false,
        is_undone: true,
        is_unmet: false,
    };
}

/// What the caller of an executed write receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Executed {
    /// The result of the write.
    pub outcome: WriteOutcome,
    /// For an increment, the key's number directly after it.
    pub number: Option<i64>,
}

impl Executed {
    /// Returns the number that an increment has produced.
    ///
    /// # Errors
    /// Fails if the result has no number.
    pub fn sum(self) -> Result<i64, StoreError> {
        self.number.ok_or_else(|| {
            RefusalKind::OutcomeUnknown.because(format!(
                "the increment {MAY_HAVE_TAKEN_EFFECT}, but its result is no longer known"
            ))
        })
    }
}

/// A primary's reply to one attempt of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteReply {
    /// The write has been executed. It has taken effect, unless the result says that its condition was not met.
    Done(WriteOutcome),
    /// An increment has been executed, and has left the key with this number.
    Counted(WriteOutcome, i64),
    /// The process is not the primary of the key, and it did not execute this attempt.
    NotPrimary,
    /// The write has no result yet and may be in progress. The sender should retry with the same id.
    Pending,
    /// The write was refused. A refusal by a primary is final, but a node that forwards the write may
    /// also report an unknown outcome.
    Refused(StoreError),
}

impl WriteReply {
    /// Returns the result of the write, or None if the write needs another attempt.
    pub fn into_result(self) -> Option<Result<Executed, StoreError>> {
        let executed = |outcome, number| Some(Ok(Executed { outcome, number }));
        match self {
            WriteReply::Done(outcome) => executed(outcome, None),
            WriteReply::Counted(outcome, number) => executed(outcome, Some(number)),
            WriteReply::Refused(error) => Some(Err(error)),
            WriteReply::NotPrimary | WriteReply::Pending => None,
        }
    }
}

impl From<Executed> for WriteReply {
    fn from(Executed { outcome, number }: Executed) -> WriteReply {
        match number {
            Some(number) => WriteReply::Counted(outcome, number),
            None => WriteReply::Done(outcome),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_is_a_retry_once_another_process_may_have_got_one() {
        let at =
            |generation| SentTo::Primary(ProcessId::new("10.0.0.1:1".parse().unwrap(), generation));
        let retries = |attempts: [SentTo; 3]| {
            let id = WriteIds::default().next();
            let mut request = WriteRequest::new((Vec::new(), None), id, Duration::ZERO);
            attempts.map(|to| request.attempt(to).is_retry)
        };
        assert_eq!(retries([at(1), at(1), at(2)]), [false, false, true]);
        assert_eq!(retries([at(1), at(2), at(2)]), [false, true, true]);
        assert_eq!(
            retries([SentTo::AnyNode, SentTo::AnyNode, at(1)]),
            [false, true, true]
        );
    }
}
