//! `View`: who owns which keys now, and whether this node may act on that.
//!
//! Requests load a [`Routing`] snapshot without a lock. The *rebalance* lock guards the state machine
//! behind it. The store's own threads take that lock, and requests only while members change or fail.
//! It is held to decide, never during a call, a scan or a log line. Every change publishes another
//! snapshot, and wakes the threads that wait here. So does the end of the store.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

use arc_swap::Guard;

use crate::error::Error;
use crate::location::Location;
use crate::node::Node;
use crate::retry::jittered;
use crate::shutdown::Shutdown;
use crate::store::consensus::Agreement;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::{ReadRoute, Rebalance, Routing, WriteTicket};
use crate::store::storage::Storage;
use crate::sys::{ArcSwap, Condvar, Instant, Mutex, MutexGuard};

/// The pause between two attempts of a call, unless the rebalance changes before.
const RETRY: Duration = Duration::from_millis(10);

/// This node's view of its network. Shared by threads.
pub(crate) struct View {
    pub node: Node,
    pub agreement: Arc<Agreement>,
    /// The zero of the store's clock.
    pub started: Instant,
    /// Attempts of calls after the first one.
    pub retries: AtomicU64,
    storage: Arc<Storage>,
    rebalance: Mutex<Rebalance>,
    /// The revision of the membership for which the rebalance accounts.
    rebalanced_revision: AtomicU64,
    routing: ArcSwap<Routing>,
    changes: ChangeSignal,
    /// Until when confirmations let this node serve, by [`clock_ms`](View::clock_ms). Not limited where
    /// splits do not stop it.
    quorum_until: AtomicU64,
    stopped: Shutdown,
    /// Why the store had to end. Held briefly.
    failure: Mutex<Option<Error>>,
}

impl View {
    /// That of a node which has not joined yet, and requires so many `replicas`.
    pub fn new(
        node: Node,
        storage: &Arc<Storage>,
        replicas: Option<usize>,
        stopped: Shutdown,
    ) -> Arc<View> {
        let revision = node.revision();
        let state = Rebalance::new(NodeId::from(&node.snapshot().own), replicas);
        Arc::new(View {
            node,
            agreement: Arc::default(),
            started: Instant::now(),
            retries: AtomicU64::new(0),
            storage: storage.clone(),
            routing: ArcSwap::from_pointee(state.routing()),
            rebalance: Mutex::new(state),
            rebalanced_revision: AtomicU64::new(revision),
            changes: ChangeSignal::default(),
            quorum_until: AtomicU64::new(u64::MAX),
            stopped,
            failure: Mutex::default(),
        })
    }

    /// The snapshot by which a request is routed. Never blocks.
    pub fn routing(&self) -> Guard<Arc<Routing>> {
        self.routing.load()
    }

    /// May this node act by that snapshot? Not while it is isolated, or was isolated or declared
    /// down since the snapshot was taken. Never blocks.
    pub fn is_current(&self, routing: &Routing) -> bool {
        if routing.is_agreed() {
            return self.agreement.has_lease(routing.me())
                && self.storage.disk().failure().is_none();
        }
        // In this order: a node that has contact again has counted its isolation before.
        self.node.has_contact()
            && self.storage.disk().failure().is_none()
            && self.clock_ms() < self.quorum_until.load(Relaxed)
            && self.node.isolations() == routing.isolations()
            && self.node.generation() == routing.me().generation
    }

    /// May this node serve, as far as splits are concerned? Never blocks.
    pub fn has_quorum(&self) -> bool {
        let routing = self.routing();
        match routing.is_agreed() {
            true => self.agreement.has_lease(routing.me()),
            false => self.clock_ms() < self.quorum_until.load(Relaxed),
        }
    }

    /// Confirmations let this node serve until that time of [`clock_ms`](View::clock_ms).
    pub fn set_quorum_until(&self, until: u64) {
        self.quorum_until.store(until, Relaxed);
    }

    /// Where `key` is read now.
    pub fn read_route(&self, key: Key<'_>) -> ReadRoute {
        let routing = self.routing();
        if self.is_current(&routing) {
            routing.read_route(key)
        } else {
            ReadRoute::Unavailable
        }
    }

    /// Takes [`WriteTicket`]s by `take`, from a snapshot that is still the latest one afterwards.
    /// Otherwise a placement could be drained before they are counted.
    pub fn take_tickets<T>(&self, take: impl Fn(&Routing) -> T) -> T {
        loop {
            let routing = self.routing();
            let tickets = take(&routing);
            if self.is_latest(&routing) {
                return tickets;
            }
            // The rebalance may have waited for these.
            drop(tickets);
            self.rebalance().advance();
        }
    }

    /// Ends what a ticket was for. A rebalance may wait for that.
    pub fn return_ticket(&self, ticket: WriteTicket) {
        let routing = self.routing();
        let is_older = routing.is_later_than(&ticket);
        drop(ticket);
        // Also if a placement came meanwhile: its rebalance may have seen this ticket.
        if is_older || !self.is_latest(&routing) {
            self.rebalance().advance();
        }
    }

    /// Is that the snapshot that was published last? Never blocks.
    pub fn is_latest(&self, routing: &Routing) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.routing.load()), routing)
    }

    /// The rebalance. Publishes a snapshot and wakes waiting threads when it has changed.
    pub fn rebalance(&self) -> RebalanceGuard<'_> {
        let guard = self.rebalance.lock();
        let before = guard.changes();
        RebalanceGuard {
            guard,
            before,
            view: self,
        }
    }

    /// The members that are down and may be running.
    pub fn out_of_reach(&self) -> Vec<Location> {
        let silent = self.node.out_of_reach().into_iter();
        silent.map(|(location, _)| location).collect()
    }

    /// The revision of the membership for which the rebalance accounts.
    pub fn members_revision(&self) -> u64 {
        self.rebalanced_revision.load(Acquire)
    }

    /// The rebalance accounts for this revision of the membership now.
    pub fn set_members_revision(&self, revision: u64) {
        self.rebalanced_revision.store(revision, Release);
        self.notify();
    }

    /// Does the rebalance account for all that membership has published?
    pub fn knows_members(&self) -> bool {
        self.rebalanced_revision.load(Acquire) == self.node.revision()
    }

    /// Waits until the routing accounts for what membership has published, for `timeout` at
    /// most. Returns whether it does.
    pub fn wait_for_members(&self, timeout: Duration) -> bool {
        let (revision, deadline) = (self.node.revision(), Instant::now() + timeout);
        loop {
            let changes = self.changes();
            let left = deadline.saturating_duration_since(Instant::now());
            let is_updated = self.rebalanced_revision.load(Acquire) >= revision;
            if is_updated || left.is_zero() || self.is_stopped() {
                return is_updated;
            }
            self.wait_for_change(changes, left);
        }
    }

    /// The number of changes of the rebalance so far, to be passed to
    /// [`wait_for_change`](View::wait_for_change).
    pub fn changes(&self) -> u64 {
        *self.changes.count.lock()
    }

    /// Blocks until there are more than `changes` changes, for `timeout` at most.
    pub fn wait_for_change(&self, changes: u64, timeout: Duration) {
        let mut count = self.changes.count.lock();
        let is_same = |count: &mut u64| *count == changes && !self.is_stopped();
        self.changes
            .changed
            .wait_while_for(&mut count, is_same, timeout);
    }

    /// Wakes the threads that wait for a change.
    pub fn notify(&self) {
        self.changes.notify();
    }

    /// Pauses for `time`, or until the store stops.
    pub fn rest(&self, time: Duration) {
        self.stopped.wait_for(time);
    }

    /// Pauses before another attempt of a call, until the rebalance changes at most.
    pub fn pause(&self) {
        self.wait_for_change(self.changes(), jittered(RETRY));
    }

    /// [`pause`](View::pause) for a request. False, at once, when its deadline has passed.
    pub fn pause_until(&self, deadline: Instant) -> bool {
        if Instant::now() >= deadline || self.is_stopped() {
            return false;
        }
        self.pause();
        self.retries.fetch_add(1, Relaxed);
        true
    }

    /// Milliseconds since the store started.
    pub fn clock_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Ends the store's own threads, and every wait.
    pub fn stop(&self) {
        self.stopped.request();
        self.changes.notify();
    }

    /// Was the store stopped?
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_requested()
    }

    /// Ends the service because the store cannot go on.
    pub fn fail(&self, why: Error) {
        self.failure.lock().get_or_insert(why);
        self.stop();
        self.node.endpoint().shutdown().request();
    }

    /// Takes the reason why the store had to end, if it had to.
    pub fn failure(&self) -> Option<Error> {
        let of_disk = || self.storage.disk().failure().cloned().map(Error::Data);
        self.failure.lock().take().or_else(of_disk)
    }
}

/// The locked rebalance. When it is dropped after a change, it publishes a snapshot.
pub(crate) struct RebalanceGuard<'a> {
    guard: MutexGuard<'a, Rebalance>,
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
                // Before the first write: versions and times of expiry count on it.
                self.view.node.establish_time();
            }
            self.view.routing.store(Arc::new(self.guard.routing()));
            // May take further steps.
            self.guard.on_published();
        }
        self.view.changes.notify();
    }
}

/// Counts the changes of the rebalance and wakes those that wait for one.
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
