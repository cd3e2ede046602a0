//! `Job`: reads and writes the plan and the records of one job.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::output::Outputs;
use super::plan::{self, Command, Plan};
use super::record::{self, Kept, Record, State, Task};
use super::session::Session;
use crate::base::error::Error;
use crate::base::shutdown::Shutdown;
use crate::client::scan::Scan;
use crate::client::{Conditional, RingClient};
use crate::protocol::features::Feature;
use crate::protocol::placement::Key;
use crate::sys::Mutex;

/// The start of the keys of all jobs.
const PREFIX: &str = "storework/";

/// The longest name of a job, in bytes.
const MAX_JOB_NAME: usize = 200;

/// The number of keys that are written at a time.
pub(super) const BATCH: usize = 1_000;

/// How often a value is written again because others have changed it first. Some writer wins each race.
const MAX_RACES: usize = 1_000;

/// The most commands that one job may have had.
const MAX_COMMANDS: usize = 100;

/// The keys of one job in a store. Each method fails as the calls of [`RingClient`] do, and with [`Error::Usage`] if
/// a key has a value that no worker of this version can have written.
pub struct Job {
    store: Arc<RingClient>,
    plan_key: Vec<u8>,
    task_prefix: Vec<u8>,
    worker_prefix: Vec<u8>,
    /// The outputs of groups that have lost a result through this process. They may be unused now.
    doubtful: Mutex<BTreeSet<Chunks>>,
    /// What the job's tasks have printed.
    pub outputs: Outputs,
}

/// A name, and a task for each different file that it stands for.
pub type NamedTasks = (Vec<u8>, Vec<Task>);

/// An output that is kept outside of the records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Chunks {
    id: u64,
    size: u64,
    /// True if several records name it.
    is_shared: bool,
}

/// A record as it was read.
#[derive(Clone)]
pub(super) struct Stored {
    pub record: Record,
    /// It is 0 if the key has no value.
    pub version: i64,
}

/// The state of all tasks of a job. It is not a snapshot if workers are running.
#[derive(Default)]
pub struct JobStatus {
    /// The ids of the workers' sessions.
    pub workers: Vec<String>,
    /// The number of tasks that have succeeded.
    pub done: usize,
    /// The names and the tasks that no live worker has claimed.
    pub waiting: Vec<(Vec<u8>, Task)>,
    /// The names and the tasks that are running.
    pub running: Vec<(Vec<u8>, Task)>,
    /// The names and the tasks that have failed.
    pub failed: Vec<(Vec<u8>, Task)>,
}

impl JobStatus {
    /// Returns the number of the tasks that have succeeded or failed.
    pub fn finished(&self) -> usize {
        self.done + self.failed.len()
    }

    /// Returns the number of all tasks.
    pub fn total(&self) -> usize {
        self.finished() + self.waiting.len() + self.running.len()
    }
}

/// Whether a job can go on with a command.
pub enum Adoption {
    /// It is the job's command, or may become that.
    Accepted,
    /// These sessions run the other command.
    InUse(Command, Vec<String>),
    /// This many tasks have finished with the other command.
    Used(Command, usize),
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
        let store = Arc::new(store);
        Ok(Job {
            plan_key: format!("{PREFIX}{name}/plan").into(),
            task_prefix: format!("{PREFIX}{name}/task/").into(),
            worker_prefix: format!("{PREFIX}{name}/worker/").into(),
            doubtful: Mutex::new(BTreeSet::new()),
            outputs: Outputs::new(store.clone(), format!("{PREFIX}{name}/output/")),
            store,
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
        self.for_each_record(|name, record| {
            for task in record.tasks {
                match &task.state {
                    State::Waiting | State::Abandoned(_) => {
                        status.waiting.push((name.into(), task))
                    }
                    State::Running { .. } => status.running.push((name.into(), task)),
                    State::Finished(run) if run.failure.is_none() => status.done += 1,
                    State::Finished(_) => status.failed.push((name.into(), task)),
                }
            }
        })?;
        status.workers = self.workers()?;
        let is_alive = |task: &Task| status.workers.iter().any(|id| task.session() == Some(id));
        let abandoned = status.running.extract_if(.., |(_, task)| !is_alive(task));
        status.waiting.extend(abandoned);
        Ok(status)
    }

    /// Returns each name with its tasks, in the order of the lists. The list of an earlier worker comes first.
    pub fn tasks(&self) -> Result<Vec<NamedTasks>, Error> {
        let mut records = Vec::new();
        self.for_each_record(|name, record| records.push((name.to_vec(), record)))?;
        records.sort_by_key(|(_, record)| record.order);
        Ok(Vec::from_iter(
            records
                .into_iter()
                .map(|(name, record)| (name, record.tasks)),
        ))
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

    /// Makes the failed tasks wait again, lets a halted job go on, and gives up the lists that were cut short. Returns
    /// the number of those tasks, or `None` if the job has no tasks at all.
    pub fn retry_failed(&self) -> Result<Option<usize>, Error> {
        let status = self.status()?;
        if status.total() == 0 {
            return Ok(None);
        }
        self.change_plan(|plan| {
            plan.resume();
            plan.drop_open_lists(|_| true);
            Ok(())
        })?;
        let mut names = Vec::from_iter(status.failed.iter().map(|(name, _)| &name[..]));
        names.dedup();
        for batch in names.chunks(BATCH) {
            let reset =
                |_, record: &mut Record| record.tasks.iter_mut().for_each(Task::reset_if_failed);
            self.change_all(batch, self.read(batch)?, reset)?;
        }
        self.free_group_outputs();
        Ok(Some(status.failed.len()))
    }

    /// Deletes the job, and returns the number of its names.
    pub fn forget(&self) -> Result<usize, Error> {
        // The plan goes last, so that an interrupted deletion leaves no finished task without its command.
        let count = self.delete_all(&self.task_prefix)?;
        self.delete_all(self.outputs.prefix.as_bytes())?;
        self.store.delete(&self.plan_key)?;
        Ok(count)
    }

    fn delete_all(&self, prefix: &[u8]) -> Result<usize, Error> {
        let (mut scan, mut count) = (Scan::new(&self.store, prefix, false), 0);
        while let Some(keys) = scan.next_keys()? {
            for batch in keys.chunks(BATCH) {
                let deletions =
                    Vec::from_iter(batch.iter().map(|listed| (Key::new(&listed.key), None)));
                count += self.store.write_many(&deletions)?.len();
            }
        }
        Ok(count)
    }

    /// Reads the plan, and leaves out the sessions that have ended.
    pub fn plan(&self) -> Result<Plan, Error> {
        Ok(self.read_plan()?.0)
    }

    fn read_plan(&self) -> Result<(Plan, i64), Error> {
        let read = self.store.read(&self.plan_key)?;
        let mut plan: Plan = match read.value {
            Some(value) => {
                record::decode(plan::FORMAT, &value).ok_or_else(|| foreign(&self.plan_key))?
            }
            None => Plan::default(),
        };
        let alive = self.with_locks(plan.sessions.keys().cloned().collect())?;
        plan.sessions.retain(|id, _| alive.contains(id));
        Ok((plan, read.version))
    }

    /// Changes the plan, and returns it with the result of `change`. That result was true of the plan at one instant.
    pub(super) fn change_plan<T>(
        &self,
        change: impl Fn(&mut Plan) -> Result<T, Error>,
    ) -> Result<(Plan, T), Error> {
        for _ in 0..MAX_RACES {
            let (before, version) = self.read_plan()?;
            let mut plan = before.clone();
            let result = change(&mut plan)?;
            let is_current = if plan == before {
                self.store.read(&self.plan_key)?.version == version
            } else {
                let value = record::encode(plan::FORMAT, &plan);
                matches!(
                    self.store.put_if(&self.plan_key, &value, version)?,
                    Conditional::Written(_)
                )
            };
            if is_current {
                return Ok((plan, result));
            }
        }
        Err(too_busy())
    }

    /// Makes `command` the job's command, unless another one is in use or has finished tasks. With `keeps_finished`,
    /// finished tasks are no obstacle, and stay finished.
    ///
    /// A worker enters each session into the plan, and checks the command in the same write. The command therefore
    /// cannot change under a running worker.
    pub fn adopt(&self, command: &Command, keeps_finished: bool) -> Result<Adoption, Error> {
        let (_, adoption) =
            self.change_plan(|plan| self.adopt_in(plan, command, keeps_finished))?;
        Ok(adoption)
    }

    /// Works like [`adopt`](Job::adopt) on a copy of the plan, and writes nothing.
    pub fn adopt_in(
        &self,
        plan: &mut Plan,
        command: &Command,
        keeps_finished: bool,
    ) -> Result<Adoption, Error> {
        match plan.commands.last().cloned() {
            Some(present) if present == *command => return Ok(Adoption::Accepted),
            Some(present) if plan.has_workers() => {
                return Ok(Adoption::InUse(
                    present,
                    plan.sessions.keys().cloned().collect(),
                ));
            }
            Some(present) => match self.status()?.finished() {
                0 => plan.commands.clear(),
                count if !keeps_finished => return Ok(Adoption::Used(present, count)),
                _ => (),
            },
            None => (),
        }
        if plan.commands.len() == MAX_COMMANDS {
            return Err(Error::Usage(format!(
                "this job has had {MAX_COMMANDS} commands; choose another job name"
            )));
        }
        plan.commands.push(command.clone());
        Ok(Adoption::Accepted)
    }

    pub(super) fn open_session(&self, ttl: Duration, stop: &Shutdown) -> Result<Session, Error> {
        Session::open(&self.store, &self.worker_prefix, ttl, stop)
    }

    /// Counts the names that workers have listed.
    pub(super) fn count_names(&self) -> Result<usize, Error> {
        Ok(self.store.count(&self.task_prefix)? as usize)
    }

    /// Reads the records of these names, and then the locks of their claims. A name without a record has no tasks.
    pub(super) fn read(&self, names: &[&[u8]]) -> Result<Vec<Stored>, Error> {
        let keys = Vec::from_iter(names.iter().map(|name| self.key(name)));
        let (mut all, mut claimants) = (Vec::new(), BTreeSet::new());
        for (key, read) in keys.iter().zip(self.store.read_many(&keys)?) {
            let record = decode(key, read.value)?;
            for task in &record.tasks {
                if let State::Running { session, .. } = &task.state {
                    claimants.insert(session.clone());
                }
            }
            all.push(Stored {
                record,
                version: read.version,
            });
        }
        let alive = self.with_locks(claimants)?;
        for task in all.iter_mut().flat_map(|stored| &mut stored.record.tasks) {
            if let State::Running { session, .. } = &task.state
                && !alive.contains(session)
            {
                task.state = State::Abandoned(session.clone());
            }
        }
        Ok(all)
    }

    /// Lets `change` edit the records that were `read` for these names, and writes those that it has changed. Returns
    /// its result and the new version for each record, or `None` if somebody else has changed the record first.
    pub(super) fn change<T>(
        &self,
        names: &[&[u8]],
        read: Vec<Stored>,
        mut change: impl FnMut(usize, &mut Record) -> T,
    ) -> Result<Vec<Option<(T, i64)>>, Error> {
        let (mut results, mut writes, mut written) = (Vec::new(), Vec::new(), Vec::new());
        for (
            at,
            Stored {
                record: before,
                version,
            },
        ) in read.into_iter().enumerate()
        {
            let mut record = before.clone();
            results.push(Some((change(at, &mut record), version)));
            if record != before {
                writes.push((self.key(names[at]), record.encode(), version));
                written.push((at, &chunks_of(&before) - &chunks_of(&record)));
            }
        }
        for ((at, dropped), outcome) in written.into_iter().zip(self.store.put_each_if(&writes)?) {
            match (outcome, &mut results[at]) {
                (Conditional::Written(new), Some((_, version))) => {
                    *version = new;
                    for chunks in dropped {
                        if chunks.is_shared {
                            self.doubtful.lock().insert(chunks);
                        } else {
                            self.outputs.delete(chunks.id, chunks.size);
                        }
                    }
                }
                (_, result) => *result = None,
            }
        }
        Ok(results)
    }

    /// Works like [`change`](Job::change), but reads and edits a record again after a lost race.
    pub(super) fn change_all<T>(
        &self,
        names: &[&[u8]],
        read: Vec<Stored>,
        mut change: impl FnMut(usize, &mut Record) -> T,
    ) -> Result<Vec<T>, Error> {
        let mut results = self.change(names, read, &mut change)?;
        for _ in 0..MAX_RACES {
            let lost = Vec::from_iter((0..names.len()).filter(|at| results[*at].is_none()));
            if lost.is_empty() {
                return Ok(results
                    .into_iter()
                    .flatten()
                    .map(|(result, _)| result)
                    .collect());
            }
            let names = Vec::from_iter(lost.iter().map(|at| names[*at]));
            let changed = self.change(&names, self.read(&names)?, |at, record| {
                change(lost[at], record)
            })?;
            for (at, result) in lost.into_iter().zip(changed) {
                results[at] = result;
            }
        }
        Err(too_busy())
    }

    /// Frees the outputs of the groups that no record names any more. After a failure they stay until `--forget`.
    pub(super) fn free_group_outputs(&self) {
        let mut unused = std::mem::take(&mut *self.doubtful.lock());
        if unused.is_empty() {
            return;
        }
        let scanned = self.for_each_record(|_, record| {
            for chunks in chunks_of(&record) {
                unused.remove(&chunks);
            }
        });
        if scanned.is_ok() {
            for Chunks { id, size, .. } in unused {
                self.outputs.delete(id, size);
            }
        }
    }

    /// Returns the `sessions` that still have their locks.
    fn with_locks(&self, sessions: BTreeSet<String>) -> Result<BTreeSet<String>, Error> {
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

    /// Visits all names, with their records without [repeats](Record::drop_repeats).
    pub(super) fn for_each_record(
        &self,
        mut visit: impl FnMut(&[u8], Record),
    ) -> Result<(), Error> {
        let mut scan = Scan::new(&self.store, &self.task_prefix, true);
        while let Some(keys) = scan.next_keys()? {
            for listed in keys {
                let mut record = decode(&listed.key, listed.value)?;
                record.drop_repeats();
                visit(&listed.key[self.task_prefix.len()..], record);
            }
        }
        Ok(())
    }

    fn key(&self, name: &[u8]) -> Vec<u8> {
        [&self.task_prefix, name].concat()
    }
}

fn chunks_of(record: &Record) -> BTreeSet<Chunks> {
    let mut chunks = BTreeSet::new();
    for run in record.tasks.iter().filter_map(Task::run) {
        if let Some(output) = &run.output
            && let Kept::Chunks { id, .. } = output.kept
        {
            chunks.insert(Chunks {
                id,
                size: output.stdout + output.stderr,
                is_shared: run.group.is_some(),
            });
        }
    }
    chunks
}

fn decode(key: &[u8], value: Option<Vec<u8>>) -> Result<Record, Error> {
    match value {
        Some(value) => Record::decode(&value).ok_or_else(|| foreign(key)),
        None => Ok(Record::default()),
    }
}

fn foreign(key: &[u8]) -> Error {
    Error::Usage(format!(
        "the key {} was written by a newer storework or by another program; upgrade, or choose another job name",
        Key::new(key)
    ))
}

fn too_busy() -> Error {
    Error::Io(std::io::Error::other(
        "other programs keep changing the keys of this job",
    ))
}
