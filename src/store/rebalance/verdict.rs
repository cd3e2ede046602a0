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
//! | was no side of a partition | are of its store, and have folded its terms away | give way |
//! | is older than lineages, and shared all its keys with them | were upgraded too | give way |
//! | is as in the last two rows, but may have served alone | | refuse |
//! | any other | are of its store, but have never got its keys | merge |
//! | any other | are of another store | refuse |

use std::fmt;
use std::sync::Arc;

use crate::base::error::Error;
use crate::protocol::placement::ProcessId;
use crate::store::lineage::{Gap, Lineage, TermId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The directory supplies only the keys in the cluster's gaps.
    GiveWay(Proof),
    /// The directory offers all its keys.
    Merge,
    /// The node exits, and the directory keeps its keys.
    Refuse(Doubt),
}

/// Why a directory may discard the keys that its cluster lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    Seen,
    Outlived,
    Upgraded,
    NeverSynced,
    NoValues,
}

/// Why nobody can tell whether the keys of a directory were deleted or are the only copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// The cluster has given up keys of the directory, and has forgotten deletions since.
    GivenUp,
    /// The cluster does not remember whether it has got the keys of the directory.
    Forgotten,
    /// The cluster was founded without the directory.
    OtherStore,
}

/// What a data directory held when it was opened.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub lineage: Arc<Lineage>,
    /// The processes whose keys it holds.
    pub processes: Vec<ProcessId>,
    /// Whether a release up to 0.1.2 wrote it. Its lineage is then made up from its saved placement.
    pub predates_lineages: bool,
    pub has_values: bool,
}

/// What the running members know.
#[derive(Default)]
pub(super) struct Evidence<'a> {
    pub witnesses: Vec<&'a Lineage>,
    /// The members that have a placement list, but have never had a base.
    pub beginners: Vec<&'a Lineage>,
    pub gaps: Vec<Gap>,
    /// The ids of the placements on the list, whose writes reach all replicas anyway.
    pub listed: Vec<u64>,
    pub stops_on_split: bool,
}

impl Contents {
    pub fn verdict(&self, evidence: &Evidence<'_>) -> Verdict {
        let own = &*self.lineage;
        let witnesses = || evidence.witnesses.iter().copied();
        if witnesses().any(|witness| self.is_comparable_with(witness)) {
            if self.has_unseen_writes(evidence) {
                return Verdict::Merge;
            }
            return Verdict::GiveWay(Proof::Seen);
        }
        if !self.has_values {
            return Verdict::GiveWay(Proof::NoValues);
        }
        if own.base.is_none() && self.processes.is_empty() {
            if self.has_unseen_writes(evidence) {
                return Verdict::Merge;
            }
            return Verdict::GiveWay(Proof::NeverSynced);
        }
        // With `--on-split stop`, no member serves alone, and the cluster never goes on without some keys by itself.
        if self.predates_lineages && witnesses().any(|witness| self.is_continued_by(witness)) {
            if evidence.stops_on_split || self.is_missed(evidence) || self.has_heirs(evidence) {
                return Verdict::GiveWay(Proof::Upgraded);
            }
            return Verdict::Refuse(Doubt::Forgotten);
        }
        if witnesses().any(|witness| witness.has_outlived(own)) {
            // Version 0.1.3 folds the founding away too, so a different one does not prove that this is another store.
            let is_same_store = witnesses().any(|witness| witness.is_of_same_store(own));
            if is_same_store && (evidence.stops_on_split || own.absent.is_empty()) {
                return Verdict::GiveWay(Proof::Outlived);
            }
            return Verdict::Refuse(Doubt::Forgotten);
        }
        let members = || witnesses().chain(evidence.beginners.iter().copied());
        if members().next().is_none()
            || members().any(|member| member.is_of_same_store(own))
            || self.is_missed(evidence)
        {
            return Verdict::Merge;
        }
        Verdict::Refuse(Doubt::OtherStore)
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
        (own.has_imported_keys && !evidence.stops_on_split)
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

    /// Returns true if the node has handed its keys over, or if each of them had a replica that is now a witness.
    fn has_heirs(&self, evidence: &Evidence<'_>) -> bool {
        let Some(base) = &self.lineage.base else {
            return true;
        };
        let is_heir = |member: &ProcessId| {
            let mut processes = evidence.witnesses.iter().flat_map(|it| &it.processes);
            *member != base.holder && processes.any(|it| it.location == member.location)
        };
        let others = base.members.iter().filter(|member| !is_heir(member));
        !base.members.contains(&base.holder)
            || others.count() < base.replicas.min(base.members.len())
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Proof::Seen => "the cluster has seen all writes of the directory",
            Proof::Outlived => "the cluster took over the directory's keys long ago",
            Proof::Upgraded => "the cluster took over the directory's keys before its upgrade",
            Proof::NeverSynced => "the directory has only copies from an unfinished first join",
            Proof::NoValues => "the directory had no values",
        })
    }
}

impl From<Doubt> for Error {
    fn from(doubt: Doubt) -> Error {
        let why = match doubt {
            Doubt::GivenUp => {
                "They may also have been deleted, because the cluster has given them up and dropped tombstones since"
            }
            Doubt::Forgotten => {
                "They may also have been deleted, because they are from a time that the cluster does not remember"
            }
            Doubt::OtherStore => {
                "The running cluster has the same name, but was started without them, probably on empty disks. To \
                 get the keys back, stop the running nodes and move their new directories aside. Then start the nodes \
                 with intact directories (one with --force-bootstrap if too few are left), and let the others join \
                 with -h instead of --bootstrap"
            }
        };
        Error::Data(format!(
            "this node does not join, because its data directory may have the only copies of some keys. {why}. To \
             merge the keys into the running cluster, where later writes win, start this node once with \
             --force-bootstrap. To look at them, open a copy with --restore-as NAME and without --network. To join \
             without them, move the directory aside"
        ))
    }
}
