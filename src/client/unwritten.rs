//! `Unwritten`: what a client is told when not all of several writes were made.

use std::collections::BTreeMap;

use crate::error::Error;
use crate::refusal::RefusalKind;
use crate::store::request::WriteOutcome;
use crate::sys::Instant;

/// Why not all of several writes were made.
pub(crate) enum Unwritten {
    /// That of this index was refused. Before it every key has its last value. 0 for any other error.
    Refused(usize, Error),
    /// Some got no result in time.
    Late(Late),
}

/// Writes without a result.
pub(crate) struct Late {
    /// Their indexes, at least one.
    pub indexes: Vec<usize>,
    /// They may have taken effect, or may do so until then.
    pub until: Instant,
    pub reason: Error,
}

impl Late {
    /// Does the store perhaps reply, but takes long? Not if nothing listens where it was.
    pub fn may_be_slow(&self) -> bool {
        matches!(self.reason, Error::Timeout(..) | Error::Remote(..))
    }
}

/// Was a write refused because its owners did not reply to the node that was called in time?
fn is_late(error: &Error) -> bool {
    matches!(
        error.refusal_kind(),
        Some(RefusalKind::OutcomeUnknown | RefusalKind::Unavailable)
    )
}

/// The results of several writes, none for those that got none in time; until when these may take effect;
/// and why they got none.
pub(super) type WriteResults = (
    Vec<Option<Result<WriteOutcome, Error>>>,
    Instant,
    Option<Error>,
);

/// Whether each key had a value, if all were written. `sent` has the index of each key's write.
pub(super) fn existed(
    sent: BTreeMap<&[u8], usize>,
    (results, until, mut failure): WriteResults,
) -> Result<BTreeMap<&[u8], bool>, Unwritten> {
    let (mut has_value, mut refused, mut indexes) = (Vec::new(), None, Vec::new());
    for ((key, at), result) in sent.into_iter().zip(results) {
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
            Some(Ok(outcome)) => has_value.push((key, outcome.existed)),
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
        (None, None) => Ok(BTreeMap::from_iter(has_value)),
    }
}
