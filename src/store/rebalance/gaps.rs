//! Opens and closes [gaps](Gap), the keys whose replicas were all lost at once.
//!
//! Without consensus, a rebalance ends even if nobody could supply some keys. A key leaves the gap when one of its
//! replicas has returned with its keys. The gap stops hiding its keys when no lost member can return any more.
//!
//! The lineage has the gaps of this node's base. Requests use the gaps of the placement list, which a joining node
//! adopts, and which include the losses of the read placement. Each switch makes the two equal.

use std::collections::BTreeSet;

use super::facts::{Described, Facts};
use crate::protocol::placement::ProcessId;
use crate::store::lineage::{Gap, Lineage};

impl Facts<'_> {
    /// Returns the members that the read placement has lost, if there are any.
    pub(super) fn losses(&self) -> Option<Gap> {
        let read = self.read_placement.as_ref()?;
        let lost = BTreeSet::from_iter(read.members().filter(|node| self.is_gone(node)).cloned());
        (!lost.is_empty()).then(|| Gap::new(read.clone(), lost, self.now))
    }

    /// Returns the gaps of the placement list, with the present losses of the read placement.
    pub(super) fn gaps_with_losses(&self) -> Vec<Gap> {
        let mut gaps = self.gaps.clone();
        let is_of_read = |gap: &Gap| Some(&gap.placement) == self.read_placement.as_ref();
        let known = gaps.iter().position(is_of_read).map(|at| gaps.remove(at));
        // Under consensus, the rebalance waits for the lost members. But the consensus does not know the members
        // that were lost before it began, so the gaps of earlier placements remain.
        if !self.is_agreed()
            && let (Some(mut gap), Some(replicas)) = (self.losses(), self.replicas)
        {
            gap.noticed_at = known.map_or(self.now, |known| known.noticed_at);
            let may_have_keys = gap.may_have_keys(replicas);
            gap.awaited
                .retain(|node| may_have_keys && self.may_return(node));
            gaps.push(gap);
        }
        gaps
    }

    /// Returns the gaps of all members for a new placement list, because reads begin before the first switch.
    pub(super) fn first_gaps(&self) -> Vec<Gap> {
        let newest = self.newest_placement();
        let is_in_newest = |node| newest.is_some_and(|it| it.contains(node));
        let restoring = self
            .lineages()
            .filter(|(_, lineage)| lineage.processes.iter().any(is_in_newest));
        let mut gaps = self.gaps_with(restoring.chain(self.witnesses()));
        // A forced restore awaits nobody. The option lasts as long as the process, but is meant only for its start.
        if newest.is_some() && self.is_any_forced() && self.witnesses().next().is_none() {
            gaps.iter_mut().for_each(|gap| gap.awaited.clear());
        }
        gaps
    }

    /// Returns the gaps of the placement list and of the `nodes`.
    fn gaps_with<'a>(&self, nodes: impl Iterator<Item = Described<'a>>) -> Vec<Gap> {
        let mut gaps = self.gaps.clone();
        for (_, lineage) in nodes {
            let recorded = lineage.gaps.iter().cloned();
            for gap in recorded.chain(self.gap_of_base(lineage)) {
                gap.add_to(&mut gaps);
            }
        }
        gaps
    }

    /// Returns the gap that the absent members of a node's base leave.
    fn gap_of_base(&self, lineage: &Lineage) -> Option<Gap> {
        let base = lineage.base.as_ref()?;
        // A directory from before lineages gives way only if the members of its made-up base have passed their keys on.
        let gives_way =
            |(node, it): Described<'_>| it.base == lineage.base && node.report.is_partial;
        if base.term.number == 0 && self.witnesses().any(gives_way) {
            return None;
        }
        let mut gap = base.gap(|node| self.is_lost(node), self.now)?;
        // Under consensus, all members are synced only once nobody is awaited.
        if self.is_agreed() {
            gap.awaited.clear();
        }
        Some(gap)
    }

    /// Returns the gaps that remain now that the members have merged their keys.
    pub(super) fn merged_gaps(&self, replicas: usize) -> Vec<Gap> {
        let mut gaps = self.gaps_with(self.witnesses());
        gaps.retain(|gap| !self.witnesses().any(|(_, it)| it.has_bridged(gap)));
        for gap in &mut gaps {
            gap.lost.retain(|node| !self.is_inherited(node));
            gap.awaited
                .retain(|node| gap.lost.contains(node) && !self.is_succeeded(node));
        }
        gaps.retain(|gap| gap.may_have_keys(replicas));
        gaps
    }

    /// Returns the gaps of this node's base, without the awaited members that will never return.
    pub(super) fn open_gaps(&self) -> Vec<Gap> {
        let mut gaps = self.record.lineage.gaps.clone();
        for gap in &mut gaps {
            gap.awaited.retain(|node| self.may_return(node));
        }
        // The gap of a base stays without awaited members, because this node has still not seen its keys.
        gaps.retain(|gap| gap.term.is_some() || !gap.awaited.is_empty());
        gaps
    }

    /// Returns true if a lost member may come back with its keys. Once it has exited, that takes a data directory,
    /// which it is assumed to have if this node has one.
    pub(super) fn may_return(&self, node: &ProcessId) -> bool {
        let is_expected = self.participants.liveness.expected.contains(&node.location);
        // Mutation: `self.disk.is_some()` → `false` fails `last_crashed_replica`.
        !self.is_declared_gone(node) && (self.disk.is_some() || is_expected)
    }

    /// Returns true if the node of a lost process is back, or if a new node has replaced it. A directory that has
    /// moved to its address replaces nobody, unless it held keys there before that process started.
    pub(super) fn is_succeeded(&self, node: &ProcessId) -> bool {
        if self.former_processes().any(|former| former == node) {
            return true;
        }
        let Some(member) = self.current().member_at(&node.location) else {
            return false;
        };
        let is_elsewhere = |it: &ProcessId| it.location != node.location;
        let is_predecessor = |it: &ProcessId| !is_elsewhere(it) && it.generation < node.generation;
        let described = self.lineages().find(|(status, _)| status.sender == *member);
        described.is_none_or(|(status, lineage)| {
            let has_moved = lineage.processes.iter().any(is_elsewhere);
            !has_moved || status.synced_as.iter().any(is_predecessor)
        })
    }
}
