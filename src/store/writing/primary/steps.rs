//! What the primary does differently for the [steps](Step) of transactions, and for keys that hold an intent.

use super::Primary;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::features::Feature;
use crate::protocol::large::Link;
use crate::protocol::request::{WriteOutcome, WriteRequest};
use crate::protocol::transactions::{INTENT_OVERHEAD, Intent, Step, Verdict, is_record};
use crate::protocol::updates::Update;
use crate::protocol::versions::{Entry, Value, above_next};
use crate::store::rebalance::WriteTicket;

impl Primary {
    /// Checks that the request writes an intent or a commit record only if it is a step, and that this is possible.
    pub(super) fn check_reserved(
        &self,
        request: &WriteRequest,
        before: Option<&Entry>,
    ) -> Result<(), StoreError> {
        if request.value.as_deref().and_then(Intent::within).is_some() {
            return Err(RefusalKind::Invalid
                .because("the value begins with bytes that are reserved for transactions"));
        }
        let is_link = request.value.as_deref().and_then(Link::within).is_some();
        let keeps_value = matches!(request.update, None | Some(Update::Step(Step::Lock(_))));
        if is_link && !(keeps_value && request.attachment().is_some()) {
            return Err(RefusalKind::Invalid
                .because("the value begins with bytes that are reserved for large values"));
        }
        match request.step() {
            None if is_record(&request.key) && !request.is_expiry() => {
                Err(RefusalKind::Invalid.because("the key is reserved for transactions"))
            }
            Some(Step::Lock(_)) if Intent::of(before).is_none() => {
                let both = before.map_or(0, Entry::value_len)
                    + request.value.as_deref().map_or(0, <[u8]>::len);
                let max = self.view.max_stored() - INTENT_OVERHEAD;
                if both <= max {
                    return Ok(());
                }
                Err(RefusalKind::OverLimit.because(format!(
                    "the old and the new value of a key have {both} bytes together, but a transaction can hold \
                     at most {max}"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the present members can take a step. What has begun can always be ended.
    pub(super) fn require_for_step(
        &self,
        step: Step,
        request: &WriteRequest,
    ) -> Result<(), StoreError> {
        match step {
            Step::Release(..) => Ok(()),
            Step::Record if request.value.is_none() => Ok(()),
            Step::Lock(_) | Step::Record => self.view.require(Feature::Transactions),
        }
    }

    /// Returns the result of a step that cannot be taken on the entry `before`, whatever its condition.
    pub(super) fn unmet_step(
        &self,
        request: &WriteRequest,
        before: Option<&Entry>,
    ) -> Option<WriteOutcome> {
        let step = request.step()?;
        let is_met = match (step, Intent::of(before)) {
            (Step::Lock(_), Some(_)) => {
                self.storage.awaited.add(&request.key);
                // Mutation: `false` → `true` fails `round_before_it`.
                false
            }
            // A turn or a snapshot may be waiting for another intent of this round, so the round must not wait.
            (Step::Lock(_), None) => {
                !self.turns.excludes(request) && !self.storage.snapshots.are_writes_held()
            }
            (Step::Release(round, _), intent) => intent.is_some_and(|it| it.round == round),
            (Step::Record, _) => true,
        };
        (!is_met).then(|| WriteOutcome {
            is_unmet: true,
            ..WriteOutcome::default()
        })
    }

    /// Returns the value that a step leaves in a key whose entry is `before`. `given` is the value of the request.
    pub(super) fn value_after_step(
        &self,
        step: Step,
        request: &WriteRequest,
        given: Option<&Value>,
        before: Option<&Entry>,
    ) -> Option<Value> {
        let (key, now) = (&request.key, self.view.node.time());
        match step {
            Step::Lock(round) => {
                let intent = Intent::new(round, before, given, request.lifetime, now).encode(key);
                // Without the patch, the replicas copy the new content in pieces.
                let fits = intent.len_with_patch() <= self.view.max_stored();
                Some(if fits { intent } else { intent.without_patch() })
            }
            Step::Release(_, verdict) => Intent::of(before)
                .expect("a release is unmet without its intent")
                .value_after(verdict, key, now),
            Step::Record => {
                let expires_at = request.lifetime.map(|lifetime| lifetime.end(now));
                given.cloned().map(|value| value.until(expires_at))
            }
        }
    }
}

/// Returns the version of a step that must rank low, because a lost member may bring a later write.
/// Returns None if the version follows the clock. `before` is the key's entry, and `newest` is its highest version.
///
/// A release ranks below every later write of a client, and a committed release beats an aborted one. The abort of a
/// commit record ranks above a commit, which may be a pending write on a node that has only hung.
pub(super) fn low_version(
    request: &WriteRequest,
    before: Option<&Entry>,
    newest: i64,
    ticket: &WriteTicket,
) -> Option<i64> {
    let next = |version| Some(ticket.sequence().next_version(0, version));
    let old = before.and_then(|entry| entry.value.as_deref());
    match (request.step()?, old, request.value.as_deref()) {
        (Step::Release(_, Verdict::Aborted), ..) => next(newest),
        (Step::Release(_, Verdict::Committed), ..) => next(above_next(newest)),
        (Step::Record, _, None) => next(above_next(newest)),
        (Step::Record, Some(old), Some(new)) if old != new => next(newest),
        (Step::Record | Step::Lock(_), ..) => None,
    }
}

/// What a request asks of the memory and the disks of the replicas.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Demand {
    /// It goes through even if they are full, because it is how users free space or how a transaction ends.
    Nothing,
    Disk,
    DiskAndMemory,
}

/// Returns the demand of a step, or None for any other request. An intent counts as its new value.
pub(super) fn demand_of_step(request: &WriteRequest, before: Option<&Entry>) -> Option<Demand> {
    let length = |value: Option<&Value>| value.map(Value::size);
    let old = length(before.and_then(|entry| entry.value.as_ref()));
    let new = length(request.value.as_ref());
    Some(match request.step()? {
        Step::Lock(_) if new.is_none() || is_record(&request.key) => Demand::Nothing,
        Step::Lock(_) if new > old => Demand::DiskAndMemory,
        Step::Lock(_) => Demand::Disk,
        Step::Release(..) | Step::Record => Demand::Nothing,
    })
}
