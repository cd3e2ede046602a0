//! Makes calls to legacy nodes, with short timeouts and a new connection for each group of calls.
//!
//! A legacy node serves one connection until it closes, and it serves no one while it forwards a call. A failed
//! call therefore says little about the node's health, but it does cost the caller time. After a failure, the
//! node is skipped for a moment. A suspected node is skipped too, so a read does not wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::lag_tracker::LagTracker;
use super::puts::{WaitingPut, WaitingPuts};
use super::ring::{check_ring, legacy_owner};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::locator::TBaseSyncClient;
use crate::protocol::collections::to_flat;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::Key;
use crate::protocol::transactions::is_internal;
use crate::protocol::types::Client;
use crate::protocol::versions::{Entry, Value, written_at};
use crate::rpc::dialer::Timeouts;
use crate::store::cluster::view::View;
use crate::store::storage::Storage;
use crate::sys::{Instant, Mutex};

/// The timeouts for each call to a legacy node. A read makes at most two calls to a node that does not reply.
pub(super) const TIMEOUTS: Timeouts = Timeouts::of_millis(200, 300);

/// The timeouts for the final handoff to legacy nodes. They are longer because no client is waiting and values
/// may be large.
pub(super) const HANDOVER_TIMEOUTS: Timeouts = Timeouts::of_millis(200, 5_000);

/// After this time, a read or write starts no more calls to legacy nodes. The remaining keys of a read are
/// answered from our replicas, and the remaining keys of a write are sent later.
const CALLS_TIME: Duration = Duration::from_millis(300);

/// The number of puts that one `ping` confirms. A legacy node processes them in a few milliseconds.
const PUTS: usize = 64;

/// The version given to a value that exists only on a legacy node. It is older than any version of ours.
const UNVERSIONED: i64 = 1;

/// Manages the cluster's legacy nodes. It is shared between threads.
pub(crate) struct LegacyNodes {
    pub(super) view: Arc<View>,
    pub(super) storage: Arc<Storage>,
    /// Tracks the writes that legacy nodes may have missed. Locked briefly, and never during a call.
    pub doubts: Mutex<LagTracker>,
    /// Values from legacy nodes that still have to be written. Locked briefly, and never during a call.
    pub waiting_puts: Mutex<WaitingPuts>,
}

impl LegacyNodes {
    pub fn new(view: &Arc<View>, storage: &Arc<Storage>) -> Arc<LegacyNodes> {
        Arc::new(LegacyNodes {
            view: view.clone(),
            storage: storage.clone(),
            doubts: Mutex::default(),
            waiting_puts: Mutex::default(),
        })
    }

    /// Returns true if the cluster has legacy nodes. The first legacy node appears on the ring before the store
    /// is notified, so this method updates the lag tracker if necessary.
    pub fn is_mixed(&self) -> bool {
        if self.view.node.has_legacy() && !self.doubts.lock().has_peers() {
            self.update_doubts();
        }
        self.doubts.lock().has_peers()
    }

    /// Updates the lag tracker with the current legacy members and the current ring.
    pub fn update_doubts(&self) {
        let has_some = self.view.node.has_legacy() || self.doubts.lock().has_peers();
        let members = match has_some {
            true => self.view.node.legacy_nodes(),
            false => Vec::new(),
        };
        let (me, ring) = (self.view.node.location(), self.view.node.ring());
        let mut doubts = self.doubts.lock();
        doubts.update(me, &members, &ring, self.view.node.time());
    }

    /// Replaces entries in `held` with the values on legacy nodes, wherever those values take precedence. It is
    /// called for keys that this node reads as a replica, and blocks for at most one second. If `copy` is true,
    /// any new value is also queued to be written to our replicas.
    pub fn read_from_legacy(&self, keys: &[Key<'_>], held: &mut [Option<Entry>], copy: bool) {
        if !self.view.node.has_legacy() {
            return;
        }
        let deadline = Instant::now() + CALLS_TIME;
        for (peer, indexes) in self.by_legacy_owner(keys.iter().copied()) {
            let is_asked = |index: &usize| self.should_ask(&peer, keys[*index], &held[*index]);
            let asked: Vec<usize> = indexes.into_iter().filter(is_asked).collect();
            if asked.is_empty() || Instant::now() >= deadline {
                continue;
            }
            let read = self.call_legacy(&peer, TIMEOUTS, |client| {
                self.check_ring_after_change(&peer, client)?;
                for index in asked {
                    let value = client.get(keys[index].bytes.to_vec())?;
                    let held = &mut held[index];
                    self.merge_legacy_value(&peer, keys[index], held, value, copy);
                    if Instant::now() >= deadline {
                        break;
                    }
                }
                Ok(())
            });
            if let Err(e) = read {
                debug!("could not read from a legacy node: {e}");
            }
        }
    }

    /// Sends entries to the legacy nodes that own their keys, and waits until the puts have been processed. The
    /// primary calls this before it applies the entries. A deletion is sent as an empty value.
    pub fn put_to_legacy_owners(&self, entries: &[(Key<'_>, &Entry)]) {
        let deadline = Instant::now() + CALLS_TIME;
        for (peer, indexes) in self.by_legacy_owner(entries.iter().map(|(key, _)| *key)) {
            let put = self.call_legacy(&peer, TIMEOUTS, |client| {
                self.check_ring_after_change(&peer, client)?;
                for some in indexes.chunks(PUTS) {
                    if Instant::now() >= deadline {
                        return Err("there are too many keys to send during one write".into());
                    }
                    for index in some {
                        let (key, entry) = &entries[*index];
                        if let Some(value) = legacy_value(*key, entry) {
                            client.put(key.bytes.to_vec(), value.to_vec())?;
                        }
                    }
                    // A legacy node processes calls in order, so the reply to a ping confirms the puts.
                    client.ping()?;
                }
                Ok(())
            });
            if let Err(e) = put {
                debug!("could not send a write to a legacy node, and will retry later: {e}");
                let times = indexes.iter().map(|index| entries[*index].1.version);
                if let Some(oldest) = times.map(written_at).min() {
                    self.doubts.lock().add(&peer, oldest, self.view.node.time());
                }
            }
        }
    }

    /// Records that `version` rolled back a write. The key's legacy owner still has the rolled-back value, so
    /// the key must be sent to it again.
    pub fn on_rolled_back(&self, key: Key<'_>, version: i64) {
        if let Some(peer) = legacy_owner(&self.view.node, key) {
            self.doubts
                .lock()
                .add(&peer, written_at(version), self.view.node.time());
        }
    }

    /// Makes calls on one connection to a legacy node.
    ///
    /// # Errors
    /// Fails if a call fails, or if the node is currently being skipped.
    pub(super) fn call_legacy<T>(
        &self,
        peer: &Location,
        timeouts: Timeouts,
        body: impl FnOnce(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        if !self.doubts.lock().may_call(peer, self.view.node.time()) {
            let paused = std::io::ErrorKind::TimedOut;
            return Err(Error::Unreachable(peer.clone(), paused.into()));
        }
        let dialer = self.view.node.member_dialer();
        let result = dialer.call_with_timeouts(timeouts, StoreSyncClient::new, peer, body);
        if let Err(e) = &result {
            self.doubts.lock().on_failure(peer, self.view.node.time());
            if e.is_unreachable() {
                self.view.node.report_unreachable(peer, e);
            }
        }
        result
    }

    /// Compares the rings if ours has changed recently. A legacy node that has not heard of the change could
    /// forward our call to a node that does not reply, and would then wait forever.
    fn check_ring_after_change(&self, peer: &Location, client: &mut Client) -> thrift::Result<()> {
        if self.doubts.lock().has_ring_changed(self.view.node.time()) {
            check_ring(&self.view.node, peer, client)?;
        }
        Ok(())
    }

    /// Groups the indexes of `keys` by legacy owner. Keys without a legacy owner are left out.
    fn by_legacy_owner<'a>(
        &self,
        keys: impl Iterator<Item = Key<'a>>,
    ) -> BTreeMap<Location, Vec<usize>> {
        let mut groups: BTreeMap<Location, Vec<usize>> = BTreeMap::new();
        for (index, key) in keys.enumerate() {
            if let Some(peer) = legacy_owner(&self.view.node, key) {
                groups.entry(peer).or_default().push(index);
            }
        }
        groups
    }

    /// Returns true if a read must also ask the legacy node. Any replica asks if it has no entry for the key.
    /// If there is an entry, only the primary asks, and only if the legacy node cannot have missed that entry.
    fn should_ask(&self, peer: &Location, key: Key<'_>, held: &Option<Entry>) -> bool {
        let routing = self.view.routing();
        let primary = routing.primary(key);
        let is_primary = primary.is_none_or(|primary| primary == routing.me());
        held.as_ref().is_none_or(|entry| {
            is_primary && !is_hidden(key, entry) && !self.doubts.lock().may_lack(peer, entry)
        })
    }

    fn merge_legacy_value(
        &self,
        peer: &Location,
        key: Key<'_>,
        held: &mut Option<Entry>,
        value: Vec<u8>,
        copy: bool,
    ) {
        let known = held.as_ref().and_then(|entry| legacy_value(key, entry));
        let known = known.as_deref();
        if value.is_empty() {
            if known.is_some_and(|known| !known.is_empty()) {
                // The legacy node has lost this value, so it may have lost others too.
                let now = self.view.node.time();
                self.doubts.lock().add(peer, now, now);
            }
        } else if known != Some(&value) {
            let seen = held.as_ref().map(|entry| entry.version);
            if copy {
                let put = WaitingPut {
                    value: value.clone(),
                    at: self.view.node.time(),
                    seen: Some(seen.unwrap_or(0)),
                };
                self.waiting_puts.lock().add_if_none(key.bytes, put);
            }
            let version = seen.unwrap_or(UNVERSIONED);
            *held = Some(Entry {
                version,
                value: Some(value.into()),
            });
        }
    }
}

/// Returns true if a legacy node must not get the entry, because it belongs to a transaction or fits into no message.
fn is_hidden(key: Key<'_>, entry: &Entry) -> bool {
    is_internal(key.bytes, entry.value.as_deref().unwrap_or_default()) || entry.size() > MAX_VALUE
}

/// Returns the value that a legacy node should have for an entry, or None if it must keep what it has.
pub(super) fn legacy_value(key: Key<'_>, entry: &Entry) -> Option<Value> {
    if is_hidden(key, entry) {
        return None;
    }
    let value = entry.value.clone().unwrap_or_else(|| Vec::new().into());
    to_flat(value, MAX_VALUE).ok()
}
