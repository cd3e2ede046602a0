//! `Job`: reads and writes the keys of one job.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::record::{Observation, Record, State};
use super::session::Session;
use super::shares::Lister;
use crate::base::error::Error;
use crate::base::shutdown::Shutdown;
use crate::client::scan::Scan;
use crate::client::{Conditional, RingClient};
use crate::protocol::features::Feature;
use crate::protocol::placement::Key;

/// The start of the keys of all jobs.
const PREFIX: &str = "storework/";

/// The longest name of a job, in bytes.
const MAX_JOB_NAME: usize = 200;

/// The number of keys that are written at a time.
const BATCH: usize = 1_000;

/// How often a worker tries to register a task that others keep changing. Giving up only makes its share smaller.
const MAX_RACES: usize = 8;

/// The keys of one job in a store. Each method fails as the calls of [`RingClient`] do, and with [`Error::Usage`] if
/// a task's key has a value that is not a record.
pub struct Job {
    store: RingClient,
    task_prefix: Vec<u8>,
    worker_prefix: Vec<u8>,
}

/// The state of all tasks of a job. It is not a snapshot if workers are running.
#[derive(Default)]
pub struct JobStatus {
    /// The ids of the workers' sessions.
    pub workers: Vec<String>,
    /// The number of tasks that no live worker has claimed.
    pub waiting: usize,
    /// The number of tasks that have succeeded.
    pub done: usize,
    /// The names and records of the running tasks.
    pub running: Vec<(Vec<u8>, Record)>,
    /// The names and records of the tasks that have failed.
    pub failed: Vec<(Vec<u8>, Record)>,
}

impl JobStatus {
    /// Returns the number of all tasks.
    pub fn total(&self) -> usize {
        self.waiting + self.done + self.running.len() + self.failed.len()
    }
}

impl Job {
    /// Opens the job `name`, which need not exist. Fails if the name is invalid, or if the cluster has no locks.
    pub fn open(store: RingClient, name: &str) -> Result<Job, Error> {
        // With a slash, the keys of one job could be among the keys of another.
        let is_forbidden = |letter: char| letter == '/' || letter.is_control();
        if name.is_empty() || name.len() > MAX_JOB_NAME || name.contains(is_forbidden) {
            return Err(Error::Usage(format!(
                "{name:?} cannot be the name of a job; use 1 to {MAX_JOB_NAME} bytes without slashes or \
                 control characters"
            )));
        }
        store.require(Feature::Locks)?;
        Ok(Job {
            store,
            task_prefix: format!("{PREFIX}{name}/task/").into(),
            worker_prefix: format!("{PREFIX}{name}/worker/").into(),
        })
    }

    /// Returns the names of all jobs in a store.
    pub fn list(store: &RingClient) -> Result<Vec<Vec<u8>>, Error> {
        let (mut names, mut cursor) = (Vec::new(), Some(Vec::new()));
        while let Some(from) = cursor {
            let page = store.list(PREFIX.as_bytes(), &from, 1)?;
            cursor = page.cursor;
            if let Some(first) = page.keys.first()
                && let Some(rest) = first.key.strip_prefix(PREFIX.as_bytes())
                && let Some(slash) = rest.iter().position(|byte| *byte == b'/')
            {
                names.push(rest[..slash].to_vec());
                // Skip the other keys of this job.
                cursor = Some([PREFIX.as_bytes(), &rest[..slash], &[b'/' + 1]].concat());
            }
        }
        Ok(names)
    }

    /// Reads all records of the job.
    pub fn status(&self) -> Result<JobStatus, Error> {
        let mut status = JobStatus::default();
        self.for_each_task(|name, record, _| match record.state {
            State::Listed | State::Shared => status.waiting += 1,
            State::Running => status.running.push((name.into(), record)),
            State::Done => status.done += 1,
            State::Failed => status.failed.push((name.into(), record)),
        })?;
        status.workers = self.workers()?;
        let abandoned = status
            .running
            .extract_if(.., |(_, claim)| !status.workers.contains(&claim.worker));
        status.waiting += abandoned.count();
        Ok(status)
    }

    /// Returns the ids of the sessions that have their locks.
    pub fn workers(&self) -> Result<Vec<String>, Error> {
        let (mut scan, mut ids) = (
            Scan::new(&self.store, &self.worker_prefix, false),
            Vec::new(),
        );
        while let Some(keys) = scan.next_keys()? {
            for lock in keys {
                ids.push(
                    lock.key[self.worker_prefix.len()..]
                        .escape_ascii()
                        .to_string(),
                );
            }
        }
        Ok(ids)
    }

    /// Makes the failed tasks wait again, and returns their number. Returns `None` if the job has no tasks at all.
    pub fn retry_failed(&self) -> Result<Option<usize>, Error> {
        let (mut writes, mut has_tasks) = (Vec::new(), false);
        self.for_each_task(|name, record, version| {
            has_tasks = true;
            if record.state == State::Failed {
                writes.push((self.key(name), Record::new(State::Shared).encode(), version));
            }
        })?;
        let mut count = 0;
        for batch in writes.chunks(BATCH) {
            let results = self.store.put_each_if(batch)?;
            count += results
                .iter()
                .filter(|result| matches!(result, Conditional::Written(_)))
                .count();
        }
        Ok(has_tasks.then_some(count))
    }

    /// Deletes the records of all tasks, and returns their number.
    pub fn forget(&self) -> Result<usize, Error> {
        let (mut scan, mut count) = (Scan::new(&self.store, &self.task_prefix, false), 0);
        while let Some(keys) = scan.next_keys()? {
            for batch in keys.chunks(BATCH) {
                let deletions =
                    Vec::from_iter(batch.iter().map(|task| (Key::new(&task.key), None)));
                count += self.store.write_many(&deletions)?.len();
            }
        }
        Ok(count)
    }

    pub(super) fn open_session(&self, ttl: Duration, stop: &Shutdown) -> Result<Session, Error> {
        Session::open(&self.store, &self.worker_prefix, ttl, stop)
    }

    /// Records that a worker has listed these tasks, whose records were `seen`, and returns their new states.
    pub(super) fn register(
        &self,
        names: &[Arc<[u8]>],
        mut seen: Vec<Observation>,
        lister: &Lister,
    ) -> Result<Vec<Observation>, Error> {
        let mut open = Vec::from_iter(0..names.len());
        for _ in 0..MAX_RACES {
            let revised = Vec::from_iter(
                open.drain(..)
                    .filter_map(|at| Some((at, lister.revise(&names[at], &seen[at])?))),
            );
            let writes =
                Vec::from_iter(revised.iter().map(|(at, record)| {
                    (self.key(&names[*at]), record.encode(), seen[*at].version)
                }));
            for ((at, record), result) in revised.into_iter().zip(self.store.put_each_if(&writes)?)
            {
                match result {
                    Conditional::Written(version) => {
                        seen[at] = Observation {
                            record,
                            version,
                            is_worker_alive: true,
                        }
                    }
                    Conditional::Differs(_) => open.push(at),
                }
            }
            if open.is_empty() {
                break;
            }
            let current = self.read(&Vec::from_iter(open.iter().map(|at| names[*at].clone())))?;
            for (at, observation) in open.iter().zip(current) {
                seen[*at] = observation;
            }
        }
        Ok(seen)
    }

    /// Reads the records of these tasks, and then the locks that they name. A task without a record is waiting.
    pub(super) fn read(&self, names: &[Arc<[u8]>]) -> Result<Vec<Observation>, Error> {
        let keys = Vec::from_iter(names.iter().map(|name| self.key(name)));
        let mut records = Vec::new();
        for (key, read) in keys.iter().zip(self.store.read_many(&keys)?) {
            records.push((decode(key, read.value)?, read.version));
        }
        let mut workers =
            BTreeSet::from_iter(records.iter().map(|(record, _)| record.worker.clone()));
        workers.remove("");
        let alive = self.with_locks(workers)?;
        Ok(Vec::from_iter(records.into_iter().map(
            |(record, version)| Observation {
                is_worker_alive: alive.contains(&record.worker),
                record,
                version,
            },
        )))
    }

    /// Writes the record of a task, if the task's key still has `version`.
    pub(super) fn write(
        &self,
        name: &[u8],
        record: &Record,
        version: i64,
    ) -> Result<Conditional, Error> {
        self.store
            .put_if(&self.key(name), &record.encode(), version)
    }

    /// Returns the `sessions` that still have their locks.
    pub(super) fn with_locks(&self, sessions: BTreeSet<String>) -> Result<BTreeSet<String>, Error> {
        let keys = Vec::from_iter(
            sessions
                .iter()
                .map(|id| [&self.worker_prefix, id.as_bytes()].concat()),
        );
        let locks = sessions.into_iter().zip(self.store.get_many(&keys)?);
        Ok(locks
            .filter(|(_, lock)| lock.is_some())
            .map(|(id, _)| id)
            .collect())
    }

    /// Calls `visit` with the name, the record and the version of each task.
    fn for_each_task(&self, mut visit: impl FnMut(&[u8], Record, i64)) -> Result<(), Error> {
        let mut scan = Scan::new(&self.store, &self.task_prefix, true);
        while let Some(keys) = scan.next_keys()? {
            for task in keys {
                let record = decode(&task.key, task.value)?;
                visit(&task.key[self.task_prefix.len()..], record, task.version);
            }
        }
        Ok(())
    }

    fn key(&self, name: &[u8]) -> Vec<u8> {
        [&self.task_prefix, name].concat()
    }
}

fn decode(key: &[u8], value: Option<Vec<u8>>) -> Result<Record, Error> {
    let Some(value) = value else {
        return Ok(Record::new(State::Listed));
    };
    Record::decode(&value).ok_or_else(|| {
        Error::Usage(format!(
            "the key {} was written by a newer storework or by another program; upgrade, or choose another job name",
            Key::new(key)
        ))
    })
}
