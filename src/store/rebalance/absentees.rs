//! Keeps this node's record of [absentees](Absentees) up to date.
//!
//! A node that has been out of service is *outdated*: it knows that the other members have written without it.
//! Normally it gets those writes in the rebalance that follows its return. But the members that had them may all have
//! been replaced by empty processes. Each node therefore tells its peers whether it *holds the store*. Until a peer
//! says so, an outdated node neither sends its keys nor becomes synced.

use std::collections::BTreeSet;

use super::state::Rebalance;
use crate::base::location::Location;
use crate::protocol::placement::ProcessId;
use crate::store::lineage::{Absentees, MAX_LISTED};

impl Rebalance {
    pub(super) fn absentees(&self) -> &Absentees {
        &self.lineage().absentees
    }

    /// Records the members that may be serving on another side.
    pub(crate) fn record_silent(&mut self, silent: &BTreeSet<ProcessId>) {
        let silent = || silent.iter().take(MAX_LISTED);
        // After a restart, gossip does not know yet whom the directory remembers.
        let may_recall = self.read_placement.is_none() || self.must_reload().is_some();
        if may_recall || self.absentees().silent.keys().eq(silent()) {
            return;
        }
        self.record.update(|lineage| {
            let base = lineage.base_term().map_or(0, |term| term.number);
            let since = |node| lineage.absentees.silent.get(node).copied().unwrap_or(base);
            lineage.absentees.silent = silent().map(|node| (node.clone(), since(node))).collect();
        });
    }

    /// Records that this node is out of service, so that the other members continue without it.
    pub fn on_out_of_service(&mut self) {
        // A node that has never held keys has none that could be outdated.
        if !self.holds_store() {
            return;
        }
        let members = self.placements.iter().flat_map(|known| known.members());
        let others = members.filter(|node| node.location != self.me.location);
        let ahead = others.cloned().collect();
        self.record
            .update(|lineage| lineage.absentees.ahead = ahead);
    }

    /// Records that the lost members at this address will never return. Returns true if one was awaited.
    pub(super) fn record_gone(&mut self, address: &Location, voters: &[ProcessId]) -> bool {
        let is_there = |member: &&ProcessId| member.location == *address;
        let mut lost = Vec::from_iter(self.gaps.iter().flat_map(|gap| &gap.lost).cloned());
        let was_awaited = voters.iter().any(|it| is_there(&it))
            || self.gap_members().any(|it| it == address)
            || self.wait().is_some_and(|it| it.members.contains(address));
        // One declaration also ends the waits that would follow the present one. Without any wait, these lists can
        // name members that are running.
        if was_awaited {
            let Absentees { silent, ahead, .. } = self.absentees();
            let in_gaps = self.lineage().gaps.iter().flat_map(|gap| &gap.awaited);
            lost.extend(silent.keys().chain(ahead).chain(in_gaps).cloned());
            lost.extend(self.saved_holders().into_iter().flat_map(|it| it.missing));
            lost.retain(|member| self.is_gone(member));
        }
        self.record.update(|lineage| {
            for member in lost.iter().chain(voters).filter(is_there) {
                lineage.absentees.declare_gone(member);
            }
        });
        was_awaited
    }

    /// Returns the members that an operator has declared gone at this node or at one of its peers.
    pub(super) fn all_declared_gone(&self) -> impl Iterator<Item = &ProcessId> {
        self.lineages().flat_map(|(_, it)| &it.absentees.gone)
    }

    /// Returns true if this node has copied its keys or has a data directory, and knows of no writes that it missed.
    pub fn holds_store(&self) -> bool {
        let saved = self.storage.as_ref().map(|storage| &storage.saved);
        let has_directory =
            saved.is_some_and(|saved| saved.placement.is_some() || !saved.processes.is_empty());
        (!self.synced_as.is_empty() || has_directory) && self.absentees().ahead.is_empty()
    }

    /// Returns true if this node or one of its peers holds the store. Otherwise no node can answer a read.
    pub fn is_store_held(&self) -> bool {
        let holds_store = |peer| {
            self.participants
                .status(peer)
                .is_some_and(|it| it.holds_store)
        };
        self.holds_store() || self.active_peers.iter().any(holds_store)
    }

    /// Returns true if this node is outdated, and no peer is known to have the writes that it has missed.
    pub(super) fn lacks_source(&self) -> bool {
        !self.absentees().ahead.is_empty() && !self.is_store_held()
    }
}
