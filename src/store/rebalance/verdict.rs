//! Decides whether a data directory may give way to the cluster that its node joins.
//!
//! Giving way discards every key that the cluster lacks, so it needs a [`Proof`]. The name of a cluster is none,
//! because empty nodes can found a new store under that name.
//!
//! | the directory | the witnesses | verdict |
//! |---|---|---|
//! | has writes that one of them has not seen | remember one of its bases | merge |
//! | has no such writes | remember one of its bases | give way |
//! | has no values, or has never been synced | | give way |
//! | is accounted for, and has not served apart | are of its store, and have folded its terms away | give way |
//! | is accounted for, and is older than lineages | were upgraded too | give way |
//! | any other | are as in the two rows above | refuse |
//! | any other | are of its store, but have never got its keys | merge |
//! | any other | are of another store | refuse |
//!
//! A directory *is accounted for* if the cluster has got each of its keys from another replica, or lists it in a gap.

use std::sync::Arc;

use super::standing::{Doubt, Proof, Standing};
use crate::protocol::placement::ProcessId;
use crate::store::lineage::{Gap, Lineage, TermId};

/// What a data directory held when it was opened.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub lineage: Arc<Lineage>,
    /// The processes whose keys it holds.
    pub processes: Vec<ProcessId>,
    /// Whether a release up to 0.1.2 wrote it. Its lineage is then made up from its saved placement.
    pub predates_lineages: bool,
    /// As in [`Saved`](super::Saved).
    pub may_have_served_alone: bool,
    pub has_values: bool,
    /// Why the entries may be discarded. None unless the directory gives way.
    pub proof: Option<Proof>,
}

/// What the running members know.
#[derive(Default)]
pub(super) struct Evidence<'a> {
    pub witnesses: Vec<&'a Lineage>,
    /// The members that have a placement list, but have never had a base.
    pub beginners: Vec<&'a Lineage>,
    pub gaps: Vec<Gap>,
    /// The ids of the placements on the list, whose writes reach all replicas anyway.
    pub listed: &'a [u64],
}

impl Contents {
    pub fn verdict(&self, evidence: &Evidence<'_>) -> Standing {
        let own = &*self.lineage;
        let witnesses = || evidence.witnesses.iter().copied();
        if witnesses().any(|witness| self.is_comparable_with(witness)) {
            if self.has_unseen_writes(evidence) {
                return Standing::Merge;
            }
            return Standing::GiveWay(Proof::Seen);
        }
        if !self.has_values {
            return Standing::GiveWay(Proof::NoValues);
        }
        if own.base.is_none() && self.processes.is_empty() {
            if self.has_unseen_writes(evidence) {
                return Standing::Merge;
            }
            return Standing::GiveWay(Proof::NeverSynced);
        }
        // A gap that an operator has given up is folded away in time, so the keys need heirs if no gap is listed.
        let is_accounted_for = self.is_missed(evidence) || self.has_heirs(evidence);
        if self.predates_lineages && witnesses().any(|witness| self.is_continued_by(witness)) {
            if is_accounted_for {
                return Standing::GiveWay(Proof::Upgraded);
            }
            return Standing::Refuse(Doubt::Forgotten);
        }
        if witnesses().any(|witness| witness.has_outlived(own)) {
            // Version 0.1.3 folds the founding away too, so a different one does not prove that this is another store.
            let is_same_store = witnesses().any(|witness| witness.is_of_same_store(own));
            let was_in_touch = !self.may_have_served_alone || own.absentees.silent.is_empty();
            if is_same_store && was_in_touch && is_accounted_for {
                return Standing::GiveWay(Proof::Outlived);
            }
            return Standing::Refuse(Doubt::Forgotten);
        }
        let members = || witnesses().chain(evidence.beginners.iter().copied());
        if members().next().is_none()
            || members().any(|member| member.is_of_same_store(own))
            || self.is_missed(evidence)
        {
            return Standing::Merge;
        }
        // Mutation: `Standing::Refuse(Doubt::OtherStore)` → `Standing::GiveWay(Proof::Seen)` fails `only_by_force`.
        Standing::Refuse(Doubt::OtherStore)
    }

    /// Returns true if no node has used the directory before.
    pub fn is_new(&self) -> bool {
        !self.has_values && self.processes.is_empty() && *self.lineage == Lineage::default()
    }

    /// Returns true if the two lineages show which writes the witness has seen.
    fn is_comparable_with(&self, witness: &Lineage) -> bool {
        match self.lineage.base {
            Some(_) => self.lineage.is_related_to(witness),
            // The node has stopped during its first join.
            None => self.lineage.is_of_same_store(witness),
        }
    }

    /// Returns true if the directory may have writes that some replica has never had.
    fn has_unseen_writes(&self, evidence: &Evidence<'_>) -> bool {
        let own = &self.lineage;
        let witnesses = evidence.witnesses.iter();
        let mut unseen = witnesses.flat_map(|witness| own.writes_unseen_by(witness));
        (own.has_imported_keys && self.may_have_served_alone)
            // Mutation: `!evidence.listed.contains(&term.placement)` → `false` fails `it_took_alone`.
            || unseen.any(|(term, _)| !evidence.listed.contains(&term.placement))
    }

    /// Returns true if the witness has keys from before lineages too, or remembers the directory's placement.
    fn is_continued_by(&self, witness: &Lineage) -> bool {
        let is_remembered = |base: TermId| witness.has_merged_placement(base.placement);
        witness.has_unrecorded_past() || self.lineage.base_term().is_some_and(is_remembered)
    }

    /// Returns true if the cluster has recorded which keys it has lost with this directory.
    fn is_missed(&self, evidence: &Evidence<'_>) -> bool {
        let mut lost = evidence.gaps.iter().flat_map(|gap| &gap.lost);
        lost.any(|node| self.processes.contains(node))
    }

    /// Returns true if the node has handed its keys over, or if each of them had a replica that is now a witness and
    /// was never declared gone.
    fn has_heirs(&self, evidence: &Evidence<'_>) -> bool {
        let Some(base) = &self.lineage.base else {
            return true;
        };
        let is_heir = |member: &ProcessId| {
            let mut processes = evidence.witnesses.iter().flat_map(|it| &it.processes);
            let mut declared = evidence.witnesses.iter().flat_map(|it| &it.absentees.gone);
            *member != base.holder
                && processes.any(|it| it.location == member.location)
                && declared.all(|gone| gone != member)
        };
        !base.members.contains(&base.holder) || base.gap(|it| !is_heir(it), 0).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::placement::Placement;
    use crate::store::lineage::Base;

    #[test]
    fn an_old_directory_keeps_its_keys_if_their_other_replica_was_declared_gone() {
        let [old, other] =
            [1, 2].map(|port| ProcessId::new(format!("127.0.0.1:{port}").parse().unwrap(), 1));
        let mut lineage = Lineage::default();
        let both = Placement::new([old.clone(), other.clone()]);
        lineage.rebase(Base::new(1, &both, &old, 2), |_| false);
        let mut witness = Lineage {
            processes: vec![other.clone()],
            ..lineage.clone()
        };
        let alone = Placement::new([other.clone()]);
        for number in 2..300 {
            let base = Base::new(number, &alone, &other, 2);
            witness.rebase(base.clone(), |_| false);
            witness.fold(base.term);
        }
        let contents = Contents {
            lineage: Arc::new(lineage),
            processes: vec![old],
            has_values: true,
            ..Contents::default()
        };
        let verdict = |witness: &Lineage| {
            contents.verdict(&Evidence {
                witnesses: vec![witness],
                ..Evidence::default()
            })
        };
        assert_eq!(verdict(&witness), Standing::GiveWay(Proof::Outlived));
        witness.absentees.declare_gone(&other);
        assert_eq!(verdict(&witness), Standing::Refuse(Doubt::Forgotten));
    }
}
