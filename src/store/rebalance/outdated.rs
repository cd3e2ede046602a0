//! Keeps a node that has been out of service from passing its keys off as current.
//!
//! Such a node is *outdated*: it knows that the other members have written without it. Normally it gets those writes
//! in the rebalance that follows its return. But the members that had them may all have crashed, and may have been
//! replaced by empty processes. Each node therefore tells its peers whether it *holds the store*, which means that
//! it has copied its keys at least once or has restarted from a data directory.
//!
//! Until a peer says so, an outdated node neither sends its keys nor becomes synced. The rebalance then cannot end,
//! so nobody reads. An operator ends that state by restarting the node, which discards its keys, or by declaring
//! the former members gone, which accepts them.

use super::state::Rebalance;
use crate::base::location::Location;

impl Rebalance {
    /// Records that this node is out of service, so that the other members continue without it.
    pub fn on_out_of_service(&mut self) {
        // A node that has never held keys has none that could be outdated.
        if !self.holds_store() {
            return;
        }
        let members = self.placements.iter().flat_map(|known| known.members());
        let others = members.filter(|node| node.location != self.routing.me.location);
        self.outdated_by = others.map(|node| node.location.clone()).collect();
    }

    /// Returns true if this node has keys, and does not know of any writes that it has missed.
    pub fn holds_store(&self) -> bool {
        let saved = self.storage.as_ref().map(|storage| &storage.saved);
        let has_directory =
            saved.is_some_and(|saved| saved.placement.is_some() || !saved.processes.is_empty());
        (!self.synced_as.is_empty() || has_directory) && self.outdated_by.is_empty()
    }

    /// Returns true if this node or one of its peers holds the store. Otherwise no node can answer a read.
    pub fn is_store_held(&self) -> bool {
        self.holds_store() || self.has_peer_with_store()
    }

    /// Returns true if this node is outdated, and no peer is known to have the writes that it has missed.
    pub(super) fn lacks_source(&self) -> bool {
        !self.outdated_by.is_empty() && !self.has_peer_with_store()
    }

    /// Returns true if a new placement list would start an empty store, into which a member that is out of
    /// service would later bring its outdated keys.
    pub(super) fn must_wait_for_outdated_member(&self) -> bool {
        self.has_members_out_of_service && !self.is_store_held()
    }

    /// Returns the members whose writes this node has missed, once all its peers have said that they lack them.
    pub(super) fn lost_sources(&self) -> Vec<Location> {
        let has_replied = |peer| self.statuses.contains_key(peer);
        if self.lacks_source()
            && self.active_peers.iter().all(has_replied)
            && !self.awaits_membership()
        {
            return self.outdated_by.iter().cloned().collect();
        }
        Vec::new()
    }

    fn has_peer_with_store(&self) -> bool {
        let peers = self.peers();
        let holds_store = |peer| self.statuses.get(peer).is_some_and(|it| it.holds_store);
        peers.iter().any(holds_store)
    }
}
