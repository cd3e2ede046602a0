//! `Primary`: puts writes in order and assigns their versions, for the keys whose primary is this node.
//!
//! The primary executes writes in batches, which may come from one client or from many. A batch takes these
//! steps:
//!
//! 1. Lock the keys.
//! 2. Answer the requests that must not be executed, such as retries whose result is known.
//! 3. Take a write ticket for the batch, and confirm that this node is the primary of each key.
//! 4. Read the latest entry of each key.
//! 5. Check the conditions, and select the requests that can share a round of replication (`selection`).
//! 6. Compute the new entries, assign versions and check for room (`preparation`).
//! 7. Hand the writes to the coordinator, which replicates and commits them.
//!
//! The requests that were not selected take the same steps in a further pass. `steps` has the rules for transactions,
//! and `contents` those for large values. Any step may use `refusals`.
//!
//! A key that cannot proceed does not hold up the other keys in its batch. Every reply starts out as
//! [`WriteReply::Pending`], so a step can simply drop a request from the batch. The sender then retries
//! the request with the same write id.

mod batch;
mod contents;
mod preparation;
mod refusals;
mod selection;
mod steps;

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use self::batch::{LockedKey, WriteBatch};
use super::turns::{Turns, ends_turn};
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::request::{Condition, Executed, WriteReply, WriteRequest};
use crate::protocol::updates::refusal_of_increment;
use crate::protocol::versions::Entry;
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::dedup::result_cache::WriteStatus;
use crate::store::large_values::LargeValues;
use crate::store::legacy::LegacyNodes;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::rebalance::Routing;
use crate::store::replica_reads::{Lookup, Purpose};
use crate::store::replication::coordinator::Coordinator;
use crate::store::replication::execution::{Execution, Indexes};
use crate::store::storage::Storage;
use crate::sys::Instant;

/// How long a batch waits in total for keys that other writes have locked.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// How long after the start of a batch a further pass may begin. All replies wait for the last pass.
const PASSES_TIMEOUT: Duration = Duration::from_millis(20);

/// How long a batch waits for the latest entries of its keys, which may have to come from other nodes.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The bytes of previous values that a batch copies, for its conditions and rollbacks. Further keys wait for a retry.
const MAX_REPLACED: usize = 16 << 20;

/// Executes writes as the primary of their keys. It is shared between threads.
pub(crate) struct Primary {
    view: Arc<View>,
    storage: Arc<Storage>,
    guard: Arc<PartitionGuard>,
    legacy: Arc<LegacyNodes>,
    lookup: Arc<Lookup>,
    dedup: Arc<Deduplicator>,
    coordinator: Arc<Coordinator>,
    large_values: Arc<LargeValues>,
    pub turns: Arc<Turns>,
}

impl Primary {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        guard: &Arc<PartitionGuard>,
        legacy: &Arc<LegacyNodes>,
        lookup: &Arc<Lookup>,
        dedup: &Arc<Deduplicator>,
        coordinator: &Arc<Coordinator>,
    ) -> Arc<Primary> {
        Arc::new(Primary {
            view: view.clone(),
            storage: storage.clone(),
            guard: guard.clone(),
            legacy: legacy.clone(),
            lookup: lookup.clone(),
            dedup: dedup.clone(),
            coordinator: coordinator.clone(),
            large_values: lookup.large_values.clone(),
            turns: Arc::default(),
        })
    }

    /// Executes a batch of writes and returns one reply for each request. Blocks for about a second at most,
    /// however late the deadlines of the requests are.
    ///
    /// `primary` is the process that the sender believes to be the primary, and only that process executes
    /// the writes. A request may have been queued while this node was paused and declared down. Its sender has
    /// turned to another primary by then, so this node must not execute it after rejoining as a new process.
    pub fn write_as_primary(
        &self,
        primary: &ProcessId,
        requests: &[&WriteRequest],
    ) -> Vec<WriteReply> {
        let mut replies = vec![WriteReply::Pending; requests.len()];
        let mut waiting: Vec<usize> = (0..requests.len()).collect();
        let until = Instant::now() + PASSES_TIMEOUT;
        // Without further passes, a touch of a busy counter would have to be retried until it happened to be
        // the first request in a batch.
        loop {
            waiting = self.run_pass(primary, requests, waiting, &mut replies);
            if waiting.is_empty() || Instant::now() >= until {
                break;
            }
        }
        let ended = requests
            .iter()
            .zip(&replies)
            .filter(|(request, reply)| **reply != WriteReply::Pending && ends_turn(request));
        self.turns
            .end(ended.map(|(request, _)| (&request.key[..], request.id)));
        for (request, reply) in requests.iter().zip(&mut replies) {
            if let (Some(amount), WriteReply::Done(outcome)) = (request.amount(), &*reply) {
                *reply = reply_to_increment(amount, self.dedup.with_number(request.id, *outcome));
            }
        }
        replies
    }

    /// Runs one pass over the requests at the positions `waiting`. Returns the positions for the next pass.
    fn run_pass(
        &self,
        primary: &ProcessId,
        requests: &[&WriteRequest],
        waiting: Vec<usize>,
        replies: &mut [WriteReply],
    ) -> Vec<usize> {
        let mut keys = self.lock_keys(requests, waiting);
        // The time is read before this node confirms that it is the primary. If it were read later, a node that was
        // paused and replaced in between could resume with versions that are larger than the new primary's.
        let now = self.view.node.time();
        let earlier = self.view.routing().clone();
        self.deduplicate(&mut keys, &earlier, requests, replies);

        let (ticket, routing) = self.view.take_ticket();
        // A node that has lost contact or its lease may have been replaced without knowing it. A node that has
        // only just begun to serve may have asked nobody about earlier attempts, because it knew no peers then.
        let may_write =
            earlier.is_serving() && routing.me() == primary && self.view.is_current(&routing);
        keys.retain(|locked| {
            let Some(reply) = reply_unless_primary(&routing, may_write, locked.key) else {
                return true;
            };
            for index in &locked.indexes {
                replies[*index] = reply.clone();
            }
            false
        });
        let latest = self.read_latest_entries(&mut keys, requests);
        if keys.is_empty() {
            self.view.return_tickets([ticket]);
            return Vec::new();
        }

        let mut batch = WriteBatch {
            requests,
            replies,
            deferred: Vec::new(),
            now,
            clock_ms: self.view.clock_ms(),
            // Without a rebalance, the primary of a key also serves its reads.
            has_read_own_table: routing.is_settled() && self.view.is_latest(&routing),
            may_have_orphans: self.view.may_have_orphans(),
            contents_deadline: None,
            sequences: ticket
                .sequence()
                .begin_batch(keys.iter().map(|locked| locked.indexes.len()).sum()),
            ticket,
            routing,
            used_bytes: self.storage.table.usage(),
            shortages: self.coordinator.full_replicas.shortages(),
        };
        let mut executions = Vec::with_capacity(keys.len());
        for (locked, before) in keys.into_iter().zip(latest) {
            if let Some(execution) = self.prepare_key(locked, before, &mut batch) {
                executions.push(execution);
            }
        }
        let (ticket, deferred) = (batch.ticket.share(), mem::take(&mut batch.deferred));
        drop(batch);
        self.view.return_tickets([ticket]);
        // Clients of legacy nodes look for a key at its owner on the ring, so that node needs the write too.
        if self.view.node.has_legacy() {
            self.put_to_legacy(&executions, requests);
        }
        self.coordinator.replicate(executions, replies);
        self.view.review_memory();
        deferred
    }

    /// Groups the waiting requests by key and locks the keys. Omits the requests that must wait for an exclusive turn,
    /// and the keys that could not be locked in time.
    fn lock_keys<'a>(
        &self,
        requests: &[&'a WriteRequest],
        waiting: Vec<usize>,
    ) -> Vec<LockedKey<'a>> {
        let mut sorted = Vec::from_iter(
            waiting
                .into_iter()
                .map(|index| (requests[index].key(), index)),
        );
        // All batches lock their keys in the same order, so two batches never wait for each other.
        sorted.sort_unstable();
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let mut keys = Vec::with_capacity(sorted.len());
        let mut locks = self.storage.locks.table();
        for same_key in sorted.chunk_by(|(one, _), (next, _)| one == next) {
            let (key, _) = same_key[0];
            // An earlier attempt that is still running holds the key's lock. Waiting for that lock would
            // only delay the rest of the batch.
            let is_running = |(_, index): &(Key<'_>, usize)| {
                self.dedup.look_up(requests[*index]) == WriteStatus::Running
            };
            let wait_until = || (!same_key.iter().all(is_running)).then_some(deadline);
            if let Some(lock) = locks.lock(key, wait_until) {
                let mut indexes = Indexes::new();
                same_key.iter().for_each(|(_, index)| indexes.push(*index));
                keys.push(LockedKey {
                    key,
                    indexes,
                    lock,
                    large_value: None,
                });
            }
        }
        drop(locks);
        if self.turns.are_taken() {
            for locked in &mut keys {
                locked
                    .indexes
                    .retain(|index| !self.turns.defers(requests[*index]));
            }
        }
        keys
    }

    /// Answers the requests that must not be executed, and removes them from `keys`.
    ///
    /// A request must not be executed if its result is already known, if its deadline has passed, or if an
    /// earlier attempt may have a result that this node cannot find out.
    fn deduplicate(
        &self,
        keys: &mut Vec<LockedKey<'_>>,
        routing: &Routing,
        requests: &[&WriteRequest],
        replies: &mut [WriteReply],
    ) {
        let indexes = keys.iter().flat_map(|locked| &locked.indexes).copied();
        let in_doubt =
            Vec::from_iter(indexes.filter(|index| !self.dedup.is_new(requests[*index], routing)));
        // After a failover or during a rebalance, only another node may know that a write has already run.
        let known_to_peers = self
            .dedup
            .ask_peers(in_doubt.iter().map(|index| requests[*index]));
        let mut answered = BTreeSet::new();
        for index in in_doubt {
            // Finding the reply can take time, which the other keys should not spend on a write that is too late.
            if Instant::now() < requests[index].deadline
                && let Some(reply) = self.dedup.known_reply(requests[index], &known_to_peers)
            {
                replies[index] = reply;
                answered.insert(index);
            }
        }
        // The cache is only sure to keep a write's result until the write's deadline. An attempt that arrives
        // later could miss the result of an earlier attempt and apply the write twice, so it is not executed.
        let now = Instant::now();
        // Dropping a key that has no requests left also unlocks it.
        keys.retain_mut(|locked| {
            locked
                .indexes
                // Mutation: `now < requests[*index].deadline` → `true` fails `after_a_minute`.
                .retain(|index| now < requests[*index].deadline && !answered.contains(index));
            !locked.indexes.is_empty()
        });
    }

    /// Sends the new writes of a batch to the legacy nodes that own their keys on the ring.
    fn put_to_legacy(&self, executions: &[Execution], requests: &[&WriteRequest]) {
        let is_from_legacy =
            |index: &usize| matches!(requests[*index].condition, Some(Condition::Unchanged(_)));
        let mut entries = Vec::new();
        for execution in executions {
            // A value that was copied from a legacy node is not sent back, because that node may have a
            // newer value by this time. A replay does not change the key, so there is nothing to send.
            if execution.indexes.iter().any(is_from_legacy) || execution.writes.is_replay() {
                continue;
            }
            entries.extend(execution.writes.entries());
        }
        // The entries are passed together, because each call to a legacy node opens a new connection.
        self.legacy.put_to_legacy_owners(&entries);
    }

    /// Reads the latest committed entry of each key, and returns the entries in order. Unlocks and removes the keys
    /// that could not be read in time.
    fn read_latest_entries<'a>(
        &self,
        locked: &mut Vec<LockedKey<'a>>,
        requests: &[&WriteRequest],
    ) -> Vec<Option<Entry>> {
        let keys_of =
            |locked: &[LockedKey<'a>]| Vec::from_iter(locked.iter().map(|locked| locked.key));
        let deadline = Instant::now() + READ_TIMEOUT;
        // The local table is not enough. During a rebalance, a new primary accepts writes of a key before
        // it has copied that key.
        let answers = self.lookup.read_available(
            &keys_of(locked),
            deadline,
            Purpose::WriteAsPrimary,
            MAX_REPLACED,
        );
        let mut is_read = answers.iter().map(Option::is_some);
        locked.retain(|_| is_read.next() == Some(true));
        let mut latest: Vec<Option<Entry>> = answers.into_iter().flatten().collect();
        let mut indexes = locked.iter().flat_map(|locked| &locked.indexes);
        if indexes.any(|index| requests[*index].is_deletion()) {
            // A deletion must also find a value that only a legacy node holds. There is no need to copy that
            // value to the replicas, because it is about to be deleted.
            self.legacy
                .read_from_legacy(&keys_of(locked), &mut latest, false);
        }
        latest
    }
}

/// Returns the reply that makes the sender try again, unless this node may write `key` at present.
fn reply_unless_primary(routing: &Routing, may_write: bool, key: Key<'_>) -> Option<WriteReply> {
    if !may_write || !routing.may_write(key) {
        return Some(WriteReply::NotPrimary);
    }
    // The key's previous primary may still have a write in progress. A key lock works only
    // within one node, so two primaries could otherwise both accept the same condition.
    // Mutation: `routing.has_other_writer(key)` → `false` fails `two_primaries`.
    routing.has_other_writer(key).then_some(WriteReply::Pending)
}

/// Returns the reply to an increment that has this result, whether it is new or cached.
///
/// A refused increment is cached like an unmet condition. It has a number only if the key had one.
fn reply_to_increment(amount: i64, executed: Executed) -> WriteReply {
    if !executed.outcome.is_unmet {
        return match executed.sum() {
            Ok(number) => WriteReply::Counted(executed.outcome, number),
            Err(unknown) => WriteReply::Refused(unknown),
        };
    }
    WriteReply::Refused(refusal_of_increment(executed.number, amount))
}
