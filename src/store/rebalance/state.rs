//! `Rebalance`: what one node knows about the members and their placements. This file defines the state and
//! its basic operations. The phase transitions are in `state_machine`.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use super::attempt::Attempt;
use super::participants::Participants;
use super::progress::{Phase, RebalanceStatus};
use super::record::Record;
use super::routing::Routing;
use super::saved::{DiskState, Restored};
use super::ticket::Drain;
use crate::protocol::placement::{Placement, ProcessId};

/// The replication factor that a cluster uses unless a node requires a different value.
pub const DEFAULT_REPLICAS: usize = 3;

/// One node's state in the rebalancing protocol.
#[derive(Debug)]
pub struct Rebalance {
    /// The part of the state that requests use.
    pub(super) routing: Routing,
    pub(crate) participants: Participants,
    /// Whether this node has joined its cluster or has found that there is no cluster to join.
    pub(super) has_joined: bool,
    /// Whether this node sends a requesting peer every key that the peer should hold. Normally it sends only
    /// its share of the keys that move. This is set after a rejoin, a new placement list, a reload from
    /// disk, or an interrupted merge.
    pub(super) offers_all: bool,
    /// The highest count of [recurrences](super::recurrence) that this node has reached or heard of.
    pub(super) recurrences: i64,
    /// Counts the changes that must be reported to peers or that a thread may be waiting for.
    pub(super) changes: u64,
    pub(super) drain: Drain,
    pub(crate) attempt: Attempt,
    /// The number that orders the read placement in time. A later read placement has a higher number.
    pub(super) switch_number: u64,
    /// The latest runs of this node whose keys it holds: the runs that its directory lists, and each later run
    /// that has reached the `Synced` phase.
    pub(super) synced_as: Vec<ProcessId>,
    pub(super) record: Record,
    /// The cluster time at which the caller last reported what gossip knows.
    pub(super) now: i64,
    /// What this node has saved on disk. None if it has no data directory.
    pub(super) storage: Option<DiskState>,
    /// The saved placement from which the cluster was restored. None if it was not restored from disk.
    pub(super) restored: Option<Restored>,
}

impl Rebalance {
    /// Creates the state of a node that knows no other member and is not admitted. `replicas` is the
    /// replication factor that the node requires. With None, it accepts the cluster's setting.
    pub fn new(me: ProcessId, replicas: Option<usize>) -> Rebalance {
        let live = BTreeSet::from([me.clone()]);
        Rebalance {
            participants: Participants {
                live,
                ..Participants::default()
            },
            // A generation is a cluster time. A restore can open a gap before the caller has reported the time.
            now: me.generation,
            routing: Routing::new(me, replicas),
            has_joined: false,
            offers_all: false,
            recurrences: 0,
            changes: 0,
            drain: Drain::default(),
            attempt: Attempt::default(),
            switch_number: 0,
            synced_as: Vec::new(),
            record: Record {
                term_number: 1,
                ..Record::default()
            },
            storage: None,
            restored: None,
        }
    }

    /// Adopts the cluster's settings, except where this node already has a setting of its own.
    pub fn agree_on(&mut self, replicas: usize, stops_on_split: bool) {
        self.routing.replicas.get_or_insert(replicas);
        self.routing.stops_on_split.get_or_insert(stops_on_split);
    }

    /// Sets how this node requires the cluster to behave during a network partition (see
    /// [`Routing::stops_on_split`]).
    pub fn require_stop_on_split(&mut self, stops: bool) {
        self.routing.stops_on_split = Some(stops);
        self.changes += 1;
    }

    pub(crate) fn set_cluster_size(&mut self, size: usize) {
        self.routing.cluster_size = size;
        self.require_stop_on_split(true);
    }

    /// Returns a snapshot of the part of the state that requests use.
    pub fn routing(&self) -> Routing {
        self.routing.clone()
    }

    /// Returns a counter that increases with every change that must be reported to peers or that a thread
    /// may be waiting for.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the other processes that take part: the live members, and the leaving members that still
    /// reply.
    pub fn peers(&self) -> Vec<ProcessId> {
        let all = self.participants.active();
        all.filter(|node| **node != self.me).cloned().collect()
    }

    /// Returns true if this node is leaving and has completed its handoff, or cannot complete it.
    ///
    /// The handoff is complete when all remaining members have stopped routing reads to this node. It has
    /// failed if a member has given up waiting for this node's keys, because those keys may then be stale. If
    /// no member remains, this returns false, and the caller decides how long to wait for a member.
    pub fn may_exit(&self) -> bool {
        let current = self.current();
        // A member that still reads by an older placement may read from this node or copy keys from it.
        let is_handed_over = self.phase >= Phase::Drained && self.all_have_reached(Phase::Switched);
        !current.is_empty()
            && !current.contains(&self.me)
            && (is_handed_over || self.participants.have_given_up)
    }

    /// Makes `placement` the current placement and restarts the phases.
    pub(super) fn install(&mut self, placement: Arc<Placement>) {
        let placements = Arc::make_mut(&mut self.routing.placements);
        // The same placement can occur again, when a node joins and then leaves. It moves to the end of the
        // list.
        placements.retain(|known| known.id() != placement.id());
        placements.push(placement);
        self.restart_phases();
    }

    /// Returns to the first phase of the current placement.
    pub(super) fn restart_phases(&mut self) {
        self.drain.retire(&mut self.routing.write_counter);
        self.changes += 1;
        self.routing.phase = Phase::Installed;
        // The source of the imported keys may be gone, and no other node would send them to their new replicas.
        // Without a placement list, the keys are still in the data directory, and `offer` decides about them.
        self.offers_all |= self.lineage().has_imported_keys && self.read_placement.is_some();
        self.restart_transfer();
    }

    /// Restarts the copying of keys from all peers. This does nothing if the node has reached the `Synced`
    /// phase, because it then holds all its keys.
    pub(super) fn restart_transfer(&mut self) {
        if self.phase > Phase::Drained {
            return;
        }
        // A leaving node is not a replica of any key, so it has nothing to copy.
        let is_member = self.current().contains(&self.me);
        let sources = if is_member { self.peers() } else { Vec::new() };
        self.attempt.restart(sources);
    }

    /// Returns true if the read placement is the current placement.
    pub(super) fn reads_by_current(&self) -> bool {
        let current = self.current().id();
        self.read_placement
            .as_ref()
            .is_some_and(|read| read.id() == current)
    }

    /// Returns true if every other member has reported at least `phase` for the current placement.
    pub(super) fn all_have_reached(&self, phase: Phase) -> bool {
        let mut others = self.current().members().filter(|node| **node != self.me);
        others.all(|node| self.has_reached(node, phase))
    }

    /// Returns true if `node` has reported at least `phase` for the current placement, since its last recurrence.
    pub(super) fn has_reached(&self, node: &ProcessId, phase: Phase) -> bool {
        let current = self.current().id();
        self.participants.status(node).is_some_and(|status| {
            let is_stale = status.recurrences < self.recurrences;
            status.placement_id == current && status.phase >= phase && !is_stale
        })
    }

    /// Returns true if the sender of `status` treats this process as a peer. It is not enough that the sender
    /// knows an earlier process at the same address.
    pub(super) fn is_counted_on_by(&self, status: &RebalanceStatus) -> bool {
        status.seen_generation == Some(self.me.generation)
    }

    /// Returns true if every peer has reported that it has the current placement and is not admitted.
    pub(super) fn none_is_admitted(&self) -> bool {
        let current = self.current().id();
        self.peers().iter().all(|node| {
            let status = self.participants.status(node);
            status.is_some_and(|status| status.placement_id == current && !status.admitted)
        })
    }
}

impl Deref for Rebalance {
    type Target = Routing;

    fn deref(&self) -> &Routing {
        &self.routing
    }
}
