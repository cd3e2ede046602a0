//! Reserves the memory for the values that a batch reads, computes and writes.
//!
//! The size of a value is known only once its key has been read, on a thread that must not wait. Such a thread takes
//! memory if there is some. Otherwise it drops the value and reports how much it wanted. The connection then waits for
//! that amount and tries again, so a wait for memory holds up neither a thread nor a key.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, ready};

use crate::base::budget::{Reservation, Shortage, UNIT, Use};
use crate::redis::wire::reply::MAX_WORKING_BYTES;
use crate::sys::Mutex;

/// The memory that was reserved for a command includes this many bytes for its value.
pub(crate) const INCLUDED: usize = 256;

/// The bytes that a task needs and has not got. The task has changed nothing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shortfall(pub usize);

/// The most memory that a batch takes beyond what its next command needs, even if the node has plenty.
const MAX_AHEAD: usize = 128 * 1024 * 1024;

/// Returns how much of a connection's memory the later commands may take. They must leave most of it to the next
/// command, whose reply they wait for.
pub(super) fn max_ahead(claim: usize) -> usize {
    MAX_AHEAD.min(claim / 8)
}

/// The memory of one batch. It knows the batch's tasks by their positions.
pub(super) struct BatchMemory {
    pub step: Arc<StepMemory>,
    /// The tasks of the first command whose reply has not been handed out.
    pub next_command: Range<usize>,
    /// The bytes that each reply keeps, up to the last reply that keeps any.
    replies: Vec<usize>,
    /// The bytes of the replies that have not been handed out.
    reply_bytes: usize,
    /// What the unanswered tasks have lacked.
    shortfalls: BTreeMap<usize, (usize, Use)>,
    /// The most tasks that ask for memory together.
    max_askers: usize,
    /// The most memory that the connection may have without a loan.
    claim: usize,
}

impl BatchMemory {
    pub fn new(reservation: Reservation) -> BatchMemory {
        BatchMemory {
            claim: reservation.budget().claim(),
            step: Arc::new(StepMemory(Mutex::new(Usage {
                reservation,
                replies: 0,
                taken: 0,
                ceiling: 0,
            }))),
            next_command: 0..0,
            replies: Vec::new(),
            reply_bytes: 0,
            shortfalls: BTreeMap::new(),
            max_askers: usize::MAX,
        }
    }

    pub fn add_reply(&mut self, task: usize, bytes: usize) {
        self.shortfalls.remove(&task);
        if bytes > INCLUDED {
            self.replies.resize(self.replies.len().max(task + 1), 0);
            self.replies[task] = bytes;
            self.reply_bytes += bytes;
        }
    }

    pub fn forget_shortfall(&mut self, task: usize) {
        self.shortfalls.remove(&task);
    }

    pub fn remove_replies(&mut self, tasks: &Range<usize>) {
        self.reply_bytes -= self.bytes_of(tasks);
    }

    /// Returns true if the replies should be handed out before the batch continues.
    pub fn has_large_replies(&self) -> bool {
        self.reply_bytes > max_ahead(self.claim) / 2
    }

    pub fn is_next_reply_too_large(&self) -> bool {
        self.bytes_of(&self.next_command) > MAX_WORKING_BYTES
    }

    /// Begins a step. It may take what has been reserved for it, and some more if there is room at once.
    pub fn begin_step(&self) {
        let mut usage = self.step.0.lock();
        (usage.replies, usage.taken) = (self.reply_bytes, 0);
        usage.ceiling = usage
            .reservation
            .bytes()
            .max(self.reply_bytes + self.spare());
    }

    /// Gives back all memory that the replies do not keep.
    pub fn release(&self) {
        self.step.0.lock().reservation.set(self.reply_bytes);
    }

    pub fn add_shortfall(&mut self, task: usize, Shortfall(bytes): Shortfall, purpose: Use) {
        let (wanted, _) = self.shortfalls.entry(task).or_insert((0, purpose));
        if bytes > *wanted {
            // A task that keeps growing would otherwise start again for every few bytes. So would the tasks of a job,
            // each of which makes the value a little longer.
            let growth = if purpose == Use::Step { bytes / 8 } else { 0 };
            let room = self.step.0.lock().reservation.room();
            let most = room.saturating_sub(self.reply_bytes);
            *wanted = bytes + growth.max(*wanted).min(most.saturating_sub(bytes) / 8);
        }
    }

    /// Waits for the memory that the first of these tasks have lacked, and returns how many have got it.
    pub fn poll(
        &mut self,
        tasks: impl Iterator<Item = usize> + Clone,
    ) -> Poll<Result<usize, Shortage>> {
        let (mut count, mut bytes, mut purpose, spare) = (0, 0, Use::Step, self.spare());
        for task in tasks.clone().take(self.max_askers) {
            let (wanted, wanted_for) = self.shortfalls[&task];
            if count > 0 && bytes + wanted > spare {
                break;
            }
            (count, bytes) = (count + 1, bytes + wanted);
            if wanted_for == Use::Buffer {
                purpose = Use::Buffer;
            }
        }
        let total = self.reply_bytes + bytes;
        let covered = self.step.0.lock().reservation.poll_cover(total, purpose);
        // Only the first task is worth a wait or a failure.
        if count > 1 && covered != Poll::Ready(Ok(())) {
            self.max_askers = count / 2;
            return self.poll(tasks);
        }
        // A small command never waits. Its own pipeline may have taken the last of the memory.
        if self.bytes_of(&self.next_command) + bytes < UNIT {
            self.step.0.lock().reservation.set(total);
        } else {
            ready!(covered)?;
        }
        self.max_askers = usize::MAX;
        Poll::Ready(Ok(count))
    }

    /// Returns the memory that a step may take without waiting for it.
    fn spare(&self) -> usize {
        let next = self.bytes_of(&self.next_command);
        if next > MAX_WORKING_BYTES {
            return 0;
        }
        max_ahead(self.claim).saturating_sub(self.reply_bytes - next)
    }

    /// Returns the bytes of these replies, which are the next to be handed out.
    fn bytes_of(&self, tasks: &Range<usize>) -> usize {
        if tasks.end >= self.replies.len() {
            return self.reply_bytes;
        }
        self.replies[tasks.clone()].iter().sum()
    }
}

/// The memory of a batch's present step, which other threads take. The lock is held only to change the numbers.
pub(crate) struct StepMemory(Mutex<Usage>);

struct Usage {
    reservation: Reservation,
    replies: usize,
    taken: usize,
    /// The reservation grows beyond this only by a wait.
    ceiling: usize,
}

impl StepMemory {
    /// Forgets what a failed attempt at the step has taken.
    pub fn restart(&self) {
        self.0.lock().taken = 0;
    }

    /// Takes memory if there is room at once.
    pub fn take(&self, bytes: usize, purpose: Use) -> Result<(), Shortfall> {
        if bytes > INCLUDED {
            let mut usage = self.0.lock();
            let total = usage.replies + usage.taken + bytes;
            if total > usage.ceiling || !usage.reservation.try_cover(total, purpose) {
                return Err(Shortfall(bytes));
            }
            usage.taken += bytes;
        }
        Ok(())
    }
}

/// What one job has taken from its step. A job that runs again after a lost round uses the same memory.
pub(crate) struct JobMemory {
    step: Arc<StepMemory>,
    paid: Cell<usize>,
    /// The bytes of the values, replies and scripts in this run.
    kept: Cell<usize>,
}

impl JobMemory {
    pub fn new(step: &Arc<StepMemory>) -> JobMemory {
        JobMemory {
            step: step.clone(),
            paid: Cell::new(0),
            kept: Cell::new(0),
        }
    }

    pub fn begin_run(&self) {
        self.kept.set(0);
    }

    /// Pays for further bytes of values, which stay until the job ends.
    pub fn cover_values(&self, bytes: usize) -> Result<(), Shortfall> {
        self.cover(bytes)?;
        self.keep(bytes);
        Ok(())
    }

    /// Returns what the job should wait for. That is `probable` if it fits with a margin, and never less than `needed`.
    pub fn foresee(&self, needed: usize, probable: usize) -> Shortfall {
        let usage = self.step.0.lock();
        let room = usage.reservation.room().saturating_sub(usage.replies);
        Shortfall(needed.max(probable.min(room - room / 8)))
    }

    /// Returns an empty reservation of the job's connection.
    pub fn sibling(&self) -> Reservation {
        self.step.0.lock().reservation.sibling()
    }

    /// Records covered bytes that stay until the job ends, or until they are [freed](JobMemory::free).
    pub fn keep(&self, bytes: usize) {
        self.kept.set(self.kept.get() + bytes);
    }

    pub fn free(&self, bytes: usize) {
        self.kept.set(self.kept.get() - bytes);
    }

    /// Pays for bytes that are needed only for the moment.
    pub fn cover(&self, bytes: usize) -> Result<(), Shortfall> {
        let needed = self.kept.get() + bytes;
        if needed > self.paid.get() + INCLUDED {
            let taken = self.step.take(needed - self.paid.get(), Use::Step);
            taken.map_err(|_| Shortfall(needed))?;
            self.paid.set(needed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::budget::Budget;

    #[test]
    fn a_job_that_needs_a_loan_gets_room_for_its_value_to_grow() {
        let budget = Budget::new(16 << 20);
        budget.lend(40 << 20);
        let mut memory = BatchMemory::new(budget.open(Duration::ZERO));
        memory.add_shortfall(0, Shortfall(20 << 20), Use::Step);
        assert_eq!(memory.poll(0..1), Poll::Ready(Ok(1)));
        memory.begin_step();
        assert!(memory.step.take(21 << 20, Use::Step).is_ok());
    }
}
