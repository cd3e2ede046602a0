//! The steps of a batch that are direct writes.

use std::mem;

use super::{Batch, NOT_EXECUTED};
use crate::base::budget::Use;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::request::{Executed, WriteRequest};
use crate::redis::execution::lanes::Lane;
use crate::redis::execution::memory::INCLUDED;
use crate::redis::execution::updater::Updater;
use crate::redis::execution::writes::{Direct, is_cluster_fault};

/// The most bytes of a write that joins a transaction on its key instead of being direct.
const MAX_JOINING: usize = 64 * 1024;

impl Batch {
    pub(super) fn plan_direct_write(
        &self,
        updater: &Updater,
        lane: &Lane,
    ) -> Option<(WriteRequest, Direct)> {
        if self.is_together {
            return None;
        }
        let (key, indexes) = (self.key(lane), lane.waiting().iter().take(lane.max_direct));
        let tasks = indexes.map(|index| &self.commands.tasks[*index].1);
        let (write, direct) = Direct::plan(&updater.service.store, key, tasks)?;
        // In a round, a large value would take more memory, and deleting an absent key would leave no tombstone.
        if direct.bytes <= MAX_JOINING && !write.is_deletion() && updater.is_in_transaction(key) {
            return None;
        }
        Some((write, direct))
    }

    /// Takes the memory for the planned writes. Parks the lanes that get none, and removes their writes.
    pub(super) fn reserve_for(&mut self, writes: &mut Vec<WriteRequest>) {
        let sizes = self.writing.iter().map(|(_, direct)| direct.bytes);
        if self
            .memory
            .step
            .take(sizes.filter(|bytes| *bytes > INCLUDED).sum(), Use::Step)
            .is_ok()
        {
            return;
        }
        for ((lane, direct), write) in mem::take(&mut self.writing)
            .into_iter()
            .zip(mem::take(writes))
        {
            match self.memory.step.take(direct.bytes, Use::Step) {
                Ok(()) => {
                    self.writing.push((lane, direct));
                    writes.push(write);
                }
                Err(shortfall) => self.park(lane, shortfall),
            }
        }
    }

    pub(super) fn finish_write(
        &mut self,
        mut lane: Lane,
        direct: Direct,
        result: Result<Executed, StoreError>,
    ) {
        match result {
            // Some of the increments may still succeed.
            Err(e) if direct.count > 1 && e.kind() == RefusalKind::Overflow => lane.max_direct = 1,
            // The store does not know types, so an update must find out which error is due.
            Err(e) if e.kind() == RefusalKind::NotANumber => lane.max_direct = 0,
            Err(e) if is_cluster_fault(&e) => {
                self.fail(&mut lane, direct.count, &e.into());
                self.fail_waiting(&NOT_EXECUTED);
            }
            result => {
                let indexes = lane.waiting()[..direct.count].iter();
                for reply in
                    direct.replies(indexes.map(|index| &self.commands.tasks[*index].1), result)
                {
                    self.answer(&mut lane, reply);
                }
            }
        }
        self.keep_unfinished(lane);
    }
}
