//! `Coordinator`: sends writes to their replicas until all replicas have them, and then commits the writes.
//!
//! The coordinator works in rounds. In one round it sends every write to the replicas that have not
//! acknowledged it, and handles their replies. After each round it commits the writes that are complete.
//! Most writes need a single round, which runs on the thread that executes the primary's batch. Writes that
//! take longer are handed to the thread for [stalled writes](super::stalled_writes).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::commit_notices::CommitNotices;
use super::execution::{Appended, Execution};
use super::full_replicas::FullReplicas;
use super::key_writes::KeyWrites;
use super::replay::{end_replay, is_outdated_replay, on_superseded};
use super::sender::{Failure, Shipment, send_writes};
use super::stragglers::{Audience, Stragglers};
use crate::diststore::ReplicateResult;
use crate::protocol::placement::ProcessId;
use crate::protocol::request::WriteReply;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::durable::committer::Receipt;
use crate::store::large_values::LargeValues;
use crate::store::legacy::LegacyNodes;
use crate::store::rebalance::Routing;
use crate::store::replicated_write::PendingWrite;
use crate::store::storage::Storage;
use crate::store::table::TableWriter;
use crate::sys::{Instant, Mutex};

/// How long the coordinator keeps resending a batch before it hands the remaining writes to a background
/// thread. It resends when replicas reply without acknowledging, for example during a membership change.
const ROUNDS_TIMEOUT: Duration = Duration::from_millis(100);

/// How long a write waits for this node to update its routing after the members have changed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The sending side of replication, for both new writes and replays. It is shared between threads.
pub(crate) struct Coordinator {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    legacy: Arc<LegacyNodes>,
    dedup: Arc<Deduplicator>,
    large_values: Arc<LargeValues>,
    pub full_replicas: FullReplicas,
    pub notices: CommitNotices,
    stragglers: Stragglers,
    /// The writes that wait to be picked up by the thread for stalled writes. The lock is held only to add
    /// or take writes.
    stalled: Mutex<Vec<Execution>>,
}

impl Coordinator {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        legacy: &Arc<LegacyNodes>,
        dedup: &Arc<Deduplicator>,
        large_values: &Arc<LargeValues>,
    ) -> Arc<Coordinator> {
        Arc::new(Coordinator {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            legacy: legacy.clone(),
            dedup: dedup.clone(),
            large_values: large_values.clone(),
            full_replicas: FullReplicas::default(),
            notices: CommitNotices::default(),
            stragglers: Stragglers::default(),
            stalled: Mutex::default(),
        })
    }

    /// Replicates and commits a primary's batch of writes, and stores their results in `replies`.
    ///
    /// Writes that do not reach all replicas quickly continue in the background. Their elements of `replies`
    /// are left unchanged, which tells their callers to retry with the same write ids.
    pub fn replicate(&self, mut executions: Vec<Execution>, replies: &mut [WriteReply]) {
        let until = Instant::now() + ROUNDS_TIMEOUT;
        for round in 1.. {
            let may_retry_soon = self.replicate_round(&mut executions, replies.len());
            self.commit_replicated(&mut executions, replies);
            if executions.is_empty() {
                return;
            }
            // A rollback gets one round however slow the first was, because only this reply can carry its reason.
            let has_new_rollback =
                round == 1 && executions.iter().any(|it| it.writes.refusal().is_some());
            // The replies of a batch are sent together. Waiting here for one slow replica would therefore
            // delay the writes of all other keys in the batch.
            if !may_retry_soon || !(self.view.pause_until(until) || has_new_rollback) {
                break;
            }
        }
        let now_ms = self.view.clock_ms();
        for execution in &mut executions {
            execution.detach_requests(&self.dedup.recent, now_ms);
        }
        self.stalled.lock().append(&mut executions);
        self.view.notify();
    }

    /// Removes and returns the writes that have stalled since the last call.
    pub(super) fn take_stalled(&self) -> Vec<Execution> {
        std::mem::take(&mut self.stalled.lock())
    }

    /// Sends each write to the replicas that have not acknowledged it, all in parallel, and handles the
    /// replies. `waiting` is the number of requests whose replies wait for this round.
    ///
    /// Returns false if another round is unlikely to succeed soon. That is the case if a replica did not
    /// reply, if a replica rejected a write that cannot be rolled back, or if this node's disk has failed.
    pub(super) fn replicate_round(&self, executions: &mut [Execution], waiting: usize) -> bool {
        // The previous round may have changed a write's version.
        let mut locks = self.storage.locks.table();
        executions
            .iter()
            .for_each(|execution| execution.publish_version(&mut locks));
        drop(locks);
        // A newer primary may have skipped a replayed write since then, which invalidates its result.
        for execution in executions.iter_mut() {
            execution.drop_id_if_skipped(&self.dedup);
        }
        // The local disk syncs while the calls are in flight, so that the two delays overlap.
        let receipt = self.append_to_disk(executions);

        // The targets are recomputed in every round, because replicas may have joined or died.
        let routing = self.view.routing().clone();
        let mut shipments = Shipment::plan(executions, &routing);
        let audience = audience_of(waiting, executions, &shipments);
        let on_reply = |replica: &ProcessId, reply: &ReplicateResult| {
            if self.full_replicas.on_reply(replica, reply) {
                self.view.notify();
            }
        };
        self.stragglers.on_own_sync(self.storage.disk().sync_time());
        send_writes(
            &self.peers,
            &self.stragglers,
            &self.notices,
            audience,
            &routing,
            (executions, &mut shipments),
            on_reply,
        );
        // The coordinator is a replica too. If it committed before its own disk had the write, a power cut
        // could leave an acknowledged write on fewer disks than promised.
        // Mutation: `self.storage.disk().wait(receipt)` → `true` fails `disk_of_every_owner`.
        let mut may_retry_soon = self.storage.disk().wait(receipt);

        let (mut out_of_step, mut newcomers) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
        for shipment in &mut shipments {
            let mut failures = std::mem::take(&mut shipment.failures);
            let replica = &shipment.replica;
            for key in shipment.keys() {
                let writes = &mut executions[key.index].writes;
                match failures.remove(&key.index) {
                    None => writes.add_ack(replica.clone(), key.version),
                    // Mutation: `may_retry_soon = false` → `writes.add_ack(replica.clone(), key.version)`
                    // fails `has_the_whole_value`.
                    Some(Failure::Unknown | Failure::Copying) => may_retry_soon = false,
                    Some(Failure::Newcomer) => newcomers
                        .entry(key.index)
                        .or_default()
                        .push(replica.clone()),
                    Some(Failure::Newer(newer, committed)) => {
                        // The replica has sent a committed entry that this node missed. Storing it replaces the
                        // outdated write here, and lets this node pass the entry on to the other replicas.
                        // If its content has yet to be copied, a later replay gets the entry again.
                        if let Some(mut entry) = committed
                            && self
                                .large_values
                                .complete_entry(
                                    writes.key(),
                                    &mut entry,
                                    Some(&replica.location),
                                    Instant::now(),
                                )
                                .is_ok()
                        {
                            self.dedup.on_missed(writes.key(), entry.version);
                            self.storage.keep(writes.key(), entry);
                        }
                        writes.on_newer(replica, newer, self.view.node.time());
                    }
                    Some(Failure::Rejected(error)) => {
                        debug!("replica {} rejected a write: {error}", replica.location);
                        // Other replicas may have stored the write, so the client cannot be refused until
                        // a rollback has reached them.
                        let is_rolling_back = writes.give_up(error.clone(), &routing);
                        self.full_replicas
                            .on_rejected(replica, writes, &error, is_rolling_back);
                        may_retry_soon &= is_rolling_back;
                    }
                    // The write stays unacknowledged, and is sent again after the two nodes have exchanged their
                    // membership records.
                    Some(Failure::OutOfStep) => _ = out_of_step.insert(replica.clone()),
                }
            }
        }
        for (index, newcomers) in newcomers {
            let keys = shipments.iter().flat_map(Shipment::keys);
            let asked = keys.filter(|key| key.index == index).count();
            may_retry_soon &= executions[index].writes.excuse(newcomers, asked, &routing);
        }
        for replica in &out_of_step {
            self.catch_up_with(replica);
        }
        may_retry_soon
    }

    /// Queues the last write of each key for this node's disk, unless it is already queued. Returns the
    /// receipt to wait for.
    fn append_to_disk(&self, executions: &mut [Execution]) -> Receipt {
        if !self.storage.disk().is_durable() {
            return Receipt::default();
        }
        let mut row_writes = Vec::new();
        for execution in executions.iter_mut() {
            if let Some(row_write) = execution.unsaved_row_write() {
                row_writes.push(row_write);
                // The real receipt is not known yet. The loop below replaces this placeholder with it.
                execution.appended = Appended {
                    version: execution.writes.version(),
                    receipt: Receipt::LAST,
                };
            }
        }
        let receipt = self.storage.disk().append(row_writes);
        let mut latest = Receipt::default();
        for Execution { appended, .. } in executions {
            appended.receipt = appended.receipt.min(receipt);
            latest = latest.max(appended.receipt);
        }
        latest
    }

    /// Commits the writes that all other replicas have acknowledged, and stores their results in `replies`.
    /// Also drops the writes that this process has stopped coordinating. All other writes stay in
    /// `executions`, whose keys must be distinct: all are checked before the first is committed.
    pub(super) fn commit_replicated(
        &self,
        executions: &mut Vec<Execution>,
        replies: &mut [WriteReply],
    ) {
        // This is the latest snapshot, so it includes the replicas that were added during the round.
        let (time, routing) = (self.view.node.time(), self.view.routing().clone());
        let mut complete = std::mem::take(executions);
        let is_open = |it: &mut Execution| {
            !self.is_complete(it, &routing) || is_outdated_replay(it, &routing)
        };
        for execution in complete.extract_if(.., is_open) {
            if !routing.coordinates(execution.writes.ticket()) {
                self.leave_to_replicas(execution);
            } else if execution.writes.is_superseded() && execution.writes.are_replicated(&routing)
            {
                self.abandon(&execution.writes);
                executions.extend(on_superseded(
                    &self.view,
                    &self.storage,
                    &self.dedup,
                    execution,
                    &routing,
                ));
            } else {
                executions.push(execution);
            }
        }
        // A node that has lost its lease or its contact with the cluster may already have been replaced.
        // It must check that itself, because a key may have no other replica to reject the write.
        let may_commit = |first: &Execution| {
            // Mutation: `routing.may_commit(first.writes.ticket()) && self.view.is_current(&routing)` → `true`
            // fails `at_its_only_owner`.
            routing.may_commit(first.writes.ticket()) && self.view.is_current(&routing)
        };
        if !complete.first().is_some_and(may_commit) {
            return executions.append(&mut complete);
        }
        for execution in complete.extract_if(.., |execution| execution.writes.restart_ttl(time)) {
            let writes = &execution.writes;
            self.dedup
                .record_sums(&writes.writes()[0].sums, writes.version());
            executions.push(execution);
        }
        self.commit(complete, &routing, replies);
    }

    /// Drops writes that this node began before it was declared down and rejoined as a new process. The replicas
    /// replay the writes of the old process, so this node must neither commit them nor roll them back.
    fn leave_to_replicas(&self, execution: Execution) {
        let writes = execution.writes;
        self.abandon(&writes);
        // Nobody counts on this disk's row, because a replay commits without it. The disk would keep the row while the
        // key is locked. The ticket goes last, so that no rebalance ends before the row's replacement is queued.
        drop(execution.lock);
        self.storage
            .revert_row(writes.key(), execution.appended.version);
        self.view.return_tickets([writes.into_ticket()]);
    }

    /// Returns true if nothing about the writes of one key stands in the way of their commit.
    fn is_complete(&self, execution: &mut Execution, routing: &Routing) -> bool {
        if !routing.coordinates(execution.writes.ticket()) {
            return false;
        }
        // The coordinator does not send writes to itself, so it must check its own table for a newer
        // version. Otherwise it could commit a dead primary's write whose rollback is in that table.
        // A plain put commits in any case, and can have skipped a write only during a rebalance.
        execution.own_version = 0;
        if !execution.writes.are_plain_puts() || !routing.is_settled() {
            execution.own_version = self
                .storage
                .table
                .version(execution.writes.key())
                .unwrap_or(0);
        }
        execution.writes.on_own(execution.own_version);
        execution.drop_id_if_skipped(&self.dedup);
        let writes = &execution.writes;
        // Mutation: `writes.are_replicated(routing)` → `true` fails `at_every_owner`.
        writes.are_replicated(routing) && !writes.is_superseded() && self.record(writes, routing)
    }

    /// Records new writes in the lineage before they commit. Returns false if that fails.
    fn record(&self, writes: &KeyWrites, routing: &Routing) -> bool {
        let version = writes.version();
        // Mutation: `writes.are_from_clients() || routing.is_of_term(version)` → `false` fails `it_took_alone`.
        let is_new = writes.are_from_clients() || routing.is_of_term(version);
        let is_tombstone = writes.writes().iter().all(|it| it.entry.is_tombstone());
        !is_new || routing.has_recorded(version, is_tombstone) || self.view.record_write(version)
    }

    /// Removes the "running" mark of these writes from the result cache, without recording a result. Call
    /// this for writes that this node will not commit, or their retries would keep waiting for them.
    pub fn abandon(&self, writes: &KeyWrites) {
        for id in writes.writes().iter().flat_map(PendingWrite::ids) {
            self.dedup.recent.abandon(id);
        }
    }

    /// Commits writes that `routing`'s process coordinates, fills in their replies, and unlocks their keys.
    fn commit(
        &self,
        mut executions: Vec<Execution>,
        routing: &Routing,
        replies: &mut [WriteReply],
    ) {
        let (table, now_ms) = (self.storage.table.writer(), self.view.clock_ms());
        for execution in &executions {
            self.apply(execution, &table, routing);
            self.report_results(execution, now_ms, replies);
        }
        let writes = executions
            .iter()
            .flat_map(|execution| execution.writes.writes());
        routing
            .sequence()
            .commit_all(writes.map(|write| write.sequence));
        self.storage.locks.unlock_all(
            executions
                .iter_mut()
                .flat_map(|execution| &mut execution.lock),
        );
        // The tickets hold up rebalances, so they are released last. A rebalance that copies a key afterwards
        // is then sure to find both the new entry and the cached results.
        self.view.return_tickets(executions);
    }

    /// Makes the writes of one key readable on this node.
    fn apply(&self, execution: &Execution, table: &TableWriter<'_>, routing: &Routing) {
        let writes = &execution.writes;
        let key = writes.key();
        // Writes go to legacy nodes before they are replicated, so a rollback must also cancel the write
        // there. A conditional write is the exception, because its value was copied from the legacy node. A
        // client of the legacy node wrote that value, so it must stay there.
        if writes.refusal().is_some() && !writes.is_conditional() {
            self.legacy.on_rolled_back(key, writes.version());
        }
        if execution.replay_of.is_some() {
            end_replay(&self.storage, execution);
        } else if let Some(last) = writes.last() {
            // This node may hold a dead primary's pending write that the new entry skips, so that it never
            // takes effect. Its cached result must be forgotten, or a retry would be told that it succeeded.
            let replaces = writes.writes()[0].replaces;
            let skipped =
                self.dedup
                    .skipped(routing, key, replaces, execution.own_version, last.version);
            self.dedup.forget(skipped.as_slice());
            table.apply(key, last);
        }
        self.storage.hints.on_committed(key.bytes);
    }

    /// Caches the results of one key's writes, and stores them in `replies`. The key must still be locked, so that the
    /// next attempt of a write finds its result and is not executed again.
    fn report_results(&self, execution: &Execution, now_ms: u64, replies: &mut [WriteReply]) {
        let (writes, mut indexes) = (&execution.writes, execution.indexes.iter());
        for write in writes.writes() {
            // Only a replay (the resending of an existing entry) can lack an id, and no caller waits for it.
            for id in write.ids() {
                if execution.is_cached {
                    // Mutation: `self.dedup.recent.record(id, writes.key().point, write.outcome, now_ms)`
                    // → `self.dedup.recent.abandon(id)` fails `by_its_primary`.
                    self.dedup
                        .recent
                        .record(id, writes.key().point, write.outcome, now_ms);
                }
                if let Some(index) = indexes.next() {
                    replies[*index] = match writes.refusal() {
                        Some(reason) => WriteReply::Refused(reason.clone()),
                        None => WriteReply::Done(write.outcome),
                    };
                }
            }
        }
    }

    /// Exchanges membership records with a replica that disagrees about the members, and waits until this
    /// node's routing snapshot reflects the records.
    ///
    /// The records must travel both ways. This node must learn which replicas the key has in the other node's
    /// placement, and the other node must learn which processes are gone.
    fn catch_up_with(&self, replica: &ProcessId) {
        match self.view.node.push_pull(&replica.location) {
            Ok(_) => drop(self.view.wait_for_members(CATCH_UP_TIMEOUT)),
            Err(e) => debug!(
                "could not exchange membership records with a replica that has a different placement: {e}"
            ),
        }
    }
}

/// Returns who is waiting for a round. A request is a bystander unless it needs every replica that the round calls.
fn audience_of(waiting: usize, executions: &[Execution], shipments: &[Shipment]) -> Audience {
    if waiting == 0 {
        return Audience::Nobody;
    }
    let keys = shipments.iter().flat_map(Shipment::keys);
    let needs: usize = keys.map(|key| executions[key.index].indexes.len()).sum();
    if needs < waiting * shipments.len() {
        Audience::Bystanders
    } else {
        Audience::Writers
    }
}
