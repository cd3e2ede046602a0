//! `Primary`: puts writes in order and assigns their versions, for the keys whose primary is this node.
//!
//! The primary executes writes in batches, which may come from one client or from many. A batch takes these
//! steps:
//!
//! 1. Lock the keys.
//! 2. Answer the requests that must not be executed, such as retries whose result is known.
//! 3. Take a write ticket for each key, which confirms that this node is the key's primary.
//! 4. Read the latest entry of each key.
//! 5. Check the conditions, and select the requests that can share a round of replication (`selection`).
//! 6. Compute the new entries, assign versions and check for room (`preparation`).
//! 7. Hand the writes to the coordinator, which replicates and commits them.
//!
//! The requests that were not selected take the same steps in a further pass.
//!
//! A key that cannot proceed does not hold up the other keys in its batch. Every reply starts out as
//! [`WriteReply::Pending`], so a step can simply drop a request from the batch. The sender then retries
//! the request with the same write id.

mod batch;
mod preparation;
mod selection;

use std::sync::Arc;
use std::time::Duration;

use self::batch::{LockedKey, TicketedKey, WriteBatch};
use super::turns::Turns;
use crate::base::refusal::RefusalKind;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::request::{Condition, Executed, WriteReply, WriteRequest};
use crate::protocol::versions::Entry;
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::dedup::result_cache::WriteStatus;
use crate::store::legacy::LegacyNodes;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::rebalance::{Routing, WriteTicket};
use crate::store::replica_reads::{Lookup, Purpose};
use crate::store::replication::coordinator::Coordinator;
use crate::store::replication::execution::Execution;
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
        requests: &[WriteRequest],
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
            .filter(|(_, reply)| **reply != WriteReply::Pending);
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
        requests: &[WriteRequest],
        waiting: Vec<usize>,
        replies: &mut [WriteReply],
    ) -> Vec<usize> {
        let mut keys = self.lock_keys(requests, waiting);
        let mut batch = WriteBatch {
            requests,
            replies,
            deferred: Vec::new(),
            // The time is read before `begin_writes` confirms that this node is the primary. If it were read
            // later, a node that was paused and replaced in between could resume with versions that are
            // larger than the versions of its successor's writes.
            now: self.view.node.time(),
            has_read_own_table: false,
            used_bytes: self.storage.table.usage(),
            returns: self.view.routing().returns,
            was_serving: self.view.routing().is_serving(),
        };
        self.deduplicate(&mut keys, &mut batch);
        let routing = self.view.routing().clone();
        let keys = self.begin_writes(primary, keys, &mut batch);
        let (keys, latest) = self.read_latest_entries(keys);
        // Without a rebalance, the primary of a key also serves its reads.
        batch.has_read_own_table = routing.is_settled() && self.view.is_latest(&routing);
        let executions = self.prepare(keys, latest, &mut batch);
        self.coordinator.replicate(executions, batch.replies);
        self.view.review_memory();
        batch.deferred
    }

    /// Groups the waiting requests by key and locks the keys. Omits the requests that are already being
    /// executed or must wait for an exclusive turn, and the keys that could not be locked in time.
    fn lock_keys<'a>(
        &self,
        requests: &'a [WriteRequest],
        waiting: Vec<usize>,
    ) -> Vec<LockedKey<'a>> {
        let mut sorted: Vec<(Key<'_>, usize)> = Vec::with_capacity(waiting.len());
        for index in waiting {
            let request = &requests[index];
            // An earlier attempt that is still running holds the key's lock. Waiting for that lock would
            // only delay the rest of the batch.
            if self.dedup.look_up(request) != WriteStatus::Running {
                sorted.push((Key::new(&request.key), index));
            }
        }
        // All batches lock their keys in the same order, so two batches never wait for each other.
        sorted.sort_unstable();
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let mut keys = Vec::with_capacity(sorted.len());
        for same_key in sorted.chunk_by(|(one, _), (next, _)| one == next) {
            let (key, _) = same_key[0];
            if let Some(lock) = self.storage.locks.lock(key, deadline) {
                let indexes = same_key.iter().map(|(_, index)| *index);
                let indexes = indexes
                    .filter(|index| !self.turns.defers(&requests[*index]))
                    .collect();
                keys.push(LockedKey { key, indexes, lock });
            }
        }
        keys
    }

    /// Answers the requests that must not be executed, and removes them from `keys`.
    ///
    /// A request must not be executed if its result is already known, if its deadline has passed, or if an
    /// earlier attempt may have a result that this node cannot find out.
    fn deduplicate(&self, keys: &mut Vec<LockedKey<'_>>, batch: &mut WriteBatch<'_>) {
        let requests = batch.requests;
        let keyed_requests = keys.iter().flat_map(|locked| {
            let indexes = locked.indexes.iter();
            indexes.map(|index| (locked.key, &requests[*index]))
        });
        // After a failover or during a rebalance, only another node may know that a write has already run.
        // The peers are asked once for the whole batch, and only about the writes that are in doubt.
        let known_to_peers = self.dedup.ask_peers(keyed_requests);
        for locked in keys.iter_mut() {
            for index in std::mem::take(&mut locked.indexes) {
                match self
                    .dedup
                    .known_reply(locked.key, &requests[index], &known_to_peers)
                {
                    Some(reply) => batch.replies[index] = reply,
                    None => locked.indexes.push(index),
                }
            }
        }
        // Dropping a key that has no requests left also unlocks it.
        keys.retain(|locked| !locked.indexes.is_empty());
    }

    /// Takes a write ticket for each key that this node may write at present, and returns those keys. The
    /// requests for all other keys are answered, so that their senders try again.
    fn begin_writes<'a>(
        &self,
        primary: &ProcessId,
        keys: Vec<LockedKey<'a>>,
        batch: &mut WriteBatch<'_>,
    ) -> Vec<TicketedKey<'a>> {
        // `take_tickets` starts again if the routing changes meanwhile, so no reply is stored until it returns.
        let tickets = self
            .view
            .take_tickets(|routing| self.issue_tickets(routing, primary, &keys, batch.was_serving));
        let mut ticketed = Vec::with_capacity(keys.len());
        for (locked, ticket) in keys.into_iter().zip(tickets) {
            match ticket {
                Ok(ticket) => ticketed.push((locked, ticket)),
                Err(reply) => {
                    for index in locked.indexes {
                        batch.replies[index] = reply.clone();
                    }
                }
            }
        }
        ticketed
    }

    /// Returns, for each key, either a write ticket from `routing` or the reply that the key's requests get.
    fn issue_tickets(
        &self,
        routing: &Routing,
        primary: &ProcessId,
        keys: &[LockedKey<'_>],
        was_serving: bool,
    ) -> Vec<Result<WriteTicket, WriteReply>> {
        // A node that has lost contact or its lease may have been replaced without knowing it. A node that has
        // only just begun to serve may have asked nobody about earlier attempts, because it knew no peers then.
        let may_write = was_serving && routing.me() == primary && self.view.is_current(routing);
        let mut tickets = Vec::with_capacity(keys.len());
        for locked in keys {
            let ticket = if !may_write {
                Err(WriteReply::NotPrimary)
            } else if routing.has_other_writer(locked.key)
                && routing.primary(locked.key) == Some(primary)
            {
                // The key's previous primary may still have a write in progress. A key lock works only
                // within one node, so two primaries could otherwise both accept the same condition.
                Err(WriteReply::Pending)
            } else {
                routing
                    .begin_write(locked.key)
                    .ok_or(WriteReply::NotPrimary)
            };
            tickets.push(ticket);
        }
        tickets
    }

    /// Turns the requests into writes that are ready for replication. `latest` has the latest entry of each key.
    fn prepare(
        &self,
        ticketed: Vec<TicketedKey<'_>>,
        mut latest: Vec<Option<Entry>>,
        batch: &mut WriteBatch<'_>,
    ) -> Vec<Execution> {
        let keys: Vec<Key<'_>> = ticketed.iter().map(|(locked, _)| locked.key).collect();
        let has_deletion = ticketed
            .iter()
            .flat_map(|(locked, _)| &locked.indexes)
            .any(|index| batch.requests[*index].is_deletion());
        if has_deletion {
            // A deletion must also find a value that only a legacy node holds. There is no need to copy that
            // value to the replicas, because it is about to be deleted.
            self.legacy.read_from_legacy(&keys, &mut latest, false);
        }
        let mut executions = Vec::with_capacity(ticketed.len());
        for ((locked, ticket), before) in ticketed.into_iter().zip(latest) {
            if let Some(execution) = self.prepare_key(locked, ticket, before, batch) {
                executions.push(execution);
            }
        }
        // Clients of legacy nodes look for a key at its owner on the ring, so that node needs the write too.
        if self.view.node.has_legacy() {
            self.put_to_legacy(&executions, batch.requests);
        }
        executions
    }

    /// Sends the new writes of a batch to the legacy nodes that own their keys on the ring.
    fn put_to_legacy(&self, executions: &[Execution], requests: &[WriteRequest]) {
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

    /// Reads the latest committed entry of each key. Returns the keys that could be read in time, and their
    /// entries in the same order. The other keys are unlocked, and their tickets are released.
    fn read_latest_entries<'a>(
        &self,
        ticketed: Vec<TicketedKey<'a>>,
    ) -> (Vec<TicketedKey<'a>>, Vec<Option<Entry>>) {
        let keys: Vec<Key<'_>> = ticketed.iter().map(|(locked, _)| locked.key).collect();
        let deadline = Instant::now() + READ_TIMEOUT;
        // The local table is not enough. During a rebalance, a new primary accepts writes of a key before
        // it has copied that key.
        let mut results = self
            .lookup
            .read_available(&keys, deadline, Purpose::Write, MAX_REPLACED);
        results.resize(keys.len(), None);
        let mut readable = Vec::with_capacity(ticketed.len());
        let mut latest = Vec::with_capacity(ticketed.len());
        for ((locked, ticket), result) in ticketed.into_iter().zip(results) {
            match result {
                Some(entry) => {
                    latest.push(entry);
                    readable.push((locked, ticket));
                }
                None => self.view.return_ticket(ticket),
            }
        }
        (readable, latest)
    }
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
    WriteReply::Refused(match executed.number {
        Some(number) => RefusalKind::Overflow.because(format!(
            "cannot add {amount} to {number}: the result would not fit into a signed 64-bit number"
        )),
        None => RefusalKind::NotANumber.because(
            "cannot increment the key: its value is not a signed 64-bit decimal number, such as 42 or -7",
        ),
    })
}
