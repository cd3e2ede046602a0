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
//! Nodes that find no admitted peer wait until their [standing](super::standing) lets them start the store.
//! The first node then starts a new placement list. The nodes that hold acknowledged writes send all their
//! keys to the keys' replicas, and the highest version of each key wins, just as after a network partition.
//! [`offer`](super::offer) decides which nodes those are.

use std::sync::Arc;

use super::decision::Holders;
use super::saved::{DiskState, Reload, Restored, Saved};
use super::state::Rebalance;
use super::verdict::Contents;
use crate::protocol::placement::{Placement, ProcessId};

impl Rebalance {
    /// Records that this node has a data directory, and the state that was saved in it.
    pub fn use_storage(&mut self, saved: Saved, is_forced: bool) {
        self.switch_number = self.switch_number.max(saved.switch_number);
        self.synced_as.clone_from(&saved.processes);
        self.storage = Some(DiskState {
            saved,
            is_forced,
            replicas: None,
            contents: Contents::default(),
            is_loaded: false,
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

    /// Returns the keys that the caller must load from disk into the table, if any. The rebalance does not
    /// continue until the caller has called [`on_reloaded`](Rebalance::on_reloaded).
    pub fn must_reload(&self) -> Option<&Reload> {
        self.storage.as_ref()?.must_reload.as_ref()
    }

    /// Returns true if the operator has told this node to start without waiting for missing members.
    pub(crate) fn is_forced(&self) -> bool {
        self.storage
            .as_ref()
            .is_some_and(|storage| storage.is_forced)
    }

    /// Returns true if this node or any peer was started with `--force-bootstrap`.
    pub(super) fn is_any_forced(&self) -> bool {
        self.is_forced()
            || self
                .participants
                .statuses
                .values()
                .any(|status| status.is_forced)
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
            let status = self.participants.status(node)?;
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
    pub(super) fn all_saved(&self) -> impl Iterator<Item = Saved> {
        let statuses = self.participants.statuses.values();
        let saved_by_peers = statuses.filter_map(|status| status.recovered.clone());
        self.recovered().into_iter().chain(saved_by_peers)
    }

    /// Returns the saved state with the newest placement. The states of this node and of its peers are
    /// compared, leaving out the admitted nodes.
    pub(super) fn newest_saved(&self) -> Option<Saved> {
        let all = self.all_saved().filter(|saved| saved.placement.is_some());
        // If one member switched just before a power cut, the others can use its number again after their restart.
        all.max_by_key(|saved| {
            let members = saved
                .placement
                .iter()
                .flat_map(|placement| placement.members());
            (
                saved.switch_number,
                members.map(|node| node.generation).max(),
            )
        })
    }

    /// Returns the newest saved placement, with the members whose directories are missing.
    pub(super) fn saved_holders(&self) -> Option<Holders> {
        let newest = self.newest_saved()?.placement?;
        let present = Vec::from_iter(self.all_saved().flat_map(|saved| saved.processes));
        let missing = newest.members().filter(|node| !present.contains(node));
        Some(Holders {
            members: newest.members().len(),
            replicas: self.replicas_on_disk().unwrap_or(1),
            missing: missing.cloned().collect(),
        })
    }

    /// Returns the replication factor of the data directories. The cluster may be restarting with a new `--replicas`,
    /// and a node with an empty disk knows the number only from its peers.
    pub(super) fn replicas_on_disk(&self) -> Option<usize> {
        let saved_replicas = self.storage.as_ref().and_then(|storage| storage.replicas);
        saved_replicas.or(self.replicas).or_else(|| {
            self.participants
                .statuses
                .values()
                .find_map(|status| status.replicas)
        })
    }

    /// Starts to restore the cluster from the state that its nodes have saved, if there is any.
    pub(super) fn begin_restore(&mut self) -> Option<Restored> {
        let newest = self.newest_saved();
        let saved_number = newest.as_ref().map_or(0, |saved| saved.switch_number);
        // The new list needs a higher switch number than every known placement. Otherwise a later restart
        // from disk could mistake an older placement for the newest.
        let peer_numbers = self
            .participants
            .statuses
            .values()
            .map(|status| status.switch_number);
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
        placement.map(|placement| Restored {
            placement,
            switch_number: saved_number,
            at,
            is_unfinished: true,
        })
    }

    /// Records that this node has settled, which ends a restore.
    pub(super) fn end_restore(&mut self) {
        if let Some(restored) = &mut self.restored {
            restored.is_unfinished = false;
        }
    }
}

#[cfg(test)]
mod tests;
