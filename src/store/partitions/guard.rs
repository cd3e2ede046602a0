//! `PartitionGuard`: refuses the client calls that are unsafe while other members are absent.
//!
//! - The guard refuses every call while this node is out of service, or has outdated keys that no peer can update.
//! - With `--on-split stop`, it refuses every call if this node cannot reach a majority.
//! - It also refuses every call while the cluster is restarting from disk and waiting for members to start.
//! - It refuses to report a key as missing if all replicas of the key could be among the
//!   [absent](super::absences) members. The key may then exist on the other side of a network partition. It does not
//!   trust a [leftover](super::leftovers) copy of such a key either. A primary asks too, before it executes a write
//!   whose effect depends on the key's value.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use log::warn;

use super::absences::{Absences, Whereabouts};
use super::confirmations::Confirmations;
use super::leftovers::Leftovers;
use crate::location::Location;
use crate::membership::Status;
use crate::plural::counted;
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::consensus::waits_for;
use crate::store::placement::{Key, NodeId, Placement};
use crate::store::rebalance::Routing;
use crate::store::storage::Storage;
use crate::store::versions::Entry;
use crate::sys::{Instant, Mutex};

/// How long it can take to prove that a down member's process has exited. The proof needs another member on
/// the same host, which can check the process.
const PROOF_TIME: Duration = Duration::from_millis(500);

/// The reason that a node without a quorum gives when it refuses a call.
const NO_QUORUM: &str = "this node cannot reach a majority of the members and has stopped serving \
                         (--on-split stop); try a node on the other side of the network partition";

/// How long a restarted node waits for its former members to answer before it reports them as missing. Until
/// they answer, the node cannot tell whether the cluster is running or has shut down.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// Decides whether this node may answer a client's call. Shared between threads.
pub(crate) struct PartitionGuard {
    view: Arc<View>,
    storage: Arc<Storage>,
    throttle: Arc<Throttle>,
    confirmations: Arc<Confirmations>,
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
    /// Set from when some keys may have lost all their replicas, for as long as those replicas may return.
    leftovers: ArcSwapOption<Leftovers>,
    /// The deadline after which silent members are reported as missing. It is set on first use.
    search_deadline: OnceLock<Instant>,
}

impl PartitionGuard {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        throttle: &Arc<Throttle>,
        confirmations: &Arc<Confirmations>,
    ) -> Arc<PartitionGuard> {
        Arc::new(PartitionGuard {
            view: view.clone(),
            storage: storage.clone(),
            throttle: throttle.clone(),
            confirmations: confirmations.clone(),
            members_before_partition: AtomicUsize::default(),
            counted_members: Mutex::default(),
            absences: Mutex::default(),
            absent_count: AtomicUsize::default(),
            leftovers: ArcSwapOption::empty(),
            search_deadline: OnceLock::default(),
        })
    }

    /// Checks that this node may accept a client's call. Also counts the call, so that the throttle knows how
    /// busy the node is. Blocks only in the first seconds after a restart, while the node looks for its
    /// members.
    ///
    /// # Errors
    /// Fails if this node is out of service or lacks a quorum, or if too many members are missing to restore
    /// the cluster from disk.
    pub fn admit_call(&self) -> Result<(), StoreError> {
        self.throttle.record_call();
        self.check_serving()
    }

    /// Works like [`admit_call`](PartitionGuard::admit_call), but does not count the call. It is for the calls
    /// that idle clients repeat, which must not slow down a rebalance.
    pub fn check_serving(&self) -> Result<(), StoreError> {
        if self.view.node.is_out_of_service() {
            let fault = self.view.node.fault().unwrap_or_default();
            let reason = format!("this node is out of service, because {fault}; try another node");
            return Err(RefusalKind::Unavailable.because(reason));
        }
        if let Some(reason) = self.outdated_reason() {
            return Err(RefusalKind::Unavailable.because(reason));
        }
        // The two quorum checks only spare the client a wait that would end in a refusal. Safety does not
        // depend on them, because each read and write checks `View::is_current` itself.
        let uses_consensus = self.view.routing().is_agreed();
        if uses_consensus {
            let awaited = self.view.agreement.awaited();
            if !awaited.is_empty() {
                let reason = format!("{NO_QUORUM}; {}", waits_for(&awaited));
                return Err(RefusalKind::Unavailable.because(reason));
            }
        }
        self.check_restore()?;
        if !uses_consensus && self.confirmations.are_lost() {
            return Err(RefusalKind::Unavailable.because(NO_QUORUM));
        }
        Ok(())
    }

    /// Explains why this node does not serve, if it has missed writes that no running member has.
    pub fn outdated_reason(&self) -> Option<String> {
        let routing = self.view.routing();
        if routing.lost_sources().is_empty() {
            return None;
        }
        let members: Vec<&str> = routing.lost_sources().iter().map(Location::name).collect();
        Some(format!(
            "{} has missed writes while it was out of service, and no running member has them. To recover \
             them, start {} from their data directories. To serve the outdated keys instead, declare these \
             members gone (storestatus --declare-gone). To lose all keys, restart the node without its data",
            routing.me().location,
            members.join(", ")
        ))
    }

    /// Checks that `entry`, which a lookup has returned for `key`, may be taken for the key's state. A tombstone
    /// shows that a key was deleted, but no entry shows nothing.
    ///
    /// # Errors
    /// Fails if there is no entry or only a leftover copy, and absent members may hold the key.
    pub fn check_entry(&self, key: Key<'_>, entry: Option<&Entry>) -> Result<(), StoreError> {
        let Some(entry) = entry else {
            return self.check_missing();
        };
        match &*self.leftovers.load() {
            Some(leftovers) if leftovers.include(key, entry.version) => self.check_missing(),
            _ => Ok(()),
        }
    }

    /// Checks that this node may report a key as missing.
    ///
    /// # Errors
    /// Fails if so many members are absent that all replicas of a key could be among them.
    pub fn check_missing(&self) -> Result<(), StoreError> {
        // The node's own count rises first, because `absences` is updated in the background.
        let out_of_reach = self.view.node.out_of_reach_count();
        let out_of_reach = out_of_reach.max(self.absent_count.load(Relaxed));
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

    /// Returns true if [`check_missing`](PartitionGuard::check_missing) may soon succeed, so that a call should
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

    /// Works like [`check_missing`](PartitionGuard::check_missing), but waits while that may soon succeed. The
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

    /// Records which keys have lost all their replicas. Reads of those keys find nothing until the placement
    /// is replaced, so this happens before any leftover can be read.
    fn update_leftovers(&self, routing: &Routing, read: &Arc<Placement>) {
        if self.check_missing().is_ok() {
            return self.leftovers.store(None);
        }
        let gone = read.members().filter(|node| routing.is_gone(node));
        let gone: Vec<NodeId> = gone.cloned().collect();
        let replicas = routing.replicas().unwrap_or(0);
        let known = self.leftovers.load_full();
        // The first loss is the one to remember, because the nodes that remain after it only gain keys.
        let is_news = known
            .as_ref()
            .is_none_or(|known| known.placement.id() == read.id() && known.gone.len() < gone.len());
        if !is_news || gone.len() < replicas.min(read.members().len()) {
            return;
        }
        let mut absent_for = Duration::ZERO;
        for (member, time) in self.view.node.out_of_reach() {
            if gone.iter().any(|node| node.location == member) {
                absent_for = absent_for.max(time);
            }
        }
        self.leftovers.store(Some(Arc::new(Leftovers {
            placement: read.clone(),
            replicas,
            gone,
            noticed_at: self.view.node.time() - absent_for.as_millis() as i64,
        })));
    }

    fn change_absences<T>(&self, change: impl FnOnce(&mut Absences) -> T) -> T {
        let mut absences = self.absences.lock();
        let result = change(&mut absences);
        self.absent_count.store(absences.members().len(), Relaxed);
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
        } else if routing.is_settled() && (out_of_reach.is_empty() || counted.is_subset(&members)) {
            // While members are out of reach, the set must not shrink, or this side would take itself for the
            // whole cluster. It must still grow when nodes join, because they add replicas.
            *counted = members;
        }
        self.members_before_partition.store(counted.len(), Relaxed);
        self.update_leftovers(routing, read);
    }

    /// Returns true if more than half of the members are out of reach.
    pub fn is_smaller_side(&self) -> bool {
        2 * self.view.node.out_of_reach_count() > self.members_before_partition.load(Relaxed)
    }

    /// Logs the members that must start before the cluster can be restored from disk. `reported` is the list
    /// that was logged last. The members are logged again only if the list has changed.
    pub fn log_missing_members(&self, reported: &mut Vec<NodeId>) {
        let routing = self.view.routing();
        if routing.missing() != reported.as_slice() && Instant::now() >= self.search_deadline() {
            *reported = routing.missing().to_vec();
            if !reported.is_empty() {
                warn!("{}", missing_members_message(reported));
            }
        }
    }

    /// Checks that the cluster is running or has enough members to be restored from disk. If members are
    /// missing, waits for them until the search deadline (a few seconds after the restart).
    ///
    /// # Errors
    /// Fails if too many members are still missing at that deadline.
    fn check_restore(&self) -> Result<(), StoreError> {
        loop {
            let missing = self.view.routing().missing().to_vec();
            if missing.is_empty() {
                return Ok(());
            }
            // Just after a restart, the members may be running and may simply not have answered yet.
            if !self.view.pause_until(self.search_deadline()) {
                return Err(RefusalKind::Unavailable.because(missing_members_message(&missing)));
            }
        }
    }

    /// Returns the deadline after which members that have not answered are reported as missing. The first
    /// call sets the deadline to `SEARCH_TIME` from now.
    fn search_deadline(&self) -> Instant {
        *self
            .search_deadline
            .get_or_init(|| Instant::now() + SEARCH_TIME)
    }
}

/// Returns the message that explains why the cluster serves no clients while these members are missing.
fn missing_members_message(missing: &[NodeId]) -> String {
    let nodes = missing.iter().map(|node| node.location.to_string());
    format!(
        "the cluster is restarting from its data directories and is waiting for more members; start {} \
         (if they cannot be started, see --force-bootstrap)",
        nodes.collect::<Vec<_>>().join(", ")
    )
}
