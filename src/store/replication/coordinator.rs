//! `Coordinator`: sends writes to their replicas until all replicas have them, and then commits the writes.
//!
//! The coordinator works in rounds. In one round it sends every write to the replicas that have not
//! acknowledged it, and handles their replies. After each round it commits the writes that are complete.
//! Most writes need a single round, which runs on the thread that executes the primary's batch. Writes that
//! take longer are handed to the thread for [stalled writes](super::stalled_writes).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::commit_notices::CommitNotices;
use super::execution::{Appended, Execution};
use super::full_replicas::FullReplicas;
use super::key_writes::KeyWrites;
use super::replay::{end_replay, on_superseded};
use super::sender::{ReplicaResult, send_writes};
use super::stragglers::{Audience, Stragglers};
use crate::diststore::ReplicateResult;
use crate::protocol::placement::ProcessId;
use crate::protocol::request::WriteReply;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::durable::committer::Receipt;
use crate::store::legacy::LegacyNodes;
use crate::store::partitions::losses::PartitionLosses;
use crate::store::rebalance::Routing;
use crate::store::replicated_write::PendingWrite;
use crate::store::storage::Storage;
use crate::sys::{Instant, Mutex};

/// How long the coordinator keeps resending a batch before it hands the remaining writes to a background
/// thread. It resends when replicas reply without acknowledging, for example during a membership change.
const ROUNDS_TIMEOUT: Duration = Duration::from_millis(100);

/// How long a write waits for this node to update its routing after the members have changed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// A replica to which the writes of one key are sent in the current round.
struct Target {
    /// The position of the key's execution in the round's list.
    index: usize,
    replica: ProcessId,
    /// The version of the key's last write at the time of sending.
    version: i64,
}

/// The sending side of replication, for both new writes and replays. It is shared between threads.
pub(crate) struct Coordinator {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    losses: Arc<PartitionLosses>,
    legacy: Arc<LegacyNodes>,
    dedup: Arc<Deduplicator>,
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
        losses: &Arc<PartitionLosses>,
        legacy: &Arc<LegacyNodes>,
        dedup: &Arc<Deduplicator>,
    ) -> Arc<Coordinator> {
        Arc::new(Coordinator {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            losses: losses.clone(),
            legacy: legacy.clone(),
            dedup: dedup.clone(),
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
        for execution in &mut executions {
            execution.detach_requests();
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
        // Both steps are repeated in every round. The previous round may have changed a write's version,
        // and a newer primary may have skipped a replayed write since then, which invalidates its result.
        for execution in executions.iter_mut() {
            execution.publish_version();
            execution.drop_id_if_skipped(&self.dedup);
        }
        // The local disk syncs while the calls are in flight, so that the two delays overlap.
        let receipt = self.append_to_disk(executions);

        // The targets are recomputed in every round, because replicas may have joined or died.
        let routing = self.view.routing().clone();
        let targets = targets_of(executions, &routing);
        let mut outgoing = Vec::with_capacity(targets.len());
        for target in &targets {
            let writes = &executions[target.index].writes;
            for write in writes.writes() {
                outgoing.push((&target.replica, writes, write));
            }
        }
        let audience = audience_of(waiting, executions, &targets);
        let on_reply = |replica: &ProcessId, reply: &ReplicateResult| {
            if self.full_replicas.on_reply(replica, reply) {
                self.view.notify();
            }
        };
        self.stragglers.on_own_sync(self.storage.disk().sync_time());
        let mut results = send_writes(
            &self.peers,
            &self.stragglers,
            &self.notices,
            audience,
            &routing,
            &outgoing,
            on_reply,
        )
        .into_iter();
        // The coordinator is a replica too. If it committed before its own disk had the write, a power cut
        // could leave an acknowledged write on fewer disks than promised.
        let mut may_retry_soon = self.storage.disk().wait(receipt);

        let mut out_of_step = BTreeSet::new();
        for Target {
            index,
            replica,
            version,
        } in targets
        {
            let writes = &mut executions[index].writes;
            let results_of_replica = results.by_ref().take(writes.writes().len());
            match first_failure(results_of_replica, &routing) {
                None => writes.add_ack(replica, version),
                Some(ReplicaResult::Unknown) => may_retry_soon = false,
                Some(ReplicaResult::Newer(newer, committed)) => {
                    // The replica has sent a committed entry that this node missed. Storing it replaces the
                    // outdated write here, and lets this node pass the entry on to the other replicas.
                    if let Some(entry) = committed {
                        self.losses
                            .compare(&self.storage.table, writes.key(), &entry);
                        self.dedup.on_missed(writes.key(), entry.version);
                        self.storage.keep(writes.key(), entry);
                    }
                    writes.on_newer(&replica, newer, self.view.node.time());
                }
                Some(ReplicaResult::Rejected(error)) => {
                    debug!("replica {} rejected a write: {error}", replica.location);
                    // Other replicas may have stored the write, so the client cannot be refused until
                    // a rollback has reached them.
                    let is_rolling_back = writes.give_up(error.clone(), &routing);
                    self.full_replicas
                        .on_rejected(&replica, &error, is_rolling_back);
                    may_retry_soon &= is_rolling_back;
                }
                // The two nodes disagree about the members. The write stays unacknowledged and is sent
                // again after they have exchanged their membership records.
                Some(ReplicaResult::Stored(_) | ReplicaResult::Fenced) => {
                    out_of_step.insert(replica);
                }
            }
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
    /// `executions`.
    pub(super) fn commit_replicated(
        &self,
        executions: &mut Vec<Execution>,
        replies: &mut [WriteReply],
    ) {
        let (time, now_ms) = (self.view.node.time(), self.view.clock_ms());
        for mut execution in std::mem::take(executions) {
            let routing = self.view.routing();
            if !routing.coordinates(execution.writes.ticket()) {
                // This node was declared down and has rejoined as a new process. The replicas replay the
                // writes of the old process, so this node must neither commit nor roll back those writes.
                self.abandon(&execution.writes);
                self.view.return_ticket(execution.writes.into_ticket());
                continue;
            }
            // The coordinator does not send writes to itself, so it must check its own table for a newer
            // version. Otherwise it could commit a dead primary's write whose rollback is in that table.
            // A plain put commits in any case, and can have skipped a write only during a rebalance.
            let mut own_version = 0;
            if !execution.writes.are_plain_puts() || !routing.is_settled() {
                own_version = self
                    .storage
                    .table
                    .version(execution.writes.key())
                    .unwrap_or(0);
            }
            execution.writes.on_own(own_version);
            execution.drop_id_if_skipped(&self.dedup);

            // This check uses the latest snapshot, so that it includes replicas added during the round.
            let is_replicated = execution.writes.targets(&routing).is_empty();
            // A node that has lost its lease or its contact with the cluster may already have been replaced.
            // It must check that itself, because the key may have no other replica to reject the write.
            let may_commit = routing.may_commit(execution.writes.ticket());
            if is_replicated && execution.writes.is_superseded() {
                self.abandon(&execution.writes);
                let repeated =
                    on_superseded(&self.view, &self.storage, &self.dedup, execution, &routing);
                executions.extend(repeated);
            } else if !(is_replicated
                && self.record(&execution.writes, &routing)
                && may_commit
                && self.view.is_current(&routing))
            {
                executions.push(execution);
            } else if execution.writes.restart_ttl(time) {
                let writes = &execution.writes;
                self.dedup
                    .record_sums(&writes.writes()[0].sums, writes.version());
                executions.push(execution);
            } else {
                self.commit(execution, own_version, now_ms, replies);
            }
        }
    }

    /// Records new writes in the lineage before they commit. Returns false if that fails.
    fn record(&self, writes: &KeyWrites, routing: &Routing) -> bool {
        let version = writes.version();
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

    /// Commits the writes of one key. Applies them to this node's table, caches their results, fills in their
    /// replies and unlocks the key. `own_version` is the table's version before the commit, if that matters.
    fn commit(
        &self,
        execution: Execution,
        own_version: i64,
        now_ms: u64,
        replies: &mut [WriteReply],
    ) {
        let writes = &execution.writes;
        let key = writes.key();
        // Writes go to legacy nodes before they are replicated, so a rollback must also cancel the write
        // there. A conditional write is the exception, because its value was copied from the legacy node. A
        // client of the legacy node wrote that value, so it must stay there.
        if writes.refusal().is_some() && !writes.is_conditional() {
            self.legacy.on_rolled_back(key, writes.version());
        }
        if execution.replay_of.is_some() {
            end_replay(&self.storage, &execution);
        } else if let Some(last) = writes.last() {
            // This node may hold a dead primary's pending write that the new entry skips, so that it never
            // takes effect. Its cached result must be forgotten, or a retry would be told that it succeeded.
            let replaces = writes.writes()[0].replaces;
            let skipped = self.dedup.skipped(key, replaces, own_version, last.version);
            self.dedup.forget(skipped.as_slice());
            self.storage.table.apply(key, last.clone());
            if writes.are_from_clients() {
                self.view.routing().note_clients_write();
                self.losses.on_committed(last.version);
            }
        }
        self.storage.hints.on_committed(key.bytes);
        // The results are cached while the key is still locked, so that the next attempt of a write finds
        // its result and is not executed again.
        // Only a replay (the resending of an existing entry) can lack an id, and no caller waits for it.
        let all = writes.writes().iter();
        let requests = all.flat_map(|write| write.ids().map(move |id| (id, write)));
        for (nth, (id, write)) in requests.enumerate() {
            self.dedup
                .recent
                .record(id, key.point, write.outcome, now_ms);
            if let Some(&index) = execution.indexes.get(nth)
                && let Some(reply) = replies.get_mut(index)
            {
                *reply = match writes.refusal() {
                    Some(reason) => WriteReply::Refused(reason.clone()),
                    None => WriteReply::Done(write.outcome),
                };
            }
        }
        // The ticket holds up rebalances, so it is released last. A rebalance that copies the key afterwards
        // is then sure to find both the new entry and the cached results.
        self.view.return_ticket(execution.writes.finish());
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

/// Returns what must be sent in this round: a target for each pair of a key and a replica that has not yet
/// acknowledged the key's writes.
fn targets_of(executions: &[Execution], routing: &Routing) -> Vec<Target> {
    let mut targets = Vec::new();
    for (index, Execution { writes, .. }) in executions.iter().enumerate() {
        let version = writes.version();
        for replica in writes.targets(routing) {
            targets.push(Target {
                index,
                replica,
                version,
            });
        }
    }
    targets
}

/// Returns who is waiting for a round. A request is a bystander unless it needs every replica that the round calls.
fn audience_of(waiting: usize, executions: &[Execution], targets: &[Target]) -> Audience {
    if waiting == 0 {
        return Audience::Nobody;
    }
    let (mut replicas, mut needs) = (Vec::new(), 0);
    for Target { index, replica, .. } in targets {
        needs += executions[*index].indexes.len();
        if !replicas.contains(&replica) {
            replicas.push(replica);
        }
    }
    if needs < waiting * replicas.len() {
        Audience::Bystanders
    } else {
        Audience::Writers
    }
}

/// Returns the first of `results` that does not count as an acknowledgement, or None if they all count.
fn first_failure(
    results: impl Iterator<Item = ReplicaResult>,
    routing: &Routing,
) -> Option<ReplicaResult> {
    let mut failure = None;
    // The loop must not stop early, because the caller reads the next target's results from the same
    // iterator.
    for result in results {
        let is_ack = match result {
            ReplicaResult::Stored(placement_id) => routing.counts_ack_from(placement_id),
            _ => false,
        };
        if !is_ack && failure.is_none() {
            failure = Some(result);
        }
    }
    failure
}
