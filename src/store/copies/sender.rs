//! `Replicator`: sends copies of writes to the owners of their keys.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::key_writes::{KeyWrites, PendingWrite};
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::error::Error;
use crate::location::Location;
use crate::node::Node;
use crate::rpc::fanout::call_all;
use crate::rpc::pool::Pool;
use crate::store::rebalance::sequence::WriteSequence;
use crate::store::types::{Refusal, SplitStoreClient};
use crate::store::versions::Entry;
use crate::store::wire::{from_read_result, to_copy};

/// The most bytes of keys and values in one call, unless one pair is larger: enough that the
/// call itself costs little beside them, and little enough that it is quick.
const MAX_BATCH: usize = 256 * 1024;

/// Bytes that a pair takes in a message beyond its key and value.
const OVERHEAD: usize = 32;

/// Sends copies. Shared by threads.
pub(crate) struct Replicator {
    /// Unreachable owners are reported to it.
    node: Node,
    owners: Arc<Pool<SplitStoreClient>>,
}

/// A copy of a write for one owner.
pub(crate) struct ReplicaWrite {
    key: Vec<u8>,
    write: PendingWrite,
    /// Numbers the writes of the process that coordinates this one.
    sequence: Arc<WriteSequence>,
    /// The current placement of that process.
    placement_id: u64,
}

/// What an owner made of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReplicaResult {
    /// It has the copy. Its current placement.
    Kept(u64),
    /// It has this version, which is larger, in an entry that is told if a replay must know it.
    Newer(i64, Option<Entry>),
    /// It keeps no copies of this process, because it does not know it, or takes it for gone.
    Fenced,
    /// It does not keep the copy.
    Rejected(Refusal),
    /// It does not reply.
    Unreachable {
        /// It refuses connections.
        is_refused: bool,
    },
}

impl ReplicaWrite {
    fn size(&self) -> usize {
        self.key.len() + self.write.entry.value_len() + OVERHEAD
    }

    /// Can it go in one message with `first`?
    fn can_join(&self, first: &ReplicaWrite) -> bool {
        self.placement_id == first.placement_id && Arc::ptr_eq(&self.sequence, &first.sequence)
    }

    /// The copy of a write of `writes`, sent by a process with that current placement.
    pub fn new(writes: &KeyWrites, write: &PendingWrite, placement_id: u64) -> ReplicaWrite {
        ReplicaWrite {
            key: writes.key().bytes.to_vec(),
            write: write.clone(),
            sequence: writes.ticket().sequence().clone(),
            placement_id,
        }
    }
}

impl Replicator {
    /// A replicator that calls `owners`, and reports those that are unreachable to `node`.
    pub fn new(node: Node, owners: Arc<Pool<SplitStoreClient>>) -> Replicator {
        Replicator { node, owners }
    }

    /// Sends copies to owners, all at the same time, and returns what each owner made of each: None if
    /// it refused. The copies for one owner go in as few calls as have room, one after another. Blocks
    /// for the timeouts of a call to a peer, once for each of these.
    pub fn send(&self, copies: &[(Location, ReplicaWrite)]) -> Vec<Option<ReplicaResult>> {
        let mut results: Vec<Option<ReplicaResult>> = vec![None; copies.len()];
        let mut messages = messages(copies);
        while !messages.is_empty() {
            // The next one for each owner.
            let next: Vec<Vec<usize>> = messages
                .values_mut()
                .filter_map(VecDeque::pop_front)
                .collect();
            messages.retain(|_, waiting| !waiting.is_empty());
            self.call_owners(copies, &next, &mut results);
        }
        results
    }

    /// Makes one call for each of these messages, of the copies with those indexes.
    fn call_owners(
        &self,
        copies: &[(Location, ReplicaWrite)],
        messages: &[Vec<usize>],
        results: &mut [Option<ReplicaResult>],
    ) {
        let owner_of = |message: &Vec<usize>| copies[message[0]].0.clone();
        let owners: Vec<Location> = messages.iter().map(owner_of).collect();
        let send = |owner: &mut SplitStoreClient, index: usize| {
            let copies = messages[index].iter().map(|at| &copies[*at].1);
            send_copies(owner, copies.collect())
        };
        let receive = |owner: &mut SplitStoreClient, index: usize| {
            let nobody = wire::NodeId::default();
            let reply = owner.receive(|receiver| receiver.replicate(nobody, Vec::new(), 0, 0))?;
            Ok(results_of(reply, messages[index].len()))
        };
        call_all(&self.owners, &owners, send, receive, |index, replies| {
            let count = messages[index].len();
            let replies = replies.unwrap_or_else(|e| self.on_error(&owners[index], &e, count));
            for (at, reply) in messages[index].iter().zip(replies) {
                results[*at] = Some(reply);
            }
        });
    }

    /// What to make of copies whose call failed.
    fn on_error(&self, owner: &Location, error: &Error, count: usize) -> Vec<ReplicaResult> {
        // A legacy node may have taken the place of the owner.
        if error.is_unreachable() || error.is_unknown_method() {
            self.node.report_unreachable(owner, error);
            let is_refused = error.refuses_connections();
            return vec![ReplicaResult::Unreachable { is_refused }; count];
        }
        Vec::new()
    }
}

/// Divides copies into messages for their owners: the indexes of the copies of each, in order.
fn messages(copies: &[(Location, ReplicaWrite)]) -> BTreeMap<&Location, VecDeque<Vec<usize>>> {
    let mut messages: BTreeMap<&Location, VecDeque<Vec<usize>>> = BTreeMap::new();
    let mut sizes: BTreeMap<&Location, usize> = BTreeMap::new();
    for (index, (owner, copy)) in copies.iter().enumerate() {
        let (of_owner, size) = (
            messages.entry(owner).or_default(),
            sizes.entry(owner).or_default(),
        );
        *size += copy.size();
        match of_owner.back_mut() {
            Some(last) if *size <= MAX_BATCH && copy.can_join(&copies[last[0]].1) => {
                last.push(index)
            }
            _ => {
                *size = copy.size();
                of_owner.push_back(vec![index]);
            }
        }
    }
    messages
}

/// Sends copies that can go in one message.
fn send_copies(owner: &mut SplitStoreClient, copies: Vec<&ReplicaWrite>) -> thrift::Result<()> {
    let first = copies[0];
    let primary = first.sequence.coordinator().into();
    let (placement_id, finished) = (first.placement_id as i64, first.sequence.first_unfinished());
    let copies = copies.into_iter();
    let copies = copies.map(|copy| to_copy(copy.key.clone(), &copy.write));
    let copies = copies.collect();
    owner.send(|sender| sender.replicate(primary, copies, placement_id, finished))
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
                None => ReplicaResult::Rejected(rejection.reason.unwrap_or_default()),
            };
        }
    }
    results
}
