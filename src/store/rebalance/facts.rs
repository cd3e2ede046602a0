//! `Facts`: a read-only view of a node's directory, its record and the answers of its peers.
//!
//! Every question about who holds which keys is a pure function of these. The node describes itself with the status
//! that it sends to its peers, so it is judged like any of them.

use std::ops::Deref;
use std::sync::Arc;

use super::disk::DiskState;
use super::participants::Participants;
use super::progress::{RebalanceStatus, Role};
use super::record::Record;
use super::routing::Routing;
use super::saved::Restored;
use crate::protocol::placement::ProcessId;
use crate::store::lineage::Lineage;

/// A node's status, and the lineage in it.
pub(super) type Described<'a> = (&'a RebalanceStatus, &'a Arc<Lineage>);

pub(crate) struct Facts<'a> {
    pub(super) routing: &'a Routing,
    pub(super) disk: Option<&'a DiskState>,
    pub(super) record: &'a Record,
    pub(super) participants: &'a Participants,
    pub(super) restored: Option<&'a Restored>,
    pub(super) own: RebalanceStatus,
    pub(super) now: i64,
}

impl Facts<'_> {
    /// Returns the statuses of the *nodes at hand*, which are the peers that have answered and this node.
    pub fn statuses(&self) -> impl Iterator<Item = &RebalanceStatus> {
        let peers = self.active_peers.iter();
        peers
            .filter_map(|peer| self.participants.status(peer))
            .chain([&self.own])
    }

    pub(super) fn have_all_answered(&self) -> bool {
        self.statuses().count() > self.active_peers.len()
    }

    /// Returns this node's setting, or else a peer's.
    pub(super) fn setting<T>(&self, of: impl Fn(&RebalanceStatus) -> Option<T>) -> Option<T> {
        of(&self.own).or_else(|| self.statuses().find_map(of))
    }

    pub(super) fn lineages(&self) -> impl Iterator<Item = Described<'_>> {
        self.statuses()
            .filter_map(|node| Some((node, node.report.lineage.as_ref()?)))
    }

    pub(super) fn witnesses(&self) -> impl Iterator<Item = Described<'_>> {
        self.lineages()
            .filter(|(node, _)| node.report.role == Role::Witness)
    }

    /// Returns the processes that the nodes at hand have been, wherever they ran.
    pub fn former_processes(&self) -> impl Iterator<Item = &ProcessId> {
        self.lineages().flat_map(|(_, lineage)| &lineage.processes)
    }

    pub(super) fn declared_gone(&self) -> impl Iterator<Item = &ProcessId> {
        self.lineages().flat_map(|(_, it)| &it.absentees.gone)
    }

    /// Returns true if `process` is declared gone at any node at hand. A vote can overtake a declaration at the others.
    pub(super) fn is_declared_gone(&self, process: &ProcessId) -> bool {
        self.declared_gone().any(|it| it == process)
    }

    /// Returns the members that have writes which the node of `lineage` lacks, and that may still bring them.
    pub(super) fn ahead_of<'a>(
        &'a self,
        lineage: &'a Lineage,
    ) -> impl Iterator<Item = &'a ProcessId> {
        let ahead = lineage.absentees.ahead.iter();
        ahead.filter(|it| !self.is_declared_gone(it))
    }

    /// Returns true if a node at hand was started with `--force-bootstrap`.
    pub(super) fn is_any_forced(&self) -> bool {
        self.statuses().any(|node| node.is_forced)
    }

    /// Returns false if no node at hand can answer a read.
    pub fn is_store_held(&self) -> bool {
        self.statuses().any(|node| node.holds_store)
    }

    /// Returns true if this node lacks writes that no peer has. It then neither sends keys nor becomes synced.
    pub(super) fn is_outdated(&self) -> bool {
        self.ahead_of(&self.record.lineage).next().is_some() && !self.is_store_held()
    }

    /// Returns true if this node is empty and has yet to get a vote or a list, while `member` may have a directory
    /// with keys.
    pub(super) fn is_joining(&self, member: &ProcessId) -> bool {
        // The founders of a store with a cluster size may have met for long, and have seen other empty nodes leave.
        let is_founding =
            self.required_size() > 0 && self.lineages().all(|(_, it)| it.foundings.is_empty());
        let has_begun = self.is_agreed() || self.read_placement.is_some() || self.own.holds_store;
        let status = self.participants.status(member);
        let may_have_keys = *member != self.me && status.is_none_or(|it| it.holds_store);
        self.disk.is_some() && may_have_keys && !has_begun && !is_founding
    }

    /// Returns true if `node` is this process, or has been with it ever since its base.
    pub(super) fn is_fellow(&self, node: &ProcessId) -> bool {
        let base = self.record.lineage.base.as_ref();
        *node == self.me
            || base.is_some_and(|base| base.holder == self.me && base.members.contains(node))
    }

    /// Returns true if a node at hand holds the keys that `process` held.
    pub(super) fn is_inherited(&self, process: &ProcessId) -> bool {
        self.statuses()
            .any(|heir| heir.synced_as.contains(process) && !self.is_old_copy(heir))
    }

    pub(super) fn is_lost(&self, process: &ProcessId) -> bool {
        self.is_gone(process) && !self.is_inherited(process)
    }

    /// Returns true if the directory of `node` lacks a clearance in which the node has taken part.
    pub(super) fn is_old_copy(&self, node: &RebalanceStatus) -> bool {
        let Some(lineage) = &node.report.lineage else {
            return false;
        };
        let mut others = self.lineages();
        lineage
            .base_term()
            .is_some_and(|base| others.any(|(_, other)| lineage.has_missed_clearance(other, base)))
    }
}

impl Deref for Facts<'_> {
    type Target = Routing;

    fn deref(&self) -> &Routing {
        self.routing
    }
}
