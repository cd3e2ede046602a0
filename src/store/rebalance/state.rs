//! `Rebalance`: what one node knows about the members and their placements. This file defines the state and
//! its basic operations. The phase transitions are in `state_machine`.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use super::attempt::Attempt;
use super::disk::{DiskState, Reload};
use super::participants::Participants;
use super::progress::Phase;
use super::record::Record;
use super::routing::Routing;
use super::saved::Restored;
use super::standing::Proof;
use super::ticket::Drain;
use crate::protocol::placement::{Placement, ProcessId};
use crate::store::lineage::TermId;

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
    pub(crate) offers_all: bool,
    /// The highest count of [recurrences](super::exchange) that this node has reached or heard of.
    pub(super) recurrences: i64,
    /// Counts the changes that must be reported to peers or that a thread may be waiting for.
    pub(super) changes: u64,
    pub(super) drain: Drain,
    pub(crate) attempt: Attempt,
    /// The number that orders the read placement in time. A later read placement has a higher number.
    pub(super) switch_number: u64,
    pub(crate) record: Record,
    /// The cluster time at which the caller last reported what gossip knows.
    pub(super) now: i64,
    pub(super) disk: Option<DiskState>,
    /// The saved placement from which the cluster was restored. None if it was not restored from disk.
    pub(super) restored: Option<Restored>,
}

impl Rebalance {
    /// Creates the state of a node that knows no other member and is not admitted. `replicas` is the
    /// replication factor that the node requires. With None, it accepts the cluster's setting.
    pub fn new(me: ProcessId, replicas: Option<usize>) -> Rebalance {
        let live = BTreeSet::from([me.clone()]);
        let routing = Routing::new(me, replicas);
        let term = TermId {
            number: 1,
            placement: routing.current().id(),
        };
        Rebalance {
            participants: Participants {
                live,
                ..Participants::default()
            },
            // A generation is a cluster time. A restore can open a gap before the caller has reported the time.
            now: routing.me.generation,
            routing,
            has_joined: false,
            offers_all: false,
            recurrences: 0,
            changes: 0,
            drain: Drain::default(),
            attempt: Attempt::default(),
            switch_number: 0,
            record: Record {
                term,
                ..Record::default()
            },
            disk: None,
            restored: None,
        }
    }

    /// Gives this node a data directory. It must not have joined yet.
    pub(crate) fn use_disk(&mut self, disk: DiskState) {
        let (record, lineage) = (&mut self.record, &disk.contents.lineage);
        record.term.number = lineage.base_term().map_or(0, |base| base.number) + 1;
        (record.lineage, record.saved) = (lineage.clone(), Some(Arc::default()));
        record.synced_as.clone_from(&disk.saved.processes);
        self.switch_number = disk.saved.switch_number;
        self.routing.awaits_verdict = disk.awaits_verdict();
        self.disk = Some(disk);
        self.changes += 1;
    }

    /// Returns the keys that the caller must load from disk into the table, if any. The rebalance does not
    /// continue until the caller has called [`on_reloaded`](Rebalance::on_reloaded).
    pub fn must_reload(&self) -> Option<&Reload> {
        self.disk.as_ref()?.must_reload.as_ref()
    }

    /// Returns why the entries that the cluster has not sent may be removed from the data directory.
    pub(crate) fn proof(&self) -> Option<Proof> {
        self.disk.as_ref()?.contents.proof
    }

    /// Adopts the cluster's replication factor, unless this node already has one.
    pub fn agree_on(&mut self, replicas: usize) {
        self.routing.replicas.get_or_insert(replicas);
    }

    pub(crate) fn set_cluster_size(&mut self, size: usize) {
        self.routing.cluster_size = size;
        self.changes += 1;
    }

    /// Sets the number of nodes that must have met before this node founds a store.
    pub(crate) fn set_founders(&mut self, count: usize) {
        if self.founders != count {
            self.routing.founders = count;
            self.changes += 1;
        }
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
        // Mutation: `self.all_have_reached(Phase::Switched)` → `true` fails `successor_has_died`.
        let is_handed_over = self.phase >= Phase::Drained && self.all_have_reached(Phase::Switched);
        !current.is_empty()
            && !current.contains(&self.me)
            && (is_handed_over || self.participants.have_given_up)
    }

    /// Ends the current term, because the phases are about to restart.
    pub(super) fn end_term(&mut self) {
        let term = self.record.term;
        if self.read_placement.is_some() {
            self.record.update(|lineage| {
                lineage.term(term);
                lineage.fold(term);
            });
        }
        // Some member may have made the term its base. If an earlier placement returns, that member must not take
        // the new writes for ones that it has seen.
        self.record.term.number += u64::from(self.phase >= Phase::Synced);
        self.routing.term_began_at = self.now;
    }

    /// Makes `placement` the current placement and restarts the phases.
    pub(super) fn install(&mut self, placement: Arc<Placement>) {
        let placements = Arc::make_mut(&mut self.routing.placements);
        // The same placement can occur again, when a node joins and then leaves. It moves to the end of the
        // list.
        placements.retain(|known| known.id() != placement.id());
        self.record.term.placement = placement.id();
        placements.push(placement);
        self.restart_phases();
    }

    /// Returns to the first phase of the current placement, which lasts until the writes in progress have ended.
    pub(super) fn restart_phases(&mut self) {
        self.drain.retire(&mut self.routing.write_counter);
        self.repeat_phases();
    }

    /// Returns to the first phase with an unchanged placement list. The writes that began with that list go to all its
    /// replicas, so they need not end first. One of them may itself be waiting for a copy of a large value.
    pub(super) fn repeat_phases(&mut self) {
        self.changes += 1;
        self.routing.phase = Phase::Installed;
        // The source of the imported keys may be gone, and no other node would send them to their new replicas.
        // Without a placement list, the keys are still in the data directory, and `offer` decides about them.
        self.offers_all |= self.record.lineage.has_imported_keys && self.read_placement.is_some();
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
}

impl Deref for Rebalance {
    type Target = Routing;

    fn deref(&self) -> &Routing {
        &self.routing
    }
}
