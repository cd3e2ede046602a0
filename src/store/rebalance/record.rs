//! `Record`: keeps this node's [lineage](crate::store::lineage) up to date, with its terms, writes and absentees.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::progress::{RebalanceStatus, Role};
use crate::protocol::placement::ProcessId;
use crate::store::lineage::{Lineage, MAX_LISTED, TermId, Writes, push_latest};

/// The time of a clearance is saved to within this many milliseconds, so that most clearances of a large cluster
/// need no save. A tombstone must be older than this before it is dropped.
const CLEARANCE_PRECISION_MS: i64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Record {
    pub lineage: Arc<Lineage>,
    /// Counts the changes of the lineage.
    pub(super) revision: u64,
    /// The lineage that is on disk, if the node has a data directory.
    pub(super) saved: Option<Arc<Lineage>>,
    /// The current term.
    pub(super) term: TermId,
    /// Whether this node brings the keys of its base. A directory that gives way to the cluster does not.
    pub(super) is_witness: bool,
    /// The witnesses against which this node has vetted its values.
    pub(super) vetted_by: BTreeSet<ProcessId>,
    /// The latest runs of this node whose keys it holds: the runs that its directory lists, and each later run
    /// that has reached the `Synced` phase.
    pub(super) synced_as: Vec<ProcessId>,
}

impl Record {
    pub(super) fn update(&mut self, change: impl FnOnce(&mut Lineage)) {
        let mut lineage = Lineage::clone(&self.lineage);
        change(&mut lineage);
        if lineage != *self.lineage {
            self.lineage = Arc::new(lineage);
            self.revision += 1;
        }
    }

    /// Returns the latest lineage that lasts as long as this node's keys do.
    pub fn durable(&self) -> &Arc<Lineage> {
        self.saved.as_ref().unwrap_or(&self.lineage)
    }

    /// Returns the writes of the current term that need no further save.
    pub(super) fn durable_writes(&self) -> Option<&Writes> {
        self.durable().terms.get(&self.term)?.writes.as_ref()
    }

    /// Returns true if this node's process or a change of its absentees is not on disk yet.
    pub fn has_unsaved_members(&self) -> bool {
        let (own, saved) = (&self.lineage, self.durable());
        own.processes != saved.processes
            || own.absentees.ahead != saved.absentees.ahead
            || own.absentees.gone != saved.absentees.gone
    }

    /// Returns true if the current term is the base.
    pub(super) fn is_merged(&self) -> bool {
        self.lineage.base_term() == Some(self.term)
    }

    /// Records that this node takes part in a clearance at the cluster time `now`.
    pub fn add_clearance(&mut self, now: i64) {
        self.update(|lineage| {
            if let Some(base) = lineage.base_term()
                && now >= lineage.term(base).cleared_at + CLEARANCE_PRECISION_MS
            {
                lineage.term(base).cleared_at = now;
            }
        });
    }

    /// Records a process id of this node, so that the node is recognized if it returns at another address.
    pub fn add_process(&mut self, process: &ProcessId) {
        if !self.lineage.processes.contains(process) {
            self.update(|it| push_latest(&mut it.processes, process, MAX_LISTED));
        }
    }

    /// Records the members that are out of reach.
    pub(super) fn set_silent(&mut self, silent: &BTreeSet<ProcessId>) {
        let silent = || silent.iter().take(MAX_LISTED);
        if self.lineage.absentees.silent.keys().eq(silent()) {
            return;
        }
        self.update(|lineage| {
            let base = lineage.base_term().map_or(0, |term| term.number);
            let since = |node| lineage.absentees.silent.get(node).copied().unwrap_or(base);
            lineage.absentees.silent = silent().map(|node| (node.clone(), since(node))).collect();
        });
    }

    /// Takes in the lineage of a peer's status, or fills it in from the `previous` status if it has not changed.
    pub(super) fn hear(
        &mut self,
        status: &mut RebalanceStatus,
        previous: Option<&RebalanceStatus>,
    ) {
        let report = &mut status.report;
        let is_in_term = status.placement_id == self.term.placement;
        if is_in_term {
            self.term.number = self.term.number.max(report.term_number);
        }
        if report.lineage.is_none()
            && let Some(previous) = previous
            && previous.report.revision == report.revision
        {
            report.lineage.clone_from(&previous.report.lineage);
            if previous.report.role == report.role {
                return;
            }
        }
        let Some(theirs) = &report.lineage else {
            return;
        };
        let is_merged = is_in_term && self.is_merged();
        let is_ahead =
            status.recovered.is_some() && status.holds_store && self.synced_as.is_empty();
        self.update(|lineage| {
            // If that directory stops again, the empty nodes must not take themselves for a new store.
            if is_ahead && lineage.base.is_none() {
                lineage.absentees.add_ahead(status.sender.clone());
            }
            // A new node belongs to the store that it joins, even if the members die before it has their keys. Only
            // other new nodes may then be left to tell it.
            let is_member = report.role == Role::Witness && status.holds_store;
            // Mutation: `theirs.base.is_none()` → `false` fails `fewer_members_than`.
            if lineage.foundings.is_empty() && (is_member || theirs.base.is_none()) {
                lineage.foundings.clone_from(&theirs.foundings);
            }
            if report.role == Role::Witness {
                lineage.hear(theirs);
            } else {
                lineage.hear(&theirs.without_past());
            }
            // The peer has yet to move on to the base, which already has its keys.
            if is_merged {
                lineage.link_to_base();
            }
        });
    }
}
