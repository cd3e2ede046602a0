//! The sending end of the `replicate` call. It groups writes into few messages and decodes the replies.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use log::debug;

use super::commit_notices::CommitNotices;
use super::execution::Execution;
use super::stragglers::{Audience, Stragglers};
use crate::base::batches::fitting;
use crate::base::error::Error;
use crate::base::refusal::StoreError;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::SplitStoreClient;
use crate::protocol::versions::Entry;
use crate::protocol::wire::from_read_result;
use crate::rpc::fanout::call_all_until;
use crate::store::cluster::peers::Peers;
use crate::store::peer_wire::replicate::{SUM_SIZE, encode_call};
use crate::store::rebalance::Routing;
use crate::store::rebalance::sequence::WriteSequence;
use crate::store::replicated_write::PendingWrite;
use crate::sys::Instant;

/// The maximum size of the writes in one message, in bytes, unless a single write is larger. At this size the
/// fixed cost of a call is small compared with the data, and the call still completes quickly.
const MAX_BATCH: usize = 256 * 1024;

/// The estimated number of bytes that a write adds to a message in addition to its key and value.
const OVERHEAD: usize = 32;

/// The writes that one replica gets in a round, and what has become of them.
pub(super) struct Shipment {
    pub replica: ProcessId,
    /// A message names a single coordinator. After this node has rejoined as a new process, writes of the old process
    /// must not be sent under the new process id, so they get a shipment of their own.
    coordinator: Arc<WriteSequence>,
    /// The writes of one key follow each other in order.
    writes: Vec<Outgoing>,
    /// How many of the writes have been answered or given up.
    settled: usize,
    /// The first failure of each execution whose writes the replica has not all acknowledged.
    pub failures: BTreeMap<usize, Failure>,
}

/// One write in a shipment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Outgoing {
    /// The position of the key's execution in the round's list.
    pub index: usize,
    /// The position of the write among the writes of its key.
    nth: usize,
    /// The version of the key's last write at the time of sending.
    pub version: i64,
}

/// A response to a write that does not count as an acknowledgement.
#[derive(Debug, Clone)]
pub(super) enum Failure {
    /// The replica has a newer version of the key, and the first field is that version. If the rejected write
    /// was a replay or was otherwise marked `must_keep`, the second field is the replica's committed entry.
    Newer(i64, Option<Entry>),
    /// The two nodes disagree about the members: the replica considers this process gone, or has stored the write
    /// while it had members that this node does not have. A replica whose disk has failed gives this response too.
    OutOfStep,
    /// The replica has refused to store the write, for example because it has no room.
    Rejected(StoreError),
    /// The replica is still copying a large value, and must get the write again.
    Copying,
    /// The same, but the replica is a [newcomer](super::key_writes#newcomers).
    Newcomer,
    /// There was no answer, so the replica may or may not have stored the write.
    Unknown,
}

impl Outgoing {
    fn write<'a>(&self, executions: &'a [Execution]) -> (&'a [u8], &'a PendingWrite) {
        let writes = &executions[self.index].writes;
        (writes.key().bytes, &writes.writes()[self.nth])
    }

    fn size(&self, executions: &[Execution]) -> usize {
        let (key, write) = self.write(executions);
        key.len() + write.entry.value_len() + OVERHEAD + write.sums.len() * SUM_SIZE
    }
}

impl Shipment {
    /// Returns what each replica must get, because it has not acknowledged it yet.
    pub fn plan(executions: &[Execution], routing: &Routing) -> Vec<Shipment> {
        let mut shipments: Vec<Shipment> = Vec::new();
        for (index, Execution { writes, .. }) in executions.iter().enumerate() {
            let (coordinator, version) = (writes.ticket().sequence(), writes.version());
            routing.visit_targets(writes.ticket(), writes.key(), |replica| {
                let is_same = |it: &Shipment| {
                    it.replica == *replica && Arc::ptr_eq(&it.coordinator, coordinator)
                };
                let at = shipments
                    .iter()
                    .position(is_same)
                    .unwrap_or(shipments.len());
                if at == shipments.len() {
                    shipments.push(Shipment {
                        replica: replica.clone(),
                        coordinator: coordinator.clone(),
                        writes: Vec::with_capacity(executions.len() - index),
                        settled: 0,
                        failures: BTreeMap::new(),
                    });
                }
                let outgoing = &mut shipments[at].writes;
                if outgoing.last().is_none_or(|last| last.index != index) {
                    outgoing.extend((0..writes.writes().len()).map(|nth| Outgoing {
                        index,
                        nth,
                        version,
                    }));
                }
            });
        }
        shipments
    }

    /// Returns the first write of each key.
    pub fn keys(&self) -> impl Iterator<Item = &Outgoing> {
        self.writes.iter().filter(|write| write.nth == 0)
    }

    fn unsettled(&self) -> &[Outgoing] {
        &self.writes[self.settled..]
    }

    /// Records the replica's reply to the message with the next `count` writes.
    fn on_reply(&mut self, count: usize, reply: wire::ReplicateResult, routing: &Routing) {
        if reply.is_fenced == Some(true) {
            return self.fail(count, &Failure::OutOfStep);
        }
        // The reply lists only the rejected writes. The replica has stored all other writes.
        let message = self.settled..self.settled + count;
        let mut rejected = BTreeMap::new();
        for rejection in reply.rejections.unwrap_or_default() {
            if let Some(Ok(nth)) = rejection.index.map(usize::try_from) {
                rejected.insert(nth, decode_rejection(rejection));
            }
        }
        let is_gone = |peer| ProcessId::try_from(peer).is_ok_and(|peer| routing.is_gone(&peer));
        // Mutation: `reply.peers.into_iter().flatten().any(is_gone)` → `false` fails `until_every_replica_rejects`.
        let accepts_gone_peer = reply.peers.into_iter().flatten().any(is_gone);
        let is_ack =
            !accepts_gone_peer && routing.counts_ack_from(reply.placement_id.unwrap_or(0) as u64);
        for (nth, write) in self.writes[message].iter().enumerate() {
            let failure = match rejected.remove(&nth) {
                Some(failure) => failure,
                None if is_ack => continue,
                None => Failure::OutOfStep,
            };
            self.failures.entry(write.index).or_insert(failure);
        }
        self.settled += count;
    }

    /// Records that the next `count` writes have failed.
    fn fail(&mut self, count: usize, failure: &Failure) {
        for write in &self.writes[self.settled..][..count] {
            self.failures
                .entry(write.index)
                .or_insert_with(|| failure.clone());
        }
        self.settled += count;
    }

    fn give_up(&mut self) {
        self.fail(self.unsettled().len(), &Failure::Unknown);
    }
}

/// Sends the shipments of these executions, and records in them which writes have failed.
///
/// Different replicas are called in parallel, and the messages for one replica are sent one after another, which keeps
/// a key's writes in order. A replica that leaves an ordinary message unanswered gets no further one in this round.
pub(super) fn send_writes(
    peers: &Peers,
    stragglers: &Stragglers,
    notices: &CommitNotices,
    audience: Audience,
    routing: &Routing,
    (executions, shipments): (&[Execution], &mut [Shipment]),
    on_reply: impl Fn(&ProcessId, &wire::ReplicateResult),
) {
    // The first answer ends a replica's time as a straggler, but its link is as slow as before.
    let max_size = |shipment: &Shipment| MAX_BATCH >> stragglers.halvings(&shipment.replica);
    let max_sizes = Vec::from_iter(shipments.iter().map(max_size));
    loop {
        let (mut locations, mut messages) = (Vec::new(), Vec::new());
        for (at, shipment) in shipments.iter_mut().enumerate() {
            let replica = &shipment.replica;
            if shipment.unsettled().is_empty() || locations.contains(&replica.location) {
                continue;
            }
            // Only the rounds that nobody waits for call stragglers.
            if audience != Audience::Nobody && stragglers.contains(replica) {
                shipment.give_up();
                continue;
            }
            let sizes = shipment
                .unsettled()
                .iter()
                .map(|write| write.size(executions));
            messages.push((at, fitting(sizes, max_sizes[at])));
            locations.push(replica.location.clone());
        }
        if messages.is_empty() {
            return;
        }

        let message = |nth: usize| {
            let (at, count) = messages[nth];
            (&shipments[at], &shipments[at].unsettled()[..count])
        };
        // In a small cluster all replicas get the same writes, and the message is encoded only for the first.
        let latest: RefCell<(&[Outgoing], Vec<u8>)> = RefCell::default();
        let send = |client: &mut SplitStoreClient, nth: usize| {
            let ((shipment, writes), mut latest) = (message(nth), latest.borrow_mut());
            if latest.0 != writes {
                // The message also reports which earlier writes are committed, so under load commits need no message.
                let (coordinator, committed_before) = (
                    shipment.coordinator.coordinator(),
                    shipment.coordinator.first_pending(),
                );
                let encoded = writes.iter().map(|write| write.write(executions));
                *latest = (
                    writes,
                    encode_call(
                        coordinator,
                        encoded,
                        routing.current().id(),
                        committed_before,
                    ),
                );
            }
            client.send_encoded(&mut latest.1)
        };
        // `receive` reads the reply without sending anything, so the arguments of `replicate` are
        // placeholders.
        let receive = |client: &mut SplitStoreClient, _| {
            client.receive(|receiver| receiver.replicate(Default::default(), Vec::new(), 0, 0))
        };
        let (sent, mut replies) = (Instant::now(), vec![None; messages.len()]);
        let done = |nth: usize, reply: Result<wire::ReplicateResult, Error>| {
            let (Shipment { replica, .. }, writes) = message(nth);
            match reply {
                Ok(reply) => {
                    stragglers.on_answer(replica, sent.elapsed());
                    let sequences = writes
                        .iter()
                        .map(|write| write.write(executions).1.sequence);
                    notices.on_answer(replica, sequences.fold(0, i64::max), sent);
                    on_reply(replica, &reply);
                    replies[nth] = Some(reply);
                }
                // "Unknown method" is treated like an unreachable replica. It means that the replica has
                // exited and that another program, such as a legacy node, now listens at its address.
                Err(e) if e.is_unreachable() || e.is_unknown_method() => {
                    peers.on_unreachable(replica, &e)
                }
                Err(e) => debug!("could not replicate writes: {e}"),
            }
        };
        let cutoff = match audience {
            Audience::Bystanders => stragglers.grace(routing).map(|grace| sent + grace),
            Audience::Writers | Audience::Nobody => None,
        };
        let timeout = |nth: usize| stragglers.timeout(&message(nth).0.replica);
        call_all_until(
            cutoff,
            timeout,
            &peers.owners,
            &locations,
            send,
            receive,
            done,
        );

        for ((at, count), reply) in messages.into_iter().zip(replies) {
            if let Some(reply) = reply {
                shipments[at].on_reply(count, reply, routing);
                continue;
            }
            let replica = shipments[at].replica.clone();
            stragglers.on_silence(&replica, routing);
            // The replica's other messages would time out too, unless this one was a single, huge value.
            if shipments[at].unsettled()[0].size(executions) > MAX_BATCH {
                shipments[at].fail(count, &Failure::Unknown);
            } else {
                let of_replica = shipments.iter_mut().filter(|it| it.replica == replica);
                of_replica.for_each(Shipment::give_up);
            }
        }
    }
}

/// Decodes a replica's rejection of one write.
fn decode_rejection(rejection: wire::Rejection) -> Failure {
    if let Some(newer) = rejection.newer {
        let committed = rejection.finished.and_then(from_read_result);
        return Failure::Newer(newer, committed);
    }
    if rejection.is_newcomer == Some(true) {
        return Failure::Newcomer;
    }
    if rejection.lacks_content == Some(true) {
        return Failure::Copying;
    }
    let reason = rejection.reason.unwrap_or_default();
    let error = StoreError::from_wire(rejection.kind, reason);
    if rejection.is_disk_full == Some(true) {
        Failure::Rejected(StoreError::disk_full(error.into()))
    } else {
        Failure::Rejected(error)
    }
}
