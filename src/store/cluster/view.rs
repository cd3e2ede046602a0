//! `View`: which nodes currently hold which keys, and whether this node may serve requests on that basis.
//!
//! Requests load an immutable [`Routing`] snapshot without taking a lock. The snapshots come from the
//! rebalance state machine, which the *rebalance lock* guards. The store's background threads take that lock,
//! but requests take it only while members are changing or failing. It is held only to make decisions, and
//! never during a call, a table scan or logging.
//!
//! Every change to the rebalance publishes a new snapshot and wakes the threads that are waiting for one.
//! Stopping the store wakes them too.

use std::borrow::Borrow;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

use arc_swap::Guard;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::StoreError;
use crate::base::retry::jittered;
use crate::base::shutdown::Shutdown;
use crate::node::Node;
use crate::protocol::features::Feature;
use crate::protocol::limits::max_stored;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::types::ATTEMPT_LIFETIME_MS;
use crate::store::consensus::Agreement;
use crate::store::rebalance::{ReadRoute, Reason, Rebalance, Routing, WriteTicket};
use crate::store::storage::Storage;
use crate::store::storage::memory::Relief;
use crate::store::table::BRIEF_LIFE;
use crate::sys::{ArcSwap, Condvar, Instant, Mutex, MutexGuard};

/// The pause between two attempts of a call. A change to the rebalance ends the pause early.
const RETRY: Duration = Duration::from_millis(10);

/// How often the background threads of a node that is out of service check whether it has returned.
const SERVICE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// This node's view of its cluster. Shared between threads.
pub(crate) struct View {
    pub node: Node,
    pub agreement: Arc<Agreement>,
    /// The instant from which [`clock_ms`](View::clock_ms) counts.
    pub started: Instant,
    /// The number of times that calls have been retried.
    pub retries: AtomicU64,
    /// The number of long transactions on this node that rely on no tombstone being dropped in the cluster.
    pub tombstone_holds: AtomicU64,
    /// The [`clock_ms`](View::clock_ms) until which the last writes of a former member may be retried.
    orphans_until: AtomicU64,
    pub(super) storage: Arc<Storage>,
    /// The data directory, if there is one. The lock is held while the lineage is saved.
    pub(super) lineage_directory: Mutex<Option<PathBuf>>,
    /// Guards the state machine. A read or a write takes this lock only while members change or fail.
    rebalance: Mutex<Rebalance>,
    /// The latest membership revision that has been applied to the rebalance.
    rebalanced_revision: AtomicU64,
    routing: ArcSwap<Routing>,
    changes: ChangeSignal,
    pub stopped: Shutdown,
    /// The error that forced the store to shut down, if any. The lock is held only briefly.
    failure: Mutex<Option<Error>>,
}

impl View {
    /// Creates the view of a node that has not joined yet. `replicas` is the number of replicas per key that
    /// the node requires its cluster to have, if it requires one.
    pub fn new(
        node: Node,
        storage: &Arc<Storage>,
        replicas: Option<usize>,
        stopped: Shutdown,
    ) -> Arc<View> {
        let revision = node.revision();
        let state = Rebalance::new(ProcessId::from(&node.snapshot().own), replicas);
        Arc::new(View {
            node,
            agreement: Arc::default(),
            started: Instant::now(),
            retries: AtomicU64::new(0),
            tombstone_holds: AtomicU64::new(0),
            orphans_until: AtomicU64::new(0),
            storage: storage.clone(),
            lineage_directory: Mutex::default(),
            routing: ArcSwap::from_pointee(state.routing()),
            rebalance: Mutex::new(state),
            rebalanced_revision: AtomicU64::new(revision),
            changes: ChangeSignal::default(),
            stopped,
            failure: Mutex::default(),
        })
    }

    /// Returns the latest routing snapshot. Never blocks.
    pub fn routing(&self) -> Guard<Arc<Routing>> {
        self.routing.load()
    }

    /// Returns true if this node may serve requests with the snapshot `routing`. Never blocks.
    ///
    /// Under consensus the node needs a lease. Otherwise it must be in contact with the cluster, and must not
    /// have been isolated or declared down since the snapshot was taken. A node that is out of service or whose
    /// disk has failed never serves.
    pub fn is_current(&self, routing: &Routing) -> bool {
        if self.node.is_out_of_service() {
            return false;
        }
        // The other members cannot remove this node while its lease runs, so no write can have bypassed it.
        if routing.is_agreed() {
            // Mutation: `self.agreement.has_lease(routing.me())` → `true` fails `is_no_lease`.
            return self.agreement.has_lease(routing.me())
                && self.storage.disk().failure().is_none();
        }
        // Contact must be checked before the isolation count. A node counts an isolation before it regains
        // contact, so in this order an isolation that ends between the two checks cannot be missed.
        self.node.has_contact()
            && self.storage.disk().failure().is_none()
            && !routing.lacks_founder()
            && self.node.isolations() == routing.isolations()
            && self.node.generation() == routing.me().generation
    }

    /// Returns true if this node has a lease or, before the consensus has started, reaches all members. Never blocks.
    pub fn has_quorum(&self) -> bool {
        let routing = self.routing();
        if routing.is_agreed() {
            self.agreement.has_lease(routing.me())
        } else {
            !routing.lacks_founder()
        }
    }

    /// Checks that the cluster has no legacy nodes, which lack `feature`. Never blocks.
    pub fn require(&self, feature: Feature) -> Result<(), StoreError> {
        if self.node.has_legacy() {
            return Err(feature.refusal());
        }
        Ok(())
    }

    /// Returns true if a replica may hold a write that this node has never seen, and whose client may still ask for it.
    pub fn may_have_orphans(&self) -> bool {
        let until = self.orphans_until.load(Relaxed);
        until > 0 && self.clock_ms() < until
    }

    /// Returns the length of the longest stored value that fits into a message between nodes.
    pub fn max_stored(&self) -> usize {
        max_stored(self.node.endpoint().server().limits().max_message)
    }

    /// Returns where `key` must currently be read.
    pub fn read_route(&self, key: Key<'_>) -> ReadRoute {
        let routing = self.routing();
        if self.is_current(&routing) {
            routing.read_route(key)
        } else {
            ReadRoute::Unavailable
        }
    }

    /// Takes a ticket for a batch of writes or a replay. Returns it with the snapshot under which it is counted.
    pub fn take_ticket(&self) -> (WriteTicket, Arc<Routing>) {
        loop {
            let routing = self.routing().clone();
            let ticket = routing.issue_ticket();
            // If a new snapshot was published meanwhile, the rebalance may have found no tickets for the
            // old placement and moved on. A write with this ticket could then miss the new replicas.
            if self.is_latest(&routing) {
                return (ticket, routing);
            }
            // The rebalance may instead have seen this ticket and be waiting for it, so let it continue.
            drop(ticket);
            self.rebalance().advance();
        }
    }

    /// Releases the tickets of writes that have ended, and advances a rebalance that may be waiting for them.
    pub fn return_tickets<T: Borrow<WriteTicket>>(&self, holders: impl AsRef<[T]>) {
        let routing = self.routing();
        let is_older = holders
            .as_ref()
            .iter()
            .any(|holder| routing.is_later_than(holder.borrow()));
        drop(holders);
        // A new placement may have arrived after the snapshot was loaded. Its rebalance may have seen a
        // ticket before it was dropped, and would keep waiting unless it is advanced here.
        if is_older || !self.is_latest(&routing) {
            self.rebalance().advance();
        }
    }

    /// Returns true if `routing` is the most recently published snapshot. Never blocks.
    pub fn is_latest(&self, routing: &Routing) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.routing.load()), routing)
    }

    /// Locks the rebalance. If the rebalance has changed when the guard is dropped, the guard publishes a new
    /// snapshot and wakes the waiting threads.
    pub fn rebalance(&self) -> RebalanceGuard<'_> {
        let guard = self.rebalance.lock();
        let before = guard.changes();
        RebalanceGuard {
            guard,
            before,
            view: self,
        }
    }

    /// Returns the members that have been declared down but may still be running.
    pub fn out_of_reach(&self) -> Vec<Location> {
        let silent = self.node.out_of_reach().into_iter();
        silent.map(|(location, _)| location).collect()
    }

    /// Returns the latest membership revision that has been applied to the rebalance.
    pub fn members_revision(&self) -> u64 {
        self.rebalanced_revision.load(Acquire)
    }

    /// Records that the membership `revision` has been applied to the rebalance, and wakes waiting threads.
    pub fn set_members_revision(&self, revision: u64) {
        self.rebalanced_revision.store(revision, Release);
        self.notify();
    }

    /// Returns true if every membership change so far has been applied to the rebalance.
    pub fn knows_members(&self) -> bool {
        self.rebalanced_revision.load(Acquire) == self.node.revision()
    }

    /// Waits until every membership change so far has been applied to the routing. Returns false if `timeout`
    /// passes, the store stops or the node goes out of service before that.
    pub fn wait_for_members(&self, timeout: Duration) -> bool {
        let (revision, deadline) = (self.node.revision(), Instant::now() + timeout);
        loop {
            // The counter is read before the condition, so a change in between ends the wait below at once.
            let changes = self.changes();
            let left = deadline.saturating_duration_since(Instant::now());
            let is_updated = self.rebalanced_revision.load(Acquire) >= revision;
            if is_updated || left.is_zero() || self.is_stopped() || self.node.is_out_of_service() {
                return is_updated;
            }
            self.wait_for_change(changes, left);
        }
    }

    /// Returns the number of changes to the rebalance so far, for use with
    /// [`wait_for_change`](View::wait_for_change).
    pub fn changes(&self) -> u64 {
        *self.changes.count.lock()
    }

    /// Blocks until the number of changes exceeds `changes`, the store stops, or `timeout` passes.
    pub fn wait_for_change(&self, changes: u64, timeout: Duration) {
        let mut count = self.changes.count.lock();
        let is_same = |count: &mut u64| *count == changes && !self.is_stopped();
        self.changes
            .changed
            .wait_while_for(&mut count, is_same, timeout);
    }

    /// Wakes the threads that are waiting for a change.
    pub fn notify(&self) {
        self.changes.notify();
    }

    /// Arranges for room after writes have been stored. If the memory is tight, it wakes the eviction thread. If much
    /// is about to expire, it lets later writes wait for that.
    pub fn review_memory(&self) {
        let (memory, table) = (&self.storage.memory, &self.storage.table);
        if memory.is_worth_a_wait(table.brief_bytes()) && !self.node.has_legacy() {
            memory.promise(Relief::Expiry, BRIEF_LIFE);
        }
        if memory.take_alarm(table.usage()) {
            self.notify();
        }
    }

    /// Sleeps for `time`, or until the store stops.
    pub fn rest(&self, time: Duration) {
        self.stopped.wait_for(time);
    }

    /// Pauses briefly before a call is retried. A change to the rebalance ends the pause early.
    pub fn pause(&self) {
        self.wait_for_change(self.changes(), jittered(RETRY));
    }

    /// Pauses like [`pause`](View::pause), counts a retry, and returns true. Returns false without pausing if
    /// `deadline` has passed, the store or the whole cluster has stopped, or this node is out of service.
    pub fn pause_until(&self, deadline: Instant) -> bool {
        // The store stops only after its last call, so a retry without any members would just delay the exit.
        let has_stopped =
            self.is_stopped() || (self.routing().current().is_empty() && self.node.is_stopped());
        if Instant::now() >= deadline || has_stopped || self.node.is_out_of_service() {
            return false;
        }
        self.pause();
        self.retries.fetch_add(1, Relaxed);
        true
    }

    /// Returns the number of milliseconds since the store started.
    pub fn clock_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Asks the store's background threads to exit, and interrupts every wait.
    pub fn stop(&self) {
        self.stopped.request();
        self.changes.notify();
    }

    /// Returns true if the store has been stopped.
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_requested()
    }

    /// Blocks while this node is out of service. Returns false if the store has been stopped.
    ///
    /// The background threads call this before each step, so that such a node behaves like a process that
    /// hangs. It keeps its keys, and it rejoins under a new generation when it returns.
    pub fn wait_until_in_service(&self) -> bool {
        while self.node.is_out_of_service() && !self.is_stopped() {
            self.rest(SERVICE_CHECK_INTERVAL);
        }
        !self.is_stopped()
    }

    /// Shuts the node down because the store cannot continue. Only the first error is kept.
    pub fn fail(&self, why: Error) {
        self.failure.lock().get_or_insert(why);
        self.stop();
        self.node.endpoint().shutdown().request();
    }

    /// Makes the node leave the cluster gracefully, and then exit with the error `why`.
    pub fn leave_because(&self, why: Error) {
        self.failure.lock().get_or_insert(why);
        self.node.endpoint().shutdown().request();
    }

    /// Takes the error that forced the store to shut down, if there was one.
    pub fn failure(&self) -> Option<Error> {
        let disk_failure = || self.storage.disk().failure().cloned().map(Error::Data);
        self.failure.lock().take().or_else(disk_failure)
    }
}

/// Holds the rebalance lock. If the rebalance has changed, dropping the guard publishes a new snapshot.
pub(crate) struct RebalanceGuard<'a> {
    guard: MutexGuard<'a, Rebalance>,
    /// The rebalance's change count when the last snapshot was published.
    before: u64,
    view: &'a View,
}

impl Deref for RebalanceGuard<'_> {
    type Target = Rebalance;

    fn deref(&self) -> &Rebalance {
        &self.guard
    }
}

impl DerefMut for RebalanceGuard<'_> {
    fn deref_mut(&mut self) -> &mut Rebalance {
        &mut self.guard
    }
}

impl Drop for RebalanceGuard<'_> {
    fn drop(&mut self) {
        if self.guard.changes() == self.before {
            return;
        }
        while self.guard.changes() != self.before {
            self.before = self.guard.changes();
            if self.guard.read_placement().is_some()
                && self.view.routing().read_placement().is_none()
            {
                // This snapshot is the first that lets the node serve. The cluster's clock must be
                // established before any write, because versions and expiry times are taken from it.
                self.view.node.establish_time();
                if self.guard.waits_for(Reason::FirstVote) {
                    self.view.node.choose_cluster_id();
                }
            }
            let routing = Arc::new(self.guard.routing());
            if !routing.is_settled() {
                self.view.storage.snapshots.end_all();
            }
            if self
                .view
                .routing()
                .active_members()
                .any(|member| routing.is_gone(member))
            {
                let until = self.view.clock_ms() + ATTEMPT_LIFETIME_MS;
                self.view.orphans_until.store(until, Relaxed);
            }
            self.view.routing.store(routing);
            // Some steps have to wait until requests can see the new snapshot. Those steps change the
            // rebalance again, which is why this is a loop.
            self.guard.on_published();
        }
        self.view.changes.notify();
    }
}

/// Counts the changes to the rebalance, and wakes the threads that are waiting for one.
#[derive(Default)]
struct ChangeSignal {
    count: Mutex<u64>,
    changed: Condvar,
}

impl ChangeSignal {
    fn notify(&self) {
        *self.count.lock() += 1;
        self.changed.notify_all();
    }
}
