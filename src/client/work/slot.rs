//! `Slot`: the place in which tasks run, and what the thread of a slot does around each attempt.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use log::warn;

use super::backlog::Entry;
use super::desk::{Assignment, Report, Verdict};
use super::files::Files;
use super::job::Job;
use super::outages::Outages;
use super::output::Captured;
use super::record::{Failure, Group, Kept, Run, values};
use super::session::Session;
use crate::base::error::Error;
use crate::protocol::placement::Key;
use crate::sys::{Instant, random_bits, unix_time};

/// One run of the command.
pub struct Attempt<'a> {
    /// The names from the worker's list. There are several only if the command takes groups.
    pub names: Vec<&'a [u8]>,
    /// The position of the first name in that list.
    pub position: usize,
    /// A fencing token, which is larger than the token of every earlier attempt at these tasks.
    pub token: i64,
    /// True if a failure of this attempt is final.
    pub is_last: bool,
    /// The session that has claimed the tasks.
    pub session: &'a Session,
}

/// How an attempt has ended.
pub enum Outcome {
    /// The command has succeeded.
    Done,
    /// The command has failed.
    Failed(Failure),
    /// The command was stopped because its session has ended. That does not count as a failure.
    Stopped,
}

/// A place in which one command runs at a time.
pub trait Slot: Send {
    /// Runs the command. It must be stopped if its session has ended, and be gone before the session has no time left.
    ///
    /// # Errors
    /// An error says that this machine cannot run tasks. The worker then gives its tasks back and ends.
    fn run(&mut self, attempt: &Attempt<'_>) -> Result<Outcome, Error>;

    /// Returns the output of the attempt that has just ended, if its command has started.
    fn output(&self) -> Option<Captured<'_>>;

    /// Passes that output on. `is_refused` is true if it is a result that the store does not keep. The result is
    /// recorded only afterwards, so a crash can repeat what this method has printed, but cannot lose it.
    ///
    /// # Errors
    /// An error has the same effect as in [`run`](Slot::run).
    fn publish(&mut self, attempt: &Attempt<'_>, is_refused: bool) -> Result<(), Error>;
}

/// What all slots of a session share.
pub(super) struct Shift<'a> {
    pub job: &'a Job,
    pub outages: &'a Outages,
    pub session: &'a Session,
    /// The number of the worker.
    pub worker: u64,
    /// The position of the command in the plan.
    pub command: usize,
    pub retries: u32,
    pub max_output: u64,
    pub holds_output: bool,
    pub has_warned: AtomicBool,
}

impl Shift<'_> {
    /// Does an assignment in `slot`, and returns a report for each of its entries.
    pub fn work(&self, assignment: Assignment, slot: &mut impl Slot) -> Result<Vec<Report>, Error> {
        match assignment {
            Assignment::Digest(mut entry) => {
                if !refresh(&mut entry) {
                    self.add_digest(&mut entry);
                }
                Ok(vec![Report::unfinished(entry)])
            }
            Assignment::Run {
                entries,
                failures,
                token,
            } => self.run(entries, failures, token, slot),
        }
    }

    fn run(
        &self,
        mut entries: Vec<Entry>,
        failures: u32,
        token: i64,
        slot: &mut impl Slot,
    ) -> Result<Vec<Report>, Error> {
        // A file may wait for hours after it was listed. If it has changed, it belongs to another task. That is checked
        // only once, or a log that keeps growing would never run.
        let outdated = entries.extract_if(.., |entry| !entry.was_outdated && refresh(entry));
        let mut reports = Vec::from_iter(outdated.map(Report::unfinished));
        // The command may change or remove its file, so the digest comes first if it is sure to be needed.
        for entry in &mut entries {
            if entry
                .input
                .is_some_and(|input| input.deserves_digest(Duration::ZERO))
            {
                self.add_digest(entry);
            }
        }
        // The claim may have taken longer than the session has lasted.
        if entries.is_empty() || self.session.has_ended() {
            reports.extend(entries.into_iter().map(Report::unfinished));
            return Ok(reports);
        }
        let attempt = Attempt {
            names: entries.iter().map(|entry| &entry.name[..]).collect(),
            position: entries[0].position,
            token,
            is_last: failures >= self.retries,
            session: self.session,
        };
        let began = Instant::now();
        let verdict = self.attempt(&attempt, slot)?;
        let time = began.elapsed();
        for (at, mut entry) in entries.into_iter().enumerate() {
            let mut verdict = verdict.clone();
            if let Verdict::Finish(run) = &mut verdict {
                run.held_by = run.held_by.filter(|_| at == 0);
                run.altered = self.altered_stamp(&entry);
                if entry.input.is_some_and(|input| input.deserves_digest(time)) {
                    self.add_digest(&mut entry);
                }
            }
            reports.push(Report { entry, verdict });
        }
        Ok(reports)
    }

    fn attempt(&self, attempt: &Attempt<'_>, slot: &mut impl Slot) -> Result<Verdict, Error> {
        let (started, began) = (unix_time(), Instant::now());
        let failure = match slot.run(attempt)? {
            Outcome::Stopped => return Ok(Verdict::Release),
            Outcome::Done => None,
            Outcome::Failed(failure) => Some(failure),
        };
        let millis = began.elapsed().as_millis() as u64;
        // A task may finish while its worker is suspended. The result counts unless the task has been taken over.
        if self.session.time_left().is_zero() {
            let mut read = self.outages.retry(|| self.job.read(&attempt.names))?;
            if read
                .iter_mut()
                .any(|stored| stored.record.claim_of(&self.session.id).is_none())
            {
                return Ok(Verdict::Release);
            }
        }
        if failure.is_some() && !attempt.is_last {
            slot.publish(attempt, false)?;
            return Ok(Verdict::Retry);
        }
        let output = self
            .job
            .outputs
            .keep(slot.output(), self.max_output, self.outages)?;
        slot.publish(attempt, output.kept == Kept::Nowhere)?;
        Ok(Verdict::Finish(Box::new(Run {
            session: self.session.id.clone(),
            worker: self.worker,
            command: Some(self.command),
            started: started.as_millis() as u64,
            millis,
            failure,
            held_by: (self.holds_output && output.stdout + output.stderr > 0)
                .then_some(self.worker),
            output: Some(output),
            group: (attempt.names.len() > 1).then(|| Group {
                id: random_bits() as u64,
                size: attempt.names.len(),
            }),
            altered: None,
        })))
    }

    /// Returns the stamp of a file that has changed since its attempt began.
    fn altered_stamp(&self, entry: &Entry) -> Option<u64> {
        let stamp = Files::among(values(&entry.name)).stamp()?;
        let Some(before) = entry.input else {
            return Some(stamp);
        };
        if stamp == before.fingerprint.stamp {
            return None;
        }
        // Among several columns, one is often the file that the command writes.
        if values(&entry.name).count() == 1 && !self.has_warned.swap(true, Relaxed) {
            warn!(
                "{} has changed while its task ran; the next run repeats it, unless the command edits most files",
                Key::new(&entry.name)
            );
        }
        Some(stamp)
    }

    fn add_digest(&self, entry: &mut Entry) {
        let files = Files::among(values(&entry.name));
        if let Some(input) = &mut entry.input
            && files.stamp() == Some(input.fingerprint.stamp)
        {
            input.fingerprint.digest = files.digest(|| self.session.has_ended());
        }
    }
}

/// Examines an entry's file again. Returns true if it has changed.
fn refresh(entry: &mut Entry) -> bool {
    let known = entry.input.map(|input| input.fingerprint);
    entry.input = Files::among(values(&entry.name)).examine(known);
    let has_changed = entry.input.map(|input| input.fingerprint) != known;
    entry.was_outdated |= has_changed;
    has_changed
}
