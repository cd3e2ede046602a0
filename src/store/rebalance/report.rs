//! What a node reports about itself, both to its peers and to its own decisions.

use super::facts::Facts;
use super::progress::{LineageReport, PlacementHistory, RebalanceStatus, Role};
use super::saved::Saved;
use super::state::Rebalance;
use crate::protocol::placement::ProcessId;

impl Rebalance {
    pub(crate) fn facts(&self) -> Facts<'_> {
        Facts {
            routing: &self.routing,
            disk: self.disk.as_ref(),
            record: &self.record,
            participants: &self.participants,
            restored: self.restored.as_ref(),
            own: self.status_for(&self.me),
            now: self.now,
        }
    }

    /// Returns the status to send to `receiver`.
    pub fn status_for(&self, receiver: &ProcessId) -> RebalanceStatus {
        let is_leaving = self.participants.leaving.contains(receiver);
        let is_receiver_gone = self.participants.unresponsive.contains(receiver);
        let is_known = self.current().contains(receiver) || (is_leaving && !is_receiver_gone);
        let recovered = if self.is_admitted { None } else { self.saved() };
        RebalanceStatus {
            sender: self.me.clone(),
            placement_id: self.current().id(),
            phase: self.phase,
            admitted: self.is_admitted,
            read_placement_id: self.read_placement.as_ref().map(|read| read.id()),
            placement_ids: self.placements.iter().map(|known| known.id()).collect(),
            seen_generation: is_known.then_some(receiver.generation),
            is_receiver_gone,
            replicas: self.replicas,
            sequence: self.changes,
            switch_number: self.switch_number,
            recovered: recovered.cloned(),
            is_forced: self.is_forced(),
            holds_store: self.holds_store(),
            synced_as: self.record.synced_as.clone(),
            recurrences: self.recurrences,
            cluster_size: self.required_size(),
            report: self.report_for(receiver),
        }
    }

    fn report_for(&self, receiver: &ProcessId) -> LineageReport {
        let record = &self.record;
        let theirs = self.participants.status(receiver).map(|it| &it.report);
        let is_known = theirs.is_some_and(|it| it.seen_revision == Some(record.revision));
        let seen = theirs.filter(|it| it.lineage.is_some());
        LineageReport {
            role: self.role(),
            is_partial: record.is_witness && self.disk.as_ref().is_some_and(|it| !it.is_loaded),
            term_number: record.term.number,
            revision: record.revision,
            seen_revision: seen.map(|it| it.revision),
            lineage: (!is_known).then(|| record.lineage.clone()),
        }
    }

    /// Returns the placement list for a joining node to adopt, or None if this node is not admitted itself.
    pub fn history(&self) -> Option<PlacementHistory> {
        if !self.is_admitted {
            return None;
        }
        let read = self.read_placement.as_ref()?;
        Some(PlacementHistory {
            placements: self.placements.to_vec(),
            read_placement_id: read.id(),
            replicas: self.replicas?,
            switch_number: self.switch_number,
            restored: self.restored.clone(),
            gaps: self.gaps.clone(),
        })
    }

    pub(crate) fn role(&self) -> Role {
        let has_reserve = self.disk.as_ref().is_some_and(|it| it.reserve.is_some());
        let may_yet_offer = self.read_placement.is_none()
            || (has_reserve && !self.participants.have_described_store(&self.me));
        if self.record.is_witness {
            Role::Witness
        } else if self.record.lineage.base.is_some() && may_yet_offer {
            Role::Undecided
        } else {
            Role::Newcomer
        }
    }

    /// Returns true if this node has copied its keys or has a data directory, and knows of no writes that it missed.
    pub fn holds_store(&self) -> bool {
        let has_keys = !self.record.synced_as.is_empty() || self.saved().is_some();
        has_keys && self.record.lineage.absentees.ahead.is_empty()
    }

    pub(crate) fn is_forced(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.is_forced)
    }

    pub(super) fn saved(&self) -> Option<&Saved> {
        Some(&self.disk.as_ref()?.saved).filter(|saved| !saved.is_empty())
    }
}
