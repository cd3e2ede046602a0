//! Chooses the next step of each lane, and handles the results of direct writes and reads.

use std::cmp::Reverse;
use std::mem;

use super::{Batch, NOT_EXECUTED};
use crate::base::budget::Use;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::request::{Executed, WriteRequest};
use crate::redis::commands::key_state::KeyState;
use crate::redis::execution::lanes::Lane;
use crate::redis::execution::memory::{INCLUDED, Shortfall};
use crate::redis::execution::task::Interrupt;
use crate::redis::execution::updater::Updater;
use crate::redis::execution::writes::{Direct, is_cluster_fault};
use crate::redis::scripts::interpreters::BRIEF_RUN;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;
use crate::store::access::OPERATION_TIMEOUT;

/// The most bytes of a write that joins a transaction on its key instead of being direct.
const MAX_JOINING: usize = 64 * 1024;

const UNREADABLE: Reply =
    Reply::unavailable("UNAVAILABLE the value could not be read from its replicas in time");

impl Batch {
    /// Decides the step of each lane, and returns the direct writes.
    pub(super) fn plan_steps(&mut self, updater: &Updater) -> Vec<WriteRequest> {
        let (mut writes, lanes) = (Vec::new(), self.lanes.len());
        self.memory.begin_step();
        for lane in mem::take(&mut self.lanes) {
            if self.reads_next(&lane) {
                self.reading.push(lane);
            } else if let Some((write, direct)) = self.plan_direct_write(updater, &lane) {
                writes.reserve_exact(lanes - writes.len());
                writes.push(write);
                self.writing.reserve_exact(lanes - self.writing.len());
                self.writing.push((lane, direct));
            } else {
                self.updating.push(lane);
            }
        }
        self.reserve_for(&mut writes);
        // The lanes are taken from the end. The first commands go first, so that their replies can leave early.
        self.reading
            .sort_unstable_by_key(|lane| Reverse(lane.next()));
        self.updating
            .sort_unstable_by_key(|lane| Reverse(lane.next()));
        writes
    }

    fn plan_direct_write(&self, updater: &Updater, lane: &Lane) -> Option<(WriteRequest, Direct)> {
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
    fn reserve_for(&mut self, writes: &mut Vec<WriteRequest>) {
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

    pub(super) fn finish_read(
        &mut self,
        service: &Service,
        mut lane: Lane,
        mut state: KeyState,
        effort: Effort,
    ) {
        // Fetching chunks blocks, so a worker reads the key again.
        if effort == Effort::Brief && state.is_remote() {
            self.work = self.work.saturating_add(BRIEF_RUN.memory + 1);
            return self.keep_unfinished(lane);
        }
        while let Some(index) = lane.waiting().first()
            && let Some(operation) = self.commands.tasks[*index].1.operation()
            && operation.only_reads()
        {
            let (step, mut paid) = (&self.memory.step, 0);
            let mut cover = |bytes: usize| -> Result<(), Interrupt> {
                step.take(bytes.saturating_sub(paid), Use::Buffer)
                    .map_err(|_| Shortfall(bytes))?;
                paid = bytes;
                Ok(())
            };
            let result = operation.apply(&service.store, &mut state, |bytes| {
                if effort == Effort::Brief && self.work + bytes > BRIEF_RUN.memory {
                    self.work += bytes;
                    return Err(Interrupt::Slow);
                }
                cover(bytes)
            });
            self.work = self
                .work
                .saturating_add(mem::take(&mut state.computed_bytes));
            if state.is_lost() {
                if self.started.elapsed() > OPERATION_TIMEOUT {
                    return self.fail(&mut lane, 1, &UNREADABLE);
                }
                break;
            }
            let reply = match result.and_then(|reply| cover(reply.stored_bytes()).map(|()| reply)) {
                Ok(reply) => reply,
                Err(Interrupt::NeedsMemory(shortfall)) => return self.park(lane, shortfall),
                Err(_) => break,
            };
            service
                .statistics
                .record_reads(mem::take(&mut state.hits), mem::take(&mut state.misses));
            self.answer(&mut lane, reply);
        }
        self.keep_unfinished(lane);
    }
}
