//! How a node gets its list of placements, and when it may serve by it.
//!
//! A node that joins is not *admitted* at first. It adopts the list of an admitted node. It is admitted
//! when every member has confirmed that it knows the node and has that list. From then on no write can
//! miss it.
//!
//! Sometimes no member is admitted: after a restart from disks, or when the last admitted one has died.
//! Then there is no list to adopt, and one member starts a new one. So that only one does, it is the
//! first in sorted order of those that have no list. Any member may hold any key then, so each copies
//! from all others before it answers.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::sequence::WriteSequence;
use super::state::{DEFAULT_REPLICAS, Rebalance};
use super::status::PlacementHistory;
use crate::store::placement::NodeId;

impl Rebalance {
    /// Starts a list with the current placement.
    pub(super) fn start_list(&mut self, replicas: usize) {
        let current = self.current().clone();
        self.agree_on(replicas, false);
        let routing = &mut self.routing;
        routing.is_admitted = true;
        routing.read = Some(current.clone());
        routing.holds_read = false;
        routing.replace_list(vec![current]);
        self.restart();
    }

    /// This node was declared down, and the others went on without it: it joins again.
    pub(super) fn rejoin_as(&mut self, me: NodeId) {
        self.is_taken_for_gone = false;
        // Without a list it has nothing to offer yet: its disk counts only when it gets one.
        self.offers_all |= self.read.is_some();
        self.confirmed_by.clear();
        let current = self.current().clone();
        let routing = &mut self.routing;
        routing.sequence = Arc::new(WriteSequence::new(me.clone()));
        routing.me = me;
        routing.is_admitted = false;
        routing.reconfirmed_by = None;
        routing.read = None;
        routing.replace_list(vec![current]);
        self.restart();
    }

    pub(super) fn adopt_history(&mut self, history: PlacementHistory) {
        let current = self.current().clone();
        self.agree_on(history.replicas, history.stops_on_split);
        let routing = &mut self.routing;
        routing.replace_list(history.placements);
        routing.read = routing.placement(history.read_placement_id).cloned();
        routing.holds_read = false;
        self.switch_number = self.switch_number.max(history.switch_number);
        self.take_part_in_restore(history.restored, Some(history.heard_at));
        self.confirmed_by.clear();
        self.install(current);
    }

    /// Starts a list if no peer is admitted, with the number of copies that any of them requires. A node
    /// that has adopted a list must not: it may have confirmed a member that is admitted with that list.
    pub(super) fn bootstrap_if_no_member_did(&mut self) {
        let has_met = self.had_peers || self.recovered().is_some();
        let may_start = self.has_joined && has_met && self.is_first_without_list();
        if self.is_admitted || !may_start {
            return;
        }
        let has_enough = || self.missing().is_empty() && !self.has_only_joiners();
        if self.none_is_admitted() && self.may_start_list() && has_enough() {
            let mut statuses = self.statuses.values();
            let required = statuses.clone().find_map(|status| status.replicas);
            let stops = statuses.find_map(|status| status.stops_on_split);
            self.routing.stops_on_split = self.stops_on_split.or(stops);
            self.offers_all = true;
            self.begin_restore();
            self.start_list(required.unwrap_or(DEFAULT_REPLICAS));
        }
    }

    /// A process never loses its list, so no two members can both find this.
    fn is_first_without_list(&self) -> bool {
        let has_list = |node: &NodeId| match self.statuses.get(node) {
            _ if *node == self.me => self.read.is_some(),
            status => status.is_some_and(|status| status.read_placement_id.is_some()),
        };
        self.current().members().find(|node| !has_list(node)) == Some(&self.me)
    }

    pub(super) fn admit_if_confirmed(&mut self) {
        let is_confirmed = |node: &NodeId| *node == self.me || self.confirmed_by.contains(node);
        let is_admitted = self.read.is_some()
            && self.current().contains(&self.me)
            && self.current().members().all(is_confirmed);
        self.routing.is_admitted |= is_admitted;
    }

    /// Serves again when all members have confirmed that they did not go on without this node.
    pub(super) fn serve_if_reconfirmed(&mut self) {
        let is_confirmed = self.reconfirmed_by.as_ref().is_some_and(|confirmed| {
            let mut others = self.current().members().filter(|node| **node != self.me);
            others.all(|node| confirmed.contains(node))
        });
        if is_confirmed {
            self.routing.reconfirmed_by = None;
        }
    }

    /// This node has been isolated, so that the others may have declared it down: it stops
    /// serving until every member has confirmed that it did not. `isolations` counts how
    /// often that happened.
    pub fn on_isolation(&mut self, isolations: u64) {
        let has_peers = self.current().members().any(|node| *node != self.me);
        // A confirmation from before this isolation proves nothing after it.
        let is_fresh = self.reconfirmed_by.as_ref().is_some_and(BTreeSet::is_empty);
        if self.isolations != isolations || (has_peers && !is_fresh) {
            self.routing.isolations = isolations;
            self.routing.reconfirmed_by = has_peers.then(BTreeSet::new);
            self.changes += 1;
        }
    }
}
