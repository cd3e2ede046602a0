//! `Store`: puts the parts of one node's store together.

use std::sync::Arc;

use super::cluster::peers::Peers;
use super::cluster::throttle::Throttle;
use super::cluster::view::View;
use super::consensus::Consensus;
use super::dedup::deduplicator::Deduplicator;
use super::durable::directory::Directory;
use super::legacy::LegacyNodes;
use super::limits::StoreLimits;
use super::lookup::Lookup;
use super::moving::members::Members;
use super::moving::puller::Puller;
use super::moving::source::PageSource;
use super::moving::status_exchange::StatusExchange;
use super::moving::sweeper::Sweeper;
use super::partitions::confirmations::Confirmations;
use super::partitions::guard::PartitionGuard;
use super::partitions::losses::PartitionLosses;
use super::reading::fetch::Fetcher;
use super::reading::list::Lister;
use super::reading::scan::Scanner;
use super::replication::coordinator::Coordinator;
use super::replication::receiver::ReplicaReceiver;
use super::request::WriteOutcome;
use super::restart::Restart;
use super::storage::Storage;
use super::types::{Mutation, Refusal, call_deadline};
use super::versions::Entry;
use super::writing::expiry::Expiry;
use super::writing::oneway_puts::OnewayPuts;
use super::writing::primary::Primary;
use super::writing::writer::Writer;
use crate::diststore::KeyPage;
use crate::error::Error;
use crate::location::Location;
use crate::node::Node;
use crate::refusal::StoreError;
use crate::shutdown::Shutdown;

/// One node's store: its table, its part in the rebalance, its connections to others.
pub struct Store {
    pub(super) storage: Arc<Storage>,
    pub(super) view: Arc<View>,
    pub(super) peers: Arc<Peers>,
    pub(super) throttle: Arc<Throttle>,
    pub(super) losses: Arc<PartitionLosses>,
    pub(super) confirmations: Arc<Confirmations>,
    pub(super) guard: Arc<PartitionGuard>,
    pub(super) legacy: Arc<LegacyNodes>,
    pub(super) lookup: Arc<Lookup>,
    pub(super) dedup: Arc<Deduplicator>,
    pub(super) receiver: Arc<ReplicaReceiver>,
    pub(super) coordinator: Arc<Coordinator>,
    pub(super) primary: Arc<Primary>,
    pub(super) writer: Arc<Writer>,
    pub(super) expiry: Arc<Expiry>,
    pub(super) oneway: OnewayPuts,
    pub(super) fetcher: Arc<Fetcher>,
    pub(super) scanner: Scanner,
    pub(super) lister: Lister,
    pub(super) members: Arc<Members>,
    pub(super) consensus: Arc<Consensus>,
    pub(super) exchange: StatusExchange,
    pub(super) puller: Puller,
    pub(super) source: PageSource,
    pub(super) sweeper: Sweeper,
    pub(super) restart: Restart,
}

impl Store {
    /// An empty store on `node`. `replicas` is the number of copies that it requires.
    pub fn new(node: Node, replicas: Option<usize>, limits: StoreLimits) -> Store {
        // Each part is made from those that it may call. No part knows the store.
        let (throttle, losses, stopped) = (Arc::default(), Arc::default(), Shutdown::new());
        let storage = Storage::new(limits.clone());
        let view = View::new(node.clone(), &storage, replicas, stopped.clone());
        let peers = Peers::new(&view);
        let confirmations = Confirmations::new(&view);
        let guard = PartitionGuard::new(&view, &throttle, &confirmations);
        let legacy = LegacyNodes::new(&view, &storage);
        let lookup = Lookup::new(&view, &peers, &storage, &throttle, &legacy);
        let dedup = Deduplicator::new(&view, &peers, &storage, &lookup);
        let receiver = ReplicaReceiver::new(&view, &storage, &losses, &dedup);
        let coordinator = Coordinator::new(&view, &peers, &storage, &losses, &legacy, &dedup);
        let primary = Primary::new(&view, &storage, &legacy, &lookup, &dedup, &coordinator);
        let writer = Writer::new(&view, &peers, &guard, &primary, limits);
        let expiry = Expiry::new(&view, &storage, &writer);
        let members = Members::new(&view, &peers, &confirmations, &guard, &losses);
        let consensus = Consensus::new(node, view.agreement.clone(), members.clone(), stopped);
        Store {
            oneway: OnewayPuts::new(&view, &storage, &legacy, &lookup, &primary, &writer),
            fetcher: Fetcher::new(&view, &storage, &guard, &lookup, &expiry),
            scanner: Scanner::new(&view, &storage, &throttle, &guard, &lookup, &expiry),
            lister: Lister::new(&view, &peers, &guard),
            exchange: StatusExchange::new(&view, &peers, &members),
            puller: Puller::new(&view, &peers, &storage, &throttle, &losses, &dedup),
            source: PageSource::new(&view, &storage, &throttle, &lookup),
            sweeper: Sweeper::new(&view, &storage, &legacy, &lookup, &receiver),
            restart: Restart::new(&view, &storage, &guard, &dedup, &consensus),
            storage,
            view,
            peers,
            throttle,
            losses,
            confirmations,
            guard,
            legacy,
            lookup,
            dedup,
            receiver,
            coordinator,
            primary,
            writer,
            expiry,
            members,
            consensus,
        }
    }

    /// Requires that the smaller side of a split stops, or that it does not. Called before the node joins.
    pub fn require_stop_on_split(&self, stops: bool) {
        self.view.rebalance().require_stop_on_split(stops);
    }

    /// Keeps the entries in this directory too, and recovers what is there. Called before the node
    /// joins. If it `is_forced`, a network is restored without the members that are missing. Blocks
    /// while the directory is read.
    ///
    /// # Errors
    /// [`Error::Data`]: a file is damaged or cannot be read. [`Error::Io`]: no thread can be started.
    pub fn use_directory(&mut self, directory: Directory, is_forced: bool) -> Result<(), Error> {
        self.restart.use_directory(directory, is_forced)
    }

    /// Looks for the members that this node knew, and for these peers. Called before it joins.
    ///
    /// # Errors
    /// [`Error::Data`]: a peer belongs to another network. [`Error::Io`]: no thread can be started.
    pub fn find_members(&self, peers: &[Location]) -> Result<(), Error> {
        self.restart.find_members(peers)
    }

    /// What the network holds for `key`: the newest acknowledged entry, or a newer one. Blocks
    /// for ten seconds at most.
    ///
    /// # Errors
    /// No owner could be asked in that time.
    pub fn fetch(&self, key: &[u8]) -> Result<Option<Entry>, Refusal> {
        Ok(self.fetcher.fetch_until(key, call_deadline())?)
    }

    /// [`fetch`](Store::fetch) of several keys: of as many of the first ones, at least one, as
    /// have values that fit one message.
    ///
    /// # Errors
    /// No owner of one of them could be asked in time.
    pub fn fetch_many(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Entry>>, Refusal> {
        Ok(self.fetcher.fetch_many(keys)?)
    }

    /// A page of the keys of the network with that prefix, from `cursor` on. Blocks for some ten
    /// seconds at most.
    ///
    /// # Errors
    /// The limit is not positive; another listing takes long; a member does not answer in time.
    pub fn list_keys(&self, prefix: &[u8], cursor: &[u8], limit: i32) -> Result<KeyPage, Refusal> {
        Ok(self.lister.list_keys(prefix, cursor, limit)?)
    }

    /// Writes `value`, or deletes the key without one. Returns when the write is in place on
    /// all owners. Blocks for ten seconds at most.
    ///
    /// # Errors
    /// The key or the value is too long, an owner has no room, or no primary could be reached
    /// in that time. In the last case the write may have taken effect. Use
    /// [`try_write`](Store::try_write) to tell these cases apart.
    pub fn write(&self, key: &[u8], value: Option<Vec<u8>>) -> Result<WriteOutcome, Refusal> {
        Ok(self.try_write(key, value.as_deref(), None)?)
    }

    /// [`write`](Store::write) if the key has that version; 0: if it has no value. Otherwise nothing
    /// is written, and the outcome `is_unmet`.
    ///
    /// # Errors
    /// As for [`write`](Store::write); there are legacy nodes.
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

    /// [`write`](Store::write) of several pairs. Each takes effect by itself, not all at one
    /// time. Of several values of one key the last one stays.
    ///
    /// # Errors
    /// They are too large together: then none is written. Or for each as for one pair.
    pub fn write_many(
        &self,
        pairs: Vec<Mutation>,
    ) -> Result<Vec<Result<WriteOutcome, Refusal>>, Refusal> {
        let requests = pairs.into_iter().map(|pair| self.writer.request(pair));
        let results = self.writer.write_requests(requests.collect())?.into_iter();
        Ok(results.map(|result| result.map_err(String::from)).collect())
    }

    /// Takes the reason why the store had to end, if it had to.
    pub fn failure(&self) -> Option<Error> {
        self.view.failure()
    }

    /// Waits this long before each page that is copied. For tests, which look at a rebalance in
    /// progress.
    #[cfg(feature = "testing")]
    pub fn delay_pages(&self, delay: std::time::Duration) {
        let millis = delay.as_millis() as u64;
        self.puller
            .page_delay
            .store(millis, std::sync::atomic::Ordering::Relaxed);
    }
}
