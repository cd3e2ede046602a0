//! What a node tells another one of its rebalance, and what follows from the other one's status.
//!
//! A status can arrive late: it may wait in the buffers of a process that hangs, while the
//! others declare it down and it rejoins as another [`NodeId`]. So each status names the
//! receiver's generation that its sender knows, and of two statuses the later one counts.

use std::sync::Arc;

use super::state::Rebalance;
use super::status::{PlacementHistory, RebalanceStatus};
use crate::store::placement::{NodeId, Placement};

/// The most placements of a history that are accepted. The list of a rebalance is far shorter.
const MAX_PLACEMENTS: usize = 1_000;

impl Rebalance {
    /// The status to send to `receiver`.
    pub fn status_for(&self, receiver: &NodeId) -> RebalanceStatus {
        let is_leaving = self.members.leaving.contains(receiver);
        let is_receiver_gone = self.gone.contains(receiver);
        let is_known = self.current().contains(receiver) || (is_leaving && !is_receiver_gone);
        RebalanceStatus {
            sender: self.me.clone(),
            placement_id: self.current().id(),
            phase: self.phase,
            admitted: self.is_admitted,
            read_placement_id: self.read.as_ref().map(|read| read.id()),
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

    /// The list of placements, for a node that is not admitted. None while this one is not.
    pub fn history(&self) -> Option<PlacementHistory> {
        let read = self.read.as_ref().filter(|_| self.is_admitted)?;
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

    /// Does this node need the list of an admitted one?
    pub fn wants_history(&self) -> bool {
        !self.is_admitted
    }

    /// The peers whose status this node waits for: those that have not reached its phase of
    /// its placement, or have not confirmed what it needs. Also those that leave: nothing else shows
    /// that they still run while their pages are slow.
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

    /// Takes over a member's status, with its list if this node asked for it.
    ///
    /// `asked_at` is [`isolations`](super::Routing::isolations) when the status was asked for. None
    /// for a status that came unasked, which may be older than the last isolation.
    pub fn on_status(
        &mut self,
        asked_at: Option<u64>,
        status: RebalanceStatus,
        history: Option<PlacementHistory>,
    ) {
        let sender = &status.sender;
        let is_peer = self.members.live.contains(sender) || self.members.leaving.contains(sender);
        if !is_peer || status.placement_ids.len() > MAX_PLACEMENTS {
            // A peer that is not known yet sends its status again.
            return;
        }
        let known = self.statuses.get(sender);
        if known.is_some_and(|known| known.sequence > status.sequence) {
            return;
        }
        if asked_at == Some(self.isolations)
            && self.is_seen_by(&status)
            && let Some(confirmed) = &mut self.routing.reconfirmed_by
        {
            confirmed.insert(status.sender.clone());
        }
        self.is_taken_for_gone |= asked_at.is_some() && status.is_receiver_gone;
        if let Some(history) = history
            && self.should_adopt_list_of(&status)
        {
            self.adopt_history(history);
        }
        if self.is_seen_by(&status) && self.shares_list_with(&status) {
            self.confirmed_by.insert(status.sender.clone());
        }
        self.statuses.insert(status.sender.clone(), status);
        self.changes += 1;
        self.advance();
    }

    /// Has a member gone on without this leaving node, or does none count on it? Then the others may
    /// have switched without what it holds.
    pub(crate) fn was_left_out(&self) -> bool {
        self.is_taken_for_gone || !self.statuses.values().any(|status| self.is_seen_by(status))
    }

    fn is_seen_by(&self, status: &RebalanceStatus) -> bool {
        status.seen_generation == Some(self.me.generation)
    }

    /// Should this node adopt the list of the status' sender? Yes in place of an older list of
    /// the same network. Of two networks that meet it keeps to one, as long as any admitted
    /// node does: it would start over with each status otherwise.
    fn should_adopt_list_of(&self, status: &RebalanceStatus) -> bool {
        // A leaving node is in no placement. It needs a list only to hand its keys over.
        let is_lasting = self.is_seen_by(status) || !self.current().contains(&self.me);
        if self.is_admitted || !status.admitted || !is_lasting || self.shares_list_with(status) {
            return false;
        }
        let is_older = |read: &Arc<Placement>| status.placement_ids.contains(&read.id());
        let mut others = self
            .statuses
            .iter()
            .filter(|(node, _)| **node != status.sender);
        self.read.as_ref().is_some_and(is_older)
            || !others.any(|(_, known)| known.admitted && self.shares_list_with(known))
    }

    /// Does each list have the placement that the other node reads by?
    fn shares_list_with(&self, status: &RebalanceStatus) -> bool {
        let Some(read) = &self.read else {
            return false;
        };
        let theirs = status.read_placement_id;
        theirs.is_some_and(|theirs| self.knows(theirs)) && status.placement_ids.contains(&read.id())
    }
}
