//! `Lookup`: finds the latest committed entry of a key, in this node's table or at another replica.
//!
//! Reads and writes both start with a lookup. It returns a committed entry that is at least as new as the
//! key's last acknowledged write. It never returns a pending write. Most reads at a replica of their key are
//! answered at once (`local`). All other lookups take these steps:
//!
//! 1. The routing snapshot names the first live replica of the key. If that replica is another node, the read
//!    is forwarded there (`forwarder`), and that node takes the remaining steps.
//! 2. The replica reads its table.
//! 3. If the entry is pending, the replica waits for the write to commit and reads the table again. It must
//!    not return the pending entry, which may still be rolled back. It must not return an older entry either,
//!    because the coordinator may already have acknowledged the write.
//! 4. The replica checks again that it may answer for the key. It may have been paused or replaced while it
//!    was reading, and its entry could then be stale.
//!
//! This module calls `cluster`, `storage`, `large_values` and `legacy`.

mod forwarder;
mod local;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use log::debug;

pub(crate) use self::forwarder::ForwardedRead;
use self::forwarder::{ReadForwarder, ReadReply, ReadRequest};
use self::local::LocalReads;
pub(crate) use self::local::Purpose;
use crate::base::batches::fitting;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::versions::{Entry, Value};
use crate::rpc::batcher::SendMode;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::large_values::LargeValues;
use crate::store::legacy::LegacyNodes;
use crate::store::rebalance::ReadRoute;
use crate::store::storage::Storage;
use crate::sys::Instant;

/// The maximum size of the values in one reply, in bytes. The keys that do not fit are left for another call.
/// The first value is always included, however large it is.
const MAX_REPLY: usize = 1024 * 1024;

/// How long a read pauses when it finds a pending write whose coordinator is gone. The pause gives the
/// replicas time to complete (replay) the write.
const REPLAY_PAUSE: Duration = Duration::from_millis(10);

/// The result of trying to read one key. The outer None means that no replica has answered. The inner None
/// means that a replica has answered and has no entry for the key.
pub(crate) type Answer = Option<Option<Entry>>;

/// A key that must be read from another node.
struct RemoteKey<'a> {
    /// The index of the key in the caller's list of keys.
    index: usize,
    key: Key<'a>,
    /// The placement by which the read was routed.
    placement_id: u64,
    /// The first live replica of the key in that placement.
    replica: ProcessId,
    /// Whether the read is being repeated because an earlier reply had no room for the value.
    is_repeated: bool,
}

/// Reads entries from the replicas that the routing snapshot names. Shared between threads.
pub(crate) struct Lookup {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    throttle: Arc<Throttle>,
    legacy: Arc<LegacyNodes>,
    pub large_values: Arc<LargeValues>,
    forwarder: ReadForwarder,
    pub local: LocalReads,
    /// How many of its clients' reads this node has answered from its table, and how many it has forwarded.
    pub local_reads: AtomicU64,
    pub forwarded_reads: AtomicU64,
}

impl Lookup {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        throttle: &Arc<Throttle>,
        legacy: &Arc<LegacyNodes>,
        large_values: &Arc<LargeValues>,
    ) -> Arc<Lookup> {
        Arc::new(Lookup {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            throttle: throttle.clone(),
            legacy: legacy.clone(),
            large_values: large_values.clone(),
            forwarder: ReadForwarder::new(
                view.node.clone(),
                peers.owners.clone(),
                large_values.clone(),
            ),
            local: LocalReads::new(view, storage),
            local_reads: AtomicU64::default(),
            forwarded_reads: AtomicU64::default(),
        })
    }

    /// Returns the latest committed entry of each key.
    ///
    /// The first replica also looks a key up on the legacy node that owns it, except before its own write.
    ///
    /// # Errors
    /// Fails if there is a key for which no replica answered before the deadline.
    pub fn read_latest(
        &self,
        keys: &[Key<'_>],
        deadline: Instant,
        purpose: Purpose,
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        all_answered(self.read_available(keys, deadline, purpose, usize::MAX))
    }

    /// Works like [`read_latest`](Lookup::read_latest) for as many of the first keys as fit in one reply, and at
    /// least one. It stops fetching values from other nodes once the reply is full.
    pub fn read_first(
        &self,
        keys: &[Key<'_>],
        deadline: Instant,
        purpose: Purpose,
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        let mut results = vec![None; keys.len()];
        let mut remote = self.read_local_keys(keys, &mut results, purpose, MAX_REPLY);
        let mut at_once = keys.len();
        loop {
            let mut entries: Vec<_> = results.iter().map_while(Answer::clone).collect();
            let answered = entries.len();
            cut_to_reply(&mut entries);
            let bytes: usize = entries.iter().flatten().map(Entry::value_len).sum();
            if answered == results.len() || entries.len() < answered || bytes >= MAX_REPLY {
                return Ok(entries);
            }
            if remote.is_empty() || Instant::now() >= deadline {
                break;
            }
            let later = remote.split_off(at_once.min(remote.len()));
            // A reply may have lacked room because of these values, or because of another thread's. The repeated
            // reads therefore start with a single key, and go on faster as long as the values are small.
            at_once = if remote[0].is_repeated {
                2 * at_once
            } else {
                1
            };
            remote = self.read_remote_keys(remote, &mut results);
            remote.extend(later);
        }
        // Some read has failed, and needs retries.
        let mut entries = all_answered(self.read_available(keys, deadline, purpose, MAX_REPLY))?;
        cut_to_reply(&mut entries);
        Ok(entries)
    }

    /// Works like [`read_latest`](Lookup::read_latest), but does not fail. The answer for a key is None if no
    /// replica answered before the deadline.
    ///
    /// Once it has copied more than `max_copied` bytes of values, it leaves the remaining keys out of the result.
    pub fn read_available(
        &self,
        keys: &[Key<'_>],
        deadline: Instant,
        purpose: Purpose,
        max_copied: usize,
    ) -> Vec<Answer> {
        let mut results = vec![None; keys.len()];
        // Each attempt routes the unanswered keys again, so a read follows a failover or a rebalance.
        loop {
            let mut remote = self.read_local_keys(keys, &mut results, purpose, max_copied);
            while !remote.is_empty() && Instant::now() < deadline {
                remote = self.read_remote_keys(remote, &mut results);
            }
            // A primary goes on with the keys that it has, and the writes of the others are retried.
            let is_enough =
                purpose == Purpose::WriteAsPrimary && results.iter().any(Option::is_some);
            if is_enough || results.iter().all(Option::is_some) || !self.view.pause_until(deadline)
            {
                return results;
            }
        }
    }

    /// Starts reads that [`prepare_read`](Lookup::prepare_read) has returned.
    pub fn start_reads(&self, reads: Vec<ForwardedRead>, mode: SendMode) {
        self.forwarded_reads.fetch_add(reads.len() as u64, Relaxed);
        self.forwarder.start(reads, mode);
    }

    /// Returns a read from `replica`, which answers as a replica in the given placement. A failed read is
    /// not retried. `on_answer` may be called on any thread.
    pub fn prepare_read(
        &self,
        key: &[u8],
        (placement_id, replica): (u64, ProcessId),
        on_answer: impl FnOnce(Answer) + Send + 'static,
    ) -> ForwardedRead {
        let request = ReadRequest {
            placement_id,
            key: key.to_vec(),
            is_repeated: false,
        };
        let (peers, target) = (self.peers.clone(), replica.location.clone());
        let on_reply = move |reply| match reply {
            Some(ReadReply::Held(entry)) => on_answer(Some(entry)),
            Some(ReadReply::Unreachable { is_refused }) => {
                peers.on_no_reply(&replica, is_refused);
                on_answer(None);
            }
            Some(ReadReply::NoRoom | ReadReply::Pending) | None => on_answer(None),
        };
        self.forwarder.prepare(target, request, on_reply)
    }

    /// Reads the keys that have no answer in `results` yet and for which this node can answer. Returns the keys that
    /// must be read from other nodes. Shortens `results` to the keys that it has reached when it has copied more than
    /// `max_copied` bytes.
    fn read_local_keys<'a>(
        &self,
        keys: &[Key<'a>],
        results: &mut Vec<Answer>,
        purpose: Purpose,
        max_copied: usize,
    ) -> Vec<RemoteKey<'a>> {
        let (routing, mut remote) = (self.view.routing(), Vec::new());
        let (mut peeked, mut local, mut copied) = (Vec::with_capacity(keys.len()), Vec::new(), 0);
        let may_peek = self.local.are_possible();
        for (index, key) in keys.iter().enumerate().take(results.len()) {
            if copied > max_copied {
                results.truncate(index);
                break;
            }
            if results[index].is_some() {
                continue;
            }
            if may_peek {
                results[index] = self.local.peek(&routing, *key, purpose, |row| row.entry());
            }
            if results[index].is_some() {
                peeked.push(index);
            } else {
                match self.view.read_route(*key) {
                    ReadRoute::Local => {
                        let is_local = || self.view.read_route(*key) == ReadRoute::Local;
                        results[index] = self.read_local(*key, is_local);
                        local.extend(results[index].is_some().then_some(index));
                    }
                    ReadRoute::Remote(placement_id, replica) => remote.push(RemoteKey {
                        index,
                        key: *key,
                        placement_id,
                        replica,
                        is_repeated: false,
                    }),
                    // The key stays unanswered, and the caller's next attempt routes it again.
                    ReadRoute::Unavailable => (),
                }
            }
            copied += results[index].as_ref().map_or(0, copied_bytes);
        }
        // The caller's next attempt reads these keys again.
        if !peeked.is_empty() && !self.local.confirm(&routing) {
            peeked.drain(..).for_each(|index| results[index] = None);
        }
        if matches!(purpose, Purpose::Write | Purpose::WriteAsPrimary) {
            return remote;
        }
        local.append(&mut peeked);
        self.local_reads.fetch_add(local.len() as u64, Relaxed);
        self.forwarded_reads.fetch_add(remote.len() as u64, Relaxed);
        // A legacy node does not replicate the puts that it receives, so it may have a newer value.
        if self.view.node.has_legacy() {
            let mut local_keys = Vec::with_capacity(local.len());
            let mut entries = Vec::with_capacity(local.len());
            for index in &local {
                local_keys.push(keys[*index]);
                entries.push(results[*index].take().flatten());
            }
            self.legacy
                .read_from_legacy(&local_keys, &mut entries, true);
            for (index, entry) in local.into_iter().zip(entries) {
                results[index] = Some(entry);
            }
        }
        remote
    }

    /// Forwards the reads of all these keys at the same time, and stores the answers in `results`. Returns the keys
    /// that must be requested again, because a reply had no room for their values.
    fn read_remote_keys<'a>(
        &self,
        unanswered: Vec<RemoteKey<'a>>,
        results: &mut [Answer],
    ) -> Vec<RemoteKey<'a>> {
        let mut to_repeat = Vec::new();
        if unanswered.is_empty() {
            return to_repeat;
        }
        let requests = unanswered.iter().map(|remote| {
            let request = ReadRequest {
                placement_id: remote.placement_id,
                key: remote.key.bytes.to_vec(),
                is_repeated: remote.is_repeated,
            };
            (remote.replica.location.clone(), request)
        });
        let replies = self.forwarder.read(requests.collect());
        for (mut remote, reply) in unanswered.into_iter().zip(replies) {
            match reply {
                Some(ReadReply::Held(entry)) => {
                    if let Some(entry) = &entry {
                        self.local.on_committed(remote.key, entry.version);
                    }
                    results[remote.index] = Some(entry);
                }
                Some(ReadReply::NoRoom) => {
                    remote.is_repeated = true;
                    to_repeat.push(remote);
                }
                // A failed read is not repeated here, because the key may have another replica by now.
                // The caller pauses and then routes the key again.
                Some(ReadReply::Unreachable { is_refused }) => {
                    self.peers.on_no_reply(&remote.replica, is_refused);
                }
                Some(ReadReply::Pending) | None => (),
            }
        }
        to_repeat
    }

    /// Answers a read that a peer has forwarded because this node is a replica in the given placement.
    /// Returns the entries of as many keys as fit in one reply, starting with the first key. They end before a key
    /// whose write stays pending, so there may be none.
    ///
    /// Returns None if this node may not answer for one of the keys.
    pub fn read_as_replica(
        &self,
        placement_id: u64,
        keys: &[Key<'_>],
    ) -> Option<Vec<Option<Entry>>> {
        self.throttle.record_call();
        let (mut entries, mut copied) = (Vec::with_capacity(keys.len()), 0);
        for key in keys {
            // This node must check for itself that it may answer. If it has lost its lease or its contact
            // with the cluster, the other members may have committed writes without it.
            let may_answer = || {
                let routing = self.view.routing();
                // Mutation: `self.view.is_current(&routing)` → `true` fails `without_a_lease`.
                self.view.is_current(&routing) && routing.may_answer(placement_id, *key)
            };
            if !may_answer() {
                return None;
            }
            let entry = match self.read_local(*key, may_answer) {
                Some(entry) => entry,
                None if may_answer() => break,
                None => return None,
            };
            let entry = entry.map(|entry| self.large_values.for_peer(key.bytes, entry));
            copied += entry.as_ref().map_or(0, Entry::value_len);
            entries.push(entry);
            if copied > MAX_REPLY {
                break;
            }
        }
        self.legacy
            .read_from_legacy(&keys[..entries.len()], &mut entries, true);
        cut_to_reply(&mut entries);
        Some(entries)
    }

    /// Reads a key from this node's table, and waits for the commit if the entry is pending.
    ///
    /// Returns None if the entry stays pending for too long, or if `may_answer` returns false after the read.
    fn read_local(&self, key: Key<'_>, may_answer: impl Fn() -> bool) -> Answer {
        loop {
            match self.storage.table.look_up(key) {
                // A pending write may still be rolled back or lost, and a value that was read must not
                // disappear. The table is read again after the wait, because the entry may have been
                // replaced.
                // Mutation: `!held.is_committed` → `false` fails `not_read_before_all`.
                Some(held) if !held.is_committed => {
                    if !self.wait_for_write(key, held.entry.version) {
                        return None;
                    }
                }
                held => {
                    // Check after the read, because the entry may have become stale since the read was
                    // routed. This node may have dropped the key in a rebalance, or missed a rollback while
                    // it was down.
                    // Mutation: `!may_answer()` → `false` fails `reader_that_was`.
                    if !may_answer() {
                        return None;
                    }
                    return Some(held.map(|held| held.entry));
                }
            }
        }
    }

    /// Waits for each of these pending writes, given as a key and a version, and returns true if they have
    /// all ended. Returns false at the first write that stays pending.
    pub fn are_committed(&self, writes: &[(Vec<u8>, i64)]) -> bool {
        writes
            .iter()
            .all(|(key, version)| self.wait_for_write(Key::new(key), *version))
    }

    /// Waits for the pending write of `key` that has this version. Returns true if the write is not pending
    /// any more, because it was committed, rolled back or replaced. The caller must then read the key again.
    ///
    /// This node asks the write's coordinator, which waits up to 500 ms for the commit before it replies.
    /// Returns false if the write is still pending then or the call fails. Also returns false if the
    /// coordinator is gone and the replicas have yet to complete (replay) the write.
    pub fn wait_for_write(&self, key: Key<'_>, version: i64) -> bool {
        let is_gone = |node: &ProcessId| self.view.routing().is_gone(node);
        let pending = &self.storage.pending;
        let Some((coordinator, sequence)) = pending.coordinator(key.bytes, version, is_gone) else {
            // Either the write is committed, or it has only just arrived and is in the table but not yet
            // among the pending writes. In the second case, the caller's next read finds it pending and waits
            // again.
            return true;
        };
        if is_gone(&coordinator) {
            return self.wait_for_orphan(key, version, &coordinator, sequence);
        }
        let generation = coordinator.generation;
        let reply = self.peers.call(&coordinator, |client| {
            client.wait_until_finished(generation, sequence)
        });
        match reply {
            Ok(true) => {
                // Mark the write as committed now, because the coordinator's own report of the commit
                // may never come. Both calls name the version, so that a newer write stays
                // pending.
                pending.of(&coordinator).remove(sequence, version);
                self.storage.table.mark_committed(key, version);
                true
            }
            Ok(false) => {
                debug!(
                    "the write of {key} is still pending at its coordinator {}",
                    coordinator.location
                );
                false
            }
            Err(e) => {
                debug!("cannot ask the coordinator whether the write of {key} is committed: {e}");
                false
            }
        }
    }

    /// Does the work of [`wait_for_write`](Lookup::wait_for_write) for a write whose coordinator is gone.
    fn wait_for_orphan(
        &self,
        key: Key<'_>,
        version: i64,
        coordinator: &ProcessId,
        sequence: i64,
    ) -> bool {
        // If a later write has replaced this write in the table, wait for the later write instead. This
        // write's result is not final until then, because a rollback of the later write would cancel this
        // write too.
        if let Some(later) = self.storage.table.look_up(key)
            && later.entry.version > version
        {
            let has_ended = later.is_committed || self.wait_for_write(key, later.entry.version);
            if has_ended {
                self.storage
                    .pending
                    .of(coordinator)
                    .remove(sequence, version);
            }
            return has_ended;
        }
        // A background thread replays the write (see `replication::replay`). The pause keeps the caller from
        // retrying in a busy loop until then.
        debug!("the write of {key} stays pending until it has been replayed to all replicas");
        self.view.rest(REPLAY_PAUSE);
        false
    }
}

fn all_answered(answers: Vec<Answer>) -> Result<Vec<Option<Entry>>, StoreError> {
    let entries = answers.into_iter().collect::<Option<_>>();
    entries
        .ok_or_else(|| RefusalKind::Unavailable.because("no replica of the key answered in time"))
}

/// Returns the memory that an entry from the table takes. The table shares a large value instead of copying it.
fn copied_bytes(entry: &Option<Entry>) -> usize {
    let length = entry.as_ref().map_or(0, Entry::value_len);
    if length < Value::MIN_MAPPED {
        length
    } else {
        0
    }
}

/// Truncates `entries` so that their values fit in one reply. The first entry is always kept.
pub(super) fn cut_to_reply(entries: &mut Vec<Option<Entry>>) {
    let size = |entry: &Option<Entry>| entry.as_ref().map_or(0, Entry::value_len);
    entries.truncate(fitting(entries.iter().map(size), MAX_REPLY));
}
