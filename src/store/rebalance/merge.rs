//! Holds reads back while the sides of a network partition merge their keys.
//!
//! When a partition heals, one side's placement list prevails, and the other side's nodes join it. A joining node
//! normally has nothing to add, so reads keep using the old replicas during the rebalance. These nodes, however, may
//! bring acknowledged writes that the old replicas lack. An increment or a touch would then start from an outdated
//! value, and its result would replace the acknowledged value.
//!
//! A node therefore tells its peers if it may bring writes. Nobody reads by a placement that lacks such a node.
//! A side without writers brings nothing, and holds nobody up.
//! Until a returning member has heard of the merge, no writes are forwarded to it.

use std::collections::BTreeSet;

use super::facts::{Described, Facts};
use super::progress::Phase;
use crate::protocol::placement::ProcessId;
use crate::store::lineage::{Knowledge, Lineage};

impl Facts<'_> {
    /// Returns the members that this node has served without, and that do not share its placement list yet.
    pub(super) fn still_apart(&self) -> Vec<ProcessId> {
        if self.stops_on_split() {
            return Vec::new();
        }
        let unconfirmed = self
            .active_peers
            .difference(&self.participants.confirmations);
        let was_apart = |node: &&ProcessId| self.sides.served_without.contains(&node.location);
        unconfirmed.filter(was_apart).cloned().collect()
    }

    /// Returns true if one admitted member reads by a placement to which another does not write. Both sides keep their
    /// lists if neither has declared the other's present processes down.
    pub(super) fn has_rival_lists(&self) -> bool {
        if self.stops_on_split() || self.phase >= Phase::Switched {
            return false;
        }
        let current = self.current();
        let members = || self.statuses().filter(|it| current.contains(&it.sender));
        let admitted = || members().filter(|it| it.admitted && it.placement_id == current.id());
        let reads: BTreeSet<u64> = admitted().filter_map(|it| it.read_placement_id).collect();
        admitted().any(|it| reads.iter().any(|id| !it.placement_ids.contains(id)))
    }

    /// Returns the peers of the same store that may have served apart from this node.
    fn other_sides(&self) -> impl Iterator<Item = Described<'_>> {
        let may_have_sides = self.record.is_witness && !self.stops_on_split();
        self.lineages().filter(move |(node, theirs)| {
            may_have_sides
                && !self.is_fellow(&node.sender)
                && theirs.is_related_to(&self.record.lineage)
        })
    }

    /// Returns the cluster time since which this node and some peer have each taken writes that the other lacks. The
    /// two sides need not have run at the same time.
    pub(crate) fn diverged_at(&self) -> Option<i64> {
        let own = &self.record.lineage;
        let first_unseen = |holder: &Lineage, other: &Lineage| {
            let unseen = holder.writes_unseen_by(other);
            // The writes of the rebalance under way reach both nodes, although neither has seen all of them yet.
            let apart = unseen.filter(|(term, _)| {
                holder.terms[term].knowledge > Knowledge::Heard || !self.knows(term.placement)
            });
            apart.map(|(_, writes)| writes.since).min()
        };
        self.other_sides()
            .filter_map(|(_, theirs)| {
                Some(first_unseen(own, theirs)?.min(first_unseen(theirs, own)?))
            })
            .min()
    }

    /// Returns the processes that may bring writes, which may include this node.
    pub(super) fn merging_nodes(&self) -> Vec<ProcessId> {
        let mut nodes = Vec::from_iter(self.statuses().filter(|node| node.brings_writes));
        // A node that has restarted knows of its writes only from its lineage.
        for (node, theirs) in self.other_sides() {
            let mut unseen = theirs.writes_unseen_by(&self.record.lineage);
            // Mutation: `unseen.any(|(term, _)| !self.knows(term.placement))` → `false` fails `while_a_rebooted_node`.
            if unseen.any(|(term, _)| !self.knows(term.placement)) {
                nodes.push(node);
            }
        }
        nodes.iter().map(|node| node.sender.clone()).collect()
    }
}
