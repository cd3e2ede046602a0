//! `Coordinator`: sends rounds of copies until all owners have a write, and then takes it into effect.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::execution::Execution;
use super::full_disks::FullDisks;
use super::key_writes::KeyWrites;
use super::replay::{end_replay, on_superseded};
use super::sender::{ReplicaResult, send_copies};
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::durable::committer::Receipt;
use crate::store::legacy::LegacyNodes;
use crate::store::partitions::losses::PartitionLosses;
use crate::store::placement::NodeId;
use crate::store::request::WriteReply;
use crate::store::storage::Storage;
use crate::sys::{Instant, Mutex};

/// How long a batch waits for owners that reply but do not know the members yet.
const ROUNDS_TIMEOUT: Duration = Duration::from_millis(100);

/// How long a write waits until this node's routing accounts for new members.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The sending side of a write or a replay. Shared by threads.
pub(crate) struct Coordinator {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    losses: Arc<PartitionLosses>,
    legacy: Arc<LegacyNodes>,
    dedup: Arc<Deduplicator>,
    pub full_disks: FullDisks,
    /// Writes that are left to the thread for stalled ones. Held briefly.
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
            full_disks: FullDisks::default(),
            stalled: Mutex::default(),
        })
    }

    /// Brings writes to their owners, and answers those that arrive everywhere soon. The others are
    /// stalled: their callers ask again by their ids.
    pub fn replicate(&self, mut open: Vec<Execution>, replies: &mut [WriteReply]) {
        let until = Instant::now() + ROUNDS_TIMEOUT;
        loop {
            let all_reached = self.replicate_round(&mut open);
            self.finish_done(&mut open, replies);
            if open.is_empty() {
                return;
            }
            if !all_reached || !self.view.pause_until(until) {
                open.iter_mut().for_each(Execution::forget_caller);
                self.stalled.lock().append(&mut open);
                return self.view.notify();
            }
        }
    }

    /// Takes the writes that have stalled since the last call.
    pub(super) fn take_stalled(&self) -> Vec<Execution> {
        std::mem::take(&mut self.stalled.lock())
    }

    /// Sends what owners lack, to all owners at the same time. False if one did not reply.
    pub(super) fn replicate_round(&self, open: &mut [Execution]) -> bool {
        for execution in open.iter_mut() {
            execution.publish_version();
            execution.check_id(&self.dedup);
        }
        // They come to disk here while the copies are on their way.
        let durable = self.append(open);
        let routing = self.view.routing().clone();
        let mut targets = Vec::new();
        for (at, Execution { writes, .. }) in open.iter().enumerate() {
            let owners = writes.targets(&routing).into_iter();
            targets.extend(owners.map(|owner| (at, owner, writes.version())));
        }
        let mut copies = Vec::with_capacity(targets.len());
        for (at, owner, _) in &targets {
            let writes = &open[*at].writes;
            copies.extend(writes.writes().iter().map(|write| (owner, writes, write)));
        }
        let mut results = send_copies(&self.peers, routing.current().id(), &copies).into_iter();
        let mut all_reached = self.storage.disk().wait(durable);
        let mut behind = BTreeSet::new();
        let is_kept = |result: &ReplicaResult| match result {
            ReplicaResult::Kept(placement_id) => routing.counts_copy_at(*placement_id),
            _ => false,
        };
        for (at, owner, version) in targets {
            let writes = &mut open[at].writes;
            let of_owner = results.by_ref().take(writes.writes().len());
            let not_kept: Vec<_> = of_owner.filter(|result| !is_kept(result)).collect();
            match not_kept.into_iter().next() {
                None => writes.add_ack(owner, version),
                Some(ReplicaResult::Unknown) => all_reached = false,
                Some(ReplicaResult::Newer(newer, finished)) => {
                    if let Some(entry) = finished {
                        self.losses
                            .compare(&self.storage.table, writes.key(), &entry);
                        self.dedup.on_missed(writes.key(), entry.version);
                        self.storage.keep(writes.key(), entry);
                    }
                    writes.on_newer(&owner, newer, self.view.node.time());
                }
                Some(ReplicaResult::Rejected(error)) => {
                    debug!("{} rejects a copy: {error}", owner.location);
                    if error.is_disk_full() {
                        self.full_disks.add(&owner, &error);
                    }
                    all_reached &= writes.give_up(error, &routing);
                }
                Some(ReplicaResult::Kept(_) | ReplicaResult::Fenced) => _ = behind.insert(owner),
            }
        }
        behind.iter().for_each(|owner| self.catch_up_with(owner));
        all_reached
    }

    /// Starts to bring what stays of each to disk here.
    fn append(&self, open: &mut [Execution]) -> Receipt {
        if !self.storage.disk().is_durable() {
            return Receipt::default();
        }
        let changed = |execution: &mut Execution| {
            let change = execution.change()?;
            // Its receipt follows.
            execution.appended = (execution.writes.version(), Receipt::LAST);
            Some(change)
        };
        let receipt = self
            .storage
            .disk()
            .append(open.iter_mut().filter_map(changed));
        for execution in open.iter_mut() {
            execution.appended.1 = execution.appended.1.min(receipt);
        }
        open.iter()
            .map(|execution| execution.appended.1)
            .max()
            .unwrap_or_default()
    }

    /// Finishes the writes that all other owners have, and answers them. Drops those that are not
    /// this process's to finish any more.
    pub(super) fn finish_done(&self, open: &mut Vec<Execution>, replies: &mut [WriteReply]) {
        for mut execution in std::mem::take(open) {
            let routing = self.view.routing();
            if !routing.coordinates(execution.writes.ticket()) {
                // It was declared down: those that have copies finish them.
                self.abandon(&execution.writes);
                self.view.return_ticket(execution.writes.into_ticket());
                continue;
            }
            let own = self.storage.table.version(execution.writes.key());
            let own = own.unwrap_or_default();
            execution.writes.on_own(own);
            execution.check_id(&self.dedup);
            let has_all = execution.writes.targets(&routing).is_empty();
            let may_finish = routing.may_finish(execution.writes.ticket());
            if has_all && execution.writes.is_superseded() {
                self.abandon(&execution.writes);
                open.extend(on_superseded(
                    &self.view,
                    &self.storage,
                    &self.dedup,
                    execution,
                    &routing,
                ));
            } else if has_all && may_finish && self.view.is_current(&routing) {
                self.finish(execution, own, replies);
            } else {
                open.push(execution);
            }
        }
    }

    /// Writes are not executed here any more, and are not finished.
    pub fn abandon(&self, writes: &KeyWrites) {
        for id in writes.writes().iter().filter_map(|one| one.id) {
            self.dedup.recent.abandon(id);
        }
    }

    /// Takes writes into effect here, over the `own` version, remembers their ids, and lets others show them.
    fn finish(&self, execution: Execution, own: i64, replies: &mut [WriteReply]) {
        let writes = &execution.writes;
        let key = writes.key();
        // The copy of what a legacy node has is conditional, and was not put there.
        if writes.refusal().is_some() && !writes.is_conditional() {
            self.legacy.on_undone(key, writes.version());
        }
        if execution.replay_of.is_some() {
            end_replay(&self.storage, &execution);
        } else if let Some(last) = writes.last() {
            let replaces = writes.writes()[0].replaces;
            let skipped = self.dedup.skipped(key, replaces, own, last.version);
            self.dedup.forget(skipped.as_slice());
            self.storage.table.apply(key, last.clone());
        }
        let now = self.view.clock_ms();
        for (nth, write) in writes.writes().iter().enumerate() {
            // Without an id nobody waits for it.
            let Some(id) = write.id else { continue };
            self.dedup.recent.record(id, key.point, write.outcome, now);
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
        self.view.return_ticket(execution.writes.finish());
    }

    /// Exchanges the membership with an owner that has another placement, and waits until this
    /// node's routing accounts for it: a write must reach the owners in that placement too, and
    /// the owner must know who is gone.
    fn catch_up_with(&self, owner: &NodeId) {
        match self.view.node.push_pull(&owner.location) {
            Ok(_) => drop(self.view.wait_for_members(CATCH_UP_TIMEOUT)),
            Err(e) => debug!("no exchange with an owner that has another placement: {e}"),
        }
    }
}
