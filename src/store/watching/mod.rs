//! Watches: long polls that wait for a change of one key, or of any key with a prefix.
//!
//! The store has no log of all writes, so a watch delivers state and not history. Notifications are only hints,
//! and every state that a watcher sees comes from an ordinary linearizable read. Watches therefore add no rule to
//! the replication protocol.
//!
//! - `key` waits for one key at its first live replica. Other nodes forward the call there.
//! - `lock_queue` orders the waiters of a lock at that replica, so that only the first one watches the key.
//! - `prefix` answers the watchers of a prefix from a `feed`, which follows the commits of all members. A client
//!   therefore needs one connection and no thread for a watch, and it need not be able to reach every member.
//! - `admission` limits the watchers, and holds the connections for long polls between nodes.
//! - `monitor` interrupts the long polls when the members change and when the node stops.
//!
//! This module calls `client_reads`, `partitions`, `cluster` and `storage`.

pub(super) mod admission;
mod feed;
mod key;
pub(super) mod lock_queue;
mod monitor;
mod prefix;

use std::sync::Arc;
use std::time::Duration;

use self::admission::{Admission, Permit};
use self::key::KeyWaits;
use self::monitor::Monitor;
use self::prefix::PrefixWaits;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{ChangedKeys, CommittedKeys};
use crate::protocol::features::Feature;
use crate::protocol::types::MAX_WAIT;
use crate::protocol::versions::Entry;
use crate::rpc::caller;
use crate::store::client_reads::fetch::Fetcher;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::storage::Storage;
use crate::store::storage::key_log::Place;
use crate::sys::Instant;

/// Answers the long polls of clients and of other nodes. Shared between threads.
///
/// Every method blocks for about [`MAX_WAIT`] at most. It fails if this node does not serve, if it has too many
/// watchers, or if some member does not support watches.
pub(crate) struct Watches {
    view: Arc<View>,
    storage: Arc<Storage>,
    guard: Arc<PartitionGuard>,
    admission: Arc<Admission>,
    keys: KeyWaits,
    prefixes: Arc<PrefixWaits>,
    monitor: Arc<Monitor>,
}

impl Watches {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        guard: &Arc<PartitionGuard>,
        fetcher: &Arc<Fetcher>,
    ) -> Watches {
        let admission = Admission::new(&view.node);
        let prefixes = PrefixWaits::new(view, storage, &admission);
        Watches {
            view: view.clone(),
            storage: storage.clone(),
            guard: guard.clone(),
            keys: KeyWaits::new(view, peers, storage, guard, fetcher, &admission),
            monitor: Monitor::new(view, storage, &admission, &prefixes),
            admission,
            prefixes,
        }
    }

    /// Reads `key` once its version differs from `version`, or after `timeout` milliseconds.
    pub fn wait_for_change(
        &self,
        key: &[u8],
        version: i64,
        timeout: i32,
    ) -> Result<Option<Entry>, StoreError> {
        let _permit = self.admit(key)?;
        self.keys.wait(key, version, deadline_after(timeout)?)
    }

    /// Works like [`wait_for_change`](Watches::wait_for_change), but never forwards the call.
    pub fn wait_as_replica(
        &self,
        key: &[u8],
        version: i64,
        timeout: i32,
    ) -> Result<Option<Entry>, StoreError> {
        let _permit = self.admit(key)?;
        self.keys.wait_here(key, version, deadline_after(timeout)?)
    }

    /// Returns true once the lock `key` is free and the caller, who has `waited` for so many milliseconds, is next.
    pub fn wait_for_lock(
        &self,
        key: &[u8],
        waited: i64,
        timeout: i32,
        is_forwarded: bool,
    ) -> Result<bool, StoreError> {
        self.view.require(Feature::Locks)?;
        let (_permit, until) = (self.admit(key)?, deadline_after(timeout)?);
        let _share = caller::address()
            .map(|host| self.admission.admit_waiter(host))
            .transpose()?;
        if is_forwarded {
            return self.keys.wait_for_lock_here(key, waited, until);
        }
        self.keys.wait_for_lock(key, waited, until)
    }

    /// Returns the keys with `prefix` that may have changed anywhere in the cluster since `cursor`.
    pub fn wait_for_prefix(
        &self,
        prefix: &[u8],
        cursor: &[u8],
        timeout: i32,
    ) -> Result<ChangedKeys, StoreError> {
        let _permit = self.admit(prefix)?;
        self.prefixes.wait(prefix, cursor, deadline_after(timeout)?)
    }

    /// Returns the keys with `prefix` that this node has committed since `place`.
    pub fn wait_for_commits(
        &self,
        prefix: &[u8],
        place: Place,
    ) -> Result<CommittedKeys, StoreError> {
        self.prepare(prefix)?;
        let _permit = self.admission.admit_follower()?;
        feed::own_commits(&self.view, &self.storage, &self.admission, prefix, place)
    }

    /// Returns the number of long polls that are waiting on this node.
    pub fn waiting_calls(&self) -> usize {
        self.admission.waiting_calls()
    }

    fn admit(&self, key: &[u8]) -> Result<Permit<'_>, StoreError> {
        self.prepare(key)?;
        self.admission.admit_call()
    }

    /// Checks that this node can serve a long poll for `key`, and makes sure that the poll can be interrupted.
    fn prepare(&self, key: &[u8]) -> Result<(), StoreError> {
        self.view.require(Feature::Watches)?;
        self.storage.limits.check_sizes(key.len(), 0)?;
        self.guard.check_serving()?;
        self.monitor.start()
    }
}

/// Returns the end of a long poll whose caller allows it `timeout` milliseconds.
pub(super) fn deadline_after(timeout: i32) -> Result<Instant, StoreError> {
    let Ok(millis) = u64::try_from(timeout) else {
        let reason = format!("the timeout is {timeout} ms; it must not be negative");
        return Err(RefusalKind::Invalid.because(reason));
    };
    Ok(Instant::now() + Duration::from_millis(millis).min(MAX_WAIT))
}
