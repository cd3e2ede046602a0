//! `HiddenKeys`: decides whether a lookup's result can be trusted while members are absent.
//!
//! If all replicas of a key could be among the [absent](super::absences) members, the key may exist although a
//! lookup finds no entry, or may have changed although the lookup finds a [leftover](super::leftovers) copy. A read
//! of such a key is refused. So is a write whose effect depends on the key's value, because its result would replace
//! the real value when the members return.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use arc_swap::ArcSwapOption;

use super::absences::{Absences, Whereabouts};
use super::leftovers::Leftovers;
use crate::location::Location;
use crate::membership::Status;
use crate::plural::counted;
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::view::View;
use crate::store::placement::{Key, Placement};
use crate::store::rebalance::Routing;
use crate::store::storage::Storage;
use crate::store::versions::Entry;
use crate::sys::{Instant, Mutex};

/// How long it can take to prove that a down member's process has exited. The proof needs another member on
/// the same host, which can check the process.
const PROOF_TIME: Duration = Duration::from_millis(500);

/// What this node knows about the members that may hide keys. Shared between threads.
pub(crate) struct HiddenKeys {
    view: Arc<View>,
    storage: Arc<Storage>,
    /// The size of `counted_members`, stored separately so that requests can read it without a lock. It is 0
    /// until this node has learned which nodes hold the keys.
    members_before_partition: AtomicUsize,
    /// The members that the cluster had before any member went out of reach. The lock also orders the updates
    /// of `leftovers`, which read the membership.
    counted_members: Mutex<BTreeSet<Location>>,
    /// The lock is held while the membership is read, so that an older update cannot replace a newer one.
    absences: Mutex<Absences>,
    /// The number of `absences`, stored separately so that requests can read it without a lock.
    absent_count: AtomicUsize,
    /// How often the number of `absences` has fallen.
    returns: AtomicU64,
    /// None until this node has learned which nodes hold the keys.
    leftovers: ArcSwapOption<Leftovers>,
}

impl HiddenKeys {
    pub fn new(view: &Arc<View>, storage: &Arc<Storage>) -> HiddenKeys {
        HiddenKeys {
            view: view.clone(),
            storage: storage.clone(),
            members_before_partition: AtomicUsize::default(),
            counted_members: Mutex::default(),
            absences: Mutex::default(),
            absent_count: AtomicUsize::default(),
            returns: AtomicU64::default(),
            leftovers: ArcSwapOption::empty(),
        }
    }

    /// Returns a number that changes when a member stops being absent. If it changes between the start of a lookup and
    /// the end of [`check_entry`](HiddenKeys::check_entry), the entry may be from before that member's return, and
    /// must be looked up again.
    pub fn returns(&self) -> u64 {
        self.returns.load(SeqCst)
    }

    /// Checks that `entry`, which a lookup has returned for `key`, may be taken for the key's state. A tombstone
    /// proves that a key was deleted, whereas the lack of an entry proves nothing.
    ///
    /// # Errors
    /// Fails if there is no entry or only a leftover copy, and absent members may hold the key.
    pub fn check_entry(&self, key: Key<'_>, entry: Option<&Entry>) -> Result<(), StoreError> {
        let Some(entry) = entry else {
            return self.check_missing();
        };
        // This is the usual case, and it must be quick.
        if self.absent_count() == 0 {
            return Ok(());
        }
        let is_absent = |member: &Location| self.is_absent(member);
        let routing = self.view.routing();
        match &*self.leftovers.load() {
            Some(leftovers) if leftovers.include(key, entry.version, &routing, is_absent) => {
                self.check_missing()
            }
            _ => Ok(()),
        }
    }

    fn is_absent(&self, member: &Location) -> bool {
        self.view.out_of_reach().contains(member) || self.absences.lock().contains(member)
    }

    fn absent_count(&self) -> usize {
        // The node's own count rises first, because `absences` is updated in the background.
        let out_of_reach = self.view.node.out_of_reach_count();
        out_of_reach.max(self.absent_count.load(SeqCst))
    }

    /// Checks that this node may report a key as missing.
    ///
    /// # Errors
    /// Fails if so many members are absent that all replicas of a key could be among them.
    pub fn check_missing(&self) -> Result<(), StoreError> {
        let out_of_reach = self.absent_count();
        let members = self.members_before_partition.load(Relaxed).max(1);
        let routing = self.view.routing();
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

    /// Returns true if [`check_missing`](HiddenKeys::check_missing) may soon succeed, so that a call should
    /// wait instead of being refused.
    pub fn may_know_soon(&self) -> bool {
        let (out_of_reach, ring) = (self.view.node.out_of_reach(), self.view.node.ring());
        // A member that has crashed counts as out of reach until its exit is proven. Waiting for that proof
        // avoids refusing reads when there is no network partition.
        if out_of_reach.iter().any(|(_, time)| *time < PROOF_TIME) {
            return true;
        }
        let has_returning = self.change_absences(|absences| {
            self.update_absences(absences);
            absences.members().any(|member| ring.contains(member))
        });
        has_returning || self.check_missing().is_ok()
    }

    /// Works like [`check_missing`](HiddenKeys::check_missing), but waits while that may soon succeed. The
    /// wait ends at `deadline` at the latest.
    pub fn wait_for_missing(&self, deadline: Instant) -> Result<(), StoreError> {
        while self.check_missing().is_err() && self.may_know_soon() {
            if !self.view.pause_until(deadline) {
                break;
            }
        }
        self.check_missing()
    }

    /// Returns the absent members that have not returned.
    pub fn awaited_members(&self) -> Vec<Location> {
        let (absences, ring) = (self.absences.lock(), self.view.node.ring());
        let awaited = absences.members().filter(|member| !ring.contains(member));
        awaited.cloned().collect()
    }

    /// Counts the members that this node knew before it restarted as absent, until it has learned otherwise.
    pub fn expect_members(&self, members: impl IntoIterator<Item = Location>) {
        self.change_absences(|absences| absences.add(members));
    }

    /// Stops waiting for the keys of a member. Returns true if the member was absent.
    pub fn declare_gone(&self, member: &Location) -> bool {
        self.change_absences(|absences| absences.remove(member))
    }

    fn update_absences(&self, absences: &mut Absences) {
        let node = &self.view.node;
        let mut gossip = Whereabouts {
            out_of_reach: self.view.out_of_reach().into_iter().collect(),
            down: BTreeSet::new(),
            on_ring: BTreeSet::new(),
        };
        for member in node.members() {
            match member.status {
                Status::Alive | Status::Suspect => gossip.on_ring.insert(member.location),
                Status::Down => gossip.down.insert(member.location),
                Status::Left => continue,
            };
        }
        let has_disks = self.storage.disk().is_durable();
        absences.update(&self.view.routing(), &gossip, has_disks);
    }

    /// Follows the read placement until too many members are absent, and then keeps the last one.
    fn update_leftovers(&self, read: &Arc<Placement>) {
        let (mut placement, mut noticed_at) = (read.clone(), None);
        if self.check_missing().is_err()
            && let Some(known) = self.leftovers.load_full()
        {
            let mut absent = self.view.node.out_of_reach();
            absent.retain(|(member, _)| known.placement.member_at(member).is_some());
            let longest = absent.iter().map(|(_, time)| time.as_millis() as i64).max();
            let first_noticed = self.view.node.time() - longest.unwrap_or(0);
            placement = known.placement.clone();
            noticed_at = known.noticed_at.or(Some(first_noticed));
        }
        let leftovers = Leftovers {
            placement,
            noticed_at,
        };
        self.leftovers.store(Some(Arc::new(leftovers)));
    }

    fn change_absences<T>(&self, change: impl FnOnce(&mut Absences) -> T) -> T {
        let mut absences = self.absences.lock();
        let result = change(&mut absences);
        let count = absences.members().len();
        if count < self.absent_count.load(SeqCst) {
            self.returns.fetch_add(1, SeqCst);
        }
        self.absent_count.store(count, SeqCst);
        result
    }

    /// Updates the absent members, and the set of members that the cluster had before any member went out of
    /// reach.
    ///
    /// The first call takes the members from the placement that routes reads, and adds the unreachable
    /// members.
    pub fn remember_members(&self, routing: &Routing) {
        self.change_absences(|absences| self.update_absences(absences));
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
        } else if routing.is_settled() && (self.absent_count() == 0 || counted.is_subset(&members))
        {
            // While members are absent, the set must not shrink, or this side would take itself for the
            // whole cluster. It must still grow when nodes join, because they add replicas.
            *counted = members;
        }
        self.members_before_partition.store(counted.len(), Relaxed);
        self.update_leftovers(read);
    }

    /// Returns true if more than half of the members are out of reach.
    pub fn is_smaller_side(&self) -> bool {
        2 * self.view.node.out_of_reach_count() > self.members_before_partition.load(Relaxed)
    }
}
