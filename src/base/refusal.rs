//! Why a store refused a call: a [`RefusalKind`] for programs, and a reason for people.

use std::borrow::Cow;
use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::diststore as wire;

/// Part of every reason that leaves the outcome of a write unknown.
pub(crate) const MAY_HAVE_TAKEN_EFFECT: &str = "may have taken effect";

/// Part of the reason for a write whose replicas did not reply before its deadline.
pub(crate) const NOT_IN_TIME: &str = "could not be reached in time";

/// The start of every denial. The interface fixes these words, because many methods declare no exception that could
/// carry a kind.
pub(crate) const ACCESS_DENIED: &str = "access denied: ";

/// The kind of a refusal, which tells a caller what happened to its write and what to do next.
///
/// [`OutcomeUnknown`](RefusalKind::OutcomeUnknown) is the only kind after which a write may have taken
/// effect. Every other kind, including those of later versions, means that it has not and never will.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RefusalKind {
    /// The node stopped waiting for the write, which may or may not have taken effect. Read the key before
    /// repeating a write that must not be applied twice.
    OutcomeUnknown,
    /// The node cannot serve the call at the moment. Try again later, or at another node.
    Unavailable,
    /// A key, a value or the whole call is larger than the node accepts.
    OverLimit,
    /// A replica has run out of memory or disk space.
    OutOfSpace,
    /// This cluster does not support the operation, for example because it has legacy nodes.
    Unsupported,
    /// The call is malformed, or an argument is out of range.
    Invalid,
    /// The write was rolled back, for example because it raced with another write. A new write may succeed.
    Aborted,
    /// An increment found a value that is not a signed 64-bit decimal number.
    NotANumber,
    /// The result of an increment would not fit into a signed 64-bit number.
    Overflow,
    /// The node did not send a kind, or sent one that this version does not know.
    Other,
    /// The caller lacks a right. The reason names the user and the right.
    Denied,
}

/// The number on the wire for each kind. `Other` has none.
const WIRE_KINDS: [(RefusalKind, wire::RefusalKind); 10] = [
    (
        RefusalKind::OutcomeUnknown,
        wire::RefusalKind::OUTCOME_UNKNOWN,
    ),
    (RefusalKind::Unavailable, wire::RefusalKind::UNAVAILABLE),
    (RefusalKind::OverLimit, wire::RefusalKind::OVER_LIMIT),
    (RefusalKind::OutOfSpace, wire::RefusalKind::OUT_OF_SPACE),
    (RefusalKind::Unsupported, wire::RefusalKind::UNSUPPORTED),
    (RefusalKind::Invalid, wire::RefusalKind::INVALID),
    (RefusalKind::Aborted, wire::RefusalKind::ABORTED),
    (RefusalKind::NotANumber, wire::RefusalKind::NOT_A_NUMBER),
    (RefusalKind::Overflow, wire::RefusalKind::OVERFLOW),
    (RefusalKind::Denied, wire::RefusalKind::DENIED),
];

impl RefusalKind {
    /// Returns a refusal of this kind with the given reason.
    pub fn because(self, reason: impl Into<Cow<'static, str>>) -> StoreError {
        StoreError {
            kind: self,
            reason: reason.into(),
            is_disk_full: false,
        }
    }

    /// Decodes the kind that a peer sent.
    pub(crate) fn from_wire(kind: Option<wire::RefusalKind>) -> RefusalKind {
        let known = WIRE_KINDS
            .iter()
            .find(|(_, on_wire)| Some(*on_wire) == kind);
        known.map_or(RefusalKind::Other, |(kind, _)| *kind)
    }

    /// Encodes this kind for a peer.
    pub(crate) fn to_wire(self) -> Option<wire::RefusalKind> {
        let known = WIRE_KINDS.iter().find(|(kind, _)| *kind == self);
        known.map(|(_, on_wire)| *on_wire)
    }
}

/// A store's refusal of a call or of one write. [`RefusalKind::because`] makes one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct StoreError {
    kind: RefusalKind,
    reason: Cow<'static, str>,
    /// Distinguishes a full disk from full memory, which have the same kind.
    is_disk_full: bool,
}

impl StoreError {
    /// Turns the refusal of one attempt into the unknown outcome of the whole write.
    pub(crate) fn after_earlier_attempt(self) -> StoreError {
        let reason = format!("{self}; an earlier attempt {MAY_HAVE_TAKEN_EFFECT}");
        RefusalKind::OutcomeUnknown.because(reason)
    }

    /// Returns the kind of this refusal.
    pub fn kind(&self) -> RefusalKind {
        self.kind
    }

    /// Returns the explanation for people. Its wording may change between versions.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Returns true if the write may have taken effect in spite of this error.
    pub fn may_have_taken_effect(&self) -> bool {
        self.kind == RefusalKind::OutcomeUnknown
    }

    /// Returns the refusal of a caller that lacks a right.
    pub(crate) fn denied(why: impl Display) -> StoreError {
        RefusalKind::Denied.because(format!("{ACCESS_DENIED}{why}"))
    }

    /// Returns the refusal of a write for which a disk has no room.
    pub(crate) fn disk_full(reason: String) -> StoreError {
        StoreError {
            is_disk_full: true,
            ..RefusalKind::OutOfSpace.because(reason)
        }
    }

    /// Returns true if the write was refused because a disk is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// Decodes a refusal from the two fields in which it travels.
    pub(crate) fn from_wire(kind: Option<wire::RefusalKind>, reason: String) -> StoreError {
        RefusalKind::from_wire(kind).because(reason)
    }
}

/// Keeps only the reason, for the functions that report their errors as text.
impl From<StoreError> for String {
    fn from(error: StoreError) -> String {
        error.reason.into_owned()
    }
}

/// Makes the `Refused` exception of the Thrift interface.
impl From<StoreError> for thrift::Error {
    fn from(error: StoreError) -> thrift::Error {
        let refused = wire::Refused {
            kind: error.kind.to_wire(),
            reason: Some(error.into()),
        };
        refused.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_the_interface_survives_the_wire() {
        for on_wire in wire::RefusalKind::ENUM_VALUES {
            let kind = RefusalKind::from_wire(Some(*on_wire));
            assert_eq!(kind.to_wire(), Some(*on_wire));
        }
    }

    #[test]
    fn an_unknown_kind_counts_as_other() {
        assert_eq!(
            RefusalKind::from_wire(Some(wire::RefusalKind(99))),
            RefusalKind::Other
        );
    }
}
