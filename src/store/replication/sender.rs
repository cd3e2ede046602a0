//! The sending end of the `replicate` call. It groups writes into few messages and decodes the replies.

use std::sync::Arc;

use log::debug;

use super::commit_notices::CommitNotices;
use super::key_writes::KeyWrites;
use super::stragglers::{Audience, Stragglers};
use crate::base::batches::batches;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::StoreError;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::SplitStoreClient;
use crate::protocol::versions::Entry;
use crate::protocol::wire::from_read_result;
use crate::rpc::fanout::call_all_until;
use crate::store::cluster::peers::Peers;
use crate::store::peer_wire::encode_replicated;
use crate::store::rebalance::Routing;
use crate::store::replicated_write::PendingWrite;
use crate::sys::Instant;

/// The maximum size of the writes in one message, in bytes, unless a single write is larger. At this size the
/// fixed cost of a call is small compared with the data, and the call still completes quickly.
const MAX_BATCH: usize = 256 * 1024;

/// The estimated number of bytes that a write adds to a message in addition to its key and value.
const OVERHEAD: usize = 32;

/// The number of bytes that each increment in a write adds to a message.
const SUM_SIZE: usize = 38;

/// One write for one replica. The fields are the replica, the group that the write belongs to, and the write.
pub(super) type Outgoing<'a> = (&'a ProcessId, &'a KeyWrites, &'a PendingWrite);

/// A replica's response to one write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReplicaResult {
    /// The replica has stored the write. The field is the id of the replica's current placement.
    Stored(u64),
    /// The replica has a newer version of the key, and the first field is that version. If the rejected write
    /// was a replay or was otherwise marked `must_keep`, the second field is the replica's committed entry.
    Newer(i64, Option<Entry>),
    /// The replica accepts no writes from this process, because it does not know the process or considers it
    /// gone. A replica whose disk has failed gives this response too.
    Fenced,
    /// The replica has refused to store the write, for example because it has no room.
    Rejected(StoreError),
    /// There was no answer, so the replica may or may not have stored the write.
    Unknown,
}

/// Sends writes to their replicas, and returns one result for each element of `outgoing`.
///
/// Different replicas are called in parallel, and the messages for one replica are sent one after another.
/// A replica that leaves an ordinary message unanswered gets no further messages in this round.
pub(super) fn send_writes(
    peers: &Peers,
    stragglers: &Stragglers,
    notices: &CommitNotices,
    audience: Audience,
    routing: &Routing,
    outgoing: &[Outgoing<'_>],
    on_reply: impl Fn(&ProcessId, &wire::ReplicateResult) + Sync,
) -> Vec<ReplicaResult> {
    let items = outgoing
        .iter()
        .enumerate()
        .map(|(index, item @ (replica, writes, _))| {
            let mut size = size_in_message(item);
            // Only these rounds call stragglers.
            if audience == Audience::Nobody {
                size <<= stragglers.halvings(replica);
            }
            // A message names a single coordinator. After this node has rejoined as a new process, writes
            // of the old process must not be sent under the new process id, so they get separate messages.
            let coordinator = Arc::as_ptr(writes.ticket().sequence());
            ((*replica, coordinator), index, size)
        });
    let mut waiting = batches(items, MAX_BATCH);
    let mut results = vec![ReplicaResult::Unknown; outgoing.len()];
    let placement_id = routing.current().id();
    while !waiting.is_empty() {
        // Each pass sends only the first waiting message of each replica. This keeps a key's writes in
        // order when they are spread over several messages.
        let mut locations: Vec<Location> = Vec::new();
        let mut messages = Vec::new();
        for batch in std::mem::take(&mut waiting) {
            let (replica, _) = batch.target;
            if audience != Audience::Nobody && stragglers.contains(replica) {
                continue;
            }
            if locations.contains(&replica.location) {
                waiting.push(batch);
            } else {
                locations.push(replica.location.clone());
                messages.push(batch);
            }
        }
        let send = |client: &mut SplitStoreClient, nth: usize| {
            send_message(client, placement_id, outgoing, &messages[nth].indexes)
        };
        // `receive` reads the reply without sending anything, so the arguments of `replicate` are
        // placeholders.
        let receive = |client: &mut SplitStoreClient, _| {
            client.receive(|receiver| receiver.replicate(Default::default(), Vec::new(), 0, 0))
        };
        let sent = Instant::now();
        let done = |nth: usize, reply: Result<wire::ReplicateResult, Error>| {
            let (replica, _) = messages[nth].target;
            let indexes = &messages[nth].indexes;
            match reply {
                Ok(reply) => {
                    stragglers.on_answer(replica, sent.elapsed());
                    let sequences = indexes.iter().map(|index| outgoing[*index].2.sequence);
                    notices.on_answer(replica, sequences.fold(0, i64::max), sent);
                    on_reply(replica, &reply);
                    for (index, result) in indexes.iter().zip(decode_results(reply, indexes.len()))
                    {
                        results[*index] = result;
                    }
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
        let timeout = |nth: usize| stragglers.timeout(messages[nth].target.0);
        call_all_until(
            cutoff,
            timeout,
            &peers.owners,
            &locations,
            send,
            receive,
            done,
        );
        for message in &messages {
            if results[message.indexes[0]] == ReplicaResult::Unknown {
                let (replica, _) = message.target;
                stragglers.on_silence(replica, routing);
                // The replica's other messages would time out too, unless this one was a single, huge value.
                if size_in_message(&outgoing[message.indexes[0]]) <= MAX_BATCH {
                    waiting.retain(|later| later.target.0 != replica);
                }
            }
        }
    }
    results
}

fn size_in_message((_, writes, write): &Outgoing<'_>) -> usize {
    writes.key().bytes.len() + write.entry.value_len() + OVERHEAD + write.sums.len() * SUM_SIZE
}

/// Sends one `replicate` message with the elements of `outgoing` at `indexes`, without waiting for the reply.
/// All these writes must have the same coordinator.
fn send_message(
    client: &mut SplitStoreClient,
    placement_id: u64,
    outgoing: &[Outgoing<'_>],
    indexes: &[usize],
) -> thrift::Result<()> {
    let (_, first_writes, _) = outgoing[indexes[0]];
    let sequence = first_writes.ticket().sequence();
    let coordinator = sequence.coordinator().into();
    // Each message also reports which earlier writes are committed, so under load a commit needs no message.
    let committed_before = sequence.first_pending();
    let encoded = indexes.iter().map(|index| {
        let (_, writes, write) = outgoing[*index];
        encode_replicated(writes.key().bytes.to_vec(), write)
    });
    client.send(|sender| {
        sender.replicate(
            coordinator,
            encoded.collect(),
            placement_id as i64,
            committed_before,
        )
    })
}

/// Decodes a replica's reply to a message with `count` writes into one result for each write.
fn decode_results(reply: wire::ReplicateResult, count: usize) -> Vec<ReplicaResult> {
    if reply.is_fenced == Some(true) {
        return vec![ReplicaResult::Fenced; count];
    }
    // The reply lists only the rejected writes. The replica has stored all other writes.
    let placement_id = reply.placement_id.unwrap_or(0) as u64;
    let mut results = vec![ReplicaResult::Stored(placement_id); count];
    for rejection in reply.rejections.unwrap_or_default() {
        if let Some(index) = rejection.index
            && let Ok(index) = usize::try_from(index)
            && index < count
        {
            results[index] = decode_rejection(rejection);
        }
    }
    results
}

/// Decodes a replica's rejection of one write.
fn decode_rejection(rejection: wire::Rejection) -> ReplicaResult {
    if let Some(newer) = rejection.newer {
        let committed = rejection.finished.and_then(from_read_result);
        return ReplicaResult::Newer(newer, committed);
    }
    let reason = rejection.reason.unwrap_or_default();
    let error = StoreError::from_wire(rejection.kind, reason);
    if rejection.is_disk_full == Some(true) {
        ReplicaResult::Rejected(StoreError::disk_full(error.into()))
    } else {
        ReplicaResult::Rejected(error)
    }
}
