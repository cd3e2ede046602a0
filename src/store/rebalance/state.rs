//! `Rebalance`: what one node knows of the members and their placements. It takes no step by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use super::routing::Routing;
use super::saved::{DiskState, Restored};
use super::status::{Phase, RebalanceStatus};
use super::ticket::WriteCounter;
use crate::location::Location;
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

/// Who decides which processes take part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authority {
    /// Each node, by what it hears.
    Gossip {
        /// Members are down that may be running.
        has_out_of_reach: bool,
    },
    /// The members together.
    Consensus {
        /// This process is one of them.
        is_member: bool,
        /// Those that were dropped since the store was settled, and may return.
        absent: BTreeSet<Location>,
    },
}

/// Names the attempt that a page belongs to. Pages of an abandoned attempt do not count.
pub type AttemptId = u64;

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
    pub(super) is_published: bool,
    /// More than half of the members confirm this node. Always true where splits do not stop it.
    pub(super) has_quorum: bool,
    /// Older epochs with writes in progress.
    pub(super) draining: Vec<Arc<WriteCounter>>,
    /// The current attempt to copy.
    pub(super) attempt_id: AttemptId,
    /// Where copying from each source continues. None when it is done.
    pub(super) sources: BTreeMap<NodeId, Option<Cursor>>,
    /// The number of the read placement: larger for a later one.
    pub(super) switch_number: u64,
    /// What this node has on disk. None without a directory.
    pub(super) storage: Option<DiskState>,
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

    /// The node requires that choice for splits (see [`Routing::stops_on_split`]).
    pub fn require_stop_on_split(&mut self, stops: bool) {
        self.routing.stops_on_split = Some(stops);
        self.changes += 1;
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
        self.draining
            .push(std::mem::take(&mut self.routing.write_counter));
        self.is_published = false;
        self.changes += 1;
        self.routing.phase = Phase::Installed;
        self.restart_transfer();
    }

    /// Copies everything again. A node that is synced holds everything and need not.
    pub(super) fn restart_transfer(&mut self) {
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

    pub(super) fn reads_by_current(&self) -> bool {
        let current = self.current().id();
        self.read.as_ref().is_some_and(|read| read.id() == current)
    }

    /// Have all other members of the current placement reached that phase of it?
    pub(super) fn all_have_reached(&self, phase: Phase) -> bool {
        let mut others = self.current().members().filter(|node| **node != self.me);
        others.all(|node| self.has_reached(node, phase))
    }

    pub(super) fn has_reached(&self, node: &NodeId, phase: Phase) -> bool {
        let current = self.current().id();
        let status = self.statuses.get(node);
        status.is_some_and(|status| status.placement_id == current && status.phase >= phase)
    }

    /// Have all peers said so, in the current placement?
    pub(super) fn none_is_admitted(&self) -> bool {
        let current = self.current().id();
        self.peers().iter().all(|node| {
            let status = self.statuses.get(node);
            status.is_some_and(|status| status.placement_id == current && !status.admitted)
        })
    }

    /// Is this process no member yet? Then it does not know which others run.
    pub(super) fn waits_for_seat(&self) -> bool {
        matches!(
            self.authority,
            Authority::Consensus {
                is_member: false,
                ..
            }
        )
    }
}

impl Deref for Rebalance {
    type Target = Routing;

    fn deref(&self) -> &Routing {
        &self.routing
    }
}
