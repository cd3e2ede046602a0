//! `Group`: the jobs that wait for one key. They share one read and one conditional write in each *round*.
//!
//! If the tasks change the key, they count only if it still has the entry that was read, and are tried again if it does
//! not. If they change nothing, they count as having happened at the read. That is not true of a *late* job, which has
//! joined after the read began, so such a job then waits for the next round.
//!
//! The messages of a round are [announced](Announcement) before its write, and go out before its jobs are answered.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::evaluation::{Evaluation, Interrupt};
use super::memory::JobMemory;
use super::need::StoreCall;
use super::outbox::Outbox;
use super::task::{Progress, Scope, Task};
use super::writes::{client_write, is_cluster_fault};
use crate::base::collector::Slot;
use crate::base::refusal::StoreError;
use crate::protocol::collections::Kind;
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::{Condition, Executed, Terms, WriteRequest};
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::operation::{Effect, OnExpiry, Operation};
use crate::redis::pubsub::announcement::Announcement;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;
use crate::store::Entry;
use crate::store::access::{OPERATION_TIMEOUT, Purpose, Turn};
use crate::sys::Instant;

/// A round begins no further job, script or transaction once its scripts have run for this long.
const ROUND_TIME: Duration = Duration::from_millis(10);

/// A round begins no further task once it has computed this many bytes.
const BYTES_PER_ROUND: usize = 64 * 1024 * 1024;

/// The jobs fail once this many rounds in a row are lost and their time is up. That takes a primary without turns.
const MAX_LOSSES: u32 = 16;

/// The least time for a read, however long the jobs have waited for their round.
const MIN_READ_TIME: Duration = Duration::from_secs(1);

const CONTENDED: Reply =
    Reply::error("TRYAGAIN other clients kept changing the key, so the command was not executed");

/// A job that waits for its round.
pub(crate) struct Waiting {
    pub tasks: Vec<Task>,
    pub publishers: usize,
    pub memory: JobMemory,
    pub since: Instant,
    pub progress: Slot<Progress>,
}

/// What a round needs after its tasks have been applied.
pub(crate) enum Applied {
    Done,
    Write(Box<WriteRequest>),
    /// The round must start again on a worker.
    TooSlow,
}

/// The result of a round, which counts only if the round's write succeeds.
struct Tentative {
    /// The progress of the first jobs.
    progress: Vec<Progress>,
    state: KeyState,
    announcement: Option<Announcement>,
    /// The kind and the length of the value, if it is a collection.
    collection: Option<(Kind, usize)>,
    began: Instant,
}

pub(crate) struct Group {
    pub key: KeyBytes,
    pub jobs: VecDeque<Waiting>,
    /// How many of the last jobs are late.
    pub late_jobs: usize,
    /// The number of rounds in a row that have been lost against other writers.
    pub losses: u32,
    /// The turn of the present round, if it needs one.
    pub turn: Option<Turn>,
    /// The version that the present round has read.
    pub read_version: i64,
    /// How long the last write took to compute.
    pub computing_time: Duration,
    tentative: Option<Tentative>,
    /// This many rounds take only one task. A refused write does not say which of its tasks is to blame.
    single_rounds: usize,
}

impl Group {
    pub fn new(key: KeyBytes) -> Group {
        Group {
            key,
            jobs: VecDeque::new(),
            late_jobs: 0,
            losses: 0,
            turn: None,
            read_version: 0,
            computing_time: Duration::ZERO,
            tentative: None,
            single_rounds: 0,
        }
    }

    /// Returns the read with which a round begins. The jobs pay for the value when they are applied.
    pub fn read(&self) -> StoreCall {
        let deadlines = self.jobs.iter().map(|job| job.since + OPERATION_TIMEOUT);
        StoreCall::Read {
            keys: vec![self.key.clone()],
            purpose: if self.is_watched() {
                Purpose::Transaction
            } else {
                Purpose::Value
            },
            deadline: deadlines.fold(Instant::now() + MIN_READ_TIME, Instant::max),
            memory: None,
        }
    }

    /// Applies as many tasks as fit into a round to the entry that has been read. Blocks only with unlimited effort.
    pub fn apply(&mut self, service: &Service, entry: Option<Entry>, effort: Effort) -> Applied {
        let exact = entry
            .as_ref()
            .map_or(Condition::NoEntry, |it| Condition::Version(it.version));
        let (had_value, began) = (
            entry.as_ref().is_some_and(|it| !it.is_tombstone()),
            Instant::now(),
        );
        let mut evaluation = Evaluation::new(service, &self.key, entry, effort);
        self.read_version = evaluation.state.version;
        let early_jobs = self.jobs.len() - mem::take(&mut self.late_jobs);
        // The condition does not notice that the value has expired since the read.
        let jobs = if evaluation.state.has_expired() {
            early_jobs
        } else {
            self.jobs.len()
        };
        let Some(mut progress) = self.evaluate(&mut evaluation, jobs, effort) else {
            return Applied::TooSlow;
        };
        let mut state = evaluation.state;
        let (messages, mut announcement) = (self.outbox(&mut progress).messages, None);
        // Even a write that has changed nothing is made, so that its messages have a place among the key's messages.
        if state.has_writer && !messages.is_empty() {
            match Announcement::open(&service.store, Some(&self.key), &messages) {
                Ok(opened) => announcement = Some(opened),
                Err(error) => {
                    self.fail(&error);
                    return Applied::Done;
                }
            }
        }
        if !state.is_changed && announcement.is_none() {
            progress.truncate(early_jobs);
            self.commit(service, progress, &state, None);
            return Applied::Done;
        }
        // To most tasks one tombstone is like another, and like no entry. But a watch and an announcement must notice
        // if the key has been created and deleted again.
        let condition = if had_value || self.is_watched() || announcement.is_some() {
            exact
        } else {
            Condition::Version(0)
        };
        // An expiry that the value keeps is written as a date. If the value expires before the write, the new value
        // is then expired too, and the tasks count as having happened before that.
        let terms = Terms {
            condition: Some(condition),
            ..Terms::default()
        };
        let collection = state.kind().map(|kind| (kind, state.len()));
        let value = state.take_value(&self.key);
        self.computing_time = began.elapsed();
        let mut write = client_write(&service.store, &self.key, value, terms, state.expiry);
        write.id = self.turn.map_or(write.id, |turn| turn.write);
        self.tentative = Some(Tentative {
            progress,
            state,
            announcement,
            collection,
            began,
        });
        Applied::Write(Box::new(write))
    }

    /// Ends a round with the result of its write. Blocks if the round publishes, which takes unlimited effort.
    pub fn finish(&mut self, service: &Service, result: Result<Executed, StoreError>) {
        let Tentative {
            progress,
            state,
            announcement,
            collection,
            began,
        } = self.tentative.take().expect("the round has a write");
        if result
            .as_ref()
            .is_ok_and(|executed| !executed.outcome.is_unmet)
        {
            if let Some((kind, length)) = collection {
                service
                    .slow_keys
                    .record(&self.key, kind, length, began.elapsed());
            }
            return self.commit(service, progress, &state, announcement);
        }
        if let Some(announcement) = announcement
            && !result
                .as_ref()
                .is_err_and(StoreError::may_have_taken_effect)
        {
            announcement.withdraw();
        }
        let Err(error) = result else {
            return self.lose();
        };
        let (tasks, is_fault) = (
            progress.iter().flat_map(replies_of).count(),
            is_cluster_fault(&error),
        );
        // The writes to a collection fail together, because a round for each of them would take quadratic time.
        let fail_together = is_fault || (collection.is_some() && self.only_writes(&progress));
        if tasks > 1 && !fail_together {
            self.single_rounds = tasks;
            return;
        }
        let error = Reply::from(error);
        let failed = progress.into_iter().map(|progress| match progress {
            Progress::Answered(replies) if is_fault => {
                Progress::Failed(replies.len(), error.clone())
            }
            Progress::Answered(replies) => Progress::Answered(vec![error.clone(); replies.len()]),
            unanswered => unanswered,
        });
        self.report(failed.collect());
    }

    /// Ends all jobs with an error. None of their tasks has taken effect.
    pub fn fail(&mut self, error: &Reply) {
        let failed = self
            .jobs
            .iter()
            .map(|job| Progress::Failed(job.tasks.len(), error.clone()));
        self.report(failed.collect());
    }

    /// Returns true if all answered tasks are plain writes, so that none of them reads or makes room.
    fn only_writes(&self, progress: &[Progress]) -> bool {
        let jobs = self.jobs.iter().zip(progress);
        let mut tasks = jobs.flat_map(|(job, progress)| &job.tasks[..replies_of(progress).len()]);
        tasks.all(|task| task.operation().map(Operation::effect) == Some(Effect::Write))
    }

    fn is_watched(&self) -> bool {
        let mut first_tasks = self.jobs.iter().map(|job| &job.tasks[0]);
        first_tasks.any(|task| matches!(task, Task::Transaction(_, Scope::Watching(_))))
    }

    fn outbox<'a>(&'a self, progress: &'a mut [Progress]) -> Outbox<'a> {
        let mut outbox = Outbox::default();
        for (job, progress) in self.jobs.iter().zip(progress) {
            if let Progress::Answered(replies) = progress {
                for (task, reply) in job.tasks.iter().zip(replies) {
                    outbox.add(task, reply);
                }
            }
        }
        outbox
    }

    /// Returns the progress of up to this many jobs, or None if that takes more effort.
    fn evaluate(
        &self,
        evaluation: &mut Evaluation<'_>,
        jobs: usize,
        effort: Effort,
    ) -> Option<Vec<Progress>> {
        let mut progress = Vec::with_capacity(self.jobs.len());
        for job in self.jobs.iter().take(jobs) {
            let (mut replies, mut interrupt) = (Vec::with_capacity(job.tasks.len()), None);
            let before = (job.tasks.len() > 1).then(|| evaluation.state.clone());
            job.memory.begin_run();
            for task in &job.tasks {
                evaluation.may_publish = replies.len() < job.publishers;
                // A long run comes first in its round, so that a runaway script holds up no task that is complete.
                let result = if progress.is_empty() && replies.is_empty() {
                    evaluation.apply_patiently(task, &job.memory)
                } else {
                    // Time does not separate the operations of a job, because they may be joined (see `writes`).
                    let may_pause = replies.is_empty() || task.operation().is_none();
                    let is_full =
                        evaluation.state.computed_bytes > BYTES_PER_ROUND || self.single_rounds > 0;
                    if is_full || (may_pause && evaluation.script_time > ROUND_TIME) {
                        break;
                    }
                    evaluation.apply(task, &job.memory)
                };
                match result {
                    Ok(reply) => replies.push(reply),
                    Err(reason) => {
                        interrupt = Some(reason);
                        break;
                    }
                }
            }
            match interrupt {
                Some(Interrupt::Slow) if effort == Effort::Brief => return None,
                // A wait for memory does not separate joined operations, unless they may never fit together.
                Some(Interrupt::NeedsMemory(wanted))
                    if wanted.0 <= evaluation.claim() / 2
                        && are_joined(job.tasks.split_at(replies.len())) =>
                {
                    evaluation.state = before.expect("joined tasks are several");
                    progress.push(Progress::NeedsMemory(wanted));
                }
                _ if !replies.is_empty() => progress.push(Progress::Answered(replies)),
                _ => match interrupt.and_then(Interrupt::progress) {
                    Some(interrupted) => progress.push(interrupted),
                    None => break,
                },
            }
        }
        Some(progress)
    }

    fn lose(&mut self) {
        self.losses += 1;
        while self.losses >= MAX_LOSSES
            && self
                .jobs
                .front()
                .is_some_and(|job| job.since.elapsed() > OPERATION_TIMEOUT)
        {
            self.jobs
                .drain(..1)
                .for_each(|job| job.progress.fill(Some(Progress::Failed(1, CONTENDED))));
        }
    }

    fn commit(
        &mut self,
        service: &Service,
        mut progress: Vec<Progress>,
        state: &KeyState,
        announcement: Option<Announcement>,
    ) {
        service.statistics.record_reads(state.hits, state.misses);
        self.outbox(&mut progress)
            .send(&service.store.bus, announcement);
        self.report(progress);
    }

    /// Returns the first jobs to their connections.
    fn report(&mut self, progress: Vec<Progress>) {
        self.losses = 0;
        self.single_rounds = self.single_rounds.saturating_sub(1);
        for (job, progress) in self.jobs.drain(..progress.len()).zip(progress) {
            job.progress.fill(Some(progress));
        }
    }
}

/// Returns true if a later task may inherit an expiry that an earlier task sets.
fn are_joined((earlier, later): (&[Task], &[Task])) -> bool {
    let has = |tasks: &[Task], test: fn(OnExpiry) -> bool| {
        tasks
            .iter()
            .filter_map(Task::operation)
            .any(|operation| test(operation.on_expiry()))
    };
    has(earlier, OnExpiry::may_set) && has(later, |it| it == OnExpiry::Inherits)
}

fn replies_of(progress: &Progress) -> &[Reply] {
    match progress {
        Progress::Answered(replies) => replies,
        Progress::Failed(..)
        | Progress::Moved(_)
        | Progress::TooEarly
        | Progress::NeedsMemory(_) => &[],
    }
}
