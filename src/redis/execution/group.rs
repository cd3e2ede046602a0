//! `Group`: the jobs that wait for the same keys. They share their reads and writes in each *round*.
//!
//! A round on one key is a read and a conditional write. A round on several keys is a transaction of the store. Either
//! way, the tasks count only if the keys are still as they were read, and are tried again if they are not.
//!
//! If the tasks of one key change nothing, they count as having happened at the read. That is not true of a *late* job,
//! which has joined after the read began, so such a job then waits for the next round.
//!
//! The messages of a round are [announced](Announcement) before its writes, and go out before its jobs are answered.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::evaluation::Evaluation;
use super::memory::Shortfall;
use super::need::StoreCall;
use super::outbox::Outbox;
use super::task::{Interrupt, Job, KeyTask, Progress, Scope, Task};
use super::workspace::{Reader, Source, Tally, Workspace};
use super::writes::is_cluster_fault;
use crate::base::collector::Slot;
use crate::base::refusal::StoreError;
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::WriteRequest;
use crate::redis::commands::operation::{OnExpiry, Operation};
use crate::redis::pubsub::announcement::Announcement;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;
use crate::store::Entry;
use crate::store::access::{OPERATION_TIMEOUT, Outcome, Purpose, Seen, Transaction, Turn};
use crate::sys::Instant;

/// A round begins no further job, script or transaction once its scripts have run for this long.
const ROUND_TIME: Duration = Duration::from_millis(10);

/// A round begins no further task once it has computed this many bytes, or has read this many keys.
const BYTES_PER_ROUND: usize = 64 * 1024 * 1024;
const KEYS_PER_ROUND: usize = 8 * 1024;

/// The jobs fail once this many rounds in a row are lost and their time is up. That takes a primary without turns.
const MAX_LOSSES: u32 = 16;

/// The least time for a read, however long the jobs have waited for their round.
const MIN_READ_TIME: Duration = Duration::from_secs(1);

const CONTENDED: Reply = Reply::unavailable(
    "UNAVAILABLE other clients kept changing the key, so the command was not executed",
);

/// A job that waits for its round.
pub(crate) struct Waiting {
    pub job: Job,
    pub since: Instant,
    /// True if it comes from a group that has [given way](super::arrivals).
    pub has_given_way: bool,
    pub progress: Slot<Progress>,
}

/// What a round needs after its tasks have been applied.
pub(crate) enum Applied {
    Done,
    /// The keys that were only read, and the writes. A round on one key has just one write.
    Commit(Vec<Seen>, Vec<WriteRequest>),
    /// The round must start again on a worker.
    Restart,
}

/// What the tasks of a round have come to.
#[derive(Default)]
struct Evaluated {
    /// The progress of the first jobs.
    progress: Vec<Progress>,
    /// A key of the first task that has published.
    publisher: Option<KeyBytes>,
}

/// The result of a round, which counts only if the round commits.
struct Tentative {
    progress: Vec<Progress>,
    tally: Tally,
    announcement: Option<Announcement>,
    has_collection: bool,
    is_on_several_keys: bool,
}

pub(crate) struct Group {
    /// The key under which the updater knows the group.
    pub key: KeyBytes,
    /// The keys that the group has claimed. The claims of waiting jobs are added when those jobs join.
    pub claimed: Vec<KeyBytes>,
    pub jobs: VecDeque<Waiting>,
    /// How many of the last jobs are late.
    pub late_jobs: usize,
    /// The number of rounds in a row that have been lost against other writers.
    pub losses: u32,
    /// The turn of the present round, if it is on one key and needs one.
    pub turn: Option<Turn>,
    /// The version that the present round has read, if it is on one key.
    pub read_version: i64,
    /// How long the last write took to compute.
    pub computing_time: Duration,
    tentative: Option<Tentative>,
    /// This many rounds take only one job. A refused write does not say which of its jobs is to blame.
    single_rounds: usize,
    /// True once a task has wanted a key that it had not named.
    has_strayed: bool,
}

impl Group {
    pub fn new(key: KeyBytes) -> Group {
        Group {
            key,
            claimed: Vec::new(),
            jobs: VecDeque::new(),
            late_jobs: 0,
            losses: 0,
            turn: None,
            read_version: 0,
            computing_time: Duration::ZERO,
            tentative: None,
            single_rounds: 0,
            has_strayed: false,
        }
    }

    /// Returns true if the next round must be a transaction of the store.
    pub fn needs_several_keys(&self) -> bool {
        self.has_strayed || !self.jobs().all(|job| job.is_only_on(&self.key))
    }

    /// Returns the keys that the tasks of the next round name.
    pub fn keys(&self) -> impl Iterator<Item = &KeyBytes> {
        let count = if self.single_rounds > 0 {
            1
        } else {
            usize::MAX
        };
        self.jobs().take(count).flat_map(Job::keys)
    }

    /// Returns the time until which the next round may read.
    pub fn deadline(&self) -> Instant {
        let deadlines = self.jobs.iter().map(|job| job.since + OPERATION_TIMEOUT);
        deadlines.fold(Instant::now() + MIN_READ_TIME, Instant::max)
    }

    /// Returns the read with which a round on one key begins. The jobs pay for the value when they are applied.
    pub fn read(&self) -> StoreCall {
        StoreCall::Read {
            key: self.key.clone(),
            purpose: self.purpose(),
            deadline: self.deadline(),
            memory: None,
        }
    }

    /// Applies as many tasks as fit into a round to the entry that has been read. Blocks only with unlimited effort.
    pub fn apply_to_one_key(
        &mut self,
        service: &Service,
        entry: Option<Entry>,
        effort: Effort,
    ) -> Applied {
        let workspace = Workspace::of_one_key(service.store.per_key(), &self.key, entry);
        if effort == Effort::Brief && workspace.has_remote_value() {
            return Applied::Restart;
        }
        self.read_version = workspace.state(0).version;
        let early_jobs = self.jobs.len() - mem::take(&mut self.late_jobs);
        // The condition does not notice that the value has expired since the read.
        let jobs = if workspace.state(0).has_expired() {
            early_jobs
        } else {
            self.jobs()
                .take_while(|job| job.is_only_on(&self.key))
                .count()
        };
        match self.apply(service, workspace, jobs, effort) {
            Applied::Commit(_, writes) if writes.is_empty() => {
                let tentative = self.tentative.as_mut().expect("the round has been applied");
                tentative.progress.truncate(early_jobs);
                self.finish(service, Ok(Outcome::Committed));
                Applied::Done
            }
            Applied::Commit(seen, mut writes) => {
                writes[0].id = self.turn.map_or(writes[0].id, |turn| turn.write);
                Applied::Commit(seen, writes)
            }
            other => other,
        }
    }

    /// Applies as many tasks as fit into a round, and reads their keys for `transaction`. Blocks.
    pub fn apply_to_several_keys(
        &mut self,
        service: &Service,
        transaction: &Transaction<'_>,
    ) -> Applied {
        let expected = self.keys().cloned().collect();
        let reader = Reader::new(transaction, self.purpose(), self.deadline(), expected);
        let workspace = Workspace::new(service.store.per_key(), Source::Cluster(reader));
        self.apply(service, workspace, self.jobs.len(), Effort::Unlimited)
    }

    fn apply<'a>(
        &mut self,
        service: &'a Service,
        workspace: Workspace<'a>,
        jobs: usize,
        effort: Effort,
    ) -> Applied {
        let (mut evaluation, began) = (Evaluation::new(service, workspace, effort), Instant::now());
        let evaluated = self.evaluate(&mut evaluation, jobs, effort);
        if evaluation.workspace.has_lost_value() {
            self.lose();
            return if self.jobs.is_empty() {
                Applied::Done
            } else {
                Applied::Restart
            };
        }
        let Evaluated {
            mut progress,
            publisher,
        } = match evaluated {
            Ok(evaluated) => evaluated,
            Err(interrupt) => {
                self.has_strayed |= matches!(interrupt, Interrupt::OtherKey);
                return Applied::Restart;
            }
        };
        let (mut workspace, mut announcement) = (evaluation.workspace, None);
        if let Some(key) = publisher
            && workspace.tally.has_writer
        {
            match Announcement::open(
                service.store.per_key(),
                &key,
                &self.outbox(&mut progress).messages,
            ) {
                Ok(opened) => announcement = Some(opened),
                Err(error) => {
                    self.fail(&error);
                    return Applied::Done;
                }
            }
            // Even a write that has changed nothing is made, so that its messages have a place among the key's.
            workspace.mark_changed(&key);
        }
        let (tally, is_on_several_keys) = (workspace.tally, workspace.is_for_several_keys());
        let changes = workspace.into_changes(self.is_watched() || announcement.is_some());
        self.computing_time = began.elapsed();
        self.tentative = Some(Tentative {
            progress,
            tally,
            announcement,
            has_collection: changes.has_collection,
            is_on_several_keys,
        });
        Applied::Commit(changes.seen, changes.writes)
    }

    /// Ends a round with the result of its commit. Blocks if the round publishes, which takes unlimited effort.
    pub fn finish(&mut self, service: &Service, result: Result<Outcome, StoreError>) {
        let mut round = self.tentative.take().expect("the round has been applied");
        if result == Ok(Outcome::Committed) {
            service
                .statistics
                .record_reads(round.tally.hits, round.tally.misses);
            self.outbox(&mut round.progress)
                .send(&service.store.per_key().bus, round.announcement);
            return self.report(round.progress);
        }
        if let Some(announcement) = round.announcement.take()
            && !result
                .as_ref()
                .is_err_and(StoreError::may_have_taken_effect)
        {
            announcement.withdraw();
        }
        match result {
            Ok(_) => self.lose(),
            Err(error) => self.on_refused(round, error),
        }
    }

    fn on_refused(&mut self, round: Tentative, error: StoreError) {
        let is_fault = is_cluster_fault(&error);
        // The additions to a collection fail together, because a round for each of them would take quadratic time.
        let fails_together =
            !round.is_on_several_keys && round.has_collection && self.only_adds(&round.progress);
        if !is_fault && !fails_together {
            // Even a job that was interrupted may have added the keys for which the round is refused.
            if self.jobs.len() > 1 && self.single_rounds == 0 {
                self.single_rounds = round.progress.len().max(1);
                return;
            }
            // Further attempts at the whole job could take quadratic time.
            if self.jobs[0].job.tasks.len() > 1 {
                return self.report(vec![Progress::Refused]);
            }
        }
        let error = Reply::from(error);
        let failed = round.progress.into_iter().map(|progress| match progress {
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
            .jobs()
            .map(|job| Progress::Failed(job.tasks.len(), error.clone()));
        self.report(failed.collect());
    }

    fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter().map(|waiting| &waiting.job)
    }

    /// Returns true if all answered tasks add items. A pop or an `EXPIRE` must not fail with those.
    fn only_adds(&self, progress: &[Progress]) -> bool {
        let jobs = self.jobs().zip(progress);
        let mut tasks = jobs.flat_map(|(job, progress)| &job.tasks[..replies_of(progress).len()]);
        tasks.all(|(_, task)| matches!(task.operation(), Some(Operation::Addition(..))))
    }

    fn is_watched(&self) -> bool {
        self.jobs().any(|job| !job.tasks[0].1.watched().is_empty())
    }

    fn purpose(&self) -> Purpose {
        if self.is_watched() {
            Purpose::Transaction
        } else {
            Purpose::Value
        }
    }

    fn outbox<'a>(&'a self, progress: &'a mut [Progress]) -> Outbox<'a> {
        let mut outbox = Outbox::default();
        for (job, progress) in self.jobs().zip(progress) {
            if let Progress::Answered(replies) = progress {
                for ((_, task), reply) in job.tasks.iter().zip(replies) {
                    outbox.add(task, reply);
                }
            }
        }
        outbox
    }

    /// Applies up to this many jobs. Fails if the round needs more effort or more keys.
    fn evaluate(
        &self,
        evaluation: &mut Evaluation<'_>,
        jobs: usize,
        effort: Effort,
    ) -> Result<Evaluated, Interrupt> {
        let mut round = Evaluated::default();
        round.progress.reserve(jobs);
        for job in self.jobs().take(jobs) {
            let has_several = job.tasks.len() > 1;
            if has_several {
                evaluation.workspace.save();
            }
            let (replies, interrupt) = self.evaluate_job(evaluation, job, &mut round);
            // A wait for memory does not separate joined operations, unless they may never fit together.
            let waits_as_a_whole = matches!(interrupt, Some(Interrupt::NeedsMemory(wanted))
                if wanted.0 <= evaluation.claim() / 2 && are_joined(job.tasks.split_at(replies.len())));
            if has_several {
                evaluation.workspace.keep_if(!waits_as_a_whole);
            }
            match interrupt {
                Some(Interrupt::OtherKey) => return Err(Interrupt::OtherKey),
                Some(Interrupt::Slow) if effort == Effort::Brief => return Err(Interrupt::Slow),
                _ if !replies.is_empty() && !waits_as_a_whole => {
                    round.progress.push(Progress::Answered(replies))
                }
                _ => match interrupt.and_then(Interrupt::progress) {
                    Some(interrupted) => round.progress.push(interrupted),
                    None => break,
                },
            }
        }
        Ok(round)
    }

    /// Returns the replies to the first tasks of a job, and what has interrupted the next task, if anything.
    fn evaluate_job(
        &self,
        evaluation: &mut Evaluation<'_>,
        job: &Job,
        round: &mut Evaluated,
    ) -> (Vec<Reply>, Option<Interrupt>) {
        let mut replies = Vec::with_capacity(job.tasks.len());
        evaluation.workspace.begin_job(&job.memory);
        for task @ (key, own) in &job.tasks {
            let is_first = round.progress.is_empty() && replies.is_empty();
            // Time does not separate the operations of a job, because they may be joined (see `writes`).
            let may_pause = replies.is_empty() || own.operation().is_none();
            let is_full = evaluation.workspace.tally.computed_bytes > BYTES_PER_ROUND
                || (evaluation.workspace.len() > KEYS_PER_ROUND
                    && !are_adjacent(&job.tasks, replies.len()))
                || (self.single_rounds > 0 && replies.is_empty());
            if !is_first && (is_full || (may_pause && evaluation.script_time > ROUND_TIME)) {
                break;
            }
            // An announcement puts the messages of only one key in order. A task on several keys is promised no order.
            let has_other_publisher = round
                .publisher
                .as_ref()
                .is_some_and(|other| other != key && !own.names_other_keys(key));
            evaluation.may_publish = !has_other_publisher;
            // A long run comes first in its round, so that a runaway script holds up no task that is complete.
            let result = if is_first {
                evaluation.apply_patiently(task, &job.memory)
            } else {
                evaluation.apply(task, &job.memory)
            };
            match result {
                Ok(reply) => replies.push(reply),
                // Each attempt reads the values again, so the task asks for all of them and their replies at once.
                Err(Interrupt::NeedsMemory(Shortfall(mut needed))) => {
                    let values = evaluation.workspace.length_of_values(task);
                    // A command is certain to use all its keys.
                    if matches!(own, Task::Transaction(_, Scope::Command)) {
                        needed = needed.max(values);
                    }
                    return (replies, Some(job.memory.foresee(needed, 2 * values).into()));
                }
                Err(interrupt) => return (replies, Some(interrupt)),
            }
            let used = evaluation.workspace.take_last_used().unwrap_or(key);
            if round.publisher.is_none() && own.operation().is_none() {
                let (mut outbox, reply) = (
                    Outbox::default(),
                    replies.last_mut().expect("the task has a reply"),
                );
                outbox.add(own, reply);
                round.publisher = (!outbox.messages.is_empty()).then(|| used.clone());
            }
        }
        (replies, None)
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

    /// Returns the first jobs to their connections.
    fn report(&mut self, progress: Vec<Progress>) {
        self.losses = 0;
        self.single_rounds = self.single_rounds.saturating_sub(1);
        for (job, progress) in self.jobs.drain(..progress.len()).zip(progress) {
            job.progress.fill(Some(progress));
        }
    }
}

/// Returns true if the task at `position` has the same key as the task before it.
fn are_adjacent(tasks: &[KeyTask], position: usize) -> bool {
    position > 0 && tasks[position - 1].0 == tasks[position].0
}

/// Returns true if a later task may inherit an expiry that an earlier task sets.
fn are_joined((earlier, later): (&[KeyTask], &[KeyTask])) -> bool {
    let has = |tasks: &[KeyTask], test: fn(OnExpiry) -> bool| {
        let mut operations = tasks.iter().filter_map(|(_, task)| task.operation());
        operations.any(|operation| test(operation.on_expiry()))
    };
    has(earlier, OnExpiry::may_set) && has(later, |it| it == OnExpiry::Inherits)
}

fn replies_of(progress: &Progress) -> &[Reply] {
    match progress {
        Progress::Answered(replies) => replies,
        _ => &[],
    }
}
