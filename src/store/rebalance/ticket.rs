//! `WriteTicket`: counts a batch of writes while it is in progress, so that a rebalance can wait for it to end.
//!
//! Writers do not take the rebalance lock, so the two sides rely on the order of their operations. A writer
//! first increments the counter, and then checks that its routing snapshot is still the latest. The
//! rebalance first publishes a new snapshot, and then reads the counter. However these four operations
//! interleave, either the writer sees the new snapshot and starts again, or the rebalance sees the writer
//! and waits for it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicUsize, fence};

use smallvec::SmallVec;

use super::sequence::WriteSequence;
use crate::protocol::placement::{Placement, ProcessId};

/// Counts the writes in progress that started under the same current placement.
pub(super) type WriteCounter = AtomicUsize;

/// Waits for the end of the writes that started before the current placement was installed.
#[derive(Debug, Default)]
pub(super) struct Drain {
    /// The counters of earlier placements, which may still have writes in progress.
    counters: Vec<Arc<WriteCounter>>,
    /// Whether requests can see a routing snapshot that has none of these counters.
    pub is_published: bool,
}

impl Drain {
    /// Replaces `counter` with a new one. A steady stream of writes would keep a shared counter above zero forever.
    pub fn retire(&mut self, counter: &mut Arc<WriteCounter>) {
        self.counters.push(std::mem::take(counter));
        self.is_published = false;
    }

    pub fn is_done(&mut self) -> bool {
        // Until the new snapshot is published, a write can still start with the previous snapshot. A counter that
        // is zero may then rise again, so it must stay on the list.
        // Mutation: `!self.is_published` → `{ self.counters.retain(|it| it.load(SeqCst) > 0); !self.is_published }`
        // fails `just_before_its_placement`.
        if !self.is_published {
            return false;
        }
        // The counters must be read after the new snapshot is published, or a writer could go unnoticed.
        // This fence pairs with the fence in `Routing::issue_ticket`.
        fence(SeqCst);
        self.counters.retain(|counter| counter.load(SeqCst) > 0);
        self.counters.is_empty()
    }
}

/// Represents the writes of one key while they are in progress at their primary.
#[derive(Debug)]
pub struct WriteTicket {
    pub(super) batch: Arc<CountedBatch>,
    /// The other replicas that have acknowledged the write.
    pub(super) acked_by: SmallVec<ProcessId, 2>,
}

/// Writes that have started together. They are counted until the last of their tickets is dropped.
#[derive(Debug)]
pub(super) struct CountedBatch {
    pub write_counter: Arc<WriteCounter>,
    pub sequence: Arc<WriteSequence>,
    /// The placement list at the time when the writes started.
    pub placements: Arc<Vec<Arc<Placement>>>,
    /// How many peers had gone by then.
    pub lost_peers: usize,
}

impl WriteTicket {
    /// Returns a ticket for another key of the same batch.
    pub(crate) fn share(&self) -> WriteTicket {
        WriteTicket {
            batch: self.batch.clone(),
            acked_by: SmallVec::new(),
        }
    }

    /// Records that `node` has acknowledged the write.
    pub fn add_ack(&mut self, node: ProcessId) {
        self.acked_by.push(node);
    }

    /// Returns the write sequence of the process that coordinates this write.
    pub fn sequence(&self) -> &Arc<WriteSequence> {
        &self.batch.sequence
    }

    /// Discards all acknowledgements. The caller does this when the write has changed, for example into a
    /// rollback, and must be sent to every replica again.
    pub fn forget_acks(&mut self) {
        self.acked_by.clear();
    }
}

impl Drop for CountedBatch {
    fn drop(&mut self) {
        self.write_counter.fetch_sub(1, SeqCst);
    }
}
