//! The rebalancing state that a node keeps in its data directory, and the keys that it reloads from there.

use std::sync::Arc;

use super::standing::Doubt;
use super::verdict::Contents;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::store::lineage::Lineage;

/// The rebalancing state that a node has saved in its data directory.
#[derive(Debug, Clone, Default)]
pub struct Saved {
    /// The processes (runs of this node) whose keys the directory holds. The list has the process that saved
    /// `placement`, if it was a member, and the later processes that reached the `Synced` phase here.
    pub processes: Vec<ProcessId>,
    /// The last placement that the node used for reads. None if it has never saved such a placement.
    pub placement: Option<Arc<Placement>>,
    /// The number that orders `placement` among the saved placements. A later placement has a higher number.
    pub switch_number: u64,
}

impl Saved {
    /// Returns false if this state was saved by a release that does not update the directory's `lineage`.
    pub(super) fn is_described_by(&self, lineage: &Lineage) -> bool {
        let Some(placement) = &self.placement else {
            return self
                .processes
                .iter()
                .all(|it| lineage.processes.contains(it));
        };
        // The lineage is saved first, so it can be one switch ahead.
        let is_ahead = lineage
            .base
            .as_ref()
            .is_some_and(|base| self.processes.last() == Some(&base.holder));
        is_ahead || lineage.has_merged_placement(placement.id())
    }

    /// Returns true if the directory holds the keys of a member of `placement`.
    pub(super) fn holds_keys_of(&self, placement: &Placement) -> bool {
        self.processes
            .iter()
            .any(|process| placement.contains(process))
    }
}

impl Eq for Saved {}

impl PartialEq for Saved {
    fn eq(&self, other: &Saved) -> bool {
        let id = |saved: &Saved| saved.placement.as_ref().map(|placement| placement.id());
        (&self.processes, id(self), self.switch_number)
            == (&other.processes, id(other), other.switch_number)
    }
}

/// Describes the saved state from which a whole cluster was restarted.
#[derive(Debug, Clone)]
pub struct Restored {
    /// The newest placement that any of the restoring nodes had saved.
    pub placement: Arc<Placement>,
    /// The number that orders `placement` among the saved placements. A later placement has a higher number.
    pub switch_number: u64,
    /// The time at which the cluster restarted, in milliseconds since 1970. It is the highest generation (the
    /// start time of a process) among the members that were present then.
    pub at: i64,
    /// Whether the cluster has yet to settle after the restart. Until then it drops no tombstones.
    pub is_unfinished: bool,
}

/// Selects the keys that a node must load from its data directory into its table.
#[derive(Debug, Clone)]
pub enum Reload {
    /// All keys, because the cluster is restarting from its disks or has not seen some of them.
    All,
    /// Only the keys of which the running cluster has no replica left.
    Lost(LostKeys),
    /// None, and the node must not join either, because that would erase keys.
    Refused(Doubt),
}

/// The set of keys whose replicas, as this node last knew them, are all gone.
#[derive(Debug, Clone)]
pub struct LostKeys {
    pub(super) replicas: usize,
    /// The placements that have lost keys, each with its members that are gone.
    pub(super) lost: Vec<(Arc<Placement>, Vec<ProcessId>)>,
}

impl LostKeys {
    /// Returns true if all replicas of `key` are gone.
    pub fn include(&self, key: Key<'_>) -> bool {
        self.lost.iter().any(|(placement, gone)| {
            let mut owners = placement.owners(key, self.replicas);
            owners.all(|owner| gone.contains(owner))
        })
    }

    fn gone(&self) -> impl Iterator<Item = &Vec<ProcessId>> {
        self.lost.iter().map(|(_, gone)| gone)
    }
}

impl PartialEq for LostKeys {
    fn eq(&self, other: &LostKeys) -> bool {
        self.gone().eq(other.gone())
    }
}

/// The keys of a data directory while its node rejoins a running cluster. They are kept in reserve, and are
/// reloaded only if they have no other replica.
#[derive(Debug)]
pub(super) struct Reserve {
    /// The keys for which the last reload was requested.
    pub(super) reloaded: Option<LostKeys>,
}

/// The additional rebalancing state of a node that has a data directory.
#[derive(Debug)]
pub(super) struct DiskState {
    /// The state that was last saved to disk.
    pub(super) saved: Saved,
    /// Whether the operator has told the node to start without waiting for missing members.
    pub(super) is_forced: bool,
    /// Describes the entries that were on disk at the start.
    pub(super) contents: Contents,
    /// Whether all those entries have been loaded or discarded.
    pub(super) is_loaded: bool,
    /// The replication factor with which the directory was written, if it is known.
    pub(super) replicas: Option<usize>,
    /// The keys that the caller must load into the table before the rebalance can continue.
    pub(super) must_reload: Option<Reload>,
    /// None while the node has no placement list, and once it has copied its keys and saved that.
    pub(super) reserve: Option<Reserve>,
}
