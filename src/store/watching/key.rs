//! `KeyWaits`: waits for a change of one key, or for a lock to become free.
//!
//! The wait takes place at the key's first live replica, because every write reaches that replica
//! before it is acknowledged. The replica reads the key after each hint, and when the value is due to expire. It
//! also reads the key when the time is up, so a missing hint delays a change but does not lose it.

use std::sync::Arc;
use std::time::Duration;

use super::admission::Admission;
use super::lock_queue::LockQueues;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::base::retry::jittered;
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::types::{Client, MAX_WAIT, in_millis, wait_millis};
use crate::protocol::versions::Entry;
use crate::protocol::wire::from_read_result;
use crate::rpc::caller;
use crate::store::client_reads::fetch::Fetcher;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::rebalance::ReadRoute;
use crate::store::storage::Storage;
use crate::sys::Instant;

/// The pause before a wait is routed again. A change to the rebalance ends the pause early. It is longer than the
/// pause of a read, because a failover affects all idle watchers at the same moment.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The least time between two reads of a value that should have expired. Its primary's clock may be behind.
const EXPIRY_RETRY_MS: i64 = 10;

/// The longest value of which each of thousands of watchers may keep a copy while it waits.
const MAX_KEPT: usize = 16 * 1024;

/// Shared between threads.
pub(super) struct KeyWaits {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    guard: Arc<PartitionGuard>,
    fetcher: Arc<Fetcher>,
    admission: Arc<Admission>,
    queues: LockQueues,
}

impl KeyWaits {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        guard: &Arc<PartitionGuard>,
        fetcher: &Arc<Fetcher>,
        admission: &Arc<Admission>,
    ) -> KeyWaits {
        KeyWaits {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            guard: guard.clone(),
            fetcher: fetcher.clone(),
            admission: admission.clone(),
            queues: LockQueues::new(),
        }
    }

    /// Reads `key` once its version differs from `version`.
    pub fn wait(
        &self,
        key: &[u8],
        version: i64,
        until: Instant,
    ) -> Result<Option<Entry>, StoreError> {
        self.at_replica(
            key,
            || self.wait_here(key, version, until),
            |node| {
                node.wait_as_owner(key.to_vec(), version, millis_until(until))
                    .map(from_read_result)
            },
        )
    }

    /// Returns true once the lock `key` is free and the caller is next.
    pub fn wait_for_lock(
        &self,
        key: &[u8],
        waited: i64,
        until: Instant,
    ) -> Result<bool, StoreError> {
        let began = Instant::now();
        let waited = || waited.saturating_add(began.elapsed().as_millis() as i64);
        self.at_replica(
            key,
            || self.wait_for_lock_here(key, waited(), until),
            |node| node.wait_for_lock(key.to_vec(), waited(), millis_until(until), true),
        )
    }

    /// Waits at the first live replica of `key`, and moves to its successor after a failover.
    fn at_replica<T>(
        &self,
        key: &[u8],
        here: impl Fn() -> Result<T, StoreError>,
        there: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, StoreError> {
        let give_up_at = Instant::now() + MAX_WAIT;
        loop {
            self.admission.check_open()?;
            let changes = self.view.changes();
            let attempt = match self.view.read_route(Key::new(key)) {
                ReadRoute::Remote(_, replica) => self.forward(&replica, &there),
                ReadRoute::Local | ReadRoute::Unavailable => here(),
            };
            match attempt {
                Err(e) if e.kind() == RefusalKind::Unavailable && Instant::now() < give_up_at => (),
                result => return result,
            }
            self.guard.check_serving()?;
            self.view.wait_for_change(changes, jittered(RETRY_PAUSE));
        }
    }

    /// Waits on this node. Returns early if this node stops being the first live replica of `key`, and fails if it is
    /// not that replica at the start.
    pub fn wait_here(
        &self,
        key: &[u8],
        version: i64,
        until: Instant,
    ) -> Result<Option<Entry>, StoreError> {
        // The subscription begins before the first read, so that a write in between leaves a hint.
        let mut hints = self.storage.hints.subscribe(key);
        self.check_local(key)?;
        loop {
            self.admission.check_open()?;
            let entry = self.fetcher.fetch_for_watcher(key)?;
            if visible_version(entry.as_ref()) != version || Instant::now() >= until {
                return Ok(entry);
            }
            // The next read deletes an expired value. Otherwise it would stay until the sweep finds it.
            let expiry = self.expiry_of(entry.as_ref());
            let is_short = entry.as_ref().map_or(0, Entry::value_len) <= MAX_KEPT;
            let kept = is_short.then_some(entry);
            hints.wait(expiry.map_or(until, |expiry| expiry.min(until)));
            if !self.is_local(key) {
                return kept.map_or_else(|| self.fetcher.fetch_for_watcher(key), Ok);
            }
        }
    }

    /// Waits for a lock on this node, on the same terms as [`wait_here`](KeyWaits::wait_here).
    pub fn wait_for_lock_here(
        &self,
        key: &[u8],
        waited: i64,
        until: Instant,
    ) -> Result<bool, StoreError> {
        let mut hints = self.storage.hints.subscribe(key);
        self.check_local(key)?;
        let place = self.queues.join(key, waited);
        // An interruption reaches only the first waiter. Each waiter that leaves then wakes the next.
        while place.wait_until_first(until) && self.is_local(key) {
            self.admission.check_open()?;
            let look_again_at = match self.fetcher.fetch_for_watcher(key)? {
                Some(held) if !held.is_tombstone() => self.expiry_of(Some(&held)).unwrap_or(until),
                // The others need not wait for the write of a caller that was killed or cancelled.
                _ if caller::may_have_left() => return Ok(true),
                free => match place.take_offer(free.map(|tombstone| tombstone.version)) {
                    Ok(()) => return Ok(true),
                    Err(offered_until) => offered_until,
                },
            };
            if Instant::now() >= until {
                break;
            }
            hints.wait(look_again_at.min(until));
        }
        Ok(false)
    }

    fn is_local(&self, key: &[u8]) -> bool {
        self.view.read_route(Key::new(key)) == ReadRoute::Local
    }

    fn check_local(&self, key: &[u8]) -> Result<(), StoreError> {
        if self.is_local(key) {
            return Ok(());
        }
        Err(RefusalKind::Unavailable.because("no replica of the key answered in time"))
    }

    /// Returns when the value of `entry` should be read again because it has expired.
    fn expiry_of(&self, entry: Option<&Entry>) -> Option<Instant> {
        let node = &self.view.node;
        let left = entry?
            .expires_at()?
            .saturating_sub(node.date_of(node.time()));
        in_millis(left.max(EXPIRY_RETRY_MS))
    }

    fn forward<T>(
        &self,
        replica: &ProcessId,
        wait: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, StoreError> {
        let _permit = self.admission.admit_forwarding(&replica.location)?;
        let reply = self.admission.long_polls.call(&replica.location, wait);
        reply.map_err(|error| {
            // A lost connection says nothing about the replica, because the monitor may have closed it.
            if error.refuses_connections() {
                self.peers.on_unreachable(replica, &error);
            }
            let kind = error.refusal_kind().unwrap_or(RefusalKind::Unavailable);
            kind.because(error.to_string())
        })
    }
}

/// Returns the version that clients see, which is 0 for a key without a value.
fn visible_version(entry: Option<&Entry>) -> i64 {
    match entry {
        Some(entry) if !entry.is_tombstone() => entry.version,
        _ => 0,
    }
}

fn millis_until(deadline: Instant) -> i32 {
    wait_millis(deadline.saturating_duration_since(Instant::now()))
}
