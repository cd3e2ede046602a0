//! The rebalancing state that a node keeps in its data directory.

use std::sync::Arc;

use crate::base::location::Location;
use crate::protocol::placement::{Placement, ProcessId};
use crate::store::lineage::{Base, Lineage, Writes};

/// The rebalancing state that a node has saved in its data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Saved {
    /// The processes (runs of this node) whose keys the directory holds. The list has the process that saved
    /// `placement`, if it was a member, and the later processes that reached the `Synced` phase here.
    pub processes: Vec<ProcessId>,
    /// The last placement that the node used for reads. None if it has never saved such a placement.
    pub placement: Option<Arc<Placement>>,
    /// The number that orders `placement` among the saved placements. A later placement has a higher number.
    pub switch_number: u64,
    /// Whether the node ran with `--on-split continue`, so that it may have taken writes without a majority.
    pub may_have_served_alone: bool,
}

impl Saved {
    /// Returns true if the node has never been synced. One that stopped later in its first join has saved no placement
    /// either, but the other members may already read from it.
    pub(crate) fn is_empty(&self) -> bool {
        self.placement.is_none() && self.processes.is_empty()
    }

    pub(crate) fn is_of(&self, placement: &Placement) -> bool {
        self.placement.as_deref() == Some(placement)
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &ProcessId> {
        self.placement.iter().flat_map(|it| it.members())
    }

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

    /// Returns a lineage for such a directory, whose base is the saved placement.
    pub(super) fn make_up_lineage(&self, replicas: Option<usize>, here: &Location) -> Lineage {
        let mut lineage = Lineage {
            processes: self.processes.clone(),
            ..Lineage::default()
        };
        if let (Some(placement), Some(replicas)) = (&self.placement, replicas) {
            // A node that has left has not saved which process it was.
            let leaver = ProcessId::new(here.clone(), 0);
            let holder = self.processes.first().unwrap_or(&leaver);
            let base = Base::new(0, placement, holder, replicas);
            lineage.term(base.term).add_writes(&Writes::ANY);
            lineage.rebase(base, |_| false);
        }
        lineage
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
