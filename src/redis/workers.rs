//! `Workers`: threads for the jobs that may block.
//!
//! A job never waits for another job, which might be waiting for a failover. If no worker is idle, a new one starts.
//! Each connection has at most one job, so the limit on connections also limits the workers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::sys::{Condvar, Mutex, thread};

/// How long a worker waits for a job before it exits.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// The most workers that wait for a job. Others exit at once, so that a burst of jobs leaves few threads behind.
const MAX_IDLE_WORKERS: usize = 16;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(super) struct Workers {
    /// The lock is held only to add or take a job.
    queue: Mutex<Queue>,
    added: Condvar,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    idle_workers: usize,
}

impl Workers {
    /// Runs `job` on another thread. Returns false, and drops the job, if no thread can be started.
    pub fn run(self: &Arc<Self>, job: impl FnOnce() + Send + 'static) -> bool {
        let mut queue = self.queue.lock();
        if queue.jobs.len() < queue.idle_workers {
            queue.jobs.push_back(Box::new(job));
            drop(queue);
            self.added.notify_one();
            return true;
        }
        drop(queue);
        let workers = self.clone();
        let work = move || {
            job();
            while let Some(job) = workers.next_job() {
                job();
            }
        };
        thread::Builder::new()
            .name("redis worker".into())
            .spawn(work)
            .is_ok()
    }

    fn next_job(&self) -> Option<Job> {
        let mut queue = self.queue.lock();
        if queue.idle_workers < MAX_IDLE_WORKERS {
            queue.idle_workers += 1;
            self.added
                .wait_while_for(&mut queue, |queue| queue.jobs.is_empty(), MAX_IDLE);
            queue.idle_workers -= 1;
        }
        queue.jobs.pop_front()
    }
}
