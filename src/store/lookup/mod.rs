//! `Lookup`: finds the latest entry of a key, in this node's table or at another owner.
//!
//! Reads and writes both start with it. It returns the newest acknowledged entry or a newer one, and never
//! the copy of a write that is not finished: it waits for that. Calls `cluster`, `storage` and `legacy`.

mod forwarder;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use self::forwarder::{ReadForwarder, ReadReply, ReadRequest};
use crate::batches::fitting;
use crate::diststore::TStoreSyncClient;
use crate::refusal::{RefusalKind, StoreError};
use crate::retry::until_done;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::legacy::LegacyNodes;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::ReadRoute;
use crate::store::storage::Storage;
use crate::store::versions::Entry;
use crate::sys::Instant;

/// The most bytes of values in one reply. The keys beyond it are left to another call, so that
/// a message is never too large, whatever its first value is.
const MAX_REPLY: usize = 1024 * 1024;

/// The pause before a copy is read again whose coordinator is gone.
const GONE_PAUSE: Duration = Duration::from_millis(10);

/// A key that another node has to be asked for.
struct RemoteKey<'a> {
    /// The index among the keys of the call.
    index: usize,
    key: Key<'a>,
    /// The owner to ask, as an owner in this placement.
    placement_id: u64,
    owner: NodeId,
    /// The owner's reply had no room for the value before.
    is_repeated: bool,
}

/// Reads entries where the routing says. Shared by threads.
pub(crate) struct Lookup {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    throttle: Arc<Throttle>,
    legacy: Arc<LegacyNodes>,
    forwarder: ReadForwarder,
}

impl Lookup {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        throttle: &Arc<Throttle>,
        legacy: &Arc<LegacyNodes>,
    ) -> Arc<Lookup> {
        Arc::new(Lookup {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            throttle: throttle.clone(),
            legacy: legacy.clone(),
            forwarder: ReadForwarder::new(view.node.clone(), peers.owners.clone()),
        })
    }

    /// The newest acknowledged entries of these keys, or newer ones, from their read owners and,
    /// if it `asks_legacy` nodes, from those that own them too.
    ///
    /// # Errors
    /// No owner of one of them could be asked until the deadline.
    pub fn read_latest(
        &self,
        keys: &[Key<'_>],
        deadline: Instant,
        asks_legacy: bool,
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        let results = self.read_available(keys, deadline, asks_legacy);
        let results = results.into_iter().collect::<Option<Vec<_>>>();
        results.ok_or_else(|| {
            RefusalKind::Unavailable.because("no replica of the key answered in time")
        })
    }

    /// [`read_latest`](Lookup::read_latest) of the keys whose owners can be asked until the deadline. No
    /// result for others.
    pub fn read_available(
        &self,
        keys: &[Key<'_>],
        deadline: Instant,
        asks_legacy: bool,
    ) -> Vec<Option<Option<Entry>>> {
        let attempt = |results: &mut [_]| {
            let remote = self.read_local_keys(keys, results, asks_legacy);
            self.read_remote_keys(remote, results, deadline);
            Ok::<_, Infallible>(())
        };
        let Ok(results) = until_done(keys.len(), attempt, |_| self.view.pause_until(deadline));
        results
    }

    /// Asks another owner in that placement once. `on_held` gets what it holds, or None without an
    /// answer, on any thread. Blocks for one call at most.
    pub fn start_read(
        &self,
        key: &[u8],
        (placement_id, owner): (u64, NodeId),
        on_held: impl FnOnce(Option<Option<Entry>>) + Send + 'static,
    ) {
        let request = ReadRequest {
            placement_id,
            key: key.to_vec(),
            is_repeated: false,
        };
        let (peers, to) = (self.peers.clone(), owner.location.clone());
        let on_reply = move |reply| match reply {
            Some(ReadReply::Held(held)) => on_held(Some(held)),
            Some(ReadReply::Unreachable { is_refused }) => {
                peers.on_no_reply(&owner, is_refused);
                on_held(None);
            }
            Some(ReadReply::NoRoom) | None => on_held(None),
        };
        self.forwarder.start(to, request, Box::new(on_reply));
    }

    /// Reads the keys without a result that are read at this node. Returns those that are read
    /// at others.
    fn read_local_keys<'a>(
        &self,
        keys: &[Key<'a>],
        results: &mut [Option<Option<Entry>>],
        asks_legacy: bool,
    ) -> Vec<RemoteKey<'a>> {
        let mut remote = Vec::new();
        let mut local = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            if results[index].is_some() {
                continue;
            }
            match self.view.read_route(*key) {
                ReadRoute::Local => {
                    let is_local = || self.view.read_route(*key) == ReadRoute::Local;
                    results[index] = self.read_local(*key, is_local);
                    local.extend(results[index].is_some().then_some(index));
                }
                ReadRoute::Remote(placement_id, owner) => remote.push(RemoteKey {
                    index,
                    key: *key,
                    placement_id,
                    owner,
                    is_repeated: false,
                }),
                ReadRoute::Unavailable => (),
            }
        }
        if asks_legacy && self.view.node.has_legacy() {
            let local_keys: Vec<Key<'_>> = local.iter().map(|index| keys[*index]).collect();
            let entries = local.iter().map(|index| results[*index].take().flatten());
            let mut held: Vec<Option<Entry>> = entries.collect();
            self.legacy.read_from_legacy(&local_keys, &mut held, true);
            for (index, held) in local.into_iter().zip(held) {
                results[index] = Some(held);
            }
        }
        remote
    }

    /// Asks the owners of all keys together, again where a reply had no room. Starts no call
    /// after the deadline.
    fn read_remote_keys(
        &self,
        mut open: Vec<RemoteKey<'_>>,
        results: &mut [Option<Option<Entry>>],
        deadline: Instant,
    ) {
        while !open.is_empty() && Instant::now() < deadline {
            let requests = open.iter().map(|remote| {
                let request = ReadRequest {
                    placement_id: remote.placement_id,
                    key: remote.key.bytes.to_vec(),
                    is_repeated: remote.is_repeated,
                };
                (remote.owner.location.clone(), request)
            });
            let mut replies = self.forwarder.read(requests.collect()).into_iter();
            open.retain_mut(|remote| match replies.next().flatten() {
                Some(ReadReply::Held(held)) => {
                    results[remote.index] = Some(held);
                    false
                }
                Some(ReadReply::NoRoom) => {
                    remote.is_repeated = true;
                    true
                }
                Some(ReadReply::Unreachable { is_refused }) => {
                    self.peers.on_no_reply(&remote.owner, is_refused);
                    false
                }
                None => false,
            });
        }
    }

    /// What this node holds as an owner in that placement, for as many of the first keys as
    /// fit a message. None if it may not answer for it.
    pub fn read_as_owner(&self, placement_id: u64, keys: &[Key<'_>]) -> Option<Vec<Option<Entry>>> {
        self.throttle.record_call();
        let may_read = |key: Key<'_>| {
            let routing = self.view.routing();
            self.view.is_current(&routing) && routing.may_answer(placement_id, key)
        };
        let read = |key: &Key<'_>| {
            let may_read = || may_read(*key);
            let held = may_read().then(|| self.read_local(*key, may_read));
            held.flatten()
        };
        let mut held = keys.iter().map(read).collect::<Option<Vec<_>>>()?;
        self.legacy.read_from_legacy(keys, &mut held, true);
        cut_to_reply(&mut held);
        Some(held)
    }

    /// Reads the table, when the write of what it has is finished. None if that takes too long,
    /// or if `is_entitled` is false afterwards: the key may have been dropped meanwhile, or an undo missed.
    fn read_local(&self, key: Key<'_>, is_entitled: impl Fn() -> bool) -> Option<Option<Entry>> {
        loop {
            match self.storage.table.look_up(key) {
                Some(held) if !held.is_finished => {
                    if !self.wait_for_write(key, held.entry.version) {
                        return None;
                    }
                }
                held => return is_entitled().then(|| held.map(|held| held.entry)),
            }
        }
    }

    /// Are the writes of these copies finished? Waits for their coordinators.
    pub fn are_finished(&self, copies: &[(Vec<u8>, i64)]) -> bool {
        copies
            .iter()
            .all(|(key, version)| self.wait_for_write(Key::new(key), *version))
    }

    /// Waits until the coordinator of a write has finished it, for a second at most. False if it
    /// has not, or is gone: then this node finishes the write itself (`replication::replay`), or waits for
    /// the later write that has replaced it.
    pub fn wait_for_write(&self, key: Key<'_>, version: i64) -> bool {
        let is_gone = |node: &NodeId| self.view.routing().is_gone(node);
        let found = self
            .storage
            .unfinished
            .coordinator(key.bytes, version, is_gone);
        let Some((coordinator, sequence)) = found else {
            // It is finished, or its copy has just arrived.
            return true;
        };
        if self.view.routing().is_gone(&coordinator) {
            if let Some(later) = self.storage.table.look_up(key)
                && later.entry.version > version
            {
                let is_over = later.is_finished || self.wait_for_write(key, later.entry.version);
                if is_over {
                    self.storage
                        .unfinished
                        .of(&coordinator)
                        .remove(sequence, version);
                }
                return is_over;
            }
            debug!("{key} waits until its copy is brought to all owners");
            self.view.rest(GONE_PAUSE);
            return false;
        }
        let generation = coordinator.generation;
        let asked = self.peers.call(&coordinator, |client| {
            client.wait_until_finished(generation, sequence)
        });
        match asked {
            Ok(true) => {
                self.storage
                    .unfinished
                    .of(&coordinator)
                    .remove(sequence, version);
                self.storage.table.finish(key, version);
                true
            }
            Ok(false) => {
                debug!("{key} waits for a write of {}", coordinator.location);
                false
            }
            Err(e) => {
                debug!("{e}");
                false
            }
        }
    }
}

/// Leaves as many of the first entries as fit one reply, at least one.
pub(super) fn cut_to_reply(held: &mut Vec<Option<Entry>>) {
    let size = |entry: &Option<Entry>| entry.as_ref().map_or(0, Entry::value_len);
    held.truncate(fitting(held.iter().map(size), MAX_REPLY));
}
