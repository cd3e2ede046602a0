//! `FullReplicas`: the other nodes whose disks are full. A primary uses this list to refuse a value before it
//! sends the value to any replica.
//!
//! The primary has to check this, because a replica's own rejection does not keep data off its disk. The
//! rejection causes a rollback, which contains the previous value and which the replica must store. During a
//! rebalance a rollback is not possible, so the replica must even store the value that it rejected.

use std::collections::BTreeMap;

use arc_swap::ArcSwap;

use crate::diststore::TStoreSyncClient;
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::peers::Peers;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::Routing;

/// The members whose disks are full, each with the reason that it reported. Requests read the map without
/// taking a lock.
#[derive(Default)]
pub(crate) struct FullReplicas(ArcSwap<BTreeMap<NodeId, String>>);

impl FullReplicas {
    /// Records that a replica has rejected a write because its disk is full.
    pub fn add(&self, replica: &NodeId, error: &StoreError) {
        if !self.0.load().contains_key(replica) {
            self.set(replica, Some(error.reason()));
        }
    }

    /// Fails with `OutOfSpace` if another replica of `key` is known to have a full disk.
    pub fn check(&self, key: Key<'_>, routing: &Routing) -> Result<(), StoreError> {
        let full = self.0.load();
        for (node, reason) in full.iter() {
            if routing.is_owner(node, key) {
                return Err(RefusalKind::OutOfSpace.because(format!("{}: {reason}", node.location)));
            }
        }
        Ok(())
    }

    /// Asks each listed node whether its disk is still full, and removes the nodes that have room again or do
    /// not reply. Blocks during these calls.
    pub fn refresh(&self, peers: &Peers) {
        for node in self.0.load_full().keys() {
            let stats = peers.ask(&node.location, |client| client.stats(false));
            let reason = stats.ok().and_then(|stats| stats.full_disk);
            self.set(node, reason.as_deref());
        }
    }

    /// Stores the reason why the disk of `node` is full, or removes the node if `reason` is None.
    fn set(&self, node: &NodeId, reason: Option<&str>) {
        self.0.rcu(|full| {
            let mut full = BTreeMap::clone(full);
            // Comparing locations also removes the entries of earlier processes at the same address.
            full.retain(|listed, _| listed.location != node.location);
            if let Some(reason) = reason {
                full.insert(node.clone(), reason.to_owned());
            }
            full
        });
    }
}
