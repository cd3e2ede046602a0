//! Looks up the lineages that the peers have reported, and which of the peers are witnesses.

use std::sync::Arc;

use super::Rebalance;
use super::progress::{LineageReport, Role};
use crate::protocol::placement::ProcessId;
use crate::store::lineage::Lineage;

impl Rebalance {
    pub(crate) fn lineage(&self) -> &Arc<Lineage> {
        &self.record.lineage
    }

    /// Returns the processes that the present members have been, wherever they ran.
    pub(crate) fn former_processes(&self) -> impl Iterator<Item = &ProcessId> {
        self.lineages().flat_map(|(_, lineage)| &lineage.processes)
    }

    pub(super) fn report_of(&self, peer: &ProcessId) -> Option<&LineageReport> {
        Some(&self.participants.status(peer)?.report)
    }

    /// Returns the lineages of this node and of its peers.
    pub(super) fn lineages(&self) -> impl Iterator<Item = (&ProcessId, &Arc<Lineage>)> {
        let peers = self.active_peers.iter();
        let theirs = peers.filter_map(|peer| Some((peer, self.report_of(peer)?.lineage.as_ref()?)));
        theirs.chain([(&self.me, self.lineage())])
    }

    /// Returns the lineages of the witnesses, which may include this node.
    pub(super) fn witnesses(&self) -> impl Iterator<Item = (&ProcessId, &Arc<Lineage>)> {
        self.lineages()
            .filter(|(node, _)| match self.report_of(node) {
                Some(report) => report.role == Role::Witness,
                None => self.record.is_witness,
            })
    }

    /// Returns true if the witness `node` has loaded only the lost keys from its data directory.
    pub(super) fn is_partial_witness(&self, node: &ProcessId) -> bool {
        match self.report_of(node) {
            Some(report) => report.is_partial,
            None => self.record.is_witness && self.storage.as_ref().is_some_and(|it| !it.is_loaded),
        }
    }

    /// Returns true if `node` is this process, or has been with it ever since its base.
    pub(super) fn is_fellow(&self, node: &ProcessId) -> bool {
        let base = self.lineage().base.as_ref();
        *node == self.me
            || base.is_some_and(|base| base.holder == self.me && base.members.contains(node))
    }

    /// Returns true if `holder` has writes that `other` has not seen, and that are not from the placement list.
    pub(super) fn has_news_for(&self, holder: &Lineage, other: &Lineage) -> bool {
        holder
            .writes_unseen_by(other)
            .any(|(term, _)| !self.knows(term.placement))
    }
}
