//! `Contender`: a server under test, and a way to connect to it. Contenders are measured in turn, so that a
//! temporary slowdown of the machine affects all of them.

use std::thread;
use std::time::Duration;

use super::connection::{Connect, Opened};
use super::report::Report;
use super::worker::{Worker, run};
use super::workload::{RunLength, Workload};
use crate::base::error::Error;

/// The pause after closing idle connections. It gives the server time to stop their threads, which would
/// otherwise disturb the next measurement.
const CLOSE_PAUSE: Duration = Duration::from_secs(1);

/// A server under test.
pub struct Contender<'a> {
    /// The server's name in the output.
    pub name: &'static str,
    /// True if the keys must be written to the server before it is measured.
    pub keeps_keys: bool,
    /// The number of idle connections to keep open during the measurement.
    pub idle_connections: usize,
    /// Opens a connection to the server.
    pub connect: Box<Connect<'a>>,
}

impl<'a> Contender<'a> {
    /// Creates a contender that uses `connect` to open connections.
    pub fn new(
        name: &'static str,
        keeps_keys: bool,
        connect: impl Fn() -> Opened + Sync + 'a,
    ) -> Contender<'a> {
        Contender {
            name,
            keeps_keys,
            idle_connections: 0,
            connect: Box::new(connect),
        }
    }

    /// Writes every key once.
    ///
    /// # Errors
    /// The server cannot be reached.
    pub fn load(&self, workload: &Workload) -> Result<Report, Error> {
        let (keys, count) = (workload.key_count(), workload.connections);
        let mut workers = self.workers(count, workload)?;
        for (number, worker) in workers.iter_mut().enumerate() {
            worker.to_load = Some(keys * number / count..keys * (number + 1) / count);
        }
        let name = format!("load-{}", self.name);
        Ok(run(&name, workers, RunLength::UNTIL_DONE))
    }

    /// Measures one run of calls with random keys.
    ///
    /// # Errors
    /// The server cannot be reached.
    pub fn measure(&self, workload: &Workload, length: RunLength) -> Result<Report, Error> {
        let mut idle = self.workers(self.idle_connections, workload)?;
        idle.iter_mut().for_each(|worker| drop(worker.call()));
        let workers = self.workers(workload.connections, workload)?;
        let report = run(self.name, workers, length);
        if !idle.is_empty() {
            drop(idle);
            thread::sleep(CLOSE_PAUSE);
        }
        Ok(report)
    }

    fn workers<'b>(&'b self, count: usize, load: &'b Workload) -> Result<Vec<Worker<'b>>, Error> {
        let worker = |seed| Worker::new(self.name, &*self.connect, load, seed);
        (0..count).map(worker).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::programs::storebench::connection::{Answer, Connection};
    use crate::programs::storebench::keys::KeyBytes;
    use crate::programs::storebench::options::Options;

    /// A server that refuses to write the key 7.
    struct Fake;

    impl Connection for Fake {
        fn read(&mut self, keys: &[KeyBytes], _: usize) -> Answer {
            Ok(keys.len())
        }

        fn write(&mut self, keys: &[KeyBytes], _: &[u8]) -> Answer {
            if keys.contains(b"sb/000000007") {
                return Err("refused".into());
            }
            Ok(keys.len())
        }
    }

    fn fake() -> Contender<'static> {
        Contender::new("fake", true, || Ok(Box::new(Fake)))
    }

    fn workload(batch: &str) -> Workload {
        let options = ["", "--connections", "2", "--keys", "31", "--batch", batch];
        Options::parse_from(options).workload
    }

    #[test]
    fn every_key_is_loaded_once_and_every_call_is_in_the_report() {
        let figures = |batch| {
            let json = fake().load(&workload(batch)).unwrap().json();
            ["calls", "keys", "failed"].map(|name| json[name].as_f64().unwrap())
        };
        assert_eq!(figures("1"), [30.0, 30.0, 1.0]);
        // For 15 and 16 keys each worker makes four calls, of which one fails.
        assert_eq!(figures("4"), [7.0, 27.0, 1.0]);
    }

    #[test]
    fn operations_are_divided_among_the_workers_and_exceeded_by_less_than_a_call() {
        let length = RunLength {
            operations: 7,
            ..RunLength::UNTIL_DONE
        };
        // The workers get four and three operations. With two keys per call, each of them does four.
        let report = fake().measure(&workload("2"), length).unwrap();
        assert_eq!(report.keys, 8);
    }

    #[test]
    fn calls_during_the_warm_up_are_not_measured() {
        let length = RunLength {
            warm_up: Duration::from_mins(1),
            ..RunLength::UNTIL_DONE
        };
        let (contender, workload) = (fake(), workload("1"));
        let mut worker = contender.workers(1, &workload).unwrap().remove(0);
        worker.to_load = Some(0..7);
        assert_eq!(run("fake", vec![worker], length).keys, 0);
    }
}
