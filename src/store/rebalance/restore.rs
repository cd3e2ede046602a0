//! Restoring from disk: decides which data directories to trust when nodes restart.
//!
//! # The newest placement decides
//!
//! Before a node reports that it has switched its reads to a new placement, it saves that placement durably
//! (see `wanted_save` in `state_machine`). Each saved placement has a *switch number*, which increases with
//! every switch.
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
//! * The number of missing members is below the replication factor, so that every key has a replica present.
//! * A majority is present, because otherwise the missing members may have continued on their own.
//!
//! The first node then starts a new placement list. The nodes that hold acknowledged writes send all their
//! keys to the keys' replicas, and the highest version of each key wins, just as after a network partition. A
//! node that returns within 50 minutes of the restore may have been among the last nodes running. It
//! therefore sends its keys too, provided that its directory is up to date or was in use during the last 50
//! minutes.
//!
//! # When a node returns to a running cluster
//!
//! In all other cases the running cluster's data takes precedence, because the cluster has already copied
//! the returning node's keys from other replicas. There is one exception. If all replicas that the node
//! knew for a key are gone, it gives the cluster its own copy of the key, provided that the cluster has been
//! waiting for it or that it was away for less than 50 minutes. The cluster remembers deletions while it waits,
//! and for an hour while a directory is missing, so this cannot bring a deleted key back.

use std::sync::Arc;

use super::progress::Gap;
use super::saved::{DiskState, LostKeys, Reload, Reserve, Restored, Saved, Used};
use super::state::Rebalance;
use crate::protocol::placement::{Placement, ProcessId};

/// The longest absence, in milliseconds, after which the cluster still accepts the keys on a node's disk. The
/// limit of 50 minutes is safely below the hour for which the cluster remembers deletions.
pub const MAX_ABSENCE_MS: i64 = 50 * 60_000;

impl Rebalance {
    /// Records that this node has a data directory, and the state that was saved in it.
    pub fn use_storage(&mut self, saved: Saved, used: Used) {
        self.switch_number = self.switch_number.max(saved.switch_number);
        self.synced_as.clone_from(&saved.processes);
        self.storage = Some(DiskState {
            saved,
            used,
            replicas: None,
            must_reload: None,
            reserve: None,
        });
        self.changes += 1;
    }

    /// Records the replication factor with which the data directory was written.
    pub(crate) fn set_saved_replicas(&mut self, replicas: Option<usize>) {
        if let Some(storage) = &mut self.storage {
            storage.replicas = replicas;
        }
    }

    /// Returns the saved state that this node reports to its peers while it is not admitted. Returns None
    /// if the node is admitted, or has no data directory, or has never saved any state.
    pub(super) fn recovered(&self) -> Option<Saved> {
        if self.is_admitted {
            return None;
        }
        let saved = &self.storage.as_ref()?.saved;
        // A node that stopped during its first join has saved no placement. It must still report its saved
        // state, because the other members may already read by a placement that includes this node.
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

    /// Returns true if this node or any peer was started with `--force-bootstrap`.
    fn is_any_forced(&self) -> bool {
        self.is_forced() || self.statuses.values().any(|status| status.is_forced)
    }

    /// Returns true if the data directory is ready for the `Synced` phase, or if there is no data directory.
    /// A member's directory is ready once its saved state lists this process as one whose keys it holds.
    pub(super) fn may_be_synced(&self) -> bool {
        let Some(storage) = &self.storage else {
            return true;
        };
        !self.current().contains(&self.me) || storage.saved.processes.contains(&self.me)
    }

    /// Returns true if the data directory is ready for reads to switch to the current placement, or if there
    /// is no data directory. The directory is ready once it records that placement.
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

    /// Returns the switch number for the current placement. This number tells a restart which saved placement
    /// is the newest. All members arrive at the same number, because each takes the maximum over all members.
    pub(super) fn next_switch_number(&self) -> u64 {
        let current = self.current();
        // A node that has already switched to the current placement has already incremented its number.
        // Incrementing it again would give the same placement different numbers on different nodes.
        let number_of_peer = |node: &ProcessId| {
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

    /// Returns the states that this node and its peers have saved on disk, leaving out the admitted nodes.
    fn all_saved(&self) -> impl Iterator<Item = Saved> {
        let statuses = self.statuses.values();
        let saved_by_peers = statuses.filter_map(|status| status.recovered.clone());
        self.recovered().into_iter().chain(saved_by_peers)
    }

    /// Returns the saved state with the newest placement. The states of this node and of its peers are
    /// compared, leaving out the admitted nodes.
    pub(super) fn newest_saved(&self) -> Option<Saved> {
        let all = self.all_saved().filter(|saved| saved.placement.is_some());
        all.max_by_key(|saved| saved.switch_number)
    }

    /// Returns true if every known data directory belongs to a node that stopped during its first join, and
    /// no node uses `--force-bootstrap`. The cluster must then wait for the members that those nodes were
    /// joining, although no saved placement names these members.
    pub(super) fn has_only_joiners(&self) -> bool {
        self.all_saved().next().is_some() && self.newest_saved().is_none() && !self.is_any_forced()
    }

    /// Returns the missing members of the newest saved placement, if too many are missing to restore the
    /// cluster. Returns an empty list if this node is not waiting for any member.
    pub fn missing(&self) -> Vec<ProcessId> {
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
        let processes: Vec<ProcessId> =
            self.all_saved().flat_map(|saved| saved.processes).collect();
        let members = newest.members();
        let member_count = members.len();
        let missing: Vec<ProcessId> = members
            .filter(|node| !processes.contains(node))
            .cloned()
            .collect();
        let mut statuses = self.statuses.values();
        // The cluster may be restarting with a new `--replicas`, but the disks hold the former number.
        let saved_replicas = self.storage.as_ref().and_then(|storage| storage.replicas);
        let replicas = saved_replicas
            .or(self.replicas)
            .or_else(|| statuses.find_map(|status| status.replicas));
        // Every key is sure to have a replica present only if the missing members are fewer than its
        // replicas.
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
        // The new list needs a higher switch number than every known placement. Otherwise a later restart
        // from disk could mistake an older placement for the newest.
        let peer_numbers = self.statuses.values().map(|status| status.switch_number);
        self.switch_number = peer_numbers.fold(self.switch_number.max(saved_number), u64::max) + 1;
        let mut placement = newest.and_then(|saved| saved.placement);
        if placement.is_none() {
            // With `--force-bootstrap`, all directories may belong to nodes that stopped during their first
            // join and saved no placement. Build a placement from those nodes, so that they reload their
            // keys.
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

    /// Decides which keys this node reloads from its data directory and sends to the keys' replicas.
    ///
    /// `restored` describes the state from which the cluster was restored, if it was. `heard_at` is the time
    /// at which this node learned that from a peer, in milliseconds since 1970. It is None if this node is
    /// starting the restore itself.
    pub(super) fn take_part_in_restore(
        &mut self,
        restored: Option<Restored>,
        heard_at: Option<i64>,
    ) {
        if let Some(storage) = &mut self.storage {
            let (saved, used) = (&storage.saved, storage.used);
            // This node counts as absent until it reaches the cluster, which can be long after its process
            // started. The cluster keeps discarding old tombstones during all that time.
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
                    // The cluster has already restarted and is running. Even `--force-bootstrap` must not
                    // bring back deleted keys whose tombstones it has discarded. A directory that was saved
                    // after the restart belongs to an ordinary returning member, whose keys the cluster
                    // already has.
                    is_restore_recent && predates_restore && (is_up_to_date || is_recent)
                };
            }
            storage.must_reload = reloads_all.then_some(Reload::All);
            storage.reserve = (!reloads_all).then_some(Reserve {
                is_recent,
                reloaded: None,
            });
            self.offers_all |= reloads_all;
        }
        self.restored = restored;
    }

    /// Asks for a reload if the directory holds keys that have no other replica any more. Further replicas can
    /// be lost while this node is copying its keys, so this is checked after every event.
    pub(super) fn reload_lost_keys(&mut self) {
        let lost_keys = self.lost_keys();
        if let Some(storage) = &mut self.storage
            && let Some(reserve) = &mut storage.reserve
            && storage.must_reload.is_none()
            && reserve.reloaded != lost_keys
        {
            reserve.reloaded.clone_from(&lost_keys);
            storage.must_reload = lost_keys.map(Reload::Lost);
        }
    }

    /// Returns the placement in which the directory held keys that the cluster is waiting for. That is the read
    /// placement under consensus, and otherwise the placement of a gap. A waiting cluster keeps its tombstones, so
    /// the directory is safe to use after an absence of any length.
    fn awaiting_placement(&self) -> Option<&Arc<Placement>> {
        let saved = &self.storage.as_ref()?.saved;
        let read = self.read_placement.as_ref()?;
        if self.is_agreed && saved.holds_keys_of(read) {
            return Some(read);
        }
        let has_lost = |gap: &&Gap| saved.processes.iter().any(|it| gap.lost.contains(it));
        self.gaps.iter().find(has_lost).map(|gap| &gap.placement)
    }

    /// Returns the keys that the cluster may have lost because all their replicas are gone. Returns None if
    /// too few members are gone for any key to be lost, or if the directory may not supply such keys.
    fn lost_keys(&self) -> Option<LostKeys> {
        let (storage, replicas) = (self.storage.as_ref()?, self.replicas?);
        let awaiting = self.awaiting_placement();
        if !storage.reserve.as_ref()?.is_recent && awaiting.is_none() {
            return None;
        }
        let mut lost = Vec::new();
        for placement in awaiting.into_iter().chain(&storage.saved.placement) {
            // A member counts as gone even if a new process runs at its address, because the new process may
            // have started with an empty disk.
            let gone = placement.members().filter(|node| self.is_gone(node));
            let gone: Vec<ProcessId> = gone.cloned().collect();
            if gone.len() >= replicas.min(placement.members().len()) {
                lost.push((placement.clone(), gone));
            }
        }
        (!lost.is_empty()).then_some(LostKeys { replicas, lost })
    }

    /// Returns the keys that the caller must load from disk into the table, if any. The rebalance does not
    /// continue until the caller has called [`on_reloaded`](Rebalance::on_reloaded).
    pub fn must_reload(&self) -> Option<&Reload> {
        self.storage.as_ref()?.must_reload.as_ref()
    }
}

#[cfg(test)]
mod tests;
