//! Ensures that the keys which a returning member brings reach either all their replicas or none.
//!
//! Each replica *imports* such keys by itself, so the member can die when only some replicas have them. The replicas
//! would then give different answers for good. A node that may have imported keys therefore offers all its keys once
//! their source may be lost, and it sends nothing while a page from that source may still arrive.

use super::progress::Phase;
use super::state::Rebalance;
use crate::protocol::placement::ProcessId;

impl Rebalance {
    /// Records that this node is about to import keys, if some member may bring any.
    pub(super) fn record_imported_keys(&mut self) {
        if self.phase != Phase::Drained || self.read_placement.is_none() || !self.is_vetted {
            return;
        }
        // A node that has stopped during its first join is no witness, but it can fill a gap.
        let mut awaited = self.gaps.iter().flat_map(|gap| &gap.awaited);
        if !self.lineage().has_imported_keys
            && (self.sources_of_imports().next().is_some()
                || awaited.any(|node| self.is_inherited(node)))
        {
            self.record
                .update(|lineage| lineage.has_imported_keys = true);
        }
        // The loss of a live member restarts the phases, which makes this offer. The loss of a leaving member does not.
        self.offers_all |= self.is_importing_from_leaver();
    }

    /// Returns the members that may bring keys, or pass on keys that they have imported themselves.
    fn sources_of_imports(&self) -> impl Iterator<Item = &ProcessId> {
        let importers = self
            .lineages()
            .filter(|(_, theirs)| theirs.has_imported_keys);
        self.returned_members()
            .chain(importers.map(|(node, _)| node))
    }

    /// Returns the witnesses whose keys are not from the read placement.
    fn returned_members(&self) -> impl Iterator<Item = &ProcessId> {
        self.witnesses().filter_map(|(node, lineage)| {
            let (base, read) = (lineage.base.as_ref()?, self.read_placement.as_ref()?);
            (base.holder != *node || base.term.placement != read.id()).then_some(node)
        })
    }

    pub(super) fn is_importing_from_leaver(&self) -> bool {
        let has_more_pages = |node| self.attempt.sources.contains_key(node);
        self.sources_of_imports()
            .any(|node| self.participants.leaving.contains(node) && has_more_pages(node))
    }
}
