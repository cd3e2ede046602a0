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

use super::backlog::{Backlog, Progress};
use super::clerk::{Clerk, Office};
use super::desk::Desk;
use super::holding::{Holding, Inherited};
use super::job::Job;
use super::listing::Lister;
use super::outages::Outages;
use super::plan::{Command, Halt, Plan};
use super::record::Task;
use super::review::Editors;
use super::session::{self, Session};
use super::slot::{Shift, Slot};
use crate::base::error::Error;
use crate::hashing::rendezvous::hash;
use crate::sys::{Condvar, Mutex, thread};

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
    pub(super) office: Office,
    pub(super) settings: Settings,
    /// Found when a record first needs them.
    pub(super) editors: OnceLock<Editors>,
    /// Notified when the office gets its first lister, and when the worker is stopped.
    pub(super) has_enrolled: Condvar,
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
    /// worker is stopped. Returns the plan as the worker has last seen it. `conclude` is called at the end, with the
    /// error if there is one, while the others still take this worker for alive.
    ///
    /// # Errors
    /// Fails if a slot does, if the job has another command, or if the store refuses a call or stays unavailable.
    pub fn run(
        &self,
        slots: &mut [impl Slot],
        conclude: impl FnOnce(Option<&Error>),
    ) -> Result<Plan, Error> {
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
        let error = self.error.lock().take();
        conclude(error.as_ref());
        if error.is_none() && self.progress().is_closed {
            job.free_group_outputs();
        }
        error.map_or(Ok(plan), Err)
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

pub(super) fn new_lister(worker: u64, session: String, plan: Plan) -> Lister {
    let directory = env::current_dir().unwrap_or_default();
    Lister {
        worker,
        session,
        host: session::host(),
        directory: hash(directory.as_os_str().as_bytes()) as u32,
        plan,
    }
}
