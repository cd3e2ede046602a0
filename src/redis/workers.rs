//! `Workers`: threads for the jobs that may block.
//!
//! A job should not wait for another job, which might be waiting for a failover. If no worker is idle, a new one
//! therefore starts, up to a limit. Each pool has a limit of its own, because the workers of an event loop wait for
//! the updater's workers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::sys::{Condvar, Mutex, shares, thread};

/// What a step may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effort {
    /// Other connections may be waiting for the thread, so it must neither block nor compute for long.
    Brief,
    Unlimited,
}

/// The most rounds of the updater that block at once. One pipeline can have many keys that wait for a failover.
const MAX_ROUNDS: usize = 256;

/// How long a worker waits for a job before it exits.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// The most workers that wait for a job. Others exit at once, so that a burst of jobs leaves few threads behind.
const MAX_IDLE_WORKERS: usize = 64;

/// Returns the most workers of the updater.
pub(super) fn max_for_updater() -> usize {
    MAX_ROUNDS.min(shares().redis.limit() / 3)
}

/// Returns the most workers of all event loops together.
pub(super) fn max_for_loops() -> usize {
    shares().redis.limit() - max_for_updater()
}

pub(super) struct Workers<J> {
    work: Box<dyn Fn(J) + Send + Sync>,
    max_workers: usize,
    /// The lock is held only to add or take a job, or to start a thread.
    queue: Mutex<Queue<J>>,
    added: Condvar,
}

struct Queue<J> {
    jobs: VecDeque<J>,
    /// The workers that are starting or waiting.
    idle_workers: usize,
    workers: usize,
}

impl<J: Send + 'static> Workers<J> {
    pub fn new(max_workers: usize, work: impl Fn(J) + Send + Sync + 'static) -> Arc<Workers<J>> {
        Arc::new(Workers {
            work: Box::new(work),
            max_workers,
            queue: Mutex::new(Queue {
                jobs: VecDeque::new(),
                idle_workers: 0,
                workers: 0,
            }),
            added: Condvar::new(),
        })
    }

    /// Runs `job` on another thread, as soon as one is free. Returns the job if there is no worker and none can start.
    pub fn run(self: &Arc<Self>, job: J) -> Result<(), J> {
        self.add_if(job, |queue| queue.workers > 0)
    }

    /// Runs `job` on another thread, or returns it if it would have to wait for another job.
    pub fn run_at_once(self: &Arc<Self>, job: J) -> Result<(), J> {
        self.add_if(job, |queue| queue.jobs.len() < queue.idle_workers)
    }

    /// Returns true if some job is waiting for another job to end.
    pub fn has_backlog(&self) -> bool {
        let queue = self.queue.lock();
        queue.jobs.len() > queue.idle_workers
    }

    /// Tries to provide a free worker, and then queues `job` if `is_acceptable` agrees.
    fn add_if(self: &Arc<Self>, job: J, is_acceptable: fn(&Queue<J>) -> bool) -> Result<(), J> {
        let mut queue = self.queue.lock();
        if queue.jobs.len() >= queue.idle_workers && queue.workers < self.max_workers {
            let (workers, thread) = (
                self.clone(),
                thread::Builder::new().name("redis worker".into()),
            );
            if thread.spawn(move || workers.run_worker()).is_ok() {
                queue.idle_workers += 1;
                queue.workers += 1;
            }
        }
        if !is_acceptable(&queue) {
            return Err(job);
        }
        queue.jobs.push_back(job);
        drop(queue);
        self.added.notify_one();
        Ok(())
    }

    fn run_worker(&self) {
        let mut queue = self.queue.lock();
        loop {
            if queue.idle_workers <= MAX_IDLE_WORKERS {
                self.added
                    .wait_while_for(&mut queue, |queue| queue.jobs.is_empty(), MAX_IDLE);
            }
            queue.idle_workers -= 1;
            let Some(job) = queue.jobs.pop_front() else {
                queue.workers -= 1;
                return;
            };
            drop(queue);
            (self.work)(job);
            queue = self.queue.lock();
            queue.idle_workers += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn at_the_limit_a_job_waits_unless_it_must_run_at_once() {
        let barrier = Arc::new(Barrier::new(2));
        let workers = Workers::new(1, |barrier: Arc<Barrier>| _ = barrier.wait());
        assert!(workers.run_at_once(barrier.clone()).is_ok());
        assert!(workers.run_at_once(barrier.clone()).is_err() && !workers.has_backlog());
        assert!(workers.run(barrier.clone()).is_ok() && workers.has_backlog());
        barrier.wait();
        barrier.wait();
        assert!(!workers.has_backlog());
    }
}
