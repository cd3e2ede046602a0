//! The status exchange: whom a node polls, and how it reacts to a peer's status.
//!
//! A status can arrive very late. For example, it may sit in the socket buffer of a hung process while the
//! other members declare that process down and it rejoins with a new [`ProcessId`]. Two fields protect against
//! stale statuses. Each status names the generation of the receiver that it is meant for, and it carries a
//! sequence number, so that an older status never replaces a newer status.
//!
//! # Recurrences
//!
//! If a node joins and then leaves or dies, the placement from before its join returns, with the same id. Some members
//! may have imported keys from that node, while another member has never heard of it and is still settled. The id
//! cannot tell that member's status from a new one.
//!
//! Nodes therefore count the recurrences in a logical clock. A node that hears of a higher count restarts its phases,
//! and the phase in a status with a lower count is ignored.

use super::progress::{PlacementHistory, RebalanceStatus};
use super::state::Rebalance;
use crate::protocol::placement::ProcessId;

/// The maximum number of placements accepted in a peer's status. Real placement lists are far shorter.
const MAX_PLACEMENTS: usize = 1_000;

impl Rebalance {
    /// Returns true if this node needs the placement list of an admitted node.
    pub fn wants_history(&self) -> bool {
        !self.is_admitted
    }

    /// Returns the peers that this node should poll for their status.
    ///
    /// These are the peers that have not reached this node's phase in the current placement, and the peers
    /// whose confirmation this node needs before it may serve. Leaving peers are always included. Their keys
    /// may be slow to arrive, and polling is then the only way to tell that they are still running.
    pub fn lagging_peers(&self) -> Vec<ProcessId> {
        let (mut peers, facts) = (self.peers(), self.facts());
        let reconfirmed_by = self.reconfirmed_by.as_ref();
        peers.retain(|node| {
            !self.has_reached(node, self.phase)
                || self.participants.leaving.contains(node)
                || !facts.knows_role_of(node)
                || reconfirmed_by.is_some_and(|confirmed| !confirmed.contains(node))
                || (!self.is_admitted && !self.participants.confirmations.contains(node))
        });
        peers
    }

    /// Processes a peer's status. `history` is the peer's placement list, if this node asked for it.
    ///
    /// If the status is a reply, `asked_at` is this node's count of
    /// [`isolations`](super::Routing::isolations) at the time of the request. It is None for a status that
    /// the peer sent unasked, because such a status may have been sent before this node's last isolation.
    pub fn on_status(
        &mut self,
        asked_at: Option<u64>,
        mut status: RebalanceStatus,
        history: Option<PlacementHistory>,
    ) {
        let sender = &status.sender;
        let is_peer = *sender != self.me && !self.participants.is_down(sender);
        if !is_peer || status.placement_ids.len() > MAX_PLACEMENTS {
            // Ignoring the status of an unknown peer is safe, because the peer will send it again.
            return;
        }
        // Ignore a status that arrives after a newer status. The same placement can occur twice, so an old
        // status could claim a phase that the peer has not reached in the current rebalance.
        let known = self.participants.status(sender);
        if known.is_some_and(|known| known.sequence > status.sequence) {
            return;
        }
        // The peer may have declared this node down while this node was isolated. Only the reply to a request
        // sent after the last isolation proves that the peer has not done so.
        if asked_at == Some(self.isolations)
            && self.is_counted_on_by(&status)
            && let Some(confirmed) = &mut self.routing.reconfirmed_by
        {
            confirmed.insert(status.sender.clone());
        }
        self.participants.have_given_up |= asked_at.is_some() && status.is_receiver_gone;
        // The peer has a store and is no fellow founder, so there is nothing to found.
        if status.holds_store && (status.cluster_size == 0 || status.recovered.is_some()) {
            self.set_founders(0);
        }
        if status.recurrences > self.recurrences {
            self.recurrences = status.recurrences;
            self.end_term();
            self.repeat_phases();
        }
        let previous = self.participants.status(&status.sender);
        self.record.hear(&mut status, previous);
        self.participants
            .statuses
            .insert(status.sender.clone(), status.clone());
        if let Some(history) = history
            && self.should_adopt_list_of(&status)
        {
            self.adopt_history(history);
        }
        // The peer's status counts towards admitting this node on two conditions. The peer must know this
        // process, so that its writes arrive here. The two nodes must also share a placement list, so that
        // each node's writes reach the replicas from which the other node reads.
        if self.is_counted_on_by(&status) && self.shares_list_with(&status) {
            self.participants
                .confirmations
                .insert(status.sender.clone());
        }
        self.changes += 1;
        self.advance();
    }

    /// Returns true if a member has continued without this leaving node, or if no member treats it as a peer.
    /// The other members may then have switched to the new placement without copying this node's keys.
    pub(crate) fn was_left_out(&self) -> bool {
        let mut statuses = self.participants.statuses.values();
        self.participants.have_given_up || !statuses.any(|it| self.is_counted_on_by(it))
    }

    /// Returns true if this node should adopt the placement list of the sender of `status`.
    fn should_adopt_list_of(&self, status: &RebalanceStatus) -> bool {
        // The list is usable only if the sender treats this node as a peer. Otherwise the sender does not
        // wait for this node, and may discard the listed placements at any time. A leaving node may use any
        // list, because it is in no placement and only needs the list to hand off its keys.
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
        // When two clusters merge, their placement lists are unrelated. This node keeps its own list as long
        // as another admitted node shares it. Otherwise each status from the other cluster would make it
        // change lists and start copying keys from the beginning.
        let statuses = self.participants.statuses.iter();
        let mut others = statuses.filter(|(node, _)| **node != status.sender);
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
