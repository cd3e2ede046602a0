//! Writes that some owners have got, and that can never take effect.
//!
//! A primary dies after it has sent a copy to some owners, but not to its successor. The successor writes
//! the key before the replay arrives, so nobody ever reads the first write. If the second one is a plain
//! put, the first counts as made just before it. But a condition, a deletion and an undo depend on what the
//! key had, so nothing fits in between: the first write is *skipped*, and its retry must be executed.
//!
//! So their copies name the version that they replace, and an owner forgets the writes in between.

use std::ops::Range;

use super::deduplicator::Deduplicator;
use super::result_cache::WriteStatus;
use crate::store::placement::Key;
use crate::store::request::{WriteId, WriteOutcome};
use crate::store::storage::pending_writes::PendingEntry;
use crate::store::types::ATTEMPT_LIFETIME_MS;
use crate::store::versions::{undo_of, writer_of, written_at};

/// Versions of a key that its primary did not know when it wrote a later one.
pub(crate) struct Skipped {
    key: Vec<u8>,
    versions: Range<i64>,
}

impl Skipped {
    /// Those between a version and the one that it `replaces`. None if the one `held` here shows that there are none.
    fn between(key: Key<'_>, replaces: Option<i64>, held: i64, version: i64) -> Option<Skipped> {
        let versions = replaces?.saturating_add(1)..version;
        // An undo finds its own write here, which may have replaced others.
        (is_skipped(held, &versions) || (held < version && undo_of(held) == version)).then(|| {
            Skipped {
                key: key.bytes.to_vec(),
                versions,
            }
        })
    }
}

/// A primary knows its own writes: those of one batch all replace the same version.
fn is_skipped(version: i64, between: &Range<i64>) -> bool {
    between.contains(&version) && writer_of(version) != writer_of(between.end)
}

impl Deduplicator {
    /// What a version skips that takes the place of the one `held`. If this node was down since it got that, it
    /// may have missed others, as in [`on_missed`](Deduplicator::on_missed).
    pub fn skipped(
        &self,
        key: Key<'_>,
        replaces: Option<i64>,
        held: i64,
        version: i64,
    ) -> Option<Skipped> {
        let routing = self.view.routing();
        let started = || self.view.node.time() - self.view.clock_ms() as i64;
        let has_gap = !routing.is_settled()
            && (started()..routing.me().generation).contains(&written_at(held))
            && !routing.holds(key);
        Skipped::between(key, if has_gap { Some(0) } else { replaces }, held, version)
    }

    /// Forgets the writes of these versions. The caller has no unfinished copies locked.
    pub fn forget(&self, skipped: &[Skipped]) {
        if !skipped.is_empty() {
            self.forget_unfinished(|copy| {
                skipped
                    .iter()
                    .any(|of| is_skipped(copy.version, &of.versions) && of.key == copy.key)
            });
        }
    }

    /// A finished version arrives whose copy this node has missed, so it cannot tell what that has skipped.
    /// Those that got the copy can, and their outcomes follow their keys.
    pub fn on_missed(&self, key: Key<'_>, version: i64) {
        if let Some(held) = self
            .storage
            .table
            .look_up(key)
            .filter(|held| !held.is_finished)
        {
            self.forget(Skipped::between(key, Some(0), held.entry.version, version).as_slice());
        }
    }

    /// This node gets no more copies of the key, so only its owners learn which writes were skipped.
    pub fn leave_to_owners(&self, key: Key<'_>) {
        self.forget_unfinished(|copy| copy.key == key.bytes);
    }

    fn forget_unfinished(&self, is_meant: impl Fn(&PendingEntry) -> bool) {
        for copy in self.storage.unfinished.all().filter(is_meant) {
            if let Some(id) = copy.id.filter(|_| is_written(copy.outcome)) {
                self.recent.forget(id, copy.outcome);
            }
        }
    }

    /// Has this node forgotten the outcome that came with a copy?
    pub fn was_skipped(&self, id: WriteId, outcome: WriteOutcome) -> bool {
        let started = self.view.clock_ms().saturating_sub(ATTEMPT_LIFETIME_MS);
        let kept = [WriteStatus::Known(outcome), WriteStatus::Forgotten];
        is_written(outcome) && !kept.contains(&self.recent.recall(id, started))
    }
}

/// That a write has no effect stays true when it is skipped.
fn is_written(outcome: WriteOutcome) -> bool {
    !outcome.is_undone && !outcome.is_unmet
}
