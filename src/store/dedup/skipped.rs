//! Skipped writes: writes that some replicas have stored but that can never take effect.
//!
//! Suppose that a primary dies after it has sent write W1 to some replicas, but not to the replica that
//! becomes the next primary. The new primary then executes write W2 of the same key before a replay of W1
//! reaches it. Nobody will ever read W1, and yet some replicas have cached a successful result for it.
//!
//! W2 depends on the entry that it replaces, if only because it reports whether the key had a value. No other write
//! fits between that entry and W2. W1 is therefore *skipped*: it has had no effect, and a retry of W1 must be
//! executed instead of being answered from the cache.
//!
//! To that end W2 names the version that it replaces, though a plain put does so only after a member has gone. Each
//! replica then forgets the results of its pending writes whose versions lie between that version and the new one.

use std::ops::Range;

use super::deduplicator::Deduplicator;
use super::result_cache::WriteStatus;
use crate::protocol::placement::Key;
use crate::protocol::request::{WriteId, WriteOutcome};
use crate::protocol::types::ATTEMPT_LIFETIME_MS;
use crate::protocol::versions::{rollback_of, writer_of, written_at};
use crate::store::rebalance::Routing;
use crate::store::replicated_write::ids_of;
use crate::store::storage::pending_writes::PendingEntry;

/// A range of versions of one key whose writes never take effect, because the key's primary wrote a later
/// version without knowing of them.
pub(crate) struct Skipped {
    key: Vec<u8>,
    versions: Range<i64>,
}

impl Skipped {
    /// Returns the versions that lie between `replaces` and `version`, the version of a new write.
    ///
    /// `held` is the version that this node had before the new write. Returns None if `held` shows that this
    /// node has no skipped write, or if `replaces` is None.
    fn between(key: Key<'_>, replaces: Option<i64>, held: i64, version: i64) -> Option<Skipped> {
        let versions = replaces?.saturating_add(1)..version;
        // When a rollback arrives, `held` is usually the write that it cancels. That write may have
        // overwritten another primary's pending write, which the rollback skips, so the range is needed in
        // this case too.
        let is_rollback_of_held = held < version && rollback_of(held) == version;
        if !is_skipped(held, &versions) && !is_rollback_of_held {
            return None;
        }
        Some(Skipped {
            key: key.bytes.to_vec(),
            versions,
        })
    }
}

/// Returns true if the write with `version` was skipped, so that it never takes effect. `between` holds the
/// versions between a later write, whose version is `between.end`, and the entry that the later write
/// replaced.
fn is_skipped(version: i64, between: &Range<i64>) -> bool {
    // A primary never skips its own writes, so they are excluded. They can lie in the range because all
    // writes of a key in one batch name the entry from before the batch as the entry that they replace.
    between.contains(&version) && writer_of(version) != writer_of(between.end)
}

impl Deduplicator {
    /// Returns the versions that a replicated write skips, whose writes therefore never take effect.
    ///
    /// `version` is the version of the new write, and `replaces` is the version that its primary replaced.
    /// `held` is the version that this node's table had when the write arrived. This node must not have rejoined
    /// between the loading of `routing` and that moment.
    pub fn skipped(
        &self,
        routing: &Routing,
        key: Key<'_>,
        replaces: Option<i64>,
        held: i64,
        version: i64,
    ) -> Option<Skipped> {
        let started = || self.view.node.time() - self.view.clock_ms() as i64;
        // Detect whether this node was declared down and rejoined after `held` was written. If so, it may
        // have missed a write that skipped `held` (left it without effect). Until it has copied the key
        // again, it must treat every earlier pending write as possibly skipped, as `on_missed` does.
        let has_gap = !routing.is_settled()
            && (started()..routing.joined_at).contains(&written_at(held))
            && !routing.holds(key);
        // Mutation: `has_gap` → `false` fails `does_not_vouch`.
        let replaces = if has_gap { Some(0) } else { replaces };
        Skipped::between(key, replaces, held, version)
    }

    /// Forgets the cached results of the pending writes in these ranges. Those writes never take effect, so
    /// their retries must be executed.
    ///
    /// The caller must not hold the lock on the pending writes of any coordinator, because this function
    /// takes each of those locks in turn.
    pub fn forget(&self, skipped: &[Skipped]) {
        // Mutation: `!skipped.is_empty()` → `false` fails `has_skipped`.
        if !skipped.is_empty() {
            self.forget_pending(|write| {
                skipped.iter().any(|range| {
                    is_skipped(write.version, &range.versions) && *range.key == *write.key
                })
            });
        }
    }

    /// Handles a committed `version` of `key` that this node missed and has now received in a rebalance or in
    /// a replica's reply. Forgets the results of older pending writes, which may never have taken effect.
    pub fn on_missed(&self, key: Key<'_>, version: i64) {
        // A committed entry does not say which version it replaced, so any earlier pending write may have
        // been skipped. Forgetting too much is safe here: the replicas that did receive the write know which
        // results are valid, and those results are transferred with the key.
        if let Some(held) = self.storage.table.look_up(key)
            && !held.is_committed
        {
            // Mutation: `Skipped::between(key, Some(0), held.entry.version, version)` → `None` fails `does_not_vouch`.
            self.forget(Skipped::between(key, Some(0), held.entry.version, version).as_slice());
        }
    }

    /// Forgets the results of all pending writes of `key`. Call this if this node is not a replica of the
    /// key. It then receives no further writes of the key, so it would never learn which results are still
    /// valid.
    pub fn leave_to_replicas(&self, key: Key<'_>) {
        self.forget_pending(|write| *write.key == *key.bytes);
    }

    /// Forgets the successful results of the pending writes that `is_selected` accepts.
    fn forget_pending(&self, is_selected: impl Fn(&PendingEntry) -> bool) {
        for write in self.storage.pending.all().filter(is_selected) {
            // Only successes are forgotten. The result of a rollback or an unmet condition says that the
            // write had no effect, which is still true. It stays cached so that a delayed attempt is not
            // executed.
            if is_success(write.outcome) {
                // Mutation: `ids_of(write.id, &write.sums)` → `ids_of(write.id, &[])` fails `are_all_made_by`.
                for id in ids_of(write.id, &write.sums) {
                    self.recent.forget(id, write.outcome);
                }
            }
        }
    }

    /// Returns true if this node has dropped a pending write's successful result, because the write may have
    /// had no effect. When this node resends (replays) such a write, it must omit the write's id, or the
    /// other replicas would cache the invalid result.
    pub fn was_skipped(&self, id: WriteId, outcome: WriteOutcome) -> bool {
        let started = self.view.clock_ms().saturating_sub(ATTEMPT_LIFETIME_MS);
        // `Forgotten` only means that the cache has overflowed. The write may still have taken effect.
        let not_skipped = [WriteStatus::Known(outcome), WriteStatus::Forgotten];
        is_success(outcome) && !not_skipped.contains(&self.recent.recall(id, started))
    }
}

/// Returns true if the result says that the write took effect.
fn is_success(outcome: WriteOutcome) -> bool {
    !outcome.is_undone && !outcome.is_unmet
}
