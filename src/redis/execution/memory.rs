//! Reserves the memory for the values that a batch reads, computes and writes.
//!
//! The size of a value is known only once its key has been read, on a thread that must not wait. Such a thread takes
//! memory if there is some. Otherwise it drops the value and reports how much it wanted. The connection then waits for
//! that amount and tries again, so a wait for memory holds up neither a thread nor a key.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use crate::base::budget::{Reservation, Shortage, UNIT, Use};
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
    /// The bytes that each reply keeps, up to the last reply that keeps any.
    replies: Vec<usize>,
    /// The bytes of the replies that have not been handed out.
    reply_bytes: usize,
    /// What the next task has lacked.
    shortfall: Option<(usize, Use)>,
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
            replies: Vec::new(),
            reply_bytes: 0,
            shortfall: None,
        }
    }

    pub fn add_reply(&mut self, task: usize, bytes: usize) {
        self.shortfall = None;
        if bytes > INCLUDED {
            self.replies.resize(self.replies.len().max(task + 1), 0);
            self.replies[task] = bytes;
            self.reply_bytes += bytes;
        }
    }

    pub fn forget_shortfall(&mut self) {
        self.shortfall = None;
    }

    pub fn remove_replies(&mut self, tasks: &Range<usize>) {
        self.reply_bytes -= self.bytes_of(tasks);
    }

    /// Returns true if the replies should be handed out before the batch continues.
    pub fn has_large_replies(&self) -> bool {
        self.reply_bytes > max_ahead(self.claim) / 2
    }

    /// Begins a step. It may take what has been reserved for it, and some more if there is room at once.
    pub fn begin_step(&self) {
        let mut usage = self.step.0.lock();
        (usage.replies, usage.taken) = (self.reply_bytes, 0);
        usage.ceiling = usage
            .reservation
            .bytes()
            .max(self.reply_bytes)
            .max(max_ahead(self.claim));
    }

    /// Gives back all memory that the replies do not keep.
    pub fn release(&self) {
        self.step.0.lock().reservation.set(self.reply_bytes);
    }

    pub fn add_shortfall(&mut self, Shortfall(bytes): Shortfall, purpose: Use) {
        let (wanted, _) = self.shortfall.get_or_insert((0, purpose));
        if bytes > *wanted {
            // A task that keeps growing would otherwise start again for every few bytes. So would the tasks of a job,
            // each of which makes the value a little longer.
            let growth = if purpose == Use::Step { bytes / 8 } else { 0 };
            let room = self.step.0.lock().reservation.room();
            let most = room.saturating_sub(self.reply_bytes);
            *wanted = bytes + growth.max(*wanted).min(most.saturating_sub(bytes) / 8);
        }
    }

    /// Waits for the memory that the next task has lacked.
    pub fn poll(&self) -> Poll<Result<(), Shortage>> {
        let (bytes, purpose) = self.shortfall.expect("a task has lacked memory");
        let (total, reservation) = (
            self.reply_bytes + bytes,
            &mut self.step.0.lock().reservation,
        );
        let covered = reservation.poll_cover(total, purpose);
        // A small command never waits. Its own pipeline may have taken the last of the memory.
        if bytes < UNIT {
            reservation.set(total);
            return Poll::Ready(Ok(()));
        }
        covered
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
        memory.add_shortfall(Shortfall(20 << 20), Use::Step);
        assert_eq!(memory.poll(), Poll::Ready(Ok(())));
        memory.begin_step();
        assert!(memory.step.take(21 << 20, Use::Step).is_ok());
    }
}
