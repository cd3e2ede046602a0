//! Ensures that the keys which a returning member brings reach either all their replicas or none.
//!
//! Each replica *imports* such keys by itself, so the member can die when only some replicas have them. The replicas
//! would then give different answers for good. A node that may have imported keys therefore offers all its keys once
//! their source may be lost, and it sends nothing while a page from that source may still arrive.

use super::facts::{Described, Facts};
use super::progress::Role;
use crate::protocol::placement::ProcessId;

impl Facts<'_> {
    pub(super) fn may_import(&self) -> bool {
        // A node that has stopped during its first join is no witness, but it can fill a gap.
        let mut awaited = self.gaps.iter().flat_map(|gap| &gap.awaited);
        self.sources_of_imports().next().is_some() || awaited.any(|node| self.is_inherited(node))
    }

    /// Returns the members that may bring keys, or pass on keys that they have imported themselves.
    pub(super) fn sources_of_imports(&self) -> impl Iterator<Item = &ProcessId> {
        self.lineages()
            .filter(|&(node, theirs)| theirs.has_imported_keys || self.brings_keys((node, theirs)))
            .map(|(node, _)| &node.sender)
    }

    /// Returns true if the node is a witness whose keys are not from the read placement.
    fn brings_keys(&self, (node, lineage): Described<'_>) -> bool {
        let (Some(base), Some(read)) = (&lineage.base, &self.read_placement) else {
            return false;
        };
        node.report.role == Role::Witness
            && (base.holder != node.sender || base.term.placement != read.id())
    }
}
