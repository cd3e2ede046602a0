//! Sending copies of writes to the owners of their keys, in few messages.

use std::sync::Arc;

use log::debug;

use super::key_writes::KeyWrites;
use crate::batches::batches;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::location::Location;
use crate::refusal::{RefusalKind, StoreError};
use crate::rpc::fanout::call_all;
use crate::store::cluster::peers::Peers;
use crate::store::placement::NodeId;
use crate::store::request::PendingWrite;
use crate::store::types::SplitStoreClient;
use crate::store::versions::Entry;
use crate::store::wire::{from_read_result, to_copy};

/// The most bytes of keys and values in one call, unless one pair is larger: enough that the
/// call itself costs little beside them, and little enough that it is quick.
const MAX_BATCH: usize = 256 * 1024;

/// Bytes that a pair takes in a message beyond its key and value.
const OVERHEAD: usize = 32;

/// An owner, and the write of a key of which it gets a copy.
pub(super) type Outgoing<'a> = (&'a NodeId, &'a KeyWrites, &'a PendingWrite);

/// What an owner made of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReplicaResult {
    /// It has the copy. Its current placement.
    Kept(u64),
    /// It has this version, which is larger, in an entry that is told if a replay must know it.
    Newer(i64, Option<Entry>),
    /// It keeps no copies of this process, because it does not know it, or takes it for gone.
    Fenced,
    /// It does not keep the copy.
    Rejected(StoreError),
    /// The call has failed.
    Unknown,
}

/// Sends copies to all their owners at the same time, as a process with that current placement. The messages
/// for one owner follow one another. Blocks for the timeouts of a call, once for each of these.
pub(super) fn send_copies(
    peers: &Peers,
    placement_id: u64,
    copies: &[Outgoing<'_>],
) -> Vec<ReplicaResult> {
    let items = copies
        .iter()
        .enumerate()
        .map(|(index, (owner, writes, write))| {
            let size = writes.key().bytes.len() + write.entry.value_len() + OVERHEAD;
            let coordinator = Arc::as_ptr(writes.ticket().sequence());
            ((*owner, coordinator), index, size)
        });
    let mut waiting = batches(items, MAX_BATCH);
    let mut results = vec![ReplicaResult::Unknown; copies.len()];
    while !waiting.is_empty() {
        let mut owners: Vec<Location> = Vec::new();
        let firsts = waiting.extract_if(.., |batch| {
            let owner = &batch.target.0.location;
            let is_first = !owners.contains(owner);
            owners.extend(is_first.then(|| owner.clone()));
            is_first
        });
        let round: Vec<_> = firsts.collect();
        let send = |owner: &mut SplitStoreClient, nth: usize| {
            send_message(owner, placement_id, copies, &round[nth].indexes)
        };
        let receive = |owner: &mut SplitStoreClient, _| {
            owner.receive(|receiver| receiver.replicate(Default::default(), Vec::new(), 0, 0))
        };
        call_all(&peers.owners, &owners, send, receive, |nth, reply| {
            let ((owner, _), indexes) = (round[nth].target, &round[nth].indexes);
            match reply {
                Ok(reply) => {
                    for (index, result) in indexes.iter().zip(results_of(reply, indexes.len())) {
                        results[*index] = result;
                    }
                }
                // A legacy node may have taken the place of the owner.
                Err(e) if e.is_unreachable() || e.is_unknown_method() => {
                    peers.on_unreachable(owner, &e)
                }
                Err(e) => debug!("{e}"),
            }
        });
    }
    results
}

/// Sends the copies with these indexes, which have one coordinator.
fn send_message(
    owner: &mut SplitStoreClient,
    placement_id: u64,
    copies: &[Outgoing<'_>],
    indexes: &[usize],
) -> thrift::Result<()> {
    let sequence = copies[indexes[0]].1.ticket().sequence();
    let (primary, finished) = (sequence.coordinator().into(), sequence.first_unfinished());
    let copies = indexes.iter().map(|index| copies[*index]);
    let copies = copies.map(|(_, writes, write)| to_copy(writes.key().bytes.to_vec(), write));
    owner.send(|sender| sender.replicate(primary, copies.collect(), placement_id as i64, finished))
}

/// What an owner made of that many copies.
fn results_of(reply: wire::ReplicateResult, count: usize) -> Vec<ReplicaResult> {
    if reply.is_fenced == Some(true) {
        return vec![ReplicaResult::Fenced; count];
    }
    let placement_id = reply.placement_id.unwrap_or(0) as u64;
    let mut results = vec![ReplicaResult::Kept(placement_id); count];
    for rejection in reply.rejections.unwrap_or_default() {
        let index = usize::try_from(rejection.index.unwrap_or(-1)).ok();
        if let Some(result) = index.and_then(|index| results.get_mut(index)) {
            let finished = rejection.finished.map(from_read_result);
            *result = match rejection.newer {
                Some(newer) => ReplicaResult::Newer(newer, finished.flatten()),
                None => {
                    let reason = rejection.reason.unwrap_or_default();
                    let error = StoreError::from_wire(rejection.kind, reason);
                    // Older nodes do not send the flag, but their reasons count as out of space only for a full disk.
                    let is_disk_full = rejection
                        .is_disk_full
                        .unwrap_or(error.kind() == RefusalKind::OutOfSpace);
                    if is_disk_full {
                        ReplicaResult::Rejected(StoreError::disk_full(error.into()))
                    } else {
                        ReplicaResult::Rejected(error)
                    }
                }
            };
        }
    }
    results
}
