//! `Term`: what a node knows about one period of one placement.

use std::collections::BTreeSet;

use crate::protocol::versions::{writer_of, written_at};

/// Identifies a term. A later term of a node never has a lower number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TermId {
    pub number: u64,
    pub placement: u64,
}

/// How much of a term a node's keys reflect, outside its gaps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Knowledge {
    /// Perhaps some of its writes.
    #[default]
    Heard,
    /// All its writes.
    Passed,
    /// All its writes, and all keys that its members brought. The term has been a base.
    Merged,
}

/// The writes of a term. The set may include other writes too, which only spares these from vetting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Writes {
    /// The earliest cluster time in their versions.
    pub since: i64,
    /// The writer ids in their versions, or None for any writer.
    pub writers: Option<BTreeSet<u16>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Term {
    pub knowledge: Knowledge,
    pub writes: Option<Writes>,
    /// A later base whose members got all that this node has of the term.
    pub successor: Option<TermId>,
    /// The cluster time of the latest clearance in which the node took part, to within a second.
    pub cleared_at: i64,
    /// The tombstones that were dropped in this term are older than this cluster time.
    pub forgotten_before: i64,
}

impl Writes {
    /// Stands for the keys of an older release, which has not recorded their terms.
    pub const ANY: Writes = Writes {
        since: 0,
        writers: None,
    };

    pub fn include(&self, version: i64) -> bool {
        let writers = self.writers.as_ref();
        written_at(version) >= self.since
            && writers.is_none_or(|ids| ids.contains(&writer_of(version)))
    }
}

impl Term {
    pub fn add_writes(&mut self, more: &Writes) {
        let writes = self.writes.get_or_insert_with(|| more.clone());
        writes.since = writes.since.min(more.since);
        match (&mut writes.writers, &more.writers) {
            (Some(own), Some(more)) => own.extend(more),
            _ => writes.writers = None,
        }
    }

    pub(super) fn add_clearances_of(&mut self, other: &Term) {
        self.cleared_at = self.cleared_at.max(other.cleared_at);
        self.forgotten_before = self.forgotten_before.max(other.forgotten_before);
    }
}
