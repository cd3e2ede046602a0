//! `Rebalance`: one node's state, and the five steps from one placement to the next.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use super::agreed::Authority;
use super::restore::{Restored, Storage};
use super::routing::Routing;
use super::status::{Phase, RebalanceStatus};
use super::ticket::WriteEpoch;
use super::transfer::AttemptId;
use crate::store::placement::{NodeId, Placement};
use crate::store::table::Cursor;

/// Copies kept of each key unless a node requires another number.
pub const DEFAULT_REPLICAS: usize = 3;

/// The processes that take part, as membership knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberSnapshot {
    /// This process.
    pub me: NodeId,
    /// The members on the ring, without this node when it leaves.
    pub live: BTreeSet<NodeId>,
    /// Members that have left and still reply.
    pub leaving: BTreeSet<NodeId>,
}

/// One node's part in the rebalancing of its network.
#[derive(Debug)]
pub struct Rebalance {
    /// The part of the state that requests use.
    pub(super) routing: Routing,
    pub(super) members: MemberSnapshot,
    pub(super) authority: Authority,
    /// Leaving members that reply no more.
    pub(super) gone: BTreeSet<NodeId>,
    /// A member has gone on without this node, which is leaving and did not reply to it.
    pub(super) is_taken_for_gone: bool,
    /// This node has known another member.
    pub(super) had_peers: bool,
    /// The node has joined its network, or has found none.
    pub(super) has_joined: bool,
    /// This node offers all it holds: it was declared down and has rejoined, or it started a
    /// new list among others.
    pub(super) offers_all: bool,
    /// Members that have this node in their placement and share its read placement.
    pub(super) confirmed_by: BTreeSet<NodeId>,
    /// The latest status of each member.
    pub(super) statuses: BTreeMap<NodeId, RebalanceStatus>,
    /// Grows with everything that others are told or that a waiting thread may wait for.
    pub(super) changes: u64,
    /// The snapshot of this epoch was published: no later write belongs to an older one.
    is_published: bool,
    /// More than half of the members confirm this node. Always true where splits do not stop it.
    pub(super) has_quorum: bool,
    /// Older epochs with writes in progress.
    draining: Vec<Arc<WriteEpoch>>,
    /// The current attempt to copy.
    pub(super) attempt_id: AttemptId,
    /// Where copying from each source continues. None when it is done.
    pub(super) sources: BTreeMap<NodeId, Option<Cursor>>,
    /// The number of the read placement: larger for a later one.
    pub(super) switch_number: u64,
    /// What this node has on disk. None without a directory.
    pub(super) storage: Option<Storage>,
    /// From what the network was restored, if it was.
    pub(super) restored: Option<Restored>,
}

impl Rebalance {
    /// A node that knows no other member and is not admitted. `replicas` is the number of
    /// copies it requires; None accepts the network's.
    pub fn new(me: NodeId, replicas: Option<usize>) -> Rebalance {
        let live = BTreeSet::from([me.clone()]);
        Rebalance {
            members: MemberSnapshot {
                me: me.clone(),
                live,
                leaving: BTreeSet::new(),
            },
            routing: Routing::new(me, replicas),
            authority: Authority::Gossip {
                has_out_of_reach: false,
            },
            gone: BTreeSet::new(),
            is_taken_for_gone: false,
            had_peers: false,
            has_joined: false,
            offers_all: false,
            confirmed_by: BTreeSet::new(),
            statuses: BTreeMap::new(),
            changes: 0,
            is_published: false,
            has_quorum: true,
            draining: Vec::new(),
            attempt_id: 0,
            sources: BTreeMap::new(),
            switch_number: 0,
            storage: None,
            restored: None,
        }
    }

    /// The choices of the network, which count unless the node requires others.
    pub fn agree_on(&mut self, replicas: usize, stops_on_split: bool) {
        self.routing.replicas.get_or_insert(replicas);
        self.routing.stops_on_split.get_or_insert(stops_on_split);
    }

    /// The node has joined: from now on it may start a list of placements with those it knows.
    /// Before, it may not know the member that has one.
    pub fn mark_joined(&mut self) {
        self.has_joined = true;
        self.advance();
    }

    /// The node requires that choice for splits (see [`Routing::stops_on_split`]).
    pub fn require_stop_on_split(&mut self, stops: bool) {
        self.routing.stops_on_split = Some(stops);
        self.changes += 1;
    }

    /// More than half of the members confirm this node, or not any more. Has that changed?
    pub fn set_quorum(&mut self, has_quorum: bool) -> bool {
        let is_changed = self.has_quorum != has_quorum && !self.is_agreed;
        if is_changed {
            self.has_quorum = has_quorum;
            self.changes += 1;
            self.advance();
        }
        is_changed
    }

    /// Takes over what membership knows now.
    pub fn update_members(&mut self, members: MemberSnapshot) {
        if members == self.members {
            return;
        }
        if members.me != self.me {
            self.rejoin_as(members.me.clone());
        }
        self.members = members;
        // A peer may have come and left between two updates.
        let is_alone = self.members.live.iter().all(|node| *node == self.me);
        self.had_peers |= !is_alone || !self.members.leaving.is_empty();
        let placement = Placement::new(self.members.live.iter().cloned());
        if placement.id() != self.current().id() {
            self.install(Arc::new(placement));
        } else {
            self.restart_transfer();
        }
        let members = &self.members;
        self.statuses
            .retain(|node, _| members.live.contains(node) || members.leaving.contains(node));
        self.gone.retain(|node| members.leaving.contains(node));
        self.changes += 1;
        self.advance();
    }

    /// A call to a node failed. If the node is leaving, it is gone. Returns
    /// whether that is so and was not known.
    pub fn mark_gone(&mut self, node: &NodeId) -> bool {
        let is_news = !self.is_agreed
            && self.members.leaving.contains(node)
            && self.gone.insert(node.clone());
        if is_news {
            self.restart_transfer();
            self.sources.remove(node);
            self.changes += 1;
            self.advance();
        }
        is_news
    }

    /// The snapshot of the current state was published ([`routing`](Rebalance::routing)): takes
    /// the steps that are possible now.
    pub fn on_published(&mut self) {
        self.is_published = true;
        self.advance();
    }

    /// Writes may have ended: takes every step that is possible now.
    pub fn advance(&mut self) {
        let before = (self.phase, self.is_serving());
        self.take_steps();
        if before != (self.phase, self.is_serving()) {
            self.changes += 1;
        }
        self.routing.present = self.peers().into_iter().collect();
        let present = self.routing.present.iter();
        let drained = present.filter(|node| self.has_reached(node, Phase::Drained));
        self.routing.drained = drained.cloned().collect();
        self.routing.missing = self.missing();
        debug_assert!(
            self.phase < Phase::Switched || self.reads_by_current(),
            "a node that has switched reads by the current placement"
        );
        debug_assert!(
            self.phase < Phase::Settled || self.placements.len() == 1,
            "a settled node has one placement"
        );
        debug_assert!(
            self.read.as_ref().is_none_or(|read| self.knows(read.id())),
            "writes go to the placement that reads use"
        );
    }

    /// A snapshot of the part of the state that requests use.
    pub fn routing(&self) -> Routing {
        self.routing.clone()
    }

    /// Grows with everything that others are told or that a waiting thread may wait for.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// The other processes that take part: live members, and leaving ones that still reply.
    pub fn peers(&self) -> Vec<NodeId> {
        let leaving = self.members.leaving.iter();
        let leaving = leaving.filter(|node| !self.gone.contains(*node));
        let all = self.members.live.iter().chain(leaving);
        all.filter(|node| **node != self.me).cloned().collect()
    }

    /// Is this process down? One that has left is not.
    pub fn is_down(&self, node: &NodeId) -> bool {
        !self.members.live.contains(node) && !self.members.leaving.contains(node)
    }

    /// May a leaving node exit? When all that stay read by a placement without it, or when one
    /// of them has gone on without it: what it holds may be old. If none stays, the caller
    /// decides how long to wait for another.
    pub fn may_exit(&self) -> bool {
        let current = self.current();
        let is_handed_over = self.phase >= Phase::Drained && self.all_have_reached(Phase::Switched);
        !current.is_empty()
            && !current.contains(&self.me)
            && (is_handed_over || self.is_taken_for_gone)
    }

    pub(super) fn install(&mut self, placement: Arc<Placement>) {
        let placements = Arc::make_mut(&mut self.routing.placements);
        placements.retain(|known| known.id() != placement.id());
        placements.push(placement);
        self.restart();
    }

    /// Starts over with the current placement.
    pub(super) fn restart(&mut self) {
        self.draining.push(std::mem::take(&mut self.routing.epoch));
        self.is_published = false;
        self.changes += 1;
        self.routing.phase = Phase::Installed;
        self.restart_transfer();
        self.advance();
    }

    /// Copies everything again. A node that is synced holds everything and need not.
    fn restart_transfer(&mut self) {
        if self.phase > Phase::Drained {
            return;
        }
        self.attempt_id += 1;
        let is_member = self.current().contains(&self.me);
        let sources = self.peers().into_iter().filter(|_| is_member);
        self.sources = sources
            .map(|node| (node, Some(Cursor::default())))
            .collect();
    }

    fn take_steps(&mut self) {
        self.serve_if_reconfirmed();
        self.admit_if_confirmed();
        self.bootstrap_if_no_member_did();
        if self.phase == Phase::Installed && self.is_drained() && self.must_reload().is_none() {
            self.routing.phase = Phase::Drained;
        }
        if self.is_ready_for(Phase::Synced) && self.may_be_synced() {
            self.routing.phase = Phase::Synced;
            self.routing.holds_read |= self.reads_by_current();
        }
        if self.is_ready_for(Phase::Switched) && self.may_switch() {
            self.switch_number = self.next_switch_number();
            self.routing.read = Some(self.current().clone());
            self.routing.holds_read = true;
            self.routing.phase = Phase::Switched;
        }
        let all_switched = self.all_peers_have_switched();
        // Without the confirmations that the old placement requires, it must not be forgotten.
        if self.phase == Phase::Switched && all_switched && self.has_quorum {
            self.routing.placements = Arc::new(vec![self.current().clone()]);
            self.offers_all = false;
            self.routing.phase = Phase::Settled;
        }
    }

    /// Has all been done for that phase, unless it must be saved first?
    pub(super) fn is_ready_for(&self, phase: Phase) -> bool {
        match (self.phase, phase) {
            (Phase::Drained, Phase::Synced) => {
                self.sources.values().all(Option::is_none)
                    && self.read.is_some()
                    && self.awaited().is_empty()
            }
            // Without the confirmations of the others it must not forget them, above all not on disk.
            (Phase::Synced, Phase::Switched) => {
                self.all_have_reached(Phase::Synced) && self.has_quorum
            }
            _ => false,
        }
    }

    pub(super) fn reads_by_current(&self) -> bool {
        let current = self.current().id();
        self.read.as_ref().is_some_and(|read| read.id() == current)
    }

    fn is_drained(&mut self) -> bool {
        self.draining.retain(|epoch| epoch.has_writes());
        self.is_published && self.draining.is_empty()
    }

    /// Have all other members of the current placement reached that phase of it?
    fn all_have_reached(&self, phase: Phase) -> bool {
        let mut others = self.current().members().filter(|node| **node != self.me);
        others.all(|node| self.has_reached(node, phase))
    }

    /// Have all peers switched, leaving ones included? Those serve clients until they exit.
    fn all_peers_have_switched(&self) -> bool {
        let peers = self.peers();
        peers
            .iter()
            .all(|node| self.has_reached(node, Phase::Switched))
    }

    pub(super) fn has_reached(&self, node: &NodeId, phase: Phase) -> bool {
        let current = self.current().id();
        let status = self.statuses.get(node);
        status.is_some_and(|status| status.placement_id == current && status.phase >= phase)
    }
}

impl Deref for Rebalance {
    type Target = Routing;

    fn deref(&self) -> &Routing {
        &self.routing
    }
}
