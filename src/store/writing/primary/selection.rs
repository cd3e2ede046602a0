//! Selects the requests of one key that share the next round of replication, and answers the requests that
//! cannot be applied to the key's entry.
//!
//! The first request that can be applied determines the selection:
//!
//! | first request | selected with it |
//! |---|---|
//! | A plain write or deletion | All other plain writes and deletions. |
//! | A write of a large value | Nothing. |
//! | An increment | All other increments, unless they overflow. |
//! | Any other write | Nothing. It is rolled back if it is overtaken, and would take plain writes with it. |

use super::Primary;
use super::batch::{LockedKey, WriteBatch};
use crate::protocol::features::Feature;
use crate::protocol::placement::Key;
use crate::protocol::request::{Condition, WriteId, WriteOutcome, WriteReply, WriteRequest};
use crate::protocol::transactions::{Intent, Step};
use crate::protocol::updates::parse_number;
use crate::protocol::versions::Entry;
use crate::store::replicated_write::Sum;

/// What the primary replicates for one key.
pub(super) enum Selection {
    /// The requests that are left in the key's indexes, if any. If they are increments, these are their sums.
    Writes(Vec<Sum>),
    /// The result of the request at this position, which all replicas must cache before the client gets it.
    Unmet(usize, Unmet),
}

/// A request that cannot be applied to the key's entry: its condition is not met, or it is an increment that
/// finds no number or overflows.
pub(super) struct Unmet {
    pub id: WriteId,
    pub outcome: WriteOutcome,
    /// For an increment that overflows, the number that the key keeps.
    number: Option<i64>,
}

impl Unmet {
    /// Returns what is cached in addition to the result.
    pub fn sum(&self) -> Option<Sum> {
        let id = self.id;
        self.number.map(|number| Sum { id, number })
    }
}

impl Primary {
    /// Leaves only the selected requests in `locked.indexes`, and marks those that may have further attempts as
    /// running in the result cache. `before` is the key's latest committed entry. The other requests are answered,
    /// deferred to the next pass, or left for a retry.
    pub(super) fn select_requests(
        &self,
        locked: &mut LockedKey<'_>,
        before: Option<&Entry>,
        batch: &mut WriteBatch<'_>,
    ) -> Selection {
        let (requests, point, now) = (batch.requests, locked.key.point, batch.clock_ms);
        let mut sums: Vec<Sum> = Vec::new();
        let mut candidates = std::mem::take(&mut locked.indexes).into_iter();
        while let Some(index) = candidates.next() {
            let request = requests[index];
            if let Some(reply) = self.reply_if_unsupported(locked.key, request) {
                batch.replies[index] = reply;
                continue;
            }
            if let Err(refusal) = self.check_reserved(request, before) {
                batch.replies[index] = self.refuse(locked.key, request, refusal);
                continue;
            }
            // Only its round's verdict can remove an intent. The sender retries until that has happened.
            if matches!(request.step(), None | Some(Step::Record)) && Intent::of(before).is_some() {
                self.storage.awaited.add(&request.key);
                continue;
            }
            if request.step().is_none() && self.storage.snapshots.are_writes_held() {
                continue;
            }
            if let Some(reply) = self.reply_if_key_may_be_elsewhere(locked.key, request, before) {
                batch.replies[index] = reply;
                continue;
            }
            // A member has returned since the key was read, so the sender's retry has to read it again.
            if !request.is_plain() && self.view.routing().returns != batch.routing.returns {
                continue;
            }
            // The writes selected so far replace `before`, but they may still be rolled back. A request that
            // depends on them must wait for their outcome, unless it is sure to be rolled back with them.
            let first = locked.indexes.first().map(|first| requests[*first]);
            let verdict = match self.unmet_step(request, before) {
                Some(outcome) => Err(Unmet {
                    id: request.id,
                    outcome,
                    number: None,
                }),
                None => check(request, before, sums.last(), batch.now),
            };
            if first.is_some_and(|first| !shares_round(first, request) || verdict.is_err()) {
                batch.deferred.push(index);
                continue;
            }
            // The condition comes first, because the patch of an outdated write has a base that nobody needs.
            let mut large_value = None;
            if verdict.is_ok() {
                match self.complete_request(locked.key, request, batch) {
                    Ok(value) => large_value = value,
                    Err(reply) => {
                        batch.replies[index] = reply;
                        continue;
                    }
                }
            }
            // This fails if a result has arrived since the deduplication step, or if a peer has asked about
            // the write and may execute it. The sender must then retry.
            if !request.is_only_attempt && !self.dedup.recent.begin(request.id, point, now) {
                continue;
            }
            let unmet = match verdict {
                Ok(sum) => {
                    sums.extend(sum);
                    locked.indexes.push(index);
                    locked.large_value = large_value;
                    continue;
                }
                Err(unmet) => unmet,
            };
            self.dedup
                .record_sums(unmet.sum().as_slice(), unmet.outcome.version);
            // An earlier attempt that is delayed at another node could succeed after the client was told that
            // the write had failed. To prevent that, all replicas must cache the result first.
            // Mutation: `request.is_retry && may_succeed_later(request)` → `false` fails `was_not_met`.
            if request.is_retry && may_succeed_later(request) {
                batch.deferred.extend(candidates);
                return Selection::Unmet(index, unmet);
            }
            // The result is cached although nothing is written, so that a duplicate of this attempt gets the
            // same answer.
            if !request.is_only_attempt {
                // Mutation: `self.dedup.recent.record(request.id, point, unmet.outcome, now)`
                // → `self.dedup.recent.abandon(request.id)` fails `stays_so_when`.
                self.dedup
                    .recent
                    .record(request.id, point, unmet.outcome, now);
            }
            batch.replies[index] = WriteReply::Done(unmet.outcome);
        }
        Selection::Writes(sums)
    }

    /// Returns the reply to a request that the present members cannot execute, or None if they can.
    fn reply_if_unsupported(&self, key: Key<'_>, request: &WriteRequest) -> Option<WriteReply> {
        if request.update.is_none() {
            let error = request.refusal_if_mixed()?;
            if !self.view.node.has_legacy() {
                return None;
            }
            return Some(self.refuse(key, request, error));
        }
        let support = match request.step() {
            Some(step) => self.require_for_step(step, request),
            None => self.view.require(Feature::Updates),
        };
        Some(self.refuse_this_attempt(key, request, support.err()?))
    }

    /// Returns the reply to a request whose effect depends on the key's value, if absent members may hold that
    /// value instead of `before`. A plain deletion has the same effect either way.
    fn reply_if_key_may_be_elsewhere(
        &self,
        key: Key<'_>,
        request: &WriteRequest,
        before: Option<&Entry>,
    ) -> Option<WriteReply> {
        // A put of the legacy protocol has a condition only to keep it in order with other writes.
        if request.is_plain() || matches!(request.condition, Some(Condition::Unchanged(_))) {
            return None;
        }
        // No other node can hold a commit record that is only now being created.
        if request.step() == Some(Step::Record) && request.condition == Some(Condition::Version(0))
        {
            return None;
        }
        let refusal = self.guard.hidden.check_entry(key, before).err()?;
        // An expiry or an eviction replaces no other entry, and the memory must become free in any case.
        let is_expiry =
            request.is_deletion() && before.is_some_and(|it| it.has_expired(self.view.node.time()));
        if is_expiry || matches!(request.condition, Some(Condition::Evictable(_))) {
            return None;
        }
        if self.guard.hidden.may_know_soon(key, before) {
            return Some(WriteReply::Pending);
        }
        Some(self.refuse_this_attempt(key, request, refusal))
    }
}

/// Returns true if `request` can be replicated in the same round as `first`.
fn shares_round(first: &WriteRequest, request: &WriteRequest) -> bool {
    let are_increments = first.amount().is_some() && request.amount().is_some();
    let is_plain = |request: &WriteRequest| request.is_plain() && request.attachment().is_none();
    // Mutation: `is_plain(first) && is_plain(request)` → `true` fails `its_batch_replaces`.
    are_increments || (is_plain(first) && is_plain(request))
}

/// Returns true if a request that cannot be applied now may be applicable to a later entry. A key never returns
/// to an earlier version, but it can lose its value or its tombstone, or get another number. The late step of a
/// transaction does not count, because its round has been aborted.
fn may_succeed_later(request: &WriteRequest) -> bool {
    let wants_absence = matches!(
        request.condition,
        Some(Condition::Version(0) | Condition::NoEntry)
    );
    (wants_absence && request.step().is_none()) || request.amount().is_some()
}

/// Checks that `request` can be applied to the entry `before` at the cluster time `now`, and returns its sum if
/// it is an increment. `previous` is the last increment that has been selected.
fn check(
    request: &WriteRequest,
    before: Option<&Entry>,
    previous: Option<&Sum>,
    now: i64,
) -> Result<Option<Sum>, Unmet> {
    let id = request.id;
    let unmet = |outcome, number| Unmet {
        id,
        outcome,
        number,
    };
    if let Some(condition) = request.condition
        && let Some(outcome) = condition.unmet(before, now)
    {
        return Err(unmet(outcome, None));
    }
    let Some(amount) = request.amount() else {
        return Ok(None);
    };
    let unexpired = before.filter(|entry| !entry.has_expired(now));
    let current = match (previous, unexpired.and_then(|entry| entry.value.as_ref())) {
        (Some(previous), _) => Some(previous.number),
        (None, Some(value)) => parse_number(value),
        (None, None) => Some(0),
    };
    if let Some(number) = current.and_then(|current| current.checked_add(amount)) {
        return Ok(Some(Sum { id, number }));
    }
    let outcome = WriteOutcome {
        version: before.map_or(0, |entry| entry.version),
        existed: true,
        is_undone: false,
        is_unmet: true,
    };
    Err(unmet(outcome, current))
}
