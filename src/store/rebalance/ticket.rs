//! `WriteTicket`: counts a write in progress, so that a rebalance can wait for its end.
//!
//! A writer counts itself first, and then checks that its snapshot is still the latest one. The rebalance
//! publishes a snapshot first, and then reads the count. In any order of these four operations, either the
//! writer sees the new snapshot, or the rebalance sees the writer.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicUsize, fence};

use super::sequence::WriteSequence;
use crate::store::placement::{NodeId, Placement};

/// Counts the writes in progress that started with one placement.
#[derive(Debug, Default)]
pub(super) struct WriteCounter(pub AtomicUsize);

impl WriteCounter {
    /// Are there writes in progress?
    pub fn has_writes(&self) -> bool {
        // After the snapshot of a later epoch was published: see the module.
        fence(SeqCst);
        self.0.load(SeqCst) > 0
    }
}

/// A write in progress at its primary. It is counted until it is dropped.
#[derive(Debug)]
pub struct WriteTicket {
    pub(super) write_counter: Arc<WriteCounter>,
    pub(super) sequence: Arc<WriteSequence>,
    /// The placements when it started.
    pub(super) placements: Arc<Vec<Arc<Placement>>>,
    /// Other owners that have the write.
    pub(super) acked_by: Vec<NodeId>,
}

impl WriteTicket {
    /// `node` has the write.
    pub fn add_ack(&mut self, node: NodeId) {
        self.acked_by.push(node);
    }

    /// Numbers the writes of the process that coordinates this one.
    pub fn sequence(&self) -> &Arc<WriteSequence> {
        &self.sequence
    }

    /// The owners must get another copy: they have none of it yet.
    pub fn forget_acks(&mut self) {
        self.acked_by.clear();
    }
}

impl Drop for WriteTicket {
    fn drop(&mut self) {
        self.write_counter.0.fetch_sub(1, SeqCst);
    }
}
