//! `ReadForwarder`: forwards reads to the replicas of their keys on other nodes.
//!
//! Reads that are meant for the same replica travel together in one `fetch_as_owner` call. A reply has a size
//! limit, so the replica may answer only the first keys of a call. The remaining keys are then sent again.
//!
//! A further call normally starts as soon as a call is slow. But a call with a large value is always slow, and holds
//! the value in memory at both nodes before its reader can reserve any. Such calls therefore take turns.

use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::MAX_REPLY;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::TStoreSyncClient;
use crate::node::Node;
use crate::protocol::types::SplitStoreClient;
use crate::protocol::versions::Entry;
use crate::protocol::wire::from_read_result;
use crate::rpc::batcher::{Batcher, Item, Recipient, SendMode};
use crate::rpc::pool::Pool;
use crate::store::large_values::LargeValues;
use crate::sys::{Instant, Mutex};

/// The maximum size of the keys in one call, in bytes, including [`OVERHEAD`] for each key.
const MAX_BATCH: usize = 64 * 1024;

/// The number of bytes that a message needs for each key, on top of the key itself. Counting these bytes also
/// limits how many short keys fit in one call, so that a call never exceeds the list length that nodes
/// accept.
const OVERHEAD: usize = 4;

/// Calls that take turns overlap only after this long.
const TURN: Duration = Duration::from_millis(400);

/// New reads take turns for this long after a value has arrived that fills a reply by itself.
const CAUTION: Duration = Duration::from_secs(1);

/// Reads keys from replicas on other nodes. Shared between threads.
pub(crate) struct ReadForwarder {
    calls: Batcher<ReadRequest, ReadReply>,
    /// Replaces `calls` while large values are arriving.
    cautious_calls: Batcher<ReadRequest, ReadReply>,
    /// For repeated reads. They have their own queue, so that new reads do not wait for all of them.
    repeats: Batcher<ReadRequest, ReadReply>,
    /// When the last large value arrived. The lock is held only to read or set it.
    last_large: Arc<Mutex<Option<Instant>>>,
}

/// A read that is ready to be started.
pub(crate) type ForwardedRead = (Location, ReadRequest, Recipient<ReadRequest, ReadReply>);

/// A read of one key from one replica.
pub(crate) struct ReadRequest {
    /// The placement by which the read was routed. The receiver answers as a replica in this placement.
    pub placement_id: u64,
    pub key: Vec<u8>,
    /// Whether the read is being repeated because an earlier reply had no room for the value.
    pub is_repeated: bool,
}

impl Item for ReadRequest {
    fn size(&self) -> usize {
        self.key.len() + OVERHEAD
    }

    fn can_join(&self, first: &ReadRequest) -> bool {
        // A call names only one placement. A repeated read starts a batch of its own, because the first key
        // of a batch is always answered. Otherwise a large value could be left out again and again.
        self.placement_id == first.placement_id && !self.is_repeated
    }
}

/// The outcome of a forwarded read. If the replica refuses the read, there is no `ReadReply`.
pub(crate) enum ReadReply {
    /// The entry that the replica holds, or None if it has no entry for the key.
    Held(Option<Entry>),
    /// The reply has ended before this key, which must be requested again. Usually, earlier values have filled it.
    NoRoom,
    /// A write of the key stays pending, for example while a new replica copies its large value.
    Pending,
    /// The replica did not reply.
    Unreachable {
        /// Whether the connection was refused.
        is_refused: bool,
    },
}

impl ReadForwarder {
    /// Creates a forwarder that calls replicas through `pool` and reports unreachable replicas to `node`.
    pub fn new(
        node: Node,
        pool: Arc<Pool<SplitStoreClient>>,
        large_values: Arc<LargeValues>,
    ) -> ReadForwarder {
        let last_large = Arc::new(Mutex::new(None));
        let arrival = last_large.clone();
        let call = move |replica: &Location, requests: &[ReadRequest], on_sent: &dyn Fn()| {
            let replies = pool.call(replica, |client| fetch_batch(client, requests, on_sent));
            let mut replies =
                replies.unwrap_or_else(|e| on_failed_call(&node, replica, requests, &e));
            for (reply, request) in replies.iter_mut().zip(requests) {
                if let ReadReply::Held(Some(entry)) = reply {
                    large_values.open(&request.key, entry, replica);
                }
            }
            if let Some(ReadReply::Held(Some(entry))) = replies.first()
                && entry.value_len() > MAX_REPLY
            {
                *arrival.lock() = Some(Instant::now());
            }
            replies
        };
        let in_turns = || Batcher::of(TURN, MAX_BATCH, call.clone()).for_node(Duration::ZERO);
        ReadForwarder {
            cautious_calls: in_turns(),
            repeats: in_turns(),
            calls: Batcher::new(MAX_BATCH, call).for_node(Duration::ZERO),
            last_large,
        }
    }

    fn for_new_reads(&self) -> &Batcher<ReadRequest, ReadReply> {
        match *self.last_large.lock() {
            Some(arrival) if arrival.elapsed() < CAUTION => &self.cautious_calls,
            _ => &self.calls,
        }
    }

    /// Sends each request to its replica, batched with the requests of other threads, and returns the replies
    /// in the same order. Blocks like [`Batcher::call`].
    ///
    /// If a replica cannot be reached, its replies are `ReadReply::Unreachable`. If it refuses a read, or the
    /// call fails in any other way, the reply is None.
    pub fn read(&self, requests: Vec<(Location, ReadRequest)>) -> Vec<Option<ReadReply>> {
        if requests.iter().all(|(_, request)| request.is_repeated) {
            return self.repeats.call(requests);
        }
        self.for_new_reads().call(requests)
    }

    /// Starts reads. As with [`read`](ReadForwarder::read), a reply can be None.
    pub fn start(&self, reads: Vec<ForwardedRead>, mode: SendMode) {
        self.for_new_reads().start(reads.into_iter(), mode);
    }

    /// Returns the read that passes the reply to `on_reply`, which must not block.
    pub fn prepare(
        &self,
        replica: Location,
        request: ReadRequest,
        on_reply: impl FnOnce(Option<ReadReply>) + Send + 'static,
    ) -> ForwardedRead {
        let (calls, target) = (self.repeats.clone(), replica.clone());
        let repeated = ReadRequest {
            key: request.key.clone(),
            is_repeated: true,
            ..request
        };
        let on_reply = move |reply| match reply {
            // One repetition is enough, because the repeated read is the first key of its batch.
            Some(ReadReply::NoRoom) => calls.post(vec![(target, repeated, Box::new(on_reply))]),
            reply => on_reply(reply),
        };
        (replica, request, Recipient::Callback(Box::new(on_reply)))
    }
}

/// Makes one `fetch_as_owner` call for these requests, which must all name the same placement.
fn fetch_batch(
    client: &mut SplitStoreClient,
    requests: &[ReadRequest],
    on_sent: &dyn Fn(),
) -> thrift::Result<Vec<ReadReply>> {
    let keys = requests.iter().map(|request| request.key.clone()).collect();
    let placement_id = requests[0].placement_id as i64;
    client.send(|sender| sender.fetch_as_owner(keys, placement_id))?;
    on_sent();
    // `receive` reads the reply without sending anything, so the arguments of `fetch_as_owner` are
    // placeholders.
    let results = client.receive(|receiver| receiver.fetch_as_owner(Vec::new(), 0))?;
    let entries = results.into_iter().map(from_read_result);
    let mut replies: Vec<ReadReply> = entries.map(ReadReply::Held).collect();
    // Only a pending write keeps the first key out of a reply. It must not hold up the other keys.
    if replies.is_empty() {
        replies.push(ReadReply::Pending);
    }
    replies.resize_with(requests.len(), || ReadReply::NoRoom);
    Ok(replies)
}

/// Returns the replies to the requests of a failed call. If the replica was unreachable, this also reports it
/// to the failure detector. After any other error, the returned list is empty.
fn on_failed_call(
    node: &Node,
    replica: &Location,
    requests: &[ReadRequest],
    error: &Error,
) -> Vec<ReadReply> {
    debug!("a forwarded read failed: {error}");
    if !error.is_unreachable() {
        return Vec::new();
    }
    node.report_unreachable(replica, error);
    let is_refused = error.refuses_connections();
    let reply = |_| ReadReply::Unreachable { is_refused };
    requests.iter().map(reply).collect()
}
