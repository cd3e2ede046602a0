//! Executing writes as the primary of their keys.
//!
//! A batch of writes, of one client or of many that another node forwards, is executed
//! together: the keys are locked, the latest entries are read, versions are assigned, each
//! other owner gets its copies in one call, the entries are applied here, and all are answered.
//! No key waits for another one: what an owner that does not reply holds up goes on in the
//! background ([`finisher`](crate::store::copies::stalled_writes)), and its caller asks again by the write's id.

use std::collections::BTreeMap;
use std::time::Duration;

use log::debug;

use crate::store::copies::execution::Execution;
use crate::store::copies::key_writes::{Condition, KeyWrites, WriteReply, WriteRequest};
use crate::store::copies::sender::{ReplicaResult, ReplicaWrite};
use crate::store::durable::committer::Ticket;
use crate::store::once::recent_writes::{Recall, WriteOutcome};
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::WriteTicket;
use crate::store::storage::key_locks::WriteGuard;
use crate::store::store::Store;
use crate::store::versions::{Entry, written_at};
use crate::sys::Instant;

/// How long a batch waits for keys that other writes have locked.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// How long a batch waits for the latest entries of its keys.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a batch waits for owners that reply but do not know the members yet.
const ROUNDS_TIMEOUT: Duration = Duration::from_millis(100);

/// How long a write waits until this node's routing accounts for new members.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes that are executed together.
pub(crate) struct Batch<'a> {
    pub requests: &'a [&'a WriteRequest],
    /// In the same order.
    pub replies: Vec<WriteReply>,
    /// The time of their versions, in milliseconds since 1970.
    now: i64,
    /// Estimated bytes of the table with what is to be written.
    used: usize,
}

/// Requests for one key, which is locked.
pub(crate) struct LockedKey<'a> {
    pub key: Key<'a>,
    /// Their indexes in the batch.
    pub indexes: Vec<usize>,
    lock: WriteGuard,
}

/// Requests whose writes have begun.
type Begun<'a> = (LockedKey<'a>, WriteTicket);

impl Store {
    /// Executes writes as `primary`. Blocks for about a second at most, however late the deadlines
    /// are.
    ///
    /// The caller names the process that it takes for the primary: a request may have waited
    /// while this process was stopped and declared down. Its sender has turned to another
    /// primary since.
    pub(crate) fn write_as_primary(
        &self,
        primary: &NodeId,
        requests: &[&WriteRequest],
    ) -> Vec<WriteReply> {
        let locked = self.lock_keys(requests);
        let mut batch = Batch {
            requests,
            replies: vec![WriteReply::Unfinished; requests.len()],
            // Versions have the time at which this node was known to be the primary: a node that is
            // stopped here and declared down must not return with larger versions.
            now: self.node.time(),
            used: self.table.bytes(),
        };
        let unknown = self.without_known(locked, &mut batch);
        let begun = self.begin_writes(primary, unknown, &mut batch);
        let mut open = self.prepare(begun, &mut batch);
        self.run(&mut open, &mut batch.replies);
        batch.replies
    }

    /// Locks the keys of requests, in their order. Leaves out those that stay locked, and the requests
    /// that are being executed.
    fn lock_keys<'a>(&self, requests: &[&'a WriteRequest]) -> Vec<LockedKey<'a>> {
        let mut by_key: BTreeMap<Key<'_>, Vec<usize>> = BTreeMap::new();
        for (index, request) in requests.iter().enumerate() {
            if self.recall(request) != Recall::Running {
                let key = Key::new(&request.key);
                by_key.entry(key).or_default().push(index);
            }
        }
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let lock = |(key, indexes)| {
            let lock = self.write_locks.lock(key, deadline)?;
            Some(LockedKey { key, indexes, lock })
        };
        by_key.into_iter().filter_map(lock).collect()
    }

    /// Starts the writes of the keys whose primary this node is, if it is the process that is
    /// meant. Those whose results depend on what the key has wait until the primary before has ended
    /// its own.
    fn begin_writes<'a>(
        &self,
        primary: &NodeId,
        locked: Vec<LockedKey<'a>>,
        batch: &mut Batch<'_>,
    ) -> Vec<Begun<'a>> {
        let tickets = loop {
            let routing = self.routing();
            let may_write = routing.me() == primary && self.is_current(&routing);
            let begin = |locked: &LockedKey<'_>| {
                let mut requests = locked.indexes.iter().map(|index| batch.requests[*index]);
                let must_wait = requests.any(WriteRequest::depends_on_value)
                    && routing.has_other_writer(locked.key);
                if may_write && must_wait && routing.primary(locked.key) == Some(primary) {
                    return Err(WriteReply::Unfinished);
                }
                let key = Some(locked.key).filter(|_| may_write);
                let ticket = key.and_then(|key| routing.begin_write(key));
                ticket.ok_or(WriteReply::NotPrimary)
            };
            let tickets: Vec<_> = locked.iter().map(begin).collect();
            // Otherwise a placement may have been drained before these were counted.
            if self.is_latest(&routing) {
                break tickets;
            }
            // The rebalance may have waited for these.
            drop(tickets);
            self.rebalance().advance();
        };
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
    fn prepare(&self, begun: Vec<Begun<'_>>, batch: &mut Batch<'_>) -> Vec<Execution> {
        let (begun, mut latest) = self.read_before(begun);
        let keys: Vec<Key<'_>> = begun.iter().map(|(locked, _)| locked.key).collect();
        let mut indexes = begun.iter().flat_map(|(locked, _)| &locked.indexes);
        if indexes.any(|index| batch.requests[*index].value.is_none()) {
            // A value that only a legacy node holds is deleted too.
            self.read_from_legacy(&keys, &mut latest, false);
        }
        let prepare = |(begun, before)| self.prepare_key(begun, before, batch);
        let open: Vec<_> = begun.into_iter().zip(latest).filter_map(prepare).collect();
        if self.node.has_legacy() {
            self.put_to_legacy(&open, batch);
        }
        open
    }

    /// Puts to legacy nodes what is to be written, but for copies of what they have. All together: each
    /// call to one is a connection.
    fn put_to_legacy(&self, open: &[Execution], batch: &Batch<'_>) {
        let is_copy = |index: &usize| {
            let condition = batch.requests[*index].condition;
            matches!(condition, Some(Condition::Unchanged(_)))
        };
        let written = open.iter().filter(|execution| {
            !execution.writes.is_replay() && !execution.indexes.iter().any(is_copy)
        });
        let entries = written.flat_map(|execution| {
            let writes = execution.writes.writes().iter();
            writes.map(|write| (execution.writes.key(), &write.entry))
        });
        self.put_to_legacy_owners(&entries.collect::<Vec<_>>());
    }

    /// Reads the latest entries. Ends the writes of keys that cannot be read in time.
    fn read_before<'a>(&self, begun: Vec<Begun<'a>>) -> (Vec<Begun<'a>>, Vec<Option<Entry>>) {
        let keys: Vec<Key<'_>> = begun.iter().map(|(locked, _)| locked.key).collect();
        let held = self.read_available(&keys, Instant::now() + READ_TIMEOUT, false);
        let mut latest = Vec::new();
        let mut readable = Vec::new();
        for (begun, held) in begun.into_iter().zip(held) {
            match held {
                Some(held) => {
                    latest.push(held);
                    readable.push(begun);
                }
                None => self.end(begun.1),
            }
        }
        (readable, latest)
    }

    /// Assigns versions to what there is to write of a key that has the entry `before`. None if there
    /// is nothing, or no room.
    fn prepare_key(
        &self,
        (mut locked, ticket): Begun<'_>,
        before: Option<Entry>,
        batch: &mut Batch<'_>,
    ) -> Option<Execution> {
        let requests = batch.requests;
        let noted = self.choose(&mut locked, before.as_ref(), batch);
        let (point, now) = (locked.key.point, self.clock_ms());
        let begin = |index: &usize| self.recent.begin(requests[*index].id, point, now);
        if let (Some((index, outcome)), Some(entry)) = (noted, &before) {
            let id = requests[index].id;
            let note = KeyWrites::note(locked.key, ticket, entry.clone(), id, outcome);
            if begin(&index) {
                return Some(Execution::of_note(note, index, locked.lock));
            }
            self.end(note.finish());
            return None;
        }
        locked.indexes.retain(begin);
        if locked.indexes.is_empty() {
            self.end(ticket);
            return None;
        }
        let chosen = || locked.indexes.iter().map(|index| requests[*index]);
        let read = before.as_ref().map_or(0, |entry| entry.version);
        let own = || self.table.version(locked.key).unwrap_or_default();
        let writes = chosen().map(|request| (request.id, self.value_of(request)));
        let mut writes = KeyWrites::new(locked.key, ticket, (before, own()), writes, batch.now);
        // A write with a condition is alone.
        let condition = chosen().find_map(|request| request.condition);
        if condition.is_some() {
            writes = writes.conditional();
            // From now on older copies of others are rejected. One that came before is waited
            // for: the condition is looked at again when it is finished.
            locked.lock.set_version(writes.version());
            if own() > read {
                self.abandon(&writes);
                self.end(writes.finish());
                return None;
            }
        }
        let entries = writes.writes().iter().map(|write| &write.entry);
        let entries: Vec<_> = entries.map(|entry| (locked.key, entry)).collect();
        let room = match entries.iter().all(|(_, entry)| entry.is_tombstone()) {
            true => Ok(()),
            false => self.full_owners.check(locked.key, &self.routing()),
        };
        if let Err(why) = room.and_then(|()| self.check_room(&mut batch.used, entries)) {
            for index in locked.indexes {
                batch.replies[index] = self.refuse(locked.key, requests[index], &why);
            }
            self.end(writes.finish());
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

    /// Refuses a write for good: an earlier attempt that arrives here late is known then.
    fn refuse(&self, key: Key<'_>, request: &WriteRequest, why: &str) -> WriteReply {
        let undone = WriteOutcome::UNDONE;
        self.recent
            .record(request.id, key.point, undone, self.clock_ms());
        WriteReply::Refused(why.into())
    }

    /// Leaves only the requests for a key that are to be executed now. Those whose condition is
    /// not met are answered, or returned with the outcome if earlier attempts may have gone to
    /// other processes: all owners must know it first.
    fn choose(
        &self,
        locked: &mut LockedKey<'_>,
        before: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Option<(usize, WriteOutcome)> {
        let (point, now) = (locked.key.point, self.clock_ms());
        for index in std::mem::take(&mut locked.indexes) {
            let request = batch.requests[index];
            if let Some(why) = request
                .refusal_if_mixed()
                .filter(|_| self.node.has_legacy())
            {
                batch.replies[index] = self.refuse(locked.key, request, why);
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
                Some(unmet) if self.recent.begin(request.id, point, now) => {
                    self.recent.record(request.id, point, unmet, now);
                    batch.replies[index] = WriteReply::Done(unmet);
                }
                Some(_) => (),
            }
        }
        None
    }

    /// Brings the writes to their owners, and finishes those that arrive everywhere soon. The
    /// others are left to the finisher.
    fn run(&self, open: &mut Vec<Execution>, replies: &mut [WriteReply]) {
        let until = Instant::now() + ROUNDS_TIMEOUT;
        loop {
            let all_reached = self.replicate_round(open);
            self.finish_done(open, replies);
            if open.is_empty() {
                return;
            }
            if !all_reached || !self.pause_until(until) {
                return self.finish_later(std::mem::take(open));
            }
        }
    }

    /// Sends what owners lack, to all owners at the same time. False if one did not reply.
    pub(crate) fn replicate_round(&self, open: &mut [Execution]) -> bool {
        open.iter().for_each(Execution::note_version);
        // They come to disk here while the copies are on their way.
        let durable = self.append(open);
        let routing = self.routing().clone();
        let placement_id = routing.current().id();
        let mut copies = Vec::new();
        let mut targets = Vec::new();
        for (at, execution) in open.iter().enumerate() {
            let writes = &execution.writes;
            for owner in writes.targets(&routing) {
                let copy = |write| ReplicaWrite::new(writes, write, placement_id);
                let sent = writes.writes().iter().map(copy);
                copies.extend(sent.map(|copy| (owner.location.clone(), copy)));
                targets.push((at, owner, writes.version()));
            }
        }
        let mut results = self.replicator.send(&copies).into_iter();
        let mut all_reached = self.disk.wait(durable);
        let mut behind: Vec<NodeId> = Vec::new();
        let now = self.node.time();
        for (at, owner, version) in targets {
            let writes = &mut open[at].writes;
            let sent = writes.writes().len();
            let of_owner: Vec<_> = results.by_ref().take(sent).collect();
            // The first that is not simply kept decides.
            let is_kept = |result: &&Option<ReplicaResult>| matches!(result, Some(ReplicaResult::Kept(id)) if routing.counts_copy_at(*id));
            match of_owner.into_iter().find(|result| !is_kept(&result)) {
                None => writes.add_ack(owner, version),
                Some(None) => all_reached = false,
                Some(Some(ReplicaResult::Unreachable { is_refused })) => {
                    all_reached = false;
                    self.note_silence(&owner, is_refused);
                }
                Some(Some(ReplicaResult::Newer(newer, finished))) => {
                    if let Some(entry) = finished {
                        self.note_loss(writes.key(), &entry);
                        self.keep(writes.key(), entry);
                    }
                    writes.on_newer(&owner, newer, now);
                }
                Some(Some(ReplicaResult::Rejected(why))) => {
                    debug!("{} rejects a copy: {why}", owner.location);
                    self.full_owners.on_rejection(&owner, &why);
                    all_reached &= writes.give_up(why, &routing);
                }
                Some(Some(ReplicaResult::Kept(_) | ReplicaResult::Fenced)) => behind.push(owner),
            }
        }
        behind.sort_unstable();
        behind.dedup();
        for owner in behind {
            self.catch_up_with(&owner);
        }
        all_reached
    }

    /// Starts to bring what stays of each to disk here.
    fn append(&self, open: &mut [Execution]) -> Ticket {
        if !self.disk.is_durable() {
            return Ticket::default();
        }
        let changed = |execution: &mut Execution| {
            let change = execution.change()?;
            // Its ticket follows.
            execution.appended = (execution.writes.version(), Ticket::LAST);
            Some(change)
        };
        let ticket = self.disk.append(open.iter_mut().filter_map(changed));
        for execution in open.iter_mut() {
            execution.appended.1 = execution.appended.1.min(ticket);
        }
        open.iter()
            .map(|execution| execution.appended.1)
            .max()
            .unwrap_or_default()
    }

    /// Finishes the writes that all other owners have, and answers them. Drops those that are not
    /// this process's to finish any more.
    pub(crate) fn finish_done(&self, open: &mut Vec<Execution>, replies: &mut [WriteReply]) {
        let all = std::mem::take(open);
        for mut execution in all {
            let routing = self.routing();
            if !routing.coordinates(execution.writes.ticket()) {
                // It was declared down: those that have copies finish them.
                drop(routing);
                self.abandon(&execution.writes);
                self.end(execution.writes.into_ticket());
                continue;
            }
            let own = self.table.version(execution.writes.key());
            execution.writes.on_own(own.unwrap_or_default());
            let has_all = execution.writes.targets(&routing).is_empty();
            if has_all && execution.writes.is_superseded() {
                if execution.writes.is_kept(&routing) {
                    drop(routing);
                    self.abandon(&execution.writes);
                    let held = self.table.look_up(execution.writes.key());
                    let finished = held.filter(|held| held.is_finished).map(|held| held.entry);
                    let ticket = self.begin_replay();
                    let ticket = execution.writes.replay_again(ticket, finished);
                    self.end(ticket);
                    open.push(execution);
                    continue;
                }
                let is_owner = routing.is_owner(routing.me(), execution.writes.key());
                drop(routing);
                self.abandon(&execution.writes);
                // An owner gets what is newer too, and may replay the copy until then.
                if !is_owner {
                    self.end_replay(&execution);
                }
                self.end(execution.writes.finish());
                continue;
            }
            if has_all && self.is_current(&routing) && routing.may_finish(execution.writes.ticket())
            {
                self.finish(execution, replies);
            } else {
                open.push(execution);
            }
        }
    }

    /// Writes are not executed here any more, and are not finished.
    fn abandon(&self, writes: &KeyWrites) {
        for id in writes.writes().iter().filter_map(|one| one.id) {
            self.recent.abandon(id);
        }
    }

    /// Takes writes into effect here, remembers their ids, and lets others show them.
    fn finish(&self, execution: Execution, replies: &mut [WriteReply]) {
        let writes = &execution.writes;
        let key = writes.key();
        if writes.refusal().is_some()
            && !writes.is_conditional()
            && let Some(peer) = self.legacy_owner(key)
        {
            // It has what was undone. A copy of what it has was not put there.
            let (written, now) = (written_at(writes.version()), self.node.time());
            self.doubts.lock().add(&peer, written, now);
        }
        if execution.replay_of.is_some() {
            self.end_replay(&execution);
        } else if let Some(last) = writes.last() {
            self.table.apply(key, last.clone());
        }
        let now = self.clock_ms();
        for (nth, write) in writes.writes().iter().enumerate() {
            // Without an id nobody waits for it.
            let Some(id) = write.id else { continue };
            self.recent.record(id, key.point, write.outcome, now);
            let reply = execution
                .indexes
                .get(nth)
                .and_then(|index| replies.get_mut(*index));
            if let Some(reply) = reply {
                *reply = match writes.refusal() {
                    Some(why) => WriteReply::Refused(why.clone()),
                    None => WriteReply::Done(write.outcome),
                };
            }
        }
        self.end(execution.writes.finish());
    }

    /// The copy that was replayed is finished here.
    fn end_replay(&self, execution: &Execution) {
        if let Some((coordinator, sequence)) = &execution.replay_of {
            let version = execution.writes.version();
            self.table.finish(execution.writes.key(), version);
            let mut copies = self.unfinished.of(coordinator);
            copies.remove(*sequence, version);
        }
    }

    /// Ends what a ticket was for. A rebalance may wait for that.
    fn end(&self, ticket: WriteTicket) {
        let routing = self.routing();
        let is_older = ticket.is_older_than(&routing);
        drop(ticket);
        // Also if a placement came meanwhile: its rebalance may have seen this ticket.
        if is_older || !self.is_latest(&routing) {
            self.rebalance().advance();
        }
    }

    /// Exchanges the membership with an owner that has another placement, and waits until this
    /// node's routing accounts for it: a write must reach the owners in that placement too, and
    /// the owner must know who is gone.
    fn catch_up_with(&self, owner: &NodeId) {
        match self.node.push_pull(&owner.location) {
            Ok(_) => drop(self.wait_for_members(CATCH_UP_TIMEOUT)),
            Err(e) => debug!("no exchange with an owner that has another placement: {e}"),
        }
    }
}
