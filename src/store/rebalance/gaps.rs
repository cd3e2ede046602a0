//! Opens and closes [gaps](Gap), the keys whose replicas were all lost at once.
//!
//! Without consensus, a rebalance ends even if nobody could supply some keys. A key leaves the gap when one of its
//! replicas has returned with its keys. The gap stops hiding its keys when no lost member can return any more.
//!
//! The lineage has the gaps of this node's base. Requests use the gaps of the placement list, which a joining node
//! adopts, and which include the losses of the read placement. Each switch makes the two equal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Gap, Phase, Rebalance};
use crate::protocol::placement::{Placement, ProcessId};
use crate::store::lineage::{Base, Lineage, TermId};

impl Rebalance {
    /// Returns the members that the read placement has lost, if there are any.
    pub(super) fn losses(&self) -> Option<Gap> {
        let read = self.read_placement.as_ref()?;
        let lost: BTreeSet<ProcessId> = read
            .members()
            .filter(|node| self.is_gone(node))
            .cloned()
            .collect();
        (!lost.is_empty()).then(|| Gap::new(read.clone(), lost, self.now))
    }

    /// Records which members the read placement has lost. This must happen before the switch to a placement
    /// without them.
    pub(super) fn record_losses(&mut self) {
        let is_of_read = |gap: &Gap| Some(&gap.placement) == self.read_placement.as_ref();
        let index = self.gaps.iter().position(is_of_read);
        let known = index.map(|index| self.routing.gaps.remove(index));
        // Under consensus, the rebalance waits for the lost members. But the consensus does not know the members
        // that were lost before it began, so the gaps of earlier placements remain.
        if self.is_agreed() {
            return;
        }
        if let (Some(mut gap), Some(replicas)) = (self.losses(), self.replicas) {
            gap.noticed_at = known.map_or(self.now, |known| known.noticed_at);
            let may_have_keys = gap.may_have_keys(replicas);
            gap.awaited
                .retain(|node| may_have_keys && self.may_return(node));
            self.routing.gaps.push(gap);
        }
    }

    /// Records all keys as lost if this node is about to start a placement list among nodes that have never had
    /// keys. That happens if the members which they were joining have gone down.
    pub(super) fn record_unseen_store(&mut self) {
        // The founders of a store with a cluster size may have met for long, and have seen other empty nodes leave.
        let is_founding =
            self.cluster_size > 0 && self.lineages().all(|(_, it)| it.foundings.is_empty());
        if self.is_store_held() || is_founding {
            return;
        }
        let known = self.placements.iter().flat_map(|known| known.members());
        let others = known.filter(|node| self.current().member_at(&node.location).is_none());
        let latest: BTreeMap<_, _> = others.map(|node| (&node.location, node.clone())).collect();
        let lost: BTreeSet<ProcessId> = latest.into_values().collect();
        let placement = Arc::new(Placement::new(lost.iter().cloned()));
        self.routing.gaps.push(Gap::new(placement, lost, self.now));
    }

    /// Gives a new placement list the gaps of all its members, because reads begin before the first switch. A forced
    /// restore awaits nobody.
    pub(super) fn collect_gaps(&mut self) {
        let newest = self.newest_saved().and_then(|saved| saved.placement);
        let is_in_newest = |node| newest.as_ref().is_some_and(|it| it.contains(node));
        let restoring = self
            .lineages()
            .filter(|(_, lineage)| lineage.processes.iter().any(is_in_newest));
        let mut gaps = self.gaps_with(
            restoring
                .chain(self.witnesses())
                .map(|(_, lineage)| &**lineage),
        );
        // The option lasts as long as the process, but is meant only for its start.
        if newest.is_some() && self.is_any_forced() && self.witnesses().next().is_none() {
            gaps.iter_mut().for_each(|gap| gap.awaited.clear());
        }
        self.routing.gaps = gaps;
    }

    /// Returns the gaps of the placement list and of the `lineages`.
    fn gaps_with<'a>(&self, lineages: impl Iterator<Item = &'a Lineage>) -> Vec<Gap> {
        let mut gaps = self.gaps.clone();
        for lineage in lineages {
            for gap in lineage
                .gaps
                .iter()
                .cloned()
                .chain(self.gap_of_base(lineage))
            {
                gap.add_to(&mut gaps);
            }
        }
        gaps
    }

    /// Returns the gap that the absent members of a node's base leave.
    fn gap_of_base(&self, lineage: &Lineage) -> Option<Gap> {
        let base = lineage.base.as_ref()?;
        // A directory from before lineages gives way only if the members of its made-up base have passed their keys on.
        let gives_way = |(node, it): (&ProcessId, &Arc<Lineage>)| {
            it.base == lineage.base && self.is_partial_witness(node)
        };
        if base.term.number == 0 && self.witnesses().any(gives_way) {
            return None;
        }
        let is_lost = |node: &&ProcessId| self.is_gone(node) && !self.is_inherited(node);
        let lost: BTreeSet<ProcessId> = base.members.iter().filter(is_lost).cloned().collect();
        if lost.len() < base.replicas.min(base.members.len()) {
            return None;
        }
        let mut gap = Gap::new(Arc::new(base.placement()), lost, self.now);
        gap.term = Some(base.term.number);
        // Under consensus, all members are synced only once nobody is awaited.
        if self.is_agreed() {
            gap.awaited.clear();
        }
        Some(gap)
    }

    /// Returns the gaps that remain now that the members have merged their keys.
    pub(super) fn merged_gaps(&self, replicas: usize) -> Vec<Gap> {
        let mut gaps = self.gaps_with(self.witnesses().map(|(_, lineage)| &**lineage));
        gaps.retain(|gap| {
            !self
                .witnesses()
                .any(|(_, witness)| witness.has_bridged(gap))
        });
        for gap in &mut gaps {
            gap.lost.retain(|node| !self.is_inherited(node));
            gap.awaited
                .retain(|node| gap.lost.contains(node) && !self.is_succeeded(node));
        }
        gaps.retain(|gap| gap.may_have_keys(replicas));
        gaps
    }

    /// Gives `merged`, whose base will be `term`, the branches that its gaps call for.
    pub(super) fn merge_branches(&self, merged: &mut Lineage, term: TermId) {
        let sides: BTreeMap<TermId, &Lineage> = self
            .witnesses()
            .filter_map(|(_, it)| Some((it.base_term()?, &**it)))
            .collect();
        // A member that has moved on has done this with the lineages from before the merge.
        if let Some(first) = sides.get(&term) {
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
        let mut lost = base.members.clone();
        for (node, witness) in self.witnesses() {
            match &witness.base {
                // If this process is a member, it was synced, and its switch has been interrupted.
                Some(theirs) if theirs.term.number < base.term.number => {
                    lost.remove(node);
                }
                Some(theirs)
                    if theirs.term == base.term
                        && !self.is_partial_witness(node)
                        && !self.is_old_copy(node) =>
                {
                    lost.remove(&theirs.holder);
                }
                _ => (),
            }
        }
        let mut gap = Gap::new(Arc::new(base.placement()), lost, self.now);
        gap.term = Some(base.term.number);
        gap.may_have_keys(base.replicas).then_some(gap)
    }

    /// Stops waiting for the members that never will return, and lets requests use the gaps of the base.
    pub(super) fn close_gaps(&mut self) {
        // Only after the switch do reads find the keys that the members have brought.
        if self.phase < Phase::Switched {
            return;
        }
        let mut gaps = self.lineage().gaps.clone();
        for gap in &mut gaps {
            gap.awaited.retain(|node| self.may_return(node));
        }
        // The gap of a base stays without awaited members, because this node has still not seen its keys.
        gaps.retain(|gap| gap.term.is_some() || !gap.awaited.is_empty());
        if gaps != self.lineage().gaps {
            self.record.update(|lineage| lineage.gaps.clone_from(&gaps));
        }
        if gaps != self.gaps {
            let had_hidden_keys = self.gap_members().next().is_some();
            self.routing.returns += u64::from(had_hidden_keys);
            self.routing.gaps = gaps;
            self.changes += 1;
        }
    }

    /// Returns true if a lost member may come back with its keys. Once it has exited, that takes a data directory,
    /// which it is assumed to have if this node has one.
    fn may_return(&self, node: &ProcessId) -> bool {
        self.all_declared_gone().all(|gone| gone != node)
            && (self.storage.is_some()
                || self.participants.liveness.expected.contains(&node.location))
    }

    /// Returns true if the node of a lost process is back, or if a new node has replaced it. A directory that has
    /// moved to its address replaces nobody, unless it held keys there before that process started.
    fn is_succeeded(&self, node: &ProcessId) -> bool {
        if self.former_processes().any(|former| former == node) {
            return true;
        }
        let Some(member) = self.current().member_at(&node.location) else {
            return false;
        };
        let is_elsewhere = |it: &ProcessId| it.location != node.location;
        let has_moved = self
            .lineages()
            .any(|(it, lineage)| it == member && lineage.processes.iter().any(is_elsewhere));
        let is_predecessor = |it: &ProcessId| !is_elsewhere(it) && it.generation < node.generation;
        !has_moved || self.synced_processes(member).iter().any(is_predecessor)
    }

    /// Returns true if a present member holds the keys that the process `node` held.
    pub(super) fn is_inherited(&self, node: &ProcessId) -> bool {
        let mut all = self.active_peers.iter().chain([&self.me]);
        all.any(|heir| self.synced_processes(heir).contains(node) && !self.is_old_copy(heir))
    }

    /// Returns the processes whose keys `member` holds.
    fn synced_processes(&self, member: &ProcessId) -> &[ProcessId] {
        if *member == self.me {
            return &self.synced_as;
        }
        self.participants
            .status(member)
            .map_or(&[], |it| &it.synced_as)
    }

    /// Returns true if the directory of `node` lacks a clearance in which the node has taken part.
    fn is_old_copy(&self, node: &ProcessId) -> bool {
        let Some((_, lineage)) = self.lineages().find(|(other, _)| *other == node) else {
            return false;
        };
        let mut others = self.lineages();
        lineage
            .base_term()
            .is_some_and(|base| others.any(|(_, other)| lineage.has_missed_clearance(other, base)))
    }
}
