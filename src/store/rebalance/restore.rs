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
//! keys to the keys' replicas, and the highest version of each key wins.
//! [`offer`](super::offer) decides which nodes those are.

use std::sync::Arc;

use super::facts::Facts;
use super::saved::{Restored, Saved};
use crate::protocol::placement::Placement;

impl Facts<'_> {
    /// Returns the switch number for the current placement. All members arrive at the same number, because each takes
    /// the maximum over all members.
    pub(super) fn next_switch_number(&self) -> u64 {
        let current = self.current();
        let has_saved = self.disk.is_some_and(|disk| disk.saved.is_of(current));
        let members = self
            .statuses()
            .filter(|node| node.sender == self.me || current.contains(&node.sender));
        // A node that has switched has already incremented its number. Incrementing it again would give the same
        // placement different numbers on different nodes.
        let numbers = members.map(|node| {
            let has_switched = node.read_placement_id == Some(current.id())
                || (node.sender == self.me && has_saved);
            node.switch_number + u64::from(!has_switched)
        });
        numbers.max().unwrap_or(0)
    }

    /// Returns the saved states of the nodes at hand that are not admitted.
    pub(super) fn all_saved(&self) -> impl Iterator<Item = &Saved> {
        self.statuses().filter_map(|node| node.recovered.as_ref())
    }

    fn newest_saved(&self) -> Option<&Saved> {
        // If one member switched just before a power cut, the others can use its number again after their restart.
        let last_start = |saved: &Saved| saved.members().map(|node| node.generation).max();
        let id = |saved: &Saved| saved.placement.as_ref().map(|it| it.id());
        let all = self.all_saved().filter(|saved| saved.placement.is_some());
        // Mutation: `saved.switch_number` → `u64::MAX - saved.switch_number` fails `old_directories_wait`.
        all.max_by_key(|saved| (saved.switch_number, last_start(saved), id(saved)))
    }

    pub(super) fn newest_placement(&self) -> Option<&Arc<Placement>> {
        self.newest_saved()?.placement.as_ref()
    }

    /// Describes a restore from the saved states, if there are any.
    pub(super) fn new_restore(&self) -> Option<Restored> {
        // With `--force-bootstrap`, all directories may be from unfinished first joins, which save no placement.
        let joiners = self.all_saved().flat_map(|saved| saved.processes.clone());
        let newest = self.newest_placement().cloned();
        let placement = newest.unwrap_or_else(|| Arc::new(Placement::new(joiners)));
        if placement.is_empty() {
            return None;
        }
        Some(Restored {
            placement,
            switch_number: self.newest_saved().map_or(0, |saved| saved.switch_number),
            at: self.current().members().map(|node| node.generation).max()?,
            is_unfinished: true,
        })
    }

    /// Returns a cluster time that follows all writes from before the last restore, if there was one.
    pub fn restored_at(&self) -> Option<i64> {
        self.restored.map(|from| from.at)
    }

    /// Returns true if the cluster has been restored from disk since this directory last held its keys.
    pub fn is_restored(&self) -> bool {
        self.restored
            .is_some_and(|from| self.own.synced_as.iter().all(|it| it.generation < from.at))
    }
}

#[cfg(test)]
mod tests;
