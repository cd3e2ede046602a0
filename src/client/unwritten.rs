//! `Unwritten`: reports which writes of a batch failed, and why.

use crate::base::error::Error;
use crate::base::refusal::RefusalKind;
use crate::protocol::request::Executed;
use crate::sys::Instant;

/// The reason why a batch of writes did not complete.
pub(crate) enum Unwritten {
    /// A write was refused. The index is the first write that is not known to have succeeded, so every key
    /// before it has its final value. The index is 0 if the call failed as a whole.
    Refused(usize, Error),
    /// Some writes got no result in time.
    Late(Late),
}

/// The writes of a batch that got no result in time.
pub(crate) struct Late {
    /// The indexes of these writes in the batch. Never empty.
    pub indexes: Vec<usize>,
    /// The writes may have taken effect already, or may still take effect until this time.
    pub until: Instant,
    pub reason: Error,
}

impl Late {
    /// Returns true if the store may merely be slow, because a call timed out or a node replied.
    pub fn may_be_slow(&self) -> bool {
        matches!(self.reason, Error::Timeout(..) | Error::Remote(..))
    }
}

/// Returns true if a write failed because the node that was called could not complete it in time.
fn is_late(error: &Error) -> bool {
    matches!(
        error.refusal_kind(),
        Some(RefusalKind::OutcomeUnknown | RefusalKind::Unavailable)
    )
}

/// The outcome of a batch of writes, in three parts: the result of each write (`None` if it got no result in
/// time), the time until which those writes may still take effect, and the reason why they got no result.
pub(super) type WriteResults = (Vec<Option<Result<Executed, Error>>>, Instant, Option<Error>);

/// Returns whether each key had a value before, provided that all writes succeeded. `sent` has the index of
/// each key's write in the caller's batch.
pub(super) fn existed(
    sent: &[usize],
    (results, until, mut failure): WriteResults,
) -> Result<Vec<bool>, Unwritten> {
    let (mut has_value, mut refused, mut indexes) = (Vec::new(), None, Vec::new());
    for (&at, result) in sent.iter().zip(results) {
        match result {
            Some(Err(e)) if is_late(&e) => {
                indexes.push(at);
                // An unknown outcome must not be hidden behind a write that was rolled back.
                if failure
                    .as_ref()
                    .is_none_or(|known| !known.may_have_taken_effect())
                {
                    failure = Some(e);
                }
            }
            Some(Ok(done)) => has_value.push(done.outcome.existed),
            Some(Err(e)) if refused.as_ref().is_none_or(|(first, _)| at < *first) => {
                refused = Some((at, e));
            }
            Some(Err(_)) => (),
            None => indexes.push(at),
        }
    }
    indexes.sort_unstable();
    match (refused, failure) {
        (Some((at, reason)), _) => {
            let first = indexes.first().map_or(at, |late| at.min(*late));
            Err(Unwritten::Refused(first, reason))
        }
        (None, Some(reason)) => Err(Unwritten::Late(Late {
            indexes,
            until,
            reason,
        })),
        (None, None) => Ok(has_value),
    }
}
