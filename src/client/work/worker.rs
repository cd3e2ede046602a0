//! `Worker`: claims the tasks of one list, has them run, and records their results.
//!
//! One thread [adds](Worker::add) the names, each [`Slot`] has a thread that runs one task at a time, and the
//! caller of [`Worker::run`] watches the tasks of other workers. They share nothing but the [`Backlog`].

use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use log::warn;

use super::backlog::{Backlog, Entry, Index, Progress};
use super::job::Job;
use super::record::{Observation, Record, State};
use super::session::Session;
use super::shares::Lister;
use crate::base::error::Error;
use crate::base::retry::jittered;
use crate::base::shutdown::Shutdown;
use crate::client::Conditional;
use crate::client::refusals::is_final;
use crate::sys::{Condvar, Instant, Mutex, random_bits, thread};

/// The fewest and the most records that are read at a time after a claim has failed.
const MIN_READ_AHEAD: usize = 64;
const MAX_READ_AHEAD: usize = 16_384;

/// How many waiting tasks a worker that follows the progress of others reads at a time.
const SURVEY: usize = 2_000;

/// The pause between two looks at the tasks of other workers, and what each task that was read adds to it.
const POLL_PAUSE: Duration = Duration::from_millis(100);
const POLL_PAUSE_PER_TASK: Duration = Duration::from_micros(250);

/// The pause before a call that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// An idle worker replaces a session of this age, so that no workers wait for each other forever. They could if the
/// store has lost their results and shows their old claims again, which is possible with `--sync interval`.
const MAX_IDLE_SESSION: Duration = Duration::from_mins(1);

/// A worker that leaves the retries to its peers replaces its session at this age. If the tasks fail everywhere, all
/// workers wait for each other, until the end of a session lets them go on.
const MAX_YIELDING_SESSION: Duration = Duration::from_secs(2);

/// The options of a worker.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// The time after which the claims of a dead worker end.
    pub ttl: Duration,
    /// How often a task that has failed is run again.
    pub retries: u32,
    /// True if the tasks that have failed before this worker lists them should run again.
    pub resets_failed: bool,
    /// How long a call is repeated before the worker gives up.
    pub max_outage: Duration,
    /// True if [`Worker::progress`] should keep up with the work of others, which costs reads.
    pub follows_progress: bool,
}

/// One attempt at a task.
pub struct Task<'a> {
    /// The name from the worker's list.
    pub name: &'a [u8],
    /// A fencing token, which is larger than the token of every earlier attempt at this task.
    pub token: i64,
    /// True if a failure of this attempt is final.
    pub is_last_attempt: bool,
    /// The session that has claimed the task.
    pub session: &'a Session,
}

/// How an attempt has ended.
pub enum Outcome {
    /// The task has succeeded.
    Done,
    /// The task has failed for this reason, which has no control characters.
    Failed(String),
    /// The task was stopped because its session has ended. That does not count as a failure.
    Stopped,
}

/// A place in which one task runs at a time.
pub trait Slot: Send {
    /// Runs a task. It must be stopped if its session has ended, and be gone before the session has no time left.
    ///
    /// # Errors
    /// An error says that this machine cannot run tasks. The worker then gives its tasks back and ends.
    fn run(&mut self, task: &Task<'_>) -> Result<Outcome, Error>;

    /// Passes on the output of the task that has just ended. The result is recorded only afterwards, so a crash can
    /// repeat output, but cannot lose it.
    ///
    /// # Errors
    /// An error has the same effect as in [`run`](Slot::run).
    fn publish(&mut self) -> Result<(), Error>;
}

/// Works on the tasks of one list, together with the other workers of the job.
pub struct Worker {
    job: Job,
    settings: Settings,
    /// Never held during a call.
    backlog: Mutex<Backlog>,
    /// Notified when tasks may have been queued, and when a session begins or ends.
    has_work: Condvar,
    /// Notified when the list is finished or the worker is stopped.
    may_end: Condvar,
    stop: Shutdown,
    /// The error that has stopped the worker.
    error: Mutex<Option<Error>>,
    /// Held by the slot that reads ahead, because other slots would read the same records.
    reading_ahead: Mutex<()>,
    is_outage_reported: AtomicBool,
    is_loss_reported: AtomicBool,
}

impl Worker {
    /// Creates a worker with an empty list.
    pub fn new(job: Job, settings: Settings) -> Worker {
        Worker {
            job,
            settings,
            backlog: Mutex::new(Backlog::new(random_bits() as u64)),
            has_work: Condvar::new(),
            may_end: Condvar::new(),
            stop: Shutdown::new(),
            error: Mutex::new(None),
            reading_ahead: Mutex::new(()),
            is_outage_reported: AtomicBool::new(false),
            is_loss_reported: AtomicBool::new(false),
        }
    }

    /// Appends names to the list. A name that is listed twice counts once. Waits until another thread has called
    /// [`run`](Worker::run).
    ///
    /// # Errors
    /// Fails if the list is too large, or if the store refuses the names or stays unavailable.
    pub fn add(&self, names: Vec<Vec<u8>>) -> Result<(), Error> {
        let mut backlog = self.backlog.lock();
        while backlog.session.is_empty() && !self.stop.is_requested() {
            self.has_work.wait_for(&mut backlog, POLL_PAUSE);
        }
        if self.stop.is_requested() {
            return Ok(());
        }
        let lister = Lister {
            session: backlog.session.clone(),
            resets_failed: self.settings.resets_failed,
        };
        let names = backlog.deduplicate(names)?;
        drop(backlog);
        let before = self.retrying(|| self.job.read(&names))?;
        let seen = self.retrying(|| self.job.register(&names, before.clone(), &lister))?;
        let mut backlog = self.backlog.lock();
        // Registering may have replaced the only mention of a peer.
        for earlier in &before {
            backlog.note_peer(earlier);
        }
        for (name, seen) in names.into_iter().zip(seen) {
            backlog.append(name, seen);
        }
        self.has_work.notify_all();
        Ok(())
    }

    /// Declares that the list has ended.
    pub fn close(&self) {
        self.backlog.lock().close();
        self.may_end.notify_all();
    }

    /// Makes [`run`](Worker::run) stop the running tasks, give them back, and return.
    pub fn stop(&self) {
        self.stop.request();
        // Taking the lock ensures that `run` does not miss this notification.
        drop(self.backlog.lock());
        self.may_end.notify_all();
    }

    /// Like [`stop`](Worker::stop), but `run` returns the first such error.
    pub fn fail(&self, error: Error) {
        self.error.lock().get_or_insert(error);
        self.stop();
    }

    /// Counts the tasks on the list.
    pub fn progress(&self) -> Progress {
        self.backlog.lock().progress()
    }

    /// Returns the names and records of the tasks on the list that have failed, on any machine.
    pub fn failures(&self) -> Vec<(Vec<u8>, Record)> {
        let backlog = self.backlog.lock();
        let failed = backlog.failed().iter();
        failed
            .map(|(index, record)| (backlog.name(*index).to_vec(), record.clone()))
            .collect()
    }

    /// Runs tasks until every task on the list has finished on some machine, or until the worker is stopped.
    ///
    /// # Errors
    /// Fails if a slot does, or if the store refuses a call or stays unavailable.
    pub fn run(&self, slots: &mut [impl Slot]) -> Result<(), Error> {
        while !self.stop.is_requested() {
            match self.retrying(|| self.job.open_session(self.settings.ttl, &self.stop)) {
                Ok(session) => self.run_session(&session, slots),
                Err(error) => self.fail(error),
            }
        }
        self.error.lock().take().map_or(Ok(()), Err)
    }

    /// Returns when the session has ended and none of its tasks runs any more.
    fn run_session(&self, session: &Session, slots: &mut [impl Slot]) {
        self.backlog.lock().session = session.id.clone();
        self.has_work.notify_all();
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for slot in slots {
                match thread::Builder::new().spawn_scoped(scope, || self.keep_busy(slot, session)) {
                    Ok(thread) => threads.push(thread),
                    Err(error) => self.fail(Error::Io(error)),
                }
            }
            if let Err(error) = self.watch_others(session) {
                self.fail(error);
            }
            // Taking the lock ensures that no slot misses this notification.
            drop(self.backlog.lock());
            self.has_work.notify_all();
            for thread in threads {
                thread.join().expect("a slot does not panic");
            }
        });
    }

    /// Polls the other workers and their tasks until the session ends. Stops the worker when its list is finished.
    fn watch_others(&self, session: &Session) -> Result<(), Error> {
        let (began, mut surveyed) = (Instant::now(), 0);
        while !session.has_ended() {
            let backlog = self.backlog.lock();
            let mut watched = backlog.running_elsewhere();
            if self.settings.follows_progress || backlog.is_yielding() {
                let queued = backlog.queued_from(surveyed, SURVEY);
                surveyed = queued.get(SURVEY - 1).map_or(0, |last| last + 1);
                watched.extend(queued);
            }
            drop(backlog);
            self.refresh(&watched)?;
            self.refresh_peers()?;

            let mut backlog = self.backlog.lock();
            let max_age = if backlog.is_yielding() {
                MAX_YIELDING_SESSION
            } else {
                MAX_IDLE_SESSION
            };
            let is_outdated = backlog.is_idle() && began.elapsed() > max_age;
            if !backlog.is_finished() && !is_outdated {
                if !session.has_ended() {
                    let pause = POLL_PAUSE + POLL_PAUSE_PER_TASK * watched.len() as u32;
                    self.may_end.wait_for(&mut backlog, pause);
                }
                continue;
            }
            // Somebody may have asked for the failed tasks to be retried.
            let failed = Vec::from_iter(backlog.failed().keys().copied());
            drop(backlog);
            self.refresh(&failed)?;
            let backlog = self.backlog.lock();
            if backlog.is_finished() {
                self.stop.request();
            } else if backlog.is_idle() {
                session.end();
            }
        }
        Ok(())
    }

    /// Forgets the peers whose sessions have ended.
    fn refresh_peers(&self) -> Result<(), Error> {
        let peers = self.backlog.lock().peers.clone();
        if peers.is_empty() {
            return Ok(());
        }
        let alive = self.retrying(|| self.job.with_locks(peers.clone()))?;
        for id in peers.difference(&alive) {
            self.backlog.lock().peers.remove(id);
            self.has_work.notify_all();
        }
        Ok(())
    }

    /// Runs one task after another in `slot`, until the session ends.
    fn keep_busy(&self, slot: &mut impl Slot, session: &Session) {
        let mut backlog = self.backlog.lock();
        while !session.has_ended() {
            let Some((index, entry)) = backlog.take() else {
                self.has_work.wait_while(&mut backlog, |backlog| {
                    !backlog.has_task() && !session.has_ended()
                });
                continue;
            };
            drop(backlog);
            let seen = match self.attempt(&entry, slot, session) {
                Ok(seen) => seen,
                Err(error) => return self.fail(error),
            };
            backlog = self.backlog.lock();
            backlog.put_back(index, seen);
            // A success may have ended the wait of the other slots for retries.
            if backlog.has_task() {
                self.has_work.notify_all();
            }
            if backlog.is_finished() {
                self.may_end.notify_all();
            }
        }
    }

    /// Tries to claim a task, and runs it. Returns the task's state afterwards.
    fn attempt(
        &self,
        entry: &Entry,
        slot: &mut impl Slot,
        session: &Session,
    ) -> Result<Observation, Error> {
        let name = &entry.name;
        let mut record = Record {
            failures: entry.failures,
            worker: session.id.clone(),
            ..Record::new(State::Running)
        };
        let claimed = self.retrying(|| self.job.write(name, &record, entry.version))?;
        let Conditional::Written(version) = claimed else {
            self.read_ahead(session)?;
            return self.read(name);
        };
        let task = Task {
            name,
            token: version,
            is_last_attempt: entry.failures >= self.settings.retries,
            session,
        };
        // The claim may have taken longer than the session has lasted.
        let outcome = if session.has_ended() {
            Outcome::Stopped
        } else {
            slot.run(&task)?
        };
        match outcome {
            Outcome::Stopped => {
                return Ok(Observation {
                    record,
                    version,
                    is_worker_alive: true,
                });
            }
            Outcome::Done => {
                self.backlog.lock().note_success();
                record.state = State::Done;
            }
            Outcome::Failed(reason) => {
                self.backlog.lock().note_failure();
                record.state = if task.is_last_attempt {
                    State::Failed
                } else if entry.is_exclusive {
                    State::Listed
                } else {
                    State::Shared
                };
                (record.failures, record.reason) = (record.failures.saturating_add(1), reason);
            }
        }
        // A task may finish while its worker is suspended. The result counts unless the task has been taken over.
        if session.time_left().is_zero() {
            let seen = self.read(name)?;
            if !seen.record.is_claim_of(&session.id) {
                return Ok(seen);
            }
        }
        slot.publish()?;
        self.replace_claim(name, version, record)
    }

    /// Writes the result of a task, unless another worker has taken it over. This works after the session's end too.
    fn replace_claim(
        &self,
        name: &Arc<[u8]>,
        mut version: i64,
        mut record: Record,
    ) -> Result<Observation, Error> {
        loop {
            if let Conditional::Written(version) =
                self.retrying(|| self.job.write(name, &record, version))?
            {
                return Ok(Observation {
                    record,
                    version,
                    is_worker_alive: true,
                });
            }
            // A claim gets a new version when another worker lists the task, or when a write is rolled back.
            let seen = self.read(name)?;
            if !seen.record.is_claim_of(&record.worker) {
                return Ok(seen);
            }
            version = seen.version;
            if record.state == State::Listed {
                record.state = State::Shared;
            }
        }
    }

    /// Reads the upcoming tasks until most of them are up to date. A worker that joins can outdate the whole list.
    fn read_ahead(&self, session: &Session) -> Result<(), Error> {
        let _alone = self.reading_ahead.lock();
        let mut count = MIN_READ_AHEAD;
        while !session.has_ended() {
            let upcoming = self.backlog.lock().upcoming(count);
            if self.refresh(&upcoming)? <= count / 2 {
                break;
            }
            count = MAX_READ_AHEAD.min(2 * count);
        }
        Ok(())
    }

    fn read(&self, name: &Arc<[u8]>) -> Result<Observation, Error> {
        let seen = self
            .retrying(|| self.job.read(slice::from_ref(name)))?
            .swap_remove(0);
        if seen.version == 0 && !self.is_loss_reported.swap(true, Relaxed) {
            warn!(
                "records of this job are gone from the store, so finished tasks may run again and --status may \
                 miss some"
            );
        }
        Ok(seen)
    }

    /// Reads the records of these tasks into the backlog, and returns how many entries were updated.
    fn refresh(&self, tasks: &[Index]) -> Result<usize, Error> {
        if tasks.is_empty() {
            return Ok(0);
        }
        let backlog = self.backlog.lock();
        let names = Vec::from_iter(tasks.iter().map(|index| backlog.name(*index)));
        drop(backlog);
        let seen = self.retrying(|| self.job.read(&names))?;
        let (mut backlog, mut count) = (self.backlog.lock(), 0);
        for (index, seen) in tasks.iter().zip(seen) {
            count += usize::from(backlog.observe(*index, seen));
        }
        if backlog.has_task() {
            self.has_work.notify_all();
        }
        Ok(count)
    }

    /// Repeats a call while the store is unavailable. That is safe, because all writes are conditional.
    fn retrying<T>(&self, call: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        let (began, limit) = (Instant::now(), self.settings.max_outage);
        let mut result = call();
        while let Err(error) = &result {
            if is_final(error) || self.stop.wait_for(jittered(RETRY_PAUSE)) {
                break;
            }
            if began.elapsed() >= limit {
                warn!(
                    "giving up on the store (--max-outage); run the same command again to resume the job"
                );
                break;
            }
            if !self.is_outage_reported.swap(true, Relaxed) {
                warn!("waiting up to {limit:?} for the store: {error}");
            }
            result = call();
            if result.is_ok() && self.is_outage_reported.swap(false, Relaxed) {
                warn!("the store is available again");
            }
        }
        result
    }
}
