//! What becomes of the waiting tasks after a step: they get replies, wait for memory, or are given up.

use super::Batch;
use crate::base::budget::Use;
use crate::redis::commands::operation::Operation;
use crate::redis::execution::memory::Shortfall;
use crate::redis::execution::task::KeyTask;
use crate::redis::wire::reply::Reply;

const NOT_EXECUTED: Reply = Reply::unavailable(
    "UNAVAILABLE the command was not executed, because an earlier command has failed",
);

impl Batch {
    /// Returns the position of the first task that has no reply.
    pub(super) fn next(&self) -> usize {
        self.replies.len()
    }

    /// Returns the tasks of the current stage that have no reply.
    pub(super) fn waiting(&self) -> &[KeyTask] {
        &self.commands.tasks[self.next()..self.stage.end]
    }

    pub(super) fn reads_next(&self) -> bool {
        let operation = self.waiting()[0].1.operation();
        !self.stage.is_together && operation.is_some_and(Operation::only_reads)
    }

    /// Answers the next task.
    pub(super) fn answer(&mut self, reply: Reply) {
        let bytes = reply.stored_bytes() + self.waiting()[0].1.published_bytes();
        self.memory.add_reply(self.next(), bytes);
        if !matches!(reply, Reply::Stored(..)) {
            self.work = self.work.saturating_add(bytes);
        }
        self.replies.push(Some(reply));
    }

    pub(super) fn park(&mut self, shortfall: Shortfall) {
        let purpose = if self.reads_next() {
            Use::Buffer
        } else {
            Use::Step
        };
        self.memory.add_shortfall(shortfall, purpose);
        self.is_parked = true;
    }

    /// Answers up to `count` tasks of the current stage with an error, and gives up the rest of the batch. A later task
    /// could be overtaken by a write that has timed out, and would probably time out as well.
    pub(super) fn fail(&mut self, count: usize, error: &Reply) {
        for _ in 0..count.min(self.waiting().len()) {
            self.answer(error.clone());
        }
        self.later_stages.clear();
        self.stage.end = self.commands.tasks.len();
        while !self.waiting().is_empty() {
            self.answer(NOT_EXECUTED);
        }
    }

    /// Gives back all memory that the replies do not keep.
    pub fn release(&self) {
        self.memory.release();
    }
}
