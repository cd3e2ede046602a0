//! Admission: how a node acts on its standing, gets its placement list, and starts to serve.
//!
//! A joining node first adopts the placement list of an admitted node. It becomes *admitted* itself once
//! every member has confirmed that it knows the new node and shares that list. From then on, every primary
//! includes the new node when it replicates a write.
//!
//! Sometimes no member is admitted, for example after the whole cluster has restarted from disk or after
//! the last admitted node has crashed. There is then no list to adopt, so one member must start a new list.
//! To ensure that only one member does, the task falls to the first member in sorted order that has no
//! list. Any member may hold any key in this situation, so each member copies from all the other members
//! before it answers reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::disk::{DiskState, Reload};
use super::progress::PlacementHistory;
use super::saved::Restored;
use super::standing::Standing;
use super::state::{DEFAULT_REPLICAS, Rebalance};
use crate::protocol::placement::ProcessId;

impl Rebalance {
    /// Does what this node's standing calls for, until it can only serve or wait. Each action changes the fact that
    /// has led to it, so none is taken twice.
    pub(super) fn act_on_standing(&mut self) {
        let wait = loop {
            match self.facts().standing() {
                Standing::Start if self.is_to_start_store() => self.start_store(),
                Standing::Merge => self.request_reload(Reload::All),
                Standing::GiveWay(proof) => self.judged_disk().contents.proof = Some(proof),
                Standing::Refuse(doubt) => self.request_reload(Reload::Refused(doubt)),
                Standing::Wait(wait) => break Some(wait),
                Standing::Start | Standing::Serve => break None,
            }
        };
        let awaits_verdict = self.disk.as_ref().is_some_and(DiskState::awaits_verdict);
        if self.wait != wait || self.awaits_verdict != awaits_verdict {
            (self.routing.wait, self.routing.awaits_verdict) = (wait, awaits_verdict);
            self.changes += 1;
        }
        if let Some(gaps) = self.facts().gaps_to_fill() {
            self.request_reload(Reload::Lost(gaps));
        }
    }

    fn judged_disk(&mut self) -> &mut DiskState {
        self.disk.as_mut().expect("only a directory gets a verdict")
    }

    fn request_reload(&mut self, reload: Reload) {
        self.offers_all |= matches!(reload, Reload::All);
        self.record.is_witness |=
            self.record.lineage.base.is_some() && !matches!(reload, Reload::Refused(_));
        self.judged_disk().request(reload);
        self.changes += 1;
    }

    /// Reloads all keys if the cluster is being `restored` from them, and otherwise keeps them in reserve.
    fn take_part_in_restore(&mut self, restored: Option<Restored>) {
        if let Some(disk) = self.disk.as_mut().filter(|disk| !disk.is_loaded) {
            disk.reserve = Some(Vec::new());
            if restored.iter().any(|it| disk.takes_part_in(it, self.now)) {
                self.request_reload(Reload::All);
            }
        }
        self.restored = restored;
    }

    /// Starts a new placement list that contains only the current placement, and admits this node.
    pub(super) fn start_list(&mut self, replicas: usize) {
        let current = self.current().clone();
        self.agree_on(replicas);
        let routing = &mut self.routing;
        routing.is_admitted = true;
        routing.read_placement = Some(current.clone());
        routing.replace_list(vec![current]);
        self.restart_phases();
    }

    /// Rejoins the cluster as the new process `me`, after the other members have declared this node down.
    pub(super) fn rejoin_as(&mut self, me: ProcessId) {
        self.routing.joined_at = self.now;
        self.participants.have_given_up = false;
        self.record.vetted_by.clear();
        // This node may hold writes that the other members never received, so it will send all its keys to
        // their replicas. A node that never had a placement list has no keys to send yet, because it only
        // reloads its data directory once it gets a list.
        self.offers_all |= self.read_placement.is_some();
        self.participants.confirmations.clear();
        let current = self.current().clone();
        let routing = &mut self.routing;
        // Replacing the write sequence stops this node from committing writes that its old process started.
        routing.sequence = Arc::new(routing.sequence.successor(me.clone()));
        routing.me = me;
        routing.is_admitted = false;
        routing.reconfirmed_by = None;
        routing.read_placement = None;
        routing.replace_list(vec![current]);
        // Until this node has a list again, it cannot tell which members are gone.
        if let Some(disk) = &mut self.disk {
            disk.reserve = None;
        }
        self.restart_phases();
    }

    /// Replaces this node's placement list with the list of an admitted peer.
    pub(super) fn adopt_history(&mut self, history: PlacementHistory) {
        let current = self.current().clone();
        self.agree_on(history.replicas);
        let routing = &mut self.routing;
        routing.replace_list(history.placements);
        routing.read_placement = routing.placement(history.read_placement_id).cloned();
        // Mutation: `routing.gaps = history.gaps` → `()` fails `gap_while_it_joins`.
        routing.gaps = history.gaps;
        self.switch_number = self.switch_number.max(history.switch_number);
        self.take_part_in_restore(history.restored);
        // Members have so far confirmed only the old list. They must confirm the new list to admit this node.
        self.participants.confirmations.clear();
        self.install(current);
    }

    /// Returns true if it falls to this node to start a store that may be started.
    ///
    /// A node that has already adopted a list never starts a new list. It may have helped to admit another
    /// member with the adopted list, and the cluster would then have two different lists.
    fn is_to_start_store(&self) -> bool {
        // For a brand-new node that may start a store alone, the caller decides, by calling `bootstrap`.
        let knows_a_cluster =
            self.participants.have_met || self.saved().is_some() || self.required_size() > 0;
        self.has_joined && knows_a_cluster && self.is_first_without_list()
    }

    /// Starts a new placement list with the keys of all members. If a member requires a replication factor, the
    /// cluster takes it over.
    fn start_store(&mut self) {
        let facts = self.facts();
        let replicas = facts.setting(|it| it.replicas).unwrap_or(DEFAULT_REPLICAS);
        let (gaps, restored) = (facts.first_gaps(), facts.new_restore());
        // With a lower number, a later restart from disk could mistake an older placement for the newest.
        let statuses = self.participants.statuses.values();
        let highest = statuses.map(|node| node.switch_number).max().unwrap_or(0);
        self.switch_number = self.switch_number.max(highest) + 1;
        self.agree_on(replicas);
        self.offers_all = true;
        self.routing.gaps = gaps;
        self.take_part_in_restore(restored);
        self.start_list(replicas);
    }

    /// Returns true if this node sorts first among the members that have no placement list. A process never
    /// loses its list, so this cannot be true for two members.
    fn is_first_without_list(&self) -> bool {
        let has_list = |node: &ProcessId| {
            let status = self.participants.status(node);
            status.is_some_and(|status| status.read_placement_id.is_some())
        };
        self.current().members().find(|node| !has_list(node)) == Some(&self.me)
    }

    /// Admits this node once it has a placement list and all other members confirm that they share that list.
    pub(super) fn admit_if_confirmed(&mut self) {
        let is_confirmed =
            |node: &ProcessId| *node == self.me || self.participants.confirmations.contains(node);
        // As the primary of another store, this node would overwrite the keys in its data directory.
        let is_admitted = self.read_placement.is_some()
            && !self.awaits_verdict
            && self.current().contains(&self.me)
            && self.current().members().all(is_confirmed);
        self.routing.is_admitted |= is_admitted;
    }

    /// Resumes serving after an isolation, once all members confirm that they still treat this node as a
    /// peer.
    pub(super) fn serve_if_reconfirmed(&mut self) {
        let is_confirmed = self.reconfirmed_by.as_ref().is_some_and(|confirmed| {
            let mut others = self.current().members().filter(|node| **node != self.me);
            others.all(|node| confirmed.contains(node))
        });
        if is_confirmed {
            self.routing.reconfirmed_by = None;
        }
    }

    /// Records that this node has been isolated from its peers, which may therefore have declared it down.
    /// The node stops serving until every member has confirmed that it still treats the node as a peer.
    /// `isolations` is the total number of times that the node has been isolated.
    pub fn on_isolation(&mut self, isolations: u64) {
        let has_peers = self.current().members().any(|node| *node != self.me);
        // A confirmation from before this isolation proves nothing, because the member may have declared
        // this node down afterwards. The node must collect all confirmations again.
        let awaits_all = self.reconfirmed_by.as_ref().is_some_and(BTreeSet::is_empty);
        if self.isolations != isolations || (has_peers && !awaits_all) {
            self.routing.isolations = isolations;
            self.routing.reconfirmed_by = has_peers.then(BTreeSet::new);
            self.changes += 1;
        }
    }
}
