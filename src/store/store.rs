//! `Store`: assembles the components of one node's store.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use super::bus::Bus;
use super::client_reads::fetch::Fetcher;
use super::client_reads::flat::{read_flat, read_one_flat};
use super::client_reads::scan::Scanner;
use super::client_reads::turn_taker::TurnTaker;
use super::cluster::peers::Peers;
use super::cluster::throttle::Throttle;
use super::cluster::view::View;
use super::consensus::Consensus;
use super::container::Container;
use super::dedup::deduplicator::Deduplicator;
use super::durable::directory::Directory;
use super::eviction::{CacheKeys, Evictor};
use super::intents::cleaner::Cleaner;
use super::intents::resolver::Resolver;
use super::large_values::LargeValues;
use super::legacy::LegacyNodes;
use super::partitions::guard::PartitionGuard;
use super::rebalance_driver::clearance::Clearance;
use super::rebalance_driver::members::Members;
use super::rebalance_driver::puller::Puller;
use super::rebalance_driver::source::PageSource;
use super::rebalance_driver::status_exchange::StatusExchange;
use super::rebalance_driver::sweeper::Sweeper;
use super::rebalance_driver::vetting::Vetting;
use super::replica_reads::{Lookup, Purpose};
use super::replication::coordinator::Coordinator;
use super::replication::receiver::ReplicaReceiver;
use super::restart::Restart;
use super::storage::Storage;
use super::traffic::Traffic;
use super::transactions::Transactions;
use super::watching::Watches;
use super::work_memory::WorkMemory;
use super::writing::expiry::Expiry;
use super::writing::inbox::Inbox;
use super::writing::oneway_puts::OnewayPuts;
use super::writing::primary::Primary;
use super::writing::writer::Writer;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::StoreError;
use crate::base::shutdown::Shutdown;
use crate::diststore::{KeyPage, KeyRange, ScannedKeys};
use crate::node::Node;
use crate::protocol::PROTOCOL;
use crate::protocol::limits::StoreLimits;
use crate::protocol::request::{Terms, WriteOutcome};
use crate::protocol::stripes::Cursor;
use crate::protocol::types::{Mutation, Refusal, call_deadline};
use crate::protocol::versions::Entry;
use crate::store::client_reads::lister::{Lister, Replicas};

/// One node's part of the key-value store: its table of keys, its rebalance state, and its connections to
/// other nodes.
pub struct Store {
    pub(super) storage: Arc<Storage>,
    pub(super) view: Arc<View>,
    pub(super) peers: Arc<Peers>,
    pub(super) throttle: Arc<Throttle>,
    pub(super) guard: Arc<PartitionGuard>,
    pub(super) large_values: Arc<LargeValues>,
    pub(super) legacy: Arc<LegacyNodes>,
    pub(super) lookup: Arc<Lookup>,
    pub(super) dedup: Arc<Deduplicator>,
    pub(super) receiver: Arc<ReplicaReceiver>,
    pub(super) coordinator: Arc<Coordinator>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) writer: Arc<Writer>,
    pub(super) expiry: Arc<Expiry>,
    pub(crate) evictor: Evictor,
    pub(super) oneway: OnewayPuts,
    pub(super) fetcher: Arc<Fetcher>,
    pub(super) scanner: Scanner,
    pub(super) lister: Lister,
    pub(crate) bus: Arc<Bus>,
    pub(super) turn_taker: Arc<TurnTaker>,
    pub(super) resolver: Arc<Resolver>,
    pub(super) cleaner: Arc<Cleaner>,
    pub(super) transactions: Transactions,
    pub(super) watches: Watches,
    pub(super) members: Arc<Members>,
    pub(super) consensus: Arc<Consensus>,
    pub(super) exchange: StatusExchange,
    pub(super) puller: Puller,
    pub(super) source: PageSource,
    pub(super) clearance: Arc<Clearance>,
    pub(super) sweeper: Sweeper,
    pub(super) vetting: Vetting,
    pub(super) restart: Restart,
    pub(super) traffic: Traffic,
    pub(super) work_memory: Arc<WorkMemory>,
}

impl Store {
    /// Creates an empty store on `node`. If `replicas` is given, the node requires its cluster to keep that
    /// many replicas of each key.
    pub fn new(node: Node, replicas: Option<usize>, limits: StoreLimits) -> Store {
        // Each component receives only the components that it may call. None of them refers back to the store.
        let (throttle, stopped) = (Arc::default(), Shutdown::new());
        node.require_proof();
        let storage = Storage::new(limits.clone());
        let view = View::new(node.clone(), &storage, replicas, stopped.clone());
        let peers = Peers::new(&view);
        let guard = PartitionGuard::new(&view, &throttle);
        let legacy = LegacyNodes::new(&view, &storage);
        let large_values = LargeValues::new(&view, &peers, &storage);
        let lookup = Lookup::new(&view, &peers, &storage, &throttle, &legacy, &large_values);
        let dedup = Deduplicator::new(&view, &peers, &storage, &lookup);
        let receiver = ReplicaReceiver::new(&view, &storage, &dedup, &large_values);
        let coordinator = Coordinator::new(&view, &peers, &storage, &legacy, &dedup, &large_values);
        let primary = Primary::new(
            &view,
            &storage,
            &guard,
            &legacy,
            &lookup,
            &dedup,
            &coordinator,
        );
        let inbox = Inbox::new(&primary);
        let writer = Writer::new(&view, &peers, &guard, &lookup, &inbox, limits);
        let expiry = Expiry::new(&view, &storage, &writer);
        let resolver = Resolver::new(&view, &guard, &lookup, &writer);
        let cleaner = Arc::new(Cleaner::new(&view, &storage, &resolver));
        node.set_protocol(PROTOCOL);
        let fetcher = Fetcher::new(&view, &throttle, &guard, &lookup, &expiry, &resolver);
        let turn_taker = TurnTaker::new(
            &view,
            &peers,
            &storage,
            &fetcher,
            &large_values,
            &primary.turns,
        );
        let members = Members::new(&view, &peers);
        let consensus = Consensus::new(node, view.agreement.clone(), members.clone(), stopped);
        let clearance = Clearance::new(&view, &peers, &storage, &receiver);
        Store {
            evictor: Evictor::new(&view, &peers, &storage, &dedup, &primary),
            work_memory: Arc::new(WorkMemory::beside(storage.limits.memory)),
            oneway: OnewayPuts::new(&view, &storage, &legacy, &lookup, &primary, &writer),
            watches: Watches::new(&view, &peers, &storage, &guard, &fetcher),
            scanner: Scanner::new(
                &view, &storage, &throttle, &guard, &lookup, &expiry, &resolver,
            ),
            cleaner,
            transactions: Transactions::new(
                &view,
                &storage,
                &writer,
                &resolver,
                &fetcher,
                &turn_taker,
            ),
            bus: Bus::new(&view, &peers, &storage, &guard),
            vetting: Vetting::new(&view, &peers, &storage),
            lister: Lister::new(Replicas {
                view: view.clone(),
                peers: peers.clone(),
                guard: guard.clone(),
            }),
            exchange: StatusExchange::new(&view, &peers, &members),
            puller: Puller::new(&view, &peers, &storage, &throttle, &dedup, &large_values),
            source: PageSource::new(&view, &storage, &throttle, &lookup),
            sweeper: Sweeper::new(&view, &storage, &legacy, &lookup, &receiver, &clearance),
            restart: Restart::new(&view, &storage, &dedup, &consensus),
            traffic: Traffic::default(),
            storage,
            view,
            peers,
            throttle,
            guard,
            large_values,
            legacy,
            lookup,
            dedup,
            receiver,
            coordinator,
            inbox,
            writer,
            expiry,
            resolver,
            fetcher,
            turn_taker,
            members,
            consensus,
            clearance,
        }
    }

    /// Says how many machines the store is meant to have, like `storeserver --cluster-size`. The node then needs
    /// a directory. Call this before [`use_directory`](Store::use_directory).
    pub fn set_cluster_size(&self, size: NonZeroUsize) {
        self.view.rebalance().set_cluster_size(size.get());
        self.view.node.defer_founding();
    }

    /// Makes this node found a store only once it is one of `count` nodes that have met. Call this before it joins.
    pub(crate) fn found_together(&self, count: usize) {
        self.view.rebalance().set_founders(count);
        self.view.node.defer_founding();
    }

    /// Lets the store evict the least recently used of these keys when a replica nears its memory limit. Declare the
    /// same keys on all nodes, before they join.
    pub fn declare_cache(&mut self, keys: CacheKeys) {
        self.evictor.declare(keys);
    }

    /// Limits the memory for the requests that the node is working on. The default is 320 MiB plus an eighth of
    /// [`StoreLimits::memory`], or no limit if that is unlimited.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] if the longest value could not be written within the limit.
    pub fn limit_work_memory(&mut self, bytes: usize) -> Result<(), Error> {
        self.work_memory = Arc::new(WorkMemory::limited(bytes, self.storage.limits.value)?);
        Ok(())
    }

    /// Limits the size of a hash, a set, a sorted set or a list, to at most 1 GiB. The default is 256 MiB, or
    /// [`StoreLimits::value`] if that is not its default. Call this once, before the node joins.
    pub fn limit_collections(&mut self, bytes: usize) {
        self.storage.limit_collections(bytes);
    }

    /// Returns the memory for the requests that the node is working on.
    pub fn work_memory(&self) -> &WorkMemory {
        &self.work_memory
    }

    /// Keeps the process within the memory of its container. The store must have a memory limit, and must not have
    /// joined yet.
    pub(crate) fn fit_into(&mut self, container: Container) {
        self.work_memory = Arc::new(WorkMemory::new(Some(container.work_memory)));
        self.storage.memory.fit_into(container);
        self.dedup.recent.halve_capacity(container.halvings());
        self.dedup.sums.halve_capacity(container.halvings());
    }

    /// Makes the store persist its entries in `directory`, and recovers the entries that are already there.
    /// If `is_forced` is true, the cluster is restored without waiting for missing members. Call this before
    /// the node joins. It blocks while the directory is read.
    ///
    /// # Errors
    /// Returns [`Error::Data`] if a file is damaged or cannot be read, and [`Error::Io`] if a thread cannot be
    /// started.
    pub fn use_directory(&mut self, directory: Directory, is_forced: bool) -> Result<(), Error> {
        self.clearance.retention.use_directory(directory.path());
        self.restart.use_directory(directory, is_forced)
    }

    /// Looks for `peers`, and for the members that this node knew before it restarted. Call this before the
    /// node joins.
    ///
    /// # Errors
    /// Returns [`Error::Data`] if a peer belongs to a different cluster, and [`Error::Io`] if a thread cannot
    /// be started. Returns [`Error::Usage`] if the node of the data directory is already running, or if the
    /// directory is a [copy](crate::guide::operations) and `peers` does not name a member of its cluster.
    pub fn find_members(&self, peers: &[Location]) -> Result<(), Error> {
        self.restart.find_members(peers)
    }

    /// Reads `key` from the cluster. The result is the newest acknowledged entry, or a newer one. Blocks for at
    /// most ten seconds.
    ///
    /// # Errors
    /// Fails if no replica of the key replied in that time, or if the key holds a collection of more than 16 MiB.
    pub fn fetch(&self, key: &[u8]) -> Result<Option<Entry>, Refusal> {
        let deadline = call_deadline();
        Ok(read_one_flat(|| {
            self.fetcher.fetch_until(key, deadline, Purpose::Version)
        })?)
    }

    /// Reads several keys, as [`fetch`](Store::fetch) does. If the values do not all fit into one message, it
    /// returns the results for only the first keys, and always for at least one.
    ///
    /// # Errors
    /// Fails if no replica replied in time for one of the keys.
    pub fn fetch_many(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Entry>>, Refusal> {
        Ok(read_flat(|| self.fetcher.fetch_many(keys))?)
    }

    /// Returns one page of the cluster's keys that start with `prefix`, beginning at `cursor`. Blocks for at
    /// most about ten seconds.
    ///
    /// # Errors
    /// Fails if `limit` is not positive, if another listing keeps this one waiting for too long, or if a member
    /// does not reply in time.
    pub fn list_keys(&self, prefix: &[u8], cursor: &[u8], limit: i32) -> Result<KeyPage, Refusal> {
        Ok(self.lister.list_keys(prefix, cursor, limit)?)
    }

    /// Sets `key` to `value`, or deletes the key if `value` is `None`. Returns once all replicas have the
    /// write. Blocks for at most ten seconds.
    ///
    /// # Errors
    /// Fails if the key or value is too long, if a replica is out of space, or if the primary and the other
    /// replicas could not be reached in time. In the last case, the write may still have taken effect. Use
    /// [`try_write`](Store::try_write) to tell these cases apart.
    pub fn write(&self, key: &[u8], value: Option<Vec<u8>>) -> Result<WriteOutcome, Refusal> {
        Ok(self.try_write(key, value.as_deref(), None)?)
    }

    /// Like [`write`](Store::write), but only if the key currently has `version`. Pass 0 to require that the
    /// key has no value. If the version differs, nothing is written and the result has `is_unmet` set.
    ///
    /// # Errors
    /// Fails in the same cases as [`write`](Store::write), and if the cluster has legacy nodes.
    pub fn write_if(
        &self,
        key: &[u8],
        value: Option<Vec<u8>>,
        version: i64,
    ) -> Result<WriteOutcome, Refusal> {
        Ok(self.try_write(key, value.as_deref(), Some(version))?)
    }

    /// Does the same as [`write`](Store::write), or as [`write_if`](Store::write_if) if `if_version` is
    /// given, but returns a typed error.
    ///
    /// # Errors
    /// The write was refused, or its outcome is unknown: see [`StoreError::may_have_taken_effect`].
    pub fn try_write(
        &self,
        key: &[u8],
        value: Option<&[u8]>,
        if_version: Option<i64>,
    ) -> Result<WriteOutcome, StoreError> {
        self.writer.write(key, value, if_version)
    }

    /// Adds `by` to the counter at `key`, and returns the new number. A missing key counts as 0. The key keeps
    /// its expiry, and `ttl` applies only if this call creates the key. Concurrent increments of one key share
    /// a round of replication. Blocks for at most ten seconds.
    ///
    /// # Errors
    /// Fails in the same cases as [`try_write`](Store::try_write), if the value is not a number, if the result
    /// would overflow, and if the cluster has legacy nodes. [`StoreError::kind`] tells these apart.
    pub fn increment(&self, key: &[u8], by: i64, ttl: Option<Duration>) -> Result<i64, StoreError> {
        self.writer
            .execute(key, None, Terms::increment(by, ttl))?
            .sum()
    }

    /// Makes the value of `key` expire after `ttl`, or never if `ttl` is `None`. The value stays the same, but
    /// gets a new version. If the key has no value, the result has `existed` unset. `if_version` works as in
    /// [`try_write`](Store::try_write).
    ///
    /// # Errors
    /// Fails in the same cases as [`try_write`](Store::try_write), and if the cluster has legacy nodes.
    pub fn touch(
        &self,
        key: &[u8],
        ttl: Option<Duration>,
        if_version: Option<i64>,
    ) -> Result<WriteOutcome, StoreError> {
        let terms = Terms::touch(ttl, if_version);
        Ok(self.writer.execute(key, None, terms)?.outcome)
    }

    /// Like [`try_write`](Store::try_write), but the new value expires when the present value would have.
    ///
    /// # Errors
    /// Fails in the same cases as [`touch`](Store::touch).
    pub fn write_keeping_ttl(
        &self,
        key: &[u8],
        value: &[u8],
        if_version: Option<i64>,
    ) -> Result<WriteOutcome, StoreError> {
        let terms = Terms::keep_ttl(if_version);
        Ok(self.writer.execute(key, Some(value), terms)?.outcome)
    }

    /// Writes or deletes several keys, as [`write`](Store::write) does. The batch is not atomic: each write
    /// takes effect independently. If a key appears more than once, its last value wins.
    ///
    /// # Errors
    /// If the batch as a whole is too large, the call fails and nothing is written. Otherwise each write has
    /// its own result. As with [`write`](Store::write), a write that timed out may still have taken effect.
    pub fn write_many(
        &self,
        pairs: Vec<Mutation>,
    ) -> Result<Vec<Result<WriteOutcome, Refusal>>, Refusal> {
        let requests = pairs
            .into_iter()
            .map(|(key, value)| self.writer.request(&key, value));
        let results = self.writer.write_requests(requests.collect())?.into_iter();
        Ok(results.map(|result| Ok(result?.outcome)).collect())
    }

    /// Returns the number of keys on this node that will end with its process, because it has no data directory.
    pub(crate) fn volatile_keys(&self) -> usize {
        if self.storage.disk().is_durable() {
            return 0;
        }
        self.storage.table.keys()
    }

    /// Returns a page of the pairs that this node holds, with whole values. It also works after the store has stopped.
    pub(crate) fn local_page(
        &self,
        cursor: &Cursor,
        range: &KeyRange,
    ) -> Result<ScannedKeys, Error> {
        let page = self
            .scanner
            .scan_local(cursor, range, true, usize::MAX, |_, _| ());
        page.map_err(Error::Data)
    }

    /// Takes the error that forced the store to stop. Returns `None` if there was no such error.
    pub fn failure(&self) -> Option<Error> {
        self.view.failure()
    }

    /// Delays each page of a rebalance by `delay`, so that tests can observe a rebalance in progress.
    #[cfg(feature = "testing")]
    pub fn delay_pages(&self, delay: Duration) {
        let millis = delay.as_millis() as u64;
        self.puller
            .page_delay
            .store(millis, std::sync::atomic::Ordering::Relaxed);
    }
}
