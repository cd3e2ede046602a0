//! `Store`: one node's store, and what its parts share.
//!
//! What it does for clients and other nodes is in `read` and `write`; what it does by itself
//! in `announcer`, `puller`, `sweeper` and `handoff`.
//!
//! # Locks
//!
//! * Requests route by the [`Routing`] snapshot, which they load without a lock. They take
//!   the *write locks* of the keys they write as a primary, for as long as the write is in
//!   progress, and the lock of a stripe of the table for one look-up.
//! * The *rebalance* lock guards the state machine of the rebalance. The store's own threads
//!   take it, and calls between nodes about the rebalance. It is held to decide, never during
//!   a call, a scan or a log line. Every change publishes another snapshot.
//!
//! A call from another node takes no write lock except at a primary, and a primary calls only
//! methods that take none. So our nodes cannot wait for one another in a circle. A legacy node may
//! forward a call back to its caller, which then waits until its own call times out.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption, Guard};
use log::debug;

use super::cluster::throttle::Throttle;
use super::consensus::{Consensus, Host, Sight};
use super::copies::execution::Execution;
use super::copies::full_disks::FullOwners;
use super::copies::sender::Replicator;
use super::durable::committer::{Disk, Ticket};
use super::durable::directory::Directory;
use super::durable::room::Need;
use super::durable::row::Change;
use super::legacy::{Doubts, WaitingPuts};
use super::limits::StoreLimits;
use super::lookup::forwarder::ReadForwarder;
use super::moving::members;
use super::once::recent_writes::{RecentWrites, WriteIds};
use super::placement::{Key, NodeId};
use super::rebalance::{Rebalance, Routing};
use super::splits::losses::SplitLosses;
use super::splits::quorum::Quorum;
use super::storage::key_locks::WriteLocks;
use super::storage::unfinished_copies::UnfinishedCopies;
use super::table::Table;
use super::types::{
    CALL_TIMEOUT, Client, PEER_TIMEOUTS, QUORUM_TIMEOUTS, Refusal, SplitStoreClient, split_client,
};
use super::versions::Entry;
use super::writing::forwarder::WriteForwarder;
use super::writing::open_writes::OpenWrites;
use crate::diststore::StoreSyncClient;
use crate::error::Error;
use crate::location::Location;
use crate::node::Node;
use crate::retry::jittered;
use crate::rpc::pool::Pool;
use crate::shutdown::Shutdown;
use crate::sys::thread::JoinHandle;
use crate::sys::{Condvar, Instant, Mutex, MutexGuard};

/// The pause between two attempts of a call, unless the rebalance changes before.
const RETRY: Duration = Duration::from_millis(10);

/// The store itself, for what outlives a request. Set when it is shared.
type This = Arc<OnceLock<Weak<Store>>>;

/// One node's store: its table, its part in the rebalance, its connections to others.
pub struct Store {
    this: This,
    pub(super) node: Node,
    pub(super) table: Arc<Table>,
    /// Where the entries are kept too. Does nothing without a directory.
    pub(super) disk: Disk,
    pub(super) full_owners: FullOwners,
    /// The data directory, if there is one.
    pub(super) directory: Option<Directory>,
    /// What was in it when this process started. None when that is not needed any more.
    pub(super) recovered: ArcSwapOption<Table>,
    /// The writes that were on disk then, here or at other nodes, until it is known whether they have
    /// taken effect.
    pub(super) recovered_writes: RecentWrites,
    /// The network has started again from its disks, and nobody may know writes that began before this
    /// time, by [`clock_ms`](Store::clock_ms). -1 if it has not.
    pub(super) restored_at: AtomicI64,
    /// Until then the members that this node knew have time to answer before it calls them missing.
    pub(super) searches_until: OnceLock<Instant>,
    pub(super) limits: StoreLimits,
    rebalance: Mutex<Rebalance>,
    /// The epoch of the membership for which the rebalance accounts.
    rebalanced_epoch: AtomicU64,
    /// The snapshot by which requests are routed.
    routing: ArcSwap<Routing>,
    changes: ChangeSignal,
    pub(super) peers: Pool<Client>,
    pub(super) write_forwarder: WriteForwarder,
    /// For reads and copies.
    owners: Arc<Pool<SplitStoreClient>>,
    pub(super) replicator: Replicator,
    pub(super) read_forwarder: ReadForwarder,
    pub(super) write_locks: WriteLocks,
    /// Names writes that clients have not named.
    pub(super) ids: WriteIds,
    pub(super) recent: RecentWrites,
    /// Until then this node lacks what an older one, from which it copied keys, knew of recent writes.
    pub(super) asks_all_until: AtomicU64,
    pub(super) unfinished: UnfinishedCopies,
    /// Writes of clients for which another attempt is to be made. Held briefly.
    pub(super) open_writes: Mutex<OpenWrites>,
    /// Writes that the finisher is to take over. Held briefly.
    pub(super) left_open: Mutex<Vec<Execution>>,
    /// The zero of the store's clock.
    pub(super) started: Instant,
    /// When the last copy came from a primary with another placement: keys that look
    /// superfluous may soon be owned. Held briefly.
    pub(super) stale_write_at: Mutex<Option<Instant>>,
    pub(super) throttle: Throttle,
    /// What legacy nodes may lack. Held to look or to change, never during a call.
    pub(super) doubts: Mutex<Doubts>,
    /// Values of legacy nodes that are still to be written. Held likewise.
    pub(super) waiting_puts: Mutex<WaitingPuts>,
    /// The source of the last page reported that its clients keep it busy.
    pub(super) source_is_busy: AtomicBool,
    /// Keys received in the current rebalance.
    pub(super) received: AtomicU64,
    /// Keys sent to other nodes.
    pub(super) sent: AtomicU64,
    /// Attempts of calls after the first one.
    pub(super) retries: AtomicU64,
    /// Held while this node reads a page of keys from all members, so that it does so for one caller
    /// at a time. Guards nothing else, and no other request takes it.
    pub(super) listing: Mutex<()>,
    /// Tests wait this long before each page, in milliseconds, to see a rebalance in progress.
    #[cfg(feature = "testing")]
    pub(super) page_delay: AtomicU64,
    /// Chooses the members where splits stop the store.
    pub(super) consensus: Consensus,
    /// Confirmations of this node by others and of others by this node. Held briefly.
    pub(super) quorum: Mutex<Quorum>,
    /// Until when they let this node serve, by [`clock_ms`](Store::clock_ms). Not limited where
    /// splits do not stop it.
    pub(super) quorum_until: AtomicU64,
    /// They have been missing for long.
    pub(super) refuses_calls: AtomicBool,
    pub(super) quorum_calls: Pool<Client>,
    /// Members when the last one was silent that is. 0 if none was and this node was not settled yet.
    pub(super) members_before_split: AtomicUsize,
    /// What splits have cost.
    pub(super) losses: SplitLosses,
    /// Processes that did not reply lately: since when, and when last.
    pub(super) silences: Mutex<BTreeMap<NodeId, (Instant, Instant)>>,
    stopped: Shutdown,
    /// Why the store had to end.
    failure: Mutex<Option<Error>>,
    /// Those of this store, while it runs. Held to add or to take them.
    pub(super) threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Store {
    /// An empty store on `node`. `replicas` is the number of copies that it requires.
    pub fn new(node: Node, replicas: Option<usize>, limits: StoreLimits) -> Store {
        let epoch = node.epoch();
        let (this, stopped) = (This::default(), Shutdown::new());
        let me = NodeId::from(&node.snapshot().own);
        let state = Rebalance::new(me, replicas);
        let owners = Pool::new(node.dialer().clone(), split_client, PEER_TIMEOUTS);
        let owners = Arc::new(owners);
        Store {
            peers: Pool::new(node.dialer().clone(), StoreSyncClient::new, PEER_TIMEOUTS),
            quorum_calls: Pool::new(node.dialer().clone(), StoreSyncClient::new, QUORUM_TIMEOUTS),
            write_forwarder: write_forwarder(&node, this.clone()),
            consensus: Consensus::new(node.clone(), Box::new(this.clone()), stopped.clone()),
            open_writes: Mutex::default(),
            this,
            replicator: Replicator::new(node.clone(), owners.clone()),
            read_forwarder: ReadForwarder::new(node.clone(), owners.clone()),
            owners,
            node,
            table: Arc::default(),
            disk: Disk::default(),
            full_owners: FullOwners::default(),
            directory: None,
            recovered: ArcSwapOption::empty(),
            recovered_writes: RecentWrites::default(),
            restored_at: AtomicI64::new(-1),
            searches_until: OnceLock::new(),
            limits,
            routing: ArcSwap::from_pointee(state.routing()),
            rebalance: Mutex::new(state),
            rebalanced_epoch: AtomicU64::new(epoch),
            changes: ChangeSignal::default(),
            write_locks: WriteLocks::default(),
            ids: WriteIds::default(),
            recent: RecentWrites::default(),
            asks_all_until: AtomicU64::new(0),
            unfinished: UnfinishedCopies::default(),
            left_open: Mutex::default(),
            started: Instant::now(),
            stale_write_at: Mutex::default(),
            throttle: Throttle::default(),
            doubts: Mutex::default(),
            waiting_puts: Mutex::default(),
            source_is_busy: AtomicBool::new(false),
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            retries: AtomicU64::new(0),
            listing: Mutex::default(),
            #[cfg(feature = "testing")]
            page_delay: AtomicU64::new(0),
            quorum: Mutex::default(),
            quorum_until: AtomicU64::new(u64::MAX),
            refuses_calls: AtomicBool::new(false),
            members_before_split: AtomicUsize::new(0),
            losses: SplitLosses::default(),
            silences: Mutex::default(),
            stopped,
            failure: Mutex::default(),
            threads: Mutex::default(),
        }
    }

    /// Shares the store with its threads. Calls are served afterwards.
    pub(super) fn share(self) -> Arc<Store> {
        let store = Arc::new(self);
        // It is shared once, because this consumes it.
        let _ = store.this.set(Arc::downgrade(&store));
        store
    }

    /// A handle for what outlives the current call.
    pub(super) fn shared(&self) -> Arc<Store> {
        let this = self.this.get().and_then(Weak::upgrade);
        this.expect("a store that is called is shared")
    }

    /// The snapshot by which a request is routed. Never blocks.
    pub(super) fn routing(&self) -> Guard<Arc<Routing>> {
        self.routing.load()
    }

    /// May this node act by that snapshot? Not while it is isolated, or was isolated or declared
    /// down since the snapshot was taken. Never blocks.
    pub(super) fn is_current(&self, routing: &Routing) -> bool {
        if routing.is_agreed() {
            return self.consensus.has_lease(routing.me()) && self.disk.failure().is_none();
        }
        // In this order: a node that has contact again has counted its isolation before.
        self.node.has_contact()
            && self.disk.failure().is_none()
            && self.clock_ms() < self.quorum_until.load(Relaxed)
            && self.node.isolations() == routing.isolations()
            && self.node.generation() == routing.me().generation
    }

    /// The keys with a value whose primary this node is; an estimate, if there are many.
    pub(super) fn primary_keys(&self) -> usize {
        let routing = self.routing();
        let (current, me) = (routing.current(), routing.me());
        let is_primary = |point| current.is_primary(me, Key { bytes: b"", point });
        self.table.count(is_primary)
    }

    /// Is that the snapshot that was published last? Never blocks.
    pub(super) fn is_latest(&self, routing: &Routing) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.routing.load()), routing)
    }

    /// The rebalance. Publishes a snapshot and wakes waiting threads when it has changed.
    pub(super) fn rebalance(&self) -> RebalanceGuard<'_> {
        let guard = self.rebalance.lock();
        let before = guard.changes();
        RebalanceGuard {
            guard,
            before,
            store: self,
        }
    }

    /// Requires that choice for splits (see [`Routing::stops_on_split`]). Called before the node
    /// joins.
    pub fn require_stop_on_split(&self, stops: bool) {
        self.rebalance().require_stop_on_split(stops);
    }

    /// Takes over the members from the consensus or, without one, from gossip.
    /// Called by the node's and the store's own threads: it may compute a ring.
    pub(super) fn update_rebalance(&self) {
        let epoch = self.node.epoch();
        if self.routing().stops_on_split() {
            self.node.require_proof();
        }
        self.update_quorum();
        let mut rebalance = self.rebalance();
        let is_news = self.rebalanced_epoch.load(Acquire) != epoch;
        let mut dropped = Vec::new();
        if let Some(standing) = self.consensus.standing() {
            let (authority, members) = members::by_consensus(&standing);
            dropped = rebalance.peers();
            rebalance.follow(authority, members);
            dropped.retain(|node| rebalance.is_gone(node));
        } else {
            self.follow_gossip(&mut rebalance, is_news);
        }
        drop(rebalance);
        dropped
            .iter()
            .for_each(|node| self.close_connections(&node.location));
        if is_news {
            self.update_quorum();
            self.rebalanced_epoch.store(epoch, Release);
            self.changes.notify();
        }
        self.note_split();
    }

    /// Suspends the lease after an isolation, and takes the members from gossip if it has news.
    fn follow_gossip(&self, rebalance: &mut Rebalance, is_news: bool) {
        let has_contact = self.node.has_contact();
        let isolations = self.node.isolations();
        if !has_contact || isolations != rebalance.isolations() {
            rebalance.suspend_lease(isolations);
        }
        if is_news || rebalance.is_agreed() {
            let (authority, members) = members::by_gossip(&self.node);
            if rebalance.stops_on_split() {
                // What was confirmed for the members before may not count for these.
                self.quorum_until.store(0, Relaxed);
                rebalance.set_quorum(false);
            }
            rebalance.follow(authority, members);
        }
    }

    /// Does the rebalance account for all that membership has published?
    pub(super) fn knows_members(&self) -> bool {
        self.rebalanced_epoch.load(Acquire) == self.node.epoch()
    }

    /// Waits until the routing accounts for what membership has published, for `timeout` at
    /// most. Returns whether it does.
    pub(super) fn wait_for_members(&self, timeout: Duration) -> bool {
        let (epoch, deadline) = (self.node.epoch(), Instant::now() + timeout);
        loop {
            let changes = self.changes();
            let left = deadline.saturating_duration_since(Instant::now());
            let is_updated = self.rebalanced_epoch.load(Acquire) >= epoch;
            if is_updated || left.is_zero() || self.is_stopped() {
                return is_updated;
            }
            self.wait_for_change(changes, left);
        }
    }

    /// The number of changes of the rebalance so far, to be passed to
    /// [`wait_for_change`](Store::wait_for_change).
    pub(super) fn changes(&self) -> u64 {
        *self.changes.count.lock()
    }

    /// Blocks until there are more than `changes` changes, for `timeout` at most.
    pub(super) fn wait_for_change(&self, changes: u64, timeout: Duration) {
        let mut count = self.changes.count.lock();
        let is_same = |count: &mut u64| *count == changes && !self.is_stopped();
        self.changes
            .changed
            .wait_while_for(&mut count, is_same, timeout);
    }

    /// Pauses for `time`, or until the store stops.
    pub(super) fn rest(&self, time: Duration) {
        self.stopped.wait_for(time);
    }

    /// Pauses before another attempt of a call, until the rebalance changes at most. False
    /// when the deadline has passed.
    pub(super) fn pause_until(&self, deadline: Instant) -> bool {
        if Instant::now() >= deadline || self.is_stopped() {
            return false;
        }
        self.wait_for_change(self.changes(), jittered(RETRY));
        self.retries.fetch_add(1, Relaxed);
        true
    }

    /// The deadline of a client's call that starts now.
    pub(super) fn deadline() -> Instant {
        Instant::now() + CALL_TIMEOUT
    }

    /// Checks that a copy fits the limits. That of a deletion has room if its primary has.
    ///
    /// # Errors
    /// Why it does not.
    pub(super) fn check_copy(&self, key: Key<'_>, entry: &Entry) -> Result<(), Refusal> {
        let mut used = match entry.is_tombstone() {
            true => 0,
            false => self.table.bytes(),
        };
        self.check_room(&mut used, [(key, entry)])
    }

    /// Checks that all these entries together fit the limits when so many bytes are `used`, and
    /// adds theirs.
    ///
    /// # Errors
    /// Why one of them does not.
    pub(super) fn check_room<'a>(
        &self,
        used: &mut usize,
        entries: impl IntoIterator<Item = (Key<'a>, &'a Entry)>,
    ) -> Result<(), Refusal> {
        for (key, entry) in entries {
            self.disk.check_room(match entry.is_tombstone() {
                true => Need::Deletion,
                false => Need::Value,
            })?;
            let growth = match self.limits.memory {
                usize::MAX => 0,
                _ => self.table.growth(key, entry),
            };
            let (key, value) = (key.bytes.len(), entry.value_len());
            self.limits.check(key, value, growth, *used)?;
            *used += growth;
        }
        Ok(())
    }

    /// Keeps a finished entry, unless the table has a newer one. Returns its place in the order of
    /// what comes to disk.
    pub(super) fn keep(&self, key: Key<'_>, entry: Entry) -> Ticket {
        self.note_recovered(key, &entry);
        let is_durable = self.disk.is_durable();
        let change = is_durable.then(|| Change::write(key, &entry, None));
        let is_kept = self.table.apply(key, entry);
        self.disk.append(change.filter(|_| is_kept))
    }

    /// Milliseconds since the store started.
    pub(super) fn clock_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Wakes the threads that wait for a change.
    pub(super) fn notify(&self) {
        self.changes.notify();
    }

    /// Closes the connections to a node that is down or has exited. Calls in progress fail
    /// instead of waiting for their timeouts.
    pub(super) fn close_connections(&self, location: &Location) {
        self.write_forwarder.close(location);
        self.owners.close_all(location);
        self.peers.close_all(location);
    }

    /// The nodes to which a call has been in progress for longer than `time`.
    pub(super) fn slow_peers(&self, time: Duration) -> BTreeSet<Location> {
        let all = [
            self.write_forwarder.slow(time),
            self.owners.slow(time),
            self.peers.slow(time),
        ];
        all.into_iter().flatten().collect()
    }

    /// Ends the store's own threads, and every wait.
    pub(super) fn stop(&self) {
        self.stopped.request();
        self.changes.notify();
    }

    /// Was the store stopped?
    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.is_requested()
    }

    /// Ends the service because the store cannot go on.
    pub(super) fn fail(&self, why: Error) {
        self.failure.lock().get_or_insert(why);
        self.stop();
        self.node.endpoint().shutdown().request();
    }

    /// Takes the reason why the store had to end, if it had to.
    pub fn failure(&self) -> Option<Error> {
        let of_disk = || self.disk.failure().cloned().map(Error::Data);
        self.failure.lock().take().or_else(of_disk)
    }
}

/// Forwards the writes of this node's clients, and executes those whose primary it is.
fn write_forwarder(node: &Node, this: This) -> WriteForwarder {
    let (reporter, own) = (node.clone(), node.location().clone());
    let on_failed = move |primary: &Location, error: &Error| {
        debug!("{error}");
        // A legacy node may have taken the place of the primary.
        if error.is_unreachable() || error.is_unknown_method() {
            reporter.report_unreachable(primary, error);
        }
    };
    WriteForwarder::new(node.dialer(), on_failed, move |primary, writes, on_sent| {
        let store = (primary.location == own).then(|| this.get()?.upgrade())??;
        on_sent();
        let requests: Vec<_> = writes.iter().map(|write| &write.request).collect();
        Some(store.write_as_primary(primary, &requests))
    })
}

impl Host for This {
    fn sight(&self) -> Option<Sight> {
        let store = self.get()?.upgrade()?;
        let routing = store.routing();
        let sight = || members::sight(&store.node, &routing, store.is_current(&routing));
        routing.stops_on_split().then(sight)
    }

    fn on_change(&self) {
        if let Some(store) = self.get().and_then(Weak::upgrade) {
            store.update_rebalance();
        }
    }

    fn fail(&self, why: Error) {
        if let Some(store) = self.get().and_then(Weak::upgrade) {
            store.fail(why);
        }
    }
}

/// The locked rebalance. When it is dropped after a change, it publishes a snapshot.
pub(super) struct RebalanceGuard<'a> {
    guard: MutexGuard<'a, Rebalance>,
    before: u64,
    store: &'a Store,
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
                && self.store.routing().read_placement().is_none()
            {
                // Before the first write: versions and times of expiry count on it.
                self.store.node.establish_time();
            }
            self.store.routing.store(Arc::new(self.guard.routing()));
            // May take further steps.
            self.guard.on_published();
        }
        self.store.changes.notify();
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
