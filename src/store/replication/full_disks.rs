//! `FullDisks`: the other nodes whose disks are full, so that a primary refuses values before it sends them.
//!
//! An owner's own rejection does not protect its disk. It must still keep the undo of the write, which
//! has the old value. During a rebalance there is no undo, so it must keep the new value.

use std::collections::BTreeMap;

use arc_swap::ArcSwap;

use crate::diststore::TStoreSyncClient;
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::peers::Peers;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::Routing;

/// Members with full disks, and what each has said. Requests read them without a lock.
#[derive(Default)]
pub(crate) struct FullDisks(ArcSwap<BTreeMap<NodeId, String>>);

impl FullDisks {
    /// Records that a replica has rejected a write because its disk is full.
    pub fn add(&self, owner: &NodeId, error: &StoreError) {
        if !self.0.load().contains_key(owner) {
            self.set(owner, Some(error.reason()));
        }
    }

    /// Do all other owners of the key have room for a value, as far as is known?
    pub fn check(&self, key: Key<'_>, routing: &Routing) -> Result<(), StoreError> {
        let full = self.0.load();
        let owner = full.iter().find(|(node, _)| routing.is_owner(node, key));
        owner.map_or(Ok(()), |(node, why)| {
            Err(RefusalKind::OutOfSpace.because(format!("{}: {why}", node.location)))
        })
    }

    /// Asks each whether its disk is still full, and forgets it otherwise. Blocks for these calls.
    pub fn refresh(&self, peers: &Peers) {
        for owner in self.0.load_full().keys() {
            let stats = peers.ask(&owner.location, |client| client.stats(false));
            self.set(
                owner,
                stats.ok().and_then(|stats| stats.full_disk).as_deref(),
            );
        }
    }

    fn set(&self, owner: &NodeId, why: Option<&str>) {
        self.0.rcu(|full| {
            let mut full = BTreeMap::clone(full);
            full.retain(|node, _| node.location != owner.location);
            full.extend(why.map(|why| (owner.clone(), why.to_owned())));
            full
        });
    }
}
