//! How what became of recent writes moves with their keys, so that an attempt that comes late finds it
//! at the key's next primary too.
//!
//! An owner gets it with each copy of a write. A node that becomes an owner gets it from the nodes that
//! it copies keys from, after the keys: since then it is an owner for all that write them.
//!
//! On disk is only the last write of each key. When a network starts again from its disks, what one of
//! them has may have been replaced on others before it was acknowledged. So a node first copies all its
//! keys. Then it counts a write from any disk as successful only if the key still has that write's
//! version. The results of other writes from before the restart are lost, so their retries are not
//! executed.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;

use log::debug;

use super::deduplicator::Deduplicator;
use super::result_cache::{CachedResult, END, ResultPage};
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::Pull;
use crate::store::request::{WriteId, WriteOutcome};
use crate::store::types::ATTEMPT_LIFETIME_MS;

impl Deduplicator {
    /// Copies what a source knows of recent writes. Called when all of its pages were copied. False if
    /// the source is not ready. Blocks for a few calls.
    pub fn pull_writes(&self, source: &NodeId, pull: &Pull) -> bool {
        let mut place = Some(0);
        while let Some(at) = place.filter(|_| !self.view.is_stopped()) {
            let writes = self
                .peers
                .pull(source, |client| client.pull_writes(pull.into(), at));
            let now = self.view.clock_ms();
            match writes {
                Ok(page) => {
                    if page.forgets_skipped.is_none() {
                        self.add_older(source);
                    }
                    if let Some(ago) = page.restored_for.filter(|ago| *ago >= 0) {
                        // What this node knows itself is closer to the truth.
                        let at = (now as i64 - ago).max(0);
                        let _ = self.restored_at.compare_exchange(-1, at, Relaxed, Relaxed);
                    }
                    for write in page.writes.unwrap_or_default() {
                        let (write, is_from_disk) = from_recent_write(write);
                        let writes = if is_from_disk {
                            &self.recovered_writes
                        } else {
                            &self.recent
                        };
                        writes.learn(&write, now);
                    }
                    // It grows, so that this ends.
                    place = page.next_place.filter(|next| *next > at);
                }
                Err(e) if e.is_unknown_method() => {
                    self.add_older(source);
                    debug!(
                        "{} is older: all nodes are asked for recent writes",
                        source.location
                    );
                    self.asks_all_until
                        .fetch_max(now + ATTEMPT_LIFETIME_MS, Relaxed);
                    return true;
                }
                Err(e) => {
                    debug!("{} sends no writes yet: {e}", source.location);
                    self.view.pause();
                    return false;
                }
            }
        }
        place.is_none()
    }

    fn add_older(&self, peer: &NodeId) {
        let (routing, mut older) = (self.view.routing(), self.older.lock());
        older.retain(|known| !routing.is_gone(known));
        older.insert(peer.clone());
    }

    /// What became of recent writes of the keys that a puller owns and lacks, from that place on. None
    /// while this node is not ready to send.
    pub fn writes_for(&self, pull: &Pull, place: u64) -> Option<wire::RecentWrites> {
        let routing = self.view.routing().clone();
        let filter = self.view.rebalance().transfer_filter(pull)?;
        let wanted = |point| filter.includes(Key { bytes: b"", point });
        // Those that were under way before the puller became an owner. It gets the others itself.
        if place == 0 && !self.lookup.are_finished(&self.unfinished_at(wanted)) {
            return None;
        }
        let (mut writes, mut next, now) = (Vec::new(), Some(place), self.view.clock_ms());
        // In this order: what is confirmed meanwhile is in the second memory by then.
        if place < END {
            let page = self.recovered_writes.page(place, now, wanted);
            writes.extend(page.writes.iter().map(|write| to_recent_write(write, true)));
            next = page.next.or(Some(END));
        }
        if let Some(place) = next.and_then(|next| next.checked_sub(END)) {
            let page = self.recent.page(place, now, wanted);
            // Afterwards: what is unfinished now may still get another outcome.
            let unfinished: HashSet<i64> = self
                .storage
                .unfinished
                .all()
                .map(|copy| copy.version)
                .collect();
            let is_finished = |write: &&CachedResult| !unfinished.contains(&write.outcome.version);
            let finished = page.writes.iter().filter(is_finished);
            writes.extend(finished.map(|write| to_recent_write(write, false)));
            next = page.next.map(|next| END + next);
        }
        let ago = self.restored_for().filter(|ago| *ago < ATTEMPT_LIFETIME_MS);
        // Not while it is isolated: the others may go on without this node.
        self.view.is_current(&routing).then(|| wire::RecentWrites {
            writes: Some(writes),
            forgets_skipped: Some(true),
            next_place: next.map(|next| next as i64),
            restored_for: ago.map(|ago| ago as i64),
        })
    }

    /// The copies here of keys at these points whose writes may not be finished. Without those that are
    /// replayed, which come to all owners.
    fn unfinished_at(&self, wanted: impl Fn(u32) -> bool) -> Vec<(Vec<u8>, i64)> {
        let (routing, mut found) = (self.view.routing(), Vec::new());
        for coordinator in self.storage.unfinished.coordinators() {
            let copies = self.storage.unfinished.of(&coordinator).all();
            for (_, copy) in copies {
                let key = copy.key();
                let is_replayed = routing.is_gone(&coordinator)
                    && self.storage.table.version(key) == Some(copy.version);
                if wanted(key.point) && !is_replayed {
                    found.push((copy.key, copy.version));
                }
            }
        }
        found
    }

    /// The network starts again from what is on its disks. The processes that wrote that ended before those
    /// that read it began.
    pub fn on_restore(&self) {
        self.restored_at.fetch_max(0, Relaxed);
    }

    /// How long ago the last process of before ended, in milliseconds, if there was one.
    fn restored_for(&self) -> Option<u64> {
        let at = u64::try_from(self.restored_at.load(Relaxed)).ok()?;
        Some(self.view.clock_ms().saturating_sub(at))
    }

    /// This node has copied all keys that it owns: the writes that the disks have of the versions in its
    /// table have taken effect.
    pub fn confirm_recovered_writes(&self) {
        if self.recovered_writes.is_empty() {
            return;
        }
        let (mut place, now) = (Some(0), self.view.clock_ms());
        while let Some(at) = place {
            let ResultPage { writes, next } = self.recovered_writes.page(at, now, |_| true);
            let has_it = |write: &&CachedResult| {
                self.storage
                    .table
                    .has_version(write.point, write.outcome.version)
            };
            let confirmed = writes.iter().filter(has_it);
            confirmed.for_each(|write| self.recent.learn(write, now));
            place = next;
        }
        self.recovered_writes.clear();
    }
}

/// What became of a write, for a node that becomes an owner of its key.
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
    }
}

/// What another node knows of a write. Is it only from its disk?
pub fn from_recent_write(write: wire::RecentWrite) -> (CachedResult, bool) {
    let id = write.id.unwrap_or_default();
    let age = id.age.and_then(|age| u64::try_from(age).ok());
    let outcome = WriteOutcome {
        version: write.version.unwrap_or(0),
        existed: write.existed.unwrap_or(false),
        is_undone: write.is_undone.unwrap_or(false),
        is_unmet: write.differs.unwrap_or(false),
    };
    let write_of = CachedResult {
        id: id.into(),
        point: write.point.unwrap_or(0) as u32,
        outcome,
        age_ms: age.unwrap_or(0),
    };
    (write_of, write.is_from_disk.unwrap_or(false))
}
