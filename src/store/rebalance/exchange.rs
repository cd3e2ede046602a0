//! The status exchange: what a node reports about its rebalance, and how it reacts to a peer's status.
//!
//! A status can arrive very late. For example, it may sit in the socket buffer of a hung process while the
//! other members declare that process down and it rejoins with a new [`NodeId`]. Two fields protect against
//! stale statuses. Each status names the generation of the receiver that it is meant for, and it carries a
//! sequence number, so that an older status never replaces a newer status.

use super::state::Rebalance;
use super::status::{PlacementHistory, RebalanceStatus};
use crate::store::placement::NodeId;

/// The maximum number of placements accepted in a peer's status. Real placement lists are far shorter.
const MAX_PLACEMENTS: usize = 1_000;

impl Rebalance {
    /// Returns the status to send to `receiver`.
    pub fn status_for(&self, receiver: &NodeId) -> RebalanceStatus {
        let is_leaving = self.members.leaving.contains(receiver);
        let is_receiver_gone = self.gone.contains(receiver);
        let is_known = self.current().contains(receiver) || (is_leaving && !is_receiver_gone);
        RebalanceStatus {
            sender: self.me.clone(),
            placement_id: self.current().id(),
            phase: self.phase,
            admitted: self.is_admitted,
            read_placement_id: self.read_placement.as_ref().map(|read| read.id()),
            placement_ids: self.placements.iter().map(|known| known.id()).collect(),
            seen_generation: is_known.then_some(receiver.generation),
            is_receiver_gone,
            replicas: self.replicas,
            stops_on_split: self.stops_on_split,
            sequence: self.changes,
            switch_number: self.switch_number,
            recovered: self.recovered(),
            is_forced: self.is_forced(),
        }
    }

    /// Returns the placement list for a joining node to adopt, or None if this node is not admitted itself.
    pub fn history(&self) -> Option<PlacementHistory> {
        if !self.is_admitted {
            return None;
        }
        let read = self.read_placement.as_ref()?;
        Some(PlacementHistory {
            placements: self.placements.to_vec(),
            read_placement_id: read.id(),
            replicas: self.replicas?,
            stops_on_split: self.stops_on_split(),
            switch_number: self.switch_number,
            restored: self.restored.clone(),
            heard_at: 0,
        })
    }

    /// Returns true if this node needs the placement list of an admitted node.
    pub fn wants_history(&self) -> bool {
        !self.is_admitted
    }

    /// Returns the peers that this node should poll for their status.
    ///
    /// These are the peers that have not reached this node's phase in the current placement, and the peers
    /// whose confirmation it still needs. Leaving peers are always included, because polling is the only
    /// way to tell that they are still running while their pages are slow to arrive.
    pub fn lagging_peers(&self) -> Vec<NodeId> {
        let mut peers = self.peers();
        let reconfirmed_by = self.reconfirmed_by.as_ref();
        peers.retain(|node| {
            !self.has_reached(node, self.phase)
                || self.members.leaving.contains(node)
                || reconfirmed_by.is_some_and(|confirmed| !confirmed.contains(node))
                || (!self.is_admitted && !self.confirmed_by.contains(node))
        });
        peers
    }

    /// Processes a peer's status. `history` is the peer's placement list, if this node asked for it.
    ///
    /// If the status is a reply, `asked_at` is the value that [`isolations`](super::Routing::isolations)
    /// had when this node sent the request. It is None for an unsolicited status, which may have been sent
    /// before this node's last isolation.
    pub fn on_status(
        &mut self,
        asked_at: Option<u64>,
        status: RebalanceStatus,
        history: Option<PlacementHistory>,
    ) {
        let sender = &status.sender;
        let is_peer = self.members.live.contains(sender) || self.members.leaving.contains(sender);
        if !is_peer || status.placement_ids.len() > MAX_PLACEMENTS {
            // Ignoring the status of an unknown peer is safe, because the peer will send it again.
            return;
        }
        // Statuses can arrive out of order, and a placement can recur. An old status could then claim a
        // phase that the peer has not reached in the current rebalance.
        let known = self.statuses.get(sender);
        if known.is_some_and(|known| known.sequence > status.sequence) {
            return;
        }
        // Only the reply to a request sent after the last isolation proves that the peer still counts on
        // this node.
        if asked_at == Some(self.isolations)
            && self.is_counted_on_by(&status)
            && let Some(confirmed) = &mut self.routing.reconfirmed_by
        {
            confirmed.insert(status.sender.clone());
        }
        self.is_considered_gone |= asked_at.is_some() && status.is_receiver_gone;
        if let Some(history) = history
            && self.should_adopt_list_of(&status)
        {
            self.adopt_history(history);
        }
        // A confirmation needs both conditions. The peer's writes must reach this process, and each node's
        // writes must reach the placement that the other node reads by.
        if self.is_counted_on_by(&status) && self.shares_list_with(&status) {
            self.confirmed_by.insert(status.sender.clone());
        }
        self.statuses.insert(status.sender.clone(), status);
        self.changes += 1;
        self.advance();
    }

    /// Returns true if a member has continued without this leaving node, or if no member counts on it. The
    /// other members may then have switched without copying its keys.
    pub(crate) fn was_left_out(&self) -> bool {
        self.is_considered_gone
            || !self
                .statuses
                .values()
                .any(|status| self.is_counted_on_by(status))
    }

    /// Returns true if the sender of `status` counts on this process, and not on an earlier process at the
    /// same address.
    fn is_counted_on_by(&self, status: &RebalanceStatus) -> bool {
        status.seen_generation == Some(self.me.generation)
    }

    /// Returns true if this node should adopt the placement list of the sender of `status`.
    fn should_adopt_list_of(&self, status: &RebalanceStatus) -> bool {
        // A sender that does not count on this node will not wait for it, and may forget the list at any
        // time. A leaving node is exempt, because it is in no placement and only needs a list for its
        // handoff.
        let is_usable = self.is_counted_on_by(status) || !self.current().contains(&self.me);
        if self.is_admitted || !status.admitted || !is_usable || self.shares_list_with(status) {
            return false;
        }
        // If the sender's list contains this node's read placement, it is a newer list of the same cluster.
        if let Some(read) = &self.read_placement
            && status.placement_ids.contains(&read.id())
        {
            return true;
        }
        // When two clusters merge, their lists are unrelated. This node keeps its list as long as another
        // admitted node shares it. Otherwise it would change lists and restart its copy with every status.
        let mut others = self
            .statuses
            .iter()
            .filter(|(node, _)| **node != status.sender);
        !others.any(|(_, known)| known.admitted && self.shares_list_with(known))
    }

    /// Returns true if this node and the sender of `status` each have the other's read placement on their
    /// list.
    fn shares_list_with(&self, status: &RebalanceStatus) -> bool {
        let Some(read) = &self.read_placement else {
            return false;
        };
        let theirs = status.read_placement_id;
        theirs.is_some_and(|theirs| self.knows(theirs)) && status.placement_ids.contains(&read.id())
    }
}
