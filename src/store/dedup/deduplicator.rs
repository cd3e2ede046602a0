//! `Deduplicator`: decides whether a primary may execute a write, or whether an earlier attempt prevents
//! that.
//!
//! Once a primary has copied its keys, its own [`ResultCache`] has the results of their committed writes, and
//! a local lookup is enough. The primary also asks all other members in these cases:
//!
//! - It is still copying the key, so it may not have received the result yet.
//! - An earlier attempt went to another process, which may still be executing the write.
//! - Another node has asked about the write, and that node may be executing it.
//!
//! The primary sends `recall_writes` to each member, and the member gives one of these replies for each
//! write:
//!
//! | reply | meaning | what the primary does |
//! |---|---|---|
//! | `Pending` | The write is running or pending, or its result was evicted. | It asks for a retry. |
//! | `Refused` | The write was refused or rolled back. | It returns the refusal. |
//! | `Done` with a result | The write is committed, or its condition was not met. | It returns the result. |
//! | `Done` with the default result | The member does not know the write. | It executes the write. |
//!
//! If the members give different replies, the reply in the highest row counts. A member whose reply is
//! missing or incomplete counts as `Pending`. A write is therefore executed only if every member says that it
//! does not know the write.

use std::collections::HashMap;
use std::sync::Arc;

use log::debug;

use super::result_cache::{ResultCache, WriteStatus};
use super::sums::Sums;
use crate::base::parallel::parallel_map_for_client;
use crate::base::refusal::RefusalKind;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::protocol::placement::Key;
use crate::protocol::request::{Executed, WriteId, WriteOutcome, WriteReply, WriteRequest};
use crate::protocol::types::ATTEMPT_LIFETIME_MS;
use crate::protocol::versions::writer_of;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::rebalance::Routing;
use crate::store::replica_reads::Lookup;
use crate::store::replicated_write::Sum;
use crate::store::storage::Storage;
use crate::sys::{Instant, Mutex};

/// The longest time that a call can take to reach this node, in milliseconds. After a longer delay, the
/// caller would have stopped waiting for the reply.
const MAX_TRANSIT_MS: u64 = 2_000;

/// The time limit, in milliseconds, for asking coordinators whether pending writes have committed. It applies
/// while this node answers a `recall_writes` call, because the calling peer is waiting.
const COORDINATOR_BUDGET_MS: u64 = 100;

/// The number of peers that are asked for results at the same time.
const PARALLEL: usize = 8;

/// Finds the results of recent writes, on this node or on other nodes. Shared between threads.
pub(crate) struct Deduplicator {
    pub(super) view: Arc<View>,
    pub(super) peers: Arc<Peers>,
    pub(super) storage: Arc<Storage>,
    pub(super) lookup: Arc<Lookup>,
    /// The results of recent writes, from which retries are answered.
    pub recent: ResultCache,
    /// The numbers that belong to the results of increments.
    pub sums: Sums,
    /// The results that this node or another node read from its disk at startup. They wait here until it is
    /// known whether their writes took effect.
    pub recovered_writes: ResultCache,
    /// When the cluster was restored from disk, which may be before this process started. The results of writes
    /// that started before that time may be lost. The lock is held only briefly.
    pub(super) restored_at: Mutex<Option<Instant>>,
}

impl Deduplicator {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        lookup: &Arc<Lookup>,
    ) -> Arc<Deduplicator> {
        Arc::new(Deduplicator {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            lookup: lookup.clone(),
            recent: ResultCache::default(),
            sums: Sums::default(),
            recovered_writes: ResultCache::default(),
            restored_at: Mutex::default(),
        })
    }

    /// Returns true if this node can tell by itself that no earlier attempt of a write has a result or is running. That
    /// is so for nearly all writes. The others need [`known_reply`](Deduplicator::known_reply).
    pub fn is_new(&self, request: &WriteRequest, routing: &Routing) -> bool {
        request.is_only_attempt
            || (!request.is_retry
                && routing.holds(request.key())
                && self.look_up(request) == WriteStatus::Unknown)
    }

    /// Asks the other members about the writes whose results this node may lack, and returns their combined
    /// replies by write id. A write that no member knows is not in the map.
    ///
    /// The caller must hold the locks of the keys. If the members must be asked, this blocks for one call to
    /// each.
    pub fn ask_peers<'a>(
        &self,
        writes: impl Iterator<Item = &'a WriteRequest>,
    ) -> HashMap<WriteId, WriteReply> {
        let mut asked = Vec::new();
        for request in writes {
            let key = request.key();
            // Mutation: `self.may_be_known_elsewhere(key, request)` → `false` fails `still_joining`.
            if !self.may_be_known_elsewhere(key, request) {
                continue;
            }
            let is_unknown = self.recent.ask_others(request.id, self.started_ms(request));
            // The peers are normally asked only if this node has no cached result. They are also asked if
            // this node may have missed a rollback, because its cached result would then be outdated.
            if is_unknown || self.may_have_missed_rollback(key, request) {
                asked.push(request);
            }
        }
        self.look_up_at_peers(asked)
    }

    /// Returns the reply to a request that must not be executed, or None if the primary may execute it before its
    /// deadline.
    /// `peer_replies` is the result of [`ask_peers`](Deduplicator::ask_peers).
    pub fn known_reply(
        &self,
        request: &WriteRequest,
        peer_replies: &HashMap<WriteId, WriteReply>,
    ) -> Option<WriteReply> {
        let peer_reply = peer_replies.get(&request.id);
        let is_disputed = || peer_reply.is_some_and(|reply| rank(reply) > 0);
        match self.look_up(request) {
            // A peer reports a rollback or cannot confirm the result. This node may have missed the rollback,
            // so returning its own result could acknowledge a write that has no effect.
            // Mutation: `is_disputed()` → `false` fails `know_of_a_rollback`.
            WriteStatus::Known(outcome) if !outcome.is_undone && is_disputed() => {
                Some(WriteReply::Pending)
            }
            WriteStatus::Known(outcome) => {
                // A replica caches the result while the write is still pending. Until the write commits, it
                // can be rolled back or get a larger version, so the result is looked up again after the
                // wait.
                // Mutation: `self.lookup.wait_for_write(request.key(), outcome.version)` → `true`
                // fails `only_the_next_primary`.
                let is_committed = self.lookup.wait_for_write(request.key(), outcome.version);
                if is_committed && self.look_up(request) == WriteStatus::Known(outcome) {
                    Some(reply_of(outcome))
                } else {
                    Some(WriteReply::Pending)
                }
            }
            // Another attempt is running here, or may be running at a peer that has asked about this write.
            WriteStatus::Running | WriteStatus::AskedFor => Some(WriteReply::Pending),
            // The result may have been evicted, so executing the write could apply it a second time.
            // Mutation: `Some(WriteReply::Pending)` → `None` fails `forgets_ids`.
            WriteStatus::Forgotten => Some(WriteReply::Pending),
            WriteStatus::Unknown => self.reply_without_local_result(request, peer_reply),
        }
    }

    /// Returns the reply to a write that is not in this node's cache, or None if the primary may execute it.
    fn reply_without_local_result(
        &self,
        request: &WriteRequest,
        peer_reply: Option<&WriteReply>,
    ) -> Option<WriteReply> {
        match peer_reply {
            Some(reply) => Some(reply.clone()),
            None => {
                // No running node knows the write. If it started before the cluster was restored from disk,
                // an earlier attempt may have taken effect, and the restart may have lost its result.
                // Mutation: `self.predates_restore(request)` → `false` fails `again_after_a_power_cut`.
                if request.is_retry && self.predates_restore(request) {
                    Some(WriteReply::Pending)
                } else {
                    None
                }
            }
        }
    }

    /// Returns true if the first attempt of a write may have started before the cluster was restored from disk.
    fn predates_restore(&self, request: &WriteRequest) -> bool {
        // A new replica learns the exact time only when it copies the results. Until then it has an upper bound.
        let has_results = self.has_all_results(request.key());
        let restored_at = *self.restored_at.lock();
        if restored_at.is_some() || has_results {
            return Some(request.started) <= restored_at;
        }
        let started = self.view.node.time() - request.started.elapsed().as_millis() as i64;
        Some(started) <= self.view.rebalance().facts().restored_at()
    }

    /// Looks up the status of a write in this node's result cache.
    pub fn look_up(&self, request: &WriteRequest) -> WriteStatus {
        self.recent.recall(request.id, self.started_ms(request))
    }

    /// Returns the time, on the store's clock, at which the first attempt of a write started.
    fn started_ms(&self, request: &WriteRequest) -> u64 {
        let started = request.started.saturating_duration_since(self.view.started);
        started.as_millis() as u64
    }

    /// Returns true if another node may know something about the write that this node does not know.
    fn may_be_known_elsewhere(&self, key: Key<'_>, request: &WriteRequest) -> bool {
        request.is_retry
            || !self.has_all_results(key)
            || self.look_up(request) == WriteStatus::AskedFor
    }

    /// Returns true if the cached result of a write may come from a replica that missed the write's rollback.
    fn may_have_missed_rollback(&self, key: Key<'_>, request: &WriteRequest) -> bool {
        let me = writer_of(self.view.routing().me().writer_id().into());
        // A node cannot miss the rollback of a write that it coordinated itself. It can miss the rollback of
        // any other write, but only until it has copied the key and the key's results from the other
        // replicas.
        let is_own_write = match self.look_up(request) {
            WriteStatus::Known(outcome) => writer_of(outcome.version) == me,
            _ => false,
        };
        !is_own_write && !self.has_all_results(key)
    }

    /// Returns true if this node has the results of all recently committed writes of `key`.
    fn has_all_results(&self, key: Key<'_>) -> bool {
        self.view.routing().holds(key)
    }

    /// Asks all peers for the results of these writes. A write that no peer knows is not in the returned map.
    fn look_up_at_peers(&self, asked: Vec<&WriteRequest>) -> HashMap<WriteId, WriteReply> {
        let mut combined = HashMap::new();
        if asked.is_empty() {
            return combined;
        }
        let peers = self.view.rebalance().peers();
        // Each id is sent with the age of its write. A peer whose cache has overflowed needs the age to tell
        // whether the write is too new to have been evicted.
        let with_age = |request: &&WriteRequest| wire::WriteId {
            age: Some(request.started.elapsed().as_millis() as i64),
            ..request.id.into()
        };
        let wire_ids: Vec<_> = asked.iter().map(with_age).collect();
        let ids = asked.iter().map(|request| request.id);
        let replies = parallel_map_for_client(&peers, PARALLEL, |peer| {
            let reply = self
                .peers
                .call(peer, |client| client.recall_writes(wire_ids.clone()));
            if let Err(e) = &reply {
                debug!("cannot ask a peer for the results of earlier write attempts: {e}");
            }
            reply.ok()
        });
        let Some(replies) = complete_replies(replies, peers.len(), asked.len()) else {
            // A peer that has not answered may have executed any of these writes, so none may be executed.
            return ids.map(|id| (id, WriteReply::Pending)).collect();
        };
        for results in replies {
            for (id, result) in ids.clone().zip(results) {
                let reply = self.without_number(id, WriteReply::from(result));
                // A peer sends the default result for a write that it does not know.
                if reply == WriteReply::Done(WriteOutcome::default()) {
                    continue;
                }
                // A peer that reports a success may have missed the rollback of the write. Its reply must not
                // replace the reply of a peer that reports a rollback or an attempt in progress.
                let is_outranked = combined
                    .get(&id)
                    // Mutation: `rank(known) > rank(&reply)` → `rank(known) < rank(&reply)` fails `know_of_a_rollback`.
                    .is_some_and(|known| rank(known) > rank(&reply));
                if !is_outranked {
                    combined.insert(id, reply);
                }
            }
        }
        combined
    }

    /// Moves the number in a peer's reply about an increment to `sums`, and returns the rest of the reply.
    fn without_number(&self, id: WriteId, reply: WriteReply) -> WriteReply {
        let WriteReply::Counted(outcome, number) = reply else {
            return reply;
        };
        self.record_sums(&[Sum { id, number }], outcome.version);
        WriteReply::Done(outcome)
    }

    /// Records the numbers of the increments in the write that has this version.
    pub fn record_sums(&self, sums: &[Sum], version: i64) {
        for sum in sums {
            self.sums.record(*sum, version, self.view.clock_ms());
        }
    }

    /// Returns the result of a write together with its number, if this node has one.
    pub fn with_number(&self, id: WriteId, outcome: WriteOutcome) -> Executed {
        let number = self.sums.look_up(id, outcome.version);
        Executed { outcome, number }
    }

    /// Answers a peer's `recall_writes` call with one reply for each id. The peer will execute the writes
    /// that no member knows. If a write is pending on this node, the function first asks the write's
    /// coordinator.
    pub fn recall_writes(&self, ids: Vec<wire::WriteId>) -> Vec<WriteReply> {
        let now = self.view.clock_ms();
        let mut replies = Vec::with_capacity(ids.len());
        for id in ids {
            replies.push(match self.reply_to_peer(id.clone(), now) {
                WriteReply::Done(outcome) => self.with_number(id.into(), outcome).into(),
                reply => reply,
            });
        }
        replies
    }

    /// Returns the reply for one write of a `recall_writes` call that arrived at the time `now`.
    fn reply_to_peer(&self, id: wire::WriteId, now: u64) -> WriteReply {
        // Estimate when the write started, and err on the early side: with too late an estimate, an evicted
        // write would count as unknown and be executed again. The estimate therefore allows for the transit
        // time, and assumes the maximum age if the peer sent no age.
        let age = id.age.and_then(|age| u64::try_from(age).ok());
        // Mutation: `age.unwrap_or(ATTEMPT_LIFETIME_MS)` → `ATTEMPT_LIFETIME_MS` fails `forgets_ids`.
        let started = now.saturating_sub(age.unwrap_or(ATTEMPT_LIFETIME_MS) + MAX_TRANSIT_MS);
        let id = id.into();
        match self.recent.recall_for_peer(id, started, now) {
            WriteStatus::Unknown | WriteStatus::AskedFor => {
                WriteReply::Done(WriteOutcome::default())
            }
            WriteStatus::Known(outcome) => {
                // The result of a pending write can still change, so it is reported only if the write is
                // committed and the result is still the same afterwards.
                let is_committed =
                    self.wait_for_commit(outcome.version, now + COORDINATOR_BUDGET_MS);
                if is_committed && self.recent.recall(id, started) == WriteStatus::Known(outcome) {
                    reply_of(outcome)
                } else {
                    WriteReply::Pending
                }
            }
            WriteStatus::Forgotten | WriteStatus::Running => WriteReply::Pending,
        }
    }

    /// Waits for the pending writes that have this version, and returns true if they have all ended. Returns
    /// false without asking any further coordinator once the store's clock has reached `deadline_ms`.
    fn wait_for_commit(&self, version: i64, deadline_ms: u64) -> bool {
        // The result cache does not store keys, so the pending write has to be found by its version.
        for key in self.storage.pending.keys_at(version) {
            if self.view.clock_ms() >= deadline_ms {
                return false;
            }
            if !self.lookup.wait_for_write(Key::new(&key), version) {
                return false;
            }
        }
        true
    }
}

/// Returns the replies if each of the `peers` has answered for each of the `writes`. A reply is None if its call
/// has failed, and is missing if its thread has panicked.
fn complete_replies<T>(
    replies: Vec<Option<Vec<T>>>,
    peers: usize,
    writes: usize,
) -> Option<Vec<Vec<T>>> {
    let mut replies: Vec<Vec<T>> = replies.into_iter().flatten().collect();
    replies.retain(|results| results.len() == writes);
    (replies.len() == peers).then_some(replies)
}

/// Returns the precedence of a peer's reply. When peers disagree about a write, the highest rank wins.
fn rank(reply: &WriteReply) -> u8 {
    match reply {
        WriteReply::Pending | WriteReply::NotPrimary => 2,
        WriteReply::Refused(_) => 1,
        WriteReply::Done(_) | WriteReply::Counted(..) => 0,
    }
}

/// Returns the reply to a retry of a write that has this result.
fn reply_of(outcome: WriteOutcome) -> WriteReply {
    if outcome.is_undone {
        let reason = "an earlier attempt of this write was refused or rolled back";
        WriteReply::Refused(RefusalKind::Aborted.because(reason))
    } else {
        WriteReply::Done(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_call_a_short_reply_or_a_lost_worker_is_no_answer() {
        let full = || Some(vec![1, 2]);
        assert!(complete_replies(vec![full(), full()], 2, 2).is_some());
        assert!(complete_replies(vec![full(), None], 2, 2).is_none());
        assert!(complete_replies(vec![full(), Some(vec![1])], 2, 2).is_none());
        assert!(complete_replies(vec![full()], 2, 2).is_none());
    }
}
