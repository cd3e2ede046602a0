//! `HiddenKeys`: decides whether a lookup's result can be trusted while members are out of reach.
//!
//! It cannot be trusted for a key in a [`Gap`](crate::store::rebalance::Gap), or for any missing key while the other
//! side of a network partition is large enough to hold all its replicas. A read of such a key is refused. So is a
//! write whose effect depends on the key's value, because its result would replace the real value when the members
//! return.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::location::Location;
use crate::plural::counted;
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::view::View;
use crate::store::placement::Key;
use crate::store::rebalance::Routing;
use crate::store::versions::Entry;
use crate::sys::{Instant, Mutex};

/// How long it can take to prove that a down member's process has exited. The proof needs another member on
/// the same host, which can check the process.
const PROOF_TIME: Duration = Duration::from_millis(500);

/// What this node knows about the members that may hide keys. Shared between threads.
pub(crate) struct HiddenKeys {
    view: Arc<View>,
    /// The size of `counted_members`, stored separately so that requests can read it without a lock. It is 0
    /// until this node has learned which nodes hold the keys.
    members_before_partition: AtomicUsize,
    /// The members that the cluster had before any member went out of reach. The lock is held only to compare
    /// and replace the set.
    counted_members: Mutex<BTreeSet<Location>>,
}

impl HiddenKeys {
    pub fn new(view: &Arc<View>) -> HiddenKeys {
        HiddenKeys {
            view: view.clone(),
            members_before_partition: AtomicUsize::default(),
            counted_members: Mutex::default(),
        }
    }

    /// Checks that `entry`, which a lookup has returned for `key`, may be taken for the key's state. The caller
    /// must also check that [`Routing::returns`] has not changed since before the lookup.
    pub fn check_entry(&self, key: Key<'_>, entry: Option<&Entry>) -> Result<(), StoreError> {
        let routing = self.view.routing();
        // A tombstone proves that a key was deleted, whereas the lack of an entry proves nothing.
        if entry.is_none() {
            self.check_other_side(&routing)?;
        }
        if routing.is_in_gap(key, entry) {
            return Err(gap_refusal(&routing));
        }
        Ok(())
    }

    /// Checks that this node may report every key that it does not find as missing.
    pub fn check_all_keys(&self) -> Result<(), StoreError> {
        let routing = self.view.routing();
        self.check_other_side(&routing)?;
        if routing.gap_members().next().is_some() {
            return Err(gap_refusal(&routing));
        }
        Ok(())
    }

    /// Fails if so many members are out of reach that all replicas of a key could be among them.
    fn check_other_side(&self, routing: &Routing) -> Result<(), StoreError> {
        let out_of_reach = self.view.node.out_of_reach_count();
        let members = self.members_before_partition.load(Relaxed).max(1);
        // Under consensus, no node answers a read if all replicas of its key are unreachable. So if a read
        // has found no entry, the key really is missing.
        if routing.is_agreed() {
            return Ok(());
        }
        let Some(replicas) = routing.replicas() else {
            return Ok(());
        };
        // In a cluster with fewer members than the replication factor, a key has only `members` replicas.
        // Without `min`, a node that joined a cluster of one and then lost contact with that member would
        // report the member's keys as missing.
        if out_of_reach >= replicas.min(members) {
            return Err(RefusalKind::Unavailable.because(format!(
                "keys may be on the other side of a network partition, because this node cannot reach {} \
                 (run storestatus for details)",
                counted(out_of_reach, "member")
            )));
        }
        Ok(())
    }

    /// Returns true if [`check_entry`](HiddenKeys::check_entry) may soon succeed, so that a call should wait
    /// instead of being refused.
    pub fn may_know_soon(&self, key: Key<'_>, entry: Option<&Entry>) -> bool {
        // A member that has crashed counts as out of reach until its exit is proven. Waiting for that proof
        // avoids refusing reads when there is no network partition.
        let out_of_reach = self.view.node.out_of_reach();
        if out_of_reach.iter().any(|(_, time)| *time < PROOF_TIME) {
            return true;
        }
        // A member that is not away any more has either returned or been given up, and the rebalance will follow.
        let away = self.members_away();
        let is_decided = self
            .view
            .routing()
            .gap_members()
            .any(|member| !away.contains(member));
        is_decided || self.check_entry(key, entry).is_ok()
    }

    /// Works like [`check_entry`](HiddenKeys::check_entry), but waits while that may soon succeed. The wait ends
    /// at `deadline` at the latest.
    pub fn wait_for_entry(
        &self,
        key: Key<'_>,
        entry: Option<&Entry>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        while self.check_entry(key, entry).is_err() && self.may_know_soon(key, entry) {
            if !self.view.pause_until(deadline) {
                break;
            }
        }
        self.check_entry(key, entry)
    }

    /// Returns the members that may bring keys back, and have not returned yet.
    pub fn members_away(&self) -> BTreeSet<Location> {
        let (expected, ring) = (self.view.expected_members(), self.view.node.ring());
        let routing = self.view.routing();
        let is_away = |member: &&Location| expected.contains(member) && !ring.contains(member);
        routing.gap_members().filter(is_away).cloned().collect()
    }

    /// Updates the set of members that the cluster had before any member went out of reach.
    ///
    /// The first call takes the members from the placement that routes reads, and adds the unreachable
    /// members.
    pub fn remember_members(&self, routing: &Routing) {
        let Some(read) = routing.read_placement() else {
            return;
        };
        let members: BTreeSet<_> = read.members().map(|node| node.location.clone()).collect();
        let out_of_reach = self.view.out_of_reach();
        let mut counted = self.counted_members.lock();
        if counted.is_empty() {
            // Add the unreachable members too. If this node joined during a partition, its placement omits
            // them.
            counted.extend(members.into_iter().chain(out_of_reach));
        } else if routing.is_settled() && (out_of_reach.is_empty() || counted.is_subset(&members)) {
            // While members are out of reach, only a superset may replace the set. Otherwise this side would
            // take itself for the whole cluster.
            *counted = members;
        }
        self.members_before_partition.store(counted.len(), Relaxed);
    }

    /// Returns true if more than half of the members are out of reach.
    pub fn is_smaller_side(&self) -> bool {
        2 * self.view.node.out_of_reach_count() > self.members_before_partition.load(Relaxed)
    }
}

fn gap_refusal(routing: &Routing) -> StoreError {
    let members: BTreeSet<&Location> = routing.gap_members().collect();
    RefusalKind::Unavailable.because(format!(
        "keys may exist only on {} that this node cannot reach (run storestatus for details)",
        counted(members.len(), "member")
    ))
}
