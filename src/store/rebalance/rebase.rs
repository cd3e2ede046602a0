//! Merges the lineages of the witnesses, once their keys have reached all replicas.

use std::collections::BTreeMap;

use super::facts::{Described, Facts};
use crate::protocol::placement::ProcessId;
use crate::store::lineage::{Base, Gap, Knowledge, Lineage, TermId};

impl Facts<'_> {
    /// Returns this node's lineage with the current term as its base. All members must be synced.
    pub(super) fn merged_lineage(&self, replicas: usize) -> Lineage {
        let mut merged = Lineage::clone(&self.record.lineage);
        if !self.record.is_witness {
            if self.witnesses().next().is_some() {
                merged.foundings.clear();
            }
            let is_shared = |id: &TermId| self.witnesses().any(|(_, it)| it.terms.contains_key(id));
            let terms = &mut merged.terms;
            terms.retain(|id, term| term.knowledge == Knowledge::Heard || is_shared(id));
            for term in terms.values_mut() {
                term.knowledge = Knowledge::Heard;
            }
        }
        for (_, witness) in self.witnesses() {
            merged.merge(witness);
        }
        merged.gaps = self.merged_gaps(replicas);
        self.merge_branches(&mut merged);
        let base = Base::new(self.record.term.number, self.current(), &self.me, replicas);
        merged.rebase(base, |id| self.knows(id));
        merged
    }

    /// Gives `merged`, whose base will be the current term, the branches that its gaps call for.
    fn merge_branches(&self, merged: &mut Lineage) {
        let sides: BTreeMap<TermId, &Lineage> = self
            .witnesses()
            .filter_map(|(_, it)| Some((it.base_term()?, &**it)))
            .collect();
        // A member that has moved on has done this with the lineages from before the merge.
        if let Some(first) = sides.get(&self.record.term) {
            return merged.branches.clone_from(&first.branches);
        }
        merged.branches.clear();
        if merged.gaps.is_empty() {
            return;
        }
        for side in sides.values() {
            let left_behind = side.base.as_ref().and_then(|base| self.left_behind(base));
            for branch in side.branches.iter().chain([*side]) {
                merged.add_branch(branch, left_behind.as_ref());
            }
        }
    }

    /// Returns the keys of `base` that no witness brings from there. A member with a later base may have dropped them,
    /// and a partial witness or an old copy of a directory has only some.
    fn left_behind(&self, base: &Base) -> Option<Gap> {
        let brings = |(node, witness): Described<'_>, member: &ProcessId| match &witness.base {
            // If this process is a member, it was synced, and its switch has been interrupted.
            Some(theirs) if theirs.term.number < base.term.number => node.sender == *member,
            Some(theirs) if theirs.term == base.term && theirs.holder == *member => {
                !node.report.is_partial && !self.is_old_copy(node)
            }
            _ => false,
        };
        let is_left = |member: &ProcessId| !self.witnesses().any(|it| brings(it, member));
        base.gap(is_left, self.now)
    }
}
