//! `Gap`: the keys whose replicas were all lost at once.
//!
//! A key in a gap may exist although a lookup finds no entry. It may also have changed although a lookup finds an
//! entry, because a former replica keeps a *leftover copy* until its next sweep, and a rebalance passes that copy on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Term, TermId};
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::versions::{Entry, writer_of, written_at};

/// The minimum time between losing a member and declaring it down, in milliseconds.
const DETECTION_MS: i64 = 100;

/// The members that a placement has lost before their keys were copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The placement by which the cluster read when it lost the members.
    pub placement: Arc<Placement>,
    /// The number of the placement's term, if it is known to have been a base.
    pub term: Option<u64>,
    /// The lost members whose keys have not returned.
    pub lost: BTreeSet<ProcessId>,
    /// The cluster time at which the first loss was noticed.
    pub noticed_at: i64,
    /// The lost members that may still bring their keys back. Without any, the keys count as missing.
    pub awaited: BTreeSet<ProcessId>,
}

impl Gap {
    /// Creates a gap that awaits all the `lost` members.
    pub(crate) fn new(placement: Arc<Placement>, lost: BTreeSet<ProcessId>, now: i64) -> Gap {
        Gap {
            placement,
            term: None,
            awaited: lost.clone(),
            lost,
            noticed_at: now,
        }
    }

    /// Returns true if enough members are lost to make up all replicas of a key.
    pub(crate) fn may_have_keys(&self, replicas: usize) -> bool {
        // Mutation: `replicas.min(self.placement.members().len())` → `replicas` fails `fewer_members_than`.
        !self.lost.is_empty() && self.lost.len() >= replicas.min(self.placement.members().len())
    }

    /// Returns true if every key of `other` is in this gap.
    pub(crate) fn covers(&self, other: &Gap) -> bool {
        self.placement == other.placement && self.lost.is_superset(&other.lost)
    }

    pub(crate) fn contains(&self, key: Key<'_>, replicas: usize) -> bool {
        let mut owners = self.placement.owners(key, replicas);
        owners.all(|owner| self.lost.contains(owner))
    }

    /// Returns true if an awaited member may hold the real entry of `key`, for which a lookup has found `entry`.
    pub(crate) fn hides(&self, key: Key<'_>, entry: Option<&Entry>, replicas: usize) -> bool {
        let is_leftover = |it: &Entry| written_at(it.version) < self.noticed_at - DETECTION_MS;
        !self.awaited.is_empty() && entry.is_none_or(is_leftover) && self.contains(key, replicas)
    }

    /// Returns true if this write of `key` may have reached only the lost members. The clocks of two sides can differ,
    /// so a write counts as later than the gap only if it also belongs to one of the later `terms`.
    pub(super) fn may_have_swallowed(
        &self,
        key: Key<'_>,
        version: i64,
        replicas: usize,
        terms: &BTreeMap<TermId, Term>,
    ) -> bool {
        if !self.contains(key, replicas) {
            return false;
        }
        let is_writer = |node: &ProcessId| writer_of(node.writer_id().into()) == writer_of(version);
        let later = terms.iter().filter(|(id, _)| Some(id.number) > self.term);
        let mut later_writes = later.filter_map(|(_, term)| term.writes.as_ref());
        written_at(version) <= self.noticed_at
            || self.lost.iter().any(is_writer)
            || !later_writes.any(|writes| writes.include(version))
    }

    /// Adds this gap to `gaps`. If they have it already, a member stays lost or awaited only if both agree.
    pub(crate) fn add_to(self, gaps: &mut Vec<Gap>) {
        let is_same = |known: &&mut Gap| {
            known.placement == self.placement
                && known
                    .term
                    .zip(self.term)
                    .is_none_or(|(one, other)| one == other)
        };
        let Some(known) = gaps.iter_mut().find(is_same) else {
            return gaps.push(self);
        };
        known.term = known.term.or(self.term);
        known.lost.retain(|node| self.lost.contains(node));
        known.awaited.retain(|node| self.awaited.contains(node));
        known.noticed_at = known.noticed_at.min(self.noticed_at);
    }
}
