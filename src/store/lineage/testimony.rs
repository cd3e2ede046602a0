//! `Testimony`: the values about which one witness can be asked.

use std::collections::BTreeMap;

use super::{Gap, Lineage, Term, TermId, Writes};
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::versions::written_at;

/// What it would mean if the witness lacked a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    /// Nothing: the witness is no replica of the key, or would still have the tombstone.
    Irrelevant,
    /// The witness has had the value, so it was deleted.
    Deleted,
    /// The witness may never have had the value. But it may also have forgotten a later deletion of the key.
    Unseen,
}

pub(crate) struct Testimony {
    /// The base of the witness. Its answers count only while it has this base.
    pub base: TermId,
    placement: Placement,
    holder: ProcessId,
    replicas: usize,
    forgotten_before: i64,
    terms: BTreeMap<TermId, Term>,
    /// One item for the lineage of the witness, and one for each of its branches.
    missed: Vec<Missed>,
}

/// The writes that a lineage may not have seen.
struct Missed {
    gaps: Vec<Gap>,
    writes: Vec<Writes>,
}

impl Testimony {
    /// Compares the lineages of this node and of a witness, which has been a peer since the cluster time
    /// `met_at`. Returns None if the witness has no base.
    pub fn new(own: &Lineage, witness: &Lineage, met_at: i64) -> Option<Testimony> {
        let base = witness.base.as_ref()?;
        let missed_by = |lineage: &Lineage| Missed {
            gaps: lineage.gaps.clone(),
            writes: own
                .writes_unseen_by(lineage)
                .map(|(_, writes)| writes.clone())
                .collect(),
        };
        Some(Testimony {
            base: base.term,
            placement: base.placement(),
            holder: base.holder.clone(),
            replicas: base.replicas,
            // The clocks of two sides can differ, and a write that is under way must not look old.
            forgotten_before: witness.forgotten_before().min(met_at),
            terms: witness.terms.clone(),
            missed: witness
                .branches
                .iter()
                .chain([witness])
                .map(missed_by)
                .collect(),
        })
    }

    pub fn absence_of(&self, key: Key<'_>, version: i64) -> Absence {
        if written_at(version) >= self.forgotten_before
            || !self.placement.owns(&self.holder, key, self.replicas)
        {
            return Absence::Irrelevant;
        }
        let is_new = |writes: &Writes| writes.include(version);
        let is_in_gap =
            |gap: &Gap| gap.may_have_swallowed(key, version, self.replicas, &self.terms);
        let is_missed = |it: &Missed| it.writes.iter().any(is_new) || it.gaps.iter().any(is_in_gap);
        if self.missed.iter().all(is_missed) {
            Absence::Unseen
        } else {
            Absence::Deleted
        }
    }
}
