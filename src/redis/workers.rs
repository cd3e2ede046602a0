//! `Workers`: threads for the jobs that may block.
//!
//! A job should not wait for another job, which might be waiting for a failover. If no worker is idle, a new one
//! therefore starts, up to a limit.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::sys::{Condvar, Mutex, thread};

/// How long a worker waits for a job before it exits.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// The most workers that wait for a job. Others exit at once, so that a burst of jobs leaves few threads behind.
const MAX_IDLE_WORKERS: usize = 64;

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

    /// Runs `job` on another thread, or returns it if no thread can be started.
    pub fn run(self: &Arc<Self>, job: J) -> Result<(), J> {
        let mut queue = self.queue.lock();
        if queue.jobs.len() >= queue.idle_workers && queue.workers < self.max_workers {
            let (workers, thread) = (
                self.clone(),
                thread::Builder::new().name("redis worker".into()),
            );
            if thread.spawn(move || workers.run_worker()).is_err() {
                return Err(job);
            }
            queue.idle_workers += 1;
            queue.workers += 1;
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
