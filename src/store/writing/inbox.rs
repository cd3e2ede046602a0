//! `Inbox`: hands writes to this node's [`Primary`] in batches, so that they share rounds of replication.

use std::sync::{Arc, Weak};

use super::primary::Primary;
use crate::protocol::placement::ProcessId;
use crate::protocol::request::{SentTo, WriteReply, WriteRequest};
use crate::protocol::write_queue::{Attempts, Destination, WriteQueue};
use crate::rpc::batcher::SendMode;

/// Receives the writes that are addressed to this node as their primary. It is shared between threads.
pub(crate) struct Inbox {
    primary: Arc<Primary>,
    queue: WriteQueue,
}

impl Inbox {
    pub fn new(primary: &Arc<Primary>) -> Arc<Inbox> {
        Arc::new(Inbox {
            primary: primary.clone(),
            // The reference is weak, because an idle thread of the queue can outlive the store. A strong
            // reference would keep the data directory open for that long.
            queue: WriteQueue::of_node(Arc::downgrade(primary)),
        })
    }

    /// Queues writes of this node's own clients for the next batch.
    pub fn start(&self, attempts: Vec<Attempts>, mode: SendMode) {
        self.queue.start(attempts, mode);
    }

    /// Executes a batch that a forwarder has sent to `primary`, a process at this node's address. Blocks for two
    /// batches at most.
    pub fn execute(&self, primary: &ProcessId, mut requests: Vec<WriteRequest>) -> Vec<WriteReply> {
        // The sender has batched these writes already, so only increments gain from the queue. Without it,
        // increments of one key from different senders would each need a round of replication of their own.
        let has_increments = requests.iter().any(|request| request.amount().is_some());
        if !has_increments {
            return self
                .primary
                .write_as_primary(primary, &Vec::from_iter(&requests));
        }
        for request in &mut requests {
            request.sent_to = SentTo::Primary(primary.clone());
        }
        let replies = self.queue.send(requests).into_iter();
        replies
            .map(|reply| reply.unwrap_or(WriteReply::Pending))
            .collect()
    }
}

impl Destination for Weak<Primary> {
    fn write(
        &self,
        process: &ProcessId,
        writes: &[&WriteRequest],
        on_sent: &dyn Fn(),
    ) -> Vec<WriteReply> {
        let Some(primary) = self.upgrade() else {
            return Vec::new();
        };
        on_sent();
        primary.write_as_primary(process, writes)
    }
}
