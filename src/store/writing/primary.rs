//! `Primary`: puts writes in order and assigns their versions, for the keys whose primary is this node.
//!
//! The primary executes writes in batches, which may come from one client or from many. A batch takes these
//! steps:
//!
//! 1. Lock the keys.
//! 2. Answer the requests that must not be executed, such as retries whose result is known.
//! 3. Take a write ticket for each key, which confirms that this node is the key's primary.
//! 4. Read the latest entry of each key, check the conditions, assign versions and check for room.
//! 5. Hand the writes to the coordinator, which replicates and commits them.
//!
//! A key that cannot proceed does not hold up the other keys in its batch. Every reply starts out as
//! [`WriteReply::Unfinished`], so a step can simply drop a request from the batch. The sender then retries
//! the request with the same write id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::dedup::result_cache::WriteStatus;
use crate::store::legacy::LegacyNodes;
use crate::store::lookup::Lookup;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::{Routing, WriteTicket};
use crate::store::replication::coordinator::Coordinator;
use crate::store::replication::execution::{Appended, Execution};
use crate::store::replication::key_writes::KeyWrites;
use crate::store::request::{Condition, PendingWrite, WriteOutcome, WriteReply, WriteRequest};
use crate::store::storage::Storage;
use crate::store::storage::key_locks::KeyGuard;
use crate::store::table::Usage;
use crate::store::versions::Entry;
use crate::sys::Instant;

/// How long a batch waits in total for keys that other writes have locked.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// How long a batch waits for the latest entries of its keys, which may have to come from other nodes.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The requests that are executed together, and their replies.
struct WriteBatch<'a> {
    requests: &'a [WriteRequest],
    /// One reply for each request, in the same order.
    replies: Vec<WriteReply>,
    /// The cluster time that is used for the batch's versions and conditions, in milliseconds since 1970.
    now: i64,
    /// The estimated size of the table in bytes, including the writes of this batch that are accepted so far.
    used_bytes: Usage,
}

/// A locked key, and the requests for that key that are still to be executed.
struct LockedKey<'a> {
    key: Key<'a>,
    /// The positions of the requests in the batch, in ascending order.
    indexes: Vec<usize>,
    lock: KeyGuard,
}

/// A locked key for which this node has a write ticket. The ticket must be released with
/// [`View::return_ticket`], because a rebalance may be waiting for it.
type TicketedKey<'a> = (LockedKey<'a>, WriteTicket);

/// A request whose condition was not met, and whose result must reach all replicas before it is answered.
struct UnmetCondition {
    /// The position of the request in the batch.
    index: usize,
    outcome: WriteOutcome,
}

/// Executes writes as the primary of their keys. It is shared between threads.
pub(crate) struct Primary {
    view: Arc<View>,
    storage: Arc<Storage>,
    legacy: Arc<LegacyNodes>,
    lookup: Arc<Lookup>,
    dedup: Arc<Deduplicator>,
    coordinator: Arc<Coordinator>,
}

impl Primary {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        legacy: &Arc<LegacyNodes>,
        lookup: &Arc<Lookup>,
        dedup: &Arc<Deduplicator>,
        coordinator: &Arc<Coordinator>,
    ) -> Arc<Primary> {
        Arc::new(Primary {
            view: view.clone(),
            storage: storage.clone(),
            legacy: legacy.clone(),
            lookup: lookup.clone(),
            dedup: dedup.clone(),
            coordinator: coordinator.clone(),
        })
    }

    /// Executes a batch of writes and returns one reply for each request. Blocks for about a second at most,
    /// however late the deadlines of the requests are.
    ///
    /// `primary` is the process that the sender believes to be the primary, and only that process executes
    /// the writes. A request may have been queued while this node was paused and declared down. Its sender has
    /// turned to another primary by then, so this node must not execute it after rejoining as a new process.
    pub fn write_as_primary(&self, primary: &NodeId, requests: &[WriteRequest]) -> Vec<WriteReply> {
        let mut keys = self.lock_keys(requests);
        let mut batch = WriteBatch {
            requests,
            replies: vec![WriteReply::Unfinished; requests.len()],
            // The time is read before `begin_writes` confirms that this node is the primary. If it were read
            // later, a node that was paused and replaced in between could resume with versions that are
            // larger than the versions of its successor's writes.
            now: self.view.node.time(),
            used_bytes: self.storage.table.usage(),
        };
        self.deduplicate(&mut keys, &mut batch);
        let keys = self.begin_writes(primary, keys, &mut batch);
        let executions = self.prepare(keys, &mut batch);
        self.coordinator.replicate(executions, &mut batch.replies);
        batch.replies
    }

    /// Groups the requests by key and locks the keys. Omits the requests that are already being executed, and
    /// the keys that could not be locked in time.
    fn lock_keys<'a>(&self, requests: &'a [WriteRequest]) -> Vec<LockedKey<'a>> {
        // The map sorts the keys. All batches lock in that order, so two batches never wait for each other.
        let mut by_key: BTreeMap<Key<'_>, Vec<usize>> = BTreeMap::new();
        for (index, request) in requests.iter().enumerate() {
            // An earlier attempt that is still running holds the key's lock. Waiting for that lock would
            // only delay the rest of the batch.
            if self.dedup.look_up(request) != WriteStatus::Running {
                let key = Key::new(&request.key);
                by_key.entry(key).or_default().push(index);
            }
        }
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let mut keys = Vec::with_capacity(by_key.len());
        for (key, indexes) in by_key {
            if let Some(lock) = self.storage.locks.lock(key, deadline) {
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
        primary: &NodeId,
        keys: Vec<LockedKey<'a>>,
        batch: &mut WriteBatch<'_>,
    ) -> Vec<TicketedKey<'a>> {
        // `take_tickets` starts again if the routing changes meanwhile, so no reply is stored until it returns.
        let tickets = self
            .view
            .take_tickets(|routing| self.issue_tickets(routing, primary, &keys));
        let mut ticketed = Vec::new();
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
        primary: &NodeId,
        keys: &[LockedKey<'_>],
    ) -> Vec<Result<WriteTicket, WriteReply>> {
        // A node that has lost contact or its lease may have been replaced without knowing it.
        let may_write = routing.me() == primary && self.view.is_current(routing);
        let mut tickets = Vec::with_capacity(keys.len());
        for locked in keys {
            let ticket = if !may_write {
                Err(WriteReply::NotPrimary)
            } else if routing.has_other_writer(locked.key)
                && routing.primary(locked.key) == Some(primary)
            {
                // The key's previous primary may still have a write in progress. A key lock works only
                // within one node, so two primaries could otherwise both accept the same condition.
                Err(WriteReply::Unfinished)
            } else {
                routing
                    .begin_write(locked.key)
                    .ok_or(WriteReply::NotPrimary)
            };
            tickets.push(ticket);
        }
        tickets
    }

    /// Reads the latest entry of each key, and turns the requests into writes that are ready for replication.
    fn prepare(
        &self,
        ticketed: Vec<TicketedKey<'_>>,
        batch: &mut WriteBatch<'_>,
    ) -> Vec<Execution> {
        let (ticketed, mut latest) = self.read_latest_entries(ticketed);
        let keys: Vec<Key<'_>> = ticketed.iter().map(|(locked, _)| locked.key).collect();
        let has_deletion = ticketed
            .iter()
            .flat_map(|(locked, _)| &locked.indexes)
            .any(|index| batch.requests[*index].value.is_none());
        if has_deletion {
            // A deletion must also find a value that only a legacy node holds. There is no need to copy that
            // value to the replicas, because it is about to be deleted.
            self.legacy.read_from_legacy(&keys, &mut latest, false);
        }
        let mut executions = Vec::new();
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
        let results = self.lookup.read_available(&keys, deadline, false);
        let mut readable = Vec::new();
        let mut latest = Vec::new();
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

    /// Turns the requests for one key into an execution. `before` is the key's latest committed entry.
    ///
    /// Returns None if there is nothing to replicate, because every request was answered, refused or left for
    /// a retry. In that case the ticket is released and the key is unlocked.
    fn prepare_key(
        &self,
        mut locked: LockedKey<'_>,
        ticket: WriteTicket,
        mut before: Option<Entry>,
        batch: &mut WriteBatch<'_>,
    ) -> Option<Execution> {
        let requests = batch.requests;
        let unmet = self.select_requests(&mut locked, before.as_ref(), batch);
        let now = self.view.clock_ms();
        if let Some(unmet) = unmet
            && let Some(entry) = &before
        {
            let request = &requests[unmet.index];
            return self.prepare_unmet(locked, ticket, entry, request, unmet, now);
        }

        // Each write is marked as running in the result cache. This fails if a result has arrived since the
        // deduplication step, or if a peer has asked about the write and may execute it.
        for index in std::mem::take(&mut locked.indexes) {
            if self
                .dedup
                .recent
                .begin(requests[index].id, locked.key.point, now)
            {
                locked.indexes.push(index);
            }
        }
        if locked.indexes.is_empty() {
            self.view.return_ticket(ticket);
            return None;
        }

        let selected = || locked.indexes.iter().map(|index| &requests[*index]);
        // A node that has rejoined may hold a newer entry that reads cannot see until the rebalance ends. A
        // plain deletion must remove that entry too. A condition is only checked against what reads can see.
        if selected().all(|request| request.value.is_none() && request.condition.is_none()) {
            before = self.storage.or_newer(locked.key, before);
        }
        let read_version = before.as_ref().map_or(0, |entry| entry.version);
        let mut writes = self.assign_versions(&locked, ticket, before, batch);
        // If a request has a condition, it is the only request that was selected.
        if selected().any(|request| request.condition.is_some()) {
            writes = writes.conditional();
        }

        // The result of a conditional write or a deletion is correct only if `before` is still the latest
        // entry, and another coordinator can send a write to this node in spite of the key's lock.
        if selected().any(WriteRequest::depends_on_value) {
            // Once the version is published, the receiver rejects older writes from other coordinators.
            locked.lock.set_version(writes.version());
            // A write that arrived before that point is in the table. The requests are then left for a
            // retry, which waits until that write is committed and reads the key again.
            if self.storage.table.version(locked.key) > Some(read_version) {
                self.coordinator.abandon(&writes);
                self.view.return_ticket(writes.finish());
                return None;
            }
        }

        // No replica has seen the writes yet, so they can be refused without a rollback.
        if let Err(error) = self.check_room(&writes, &mut batch.used_bytes) {
            for index in locked.indexes {
                batch.replies[index] = self.refuse(locked.key, &requests[index], error.clone());
            }
            // The writes already have sequence numbers. If those stayed pending, the replicas would never
            // be told that any later write is committed.
            self.view.return_ticket(writes.finish());
            return None;
        }
        Some(Execution {
            writes,
            // The writes are rolled back together, so the earliest deadline applies to all of them.
            deadline: selected().map(|request| request.deadline).min(),
            indexes: locked.indexes,
            lock: Some(locked.lock),
            appended: Appended::default(),
            replay_of: None,
        })
    }

    /// Returns the execution that tells all replicas that the key's `entry` did not meet the condition of
    /// `request`. Returns None if the result cache does not allow this node to execute the request.
    fn prepare_unmet(
        &self,
        locked: LockedKey<'_>,
        ticket: WriteTicket,
        entry: &Entry,
        request: &WriteRequest,
        unmet: UnmetCondition,
        now_ms: u64,
    ) -> Option<Execution> {
        let writes = KeyWrites::unmet(locked.key, ticket, entry.clone(), request.id, unmet.outcome);
        if !self
            .dedup
            .recent
            .begin(request.id, locked.key.point, now_ms)
        {
            self.view.return_ticket(writes.finish());
            return None;
        }
        Some(Execution::for_unmet_condition(
            writes,
            unmet.index,
            locked.lock,
        ))
    }

    /// Creates a write for each selected request of a key. The writes get ascending versions that are larger
    /// than every version of the key that this node knows.
    fn assign_versions(
        &self,
        locked: &LockedKey<'_>,
        ticket: WriteTicket,
        mut before: Option<Entry>,
        batch: &WriteBatch<'_>,
    ) -> KeyWrites {
        // An expired value counts as absent, so a deletion does not report it and a rollback does not restore it.
        if let Some(entry) = &mut before
            && entry.has_expired(batch.now)
        {
            entry.value = None;
        }
        // The table may hold a newer entry than the read returned, such as another coordinator's pending
        // write. The new versions must exceed that entry too, or the table would ignore them.
        let own_version = self.storage.table.version(locked.key).unwrap_or_default();
        let mut version = before
            .as_ref()
            .map_or(0, |entry| entry.version)
            .max(own_version);
        // A conditional write or a deletion names the version that it replaces, so that the replicas treat
        // any write in between as skipped. A plain put skips nothing, because a write that this node has
        // missed can count as having happened just before the put.
        let first = &batch.requests[locked.indexes[0]];
        let replaces = first.depends_on_value().then_some(version);
        let mut existed = before.as_ref().is_some_and(|entry| !entry.is_tombstone());

        let mut writes = Vec::with_capacity(locked.indexes.len());
        for index in &locked.indexes {
            let request = &batch.requests[*index];
            version = ticket.sequence().next_version(batch.now, version);
            let outcome = WriteOutcome {
                version,
                existed,
                ..WriteOutcome::default()
            };
            // The time to live becomes an absolute cluster time here, so all replicas store the same expiry.
            let expires_at = request
                .ttl()
                .map(|ttl| self.view.node.time().saturating_add(ttl));
            let value = request.value.clone().map(|value| value.until(expires_at));
            existed = value.is_some();
            writes.push(PendingWrite {
                id: Some(request.id),
                sequence: ticket.sequence().begin(),
                entry: Entry { version, value },
                replaces,
                outcome,
                must_keep: false,
            });
        }
        KeyWrites::new(locked.key, ticket, before, writes)
    }

    /// Checks that this node has room for the writes, and that no other replica is known to have a full disk.
    /// Adds the size of the writes to `used_bytes`.
    fn check_room(&self, writes: &KeyWrites, used_bytes: &mut Usage) -> Result<(), StoreError> {
        // Deletions are sent to a full disk anyway, because they are how users free space.
        if writes.entries().any(|(_, entry)| !entry.is_tombstone()) {
            let routing = self.view.routing();
            self.coordinator.full_disks.check(writes.key(), &routing)?;
        }
        self.storage.check_room(used_bytes, writes.entries())
    }

    /// Records in the result cache that a write is refused, and returns the reply for it.
    ///
    /// Without the record, a delayed attempt of the same write could arrive later and take effect, although
    /// the client was told that the write never would.
    fn refuse(&self, key: Key<'_>, request: &WriteRequest, error: StoreError) -> WriteReply {
        let outcome = WriteOutcome::UNDONE;
        self.dedup
            .recent
            .record(request.id, key.point, outcome, self.view.clock_ms());
        WriteReply::Refused(error)
    }

    /// Selects the requests for a key that this batch executes, and leaves only those in `locked.indexes`.
    /// The selection is either a series of unconditional writes or a single conditional write.
    ///
    /// Requests that the cluster does not support are refused, and requests whose condition is not met by the
    /// entry `before` are answered. If the replicas must learn of an unmet condition before the client does,
    /// that request is returned instead, and nothing is selected. All other requests are left for a retry.
    fn select_requests(
        &self,
        locked: &mut LockedKey<'_>,
        before: Option<&Entry>,
        batch: &mut WriteBatch<'_>,
    ) -> Option<UnmetCondition> {
        let (point, now) = (locked.key.point, self.view.clock_ms());
        for index in std::mem::take(&mut locked.indexes) {
            let request = &batch.requests[index];
            if let Some(reason) = request.refusal_if_mixed()
                && self.view.node.has_legacy()
            {
                let error = RefusalKind::Unsupported.because(reason);
                batch.replies[index] = self.refuse(locked.key, request, error);
                continue;
            }
            let Some(condition) = request.condition else {
                locked.indexes.push(index);
                continue;
            };
            // The writes selected so far replace `before`, but they may still be rolled back. The condition
            // can only be checked once their outcome is known, so this request waits for its retry.
            if !locked.indexes.is_empty() {
                break;
            }
            let Some(unmet) = condition.unmet(before, batch.now) else {
                // The condition is met. The write runs alone, because it is rolled back if another node
                // writes the key, and any write that was grouped with it would be rolled back too.
                locked.indexes.push(index);
                break;
            };
            // "The key has no value" is the only condition that can become true later. An earlier attempt
            // that is delayed at another node could then succeed after the client was told that the write
            // had failed. To prevent that, all replicas must cache the result first.
            if request.is_retry && condition == Condition::Version(0) {
                return Some(UnmetCondition {
                    index,
                    outcome: unmet,
                });
            }
            // The result is cached although nothing is written, so that a duplicate of this attempt gets the
            // same answer. If `begin` fails, another node may execute the write, and the sender must retry.
            if self.dedup.recent.begin(request.id, point, now) {
                self.dedup.recent.record(request.id, point, unmet, now);
                batch.replies[index] = WriteReply::Done(unmet);
            }
        }
        None
    }
}
