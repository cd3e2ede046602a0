//! What differs where the members are chosen by [`consensus`](crate::store::consensus).
//!
//! The five steps are the same. But a node judges nobody itself: a process is gone when the members have
//! dropped it, and not before. And what only dropped members hold is not given up. While they may return,
//! no node is synced, so reads keep to the placement in which those keys have no owner left, and are
//! refused. All other keys are served, and copied.

use std::iter;

use super::state::{Authority, Rebalance};
use crate::location::Location;
use crate::store::placement::Key;

impl Rebalance {
    /// The absent members without which this node does not go on, because they may have the only copies.
    pub fn awaited(&self) -> Vec<Location> {
        let Authority::Consensus {
            is_member: true,
            absent,
        } = &self.authority
        else {
            return Vec::new();
        };
        let (Some(read), Some(replicas)) = (&self.read, self.replicas) else {
            let is_stuck = self.none_is_admitted() && !self.may_start_list();
            return absent.iter().filter(|_| is_stuck).cloned().collect();
        };
        let gone = || read.members().filter(|node| self.is_gone(node));
        let awaited = gone()
            .map(|node| &node.location)
            .filter(|at| absent.contains(at));
        let has_no_owner = |point| {
            read.owners(Key { bytes: b"", point }, replicas)
                .all(|node| self.is_gone(node))
        };
        // In the first placement of a list, any member may have any key.
        let is_first = read.contains(&self.me) && !self.holds_read;
        let may_lack = gone().count() >= replicas.min(read.members().len())
            && iter::once(0)
                .chain(read.arc_starts(0..=u32::MAX))
                .any(has_no_owner);
        awaited.filter(|_| is_first || may_lack).cloned().collect()
    }

    /// May the members start a new list with what they hold? Where splits stop a store, not if others may
    /// have what was acknowledged and they do not.
    pub(super) fn may_start_list(&self) -> bool {
        let is_restore = self.newest_saved().is_some();
        match &self.authority {
            Authority::Gossip { has_out_of_reach } => {
                !(self.stops_on_split() && *has_out_of_reach) || is_restore
            }
            Authority::Consensus { is_member, absent } => {
                let has_copies = is_restore && Some(absent.len()) < self.replicas;
                *is_member && (absent.is_empty() || has_copies)
            }
        }
    }
}
