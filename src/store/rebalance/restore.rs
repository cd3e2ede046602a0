//! What the directories of nodes are worth when their processes start again.
//!
//! A node saves durably which placement it reads by, before it tells others that it has switched to
//! it (`wanted_save` in `state_machine`).
//!
//! All members of a placement hold all that they own in it before any member switches. So of all
//! saved placements the newest one counts: the one with the largest *switch number*, which grows
//! with each switch. Its members hold what was acknowledged, whatever others have: the others were
//! away, and may have what was deleted since.
//!
//! A node without an admitted peer waits until enough members of the newest placement that it hears of
//! are there: all but N−1, so that every key has a copy among them, and more than half, because the
//! others may have gone on without them. Then the first node starts a new list. Those that hold what was
//! acknowledged offer all of it, as after a split, and the larger version of each key wins. A node that
//! returns within an hour offers its entries too, unless its saved placement is older. It may have been
//! among the last ones that ran.
//!
//! Where a member is admitted otherwise, the network runs, and what it has counts: it has copied what the
//! node had. There is one exception. If all owners that it knew for a key are gone, a node that was away
//! for less than an hour offers its own copy. Deletions are remembered for longer.

use std::sync::Arc;

use super::saved::{DiskState, LostKeys, Reload, Restored, Saved, Used};
use super::state::Rebalance;
use crate::store::placement::{NodeId, Placement};

/// For how long the keys of a directory are offered: the network remembers deletions for an hour. In
/// milliseconds.
pub const MAX_ABSENCE_MS: i64 = 50 * 60_000;

impl Rebalance {
    /// The node has a directory, with this in it.
    pub fn use_storage(&mut self, saved: Saved, used: Used) {
        self.switch_number = self.switch_number.max(saved.switch_number);
        self.storage = Some(DiskState {
            saved,
            used,
            must_reload: None,
        });
        self.changes += 1;
    }

    /// What the node tells of its directory while it is not admitted. One that ended in its first join has
    /// no placement, but the others may have switched to one with it.
    pub(super) fn recovered(&self) -> Option<Saved> {
        let storage = self.storage.as_ref().filter(|_| !self.is_admitted)?;
        let has_keys = |saved: &Saved| saved.placement.is_some() || !saved.processes.is_empty();
        Some(storage.saved.clone()).filter(has_keys)
    }

    pub(crate) fn is_forced(&self) -> bool {
        self.storage
            .as_ref()
            .is_some_and(|storage| storage.used.is_forced)
    }

    fn is_any_forced(&self) -> bool {
        self.is_forced() || self.statuses.values().any(|status| status.is_forced)
    }

    /// May the node tell that it holds all that it owns? When that is on disk.
    pub(super) fn may_be_synced(&self) -> bool {
        let is_member = self.current().contains(&self.me);
        let mut storage = self.storage.iter().filter(|_| is_member);
        storage.all(|storage| storage.saved.processes.contains(&self.me))
    }

    /// May the node read by the current placement? When that is on disk. An empty one is not saved:
    /// nobody would be waited for.
    pub(super) fn may_switch(&self) -> bool {
        self.storage.is_none() || self.current().is_empty() || self.has_saved_current()
    }

    fn has_saved_current(&self) -> bool {
        let saved = self
            .storage
            .as_ref()
            .and_then(|it| it.saved.placement.as_ref());
        saved.is_some_and(|placement| placement.id() == self.current().id())
    }

    /// The switch number of the current placement: the same on all members, which have told theirs.
    pub(super) fn next_switch_number(&self) -> u64 {
        let current = self.current();
        let of_peer = |node: &NodeId| {
            let status = self.statuses.get(node)?;
            let has_switched = status.read_placement_id == Some(current.id());
            Some(status.switch_number + u64::from(!has_switched))
        };
        let is_counted = self.reads_by_current() || self.has_saved_current();
        let own = self.switch_number + u64::from(!is_counted);
        current.members().filter_map(of_peer).fold(own, u64::max)
    }

    /// What this node and those peers have saved that are not admitted.
    fn all_saved(&self) -> impl Iterator<Item = Saved> {
        let statuses = self.statuses.values();
        let of_peers = statuses.filter_map(|status| status.recovered.clone());
        self.recovered().into_iter().chain(of_peers)
    }

    /// The newest placement among these.
    pub(super) fn newest_saved(&self) -> Option<Saved> {
        let all = self.all_saved().filter(|saved| saved.placement.is_some());
        all.max_by_key(|saved| saved.switch_number)
    }

    /// Are all directories here of nodes that ended in their first join? The members that they joined are
    /// missing then, and nobody knows their names.
    pub(super) fn has_only_joiners(&self) -> bool {
        self.all_saved().next().is_some() && self.newest_saved().is_none() && !self.is_any_forced()
    }

    /// The members of the newest saved placement that are missing, while the node waits for some of
    /// them. Empty if it does not wait.
    pub fn missing(&self) -> Vec<NodeId> {
        if self.is_admitted || self.read.is_some() || self.is_any_forced() || self.waits_for_seat()
        {
            return Vec::new();
        }
        let Some(newest) = self.newest_saved().and_then(|saved| saved.placement) else {
            return Vec::new();
        };
        let processes: Vec<NodeId> = self.all_saved().flat_map(|saved| saved.processes).collect();
        let all = newest.members();
        let count = all.len();
        let missing: Vec<NodeId> = all
            .filter(|node| !processes.contains(node))
            .cloned()
            .collect();
        let mut statuses = self.statuses.values();
        let replicas = self
            .replicas
            .or_else(|| statuses.find_map(|status| status.replicas));
        let has_all_keys = missing.len() < replicas.unwrap_or(1);
        let has_most = 2 * missing.len() < count;
        if has_all_keys && has_most {
            Vec::new()
        } else {
            missing
        }
    }

    /// The network starts from what its nodes have saved, if any has.
    pub(super) fn begin_restore(&mut self) {
        let newest = self.newest_saved();
        let saved = newest.as_ref().map_or(0, |saved| saved.switch_number);
        let known = self.statuses.values().map(|status| status.switch_number);
        self.switch_number = known.fold(self.switch_number.max(saved), u64::max) + 1;
        let placement = newest.and_then(|saved| saved.placement).or_else(|| {
            let joiners = Placement::new(self.all_saved().flat_map(|saved| saved.processes));
            (!joiners.is_empty()).then(|| Arc::new(joiners))
        });
        let generations = self.current().members().map(|node| node.generation);
        let at = generations.max().unwrap_or(0);
        let restored = placement.map(|placement| Restored {
            placement,
            switch_number: saved,
            at,
        });
        self.take_part_in_restore(restored, None);
    }

    /// The network was restored from that, if from anything. Decides what this node offers of what it
    /// has on disk. It heard of that at this time, in milliseconds since 1970; None if it begins the
    /// restore itself.
    pub(super) fn take_part_in_restore(
        &mut self,
        restored: Option<Restored>,
        heard_at: Option<i64>,
    ) {
        let (lost, is_awaited) = (self.lost_keys(), self.awaited_in().is_some());
        if let Some(storage) = &mut self.storage {
            let (saved, used) = (&storage.saved, storage.used);
            let now = heard_at.unwrap_or(self.routing.me.generation);
            // Also if a clock was set back: deleted keys may return then, instead of others being lost.
            let is_recent = used.at.is_some_and(|at| now - at < MAX_ABSENCE_MS);
            let is_one_of = |from: &Restored| {
                let mut members = saved.placement.iter().flat_map(|saved| saved.members());
                let is_from_before = members.all(|node| node.generation < from.at);
                let is_young = now - from.at < MAX_ABSENCE_MS;
                let is_as_new =
                    saved.switch_number >= from.switch_number || saved.is_of(&from.placement);
                match heard_at {
                    None => is_as_new || is_recent || used.is_forced,
                    Some(_) => is_young && is_from_before && (is_as_new || is_recent),
                }
            };
            let has_keys =
                |from: &&Restored| saved.placement.is_some() || saved.is_of(&from.placement);
            let is_all = restored.as_ref().filter(has_keys).is_some_and(is_one_of);
            storage.must_reload = if is_all {
                Some(Reload::All)
            } else {
                lost.filter(|_| is_recent || is_awaited).map(Reload::Lost)
            };
            self.offers_all |= is_all;
        }
        self.restored = restored;
    }

    /// The read placement, if the members are agreed upon and this directory is of one of its members. They
    /// have waited for its keys, however long, and have forgotten no deletion meanwhile.
    fn awaited_in(&self) -> Option<&Arc<Placement>> {
        let saved = &self.storage.as_ref()?.saved;
        self.read
            .as_ref()
            .filter(|read| self.is_agreed && saved.is_of(read))
    }

    /// The keys that the network may have lost. None if fewer owners are gone than each key has.
    fn lost_keys(&self) -> Option<LostKeys> {
        let saved = self.storage.as_ref()?.saved.placement.as_ref();
        let placement = self.awaited_in().or(saved)?.clone();
        let replicas = self.replicas?;
        // A process that has taken the place of one may have an empty disk.
        let gone = placement.members().filter(|node| self.is_gone(node));
        let gone: Vec<NodeId> = gone.cloned().collect();
        let copies = replicas.min(placement.members().len());
        (gone.len() >= copies).then_some(LostKeys {
            placement,
            replicas,
            gone,
        })
    }

    /// What must come from the disk into the table, if anything. The node goes on after
    /// [`on_reloaded`](Rebalance::on_reloaded).
    pub fn must_reload(&self) -> Option<&Reload> {
        self.storage.as_ref()?.must_reload.as_ref()
    }
}

#[cfg(test)]
mod tests;
