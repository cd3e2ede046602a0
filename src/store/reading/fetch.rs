//! `Fetcher`: answers a client's read of one key or of several.

use std::collections::BTreeSet;
use std::sync::Arc;

use log::debug;

use crate::refusal::StoreError;
use crate::store::cluster::view::View;
use crate::store::lookup::{Lookup, cut_to_reply};
use crate::store::partitions::guard::PartitionGuard;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::ReadRoute;
use crate::store::storage::Storage;
use crate::store::types::call_deadline;
use crate::store::versions::Entry;
use crate::store::writing::expiry::Expiry;
use crate::sys::{Instant, thread};

/// Accepts the reads of this node's clients. Shared by threads.
pub(crate) struct Fetcher {
    view: Arc<View>,
    storage: Arc<Storage>,
    guard: Arc<PartitionGuard>,
    lookup: Arc<Lookup>,
    expiry: Arc<Expiry>,
}

impl Fetcher {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        guard: &Arc<PartitionGuard>,
        lookup: &Arc<Lookup>,
        expiry: &Arc<Expiry>,
    ) -> Arc<Fetcher> {
        Arc::new(Fetcher {
            view: view.clone(),
            storage: storage.clone(),
            guard: guard.clone(),
            lookup: lookup.clone(),
            expiry: expiry.clone(),
        })
    }

    /// The newest acknowledged entry of `key`, or a newer one. Blocks until the deadline at most.
    ///
    /// # Errors
    /// No owner could be asked until then.
    pub fn fetch_until(&self, key: &[u8], deadline: Instant) -> Result<Option<Entry>, StoreError> {
        let held = self.read_for_client(&[Key::new(key)], deadline)?;
        let held = held.into_iter().next().flatten();
        log_found(key, held.as_ref());
        Ok(held)
    }

    /// Where `key` is read first. Unavailable if only [`fetch_until`](Fetcher::fetch_until) can answer.
    pub fn direct_route(&self, key: Key<'_>) -> ReadRoute {
        match !self.view.node.has_legacy() && self.guard.admit_call().is_ok() {
            true => self.view.read_route(key),
            false => ReadRoute::Unavailable,
        }
    }

    /// The entry of a key that is still read here, if its write is finished and it does not expire. Never blocks.
    pub fn lasting_entry(&self, key: Key<'_>) -> Option<Entry> {
        let held = self.storage.table.look_up(key);
        let held = held.filter(|held| held.is_finished && held.entry.expires_at().is_none())?;
        if self.view.read_route(key) != ReadRoute::Local {
            return None;
        }
        log_found(key.bytes, Some(&held.entry));
        Some(held.entry)
    }

    /// Starts the read of a key at that other owner in that placement. `on_done` gets the result, on any
    /// thread. Blocks for one call at most.
    pub fn start_fetch(
        self: &Arc<Self>,
        key: &[u8],
        owner: (u64, NodeId),
        on_done: impl FnOnce(Result<Option<Entry>, StoreError>) + Send + 'static,
    ) {
        let (fetcher, asked, deadline) = (self.clone(), key.to_vec(), call_deadline());
        self.lookup.start_read(key, owner, move |answer| {
            if let Some(held) = answer.filter(|held| fetcher.may_answer(held.as_ref())) {
                log_found(&asked, held.as_ref());
                return on_done(Ok(held.map(|entry| fetcher.dated(entry))));
            }
            // It takes longer. Without a thread the connection is closed.
            let thread = thread::Builder::new().name("reader".into());
            let _ = thread.spawn(move || on_done(fetcher.fetch_until(&asked, deadline)));
        });
    }

    /// Is this what a client gets, or is there more to do? What has expired is deleted first.
    fn may_answer(&self, held: Option<&Entry>) -> bool {
        held.map_or_else(
            || self.guard.check_missing().is_ok(),
            |entry| !entry.has_expired(self.view.node.time()),
        )
    }

    /// The entries of several keys: of as many of the first ones, at least one, as
    /// have values that fit one message.
    ///
    /// # Errors
    /// No owner of one of them could be asked in time.
    pub fn fetch_many(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Entry>>, StoreError> {
        let keys: Vec<Key<'_>> = keys.iter().map(|key| Key::new(key.as_ref())).collect();
        let mut held = self.read_for_client(&keys, call_deadline())?;
        cut_to_reply(&mut held);
        Ok(held)
    }

    /// The newest acknowledged entries of these keys, or newer ones.
    fn read_for_client(
        &self,
        keys: &[Key<'_>],
        deadline: Instant,
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        self.guard.admit_call()?;
        let mut held = self.lookup.read_latest(keys, deadline, true)?;
        // What the clock of its primary lets live stays, and is not asked for twice.
        let mut asked = BTreeSet::new();
        loop {
            let now = self.view.node.time();
            let mut expired = Vec::new();
            for (key, entry) in keys.iter().zip(&held) {
                let entry = entry.as_ref().filter(|entry| entry.has_expired(now));
                if entry.is_some_and(|entry| asked.insert((*key, entry.version))) {
                    expired.push(key.bytes);
                }
            }
            if expired.is_empty() {
                break;
            }
            self.expiry.expire(expired.into_iter(), deadline)?;
            held = self.lookup.read_latest(keys, deadline, true)?;
        }
        if held.iter().any(Option::is_none) {
            self.guard.wait_for_missing(deadline)?;
        }
        Ok(held
            .into_iter()
            .map(|held| Some(self.dated(held?)))
            .collect())
    }

    /// An entry as a client gets it: with the date of its expiry.
    fn dated(&self, mut entry: Entry) -> Entry {
        let date = entry.expires_at().map(|time| self.view.node.date_of(time));
        if date != entry.expires_at() {
            entry.value = entry.value.map(|value| value.until(date));
        }
        entry
    }
}

fn log_found(key: &[u8], held: Option<&Entry>) {
    if held.is_some_and(|entry| !entry.is_tombstone()) {
        debug!("found {}", Key::new(key));
    }
}
