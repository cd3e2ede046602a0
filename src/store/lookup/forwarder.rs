//! `ReadForwarder`: asks other nodes for what they hold as owners.

use std::sync::Arc;

use log::debug;

use crate::diststore::TStoreSyncClient;
use crate::error::Error;
use crate::location::Location;
use crate::node::Node;
use crate::rpc::batcher::{Batcher, Item, OnReply};
use crate::rpc::pool::Pool;
use crate::store::types::SplitStoreClient;
use crate::store::versions::Entry;
use crate::store::wire::from_read_result;

/// The most bytes of keys, with [`OVERHEAD`] each, in one call.
const MAX_BATCH: usize = 64 * 1024;

/// Bytes that a key takes in a message beyond its own. They also limit the number of keys of
/// a call to far less than the longest list accepted.
const OVERHEAD: usize = 4;

/// Reads from other owners. Shared by threads.
pub(crate) struct ReadForwarder {
    calls: Batcher<ReadRequest, ReadReply>,
}

/// A read of one key from one owner.
pub(crate) struct ReadRequest {
    /// It is asked as an owner in this placement.
    pub placement_id: u64,
    pub key: Vec<u8>,
    /// The reply had no room for it before. It starts a batch, where there is room.
    pub is_repeated: bool,
}

impl Item for ReadRequest {
    fn size(&self) -> usize {
        self.key.len() + OVERHEAD
    }

    fn can_join(&self, first: &ReadRequest) -> bool {
        self.placement_id == first.placement_id && !self.is_repeated
    }
}

/// The reply of an owner that did not refuse, or none.
pub(crate) enum ReadReply {
    /// What the owner holds.
    Held(Option<Entry>),
    /// The value had no room in the message with those before it: ask again.
    NoRoom,
    /// The owner does not reply.
    Unreachable {
        /// It refuses connections.
        is_refused: bool,
    },
}

impl ReadForwarder {
    /// A reader that calls `owners`, and reports those that are unreachable to `node`.
    pub fn new(node: Node, owners: Arc<Pool<SplitStoreClient>>) -> ReadForwarder {
        let call = move |owner: &Location, requests: &[ReadRequest], on_sent: &dyn Fn()| {
            let replies = owners.call(owner, |owner| fetch_as_owner(owner, requests, on_sent));
            replies.unwrap_or_else(|e| replies_to_failed(&node, owner, requests, &e))
        };
        ReadForwarder {
            calls: Batcher::new(MAX_BATCH, call),
        }
    }

    /// Asks owners, together with other threads' requests to them. No reply of an owner that
    /// refused or could not be reached. Blocks as [`Batcher::call`] does.
    pub fn read(&self, requests: Vec<(Location, ReadRequest)>) -> Vec<Option<ReadReply>> {
        self.calls.call(requests)
    }

    /// Asks one owner. `on_reply` gets no reply of an owner that refused or could not be reached, and
    /// must not block. Blocks for one call at most.
    pub fn start(&self, owner: Location, request: ReadRequest, on_reply: OnReply<ReadReply>) {
        let (calls, to) = (self.calls.clone(), owner.clone());
        let again = ReadRequest {
            key: request.key.clone(),
            is_repeated: true,
            ..request
        };
        let on_reply = move |reply| match reply {
            Some(ReadReply::NoRoom) => calls.post(vec![(to, again, on_reply)]),
            reply => on_reply(reply),
        };
        self.calls
            .submit(vec![(owner, request, Box::new(on_reply))]);
    }
}

/// Asks an owner for the keys of these requests, which are for the same placement.
fn fetch_as_owner(
    owner: &mut SplitStoreClient,
    requests: &[ReadRequest],
    on_sent: &dyn Fn(),
) -> thrift::Result<Vec<ReadReply>> {
    let keys = requests.iter().map(|request| request.key.clone()).collect();
    let placement_id = requests[0].placement_id as i64;
    owner.send(|sender| sender.fetch_as_owner(keys, placement_id))?;
    on_sent();
    let results = owner.receive(|receiver| receiver.fetch_as_owner(Vec::new(), 0))?;
    let held = results.into_iter().map(from_read_result);
    let mut replies: Vec<ReadReply> = held.map(ReadReply::Held).collect();
    // An owner answers at least the first key, or refuses.
    if !replies.is_empty() {
        replies.resize_with(requests.len(), || ReadReply::NoRoom);
    }
    Ok(replies)
}

/// The replies to requests whose call failed.
fn replies_to_failed(
    node: &Node,
    owner: &Location,
    requests: &[ReadRequest],
    error: &Error,
) -> Vec<ReadReply> {
    debug!("{error}");
    if !error.is_unreachable() {
        return Vec::new();
    }
    node.report_unreachable(owner, error);
    let is_refused = error.refuses_connections();
    let reply = |_| ReadReply::Unreachable { is_refused };
    requests.iter().map(reply).collect()
}
