//! The five steps from one placement to the next, and the events after which a node takes them.

use std::sync::Arc;

use super::saved::Saved;
use super::state::{Authority, MemberSnapshot, Rebalance};
use super::status::Phase;
use crate::store::placement::{NodeId, Placement};

/// The most processes of one directory that are remembered.
const MAX_PROCESSES: usize = 16;

impl Rebalance {
    /// Starts a network: this node holds all there is. Keeps `replicas` copies unless the node
    /// requires another number.
    pub fn bootstrap(&mut self, replicas: usize) {
        self.start_list(replicas);
        self.advance();
    }

    /// The node has joined: from now on it may start a list of placements with those it knows.
    /// Before, it may not know the member that has one.
    pub fn mark_joined(&mut self) {
        self.has_joined = true;
        self.advance();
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

    /// Takes over the members, and who has decided on them.
    pub fn follow(&mut self, authority: Authority, members: MemberSnapshot) {
        let is_agreed = matches!(authority, Authority::Consensus { .. });
        if is_agreed {
            self.routing.reconfirmed_by = None;
            self.has_quorum = true;
        }
        self.routing.is_agreed = is_agreed;
        self.changes += u64::from(self.authority != authority);
        // No step is taken between these two: one that is not absent any more may be a member now.
        self.authority = authority;
        self.update_members(members);
        self.advance();
    }

    /// What must be saved durably before the node can go on, if anything.
    pub fn wanted_save(&self) -> Option<Saved> {
        let saved = &self.storage.as_ref()?.saved;
        if self.is_ready_for(Phase::Synced) && !self.may_be_synced() {
            let mut processes = saved.processes.clone();
            processes.push(self.me.clone());
            processes.drain(..processes.len().saturating_sub(MAX_PROCESSES));
            return Some(Saved {
                processes,
                ..saved.clone()
            });
        }
        if self.is_ready_for(Phase::Switched) && !self.may_switch() {
            let current = self.current().clone();
            let processes = Some(self.me.clone()).filter(|me| current.contains(me));
            return Some(Saved {
                processes: processes.into_iter().collect(),
                placement: Some(current),
                switch_number: self.next_switch_number(),
            });
        }
        None
    }

    /// This is on disk now.
    pub fn on_saved(&mut self, saved: Saved) {
        if let Some(storage) = &mut self.storage {
            self.switch_number = self.switch_number.max(saved.switch_number);
            storage.saved = saved;
            self.changes += 1;
            self.advance();
        }
    }

    /// That is in the table. If the node `has_lost_keys`, it offers all that it holds.
    pub fn on_reloaded(&mut self, has_lost_keys: bool) {
        if let Some(storage) = &mut self.storage {
            storage.must_reload = None;
            self.offers_all |= has_lost_keys;
            self.changes += 1;
            self.advance();
        }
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
        let mut undrained = self.present.difference(&self.drained);
        self.routing.has_unknown_writer = undrained.any(|node| self.has_other_list(node));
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

    fn take_steps(&mut self) {
        self.serve_if_reconfirmed();
        self.admit_if_confirmed();
        self.bootstrap_if_no_member_did();
        if self.phase == Phase::Installed && self.is_drained() && self.must_reload().is_none() {
            self.routing.phase = Phase::Drained;
        }
        if self.is_ready_for(Phase::Synced) && self.may_be_synced() {
            self.routing.phase = Phase::Synced;
            let current = self.current().id();
            self.routing.synced.insert(current);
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
            let current = self.current().clone();
            self.routing.replace_list(vec![current.clone()]);
            self.routing.synced.insert(current.id());
            self.offers_all = false;
            self.routing.phase = Phase::Settled;
        }
    }

    /// Has all been done for that phase, unless it must be saved first?
    fn is_ready_for(&self, phase: Phase) -> bool {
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

    /// May that peer have had a placement that this node has not had? Those before a shared one are over.
    fn has_other_list(&self, node: &NodeId) -> bool {
        let Some(status) = self.statuses.get(node) else {
            return self.placements[0].contains(node);
        };
        let known = status.placement_ids.iter().map(|id| self.knows(*id));
        known
            .skip_while(|is_known| !is_known)
            .any(|is_known| !is_known)
    }

    fn is_drained(&mut self) -> bool {
        self.draining
            .retain(|write_counter| write_counter.has_writes());
        self.is_published && self.draining.is_empty()
    }

    /// Have all peers switched, leaving ones included? Those serve clients until they exit.
    fn all_peers_have_switched(&self) -> bool {
        let peers = self.peers();
        peers
            .iter()
            .all(|node| self.has_reached(node, Phase::Switched))
    }
}
