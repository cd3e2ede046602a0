//! The direct writes and the reads of a batch.

use std::mem;

use super::Batch;
use crate::base::budget::Use;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::request::{Executed, WriteRequest};
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::operation::Operation;
use crate::redis::execution::memory::Shortfall;
use crate::redis::execution::need::StoreCall;
use crate::redis::execution::task::{Interrupt, Task};
use crate::redis::execution::updater::Updater;
use crate::redis::execution::writes::{Direct, is_cluster_fault};
use crate::redis::scripts::interpreters::BRIEF_RUN;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;
use crate::store::access::{OPERATION_TIMEOUT, Purpose};
use crate::sys::Instant;

/// The most bytes of a write that joins a transaction on its key instead of being direct.
const MAX_JOINING: usize = 64 * 1024;

const UNREADABLE: Reply =
    Reply::unavailable("UNAVAILABLE the value could not be read from its replicas in time");

impl Batch {
    pub(super) fn plan_direct_write(&self, updater: &Updater) -> Option<(WriteRequest, Direct)> {
        if self.stage.is_together {
            return None;
        }
        let (key, tasks) = (&self.waiting()[0].0, self.waiting().iter());
        let tasks = tasks.take(self.stage.max_direct).map(|(_, task)| task);
        let (write, direct) = Direct::plan(updater.service.store.per_key(), key, tasks)?;
        // In a round, a large value would take more memory, and deleting an absent key would leave no tombstone.
        if direct.bytes <= MAX_JOINING && !write.is_deletion() && updater.is_in_transaction(key) {
            return None;
        }
        Some((write, direct))
    }

    pub(super) fn finish_write(&mut self, result: Result<Executed, StoreError>) {
        let direct = self.writing.take().expect("a write has been planned");
        match result {
            // Some of the increments may still succeed.
            Err(e) if direct.count > 1 && e.kind() == RefusalKind::Overflow => {
                self.stage.max_direct = 1
            }
            // The store does not know types, so an update must find out which error is due.
            Err(e) if e.kind() == RefusalKind::NotANumber => self.stage.max_direct = 0,
            Err(e) if is_cluster_fault(&e) => self.fail(direct.count, &e.into()),
            result => {
                let tasks = self.waiting()[..direct.count].iter().map(|(_, task)| task);
                for reply in direct.replies(tasks, result) {
                    self.answer(reply);
                }
            }
        }
    }

    /// Returns the call that reads the key of the next task.
    pub(super) fn read(&self) -> StoreCall {
        let (key, task) = &self.waiting()[0];
        StoreCall::Read {
            key: key.clone(),
            purpose: match task {
                Task::Plain(Operation::Version) => Purpose::Transaction,
                _ => Purpose::Value,
            },
            deadline: Instant::now() + OPERATION_TIMEOUT,
            memory: Some(self.memory.step.clone()),
        }
    }

    pub(super) fn finish_read(&mut self, service: &Service, mut state: KeyState, effort: Effort) {
        // Fetching chunks blocks, so a worker reads the key again.
        if effort == Effort::Brief && state.is_remote() {
            self.work = self.work.saturating_add(BRIEF_RUN.memory + 1);
            return;
        }
        while self.next() < self.stage.end
            && let Some(operation) = self.commands.tasks[self.next()].1.operation()
            && operation.only_reads()
        {
            let (step, mut paid) = (&self.memory.step, 0);
            let mut cover = |bytes: usize| -> Result<(), Interrupt> {
                step.take(bytes.saturating_sub(paid), Use::Buffer)
                    .map_err(|_| Shortfall(bytes))?;
                paid = bytes;
                Ok(())
            };
            let result = operation.apply(&mut state, |bytes| {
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
                    return self.fail(1, &UNREADABLE);
                }
                break;
            }
            let reply = match result.and_then(|reply| cover(reply.stored_bytes()).map(|()| reply)) {
                Ok(reply) => reply,
                Err(Interrupt::NeedsMemory(shortfall)) => return self.park(shortfall),
                Err(_) => break,
            };
            service
                .statistics
                .record_reads(mem::take(&mut state.hits), mem::take(&mut state.misses));
            self.answer(reply);
        }
    }
}
