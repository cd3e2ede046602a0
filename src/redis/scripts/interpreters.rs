//! `Interpreters`: a pool of Lua interpreters, and the limits on what scripts may take from a node.
//!
//! A script first gets a *brief* run, which any thread can afford. If that is not enough, it starts again in a *long*
//! run on a worker. Only a few long runs go on at once, so runaway scripts can delay only other long runs.

use std::time::Duration;

use super::lua::{Interpreter, Limits};
use crate::redis::wire::reply::Reply;
use crate::store::access::OPERATION_TIMEOUT;
use crate::sys::{Condvar, Instant, Mutex, wait_while};

pub(crate) const BRIEF_RUN: Limits = Limits {
    time: Duration::from_millis(2),
    steps: 250_000,
    memory: 1024 * 1024,
};

pub(crate) const LONG_RUN: Limits = Limits {
    time: Duration::from_secs(2),
    steps: 500_000_000,
    memory: 64 * 1024 * 1024,
};

const MAX_LONG_RUNS: usize = 4;

/// The most interpreters that are kept while they are not in use.
const MAX_IDLE: usize = 8;

/// The locks are held only to take or return an interpreter or a permit.
#[derive(Default)]
pub(crate) struct Interpreters {
    idle: Mutex<Vec<Interpreter>>,
    long_runs: Mutex<usize>,
    long_run_ended: Condvar,
}

/// Allows a long run until it is dropped.
pub(crate) struct Permit<'a>(&'a Interpreters);

impl Interpreters {
    /// Lends an interpreter to `task`.
    pub fn with<T>(&self, task: impl FnOnce(&mut Interpreter) -> T) -> Result<T, Reply> {
        let idle = self.idle.lock().pop();
        let mut interpreter = idle.map_or_else(Interpreter::new, Ok)?;
        let result = task(&mut interpreter);
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE {
            idle.push(interpreter);
        }
        Ok(result)
    }

    /// Returns true if a long run would have to wait.
    pub fn are_busy(&self) -> bool {
        *self.long_runs.lock() == MAX_LONG_RUNS
    }

    /// Waits until a long run may begin.
    pub fn permit(&self) -> Result<Permit<'_>, Reply> {
        let (mut runs, deadline) = (self.long_runs.lock(), Instant::now() + OPERATION_TIMEOUT);
        if !wait_while(&self.long_run_ended, &mut runs, deadline, |runs| {
            *runs == MAX_LONG_RUNS
        }) {
            return Err(Reply::error(
                "BUSY this node is busy with other slow scripts, so the script was not run",
            ));
        }
        *runs += 1;
        Ok(Permit(self))
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        *self.0.long_runs.lock() -= 1;
        self.0.long_run_ended.notify_one();
    }
}
