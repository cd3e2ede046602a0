//! `Lineage`: the record of which writes a node's keys reflect, and which members may hold others.
//!
//! The members drop their tombstones without waiting for an absent member. When two nodes meet again and only one
//! has a key, the key is therefore either new or deleted. Their lineages tell which: the key was deleted if the node
//! that lacks it has *seen* the write. This is the rule of an observed-remove set without tombstones (Bieniusa et
//! al., "An Optimized Conflict-free Replicated Set", 2012), with placements in the place of a version vector.
//!
//! | term | meaning |
//! |---|---|
//! | term | The period in which one placement is current. Its number tells two periods of a placement apart. |
//! | base | The last term in which all members were synced. The node holds its keys by this placement. |
//! | founding | The first base of a store. It identifies the store, whereas a cluster's name can be used twice. |
//! | gap | The keys of a term of which no replica has taken part in a later term. |
//! | branch | The terms and gaps of one side from before it took over a gap. |
//! | imported key | A key that was copied from a returning node. Its replicas in the read placement may lack it. |
//! | witness | A node that can say whether it has a key of its base. |
//! | vetting | Asking the witnesses about one's values, and removing those that they have seen and do not have. |
//!
//! # Rules
//!
//! 1. **Record a write before it counts.** A node saves the term, a lower bound of the version and the writer of a
//!    value before it commits or acknowledges a client's write. That takes about one save for each term.
//! 2. **Merge lineages when keys have merged.** Once all members are synced, each has seen what any witness among
//!    them had seen, and the terms of its placement list. A base of which too few members are present leaves a gap.
//!    A merge can be cut short when only some members have merged their lineages. A node therefore saves that it
//!    imports keys, and offers all its keys in each further placement until it has settled.
//! 3. **Record a clearance before using it.** Every member saves the time of a clearance. A node saves the time up
//!    to which it forgets deletions before it drops their tombstones. It keeps them in a gap that awaits a member.
//! 4. **Vet before sharing.** A node that has missed a clearance of some witness vets its values before it sends or
//!    replays any, and before it is synced.
//! 5. **A directory offers what the cluster has not seen:** all its keys if it has recorded writes in an unseen term
//!    or imported keys, and otherwise its keys in the cluster's gaps. The rest gives way to the cluster's state, but
//!    only with a proof that the cluster has seen it (`rebalance::verdict`).
//!
//! # Why no acknowledged write is lost
//!
//! A write commits only when every replica in the term has it. One replica of a key therefore has all writes that
//! will ever commit in that term, even if other members stay in the term for longer. A rebalance passes those writes
//! on, or leaves a gap. So outside its gaps, a witness has had every committed write of the terms that it has seen.
//! The same holds for each [`branch`], which gets a gap for all keys that were not brought into a later base.
//! By rule 1, a value that matches no unseen term of its holder is such a write, or was never acknowledged. Vetting
//! removes only those values, and only if the witness lacks the key. It writes no tombstone that could spread.
//!
//! # Why no deleted key comes back
//!
//! While the tombstone exists, it wins by its version. A clearance proves that no member has an older entry, so any
//! such entry is with a node that has missed the clearance. That includes an old copy of a member's directory. By
//! rules 3 and 4, this node asks the key's replicas before the entry can spread. They have seen the write that they
//! deleted, so the entry is removed. Neither argument depends on how long a node was away.
//!
//! # What cannot be decided
//!
//! * The cluster deletes a key, and a node that served alone writes it. That needs a wrong declaration, or a directory
//!   from `--on-split continue`. Only the tombstone can tell which came later. Once it is gone the value survives, and
//!   its holder logs a warning.
//! * A directory returns with the keys of a gap that the operator had given up, and deletions have been forgotten
//!   since. Or it returns from a partition after it was declared gone, and its terms have been folded away. The node
//!   refuses to join, and leaves the choice to the operator.
//!
//! This module only holds and compares records. `rebalance` applies the rules, and `cluster` saves the record.

mod absentees;
mod branch;
mod gap;
mod term;
mod testimony;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::absentees::{Absentees, push_latest};
pub(crate) use self::branch::MAX_BRANCHES;
pub use self::gap::Gap;
pub(crate) use self::term::{Knowledge, Term, TermId, Writes};
pub(crate) use self::testimony::{Absence, Testimony};
use crate::protocol::placement::{Placement, ProcessId};

/// The number of terms that a lineage keeps, apart from those in which it lost a member.
const MAX_TERMS: usize = 128;

/// The number of absent members, of own processes and of foundings that a lineage keeps.
pub(crate) const MAX_LISTED: usize = 64;

/// The last term in which all members were synced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Base {
    pub term: TermId,
    pub members: BTreeSet<ProcessId>,
    /// The process that this node was. It is not a member if it was leaving.
    pub holder: ProcessId,
    pub replicas: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    pub base: Option<Base>,
    pub terms: BTreeMap<TermId, Term>,
    pub gaps: Vec<Gap>,
    /// Each branch has only terms and gaps.
    pub branches: Vec<Lineage>,
    pub absentees: Absentees,
    /// The latest processes of this node at all its addresses, oldest first.
    pub processes: Vec<ProcessId>,
    /// Whether this node may have imported keys since it was last settled.
    pub has_imported_keys: bool,
    /// There are several if stores have merged. Unlike the terms, they are never folded away.
    pub foundings: BTreeSet<TermId>,
}

impl Base {
    pub fn new(number: u64, placement: &Placement, holder: &ProcessId, replicas: usize) -> Base {
        Base {
            term: TermId {
                number,
                placement: placement.id(),
            },
            members: placement.members().cloned().collect(),
            holder: holder.clone(),
            replicas,
        }
    }

    /// Returns the gap that the lost members leave, if they can be all replicas of a key.
    pub fn gap(&self, is_lost: impl Fn(&ProcessId) -> bool, now: i64) -> Option<Gap> {
        let lost = BTreeSet::from_iter(self.members.iter().filter(|it| is_lost(it)).cloned());
        (lost.len() >= self.replicas.min(self.members.len())).then(|| Gap {
            term: Some(self.term.number),
            ..Gap::new(self.placement().into(), lost, now)
        })
    }

    pub fn placement(&self) -> Placement {
        Placement::new(self.members.iter().cloned())
    }
}

impl Lineage {
    pub fn term(&mut self, id: TermId) -> &mut Term {
        self.terms.entry(id).or_default()
    }

    pub fn base_term(&self) -> Option<TermId> {
        self.base.as_ref().map(|base| base.term)
    }

    /// Returns the cluster time before which deletions may have left no tombstone.
    pub fn forgotten_before(&self) -> i64 {
        self.terms
            .values()
            .map(|term| term.forgotten_before)
            .max()
            .unwrap_or(0)
    }

    /// Returns true if `other` has dropped tombstones in the term `id` that this node may never have had.
    pub fn has_missed_clearance(&self, other: &Lineage, id: TermId) -> bool {
        let cleared_at = self.terms.get(&id).map_or(0, |term| term.cleared_at);
        other
            .terms
            .get(&id)
            .is_some_and(|term| term.forgotten_before > cleared_at)
    }

    fn knowledge(&self, id: TermId) -> Knowledge {
        self.terms
            .get(&id)
            .map_or(Knowledge::Heard, |term| term.knowledge)
    }

    /// Returns true if this node has had all that `holder` has of the term `id`.
    fn has_seen(&self, holder: &Lineage, id: TermId) -> bool {
        let successor = |id: &TermId| holder.terms.get(id)?.successor;
        let mut later = std::iter::successors(successor(&id), successor).take(holder.terms.len());
        // A term without a list of writers also stands for keys that were written before it.
        let writes = holder.terms.get(&id).and_then(|term| term.writes.as_ref());
        let needed = match writes {
            Some(Writes { writers: None, .. }) => Knowledge::Merged,
            _ => Knowledge::Passed,
        };
        // An old copy of a directory knows its base, but lacks the writes since the copy was made.
        (self.knowledge(id) >= needed && !self.has_missed_clearance(holder, id))
            || later.any(|id| self.knowledge(id) == Knowledge::Merged)
    }

    /// Returns the writes of which this node may have some that `other` has never had.
    pub fn writes_unseen_by(&self, other: &Lineage) -> impl Iterator<Item = (TermId, &Writes)> {
        let written = self
            .terms
            .iter()
            .filter_map(|(id, term)| Some((*id, term.writes.as_ref()?)));
        written.filter(move |(id, _)| !other.has_seen(self, *id))
    }

    /// Returns true if both nodes remember a common base.
    pub fn is_related_to(&self, other: &Lineage) -> bool {
        let is_common =
            |id: &TermId| self.knowledge(*id).min(other.knowledge(*id)) == Knowledge::Merged;
        self.terms.keys().any(is_common)
    }

    /// Returns true if both lineages go back to the same founding.
    pub fn is_of_same_store(&self, other: &Lineage) -> bool {
        let includes = |one: &Lineage, id: &TermId| {
            one.foundings.contains(id) || one.knowledge(*id) > Knowledge::Heard
        };
        self.foundings.iter().any(|id| includes(other, id))
            || other.foundings.iter().any(|id| includes(self, id))
    }

    /// Returns true if this lineage is later than `old`, and is long enough to have folded its terms away.
    pub fn has_outlived(&self, old: &Lineage) -> bool {
        self.terms.len() >= MAX_TERMS && self.base_term() > old.base_term()
    }

    /// Returns true if this node has taken over keys that a release without lineages wrote.
    pub fn has_unrecorded_past(&self) -> bool {
        let mut terms = self.terms.values();
        terms.any(|term| term.knowledge == Knowledge::Merged && term.writes == Some(Writes::ANY))
    }

    /// Returns true if the placement with this id has been a base.
    pub fn has_merged_placement(&self, placement: u64) -> bool {
        let mut terms = self.terms.iter();
        terms.any(|(id, term)| id.placement == placement && term.knowledge == Knowledge::Merged)
    }

    /// Returns true if this node has carried all keys of the gap's term into a later base.
    pub fn has_bridged(&self, gap: &Gap) -> bool {
        let Some(number) = gap.term else {
            return false;
        };
        let id = TermId {
            number,
            placement: gap.placement.id(),
        };
        self.knowledge(id) == Knowledge::Merged
            && self.base_term() != Some(id)
            && self.gaps.iter().all(|own| own.placement != gap.placement)
    }

    /// Returns true if this node has gone on without all the members that `gap` has lost, so that it cannot fill it.
    pub fn shares(&self, gap: &Gap) -> bool {
        self.gaps.iter().any(|own| own.covers(gap))
    }

    /// Notes the terms of a peer from which this node may get keys. It has not seen them yet, but must be able to
    /// tell to which terms its values may belong.
    pub fn hear(&mut self, peer: &Lineage) {
        for (id, theirs) in &peer.terms {
            let is_seen = self.has_seen(peer, *id);
            if is_seen && !self.terms.contains_key(id) {
                continue;
            }
            let is_superset = !self.terms.contains_key(id) || peer.has_seen(self, *id);
            let own = self.term(*id);
            if let Some(writes) = &theirs.writes {
                own.add_writes(writes);
            }
            // The peer may have more of the term than this node has passed on.
            if own.knowledge == Knowledge::Heard && !is_seen && own.successor != theirs.successor {
                own.successor = if is_superset { theirs.successor } else { None };
            }
        }
    }

    /// Returns the lineage of a directory that gives way. Only the terms that it has heard of can matter to others.
    pub fn without_past(&self) -> Lineage {
        let mut rest = self.clone();
        rest.terms
            .retain(|_, term| term.knowledge == Knowledge::Heard);
        rest
    }

    /// Takes over what a witness has seen, once its keys have reached their replicas.
    pub fn merge(&mut self, witness: &Lineage) {
        let foundings = self.foundings.union(&witness.foundings);
        self.foundings = foundings.copied().take(MAX_LISTED).collect();
        for (id, own) in &mut self.terms {
            let Some(theirs) = witness.terms.get(id) else {
                continue;
            };
            if theirs.knowledge > own.knowledge {
                (own.knowledge, own.successor) = (theirs.knowledge, theirs.successor);
            }
            own.add_clearances_of(theirs);
        }
        for (node, number) in &mut self.absentees.silent {
            *number = *witness.absentees.silent.get(node).unwrap_or(number);
        }
    }

    /// Moves on to a new base. `is_listed` selects the placements whose writes have reached its members.
    pub fn rebase(&mut self, base: Base, is_listed: impl Fn(u64) -> bool) {
        for (id, term) in &mut self.terms {
            if is_listed(id.placement) {
                term.knowledge = term.knowledge.max(Knowledge::Passed);
            }
        }
        // The members have made up for all earlier clearances, which stays true when those terms are folded.
        let forgotten_before = self.forgotten_before();
        let term = self.term(base.term);
        term.cleared_at = term.cleared_at.max(forgotten_before);
        (term.knowledge, term.successor) = (Knowledge::Merged, None);
        if self.foundings.is_empty() {
            self.foundings.insert(base.term);
        }
        self.base = Some(base);
        self.link_to_base();
    }

    /// Records that the members of the base have got all that this node has.
    pub fn link_to_base(&mut self) {
        let base = self.base_term();
        let known = BTreeSet::from_iter(self.terms.keys().copied());
        for (_, term) in self.terms.iter_mut().filter(|(id, _)| Some(**id) != base) {
            term.successor = term.successor.filter(|id| known.contains(id)).or(base);
        }
    }

    /// Limits the number of terms, by counting the oldest as a part of their successors or of the `current` term.
    /// The terms that an absent member may know stay, however often the other members change.
    pub fn fold(&mut self, current: TermId) {
        if self.terms.len() <= MAX_TERMS {
            return;
        }
        let gaps = self.gaps.iter().filter(|gap| !gap.awaited.is_empty());
        let losses: Vec<u64> = gaps
            .filter_map(|gap| gap.term)
            .chain(self.absentees.silent.values().copied())
            .collect();
        let mut spare: Vec<TermId> = self.terms.keys().copied().collect();
        spare.retain(|id| *id != current && Some(*id) != self.base_term());
        spare.retain(|id| {
            self.knowledge(*id) == Knowledge::Heard
                || losses.iter().all(|number| number.abs_diff(id.number) > 1)
        });
        spare.truncate(spare.len().saturating_sub(MAX_TERMS));
        for id in spare {
            let folded = self.terms.remove(&id).unwrap_or_default();
            for term in self.terms.values_mut() {
                if term.successor == Some(id) {
                    term.successor = folded.successor;
                }
            }
            let heir = self.term(folded.successor.unwrap_or(current));
            heir.add_clearances_of(&folded);
            if let Some(Writes { since, .. }) = folded.writes {
                heir.add_writes(&Writes {
                    since,
                    writers: None,
                });
            }
            self.gaps
                .retain(|gap| gap.placement.id() != id.placement || !gap.awaited.is_empty());
        }
    }
}
