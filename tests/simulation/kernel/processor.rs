//! Faults of a host's processor, which make threads wait although they are ready to run.

use std::time::Duration;

use super::scheduler::now;

/// What is wrong with a host's processor.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ProcessorFault {
    /// All threads are stopped for the first time and then run for the second time, over and over.
    Starved(Duration, Duration),
    /// Whenever a thread wakes up, it occupies the host's only core for this long. Delays therefore grow
    /// with the load.
    Slow(Duration),
}

/// A faulty processor.
pub struct Processor {
    fault: ProcessorFault,
    faulty_since: Duration,
    /// When the threads that are queued for the core will have run.
    busy_until: Duration,
}

impl Processor {
    pub fn new(fault: ProcessorFault) -> Processor {
        Processor {
            fault,
            faulty_since: now(),
            busy_until: Duration::ZERO,
        }
    }

    /// Returns how long a ready thread must wait before it runs. `has_work` is false if the thread has
    /// already been charged for this turn, or if it only retries a lock.
    pub fn delay(&mut self, has_work: bool) -> Duration {
        match self.fault {
            ProcessorFault::Starved(stopped, running) => {
                let phase = (now() - self.faulty_since).as_nanos() % (stopped + running).as_nanos();
                stopped.saturating_sub(Duration::from_nanos(phase as u64))
            }
            ProcessorFault::Slow(cost) if has_work => {
                self.busy_until = self.busy_until.max(now()) + cost;
                self.busy_until - now()
            }
            ProcessorFault::Slow(_) => Duration::ZERO,
        }
    }
}
