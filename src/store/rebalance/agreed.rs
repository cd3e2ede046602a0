//! Additional rules for clusters whose members are chosen by [`consensus`](crate::store::consensus).
//!
//! The five phases are the same as with gossip, but two things differ. First, a node never decides on its
//! own that a process is gone. A process is gone only after the members have agreed to remove it.
//!
//! Second, the cluster does not give up keys whose replicas have all been removed. A removed member that may
//! still return is called *absent*. While absent members may hold the only replicas of a key, no node enters
//! the `Synced` phase, so reads keep using the old placement. Requests for such a key are refused, because it
//! has no replica left in that placement. All other keys are served and copied as usual.

use std::iter;

use super::state::{Authority, Rebalance};
use crate::base::location::Location;
use crate::protocol::placement::Key;

impl Rebalance {
    /// Returns the absent members (removed, but able to return) that this node is waiting for, because they
    /// may hold the only replicas of some keys.
    pub fn awaited(&self) -> Vec<Location> {
        let Authority::Consensus {
            is_member: true,
            absent,
        } = &self.authority
        else {
            return Vec::new();
        };
        let (Some(read), Some(replicas)) = (&self.read_placement, self.replicas) else {
            // This node has no placement list. If it can neither adopt a list nor start one, it is
            // waiting for all absent members.
            if self.none_is_admitted() && !self.may_start_list() {
                return absent.iter().cloned().collect();
            }
            return Vec::new();
        };
        let gone = || read.members().filter(|node| self.is_gone(node));
        let has_no_replica = |point| {
            read.owners(Key { bytes: b"", point }, replicas)
                .all(|node| self.is_gone(node))
        };
        // In the first placement of a new list, keys are not yet where the placement assigns them. Any
        // absent member may therefore hold the only replica of a key.
        let is_first_placement = read.contains(&self.me) && !self.holds_read_placement;
        // Look for a key whose replicas are all gone. The nodes' points cut the ring into segments (arcs),
        // and all keys in one arc have the same replicas, so one point per arc is checked. The scan is
        // skipped if too few members are gone to make up all replicas of a key.
        let may_lack_keys = gone().count() >= replicas.min(read.members().len())
            && iter::once(0)
                .chain(read.arc_starts(0..=u32::MAX))
                .any(has_no_replica);
        if !is_first_placement && !may_lack_keys {
            return Vec::new();
        }
        gone()
            .map(|node| &node.location)
            .filter(|location| absent.contains(location))
            .cloned()
            .collect()
    }

    /// Returns true if the members that are present may start a new placement list from the keys that they
    /// hold. With `--on-split stop`, they must not do so while an unreachable member may hold acknowledged
    /// writes that they lack.
    pub(super) fn may_start_list(&self) -> bool {
        let is_restore = self.newest_saved().is_some();
        match &self.authority {
            Authority::Gossip { .. } => {
                // A restart from disk may always proceed here, because `missing` checks separately that
                // enough members are present.
                !self.lacks_founder() || is_restore
            }
            Authority::Consensus { is_member, absent } => {
                // The members that are present may all be new nodes without data. They are sure to have every
                // key only if they restart from disk and the number of absent members is below the
                // replication factor.
                let has_every_key = is_restore && Some(absent.len()) < self.replicas_on_disk();
                *is_member && (absent.is_empty() || has_every_key)
            }
        }
    }
}
