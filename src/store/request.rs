//! `WriteRequest`: a write on its way from a client to its primary, and what comes back.

use std::time::Duration;

use super::placement::NodeId;
use super::types::{Mutation, expiry_of};
use super::versions::{Entry, Value};
use crate::refusal::StoreError;
use crate::sys::{Instant, random_bits};

/// Why a conditional write is refused while the cluster has legacy nodes.
const NO_VERSIONS: &str = "conditional writes are not supported while the cluster has legacy nodes, \
                           whose puts have no versions";

/// Why a write with an expiry is refused while the cluster has legacy nodes.
const NO_EXPIRY: &str = "a value cannot expire while the cluster has legacy nodes, which keep every \
                         value until it is deleted";

/// Names one write among all. Both numbers are random; the writes of one call may have successive
/// `number`s. A client of an older version keeps its `origin`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId {
    /// The first 64 bits.
    pub origin: i64,
    /// The last 64 bits.
    pub number: i64,
}

/// Makes names of writes, each from fresh random bits of the kernel.
///
/// There is no state that a copy of this process could have too: neither a child of `fork()` nor a
/// virtual machine that is copied while it runs. Assumed is that the kernel's bits differ in both: a
/// copied machine must tell its kernel so (VM Generation ID), or have had interrupts since then. A
/// write that was under way when the machine was copied has one name in both, and takes effect once.
#[derive(Debug, Default)]
pub struct WriteIds(());

impl WriteIds {
    /// A name that was not used before.
    pub fn next(&self) -> WriteId {
        let bits = random_bits();
        WriteId {
            origin: (bits >> 64) as i64,
            number: bits as i64,
        }
    }

    /// Names that were not used before, as many as are taken.
    pub fn several(&self) -> impl Iterator<Item = WriteId> + use<> {
        let first = self.next();
        (0..).map(move |nth| WriteId {
            number: first.number.wrapping_add(nth),
            ..first
        })
    }
}

/// One write, the same in all its attempts.
#[derive(Debug, Clone)]
pub struct WriteRequest {
    /// The key.
    pub key: Vec<u8>,
    /// The value. None deletes the key.
    pub value: Option<Value>,
    /// By this a primary recognizes another attempt.
    pub id: WriteId,
    /// An earlier attempt, which another process got, may have had effect.
    pub is_retry: bool,
    /// When the first attempt started, or before.
    pub started: Instant,
    /// The write must not start later. One that is not finished then is given up.
    pub deadline: Instant,
    /// Nothing is written unless it is met.
    pub condition: Option<Condition>,
    /// When the value expires. The primary gives the value that time, as the network counts it.
    pub expires: Option<Instant>,
    /// Where this process has sent the latest attempt.
    pub sent_to: SentTo,
}

/// Where an attempt of a write went.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SentTo {
    /// There was none yet.
    Nobody,
    /// To this process, as the primary of the key.
    Primary(NodeId),
    /// To a node that finds the primary itself.
    AnyNode,
}

impl WriteRequest {
    /// A write without a condition that starts now, and may take so long.
    pub fn new((key, value): Mutation, id: WriteId, time: Duration) -> WriteRequest {
        let started = Instant::now();
        WriteRequest {
            expires: expiry_of(value.as_ref()),
            key,
            value,
            id,
            is_retry: false,
            started,
            deadline: started + time,
            condition: None,
            sent_to: SentTo::Nobody,
        }
    }

    /// The next attempt. Only the process that got the last one knows what became of it, so for any
    /// other one it is a retry. That also holds after "not the primary": a call is sent again when its
    /// connection breaks, and the reply may be that of a new process.
    pub fn attempt(&mut self, to: SentTo) -> WriteRequest {
        self.is_retry |= match &self.sent_to {
            SentTo::Nobody => false,
            SentTo::Primary(_) => self.sent_to != to,
            SentTo::AnyNode => true,
        };
        self.sent_to = to;
        self.clone()
    }

    /// The milliseconds until the value expires, if it does: at least 1.
    pub fn ttl(&self) -> Option<i64> {
        let left = self.expires?.saturating_duration_since(Instant::now());
        Some(
            i64::try_from(left.as_micros().div_ceil(1_000))
                .unwrap_or(i64::MAX)
                .max(1),
        )
    }

    /// Does its result depend on what the key has? A deletion tells whether there was a value.
    pub fn depends_on_value(&self) -> bool {
        self.value.is_none() || self.condition.is_some()
    }

    /// Returns why a cluster with legacy nodes cannot execute this write, or None if it can.
    pub fn refusal_if_mixed(&self) -> Option<&'static str> {
        if self.expires.is_some() {
            return Some(NO_EXPIRY);
        }
        match self.condition {
            // This is how an expired value is deleted, which must keep working when a legacy node joins.
            Some(Condition::Version(0)) if self.value.is_none() => None,
            Some(Condition::Version(_)) => Some(NO_VERSIONS),
            Some(Condition::Unchanged(_)) | None => None,
        }
    }
}

/// On what a write depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// A client's: the key has this version; 0: it has no value. A tombstone counts as no value.
    Version(i64),
    /// That of a copy from a legacy node: nothing has been written since this version.
    Unchanged(i64),
}

impl Condition {
    /// The outcome of a write if this is not met by what the key has at that time. None if it is
    /// met. An expired value is none, but has its version until it is deleted or replaced.
    ///
    /// The version of an entry never returns, so only "no value" can be met after it was not.
    pub fn unmet(self, held: Option<&Entry>, unix_millis: i64) -> Option<WriteOutcome> {
        let version = held.map_or(0, |entry| entry.version);
        let existed = held.is_some_and(|entry| !entry.is_tombstone());
        let has_expired = held.is_some_and(|entry| entry.has_expired(unix_millis));
        let is_met = match self {
            Condition::Version(0) => !existed || has_expired,
            Condition::Version(wanted) | Condition::Unchanged(wanted) => wanted == version,
        };
        (!is_met).then_some(WriteOutcome {
            version: if existed { version } else { 0 },
            existed,
            is_undone: false,
            is_unmet: true,
        })
    }
}

/// What became of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriteOutcome {
    /// The version that it wrote, or that its undo wrote. If its condition was not met, the one
    /// that the key had, 0 without a value.
    pub version: i64,
    /// Was there a value before?
    pub existed: bool,
    /// It was given up, and what the key had before was restored.
    pub is_undone: bool,
    /// Its condition was not met, and nothing was written. The Thrift interface calls this `differs`.
    pub is_unmet: bool,
}

impl WriteOutcome {
    /// That of a write which has had no effect and never will.
    pub const UNDONE: WriteOutcome = WriteOutcome {
        version: 0,
        existed: false,
        is_undone: true,
        is_unmet: false,
    };
}

/// The reply of a primary to a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteReply {
    /// It has taken effect.
    Done(WriteOutcome),
    /// The process is not the primary of the key, and did nothing.
    NotPrimary,
    /// It may be in progress: ask again with the same id.
    Unfinished,
    /// The write was refused. A refusal by a primary is final, but a node that forwards the write may
    /// also report an unknown outcome.
    Refused(StoreError),
}

impl WriteReply {
    /// The result of the write. None if it needs another attempt.
    pub fn into_result(self) -> Option<Result<WriteOutcome, StoreError>> {
        match self {
            WriteReply::Done(outcome) => Some(Ok(outcome)),
            WriteReply::Refused(why) => Some(Err(why)),
            WriteReply::NotPrimary | WriteReply::Unfinished => None,
        }
    }
}

/// A write that has its version. Each owner gets a copy of it.
#[derive(Debug, Clone)]
pub struct PendingWrite {
    /// Its id. None only for a replay of an entry whose write is not known.
    pub id: Option<WriteId>,
    /// Its number among the writes of this process.
    pub sequence: i64,
    /// What the owners get.
    pub entry: Entry,
    /// The version that it must follow directly, because it depends on that one.
    pub replaces: Option<i64>,
    /// What its caller gets.
    pub outcome: WriteOutcome,
    /// An owner must keep it whether it has room or not.
    pub must_keep: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_is_a_retry_once_another_process_may_have_got_one() {
        let at =
            |generation| SentTo::Primary(NodeId::new("10.0.0.1:1".parse().unwrap(), generation));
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
