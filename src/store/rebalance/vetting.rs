//! Decides against which witnesses this node must vet its values, and whether it is a witness itself.
//!
//! A witness answers from its raw entries in any phase, so vetting waits for nothing but the statuses of the peers.
//! [`lineage`](crate::store::lineage) has the rules.

use std::sync::Arc;

use super::{LineageReport, Rebalance, Role};
use crate::protocol::placement::ProcessId;
use crate::store::lineage::Lineage;

impl Rebalance {
    pub(crate) fn role(&self) -> Role {
        if self.lineage().base.is_none() {
            Role::Newcomer
        } else if self.record.is_witness {
            Role::Witness
        } else if self.may_yet_offer_directory() {
            Role::Undecided
        } else {
            Role::Newcomer
        }
    }

    pub(super) fn report_for(&self, receiver: &ProcessId) -> LineageReport {
        let theirs = self.report_of(receiver);
        let is_known = theirs.is_some_and(|it| it.seen_revision == Some(self.record.revision));
        LineageReport {
            role: self.role(),
            is_partial: self.is_partial_witness(&self.me),
            term_number: self.record.term_number,
            revision: self.record.revision,
            seen_revision: theirs
                .filter(|it| it.lineage.is_some())
                .map(|it| it.revision),
            lineage: (!is_known).then(|| self.lineage().clone()),
        }
    }

    /// Returns true if `peer` has heard of this node, and has said whether it is a witness.
    pub(super) fn knows_role_of(&self, peer: &ProcessId) -> bool {
        self.is_fellow(peer)
            || self.participants.status(peer).is_some_and(|status| {
                // In an earlier placement, the peer may have dropped tombstones since it sent the status.
                status.placement_id == self.current().id()
                    // If this node is leaving, a peer can have the same placement without knowing of it.
                    && self.is_counted_on_by(status)
                    && status.report.lineage.is_some()
                    && status.report.role != Role::Undecided
            })
    }

    /// Returns a witness against which this node has yet to vet its values.
    pub(crate) fn next_witness(&self) -> Option<(&ProcessId, &Arc<Lineage>)> {
        self.witnesses().find(|(node, witness)| {
            !self.is_fellow(node)
                && !self.record.vetted_by.contains(node)
                && self.may_have_values_deleted_by(witness)
        })
    }

    fn may_have_values_deleted_by(&self, witness: &Lineage) -> bool {
        let own = self.lineage();
        // Where all replicas were lost, this node may have copied values that nobody could vet.
        let mut gaps = own.gaps.iter().cloned().chain(self.losses());
        let may_have_leftovers =
            gaps.any(|gap| gap.may_have_keys(self.replicas.unwrap_or(1)) && !witness.shares(&gap));
        witness
            .terms
            .keys()
            .any(|id| own.has_missed_clearance(witness, *id))
            || ((may_have_leftovers || self.has_unsaved_switch()) && witness.forgotten_before() > 0)
    }

    /// Returns true if an earlier process moved on to the base, but did not save its switch. The lineage then has the
    /// cluster's clearances, whereas the directory may still have the entries that were giving way.
    fn has_unsaved_switch(&self) -> bool {
        let (Some(base), Some(storage)) = (&self.lineage().base, &self.storage) else {
            return false;
        };
        let saved = storage.saved.placement.as_ref();
        base.holder != self.me && saved.is_some_and(|it| it.id() != base.term.placement)
    }

    /// Returns true if no peer can know of a deletion that this node's values have yet to undergo.
    pub(super) fn has_vetted_all(&self) -> bool {
        self.must_reload().is_none()
            && self.role() != Role::Undecided
            && self
                .active_peers
                .iter()
                .all(|peer| self.knows_role_of(peer))
            && self.next_witness().is_none()
    }
}
