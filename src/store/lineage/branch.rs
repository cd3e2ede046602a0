//! Branches: what one side had seen before it merged with a part of another side.
//!
//! A merged lineage has the terms and the gaps of both sides. That understates what it has seen: a gap of one side
//! also hides the older writes that the other side had, and may have deleted. The lineage therefore keeps that side's
//! terms and gaps as a *branch* for as long as the gap is open. A write is seen if the lineage or a branch has seen it.

use super::{Gap, Knowledge, Lineage, MAX_LISTED};

/// Further branches are dropped. That loses no value, but a deleted key may come back, with a warning.
pub(crate) const MAX_BRANCHES: usize = 4;

impl Lineage {
    /// Keeps what `side` has seen as a branch, if this lineage awaits members for a gap that the side does not have.
    /// `left_behind` has the keys that the side has not brought.
    pub fn add_branch(&mut self, side: &Lineage, left_behind: Option<&Gap>) {
        if left_behind.is_some_and(|gap| gap.lost.len() == gap.placement.members().len()) {
            return;
        }
        let mut branch = Lineage {
            terms: side.terms.clone(),
            gaps: side.gaps.iter().chain(left_behind).cloned().collect(),
            ..Lineage::default()
        };
        branch
            .terms
            .retain(|_, term| term.knowledge > Knowledge::Heard);
        let is_useful = self
            .gaps
            .iter()
            .any(|gap| !gap.awaited.is_empty() && !branch.shares(gap));
        let has_room = self.branches.len() < MAX_BRANCHES && branch.gaps.len() <= MAX_LISTED;
        if is_useful && has_room && !self.branches.contains(&branch) {
            self.branches.push(branch);
        }
    }
}
