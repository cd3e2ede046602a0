//! `Worker`: makes the calls of one thread. [`run()`] runs all workers concurrently.
//!
//! The workers share the machine with the server, so they do as little bookkeeping as possible. Each call reads
//! the clock once and adds one entry to a histogram.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use log::debug;

use super::connection::{Answer, Connect, Connection};
use super::keys::KeyBytes;
use super::report::Report;
use super::workload::{RunLength, Workload};
use crate::base::error::Error;
use crate::membership::Rng;
use crate::sys::Instant;

/// Makes the calls of one thread, one after another.
pub struct Worker<'a> {
    /// The name of the server, for the log.
    name: &'static str,
    connect: &'a Connect<'a>,
    workload: &'a Workload,
    connection: Box<dyn Connection>,
    random: Rng,
    value: Vec<u8>,
    keys: Vec<KeyBytes>,
    /// While loading, the indexes of the keys that remain to be written. `None` makes the worker use random keys.
    pub to_load: Option<Range<usize>>,
}

impl<'a> Worker<'a> {
    /// Creates a worker that makes calls with random keys indefinitely.
    ///
    /// # Errors
    /// The server cannot be reached.
    pub fn new(
        name: &'static str,
        connect: &'a Connect<'a>,
        workload: &'a Workload,
        seed: usize,
    ) -> Result<Worker<'a>, Error> {
        Ok(Worker {
            name,
            connect,
            workload,
            connection: connect()?,
            random: Rng::new(seed as u64),
            value: workload.value(),
            keys: Vec::with_capacity(workload.batch),
            to_load: None,
        })
    }

    /// Makes the next call and waits for its result. Returns `None` if there are no keys left to load. After a
    /// failure, the next call uses a new connection.
    pub fn call(&mut self) -> Option<Answer> {
        self.choose_keys();
        if self.keys.is_empty() {
            return None;
        }
        let answer = self.call_with_keys();
        if let Err(e) = &answer {
            debug!("{}: {e}", self.name);
            if let Ok(connection) = (self.connect)() {
                self.connection = connection;
            }
        }
        Some(answer)
    }

    fn choose_keys(&mut self) {
        let workload = self.workload;
        self.keys.clear();
        for _ in 0..workload.batch {
            let index = match &mut self.to_load {
                Some(indexes) => indexes.next(),
                None => Some(workload.choose(&mut self.random)),
            };
            self.keys.extend(index.map(|index| workload.key(index)));
        }
    }

    fn call_with_keys(&mut self) -> Answer {
        let workload = self.workload;
        if self.to_load.is_none() && workload.increment {
            return self.connection.increment(&self.keys[0]);
        }
        if self.to_load.is_none() && self.random.fraction() < workload.read_ratio {
            return self.connection.read(&self.keys, workload.value_size);
        }
        if self.to_load.is_none() && workload.atomic {
            self.keys.sort_unstable();
            self.keys.dedup();
            return self.connection.transact(&self.keys, &self.value);
        }
        let written = self.connection.write(&self.keys, &self.value)?;
        if self.to_load.as_ref().is_some_and(Range::is_empty) {
            self.connection.flush(&self.keys[0])?;
        }
        Ok(written)
    }
}

/// Set by Ctrl-C to stop all runs immediately.
pub static IS_STOPPED: AtomicBool = AtomicBool::new(false);

/// Runs all workers until they finish, and returns their combined report.
pub fn run(name: &str, workers: Vec<Worker<'_>>, length: RunLength) -> Report {
    let start = Instant::now() + length.warm_up;
    let count = workers.len() as u64;
    let mut report = Report::new(name);
    thread::scope(|scope| {
        let threads = (0..).zip(workers).map(|(number, worker)| {
            let rest = u64::from(number < length.operations % count);
            let operations = length.operations / count + rest;
            scope.spawn(move || calls(worker, start, start + length.time, operations))
        });
        for thread in threads.collect::<Vec<_>>() {
            report.add(&thread.join().expect("a worker does not panic"));
        }
    });
    report.elapsed = start.elapsed().min(length.time);
    report
}

/// Runs one worker until `end`, or until it has done `operations` operations. Calls before `start` are the warm-up
/// and are not recorded.
fn calls(mut worker: Worker<'_>, start: Instant, end: Instant, operations: u64) -> Report {
    let mut report = Report::new("");
    let mut before = Instant::now();
    while report.keys + report.failed < operations && !IS_STOPPED.load(Relaxed) {
        let Some(answer) = worker.call() else { break };
        let now = Instant::now();
        if now >= end {
            break;
        }
        if before >= start {
            match answer {
                Ok(keys) => report.answered(now - before, keys),
                Err(_) => report.failed += 1,
            }
        }
        before = now;
    }
    report
}
