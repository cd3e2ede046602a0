//! Remembers the keys whose replicas were all lost at once, for as long as one of those replicas may return.
//!
//! Without consensus, a rebalance ends even if nobody could supply some keys. That leaves a *gap*. A key in a gap
//! may exist although a lookup finds no entry. It may also have changed although a lookup finds an entry, because a
//! former replica keeps a *leftover copy* until its next sweep, and the rebalance passes that copy on.
//!
//! A key leaves the gap when one of its replicas has returned with its keys, or when no lost member can return any
//! more. Joining nodes adopt the gaps with the placement list. Gaps are not saved to disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::progress::{Gap, Phase};
use super::state::Rebalance;
use crate::base::location::Location;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::versions::{Entry, written_at};

/// The minimum time between losing a member and declaring it down, in milliseconds.
const DETECTION_MS: i64 = 100;

impl Gap {
    /// Returns true if an awaited member may hold the real entry of `key`, for which a lookup has found `entry`.
    /// That member need not have been a replica, because keys also move on the other side of a network partition.
    pub(super) fn hides(&self, key: Key<'_>, entry: Option<&Entry>, replicas: usize) -> bool {
        let is_leftover = |it: &Entry| written_at(it.version) < self.noticed_at - DETECTION_MS;
        let mut owners = self.placement.owners(key, replicas);
        !self.awaited.is_empty()
            && entry.is_none_or(is_leftover)
            && owners.all(|owner| self.lost.contains(owner))
    }

    /// Keeps waiting only for the members that `may_return`, and for none if too few are lost to hide a key.
    fn keep_awaiting(&mut self, replicas: usize, may_return: impl Fn(&Location) -> bool) {
        if self.lost.len() < replicas.min(self.placement.members().len()) {
            self.awaited.clear();
        }
        self.awaited
            .retain(|node| self.lost.contains(node) && may_return(&node.location));
    }
}

impl Rebalance {
    /// Records which members the read placement has lost. This must happen before the switch to a placement
    /// without them.
    pub(super) fn record_losses(&mut self) {
        // Under consensus, the rebalance waits for the lost members and leaves no gap. But the consensus does not
        // know the members that were lost before it began, so the gaps of earlier placements remain.
        if self.is_agreed {
            let read = self.read_placement.as_ref().map(|read| read.id());
            let is_earlier = |gap: &Gap| Some(gap.placement.id()) != read;
            return self.routing.gaps.retain(is_earlier);
        }
        let (Some(read), Some(replicas)) = (self.read_placement.clone(), self.replicas) else {
            return;
        };
        let gone = read.members().filter(|node| self.is_gone(node));
        let lost: BTreeSet<ProcessId> = gone.cloned().collect();
        let mut gap = Gap {
            placement: read,
            awaited: lost.clone(),
            lost,
            noticed_at: self.now,
        };
        gap.keep_awaiting(replicas, |at| self.expected_members.contains(at));
        let gaps = &mut self.routing.gaps;
        let is_same = |known: &Gap| known.placement.id() == gap.placement.id();
        if let Some(index) = gaps.iter().position(is_same) {
            gap.noticed_at = gaps.remove(index).noticed_at;
        }
        if !gap.lost.is_empty() {
            gaps.push(gap);
        }
    }

    /// Records all keys as lost if this node is about to start a placement list among nodes that have never had
    /// keys. That happens if the members which they were joining have gone down.
    pub(super) fn record_unseen_store(&mut self) {
        if self.is_store_held() {
            return;
        }
        let known = self.placements.iter().flat_map(|known| known.members());
        let others = known.filter(|node| self.current().member_at(&node.location).is_none());
        let latest: BTreeMap<_, _> = others.map(|node| (&node.location, node.clone())).collect();
        let lost: BTreeSet<ProcessId> = latest.into_values().collect();
        self.routing.gaps.push(Gap {
            placement: Arc::new(Placement::new(lost.iter().cloned())),
            awaited: lost.clone(),
            lost,
            noticed_at: self.now,
        });
    }

    /// Stops waiting for the members that have returned or never will, and forgets the gaps that nobody can fill.
    pub(super) fn close_gaps(&mut self) {
        // Only after the switch do reads find the keys that the members have brought.
        let (Phase::Switched | Phase::Settled, Some(replicas)) = (self.phase, self.replicas) else {
            return;
        };
        let mut gaps = std::mem::take(&mut self.routing.gaps);
        let is_away = |at: &Location| {
            self.expected_members.contains(at) && self.current().member_at(at).is_none()
        };
        let mut has_changed = false;
        for gap in &mut gaps {
            let awaited_before = gap.awaited.len();
            gap.lost.retain(|node| !self.is_inherited(node));
            gap.keep_awaiting(replicas, is_away);
            has_changed |= gap.awaited.len() != awaited_before;
        }
        gaps.retain(|gap| !gap.awaited.is_empty());
        self.routing.gaps = gaps;
        self.routing.returns += u64::from(has_changed);
    }

    /// Returns true if a present member holds the keys that the process `node` held.
    fn is_inherited(&self, node: &ProcessId) -> bool {
        let members = self.current().members();
        let mut statuses = members.filter_map(|member| self.statuses.get(member));
        self.synced_as.contains(node) || statuses.any(|status| status.synced_as.contains(node))
    }
}
