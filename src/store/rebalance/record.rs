//! Keeps this node's [lineage](crate::store::lineage) up to date: its terms, their writes and their clearances.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Phase, Rebalance, RebalanceStatus, Role};
use crate::protocol::placement::ProcessId;
use crate::protocol::versions::{writer_of, written_at};
use crate::store::lineage::{Base, Knowledge, Lineage, TermId, Writes};

/// The time of a clearance is saved to within this many milliseconds, so that most clearances of a large cluster
/// need no save. A tombstone must be older than this before it is dropped.
const CLEARANCE_PRECISION_MS: i64 = 1_000;

/// A node's lineage, with the state that is not saved.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub lineage: Arc<Lineage>,
    /// Counts the changes of the lineage.
    pub revision: u64,
    /// The lineage that is on disk.
    pub saved: Arc<Lineage>,
    /// The number of the current term.
    pub term_number: u64,
    /// Whether this node brings the keys of its base. A directory that gives way to the cluster does not.
    pub is_witness: bool,
    /// The witnesses against which this node has vetted its values.
    pub vetted_by: BTreeSet<ProcessId>,
}

impl Record {
    pub fn update(&mut self, change: impl FnOnce(&mut Lineage)) {
        let mut lineage = Lineage::clone(&self.lineage);
        change(&mut lineage);
        if lineage != *self.lineage {
            self.lineage = Arc::new(lineage);
            self.revision += 1;
        }
    }
}

impl Rebalance {
    pub(super) fn current_term(&self) -> TermId {
        TermId {
            number: self.record.term_number,
            placement: self.current().id(),
        }
    }

    pub(crate) fn saved_lineage(&self) -> &Arc<Lineage> {
        &self.record.saved
    }

    pub(crate) fn on_lineage_saved(&mut self, lineage: Arc<Lineage>) {
        self.record.saved = lineage;
        self.publish_recorded_writes();
    }

    /// Adds a write to the current term. The writes that the members make from now on are included in advance.
    pub(crate) fn record_write(&mut self, version: i64) {
        let members = self.current().members().map(|node| node.writer_id().into());
        let writes = Writes {
            since: written_at(version).min(self.term_began_at),
            writers: Some(members.chain([version]).map(writer_of).collect()),
        };
        let term = self.current_term();
        self.record
            .update(|lineage| lineage.term(term).add_writes(&writes));
        self.publish_recorded_writes();
    }

    /// Tells requests which writes need no further save.
    pub(super) fn publish_recorded_writes(&mut self) {
        let durable = if self.storage.is_some() {
            &self.record.saved
        } else {
            &self.record.lineage
        };
        let recorded = durable
            .terms
            .get(&self.current_term())
            .and_then(|term| term.writes.as_ref());
        if self.recorded_writes.as_ref() != recorded {
            self.routing.recorded_writes = recorded.cloned();
            self.changes += 1;
        }
    }

    /// Records that this node takes part in a clearance at the cluster time `now`.
    pub(crate) fn record_clearance(&mut self, now: i64) {
        self.record.update(|lineage| {
            if let Some(base) = lineage.base_term()
                && now >= lineage.term(base).cleared_at + CLEARANCE_PRECISION_MS
            {
                lineage.term(base).cleared_at = now;
            }
        });
    }

    /// Records that this node is going to drop tombstones from before `time`, which were cleared in `base`. Returns
    /// false if it must not, because a rebalance has begun and the peers may have its lineage already.
    pub(crate) fn forget_deletions(&mut self, base: Option<TermId>, time: i64) -> bool {
        let current = self.current_term();
        if !self.is_settled() || base != Some(current) {
            return false;
        }
        self.record.update(|lineage| {
            let term = lineage.term(current);
            term.forgotten_before = term.forgotten_before.max(time);
        });
        true
    }

    /// Records a process id of this node, so that the node is recognized if it returns at another address.
    pub(crate) fn record_process(&mut self, process: &ProcessId) {
        if !self.lineage().processes.contains(process) {
            self.record.update(|lineage| lineage.add_process(process));
        }
    }

    /// Returns true if this node's process or a change of its absentees is not on disk yet.
    pub(crate) fn has_unsaved_members(&self) -> bool {
        let (own, saved) = (self.lineage(), &self.record.saved);
        self.storage.is_some()
            && (own.processes != saved.processes
                || own.absentees.ahead != saved.absentees.ahead
                || own.absentees.gone != saved.absentees.gone)
    }

    /// Takes in the lineage of a peer's status, or fills it in from the previous status if it has not changed.
    pub(super) fn hear_lineage(&mut self, status: &mut RebalanceStatus) {
        let report = &mut status.report;
        if status.placement_id == self.current().id() {
            self.record.term_number = self.record.term_number.max(report.term_number);
        }
        if report.lineage.is_none()
            && let Some(known) = self.report_of(&status.sender)
            && known.revision == report.revision
        {
            report.lineage.clone_from(&known.lineage);
            if known.role == report.role {
                return;
            }
        }
        let Some(theirs) = &report.lineage else {
            return;
        };
        let is_merged = status.placement_id == self.current().id()
            && self.lineage().base_term() == Some(self.current_term());
        self.record.update(|lineage| {
            if report.role == Role::Witness {
                lineage.hear(theirs);
                // A new node belongs to the store that it joins, even if the members die before it has their keys.
                if lineage.foundings.is_empty() && status.holds_store {
                    lineage.foundings.clone_from(&theirs.foundings);
                }
            } else {
                lineage.hear(&theirs.without_past());
            }
            // The peer has yet to move on to the base, which already has its keys.
            if is_merged {
                lineage.link_to_base();
            }
        });
    }

    /// Ends the current term, because the phases are about to restart.
    pub(super) fn end_term(&mut self) {
        let term = self.current_term();
        if self.read_placement.is_some() {
            self.record.update(|lineage| {
                lineage.term(term);
                lineage.fold(term);
            });
        }
        // Some member may have made the term its base. If an earlier placement returns, that member must not take
        // the new writes for ones that it has seen.
        self.record.term_number += u64::from(self.phase >= Phase::Synced);
        self.routing.term_began_at = self.now;
    }

    /// Makes the current term the base, unless it is already. All members must be synced.
    pub(super) fn rebase(&mut self) {
        let term = self.current_term();
        let Some(replicas) = self.replicas else {
            return;
        };
        if self.lineage().base_term() == Some(term) || self.current().is_empty() {
            return;
        }
        let mut merged = Lineage::clone(self.lineage());
        if !self.record.is_witness {
            if self.witnesses().next().is_some() {
                merged.foundings.clear();
            }
            let is_shared = |id: &TermId| self.witnesses().any(|(_, it)| it.terms.contains_key(id));
            merged
                .terms
                .retain(|id, term| term.knowledge == Knowledge::Heard || is_shared(id));
            merged
                .terms
                .values_mut()
                .for_each(|term| term.knowledge = Knowledge::Heard);
        }
        for (_, witness) in self.witnesses() {
            merged.merge(witness);
        }
        merged.gaps = self.merged_gaps(replicas);
        self.merge_branches(&mut merged, term);
        let (members, holder) = (self.current().members().cloned().collect(), self.me.clone());
        merged.rebase(
            Base {
                term,
                members,
                holder,
                replicas,
            },
            |id| self.knows(id),
        );
        merged.add_process(&self.me);
        self.record.update(|lineage| *lineage = merged);
        self.record.is_witness = true;
        if let Some(storage) = &mut self.storage {
            storage.is_loaded = true;
        }
        self.record.vetted_by.clear();
    }
}
