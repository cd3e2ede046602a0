//! `Clerk`: claims tasks for the slots of one session, records their results, and watches the other workers.
//!
//! It works in *rounds*. A round reads the records of all reports and of the next tasks, and writes them in one batch.
//! A slot normally waits for the round that records its result. While tasks are quick, the clerk claims some
//! in advance, so that the slots do not wait and the batches grow.

use std::mem::{replace, take};
use std::time::Duration;

use log::warn;

use super::backlog::{Backlog, Entry};
use super::desk::{Assignment, Desk, Load, Report, Verdict};
use super::halting::Halting;
use super::job::{Job, Stored};
use super::listing::{Lister, Priority, Standing};
use super::outages::Outages;
use super::plan::{Halt, Limit, Plan};
use super::record::{Record, State, Task};
use super::session::Session;
use crate::base::error::Error;
use crate::sys::{Instant, Mutex};

/// A command is quick if it succeeds within this time.
const QUICK: Duration = Duration::from_millis(50);

/// The longest pause between two rounds. A crash repeats the quick commands of this time.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// How many assignments are claimed in advance for each quick result of a round, and at most.
const SPARES_PER_RESULT: usize = 3;
const MAX_SPARES: usize = 512;

/// The spares are given back after this time without a quick result, because other machines could run them.
const SPARE_TIME: Duration = Duration::from_millis(300);

/// The most records that a round reads in addition, after it has found the queue out of date.
const MAX_READ_AHEAD: usize = 4_096;

/// The pause between two looks at the plan and at the tasks of other workers, and what each task adds to it.
const POLL_PAUSE: Duration = Duration::from_millis(100);
const POLL_PAUSE_PER_TASK: Duration = Duration::from_micros(250);

/// The most tasks of each kind in one such look.
const SURVEY: usize = 1_000;

/// An idle worker replaces a session of this age, so that no workers wait for each other forever. They could if the
/// store has lost their results and shows their old claims again, which is possible with `--sync interval`.
const MAX_IDLE_SESSION: Duration = Duration::from_mins(1);

/// What a round does with an entry, besides listing it.
enum Step {
    Record(Verdict),
    /// Claim the task if a slot needs it, and if its priority is no worse than the queue has said.
    Claim(Priority),
    /// Learn how far the task has got. It had this standing before.
    Look(Standing),
}

/// Where an entry goes after a round.
enum Next {
    Backlog(Standing),
    Run { failures: u32 },
    Digest,
}

/// What a clerk shares with the other threads of its worker.
pub(super) struct Office {
    pub job: Job,
    pub outages: Outages,
    /// Never held during a call.
    pub backlog: Mutex<Backlog>,
    pub desk: Desk,
    /// The lister of the latest session, with the latest plan. Never held during a call.
    pub lister: Mutex<Option<Lister>>,
}

pub(super) struct Clerk<'a> {
    office: &'a Office,
    session: &'a Session,
    lister: Lister,
    slots: usize,
    /// The most names on one command line.
    group: usize,
    /// The reports whose records somebody else has changed first.
    unrecorded: Vec<Report>,
    read_ahead: usize,
    last_quick_result: Instant,
    /// The positions at which the surveys of the other workers' tasks and of the queue go on.
    next_elsewhere: usize,
    next_queued: usize,
    halting: Halting,
    has_reported_loss: bool,
}

impl<'a> Clerk<'a> {
    pub fn new(
        office: &'a Office,
        session: &'a Session,
        lister: Lister,
        slots: usize,
        group: usize,
    ) -> Clerk<'a> {
        Clerk {
            office,
            session,
            lister,
            slots,
            group,
            unrecorded: Vec::new(),
            read_ahead: 0,
            last_quick_result: Instant::now(),
            next_elsewhere: 0,
            next_queued: 0,
            halting: Halting::default(),
            has_reported_loss: false,
        }
    }

    /// Makes rounds until the session ends. Stops the worker when its list is finished or the job is halted.
    pub fn serve(&mut self, follows_progress: bool) -> Result<(), Error> {
        let Office {
            backlog,
            desk,
            outages,
            ..
        } = self.office;
        let (began, mut next_poll) = (Instant::now(), Instant::now() + POLL_PAUSE);
        while !self.session.has_ended() {
            if Instant::now() >= next_poll {
                let pause = self.poll(follows_progress)?;
                next_poll = Instant::now() + pause;
            }
            if self.lister.plan.is_halted {
                desk.withdraw(0);
            } else if self.last_quick_result.elapsed() > SPARE_TIME {
                desk.withdraw(self.slots);
            }
            let (reports, load) = desk.collect();
            let wanted = self.wanted(&reports, load);
            let (assigned, is_behind) = self.round(reports, wanted)?;

            let is_idle = load.busy + load.ready + assigned + self.unrecorded.len() == 0;
            let stops_at_once = matches!(self.lister.plan.halt, Some(Halt::Now(..)));
            let must_halt = self.lister.plan.is_halted && (stops_at_once || is_idle);
            if must_halt || self.is_finished()? {
                outages.stop.request();
            } else if is_idle && backlog.lock().queued() == 0 && began.elapsed() > MAX_IDLE_SESSION
            {
                self.session.end();
            } else if !is_behind && self.unrecorded.is_empty() {
                desk.rest(ROUND_PAUSE.min(next_poll.saturating_duration_since(Instant::now())));
            }
        }
        Ok(())
    }

    /// Records the results that are left when the session has ended. Its other claims end with its lock.
    pub fn finish(&mut self) -> Result<(), Error> {
        let (mut reports, _) = self.office.desk.collect();
        for Report { entry, .. } in
            reports.extract_if(.., |report| matches!(report.verdict, Verdict::Release))
        {
            self.office
                .backlog
                .lock()
                .put_back(entry, Standing::Queued(Priority::Urgent));
        }
        self.round(reports, 0)?;
        while !self.unrecorded.is_empty() {
            self.round(Vec::new(), 0)?;
        }
        Ok(())
    }

    pub fn into_plan(self) -> Plan {
        self.lister.plan
    }

    /// Returns how many assignments the next round should make.
    fn wanted(&mut self, reports: &[Report], load: Load) -> usize {
        let quick = reports
            .iter()
            .filter(|report| report.has_succeeded_within(QUICK))
            .count()
            / self.group;
        if quick > 0 {
            self.last_quick_result = Instant::now();
        }
        if self.lister.plan.is_halted {
            return 0;
        }
        let capacity = match self.lister.plan.pending_halt() {
            // A percentage needs the end of the list.
            Some((_, Limit::Percent(_))) if !self.office.backlog.lock().progress().is_closed => 0,
            // A spare could start before the result that halts the job is counted.
            Some(_) => self.slots,
            None => self.slots + MAX_SPARES.min(SPARES_PER_RESULT * quick),
        };
        capacity.saturating_sub(load.busy + load.ready)
    }

    /// Records `reports`, and makes up to `wanted` assignments. Returns their number, and whether another round could
    /// make more of them at once.
    fn round(&mut self, reports: Vec<Report>, wanted: usize) -> Result<(usize, bool), Error> {
        self.report_end_of_list()?;
        let reports = take(&mut self.unrecorded).into_iter().chain(reports);
        let mut steps =
            Vec::from_iter(reports.map(|report| (report.entry, Step::Record(report.verdict))));
        let mut backlog = self.office.backlog.lock();
        let claims = (wanted * self.group).min(self.claimable(&backlog));
        if claims > 0 {
            for (entry, standing) in backlog.take_next(claims + self.read_ahead) {
                let Standing::Queued(priority) = standing else {
                    unreachable!("the next tasks are queued");
                };
                steps.push((entry, Step::Claim(priority)));
            }
        }
        drop(backlog);

        let assignments = self.exchange(steps, claims)?;
        let assigned = assignments.len();
        if self.lister.plan.is_halted {
            self.unrecorded
                .extend(assignments.into_iter().flat_map(Assignment::decline));
            return Ok((0, false));
        }
        let is_behind = assigned < wanted && self.claimable(&self.office.backlog.lock()) > 0;
        // A worker that joins can outdate the whole queue, and so does a worker that has run its share.
        self.read_ahead = if is_behind {
            MAX_READ_AHEAD.min(2 * self.read_ahead + 8)
        } else {
            self.read_ahead / 2
        };
        self.office
            .desk
            .assign(assignments, wanted.saturating_sub(self.slots) / 2);
        Ok((assigned, is_behind))
    }

    /// Tells the job once that it has all of this worker's names.
    fn report_end_of_list(&mut self) -> Result<(), Error> {
        let Office {
            job,
            outages,
            backlog,
            ..
        } = self.office;
        let worker = self.lister.worker;
        if self.lister.plan.open_lists.contains_key(&worker) && backlog.lock().progress().is_closed
        {
            (self.lister.plan, _) =
                outages.retry(|| job.change_plan(|plan| Ok(plan.open_lists.remove(&worker))))?;
        }
        Ok(())
    }

    /// Returns the number of queued tasks. While the list goes on, those that would not fill a group do not count.
    fn claimable(&self, backlog: &Backlog) -> usize {
        let queued = backlog.queued();
        if backlog.progress().is_closed {
            queued
        } else {
            queued - queued % self.group
        }
    }

    /// Takes all steps in one read and one write, with up to `claims` claims.
    fn exchange(
        &mut self,
        steps: Vec<(Entry, Step)>,
        claims: usize,
    ) -> Result<Vec<Assignment>, Error> {
        let Office {
            job,
            outages,
            backlog,
            ..
        } = self.office;
        let names = Vec::from_iter(steps.iter().map(|(entry, _)| &entry.name[..]));
        let results = outages.retry(|| {
            let read = job.read(&names)?;
            self.mention_loss(&read);
            let mut claims = claims;
            job.change(&names, read, |at, record| {
                self.take_step(record, &steps[at], &mut claims)
            })
        })?;

        let mut assignments = Vec::new();
        let mut backlog = backlog.lock();
        for ((entry, step), result) in steps.into_iter().zip(results) {
            match (result, step) {
                (None, Step::Record(verdict)) => self.unrecorded.push(Report { entry, verdict }),
                (None, Step::Claim(priority)) => {
                    backlog.put_back(entry, Standing::Queued(priority))
                }
                (None, Step::Look(standing)) => backlog.put_back(entry, standing),
                (Some((Next::Backlog(standing), _)), step) => {
                    if let Step::Record(Verdict::Finish(run)) = step {
                        self.halting.note(&run, &self.lister);
                    }
                    backlog.put_back(entry, standing);
                }
                (Some((Next::Digest, _)), _) => assignments.push(Assignment::Digest(entry)),
                (Some((Next::Run { failures }, version)), _) => match assignments.last_mut() {
                    Some(Assignment::Run {
                        entries,
                        failures: theirs,
                        token,
                    }) if entries.len() < self.group && *theirs == failures => {
                        entries.push(entry);
                        *token = version.max(*token);
                    }
                    _ => assignments.push(Assignment::Run {
                        entries: vec![entry],
                        failures,
                        token: version,
                    }),
                },
            }
        }
        let progress = backlog.progress();
        drop(backlog);
        self.halting
            .count(job, outages, &mut self.lister, progress)?;
        Ok(assignments)
    }

    fn mention_loss(&mut self, read: &[Stored]) {
        if read.iter().any(|stored| stored.version == 0)
            && !replace(&mut self.has_reported_loss, true)
        {
            warn!(
                "records of this job are gone from the store, so finished tasks may run again and results may be \
                 missing"
            );
        }
    }

    /// Edits a record for one step. Taking a step twice has the effect of taking it once.
    fn take_step(
        &self,
        record: &mut Record,
        (entry, step): &(Entry, Step),
        claims: &mut usize,
    ) -> Next {
        if let Step::Record(verdict) = step
            && let Some(task) = record.claim_of(&self.session.id)
        {
            self.end_claim(task, entry, verdict);
        }
        let task = self.lister.list(record, entry.item());
        match (step, self.lister.standing(task, entry.item())) {
            (Step::Claim(expected), Standing::Queued(priority))
                if priority <= *expected && *claims > 0 =>
            {
                *claims -= 1;
                if priority == Priority::Compare {
                    return Next::Digest;
                }
                self.lister.claim(task, entry.item());
                Next::Run {
                    failures: task.failures,
                }
            }
            (_, standing) => Next::Backlog(standing),
        }
    }

    fn end_claim(&self, task: &mut Task, entry: &Entry, verdict: &Verdict) {
        let (state, has_failed) = match verdict {
            Verdict::Release => (State::Waiting, false),
            Verdict::Retry => (State::Waiting, true),
            Verdict::Finish(run) => {
                // The file may have got its digest since the claim.
                task.file = entry.input.map(|input| input.fingerprint);
                (State::Finished(*run.clone()), run.failure.is_some())
            }
        };
        task.state = state;
        if has_failed {
            task.failures = task.failures.saturating_add(1);
            let own = task
                .listings
                .iter_mut()
                .filter(|listing| listing.worker == self.lister.worker);
            own.for_each(|listing| listing.failures += 1);
        }
    }

    /// Reads the plan and some tasks of other workers. Returns the time until the next poll.
    fn poll(&mut self, follows_progress: bool) -> Result<Duration, Error> {
        let Office {
            job,
            outages,
            backlog,
            lister,
            ..
        } = self.office;
        let plan = outages.retry(|| job.plan())?;
        if !plan.sessions.contains_key(&self.session.id) {
            // The store has lost the plan or the lock. The next session enters this worker again.
            self.session.end();
            return Ok(POLL_PAUSE);
        }
        let has_peers = plan.sessions.len().max(self.lister.plan.sessions.len()) > 1;
        self.lister.plan = plan;
        *lister.lock() = Some(self.lister.clone());

        let mut backlog = backlog.lock();
        let mut watched = backlog.take_elsewhere(self.next_elsewhere, SURVEY);
        self.next_elsewhere = position_after(&watched);
        if follows_progress && has_peers {
            let queued = backlog.take_queued(self.next_queued, SURVEY);
            self.next_queued = position_after(&queued);
            watched.extend(queued);
        }
        drop(backlog);
        let pause = POLL_PAUSE + POLL_PAUSE_PER_TASK * watched.len() as u32;
        self.look_at(watched)?;
        Ok(pause)
    }

    fn is_finished(&mut self) -> Result<bool, Error> {
        let backlog = &self.office.backlog;
        if !backlog.lock().is_finished() {
            return Ok(false);
        }
        // Somebody may have asked for the failed tasks to be retried.
        let failed = backlog.lock().take_failed();
        self.look_at(failed)?;
        Ok(backlog.lock().is_finished())
    }

    fn look_at(&mut self, entries: Vec<(Entry, Standing)>) -> Result<(), Error> {
        let steps = entries
            .into_iter()
            .map(|(entry, standing)| (entry, Step::Look(standing)));
        self.exchange(steps.collect(), 0).map(drop)
    }
}

/// Returns the position at which a survey goes on. It starts again if it has not been full.
fn position_after(survey: &[(Entry, Standing)]) -> usize {
    survey
        .get(SURVEY - 1)
        .map_or(0, |(last, _)| last.position + 1)
}
