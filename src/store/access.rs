//! The store's operations in the form that a protocol above the store needs: with typed errors, in batches,
//! and without blocking where that is possible. All expiry times here are dates in milliseconds since 1970.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub(crate) use super::client_reads::walk::Walk;
pub(crate) use super::cluster::situation::Situation;
use super::consensus::LeaseStatus;
pub(crate) use super::replica_reads::Purpose;
use super::replica_reads::{Answer, ForwardedRead};
pub(crate) use super::storage::notices::RENEWAL as NOTICE_RENEWAL;
use super::store::Store;
pub(crate) use super::table::{Count, OVERHEAD as ROW_OVERHEAD};
pub(crate) use super::transactions::{Outcome, Seen, Transaction};
pub(crate) use super::writing::turns::Turn;
use super::writing::writer::{MAX_WRITES, OpenWrites, Written, start_clock};
use crate::base::collector::Collector;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{KeyPage, RingKeys};
use crate::node::Node;
use crate::protocol::databases::DATABASES;
use crate::protocol::features::Feature;
use crate::protocol::large::{Attachment, sizes};
use crate::protocol::lifetime::Lifetime;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::request::{Terms, WriteRequest};
use crate::protocol::scan::pages::Priority;
use crate::protocol::versions::{Entry, Value};
use crate::rpc::batcher::SendMode;
use crate::sys::Instant;

/// How long an operation of the store keeps trying.
pub(crate) const OPERATION_TIMEOUT: Duration = crate::protocol::types::CALL_TIMEOUT;

/// What a read has found for one key.
pub(crate) enum Found {
    Entry(Option<Entry>),
    /// The reader had no room for the value, which has this length.
    Dropped(usize),
}

/// Reserves memory for a value of the given length, and returns false if there is none. It must not block.
pub(crate) trait HasRoom: Fn(usize) -> bool + Clone + Send + 'static {}

impl<F: Fn(usize) -> bool + Clone + Send + 'static> HasRoom for F {}

impl Found {
    fn of(entry: Option<Entry>, has_room: impl Fn(usize) -> bool) -> Found {
        match &entry {
            Some(entry) if !has_room(entry.value_len()) => Found::Dropped(entry.value_len()),
            _ => Found::Entry(entry),
        }
    }
}

/// Reads and writes of many clients that are started together, so that they share their messages and syncs. Each
/// client's results arrive by themselves. No method blocks. The callbacks may run on any thread, and must not block.
pub(crate) struct Calls<'a> {
    pub store: &'a Store,
    reads: Vec<ForwardedRead>,
    writes: Vec<OpenWrites>,
}

impl<'a> Calls<'a> {
    pub fn new(store: &'a Store) -> Calls<'a> {
        Calls {
            store,
            reads: Vec::new(),
            writes: Vec::new(),
        }
    }

    /// Adds one attempt to read `keys`. The result of a key is None if only a blocking read can tell.
    ///
    /// `has_room` gets the length of each value that may be a copy. If it returns false, the value is dropped at once.
    pub fn read(
        &mut self,
        keys: &[KeyBytes],
        purpose: Purpose,
        has_room: impl HasRoom,
    ) -> Collector<Found> {
        let (fetcher, found) = (&self.store.fetcher, Collector::with_capacity(keys.len()));
        for key in keys {
            let (key, slot) = (Key::new(key), found.add_slot());
            if let Some(entry) = fetcher.dated_entry_at_hand(key, purpose) {
                // The table shares a large value with its readers.
                let has_room = |length| length >= Value::MIN_MAPPED || has_room(length);
                slot.fill(Some(Found::of(entry, has_room)));
            } else if let Some(route) = fetcher.direct_route(key) {
                let has_room = has_room.clone();
                let on_answer = move |answer: Answer| {
                    slot.fill(answer.map(|entry| Found::of(entry, &has_room)))
                };
                self.reads
                    .push(fetcher.prepare_fetch(key, route, on_answer));
            } else {
                slot.fill(None);
            }
        }
        found
    }

    /// Adds writes of distinct keys that the store [accepts at once](Store::accepts_at_once).
    pub fn write(
        &mut self,
        mut writes: Vec<WriteRequest>,
        on_done: impl FnOnce(Vec<Written>) + Send + 'static,
    ) {
        start_clock(&mut writes, OPERATION_TIMEOUT);
        self.writes.push(self.store.writer.open(writes, on_done));
    }

    pub fn start(self) {
        self.store
            .lookup
            .start_reads(self.reads, SendMode::Background);
        self.store.writer.send(self.writes, SendMode::Background);
    }
}

impl Store {
    /// Returns the node on which the store runs.
    pub(crate) fn local_node(&self) -> &Node {
        &self.view.node
    }

    /// Returns true if clients should come to this node. Blocks only briefly.
    pub(crate) fn serves_clients(&self) -> bool {
        let (view, node) = (&self.view, &self.view.node);
        let is_in_service = node.has_joined()
            && !node.is_out_of_service()
            && !node.endpoint().shutdown().is_requested();
        is_in_service
            && view.routing().is_serving()
            && view.has_quorum()
            && self.guard.wait().is_none()
            && view.rebalance().facts().is_store_held()
    }

    pub(crate) fn situation(&self) -> Situation {
        Situation::of(&self.view)
    }

    pub(crate) fn lease_status(&self) -> Option<Arc<LeaseStatus>> {
        self.view.agreement.lease_status()
    }

    /// Returns the present date on the clock by which values expire.
    pub(crate) fn date(&self) -> i64 {
        self.view.node.date_of(self.view.node.time())
    }

    /// Returns the lifetime that gives a value exactly this expiry date, however long its write takes.
    pub(crate) fn lifetime_until(&self, date: i64) -> Option<Lifetime> {
        let node = &self.view.node;
        let time = date.saturating_sub(node.date_of(0));
        Lifetime::exactly(time, time.saturating_sub(node.time()))
    }

    /// Returns the length of the longest value that this node accepts.
    pub(crate) fn max_value(&self) -> usize {
        self.storage.limits.value
    }

    /// Returns the size up to which a collection may grow.
    pub(crate) fn max_collection(&self) -> usize {
        self.storage.max_collection()
    }

    /// Returns true if a changed value of this size should be written as a large value. `is_large` says whether it is
    /// one already.
    pub(crate) fn prefers_large(&self, size: usize, is_large: bool) -> bool {
        if size > self.max_value() {
            true
        } else if is_large {
            size >= sizes().large_value / 2
        } else {
            self.large_values.should_convert(size)
        }
    }

    /// Returns the most bytes that a large value and its patch may add to a message.
    pub(crate) fn max_linked(&self) -> usize {
        self.view.max_stored()
    }

    /// Returns the estimated memory that this node's keys and values use, and its limit if there is one.
    pub(crate) fn memory(&self) -> (usize, Option<usize>) {
        let limit = self.storage.limits.memory;
        let limit = (limit != usize::MAX).then_some(limit);
        (self.storage.table.bytes(), limit)
    }

    /// Returns the number of expired values that this node has set out to delete or replace as their primary.
    pub(crate) fn expired_values(&self) -> u64 {
        self.storage.expired.load(Relaxed)
    }

    /// Returns the number of live nodes that are sure to hold an acknowledged write of any key.
    pub(crate) fn live_replicas(&self) -> usize {
        let (routing, ring) = (self.view.routing().clone(), self.view.node.ring());
        let members = routing.current().members();
        let members = members.map(|member| ring.contains(&member.location));
        let (live, down): (Vec<bool>, Vec<bool>) = members.partition(|is_live| *is_live);
        let replicas = routing.replicas().unwrap_or(0);
        let replicas = replicas.min(live.len() + down.len());
        replicas.saturating_sub(down.len())
    }

    /// Returns the value of `key`, or the lack of one, if this node can tell at once. Never blocks.
    pub(crate) fn value_at_hand(&self, key: &[u8]) -> Option<Option<Value>> {
        let entry = self.fetcher.entry_at_hand(Key::new(key), Purpose::Value)?;
        Some(entry.and_then(|entry| entry.value))
    }

    /// Works like [`value_at_hand`](Store::value_at_hand), but lends the value to `inspect`, which must be quick.
    pub(crate) fn inspect_at_hand<T>(
        &self,
        key: &[u8],
        inspect: impl Fn(Option<(&[u8], Option<&Attachment>)>) -> T,
    ) -> Option<T> {
        self.fetcher.inspect_at_hand(Key::new(key), inspect)
    }

    /// Returns the length of this node's copy of a value, or 0 if it has none. Never blocks.
    pub(crate) fn local_length(&self, key: &[u8]) -> usize {
        let held = self.storage.table.look_up(Key::new(key));
        held.map_or(0, |held| held.entry.value_len())
    }

    /// Advances the clock by which [`idle_time`](Store::idle_time) dates reads. Call this several times a second.
    pub(crate) fn tick(&self) {
        self.storage.table.tick();
    }

    /// Returns the time since this node last read or wrote the value of `key`, if it is a replica. Never blocks.
    pub(crate) fn idle_time(&self, key: &[u8]) -> Option<Duration> {
        let key = Key::new(key);
        if !self.view.routing().is_current_replica(key) {
            return None;
        }
        self.storage.table.idle_time(key, self.view.node.time())
    }

    /// Reads one key. Blocks until the deadline at most.
    pub(crate) fn read(
        &self,
        key: &[u8],
        purpose: Purpose,
        deadline: Instant,
    ) -> Result<Option<Entry>, StoreError> {
        if Instant::now() >= deadline {
            return Err(RefusalKind::Unavailable.because("the keys could not be read in time"));
        }
        self.fetcher.fetch_until(key, deadline, purpose)
    }

    /// Makes one attempt to read each key, and blocks for one call at most.
    pub(crate) fn try_read(
        &self,
        keys: &[KeyBytes],
        purpose: Purpose,
        has_room: impl HasRoom,
    ) -> Vec<Option<Found>> {
        let mut calls = Calls::new(self);
        let found = calls.read(keys, purpose, has_room);
        self.lookup.start_reads(calls.reads, SendMode::MayBlock);
        found.wait()
    }

    /// Returns the values that `keys` have had at one instant, if this node can tell at once. Never blocks.
    pub(crate) fn values_at_hand(
        &self,
        keys: &[KeyBytes],
        max_bytes: usize,
    ) -> Option<Vec<Option<Value>>> {
        let keys = Vec::from_iter(keys.iter().map(|key| Key::new(key)));
        let entries = self.fetcher.entries_at_hand(&keys, max_bytes)?;
        Some(entries.into_iter().map(|entry| entry?.value).collect())
    }

    /// Returns a transaction, which begins no attempt after `deadline`.
    pub(crate) fn transaction(&self, deadline: Instant) -> Transaction<'_> {
        Transaction::new(&self.transactions, deadline)
    }

    /// Returns true if a transaction can be expected to work on all these keys. A key that absent members may hold
    /// takes only writes that do not depend on its value. Never blocks.
    pub(crate) fn can_transact<'k>(&self, mut keys: impl Iterator<Item = &'k [u8]>) -> bool {
        let hidden = &self.guard.hidden;
        self.view.require(Feature::Transactions).is_ok()
            && (hidden.check_all_keys().is_ok()
                || keys.all(|key| hidden.check_entry(Key::new(key), None).is_ok()))
    }

    pub(crate) fn can_transact_on_all_keys(&self) -> bool {
        self.view.require(Feature::Transactions).is_ok()
            && self.guard.hidden.check_all_keys().is_ok()
    }

    /// Checks that a key is short enough to be written.
    pub(crate) fn check_key(&self, key: &[u8]) -> Result<(), StoreError> {
        self.storage.limits.check_sizes(key.len(), 0)
    }

    /// Works like [`Calls::read`], but blocks until it has read all keys.
    pub(crate) fn read_some(
        &self,
        keys: &[KeyBytes],
        purpose: Purpose,
        has_room: impl HasRoom,
        deadline: Instant,
    ) -> Result<Vec<Found>, StoreError> {
        let mut found = self.try_read(keys, purpose, has_room.clone());
        let mut open = Vec::from_iter((0..keys.len()).filter(|index| found[*index].is_none()));
        while !open.is_empty() {
            let rest = Vec::from_iter(open.iter().map(|index| Key::new(&keys[*index])));
            let entries = self.fetcher.fetch_first(&rest, deadline, purpose)?;
            for (index, entry) in open.drain(..entries.len()).zip(entries) {
                found[index] = Some(Found::of(entry, &has_room));
            }
        }
        Ok(found.into_iter().flatten().collect())
    }

    /// Waits for a turn to write `key`, and reads it. Returns None if only [`read`](Store::read) can tell.
    pub(crate) fn read_in_turn(&self, key: &[u8], turn: Turn) -> Option<Option<Entry>> {
        self.turn_taker.take(key, turn)
    }

    /// Ends a turn whose write will not be made.
    pub(crate) fn give_up_turn(&self, key: &[u8], turn: Turn) {
        self.turn_taker.give_up(key, turn.write);
    }

    /// Creates a write for [`Calls::write`] or [`write_all`](Store::write_all), which give it its deadline. It needs an
    /// id of its own only if it ends a [`Turn`].
    pub(crate) fn request(&self, key: &[u8], value: Option<Value>, terms: Terms) -> WriteRequest {
        self.writer.undated_request(key, value, terms)
    }

    /// Returns true if [`Calls::write`] can take these writes. Otherwise they need [`write_all`](Store::write_all),
    /// which waits or says what is wrong.
    pub(crate) fn accepts_at_once(&self, writes: &[WriteRequest]) -> bool {
        writes.len() <= MAX_WRITES
            && writes.iter().all(|write| self.writer.fits(write))
            && self.guard.admits_call_at_once()
    }

    /// Makes writes of distinct keys, and returns their results in order. Each write succeeds or fails alone.
    ///
    /// Many writes may take longer than [`OPERATION_TIMEOUT`] in total. Once one has timed out, no more are started.
    pub(crate) fn write_all(&self, writes: Vec<WriteRequest>) -> Vec<Written> {
        self.writer.write_all(writes, OPERATION_TIMEOUT)
    }

    pub(crate) fn walk<'a>(
        &'a self,
        prefix: &'a [u8],
        priority: Priority,
    ) -> Result<Walk<'a>, StoreError> {
        self.guard.admit_call()?;
        Ok(Walk::new(&self.lister.cluster, prefix, priority))
    }

    /// Returns the first `limit` keys that start with `prefix` and are not smaller than `first`, in byte order.
    pub(crate) fn list_sorted(
        &self,
        prefix: &[u8],
        first: &[u8],
        limit: i32,
    ) -> Result<KeyPage, StoreError> {
        self.lister.list_keys(prefix, first, limit)
    }

    /// Returns up to `limit` keys that start with `prefix`, in ring order from `first` on.
    pub(crate) fn list_from(
        &self,
        first: Key<'_>,
        prefix: &[u8],
        limit: usize,
    ) -> Result<RingKeys, StoreError> {
        self.lister.list_from(first, prefix, limit)
    }

    /// Counts the keys of each database in the whole cluster, without a scan.
    pub(crate) fn count_keys(&self, deadline: Instant) -> Result<[Count; DATABASES], StoreError> {
        self.lister.count_keys(deadline)
    }

    /// Checks that all members keep the databases apart. Never blocks.
    pub(crate) fn require_databases(&self) -> Result<(), StoreError> {
        self.view.require(Feature::Databases)
    }

    /// Checks that collections can be created. Never blocks.
    pub(crate) fn require_collections(&self) -> Result<(), StoreError> {
        self.view.require(Feature::Collections)
    }
}
