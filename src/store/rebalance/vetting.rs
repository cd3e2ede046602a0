//! Decides against which witnesses this node must vet its values.
//!
//! A witness answers from its raw entries in any phase, so vetting waits for nothing but the statuses of the peers.
//! [`lineage`](crate::store::lineage) has the rules.

use super::facts::{Described, Facts};
use super::progress::Role;
use crate::protocol::placement::ProcessId;
use crate::store::lineage::Lineage;

impl Facts<'_> {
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
    pub(crate) fn next_witness(&self) -> Option<Described<'_>> {
        self.witnesses().find(|(node, witness)| {
            !self.is_fellow(&node.sender)
                && !self.record.vetted_by.contains(&node.sender)
                // Mutation: `self.may_have_values_deleted_by(witness)` → `false` fails `wakes_after_it_was_declared`.
                && self.may_have_values_deleted_by(witness)
        })
    }

    fn may_have_values_deleted_by(&self, witness: &Lineage) -> bool {
        let own = &self.record.lineage;
        // Where all replicas were lost, this node may have copied values that nobody could vet.
        let mut gaps = own.gaps.iter().cloned().chain(self.losses());
        let may_have_leftovers =
            gaps.any(|gap| gap.may_have_keys(self.replicas.unwrap_or(1)) && !witness.shares(&gap));
        let mut terms = witness.terms.keys();
        terms.any(|id| own.has_missed_clearance(witness, *id))
            // Mutation: `self.has_unsaved_switch()` → `false` fails `power_fails_during_its_switch`.
            || ((may_have_leftovers || self.has_unsaved_switch()) && witness.forgotten_before() > 0)
    }

    /// Returns true if an earlier process moved on to the base, but did not save its switch. The lineage then has the
    /// cluster's clearances, whereas the directory may still have the entries that were giving way.
    fn has_unsaved_switch(&self) -> bool {
        let (Some(base), Some(disk)) = (&self.record.lineage.base, self.disk) else {
            return false;
        };
        let saved = disk.saved.placement.as_ref();
        base.holder != self.me && saved.is_some_and(|it| it.id() != base.term.placement)
    }

    /// Returns true if no peer can know of a deletion that this node's values have yet to undergo.
    pub(super) fn has_vetted_all(&self) -> bool {
        self.disk.is_none_or(|disk| disk.must_reload.is_none())
            && self.own.report.role != Role::Undecided
            // Mutation: `self.knows_role_of(it)` → `true` fails `replica_is_still_settled`.
            && self.active_peers.iter().all(|it| self.knows_role_of(it))
            && self.next_witness().is_none()
    }
}
