//! Decides what a data directory offers to the cluster that its node joins.
//!
//! | the directory | offers |
//! |---|---|
//! | is of the placement from which the cluster is being [restored](super::restore) | all keys |
//! | has writes that some member has not seen | all keys |
//! | has keys of which the cluster has lost all replicas | those keys |
//! | any other | nothing |
//!
//! The offered keys are vetted first, so it does not matter how long the node was away. All other entries give way
//! to the cluster's state, which includes the absence of a key. That needs a [`verdict`](super::verdict).

use std::cmp::{Ordering, Reverse};

use super::disk::DiskState;
use super::facts::Facts;
use super::progress::{RebalanceStatus, Role};
use super::standing::{Doubt, Standing};
use super::verdict::Evidence;
use crate::store::lineage::{Gap, Lineage};

impl Facts<'_> {
    /// Returns the verdict on the keys in reserve, unless it only confirms that they give way. Further members can come
    /// and go while the node is copying its keys, so this is asked after every event.
    pub(super) fn verdict(&self) -> Option<Standing> {
        let disk = self.disk_to_judge()?;
        let is_given_up = |gap| self.was_replica_in(gap) && self.has_forgotten_deletions_in(gap);
        if self.gaps.iter().any(is_given_up) && !disk.is_forced {
            return Some(Standing::Refuse(Doubt::GivenUp));
        }
        let beginners = self.lineages().filter(|(node, lineage)| {
            node.sender != self.me && node.read_placement_id.is_some() && lineage.base.is_none()
        });
        let evidence = Evidence {
            witnesses: self.other_witnesses().collect(),
            beginners: beginners.map(|(_, lineage)| &**lineage).collect(),
            gaps: self.known_gaps(),
            listed: &self.own.placement_ids,
        };
        // A proof outlasts the witnesses that gave it. The keys that were lost with them are in a gap.
        if disk.contents.proof.is_some() && evidence.witnesses.is_empty() {
            return None;
        }
        match disk.contents.verdict(&evidence) {
            Standing::GiveWay(proof) if disk.contents.proof == Some(proof) => None,
            Standing::Refuse(_) if disk.is_forced => Some(Standing::Merge),
            verdict => Some(verdict),
        }
    }

    /// Returns the gaps for which a directory that gives way may have keys, unless it has offered them all.
    pub(super) fn gaps_to_fill(&self) -> Option<Vec<Gap>> {
        let (disk, replicas) = (self.disk_to_judge()?, self.replicas?);
        // A reload counts as a restore, after which the retries of earlier writes get no answer.
        // Mutation: `disk.contents.is_new()` → `false` fails `with_a_new_directory_runs`.
        if disk.contents.is_new() {
            return None;
        }
        let mut gaps = self.known_gaps();
        gaps.retain(|gap| {
            let may_have_copies =
                !disk.contents.lineage.shares(gap) && !self.has_forgotten_deletions_in(gap);
            // Mutation: `gap.may_have_keys(replicas)` → `false` fails `owners_have_all_died`.
            (self.was_replica_in(gap) || may_have_copies) && gap.may_have_keys(replicas)
        });
        let is_new = |gap| !disk.reserve.iter().flatten().any(|it| it.covers(gap));
        gaps.iter().any(is_new).then_some(gaps)
    }

    /// Returns true if the sender of `status` is a witness of a store that the data directory would refuse to join.
    pub fn is_of_other_store(&self, status: &RebalanceStatus) -> bool {
        let (Some(disk), Role::Witness, Some(theirs)) =
            (self.disk, status.report.role, &status.report.lineage)
        else {
            return false;
        };
        let evidence = Evidence {
            witnesses: vec![theirs],
            gaps: theirs.gaps.clone(),
            ..Evidence::default()
        };
        !disk.is_forced && disk.contents.verdict(&evidence) == Standing::Refuse(Doubt::OtherStore)
    }

    /// If the sender of `status` belongs to a store that was founded apart from this node's, compares the two. The
    /// smaller store ranks lower, or else the one whose members started later. Clocks alone must not decide, because
    /// a machine that has lost its disk may have lost its time too.
    pub fn compare_stores(&self, status: &RebalanceStatus) -> Option<Ordering> {
        let (own, theirs) = (&self.record.lineage, status.report.lineage.as_ref()?);
        // `--force-bootstrap` merges two stores on purpose.
        let is_forced = self.own.is_forced || status.is_forced;
        // Lineages that were made up for the directories of one store have nothing in common.
        let are_made_up = own.has_unrecorded_past() && theirs.has_unrecorded_past();
        if is_forced || are_made_up || own.is_related_to(theirs) || own.is_of_same_store(theirs) {
            return None;
        }
        let rank = |lineage: &Lineage| {
            let members = &lineage.base.as_ref()?.members;
            let eldest = members
                .iter()
                .map(|it| (it.generation, it.location.clone()));
            Some((members.len(), Reverse(eldest.min())))
        };
        Some(rank(own)?.cmp(&rank(theirs)?))
    }

    /// Returns the directory if it has keys in reserve, and this node can tell what the cluster lacks.
    fn disk_to_judge(&self) -> Option<&DiskState> {
        let disk = self.disk?;
        let is_due = disk.reserve.is_some() && disk.must_reload.is_none();
        (is_due && self.participants.have_described_store(&self.me)).then_some(disk)
    }

    fn known_gaps(&self) -> Vec<Gap> {
        let brought = self.other_witnesses().flat_map(|witness| &witness.gaps);
        let recorded = self.gaps.iter().chain(brought).cloned();
        // A witness may have seen writes that only the lost members of its base hold.
        let coming = self.merged_gaps(self.replicas.unwrap_or(1));
        recorded.chain(self.losses()).chain(coming).collect()
    }

    fn other_witnesses(&self) -> impl Iterator<Item = &Lineage> {
        let others = self.witnesses().filter(|(node, _)| node.sender != self.me);
        others.map(|(_, lineage)| &**lineage)
    }

    fn was_replica_in(&self, gap: &Gap) -> bool {
        self.own.synced_as.iter().any(|it| gap.lost.contains(it))
    }

    /// Returns true if tombstones have been dropped in the gap, which happens only once it awaits nobody.
    fn has_forgotten_deletions_in(&self, gap: &Gap) -> bool {
        let has_forgotten = |it: &Lineage| it.shares(gap) && it.forgotten_before() > gap.noticed_at;
        gap.awaited.is_empty() && self.other_witnesses().any(has_forgotten)
    }
}
