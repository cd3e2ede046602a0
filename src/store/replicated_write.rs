//! `PendingWrite`: a write in the form in which it travels from its coordinator to the replicas.

use crate::protocol::request::{WriteId, WriteOutcome};
use crate::protocol::versions::Entry;

/// A write that has been assigned a version, in the form in which its coordinator sends it to the replicas.
#[derive(Debug, Clone)]
pub struct PendingWrite {
    /// The id of the write. It is None only in a replay, if the id is unknown or the write was skipped.
    pub id: Option<WriteId>,
    /// The write's number among all writes that its coordinator has started. The coordinator uses these numbers
    /// to tell the replicas which writes are committed.
    pub sequence: i64,
    /// The entry that the replicas store.
    pub entry: Entry,
    /// The version that this write must follow directly, if the write depends on the previous entry. The
    /// replicas treat any other coordinator's write between the two versions as skipped.
    pub replaces: Option<i64>,
    /// The result that the write's caller gets, and that the replicas cache for retries.
    pub outcome: WriteOutcome,
    /// True if a replica must store the write even if it has no room.
    pub must_keep: bool,
    /// The increments that this write combines, in order. It is empty for any other write. The entry contains
    /// the effect of them all, so a replica must never get the entry without all their ids.
    pub sums: Vec<Sum>,
}

impl PendingWrite {
    /// Returns the ids of all requests that have this write's result.
    pub fn ids(&self) -> impl Iterator<Item = WriteId> {
        ids_of(self.id, &self.sums)
    }
}

/// An increment, and the key's number directly after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sum {
    /// The id of the increment.
    pub id: WriteId,
    /// The key's number directly after the increment.
    pub number: i64,
}

/// Returns the ids of all requests that one replicated write answers, in order. These are the ids of the
/// increments in `sums`, which end with `id`, or else just `id`. A write that has lost its id answers none.
pub fn ids_of(id: Option<WriteId>, sums: &[Sum]) -> impl Iterator<Item = WriteId> {
    let earlier = match (id, sums) {
        (Some(_), [earlier @ .., _]) => earlier,
        _ => &[],
    };
    earlier.iter().map(|sum| sum.id).chain(id)
}
