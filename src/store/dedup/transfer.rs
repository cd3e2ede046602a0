//! Transfers cached results to new replicas, so that a delayed retry finds its result at the key's next
//! primary.
//!
//! A replica normally receives the result of a write together with the write. A node that becomes a replica
//! in a rebalance has missed the earlier writes, so it pulls their results from the *sources*, the nodes from
//! which it copies its keys. It pulls the results after the keys. By then every new write of those keys is
//! also replicated to the new replica, so no result can be missed.
//!
//! A restart of the whole cluster needs more care, because a disk keeps only the last write of each key. The
//! write on one disk may never have been acknowledged, and another disk may have a write that replaced it.
//! Results that come from a disk therefore wait in a separate cache, `recovered_writes`, until the node has
//! copied all its keys. The node then accepts such a result only if the key still has the version of that
//! write. The results of all other writes from before the restart are lost. Retries of those writes are not
//! executed, and their clients are told that the outcome is unknown.

use std::collections::HashSet;
use std::time::Duration;

use log::debug;

use super::deduplicator::Deduplicator;
use super::result_cache::{CachedResult, END, ResultPage};
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::request::{WriteId, WriteOutcome};
use crate::protocol::types::ATTEMPT_LIFETIME_MS;
use crate::store::rebalance::Pull;
use crate::store::replicated_write::Sum;
use crate::sys::Instant;

impl Deduplicator {
    /// Copies the results of recent writes from `source`. The caller has already copied its keys from there.
    ///
    /// Returns false if the source is not ready, a call fails, or the store stops. Blocks for a few calls.
    pub fn pull_writes(&self, source: &ProcessId, pull: &Pull) -> bool {
        let mut position = 0;
        while !self.view.is_stopped() {
            let reply = self
                .peers
                .pull(source, |client| client.pull_writes(pull.into(), position));
            let now = self.view.clock_ms();
            match reply {
                Ok(page) => {
                    let next = page.next_place;
                    self.learn_page(page, now);
                    match next {
                        // The position must grow, or a faulty source could keep this loop running forever.
                        Some(next) if next > position => position = next,
                        _ => return true,
                    }
                }
                Err(e) => {
                    debug!(
                        "cannot copy write results from {} yet: {e}",
                        source.location
                    );
                    self.view.pause();
                    return false;
                }
            }
        }
        false
    }

    /// Caches the results on one page, and the time of the last restore.
    fn learn_page(&self, page: wire::RecentWrites, now: u64) {
        // A node that joins just after a restore must also know that earlier results may be lost.
        if let Some(Ok(ago)) = page.restored_for.map(u64::try_from) {
            let ago = Duration::from_millis(ago.min(ATTEMPT_LIFETIME_MS));
            let at = Instant::now().checked_sub(ago);
            // Mutation: `at.unwrap_or(self.view.started)` → `at.unwrap_or(self.view.started).max(self.view.started)`
            // fails `restarts_soon_after_a_power_cut`.
            self.note_restore(at.unwrap_or(self.view.started));
        }
        for write in page.writes.unwrap_or_default() {
            let number = write.number;
            let (write, is_from_disk) = from_recent_write(write);
            let id = write.id;
            let sum = number.map(|number| Sum { id, number });
            self.record_sums(sum.as_slice(), write.outcome.version);
            // A result from a disk must not answer retries yet, because its write may have been replaced.
            let cache = if is_from_disk {
                &self.recovered_writes
            } else {
                &self.recent
            };
            // Mutation: `cache.learn(&write, now)` → `()` fails `rolling_restart`.
            cache.learn(&write, now);
        }
    }

    /// Returns one page of results for a new replica, or None if this node is not ready to send them. The
    /// page starts at `position`, and covers the keys that `pull` asks this node to transfer.
    ///
    /// Positions below [`END`] refer to `recovered_writes`. Positions from `END` on refer to `recent`.
    pub fn writes_for(&self, pull: &Pull, position: u64) -> Option<wire::RecentWrites> {
        let routing = self.view.routing().clone();
        let filter = self.view.rebalance().transfer_filter(pull)?;
        let wanted = |point| filter.includes(Key { bytes: b"", point });
        // Before sending the first page, wait for the pending writes to end. They may have started before the
        // caller became a replica, so these pages may be its only way to get their final results. Later
        // writes are replicated to the caller directly.
        if position == 0 && !self.lookup.are_committed(&self.pending_writes_at(wanted)) {
            return None;
        }
        let now = self.view.clock_ms();
        let mut writes = Vec::new();
        let encode = |write: &CachedResult, is_from_disk| wire::RecentWrite {
            number: self.sums.look_up(write.id, write.outcome.version),
            ..to_recent_write(write, is_from_disk)
        };
        let mut next = Some(position);
        // The recovered results must be read first. A result that is confirmed in the meantime moves from
        // `recovered_writes` to `recent`, and a scan in the opposite order could miss it in both caches.
        if position < END {
            let page = self.recovered_writes.page(position, now, wanted);
            writes.extend(page.writes.iter().map(|write| encode(write, true)));
            next = page.next.or(Some(END));
        }
        if let Some(start) = next
            && start >= END
        {
            let page = self.recent.page(start - END, now, wanted);
            // Leave out pending writes, because their results can still change and the new replica treats
            // every result as final. They are listed after the page is read, so the list includes any that
            // just began.
            let pending_writes = self.storage.pending.all();
            let pending_versions: HashSet<i64> =
                pending_writes.map(|write| write.version).collect();
            for write in &page.writes {
                if !pending_versions.contains(&write.outcome.version) {
                    writes.push(encode(write, false));
                }
            }
            next = page.next.map(|next| END + next);
        }
        // A restore matters only while writes from before the restore can still be retried.
        let restored_ago = self
            .ms_since_restore()
            .filter(|ago| *ago < ATTEMPT_LIFETIME_MS);
        // If this node has been cut off from the cluster, the other members may have committed writes without
        // it. The page would then lack results that the new replica needs.
        if !self.view.is_current(&routing) {
            return None;
        }
        Some(wire::RecentWrites {
            writes: Some(writes),
            forgets_skipped: Some(true),
            next_place: next.map(|next| next as i64),
            restored_for: restored_ago.map(|ago| ago as i64),
        })
    }

    /// Returns the key and version of each pending write for which `wanted` accepts the key's ring position.
    /// Omits the writes that this node replays, which means resends on behalf of a dead coordinator.
    fn pending_writes_at(&self, wanted: impl Fn(u32) -> bool) -> Vec<(Vec<u8>, i64)> {
        let routing = self.view.routing();
        let mut found = Vec::new();
        for coordinator in self.storage.pending.coordinators() {
            let writes = self.storage.pending.of(&coordinator).all();
            for (_, write) in writes {
                let key = write.key();
                // This node resends (replays) a dead coordinator's write to all replicas, including the new
                // replica, so the transfer need not wait for that write.
                let is_replayed = routing.is_gone(&coordinator)
                    && self.storage.table.version(key) == Some(write.version);
                if wanted(key.point) && !is_replayed {
                    found.push((write.key.into_vec(), write.version));
                }
            }
        }
        found
    }

    /// Records that the cluster is being restored from disk, so the results of earlier writes may be lost.
    pub fn on_restore(&self) {
        // The old processes, which wrote the data, exited before the new processes started.
        self.note_restore(self.view.started);
    }

    /// Keeps the later of two restores, unless the known restore is from the lifetime of this store. That time is
    /// then more accurate than a peer's report, which the network delays.
    fn note_restore(&self, at: Instant) {
        let mut known = self.restored_at.lock();
        if *known < Some(self.view.started) {
            *known = known.max(Some(at));
        }
    }

    /// Returns the number of milliseconds since the cluster was restored from disk, or None if it was not.
    fn ms_since_restore(&self) -> Option<u64> {
        let at = (*self.restored_at.lock())?;
        Some(at.elapsed().as_millis() as u64)
    }

    /// Checks the results that were recovered from disk. Moves a result into the result cache if its write
    /// took effect, and discards it otherwise. Call this only after this node has copied all its keys.
    pub fn confirm_recovered_writes(&self) {
        if self.recovered_writes.is_empty() {
            return;
        }
        let now = self.view.clock_ms();
        let mut position = Some(0);
        while let Some(start) = position {
            let ResultPage { writes, next } = self.recovered_writes.page(start, now, |_| true);
            for write in &writes {
                // Accept the result only if the key still has the write's version. Otherwise the write may
                // never have taken effect, and its result would wrongly tell a retry that it had succeeded.
                // Mutation: `self.storage.table.has_version(write.point, write.outcome.version)` → `true`
                // fails `have_replaced`.
                if self
                    .storage
                    .table
                    .has_version(write.point, write.outcome.version)
                {
                    self.recent.learn(write, now);
                }
            }
            position = next;
        }
        self.recovered_writes.clear();
    }
}

/// Converts a cached result to its Thrift form, for a new replica of the write's key.
fn to_recent_write(write: &CachedResult, is_from_disk: bool) -> wire::RecentWrite {
    let WriteId { origin, number } = write.id;
    let outcome = write.outcome;
    wire::RecentWrite {
        id: Some(wire::WriteId::new(origin, number, write.age_ms as i64)),
        point: Some(write.point as i32),
        version: Some(outcome.version),
        existed: Some(outcome.existed),
        differs: Some(outcome.is_unmet),
        is_undone: Some(outcome.is_undone),
        is_from_disk: Some(is_from_disk),
        number: None,
    }
}

/// Converts a result from its Thrift form. The second value is true if the result was recovered from a disk
/// and is not confirmed yet.
pub fn from_recent_write(write: wire::RecentWrite) -> (CachedResult, bool) {
    let id = write.id.unwrap_or_default();
    let age = id.age.and_then(|age| u64::try_from(age).ok());
    let outcome = WriteOutcome {
        version: write.version.unwrap_or(0),
        existed: write.existed.unwrap_or(false),
        is_undone: write.is_undone.unwrap_or(false),
        is_unmet: write.differs.unwrap_or(false),
    };
    let result = CachedResult {
        id: id.into(),
        point: write.point.unwrap_or(0) as u32,
        outcome,
        age_ms: age.unwrap_or(0),
    };
    (result, write.is_from_disk.unwrap_or(false))
}
