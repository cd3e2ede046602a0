//! `FullReplicas`: the other nodes that have no room. A primary uses this list to refuse a value before it sends
//! the value to any replica.
//!
//! The primary has to check this, because a replica's own rejection does not always keep data away from it. The
//! rejection causes a rollback, which contains the previous value and which takes room on the replica's disk. When
//! a rollback is not safe, the replica must even store the value that it rejected.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::key_writes::KeyWrites;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{ReplicateResult, TStoreSyncClient};
use crate::protocol::placement::{Key, ProcessId};
use crate::store::cluster::peers::Peers;
use crate::store::rebalance::Routing;

/// What a replica lacks, with the reason that it reported.
#[derive(Clone, PartialEq)]
enum Shortage {
    /// Every value needs room on the disk.
    Disk(String),
    /// Only a value that is new or longer than before needs memory. A delivery can still use the replica's reserve.
    Memory { reason: String, has_reserve: bool },
    /// The replica is above its memory limit, but is making room.
    Brief,
}

/// Requests read the map without taking a lock.
#[derive(Default)]
pub(crate) struct FullReplicas(ArcSwap<BTreeMap<ProcessId, Shortage>>);

impl FullReplicas {
    /// Records that a replica has rejected `writes` with `error`. A lack of memory matters only if the writes
    /// could not be rolled back. Otherwise the replica can judge each write by itself.
    pub fn on_rejected(
        &self,
        replica: &ProcessId,
        writes: &KeyWrites,
        error: &StoreError,
        is_rolling_back: bool,
    ) {
        let reason = error.reason().to_owned();
        if error.is_disk_full() {
            self.set(replica, Some(Shortage::Disk(reason)));
        } else if error.kind() == RefusalKind::OutOfSpace && !is_rolling_back {
            let has_reserve = !writes.is_delivery();
            self.set(
                replica,
                Some(Shortage::Memory {
                    reason,
                    has_reserve,
                }),
            );
        }
    }

    /// Records whether a replica is making room. Returns true if it has just begun to.
    pub fn on_reply(&self, replica: &ProcessId, reply: &ReplicateResult) -> bool {
        let is_making_room = reply.is_making_room == Some(true);
        match self.0.load().get(replica) {
            None if is_making_room => self.set(replica, Some(Shortage::Brief)),
            Some(Shortage::Brief) if !is_making_room => self.set(replica, None),
            _ => return false,
        }
        is_making_room
    }

    /// Returns true if any other node is making room.
    pub fn is_any_making_room(&self) -> bool {
        self.0
            .load()
            .values()
            .any(|shortage| *shortage == Shortage::Brief)
    }

    /// Returns what the other nodes lack at present.
    pub fn shortages(&self) -> Shortages {
        Shortages(self.0.load_full())
    }

    /// Asks each listed node whether it is still full, and removes the nodes that have room again or do not
    /// reply. Blocks during these calls.
    pub fn refresh(&self, peers: &Peers) {
        for node in self.0.load_full().keys() {
            let stats = peers.ask(&node.location, |client| client.stats(false));
            let shortage = stats.ok().and_then(|stats| {
                let disk = stats.full_disk.map(Shortage::Disk);
                let brief = (stats.is_making_room == Some(true)).then_some(Shortage::Brief);
                let has_reserve = stats.has_reserve == Some(true);
                let memory = stats.full_memory.map(|reason| Shortage::Memory {
                    reason,
                    has_reserve,
                });
                disk.or(memory).or(brief)
            });
            self.set(node, shortage);
        }
    }

    /// Stores what `node` lacks, or removes the node if `shortage` is None.
    fn set(&self, node: &ProcessId, shortage: Option<Shortage>) {
        self.0.rcu(|full| {
            let mut full = BTreeMap::clone(full);
            // Comparing locations also removes the entries of earlier processes at the same address.
            full.retain(|listed, _| listed.location != node.location);
            if let Some(shortage) = &shortage {
                full.insert(node.clone(), shortage.clone());
            }
            full
        });
    }
}

/// The state of [`FullReplicas`] at one moment.
pub(crate) struct Shortages(Arc<BTreeMap<ProcessId, Shortage>>);

impl Shortages {
    /// Returns true if another replica of `key` is making room.
    pub fn is_making_room_for(&self, key: Key<'_>, routing: &Routing) -> bool {
        self.0
            .iter()
            .any(|(node, shortage)| *shortage == Shortage::Brief && routing.is_owner(node, key))
    }

    /// Fails with `OutOfSpace` if another replica is known to have no room for the values of `writes`.
    pub fn check(
        &self,
        writes: &KeyWrites,
        needs_memory: bool,
        routing: &Routing,
    ) -> Result<(), StoreError> {
        for (node, shortage) in self.0.iter() {
            let reason = match shortage {
                Shortage::Disk(reason) => reason,
                Shortage::Memory { has_reserve, .. } if *has_reserve && writes.is_delivery() => {
                    continue;
                }
                Shortage::Memory { reason, .. } if needs_memory => reason,
                Shortage::Memory { .. } | Shortage::Brief => continue,
            };
            if routing.is_owner(node, writes.key()) {
                return Err(RefusalKind::OutOfSpace.because(format!("{}: {reason}", node.location)));
            }
        }
        Ok(())
    }
}
