//! `Fetcher`: answers a client's read of one key or several keys.
//!
//! [`Fetcher::fetch_until`] and [`Fetcher::fetch_many`] handle every case, and block until they have an answer.
//! The other methods are shortcuts for the common cases. The caller first tries
//! [`Fetcher::entry_at_hand`], and then forwards the read along [`Fetcher::direct_route`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use log::debug;

use super::flat::first_that_fit;
use crate::base::refusal::StoreError;
use crate::protocol::large::Attachment;
use crate::protocol::placement::{Key, KeyBytes, ProcessId};
use crate::protocol::transactions::Intent;
use crate::protocol::types::{TOMBSTONE_LIFE, call_deadline};
use crate::protocol::versions::{Entry, Value};
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::intents::resolver::Resolver;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::partitions::hidden_keys::check_entry_in;
use crate::store::rebalance::{ReadRoute, Routing};
use crate::store::replica_reads::{Answer, ForwardedRead, Lookup, Purpose, cut_to_reply};
use crate::store::table::Row;
use crate::store::writing::expiry::Expiry;
use crate::sys::Instant;

/// The longest value that is copied for a caller who must not wait, in bytes.
const MAX_QUICK_COPY: usize = 4096;

/// Answers the reads of this node's clients. Shared between threads.
pub(crate) struct Fetcher {
    view: Arc<View>,
    throttle: Arc<Throttle>,
    guard: Arc<PartitionGuard>,
    lookup: Arc<Lookup>,
    expiry: Arc<Expiry>,
    resolver: Arc<Resolver>,
}

impl Fetcher {
    pub fn new(
        view: &Arc<View>,
        throttle: &Arc<Throttle>,
        guard: &Arc<PartitionGuard>,
        lookup: &Arc<Lookup>,
        expiry: &Arc<Expiry>,
        resolver: &Arc<Resolver>,
    ) -> Arc<Fetcher> {
        Arc::new(Fetcher {
            view: view.clone(),
            throttle: throttle.clone(),
            guard: guard.clone(),
            lookup: lookup.clone(),
            expiry: expiry.clone(),
            resolver: resolver.clone(),
        })
    }

    /// Returns the latest committed entry of `key`. Blocks until the deadline at most.
    ///
    /// # Errors
    /// Fails if this node may not serve clients, if no replica answers in time, if an expired value cannot be
    /// deleted in time, or if the key is not found and may exist on a lost member.
    pub fn fetch_until(
        &self,
        key: &[u8],
        deadline: Instant,
        purpose: Purpose,
    ) -> Result<Option<Entry>, StoreError> {
        self.guard.admit_call()?;
        let entries = self.read_unexpired(&[Key::new(key)], deadline, purpose)?;
        let entry = entries.into_iter().next().flatten();
        log_found(key, entry.as_ref());
        Ok(entry)
    }

    /// Works like [`fetch_until`](Fetcher::fetch_until), but does not count as a call, because an idle watcher
    /// does not keep the node busy.
    pub fn fetch_for_watcher(&self, key: &[u8]) -> Result<Option<Entry>, StoreError> {
        let entries = self.read_unexpired(&[Key::new(key)], call_deadline(), Purpose::Version)?;
        Ok(entries.into_iter().next().flatten())
    }

    /// Returns the placement and the replica to which a read of `key` can be forwarded. Without them, the caller must
    /// use [`fetch_until`](Fetcher::fetch_until).
    pub fn direct_route(&self, key: Key<'_>) -> Option<(u64, ProcessId)> {
        // Only `fetch_until` can consult legacy nodes, or tell the client why a call is refused.
        if self.view.node.has_legacy() || !self.guard.admits_call_at_once() {
            return None;
        }
        match self.view.read_route(key) {
            ReadRoute::Remote(placement_id, replica) => Some((placement_id, replica)),
            ReadRoute::Local | ReadRoute::Unavailable => None,
        }
    }

    /// Reads `key` from this node's table, if that needs no message and no wait. The expiry stays in cluster time.
    pub fn entry_at_hand(&self, key: Key<'_>, purpose: Purpose) -> Answer {
        self.read_at_hand(key, purpose, |row| row.entry())
    }

    /// Works like [`entry_at_hand`](Fetcher::entry_at_hand), but returns what `inspect` makes of the value, which is
    /// not copied. `inspect` runs under a lock of the table, and must be quick.
    pub fn inspect_at_hand<T>(
        &self,
        key: Key<'_>,
        inspect: impl Fn(Option<(&[u8], Option<&Attachment>)>) -> T,
    ) -> Option<T> {
        let mut result = None;
        self.read_at_hand(key, Purpose::Value, |row| {
            if row.is_internal() {
                return row.entry();
            }
            let value = (!row.is_tombstone).then(|| row.value());
            result = Some(inspect(value.map(|value| (value, row.attachment()))));
            // The checks of a read need only the version and the expiry.
            Entry {
                version: row.version,
                value: value.map(|_| Value::of(b"", b"").until(row.expires_at())),
            }
        })?;
        Some(result.unwrap_or_else(|| inspect(None)))
    }

    fn read_at_hand(
        &self,
        key: Key<'_>,
        purpose: Purpose,
        copy: impl FnOnce(&Row<'_>) -> Entry,
    ) -> Answer {
        let routing = self.view.routing();
        let entry = self.lookup.local.read(&routing, key, purpose, copy)?;
        if !self.is_final_answer(&routing, key, entry.as_ref()) {
            return None;
        }
        self.throttle.record_call();
        self.lookup.local_reads.fetch_add(1, Relaxed);
        log_found(key.bytes, entry.as_ref());
        Some(entry)
    }

    /// Works like [`entry_at_hand`](Fetcher::entry_at_hand) for the entries that `keys` have had at one instant, if
    /// their values have at most `max_bytes`. No key has changed between the two times that it is read.
    pub fn entries_at_hand(
        &self,
        keys: &[Key<'_>],
        max_bytes: usize,
    ) -> Option<Vec<Option<Entry>>> {
        let (routing, began) = (self.view.routing(), Instant::now());
        let entries = self
            .lookup
            .local
            .read_at_one_instant(&routing, keys, max_bytes)?;
        let mut found = keys.iter().zip(&entries);
        if !found.all(|(key, entry)| self.is_final_answer(&routing, *key, entry.as_ref()))
            || began.elapsed() >= TOMBSTONE_LIFE
        {
            return None;
        }
        self.throttle.record_call();
        self.lookup
            .local_reads
            .fetch_add(keys.len() as u64, Relaxed);
        Some(entries)
    }

    /// Like [`entry_at_hand`](Fetcher::entry_at_hand), but the expiry is a date. Returns None if the conversion would
    /// have to copy a long value, which happens after the wall clock has been set.
    pub fn dated_entry_at_hand(&self, key: Key<'_>, purpose: Purpose) -> Answer {
        let entry = self.entry_at_hand(key, purpose)?;
        if let Some(entry) = &entry
            && entry.value_len() > MAX_QUICK_COPY
            && entry
                .expires_at()
                .is_some_and(|time| self.view.node.date_of(time) != time)
        {
            return None;
        }
        Some(entry.map(|entry| self.with_expiry_date(entry)))
    }

    /// Returns a read from another replica, for [`Lookup::start_reads`]. `on_answer` may be called on any thread. It
    /// gets None if only [`fetch_until`](Fetcher::fetch_until) can tell.
    pub fn prepare_fetch(
        self: &Arc<Self>,
        key: Key<'_>,
        route: (u64, ProcessId),
        on_answer: impl FnOnce(Answer) + Send + 'static,
    ) -> ForwardedRead {
        let (fetcher, point, bytes) = (self.clone(), key.point, KeyBytes::from(key.bytes));
        let returns = self.view.routing().returns;
        self.lookup.prepare_read(key.bytes, route, move |answer| {
            let key = Key {
                point,
                bytes: &bytes,
            };
            on_answer(answer.and_then(|entry| fetcher.accept_forwarded(key, entry, returns)));
        })
    }

    /// Turns another replica's entry into the answer for a client, if that is possible at once. `returns` is the
    /// routing's count of returns from before the read.
    pub fn accept_forwarded(&self, key: Key<'_>, entry: Option<Entry>, returns: u64) -> Answer {
        if let Some(entry) = &entry {
            self.lookup.local.on_committed(key, entry.version);
        }
        let routing = self.view.routing();
        if self.is_final_answer(&routing, key, entry.as_ref()) && routing.returns == returns {
            log_found(key.bytes, entry.as_ref());
            return Some(entry.map(|entry| self.with_expiry_date(entry)));
        }
        None
    }

    /// Returns true if a replica's answer can be passed to the client at once. That is not the case if the value
    /// has expired or is an intent, if this node is waiting, or if absent members may hold the key's real entry.
    fn is_final_answer(&self, routing: &Routing, key: Key<'_>, entry: Option<&Entry>) -> bool {
        let expiry = entry.and_then(Entry::expires_at);
        let has_expired = expiry.is_some_and(|time| time <= self.view.node.time());
        !has_expired
            && Intent::of(entry).is_none()
            && routing.wait.is_none()
            && check_entry_in(routing, key, entry).is_ok()
    }

    /// Returns the latest committed entries of as many keys as fit in one reply, starting with the first key.
    /// The first key is always answered.
    ///
    /// # Errors
    /// Fails if any of the keys cannot be read, for the same reasons as [`fetch_until`](Fetcher::fetch_until).
    pub fn fetch_many(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Entry>>, StoreError> {
        let keys: Vec<Key<'_>> = keys.iter().map(|key| Key::new(key.as_ref())).collect();
        self.fetch_first(&keys, call_deadline(), Purpose::Version)
            .map(first_that_fit)
    }

    /// Works like [`fetch_many`](Fetcher::fetch_many), with a deadline.
    pub fn fetch_first(
        &self,
        keys: &[Key<'_>],
        deadline: Instant,
        purpose: Purpose,
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        self.guard.admit_call()?;
        let returns = self.view.routing().returns;
        let first = self.lookup.read_first(keys, deadline, purpose)?;
        let mut entries =
            self.without_expired(&keys[..first.len()], first, returns, deadline, purpose)?;
        cut_to_reply(&mut entries);
        Ok(entries)
    }

    /// Returns the latest committed entries of these keys, after their expired values have been deleted.
    fn read_unexpired(
        &self,
        keys: &[Key<'_>],
        deadline: Instant,
        purpose: Purpose,
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        let returns = self.view.routing().returns;
        let entries = self.lookup.read_latest(keys, deadline, purpose)?;
        self.without_expired(keys, entries, returns, deadline, purpose)
    }

    /// Turns the `entries` that have been read for `keys` into the entries that a client may see. `returns` is
    /// the routing's count of returns from before that read.
    fn without_expired(
        &self,
        keys: &[Key<'_>],
        mut entries: Vec<Option<Entry>>,
        mut returns: u64,
        deadline: Instant,
        purpose: Purpose,
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        // An expired value is deleted instead of just being hidden. Otherwise a node with a slower clock could
        // return the value after this node has reported it as missing.
        //
        // The primary's clock decides, and the primary may keep the value. Each version is therefore submitted
        // only once. The set includes the version, because another expired value may replace the first.
        let mut submitted = BTreeSet::new();
        loop {
            self.resolver
                .resolve(keys, &mut entries, purpose, deadline)?;
            let now = self.view.node.time();
            let mut expired = Vec::new();
            for (key, entry) in keys.iter().zip(&entries) {
                let Some(entry) = entry else {
                    continue;
                };
                // Mutation: `submitted.insert((*key, entry.version))` → `submitted.insert((*key, 0))`
                // fails `took_the_place`.
                if entry.has_expired(now) && submitted.insert((*key, entry.version)) {
                    expired.push(key.bytes);
                }
            }
            // If absent members may hold a key's real entry, it is read again once they have returned.
            let mut found = keys.iter().zip(&entries);
            let hidden = &self.guard.hidden;
            if let Some((key, entry)) =
                found.find(|(key, entry)| hidden.check_entry(**key, entry.as_ref()).is_err())
            {
                hidden.wait_for_entry(*key, entry.as_ref(), deadline)?;
            // Mutation: `expired.is_empty()` → `true` fails `has_expired_is_not_read`.
            } else if expired.is_empty() && self.view.routing().returns == returns {
                break;
            }
            self.expiry.expire(expired.into_iter(), deadline)?;
            returns = self.view.routing().returns;
            entries = self.lookup.read_latest(keys, deadline, purpose)?;
        }
        let for_client = |entry: Option<Entry>| entry.map(|entry| self.with_expiry_date(entry));
        Ok(entries.into_iter().map(for_client).collect())
    }

    /// Converts the expiry time of an entry from cluster time to the wall-clock date that a client expects.
    fn with_expiry_date(&self, mut entry: Entry) -> Entry {
        let date = entry.expires_at().map(|time| self.view.node.date_of(time));
        if date != entry.expires_at() {
            entry.value = entry.value.map(|value| value.until(date));
        }
        entry
    }
}

/// Logs `found KEY`, as the original program of 2009 does, if the key has a value.
fn log_found(key: &[u8], entry: Option<&Entry>) {
    if entry.is_some_and(|entry| !entry.is_tombstone()) {
        debug!("found {}", Key::new(key));
    }
}
