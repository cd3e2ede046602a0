//! `WriteQueue`: combines the writes that different threads make for the same primary into batches.

use std::sync::Arc;
use std::time::Duration;

use super::placement::ProcessId;
use super::request::{SentTo, WriteId, WriteIds, WriteReply, WriteRequest};
use crate::base::location::Location;
use crate::rpc::batcher::{Batcher, Item, Recipient, SendMode};

/// The maximum size of the writes in one call, in bytes, unless a single write is larger.
const MAX_BATCH: usize = 256 * 1024;

/// The estimated number of bytes that a write adds to a message in addition to its key and value.
const OVERHEAD: usize = 64;

/// The longest time for which a busy node waits for more writes to join a batch.
const MAX_PAUSE: Duration = Duration::from_millis(1);

/// One attempt of a write, and the recipient of its reply.
pub(crate) type Attempt = (WriteRequest, Recipient<WriteRequest, WriteReply>);

/// Where the batches of a queue go: over the network, or to the primary in this process.
pub(crate) trait Destination: Send + Sync + 'static {
    /// Has `primary` execute the writes, and returns the replies in order, or no replies if that fails. Calls
    /// `on_sent` as soon as the writes are on their way.
    fn write(
        &self,
        primary: &ProcessId,
        writes: &[WriteRequest],
        on_sent: &dyn Fn(),
    ) -> Vec<WriteReply>;
}

/// Batches writes by their primaries. It is shared between threads.
pub(crate) struct WriteQueue {
    calls: Batcher<WriteRequest, WriteReply>,
    /// A write that fills a message by itself is started here, so that small writes do not wait behind it.
    large_calls: Batcher<WriteRequest, WriteReply>,
}

impl WriteQueue {
    pub fn new(destination: impl Destination) -> WriteQueue {
        let destination = Arc::new(destination);
        let call = move |_: &Location, writes: &[WriteRequest], on_sent: &dyn Fn()| {
            destination.write(primary_of(&writes[0]), writes, on_sent)
        };
        WriteQueue {
            calls: Batcher::new(MAX_BATCH, call.clone()),
            large_calls: Batcher::new(MAX_BATCH, call),
        }
    }

    /// Creates a queue for the writes of a node's clients.
    pub fn of_node(destination: impl Destination) -> WriteQueue {
        let WriteQueue { calls, large_calls } = WriteQueue::new(destination);
        WriteQueue {
            calls: calls.for_node(MAX_PAUSE),
            large_calls: large_calls.for_node(Duration::ZERO),
        }
    }

    /// Sends writes to their primaries in parallel, and returns the replies in the same order. A reply is None
    /// if the call failed, in which case the write may or may not have been executed.
    ///
    /// Blocks for up to three times the timeouts of a call. It may have to wait for a call that is already in
    /// flight, then ask for the primary's clock, and then send the writes. Writes that fill several messages
    /// take one call for each of them.
    pub fn send(&self, writes: Vec<WriteRequest>) -> Vec<Option<WriteReply>> {
        let size: usize = writes.iter().map(Item::size).sum();
        // Full messages gain nothing from the queue. Without it, the primary can work on several at once.
        if size >= MAX_BATCH && writes.iter().all(|write| write.can_join(&writes[0])) {
            let primary = &primary_of(&writes[0]).location;
            return self.calls.call_at_once(primary, &writes);
        }
        let write = |write: WriteRequest| (primary_of(&write).location.clone(), write);
        self.calls.call(writes.into_iter().map(write).collect())
    }

    /// Starts to send writes to their primaries, and passes each reply to the write's recipient, which must not
    /// block. The recipient gets None if the call failed, in which case the write may or may not have been
    /// executed.
    pub fn start(&self, mut writes: Vec<Attempt>, mode: SendMode) {
        let write = |(write, recipient)| (primary_of(&write).location.clone(), write, recipient);
        let large = Vec::from_iter(writes.extract_if(.., |(write, _)| write.size() >= MAX_BATCH));
        let large_mode = if writes.is_empty() {
            mode
        } else {
            SendMode::Background
        };
        self.large_calls
            .start(large.into_iter().map(write), large_mode);
        self.calls.start(writes.into_iter().map(write), mode);
    }
}

/// Returns the primary to which an attempt is addressed.
fn primary_of(attempt: &WriteRequest) -> &ProcessId {
    match &attempt.sent_to {
        SentTo::Primary(primary) => primary,
        _ => unreachable!("a forwarded attempt must be addressed to a primary"),
    }
}

impl Item for WriteRequest {
    fn size(&self) -> usize {
        let value = self.value.as_ref().map_or(0, |value| value.len());
        self.key.len() + value + OVERHEAD
    }

    /// Returns true if both writes are addressed to the same process. The same address is not enough, because
    /// a message names one generation of the primary.
    fn can_join(&self, first: &WriteRequest) -> bool {
        self.sent_to == first.sent_to
    }

    /// Gives ids to the writes that have none, with one system call for all. A supply of ids that lasted longer than
    /// a batch would be used twice if the machine were cloned.
    fn prepare(batch: &mut [WriteRequest]) {
        let mut new_id = WriteIds::default().on_demand();
        for write in batch
            .iter_mut()
            .filter(|write| write.id == WriteId::UNASSIGNED)
        {
            write.id = new_id();
        }
    }
}
