//! What becomes of a lane after a step: it gets replies, continues, waits for memory, or is given up.

use std::mem;

use super::{Batch, NOT_EXECUTED};
use crate::base::budget::Use;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::operation::Operation;
use crate::redis::execution::lanes::Lane;
use crate::redis::execution::memory::Shortfall;
use crate::redis::wire::reply::Reply;

impl Batch {
    pub(super) fn key(&self, lane: &Lane) -> &KeyBytes {
        &self.commands.tasks[lane.next()].0
    }

    fn next_operation(&self, lane: &Lane) -> Option<&Operation> {
        self.commands.tasks[*lane.waiting().first()?].1.operation()
    }

    pub(super) fn reads_next(&self, lane: &Lane) -> bool {
        !self.is_together && self.next_operation(lane).is_some_and(Operation::only_reads)
    }

    pub(super) fn answer(&mut self, lane: &mut Lane, reply: Reply) {
        let index = lane.indexes[lane.done];
        let bytes = reply.stored_bytes() + self.commands.tasks[index].1.published_bytes();
        self.memory.add_reply(index, bytes);
        if !matches!(reply, Reply::Stored(..)) {
            self.work = self.work.saturating_add(bytes);
        }
        self.replies[index] = Some(reply);
        while let Some(Some(_)) = self.replies.get(self.answered) {
            self.answered += 1;
        }
        lane.done += 1;
    }

    pub(super) fn keep_unfinished(&mut self, lane: Lane) {
        if !lane.waiting().is_empty() {
            self.lanes.push(lane);
        }
    }

    pub(super) fn park(&mut self, lane: Lane, shortfall: Shortfall) {
        let purpose = if self.reads_next(&lane) {
            Use::Buffer
        } else {
            Use::Step
        };
        self.memory.add_shortfall(lane.next(), shortfall, purpose);
        self.parked.insert(lane.next(), lane);
    }

    pub(super) fn refuse_first(&mut self, error: Reply) {
        let (_, mut lane) = self.parked.pop_first().expect("a lane is parked");
        self.answer(&mut lane, error);
        self.keep_unfinished(lane);
    }

    /// Answers up to `count` tasks with an error, and gives up the rest of the lane. A later task could be overtaken by
    /// a write that has timed out, and would probably time out as well.
    pub(super) fn fail(&mut self, lane: &mut Lane, count: usize, error: &Reply) {
        self.has_failed = true;
        for nth in 0..lane.waiting().len() {
            self.answer(
                lane,
                if nth < count {
                    error.clone()
                } else {
                    NOT_EXECUTED
                },
            );
        }
    }

    /// Gives up the lanes that are held back or wait for memory, because each further attempt could time out too.
    pub(super) fn fail_waiting(&mut self, error: &Reply) {
        for mut lane in mem::take(&mut self.held_back).into_values() {
            self.fail(&mut lane, 0, error);
        }
        for mut lane in mem::take(&mut self.parked).into_values() {
            self.fail(&mut lane, 1, error);
        }
    }

    /// Gives back memory, unless the batch may have waited for it on behalf of the other planned steps.
    pub(super) fn end_step(&self) {
        if self.reading.is_empty() && self.updating.is_empty() {
            self.release();
        }
    }

    /// Gives back all memory that the replies do not keep.
    pub fn release(&self) {
        self.memory.release();
    }
}
