//! `Worker`: the threads that work on the tasks of one list.
//!
//! ```text
//! the caller of `add` → Backlog ⇄ the caller of `run`, as the Clerk ⇄ Desk ⇄ a thread for each Slot
//! ```

use std::env;
use std::os::unix::ffi::OsStrExt;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::backlog::{Backlog, Entry, Progress};
use super::clerk::{Clerk, Office};
use super::desk::Desk;
use super::files::Files;
use super::holding::{Holding, Inherited};
use super::job::{BATCH, Job, Stored};
use super::listing::{Lister, Priority, Standing, is_repeatable};
use super::outages::Outages;
use super::plan::{Command, Halt, Plan};
use super::record::{Record, Task, values};
use super::review::{BrokenGroups, Editors};
use super::session::{self, Session};
use super::slot::{Shift, Slot};
use crate::base::error::Error;
use crate::hashing::rendezvous::hash;
use crate::sys::{Condvar, Instant, Mutex, thread};

/// Names are registered at least this often, however slow their files are to examine.
const EXAMINATION_TIME: Duration = Duration::from_millis(200);

/// The options of a worker.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The command, which the job must have [adopted](Job::adopt).
    pub command: Command,
    /// The rule for halting, if it should replace the job's present rule.
    pub halt: Option<Halt>,
    /// The time after which the claims of a dead worker end.
    pub ttl: Duration,
    /// How often a task that has failed is run again.
    pub retries: u32,
    /// True if the tasks that have failed before this worker lists them should run again.
    pub resets_failed: bool,
    /// The most bytes of output that the store keeps for the job.
    pub max_output: u64,
    /// Given if the slots hold their outputs back until [`Worker::print_held`] asks for them.
    pub holding: Option<Holding>,
    /// How long a call is repeated before the worker gives up.
    pub max_outage: Duration,
    /// True if [`Worker::progress`] should keep up with the work of others, which costs reads.
    pub follows_progress: bool,
}

/// Works on the tasks of one list, together with the other workers of the job.
pub struct Worker {
    office: Office,
    settings: Settings,
    /// Found when a record first needs them.
    editors: OnceLock<Editors>,
    /// Notified when the office gets its first lister, and when the worker is stopped.
    has_enrolled: Condvar,
    /// The error that has stopped the worker.
    error: Mutex<Option<Error>>,
}

impl Worker {
    /// Creates a worker with an empty list.
    pub fn new(job: Job, settings: Settings) -> Worker {
        Worker {
            office: Office {
                job,
                outages: Outages::new(settings.max_outage),
                backlog: Mutex::new(Backlog::new(settings.holding.is_some())),
                desk: Desk::new(),
                lister: Mutex::new(None),
            },
            settings,
            editors: OnceLock::new(),
            has_enrolled: Condvar::new(),
            error: Mutex::new(None),
        }
    }

    /// Returns the job.
    pub fn job(&self) -> &Job {
        &self.office.job
    }

    /// Appends names to the list. A name that is listed twice counts once. Waits until another thread has called
    /// [`run`](Worker::run). Only one thread may add names.
    ///
    /// # Errors
    /// Fails if the list is too large, or if the store refuses the names or stays unavailable.
    pub fn add(&self, names: Vec<Vec<u8>>) -> Result<(), Error> {
        let Office {
            job,
            outages,
            backlog,
            desk,
            ..
        } = &self.office;
        let mut entries = backlog.lock().admit(names)?;
        let mut records = self.read(&entries)?;
        while !entries.is_empty()
            && let Some(lister) = self.lister()
        {
            let (began, mut count) = (Instant::now(), 0);
            for (entry, stored) in entries.iter_mut().zip(&records) {
                entry.input = Files::among(values(&entry.name))
                    .examine(lister.known(&stored.record, &entry.name));
                count += 1;
                if began.elapsed() > EXAMINATION_TIME {
                    break;
                }
            }
            let examined = Vec::from_iter(entries.drain(..count));
            let read = Vec::from_iter(records.drain(..count));
            let list = |at: usize, record: &mut Record| {
                let (standing, task) = self.list(&lister, record, &examined[at]);
                (standing, lister.is_alone(task))
            };
            let listed =
                outages.retry(|| job.change_all(&names_of(&examined), read.clone(), list))?;
            let mut backlog = backlog.lock();
            for (entry, (standing, is_from_earlier_run)) in examined.into_iter().zip(listed) {
                backlog.append(entry, standing, is_from_earlier_run);
            }
            desk.wake_clerk();
        }
        Ok(())
    }

    /// Returns the names that [`add`](Worker::add) would leave to be run. It writes nothing, and needs no session.
    ///
    /// # Errors
    /// Fails in the same cases as `add`.
    pub fn preview(&self, names: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Error> {
        let Office {
            job,
            outages,
            backlog,
            ..
        } = &self.office;
        let entries = backlog.lock().admit(names)?;
        let plan = outages.retry(|| job.plan())?;
        let lister = new_lister(plan.newest + 1, String::new(), plan);
        let read = self.read(&entries)?;
        let mut unfinished = Vec::new();
        for (mut entry, mut stored) in entries.into_iter().zip(read) {
            let files = Files::among(values(&entry.name));
            entry.input = files.examine(lister.known(&stored.record, &entry.name));
            let (mut standing, _) = self.list(&lister, &mut stored.record, &entry);
            if let (Standing::Queued(Priority::Compare), Some(input)) =
                (&standing, &mut entry.input)
            {
                input.fingerprint.digest = files.digest(|| false);
                (standing, _) = self.list(&lister, &mut stored.record, &entry);
            }
            if !standing.is_finished() {
                unfinished.push(entry.name.to_vec());
            }
        }
        Ok(unfinished)
    }

    /// Reads the records of new entries, and what else it takes to [`list`](Worker::list) them.
    fn read(&self, entries: &[Entry]) -> Result<Vec<Stored>, Error> {
        let Office { job, outages, .. } = &self.office;
        let read = outages.retry(|| job.read(&names_of(entries)))?;
        let needs_editors = |stored: &Stored| Editors::are_needed_for(&stored.record);
        if self.editors.get().is_none() && read.iter().any(needs_editors) {
            let editors = outages.retry(|| Editors::find(job))?;
            self.editors.get_or_init(|| editors);
        }
        Ok(read)
    }

    fn list<'a>(
        &self,
        lister: &Lister,
        record: &'a mut Record,
        entry: &Entry,
    ) -> (Standing, &'a Task) {
        if let Some((editors, input)) = self.editors.get().zip(entry.input) {
            // Workers that run together complete a task only once.
            let earlier = record.tasks.iter_mut().filter(|task| lister.is_alone(task));
            earlier.for_each(|task| editors.judge(task, input));
        }
        let task = lister.list(record, entry.item());
        let holding = self.settings.holding.as_ref();
        let is_lost = holding.is_some_and(|holding| holding.is_lost(task));
        if self.settings.resets_failed && task.failure().is_some()
            || is_lost && is_repeatable(task, entry.item())
        {
            lister.reopen(task, entry.item());
        }
        (lister.standing(task, entry.item()), task)
    }

    /// Waits for the first session. Returns `None` if the worker is stopped.
    fn lister(&self) -> Option<Lister> {
        let (mut lister, stop) = (self.office.lister.lock(), &self.office.outages.stop);
        self.has_enrolled.wait_while(&mut lister, |lister| {
            lister.is_none() && !stop.is_requested()
        });
        if stop.is_requested() {
            None
        } else {
            lister.clone()
        }
    }

    /// Declares that the list has ended.
    ///
    /// # Errors
    /// Fails if the store refuses a call or stays unavailable.
    pub fn close(&self) -> Result<(), Error> {
        let has_skipped = self.progress().finished_earlier > 0;
        if has_skipped && self.settings.command.group > 1 {
            self.reopen_broken_groups()?;
        }
        // After a stop, `add` has dropped its names.
        if !self.office.outages.stop.is_requested() {
            self.office.backlog.lock().close();
        }
        self.office.desk.wake_clerk();
        Ok(())
    }

    /// Queues the tasks on the list that have shared a result with a task that runs again.
    fn reopen_broken_groups(&self) -> Result<(), Error> {
        let Office {
            job,
            outages,
            backlog,
            ..
        } = &self.office;
        let broken = outages.retry(|| BrokenGroups::find(job))?;
        let Some(lister) = self.lister() else {
            return Ok(());
        };
        let members = backlog.lock().take_finished(&broken.names);
        for batch in members.chunks(BATCH) {
            let names = Vec::from_iter(batch.iter().map(|(entry, _)| &entry.name[..]));
            let reopen = |at: usize, record: &mut Record| {
                let item = batch[at].0.item();
                let task = lister.list(record, item);
                if broken.contain(task) && is_repeatable(task, item) {
                    lister.reopen(task, item);
                }
                lister.standing(task, item)
            };
            let standings = outages.retry(|| job.change_all(&names, job.read(&names)?, reopen))?;
            let mut backlog = backlog.lock();
            for ((entry, _), standing) in batch.iter().zip(standings) {
                if !standing.is_finished() {
                    backlog.uncount_earlier();
                }
                backlog.put_back(entry.clone(), standing);
            }
        }
        Ok(())
    }

    /// Makes [`run`](Worker::run) stop the running tasks, give them back, and return.
    pub fn stop(&self) {
        self.office.outages.stop.request();
        self.office.desk.wake_clerk();
        // Taking the lock ensures that `add` does not miss this notification.
        drop(self.office.lister.lock());
        self.has_enrolled.notify_all();
    }

    /// Like [`stop`](Worker::stop), but `run` returns the first such error.
    pub fn fail(&self, error: Error) {
        self.error.lock().get_or_insert(error);
        self.stop();
    }

    /// Has the held outputs before the position `end` printed, and records that. `print` is called with some inherited
    /// outputs and a position. It must print these and the slots' outputs before that position, in their order.
    ///
    /// # Errors
    /// Fails if `print` does, or if the store refuses a call or stays unavailable.
    pub fn print_held(
        &self,
        end: usize,
        outages: &Outages,
        print: impl FnMut(Vec<Inherited>, usize) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let lister = self.office.lister.lock().clone();
        match self.settings.holding.as_ref().zip(lister) {
            Some((holding, lister)) => holding.print(&self.office, &lister, outages, end, print),
            None => Ok(()),
        }
    }

    /// Counts the tasks on the list.
    pub fn progress(&self) -> Progress {
        let running = self.office.desk.busy();
        Progress {
            running,
            ..self.office.backlog.lock().progress()
        }
    }

    /// Returns the names and the tasks on the list that have failed, on any machine.
    pub fn failures(&self) -> Vec<(Vec<u8>, Task)> {
        self.office.backlog.lock().failures()
    }

    /// Runs tasks until every task on the list has finished on some machine, until the job is halted, or until the
    /// worker is stopped. Returns the plan as the worker has last seen it.
    ///
    /// # Errors
    /// Fails if a slot does, if the job has another command, or if the store refuses a call or stays unavailable.
    pub fn run(&self, slots: &mut [impl Slot]) -> Result<Plan, Error> {
        let Office { job, outages, .. } = &self.office;
        let (mut previous, mut plan) = (None, Plan::default());
        while !outages.stop.is_requested() {
            let enrolled = outages
                .retry(|| job.open_session(self.settings.ttl, &outages.stop))
                .and_then(|session| {
                    let lister = outages.retry(|| self.enroll(&session))?;
                    Ok((session, lister))
                });
            match enrolled {
                Ok((session, lister)) => {
                    // The sessions overlap, or others could find the job without workers and take it for finished.
                    plan = self.run_session(previous.insert(session), lister, slots);
                }
                Err(error) => self.fail(error),
            }
        }
        self.error.lock().take().map_or(Ok(plan), Err)
    }

    /// Enters a session into the plan. The first session also gets the worker its number, and applies its settings.
    fn enroll(&self, session: &Session) -> Result<Lister, Error> {
        let Settings {
            command,
            halt,
            resets_failed,
            ..
        } = &self.settings;
        let earlier = self
            .office
            .lister
            .lock()
            .as_ref()
            .map(|lister| lister.worker);
        let (plan, worker) = self.office.job.change_plan(|plan| {
            // The store may have lost the plan.
            let is_new = plan.commands.is_empty();
            if is_new {
                plan.commands.push(command.clone());
            }
            if plan.commands.last() != Some(command) {
                return Err(Error::Usage(
                    "another worker has given this job another command; use that one, or another job name".into(),
                ));
            }
            if earlier.is_none() || is_new {
                if *resets_failed || halt.is_some() && *halt != plan.halt {
                    plan.resume();
                }
                plan.halt = halt.or(plan.halt);
            }
            let worker = earlier.unwrap_or(plan.newest + 1);
            plan.newest = plan.newest.max(worker);
            plan.sessions.insert(session.id.clone(), worker);
            if earlier.is_none() {
                plan.drop_open_lists(|host| host == session::host());
                plan.open_lists.insert(worker, session::host());
            }
            Ok(worker)
        })?;
        let lister = new_lister(worker, session.id.clone(), plan);
        *self.office.lister.lock() = Some(lister.clone());
        self.has_enrolled.notify_all();
        Ok(lister)
    }

    /// Returns the latest plan when the session has ended and none of its tasks runs any more.
    fn run_session(&self, session: &Session, lister: Lister, slots: &mut [impl Slot]) -> Plan {
        let Office {
            job, outages, desk, ..
        } = &self.office;
        let shift = Shift {
            job,
            outages,
            session,
            worker: lister.worker,
            command: lister.plan.commands.len() - 1,
            retries: self.settings.retries,
            max_output: self.settings.max_output,
            holds_output: self.settings.holding.is_some(),
            has_warned: AtomicBool::new(false),
        };
        let mut clerk = Clerk::new(
            &self.office,
            session,
            lister,
            slots.len(),
            self.settings.command.group,
        );
        let keep_busy = |slot: &mut _| {
            while let Some(assignment) = desk.next() {
                desk.report(shift.work(assignment, slot).unwrap_or_else(|error| {
                    self.fail(error);
                    Vec::new()
                }));
            }
        };
        desk.open();
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for slot in slots {
                match thread::Builder::new().spawn_scoped(scope, || keep_busy(slot)) {
                    Ok(thread) => threads.push(thread),
                    Err(error) => self.fail(Error::Io(error)),
                }
            }
            // If the store has failed, further calls would only delay the exit.
            let mut result = clerk.serve(self.settings.follows_progress);
            desk.close();
            // The results so far should not wait for the tasks that are slow to stop.
            result = result.and_then(|()| clerk.finish());
            if result.is_err() {
                self.stop();
            }
            for thread in threads {
                thread.join().expect("a slot does not panic");
            }
            if let Err(error) = result.and_then(|()| clerk.finish()) {
                self.fail(error);
            }
        });
        clerk.into_plan()
    }
}

fn new_lister(worker: u64, session: String, plan: Plan) -> Lister {
    let directory = env::current_dir().unwrap_or_default();
    Lister {
        worker,
        session,
        host: session::host(),
        directory: hash(directory.as_os_str().as_bytes()) as u32,
        plan,
    }
}

fn names_of(entries: &[Entry]) -> Vec<&[u8]> {
    entries.iter().map(|entry| &entry.name[..]).collect()
}
