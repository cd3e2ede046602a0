//! The transitions through the five phases of a rebalance.

use super::progress::Phase;
use super::saved::Saved;
use super::state::Rebalance;
use crate::protocol::placement::ProcessId;
use crate::store::lineage::push_latest;

/// The maximum number of processes (runs of this node) that a status or a data directory lists.
const MAX_PROCESSES: usize = 16;

impl Rebalance {
    /// Returns the state that the caller must save durably before this node can enter its next phase, or
    /// None if there is nothing to save.
    pub fn wanted_save(&self) -> Option<Saved> {
        let (saved, current) = (&self.disk.as_ref()?.saved, self.current());
        let is_member = current.contains(&self.me);
        // Peers may switch their reads to the new placement as soon as this node reports that it is synced. A
        // restart from disk must then be able to tell that this directory holds the keys of this process.
        if self.is_ready_for(Phase::Synced) && is_member && !saved.processes.contains(&self.me) {
            let mut wanted = saved.clone();
            push_latest(&mut wanted.processes, &self.me, MAX_PROCESSES);
            return Some(wanted);
        }
        // Peers may drop their old keys once all nodes read by the new placement. A restart from disk must
        // then use the new placement, so it is saved before this node switches to it. An empty placement is never
        // saved, because a cluster that restarted from it would wait for no member.
        if self.is_ready_for(Phase::Switched) && !current.is_empty() && !saved.is_of(current) {
            return Some(Saved {
                processes: Vec::from_iter(is_member.then(|| self.me.clone())),
                placement: Some(current.clone()),
                switch_number: self.facts().next_switch_number(),
                // All members are synced, so they have whatever this directory has brought.
                may_have_served_alone: false,
            });
        }
        None
    }

    /// Makes every phase transition that is possible, and updates the routing state. The rebalance may be
    /// waiting for a write to end, so the caller must also call this method when such a write ends.
    pub fn advance(&mut self) {
        let before = (self.phase, self.is_serving());
        // This comes first, because the transitions depend on which processes are gone.
        let peers = self.peers().into_iter().collect();
        self.routing.lost_peers += self.active_peers.difference(&peers).count();
        self.routing.active_peers = peers;
        // The losses must be recorded before the switch to a placement without those members.
        self.routing.gaps = self.facts().gaps_with_losses();
        self.record.add_process(&self.routing.me);
        self.make_transitions();
        self.close_gaps();
        self.publish_recorded_writes();
        if before != (self.phase, self.is_serving()) {
            self.changes += 1;
        }
        let active_peers = self.routing.active_peers.iter();
        let drained = active_peers.filter(|node| self.has_reached(node, Phase::Drained));
        self.routing.drained_peers = drained.cloned().collect();
        let mut undrained = self.active_peers.difference(&self.drained_peers);
        self.routing.has_unknown_writer =
            undrained.any(|node| self.may_have_unknown_placement(node));
        self.routing.declared_gone = self.record.lineage.absentees.gone.clone();
        debug_assert!(
            self.phase < Phase::Switched || self.read_placement.as_ref() == Some(self.current()),
            "a node that has switched must read by the current placement"
        );
        debug_assert!(
            self.phase < Phase::Settled || self.placements.len() == 1,
            "a settled node must have exactly one placement"
        );
        debug_assert!(
            self.read_placement
                .as_ref()
                .is_none_or(|read| self.knows(read.id())),
            "the read placement must be on the list, so that it receives every write"
        );
    }

    /// Makes the phase transitions in order, so that one call can pass through several phases.
    fn make_transitions(&mut self) {
        self.serve_if_reconfirmed();
        self.act_on_standing();
        self.admit_if_confirmed();
        self.routing.is_vetted = self.facts().has_vetted_all();
        let base = self.record.lineage.base.as_ref();
        self.routing.has_returned = base.is_some_and(|base| base.holder != self.me);
        // Peers copy from this node as soon as it is drained. By then its table must contain the writes
        // that started earlier and the keys that it reloads from disk, or the peers would miss them.
        // Mutation: `self.drain.is_done()` → `true` fails `two_primaries`.
        if self.phase == Phase::Installed && self.drain.is_done() && self.must_reload().is_none() {
            self.routing.phase = Phase::Drained;
        }
        if self.phase == Phase::Drained && self.read_placement.is_some() && self.is_vetted {
            if !self.record.lineage.has_imported_keys && self.facts().may_import() {
                self.record.update(|it| it.has_imported_keys = true);
            }
            // The loss of a live member restarts the phases, which makes this offer. The loss of a leaver does not.
            self.offers_all |= self.is_importing_from_leaver();
        }
        if self.is_ready_for(Phase::Synced) && self.wanted_save().is_none() {
            self.routing.phase = Phase::Synced;
            self.routing.synced.insert(self.routing.current().id());
            if self.current().contains(&self.me) {
                push_latest(&mut self.record.synced_as, &self.routing.me, MAX_PROCESSES);
                self.record.update(|it| it.absentees.ahead.clear());
            }
        }
        // After the switch, the term can still get a higher number from a member that saw a joiner come and go.
        if self.is_ready_for(Phase::Switched) || self.phase >= Phase::Switched {
            self.rebase();
        }
        if self.is_ready_for(Phase::Switched) && self.wanted_save().is_none() {
            self.switch_number = self.facts().next_switch_number();
            self.routing.read_placement = Some(self.current().clone());
            self.routing.phase = Phase::Switched;
        }
        // Leaving peers count too, because they serve clients until they exit.
        let has_switched = |node| self.has_reached(node, Phase::Switched);
        // Mutation: `self.active_peers.iter().all(has_switched)` → `true` fails `in_every_step`.
        let all_switched = self.active_peers.iter().all(has_switched);
        // Settling drops keys and stops replication to the old placements, so it waits until no peer reads by
        // them. A minority must not forget the members that it cannot reach either.
        if self.phase == Phase::Switched && all_switched && !self.lacks_founder() {
            let current = self.current().clone();
            self.routing.replace_list(vec![current.clone()]);
            // Replacing the list cleared `synced`. If a new placement arrives, peers that still read by
            // this placement need this node to keep answering.
            // Mutation: `self.routing.synced.insert(current.id())` → `false` fails `joiner_dies_while`.
            self.routing.synced.insert(current.id());
            self.offers_all = false;
            self.record.update(|it| it.has_imported_keys = false);
            if let Some(restored) = &mut self.restored {
                restored.is_unfinished = false;
            }
            self.routing.phase = Phase::Settled;
        }
    }

    /// Makes the current term the base, unless it is already. All members must be synced.
    fn rebase(&mut self) {
        if let Some(replicas) = self.replicas
            && !self.record.is_merged()
            && !self.current().is_empty()
        {
            let merged = self.facts().merged_lineage(replicas);
            self.record.update(|lineage| *lineage = merged);
            self.record.is_witness = true;
            self.record.vetted_by.clear();
            if let Some(disk) = &mut self.disk {
                disk.is_loaded = true;
            }
        }
    }

    /// Stops waiting for the members that never will return, and lets requests use the gaps of the base.
    fn close_gaps(&mut self) {
        // Only after the switch do reads find the keys that the members have brought.
        if self.phase < Phase::Switched {
            return;
        }
        let gaps = self.facts().open_gaps();
        if gaps != self.record.lineage.gaps {
            self.record.update(|lineage| lineage.gaps.clone_from(&gaps));
        }
        if gaps != self.gaps {
            let had_hidden_keys = self.gap_members().next().is_some();
            self.routing.returns += u64::from(had_hidden_keys);
            self.routing.gaps = gaps;
            self.changes += 1;
        }
    }

    /// Tells requests which writes need no further save.
    pub(super) fn publish_recorded_writes(&mut self) {
        if self.recorded_writes.as_ref() != self.record.durable_writes() {
            self.routing.recorded_writes = self.record.durable_writes().cloned();
            self.changes += 1;
        }
    }

    /// Returns true if all conditions for entering `phase` are met, apart from saving the state to disk.
    fn is_ready_for(&self, phase: Phase) -> bool {
        match (self.phase, phase) {
            (Phase::Drained, Phase::Synced) => {
                // Every source must have sent its last page of keys. This node also waits for absent members
                // that may hold a key's only replica, or reads by the new placement would not find that key.
                // Mutation: `self.attempt.sources.is_empty()` → `true` fails `outlives_it`.
                self.attempt.sources.is_empty()
                    && self.read_placement.is_some()
                    && !(self.is_agreed() && self.wait.is_some())
                    && !self.facts().is_outdated()
                    && self.is_vetted
            }
            (Phase::Synced, Phase::Switched) => {
                // All members must be synced, or a read could reach a member that lacks the key. A minority that
                // saved a placement of its own could later restart from disk without waiting for the other members.
                // Mutation: `self.all_have_reached(Phase::Synced)` → `true` fails `still_lacks`.
                self.all_have_reached(Phase::Synced) && !self.lacks_founder()
            }
            _ => false,
        }
    }

    /// Returns true if the peer may have used a placement that is not on this node's list.
    fn may_have_unknown_placement(&self, node: &ProcessId) -> bool {
        let Some(status) = self.participants.status(node) else {
            // The peer has not reported its placements, so assume the worst of any member of the oldest placement.
            // Mutation: `self.placements[0].contains(node)` → `false` fails `has_never_had`.
            return self.placements[0].contains(node);
        };
        // Skip the peer's placements up to the first one that this node also knows. The skipped placements
        // are harmless, because their rebalance is over.
        let ids = status.placement_ids.iter();
        let mut from_first_shared = ids.skip_while(|id| !self.knows(**id));
        from_first_shared.any(|id| !self.knows(*id))
    }
}
