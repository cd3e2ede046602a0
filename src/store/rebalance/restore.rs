//! Restoring from disk: decides which data directories to trust when nodes restart.
//!
//! # The newest placement decides
//!
//! A node saves its read placement durably before it reports that it has switched to it (see `wanted_save`
//! in `state_machine`). Each saved placement has a *switch number*, which increases with every switch.
//!
//! No member switches to a placement until all members hold their keys in it. The members of the saved
//! placement with the highest switch number therefore hold every acknowledged write. Any other node was
//! absent at that time, and its directory may contain keys that have since been deleted.
//!
//! # When the whole cluster restarts
//!
//! A node that finds no admitted peer waits until enough members of the newest known placement have
//! returned. Two conditions must hold:
//!
//! * Fewer members are missing than the replication factor, so that every key has a replica present.
//! * A majority is present, because otherwise the missing members may have continued on their own.
//!
//! The first node then starts a new placement list. The nodes that hold acknowledged writes offer all their
//! keys, and the highest version of each key wins, just as after a network partition. A node that returns
//! within 50 minutes of the restore may have been among the last nodes running. It therefore offers its
//! keys too, provided that its directory is up to date or was in use during the last 50 minutes.
//!
//! # When a node returns to a running cluster
//!
//! In all other cases the running cluster's data takes precedence, because the cluster has already copied
//! the returning node's keys from other replicas. There is one exception. If all replicas that the node
//! knew for a key are gone, and the node was away for less than 50 minutes, it offers its own copy of the
//! key. The cluster remembers deletions for an hour, so this cannot bring a deleted key back.

use std::sync::Arc;

use super::saved::{DiskState, LostKeys, Reload, Restored, Saved, Used};
use super::state::Rebalance;
use crate::store::placement::{NodeId, Placement};

/// How long a node may be absent and still offer the keys in its data directory, in milliseconds. The limit
/// of 50 minutes is safely below the hour for which the cluster remembers deletions.
pub const MAX_ABSENCE_MS: i64 = 50 * 60_000;

impl Rebalance {
    /// Records that this node has a data directory, and the state that was saved in it.
    pub fn use_storage(&mut self, saved: Saved, used: Used) {
        self.switch_number = self.switch_number.max(saved.switch_number);
        self.storage = Some(DiskState {
            saved,
            used,
            must_reload: None,
        });
        self.changes += 1;
    }

    /// Returns the saved state that this node reports to its peers while it is not admitted. Returns None
    /// if the node is admitted, or has no data directory, or has never saved any state.
    pub(super) fn recovered(&self) -> Option<Saved> {
        if self.is_admitted {
            return None;
        }
        let saved = &self.storage.as_ref()?.saved;
        // A node that stopped during its first join has saved no placement. It must still report its
        // directory, because the other members may have switched to a placement that includes it.
        if saved.placement.is_some() || !saved.processes.is_empty() {
            Some(saved.clone())
        } else {
            None
        }
    }

    /// Returns true if the operator has told this node to start without waiting for missing members.
    pub(crate) fn is_forced(&self) -> bool {
        self.storage
            .as_ref()
            .is_some_and(|storage| storage.used.is_forced)
    }

    /// Returns true if the operator has forced the start of this node or of any peer.
    fn is_any_forced(&self) -> bool {
        self.is_forced() || self.statuses.values().any(|status| status.is_forced)
    }

    /// Returns true if the data directory is ready for the `Synced` phase, or if there is no data directory.
    /// The directory of a member is ready once it records that it holds the keys of this process.
    pub(super) fn may_be_synced(&self) -> bool {
        let Some(storage) = &self.storage else {
            return true;
        };
        !self.current().contains(&self.me) || storage.saved.processes.contains(&self.me)
    }

    /// Returns true if the data directory is ready for reads to switch to the current placement, or if there is
    /// no data directory. The directory is ready once it records that placement.
    ///
    /// An empty placement is never recorded. A cluster that restarted from it would wait for no member, and
    /// so could start without the members that hold its keys.
    pub(super) fn may_switch(&self) -> bool {
        self.storage.is_none() || self.current().is_empty() || self.has_saved_current()
    }

    /// Returns true if the saved placement is the current placement.
    fn has_saved_current(&self) -> bool {
        let saved = self
            .storage
            .as_ref()
            .and_then(|storage| storage.saved.placement.as_ref());
        saved.is_some_and(|placement| placement.id() == self.current().id())
    }

    /// Returns the switch number for the current placement. All members arrive at the same number, because
    /// each takes the maximum over the numbers that all members have reported.
    pub(super) fn next_switch_number(&self) -> u64 {
        let current = self.current();
        // The number of a node that has already switched includes this switch. Incrementing it again would
        // give the same placement different numbers on different nodes.
        let number_of_peer = |node: &NodeId| {
            let status = self.statuses.get(node)?;
            let has_switched = status.read_placement_id == Some(current.id());
            Some(status.switch_number + u64::from(!has_switched))
        };
        let is_counted = self.reads_by_current() || self.has_saved_current();
        let own = self.switch_number + u64::from(!is_counted);
        current
            .members()
            .filter_map(number_of_peer)
            .fold(own, u64::max)
    }

    /// Returns the saved state of every node that is not admitted, among this node and its peers.
    fn all_saved(&self) -> impl Iterator<Item = Saved> {
        let statuses = self.statuses.values();
        let saved_by_peers = statuses.filter_map(|status| status.recovered.clone());
        self.recovered().into_iter().chain(saved_by_peers)
    }

    /// Returns the saved state with the newest placement, among this node and its peers that are not
    /// admitted.
    pub(super) fn newest_saved(&self) -> Option<Saved> {
        let all = self.all_saved().filter(|saved| saved.placement.is_some());
        all.max_by_key(|saved| saved.switch_number)
    }

    /// Returns true if every known data directory belongs to a node that stopped during its first join, and
    /// the start is not forced. The members that those nodes were joining are then missing, and no saved
    /// placement names them.
    pub(super) fn has_only_joiners(&self) -> bool {
        self.all_saved().next().is_some() && self.newest_saved().is_none() && !self.is_any_forced()
    }

    /// Returns the missing members of the newest saved placement, if too many are missing to restore the
    /// cluster. Returns an empty list if this node is not waiting for any member.
    pub fn missing(&self) -> Vec<NodeId> {
        if self.is_admitted
            || self.read_placement.is_some()
            || self.is_any_forced()
            || self.awaits_membership()
        {
            return Vec::new();
        }
        let Some(newest) = self.newest_saved().and_then(|saved| saved.placement) else {
            return Vec::new();
        };
        let processes: Vec<NodeId> = self.all_saved().flat_map(|saved| saved.processes).collect();
        let members = newest.members();
        let member_count = members.len();
        let missing: Vec<NodeId> = members
            .filter(|node| !processes.contains(node))
            .cloned()
            .collect();
        let mut statuses = self.statuses.values();
        let replicas = self
            .replicas
            .or_else(|| statuses.find_map(|status| status.replicas));
        // If as many members are missing as a key has replicas, some keys may have no replica present.
        let has_all_keys = missing.len() < replicas.unwrap_or(1);
        // Without a majority present, the missing members may have continued on their own and saved a
        // newer placement that no node here knows about.
        let has_majority = 2 * missing.len() < member_count;
        if has_all_keys && has_majority {
            Vec::new()
        } else {
            missing
        }
    }

    /// Starts to restore the cluster from the state that its nodes have saved, if there is any.
    pub(super) fn begin_restore(&mut self) {
        let newest = self.newest_saved();
        let saved_number = newest.as_ref().map_or(0, |saved| saved.switch_number);
        // The new list must outrank every known placement, or a later restore could prefer an older
        // placement.
        let peer_numbers = self.statuses.values().map(|status| status.switch_number);
        self.switch_number = peer_numbers.fold(self.switch_number.max(saved_number), u64::max) + 1;
        let mut placement = newest.and_then(|saved| saved.placement);
        if placement.is_none() {
            // In a forced start, the only directories may come from nodes that stopped during their first
            // join. Treating those nodes as the restored placement makes them reload their keys.
            let joiners = Placement::new(self.all_saved().flat_map(|saved| saved.processes));
            if !joiners.is_empty() {
                placement = Some(Arc::new(joiners));
            }
        }
        let generations = self.current().members().map(|node| node.generation);
        let at = generations.max().unwrap_or(0);
        let restored = placement.map(|placement| Restored {
            placement,
            switch_number: saved_number,
            at,
        });
        self.take_part_in_restore(restored, None);
    }

    /// Decides which keys this node reloads from its data directory and offers to its peers.
    ///
    /// `restored` describes the state from which the cluster was restored, if it was. `heard_at` is the time
    /// at which this node learned that from a peer, in milliseconds since 1970. It is None if this node is
    /// starting the restore itself.
    pub(super) fn take_part_in_restore(
        &mut self,
        restored: Option<Restored>,
        heard_at: Option<i64>,
    ) {
        let lost_keys = self.lost_keys();
        let is_awaited = self.awaiting_placement().is_some();
        if let Some(storage) = &mut self.storage {
            let (saved, used) = (&storage.saved, storage.used);
            // The absence lasts until the node reaches the cluster, which can be long after its process
            // started. The cluster keeps forgetting deletions during that time.
            let now = heard_at.unwrap_or(self.routing.me.generation);
            // If a clock was set back, the difference is negative and the directory counts as recent. Deleted
            // keys may then reappear, which is better than losing other keys.
            let is_recent = used.at.is_some_and(|at| now - at < MAX_ABSENCE_MS);
            let mut reloads_all = false;
            if let Some(from) = &restored
                && (saved.placement.is_some() || saved.holds_keys_of(&from.placement))
            {
                let mut members = saved.placement.iter().flat_map(|saved| saved.members());
                let predates_restore = members.all(|node| node.generation < from.at);
                let is_restore_recent = now - from.at < MAX_ABSENCE_MS;
                let is_up_to_date = saved.switch_number >= from.switch_number
                    || saved.holds_keys_of(&from.placement);
                reloads_all = if heard_at.is_none() {
                    is_up_to_date || is_recent || used.is_forced
                } else {
                    // The restored cluster is already running, so even a forced start must not bring back
                    // keys whose deletion it has forgotten. A directory that was saved after the restore
                    // belongs to an ordinary returning member, whose keys the cluster already has.
                    is_restore_recent && predates_restore && (is_up_to_date || is_recent)
                };
            }
            storage.must_reload = if reloads_all {
                Some(Reload::All)
            } else if is_recent || is_awaited {
                lost_keys.map(Reload::Lost)
            } else {
                None
            };
            self.offers_all |= reloads_all;
        }
        self.restored = restored;
    }

    /// Returns the read placement if the members are chosen by consensus and this node's directory belongs
    /// to a member of that placement. Such a cluster has been waiting for the directory's keys and has not
    /// forgotten any deletion meanwhile, so the length of the absence does not matter.
    fn awaiting_placement(&self) -> Option<&Arc<Placement>> {
        let saved = &self.storage.as_ref()?.saved;
        let read = self.read_placement.as_ref()?;
        if self.is_agreed && saved.holds_keys_of(read) {
            Some(read)
        } else {
            None
        }
    }

    /// Returns the keys that the cluster may have lost because all their replicas are gone. Returns None if
    /// too few members are gone for any key to be lost.
    fn lost_keys(&self) -> Option<LostKeys> {
        let saved = self.storage.as_ref()?.saved.placement.as_ref();
        let placement = self.awaiting_placement().or(saved)?.clone();
        let replicas = self.replicas?;
        // A member counts as gone even if a new process runs at its address, because the new process may
        // have started with an empty disk.
        let gone = placement.members().filter(|node| self.is_gone(node));
        let gone: Vec<NodeId> = gone.cloned().collect();
        let copies = replicas.min(placement.members().len());
        (gone.len() >= copies).then_some(LostKeys {
            placement,
            replicas,
            gone,
        })
    }

    /// Returns the keys that the caller must load from disk into the table, if any. The rebalance does not
    /// continue until the caller has called [`on_reloaded`](Rebalance::on_reloaded).
    pub fn must_reload(&self) -> Option<&Reload> {
        self.storage.as_ref()?.must_reload.as_ref()
    }
}

#[cfg(test)]
mod tests;
