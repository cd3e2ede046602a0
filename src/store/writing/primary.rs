//! `Primary`: orders the writes of the keys whose primary this node is, and gives them their versions.
//!
//! A batch of writes is executed together, be it of one client or of many. No key waits for another one:
//! a write that cannot go on is answered with "unfinished", and its sender asks again by its id.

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
use crate::store::rebalance::WriteTicket;
use crate::store::replication::coordinator::Coordinator;
use crate::store::replication::execution::Execution;
use crate::store::replication::key_writes::KeyWrites;
use crate::store::request::{Condition, PendingWrite, WriteOutcome, WriteReply, WriteRequest};
use crate::store::storage::Storage;
use crate::store::storage::key_locks::KeyGuard;
use crate::store::versions::Entry;
use crate::sys::Instant;

/// How long a batch waits for keys that other writes have locked.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// How long a batch waits for the latest entries of its keys.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes that are executed together.
struct WriteBatch<'a> {
    requests: &'a [WriteRequest],
    /// In the same order.
    replies: Vec<WriteReply>,
    /// The time of their versions, in milliseconds since 1970.
    now: i64,
    /// Estimated bytes of the table with what is to be written.
    used: usize,
}

/// Requests for one key, which is locked.
struct LockedKey<'a> {
    key: Key<'a>,
    /// Their indexes in the batch.
    indexes: Vec<usize>,
    lock: KeyGuard,
}

/// Requests whose writes have begun.
type Begun<'a> = (LockedKey<'a>, WriteTicket);

/// Executes writes. Shared by threads.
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

    /// Executes writes as `primary`. Blocks for about a second at most, however late the deadlines
    /// are.
    ///
    /// The caller names the process that it takes for the primary: a request may have waited
    /// while this process was stopped and declared down. Its sender has turned to another
    /// primary since.
    pub fn write_as_primary(&self, primary: &NodeId, requests: &[WriteRequest]) -> Vec<WriteReply> {
        let locked = self.lock_keys(requests);
        let mut batch = WriteBatch {
            requests,
            replies: vec![WriteReply::Unfinished; requests.len()],
            // Versions have the time at which this node was known to be the primary: a node that is
            // stopped here and declared down must not return with larger versions.
            now: self.view.node.time(),
            used: self.storage.table.bytes(),
        };
        let unknown = self.without_known(locked, &mut batch);
        let begun = self.begin_writes(primary, unknown, &mut batch);
        let open = self.prepare(begun, &mut batch);
        self.coordinator.replicate(open, &mut batch.replies);
        batch.replies
    }

    /// Locks the keys of requests, in their order. Leaves out those that stay locked, and the requests
    /// that are being executed.
    fn lock_keys<'a>(&self, requests: &'a [WriteRequest]) -> Vec<LockedKey<'a>> {
        let mut by_key: BTreeMap<Key<'_>, Vec<usize>> = BTreeMap::new();
        for (index, request) in requests.iter().enumerate() {
            if self.dedup.recall(request) != WriteStatus::Running {
                let key = Key::new(&request.key);
                by_key.entry(key).or_default().push(index);
            }
        }
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let lock = |(key, indexes)| {
            let lock = self.storage.locks.lock(key, deadline)?;
            Some(LockedKey { key, indexes, lock })
        };
        by_key.into_iter().filter_map(lock).collect()
    }

    /// Answers the requests whose result is known, those that come too late, and those whose
    /// result another node may know and does not tell.
    fn without_known<'a>(
        &self,
        mut locked: Vec<LockedKey<'a>>,
        batch: &mut WriteBatch<'_>,
    ) -> Vec<LockedKey<'a>> {
        let requests = batch.requests;
        let writes = locked.iter().flat_map(|locked| {
            let indexes = locked.indexes.iter();
            indexes.map(|index| (locked.key, &requests[*index]))
        });
        let elsewhere = self.dedup.ask_peers(writes);
        for locked in &mut locked {
            let key = locked.key;
            locked.indexes.retain(|index| {
                let request = &requests[*index];
                let known = self.dedup.known_reply(key, request, &elsewhere);
                known.map(|reply| batch.replies[*index] = reply).is_none()
            });
        }
        locked.retain(|locked| !locked.indexes.is_empty());
        locked
    }

    /// Starts the writes of the keys whose primary this node is, if it is the process that is
    /// meant. They wait until the primary before has ended its own: a key has one writer at a time.
    fn begin_writes<'a>(
        &self,
        primary: &NodeId,
        locked: Vec<LockedKey<'a>>,
        batch: &mut WriteBatch<'_>,
    ) -> Vec<Begun<'a>> {
        let tickets: Vec<_> = self.view.take_tickets(|routing| {
            let may_write = routing.me() == primary && self.view.is_current(routing);
            let begin = |locked: &LockedKey<'_>| {
                let must_wait = routing.has_other_writer(locked.key);
                if may_write && must_wait && routing.primary(locked.key) == Some(primary) {
                    return Err(WriteReply::Unfinished);
                }
                let key = Some(locked.key).filter(|_| may_write);
                let ticket = key.and_then(|key| routing.begin_write(key));
                ticket.ok_or(WriteReply::NotPrimary)
            };
            locked.iter().map(begin).collect()
        });
        let mut begun = Vec::new();
        for (locked, ticket) in locked.into_iter().zip(tickets) {
            match ticket {
                Ok(ticket) => begun.push((locked, ticket)),
                Err(reply) => {
                    for index in locked.indexes {
                        batch.replies[index] = reply.clone();
                    }
                }
            }
        }
        begun
    }

    /// Reads the latest entries, and assigns versions to what there is to write.
    fn prepare(&self, begun: Vec<Begun<'_>>, batch: &mut WriteBatch<'_>) -> Vec<Execution> {
        let (begun, mut latest) = self.read_before(begun);
        let keys: Vec<Key<'_>> = begun.iter().map(|(locked, _)| locked.key).collect();
        let mut indexes = begun.iter().flat_map(|(locked, _)| &locked.indexes);
        if indexes.any(|index| batch.requests[*index].value.is_none()) {
            // A value that only a legacy node holds is deleted too.
            self.legacy.read_from_legacy(&keys, &mut latest, false);
        }
        let prepare = |(begun, before)| self.prepare_key(begun, before, batch);
        let open: Vec<_> = begun.into_iter().zip(latest).filter_map(prepare).collect();
        if self.view.node.has_legacy() {
            self.put_to_legacy(&open, batch.requests);
        }
        open
    }

    /// Puts to legacy nodes what is to be written, but for copies of what they have. All together: each
    /// call to one is a connection.
    fn put_to_legacy(&self, open: &[Execution], requests: &[WriteRequest]) {
        let is_copy = |at: &usize| matches!(requests[*at].condition, Some(Condition::Unchanged(_)));
        let written = open.iter().filter(|it| !it.indexes.iter().any(is_copy));
        let own = written.map(|it| &it.writes).filter(|it| !it.is_replay());
        let entries: Vec<_> = own.flat_map(KeyWrites::entries).collect();
        self.legacy.put_to_legacy_owners(&entries);
    }

    /// Reads the latest entries. Ends the writes of keys that cannot be read in time.
    fn read_before<'a>(&self, begun: Vec<Begun<'a>>) -> (Vec<Begun<'a>>, Vec<Option<Entry>>) {
        let keys: Vec<Key<'_>> = begun.iter().map(|(locked, _)| locked.key).collect();
        let deadline = Instant::now() + READ_TIMEOUT;
        let held = self.lookup.read_available(&keys, deadline, false);
        let mut latest = Vec::new();
        let mut readable = Vec::new();
        for (begun, held) in begun.into_iter().zip(held) {
            match held {
                Some(held) => {
                    latest.push(held);
                    readable.push(begun);
                }
                None => self.view.return_ticket(begun.1),
            }
        }
        (readable, latest)
    }

    /// Assigns versions to what there is to write of a key that has the entry `before`. None if there
    /// is nothing, or no room.
    fn prepare_key(
        &self,
        (mut locked, ticket): Begun<'_>,
        mut before: Option<Entry>,
        batch: &mut WriteBatch<'_>,
    ) -> Option<Execution> {
        let requests = batch.requests;
        let unmet = self.choose(&mut locked, before.as_ref(), batch);
        let (point, now) = (locked.key.point, self.view.clock_ms());
        let begin = |index: &usize| self.dedup.recent.begin(requests[*index].id, point, now);
        if let (Some((index, outcome)), Some(entry)) = (unmet, &before) {
            let id = requests[index].id;
            let writes = KeyWrites::unmet(locked.key, ticket, entry.clone(), id, outcome);
            if begin(&index) {
                return Some(Execution::of_unmet(writes, index, locked.lock));
            }
            self.view.return_ticket(writes.finish());
            return None;
        }
        locked.indexes.retain(begin);
        if locked.indexes.is_empty() {
            self.view.return_ticket(ticket);
            return None;
        }
        let chosen = || locked.indexes.iter().map(|index| &requests[*index]);
        if chosen().all(|request| request.value.is_none() && request.condition.is_none()) {
            before = self.storage.or_newer(locked.key, before);
        }
        let read = before.as_ref().map_or(0, |entry| entry.version);
        let mut writes = self.assign_versions(&locked, ticket, before, batch);
        // A write with a condition is alone.
        let condition = chosen().find_map(|request| request.condition);
        if condition.is_some() {
            writes = writes.conditional();
        }
        if chosen().any(WriteRequest::depends_on_value) {
            // From now on older copies of others are rejected. One that came before is waited
            // for: the key is read again when it is finished.
            locked.lock.set_version(writes.version());
            if self.storage.table.version(locked.key) > Some(read) {
                self.coordinator.abandon(&writes);
                self.view.return_ticket(writes.finish());
                return None;
            }
        }
        if let Err(why) = self.check_room(&writes, &mut batch.used) {
            for index in locked.indexes {
                batch.replies[index] = self.refuse(locked.key, &requests[index], why.clone());
            }
            self.view.return_ticket(writes.finish());
            return None;
        }
        Some(Execution {
            writes,
            deadline: chosen().map(|request| request.deadline).min(),
            indexes: locked.indexes,
            lock: Some(locked.lock),
            appended: Default::default(),
            replay_of: None,
        })
    }

    /// Gives the chosen requests versions that are larger than any that the key has had.
    fn assign_versions(
        &self,
        locked: &LockedKey<'_>,
        ticket: WriteTicket,
        mut before: Option<Entry>,
        batch: &WriteBatch<'_>,
    ) -> KeyWrites {
        if let Some(expired) = before.as_mut().filter(|entry| entry.has_expired(batch.now)) {
            expired.value = None;
        }
        let own = self.storage.table.version(locked.key).unwrap_or_default();
        let mut version = before.as_ref().map_or(0, |entry| entry.version).max(own);
        let first = &batch.requests[locked.indexes[0]];
        let replaces = first.depends_on_value().then_some(version);
        let mut existed = before.as_ref().is_some_and(|entry| !entry.is_tombstone());
        let pending = |index: &usize| {
            let request = &batch.requests[*index];
            version = ticket.sequence().next_version(batch.now, version);
            let outcome = WriteOutcome {
                version,
                existed,
                ..WriteOutcome::default()
            };
            let expiry = |ttl| self.view.node.time().saturating_add(ttl);
            let expires_at = request.ttl().map(expiry);
            let value = request.value.clone().map(|value| value.until(expires_at));
            existed = value.is_some();
            PendingWrite {
                id: Some(request.id),
                sequence: ticket.sequence().begin(),
                entry: Entry { version, value },
                replaces,
                outcome,
                must_keep: false,
            }
        };
        let writes = locked.indexes.iter().map(pending).collect();
        KeyWrites::new(locked.key, ticket, before, writes)
    }

    /// Have all owners room for these writes, as far as is known here? Adds them to the bytes `used`.
    fn check_room(&self, writes: &KeyWrites, used: &mut usize) -> Result<(), StoreError> {
        if writes.entries().any(|(_, entry)| !entry.is_tombstone()) {
            let routing = self.view.routing();
            self.coordinator.full_disks.check(writes.key(), &routing)?;
        }
        self.storage.check_room(used, writes.entries())
    }

    /// Refuses a write for good: an earlier attempt that arrives here late is known then.
    fn refuse(&self, key: Key<'_>, request: &WriteRequest, error: StoreError) -> WriteReply {
        let undone = WriteOutcome::UNDONE;
        self.dedup
            .recent
            .record(request.id, key.point, undone, self.view.clock_ms());
        WriteReply::Refused(error)
    }

    /// Leaves only the requests for a key that are to be executed now. Those whose condition is
    /// not met are answered, or returned with the outcome if earlier attempts may have gone to
    /// other processes: all owners must know it first.
    fn choose(
        &self,
        locked: &mut LockedKey<'_>,
        before: Option<&Entry>,
        batch: &mut WriteBatch<'_>,
    ) -> Option<(usize, WriteOutcome)> {
        let (point, now) = (locked.key.point, self.view.clock_ms());
        for index in std::mem::take(&mut locked.indexes) {
            let request = &batch.requests[index];
            if let Some(why) = request
                .refusal_if_mixed()
                .filter(|_| self.view.node.has_legacy())
            {
                let error = RefusalKind::Unsupported.because(why);
                batch.replies[index] = self.refuse(locked.key, request, error);
                continue;
            }
            let Some(condition) = request.condition else {
                locked.indexes.push(index);
                continue;
            };
            if !locked.indexes.is_empty() {
                // It depends on a write that may still be undone: it is asked again, after that.
                break;
            }
            match condition.unmet(before, batch.now) {
                None => {
                    // Alone: it is given up if others write the key.
                    locked.indexes.push(index);
                    break;
                }
                Some(unmet) if request.is_retry && condition == Condition::Version(0) => {
                    return Some((index, unmet));
                }
                Some(unmet) if self.dedup.recent.begin(request.id, point, now) => {
                    self.dedup.recent.record(request.id, point, unmet, now);
                    batch.replies[index] = WriteReply::Done(unmet);
                }
                Some(_) => (),
            }
        }
        None
    }
}
