//! `Batch`: runs the tasks of one connection, one [stage](super::order) after another. The keys of a stage proceed
//! together. A batch returns what it [needs](Need), and continues when it has the answer.
//!
//! Again and again, every key takes one of these steps:
//!
//! * A **direct write**, if the store has an operation that does the job, unless the key should join a transaction.
//! * A **read**, which answers the key's next operations as far as they only read.
//! * An **update**, in which the `updater` applies the key's tasks between a read and a conditional write.
//!
//! A stage that runs together has a single lane, all of whose steps are updates.
//!
//! A key whose step lacks memory is parked. Once no other key can proceed, the batch hands out the replies that it has,
//! and waits for the memory of its first unanswered task.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::task::{Poll, ready};
use std::{iter, mem};

use super::evaluation::Evaluation;
use super::lanes::{self, Lane};
use super::memory::{BatchMemory, INCLUDED, JobMemory, Shortfall};
use super::need::{Answer, MAX_SILENCE, Need, StoreCall};
use super::order::{Commands, Stage, Stages};
use super::outbox::Outbox;
use super::task::{Interrupt, Job, KeyTask, Progress, Scope, Task};
use super::updater::Updater;
use super::workspace::{Source, Workspace};
use super::writes::{Direct, is_cluster_fault};
use crate::base::budget::{Shortage, Use};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::{Executed, WriteRequest};
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::operation::Operation;
use crate::redis::scripts::interpreters::BRIEF_RUN;
use crate::redis::scripts::invocation::NO_KEY;
use crate::redis::state::client::Client;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{Reply, TOO_MUCH_DATA};
use crate::redis::workers::Effort;
use crate::store::access::{Found, OPERATION_TIMEOUT, Purpose};
use crate::sys::Instant;

/// The most keys that are read or updated at once.
const KEYS_PER_NEED: usize = 128;

/// A job may always have this many tasks.
const MIN_JOB: usize = 1024;

/// The most bytes of a write that joins a transaction on its key instead of being direct.
const MAX_JOINING: usize = 64 * 1024;

const NOT_EXECUTED: Reply =
    Reply::error("TRYAGAIN the command was not executed, because an earlier command has failed");
const PANICKED: Reply =
    Reply::error("OUTCOMEUNKNOWN a command for this key has panicked; see the node's log");

pub(crate) struct Batch {
    commands: Commands,
    /// The positions of the tasks of the present stage.
    stage: Range<usize>,
    is_together: bool,
    has_one_lane: bool,
    /// The stages after the present one, in reverse order.
    later_stages: Stages,
    /// True once a lane has been given up. The later stages are then given up too.
    has_failed: bool,
    /// The lanes that wait for their next step to be planned.
    lanes: Vec<Lane>,
    /// The lanes that have yet to take their planned step.
    writing: Vec<(Lane, Direct)>,
    reading: Vec<Lane>,
    updating: Vec<Lane>,
    /// The lanes that wait for the answer to a read or an update.
    asking: Vec<Lane>,
    /// The lanes that lack memory, by the positions of their next tasks.
    parked: BTreeMap<usize, Lane>,
    /// The lanes that wait for all earlier tasks, because their next tasks publish or use keys that they did not name.
    held_back: BTreeMap<usize, Lane>,
    replies: Vec<Option<Reply>>,
    /// The number of replies that have been taken.
    taken: usize,
    /// The position of the first task that has not been answered.
    answered: usize,
    memory: BatchMemory,
    /// The bytes that the reads have built or searched, plus the bytes that the output must copy.
    work: usize,
    started: Instant,
}

impl Batch {
    /// Creates a batch. `counts` yields the number of tasks of each command.
    pub fn new(
        client: &Client,
        tasks: Vec<KeyTask>,
        counts: impl ExactSizeIterator<Item = usize>,
    ) -> Batch {
        let (commands, service) = (Commands::new(tasks, counts), &client.service);
        let mut later_stages = commands.stages(service.settings.pipelines, |tasks| {
            can_transact(service, tasks)
        });
        later_stages.reverse();
        Batch {
            replies: vec![None; commands.tasks.len()],
            commands,
            stage: 0..0,
            is_together: false,
            has_one_lane: false,
            later_stages,
            has_failed: false,
            lanes: Vec::new(),
            writing: Vec::new(),
            reading: Vec::new(),
            updating: Vec::new(),
            asking: Vec::new(),
            parked: BTreeMap::new(),
            held_back: BTreeMap::new(),
            started: Instant::now(),
            work: 0,
            taken: 0,
            answered: 0,
            memory: BatchMemory::new(client.memory.sibling()),
        }
    }

    /// Continues until the batch needs something. Returns None once every task has its reply.
    ///
    /// If memory is short or the batch takes long, it returns None as soon as the replies for the next command, which
    /// has `urgent` tasks, can be [taken](Batch::take). [`Need::Memory`] is met by [`poll_memory`](Batch::poll_memory).
    pub fn advance(&mut self, updater: &Updater, effort: Effort, urgent: usize) -> Option<Need> {
        let (service, began) = (&updater.service, Instant::now());
        self.memory.next_command = self.taken..self.taken + urgent;
        loop {
            if effort == Effort::Brief && self.needs_worker(urgent) {
                return Some(Need::Worker);
            }
            let is_short = !self.parked.is_empty() || self.memory.has_large_replies();
            if is_short && self.has_replies(urgent) {
                return None;
            }
            if !self.reading.is_empty() {
                self.asking = self
                    .reading
                    .split_off(self.reading.len().saturating_sub(KEYS_PER_NEED));
                self.asking.reverse();
                let keys = self.asking.iter().map(|lane| self.key(lane).clone());
                self.memory.begin_step();
                return Some(Need::Store(StoreCall::Read {
                    keys: keys.collect(),
                    // `WATCH` has a batch of its own.
                    purpose: match self.commands.tasks[0] {
                        (_, Task::Plain(Operation::Version)) => Purpose::Transaction,
                        _ => Purpose::Value,
                    },
                    deadline: Instant::now() + OPERATION_TIMEOUT,
                    memory: Some(self.memory.step.clone()),
                }));
            }
            if let Some(lane) = self
                .updating
                .pop_if(|lane| *self.commands.tasks[lane.next()].0 == *NO_KEY)
            {
                let is_slow = !self.run_without_key(service, lane, effort);
                if is_slow || (effort == Effort::Brief && began.elapsed() > BRIEF_RUN.time) {
                    return Some(Need::Worker);
                }
            } else if !self.updating.is_empty() {
                return Some(Need::Update(self.next_jobs()));
            } else if !self.lanes.is_empty() {
                let writes = self.plan_steps(updater);
                if !writes.is_empty() {
                    return Some(Need::Store(StoreCall::Write(writes)));
                }
                self.end_step();
            } else if began > self.started + MAX_SILENCE && self.has_replies(urgent) {
                return None;
            } else if let Some(mut lane) = self.held_back.remove(&self.answered) {
                let overtaking =
                    (self.answered..self.stage.end).filter(|index| self.replies[*index].is_some());
                lane.overtaken = Some(
                    overtaking
                        .map(|index| self.commands.tasks[index].0.clone())
                        .collect(),
                );
                self.lanes.push(lane);
            } else if !self.parked.is_empty() {
                return Some(Need::Memory);
            } else {
                let stage = self.later_stages.pop()?;
                self.begin_stage(stage);
            }
        }
    }

    fn begin_stage(&mut self, stage: Stage) {
        self.stage = self.stage.end..self.stage.end + stage.len();
        self.is_together = matches!(stage, Stage::Together(_));
        if self.is_together {
            self.lanes.push(Lane::new(self.stage.clone().collect()));
        } else {
            lanes::divide(&self.commands.tasks, self.stage.clone(), &mut self.lanes);
        }
        self.has_one_lane = self.lanes.len() == 1;
        if self.has_failed {
            for mut lane in mem::take(&mut self.lanes) {
                self.fail(&mut lane, 0, &NOT_EXECUTED);
            }
        }
    }

    /// Replaces the rest of a lane that cannot run together by smaller stages.
    fn take_apart(&mut self, service: &Service, mut lane: Lane) {
        if !self.is_together {
            lane.max_job = 1;
            return self.keep_unfinished(lane);
        }
        let rest = lane.next()..self.stage.end;
        self.stage.end = rest.start;
        if self.commands.command_at(rest.start) == rest {
            return self.later_stages.push(Stage::ByKey(rest.len()));
        }
        let stages = self
            .commands
            .apart(rest, service.settings.pipelines, |tasks| {
                can_transact(service, tasks)
            });
        self.later_stages.extend(stages.into_iter().rev());
    }

    /// Returns true if the batch is too much work for an event loop, unless it can only wait for memory. A worker would
    /// hand such a batch straight back.
    fn needs_worker(&self, urgent: usize) -> bool {
        let has_step =
            !(self.lanes.is_empty() && self.reading.is_empty() && self.updating.is_empty());
        self.work > BRIEF_RUN.memory && (has_step || self.has_replies(urgent))
    }

    /// Waits for the memory of the first parked lanes, and lets them continue.
    pub fn poll_memory(&mut self) -> Poll<Result<(), Shortage>> {
        if self.memory.is_next_reply_too_large() {
            self.refuse_first(TOO_MUCH_DATA);
            return Poll::Ready(Ok(()));
        }
        let count = ready!(self.memory.poll(self.parked.keys().copied()))?;
        let resumed = iter::from_fn(|| self.parked.pop_first()).take(count);
        self.lanes.extend(resumed.map(|(_, lane)| lane));
        Poll::Ready(Ok(()))
    }

    /// Fails the tasks for which [`poll_memory`](Batch::poll_memory) has got no memory.
    pub fn refuse(&mut self, service: &Service, shortage: Shortage) {
        match shortage {
            Shortage::TooLarge(_) if self.is_together => {
                let (first, lane) = self.parked.pop_first().expect("a lane is parked");
                self.memory.forget_shortfall(first);
                self.take_apart(service, lane);
            }
            Shortage::TooLarge(_) => self.refuse_first(shortage.into()),
            Shortage::TimedOut => self.fail_waiting(&shortage.into()),
        }
    }

    fn refuse_first(&mut self, error: Reply) {
        let (_, mut lane) = self.parked.pop_first().expect("a lane is parked");
        self.answer(&mut lane, error);
        self.keep_unfinished(lane);
    }

    /// Gives up the lanes that are held back or wait for memory, because each further attempt could time out too.
    fn fail_waiting(&mut self, error: &Reply) {
        for mut lane in mem::take(&mut self.held_back).into_values() {
            self.fail(&mut lane, 0, error);
        }
        for mut lane in mem::take(&mut self.parked).into_values() {
            self.fail(&mut lane, 1, error);
        }
    }

    fn park(&mut self, lane: Lane, shortfall: Shortfall) {
        let purpose = if self.reads_next(&lane) {
            Use::Buffer
        } else {
            Use::Step
        };
        self.memory.add_shortfall(lane.next(), shortfall, purpose);
        self.parked.insert(lane.next(), lane);
    }

    /// Gives back all memory that the replies do not keep.
    pub fn release(&self) {
        self.memory.release();
    }

    /// Takes the answer to the last need.
    pub fn accept(&mut self, service: &Service, answer: Answer, effort: Effort) {
        let asking = mem::take(&mut self.asking).into_iter();
        match answer {
            Answer::Read(Ok(entries)) => {
                let (now, max_value) = (service.store.date(), service.store.max_value());
                // From here on, only the values that replies keep take memory.
                self.memory.begin_step();
                for (lane, found) in asking.zip(entries) {
                    match found {
                        Found::Entry(entry) => self.finish_read(
                            service,
                            lane,
                            KeyState::new(entry, now, max_value),
                            effort,
                        ),
                        Found::Dropped(length) => self.park(lane, Shortfall(length)),
                    }
                }
            }
            // The other keys are not tried, because each attempt could take until its timeout.
            Answer::Read(Err(error)) => {
                let error = Reply::from(error);
                for mut lane in asking.chain(mem::take(&mut self.reading)) {
                    self.fail(&mut lane, usize::MAX, &error);
                }
                self.fail_waiting(&NOT_EXECUTED);
            }
            Answer::Written(results) => {
                for ((lane, direct), result) in
                    mem::take(&mut self.writing).into_iter().zip(results)
                {
                    self.finish_write(lane, direct, result);
                }
            }
            Answer::Updated(progress) => {
                for (lane, progress) in asking.zip(progress) {
                    self.finish_update(
                        service,
                        lane,
                        progress.unwrap_or(Progress::Failed(usize::MAX, PANICKED)),
                    );
                }
            }
            Answer::Published(_) => unreachable!("a batch publishes nothing"),
        }
        self.end_step();
    }

    /// Gives back memory, unless the batch may have waited for it on behalf of the other planned steps.
    fn end_step(&self) {
        if self.reading.is_empty() && self.updating.is_empty() {
            self.release();
        }
    }

    /// Takes the replies to the next `count` tasks, if all of them have one.
    pub fn take(&mut self, count: usize) -> Option<impl Iterator<Item = Reply>> {
        if !self.has_replies(count) {
            return None;
        }
        self.memory
            .remove_replies(&(self.taken..self.taken + count));
        self.taken += count;
        Some(
            self.replies[self.taken - count..self.taken]
                .iter_mut()
                .filter_map(Option::take),
        )
    }

    fn has_replies(&self, count: usize) -> bool {
        self.taken + count <= self.answered
    }

    fn key(&self, lane: &Lane) -> &KeyBytes {
        &self.commands.tasks[lane.next()].0
    }

    fn next_operation(&self, lane: &Lane) -> Option<&Operation> {
        self.commands.tasks[*lane.waiting().first()?].1.operation()
    }

    fn reads_next(&self, lane: &Lane) -> bool {
        !self.is_together && self.next_operation(lane).is_some_and(Operation::only_reads)
    }

    /// Decides the step of each lane, and returns the direct writes.
    fn plan_steps(&mut self, updater: &Updater) -> Vec<WriteRequest> {
        let (mut writes, lanes) = (Vec::new(), self.lanes.len());
        self.memory.begin_step();
        for lane in mem::take(&mut self.lanes) {
            if self.reads_next(&lane) {
                self.reading.push(lane);
            } else if let Some((write, direct)) = self.plan_direct_write(updater, &lane) {
                writes.reserve_exact(lanes - writes.len());
                writes.push(write);
                self.writing.reserve_exact(lanes - self.writing.len());
                self.writing.push((lane, direct));
            } else {
                self.updating.push(lane);
            }
        }
        self.reserve_for(&mut writes);
        // The lanes are taken from the end. The first commands go first, so that their replies can leave early.
        self.reading
            .sort_unstable_by_key(|lane| Reverse(lane.next()));
        self.updating
            .sort_unstable_by_key(|lane| Reverse(lane.next()));
        writes
    }

    fn plan_direct_write(&self, updater: &Updater, lane: &Lane) -> Option<(WriteRequest, Direct)> {
        if self.is_together {
            return None;
        }
        let (key, indexes) = (self.key(lane), lane.waiting().iter().take(lane.max_direct));
        let tasks = indexes.map(|index| &self.commands.tasks[*index].1);
        let (write, direct) = Direct::plan(&updater.service.store, key, tasks)?;
        // In a round, a large value would take more memory, and deleting an absent key would leave no tombstone.
        if direct.bytes <= MAX_JOINING && !write.is_deletion() && updater.is_in_transaction(key) {
            return None;
        }
        Some((write, direct))
    }

    /// Takes the memory for the planned writes. Parks the lanes that get none, and removes their writes.
    fn reserve_for(&mut self, writes: &mut Vec<WriteRequest>) {
        let sizes = self.writing.iter().map(|(_, direct)| direct.bytes);
        if self
            .memory
            .step
            .take(sizes.filter(|bytes| *bytes > INCLUDED).sum(), Use::Step)
            .is_ok()
        {
            return;
        }
        for ((lane, direct), write) in mem::take(&mut self.writing)
            .into_iter()
            .zip(mem::take(writes))
        {
            match self.memory.step.take(direct.bytes, Use::Step) {
                Ok(()) => {
                    self.writing.push((lane, direct));
                    writes.push(write);
                }
                Err(shortfall) => self.park(lane, shortfall),
            }
        }
    }

    fn finish_write(
        &mut self,
        mut lane: Lane,
        direct: Direct,
        result: Result<Executed, StoreError>,
    ) {
        match result {
            // Some of the increments may still succeed.
            Err(e) if direct.count > 1 && e.kind() == RefusalKind::Overflow => lane.max_direct = 1,
            // The store does not know types, so an update must find out which error is due.
            Err(e) if e.kind() == RefusalKind::NotANumber => lane.max_direct = 0,
            Err(e) if is_cluster_fault(&e) => {
                self.fail(&mut lane, direct.count, &e.into());
                self.fail_waiting(&NOT_EXECUTED);
            }
            result => {
                let indexes = lane.waiting()[..direct.count].iter();
                for reply in
                    direct.replies(indexes.map(|index| &self.commands.tasks[*index].1), result)
                {
                    self.answer(&mut lane, reply);
                }
            }
        }
        self.keep_unfinished(lane);
    }

    fn next_jobs(&mut self) -> Vec<Job> {
        self.memory.begin_step();
        let mut jobs = Vec::new();
        while jobs.len() < KEYS_PER_NEED
            && let Some(lane) = self
                .updating
                .pop_if(|lane| *self.commands.tasks[lane.next()].0 != *NO_KEY)
        {
            let in_line = lane.waiting().iter().zip(self.answered..);
            let in_line = in_line
                .take(lane.max_job)
                .take_while(|(index, next)| *index == next)
                .count();
            let memory = JobMemory::new(&self.memory.step);
            jobs.push(Job::new(
                self.next_tasks(&lane),
                in_line,
                self.overtaken(&lane),
                memory,
            ));
            self.asking.push(lane);
        }
        jobs
    }

    fn overtaken(&self, lane: &Lane) -> Option<Vec<KeyBytes>> {
        self.has_one_lane
            .then(Vec::new)
            .or_else(|| lane.overtaken.clone())
    }

    /// Returns the tasks for a lane's next job. In a stage that runs together, each command is one task.
    fn next_tasks(&self, lane: &Lane) -> Vec<KeyTask> {
        let all = &self.commands.tasks;
        if !self.is_together {
            // A script that has moved goes alone.
            let tasks = lane
                .waiting()
                .iter()
                .take(lane.max_job)
                .map(|index| &all[*index]);
            return tasks
                .take_while(|(key, _)| key == self.key(lane))
                .cloned()
                .collect();
        }
        let (mut tasks, mut next) = (Vec::new(), lane.next());
        while next < self.stage.end && tasks.len() < lane.max_job {
            let command = self.commands.command_at(next);
            next = command.end;
            tasks.push(match &all[command] {
                [only] => only.clone(),
                several => (
                    several[0].0.clone(),
                    Task::Transaction(several.into(), Scope::Command),
                ),
            });
        }
        tasks
    }

    /// Runs a script or a transaction that names no key. Returns false if it needs more effort.
    fn run_without_key(&mut self, service: &Service, lane: Lane, effort: Effort) -> bool {
        self.memory.begin_step();
        let (task, memory) = (
            &self.commands.tasks[lane.next()],
            JobMemory::new(&self.memory.step),
        );
        let mut evaluation = Evaluation::new(
            service,
            Workspace::new(&service.store, Source::Nowhere),
            effort,
        );
        evaluation.set_in_line(
            &task.0,
            lane.next() == self.answered,
            self.overtaken(&lane).as_deref(),
        );
        let progress = match evaluation.apply_patiently(task, &memory) {
            Ok(mut reply) => {
                let mut outbox = Outbox::default();
                outbox.add(&task.1, &mut reply);
                outbox.send(&service.store.bus, None);
                Some(Progress::Answered(vec![reply]))
            }
            Err(interrupt) => interrupt.progress(),
        };
        let Some(progress) = progress else {
            self.updating.push(lane);
            return false;
        };
        self.finish_update(service, lane, progress);
        self.end_step();
        true
    }

    fn finish_update(&mut self, service: &Service, mut lane: Lane, progress: Progress) {
        match progress {
            Progress::Answered(replies) => {
                (lane.max_job, lane.overtaken) = (MIN_JOB.max(2 * replies.len()), None);
                for reply in replies {
                    self.answer_command(&mut lane, reply);
                }
            }
            Progress::Refused => return self.take_apart(service, lane),
            Progress::Failed(count, error) => {
                let count = self.count_tasks(&lane, count);
                self.fail(&mut lane, count, &error);
                // As with reads, each further attempt could take until its timeout.
                for mut other in mem::take(&mut self.updating) {
                    self.fail(&mut other, 0, &error);
                }
                self.fail_waiting(&NOT_EXECUTED);
            }
            Progress::NeedsMemory(shortfall) => return self.park(lane, shortfall),
            Progress::TooEarly => {
                self.held_back.insert(lane.next(), lane);
                return;
            }
            Progress::Moved(key) => self.commands.tasks[lane.next()].0 = key,
        }
        self.keep_unfinished(lane);
    }

    /// Returns the number of tasks behind the first `count` tasks of a lane's job.
    fn count_tasks(&self, lane: &Lane, count: usize) -> usize {
        if !self.is_together {
            return count;
        }
        let commands = 0..count.min(lane.waiting().len());
        commands.fold(lane.next(), |next, _| self.commands.command_at(next).end) - lane.next()
    }

    /// Takes the reply to one task of a job, which may stand for all tasks of a command.
    fn answer_command(&mut self, lane: &mut Lane, reply: Reply) {
        match (self.count_tasks(lane, 1), reply) {
            (1, reply) => self.answer(lane, reply),
            (_, Reply::Array(replies)) => replies
                .into_iter()
                .for_each(|reply| self.answer(lane, reply)),
            (count, error) => (0..count).for_each(|_| self.answer(lane, error.clone())),
        }
    }

    fn keep_unfinished(&mut self, lane: Lane) {
        if !lane.waiting().is_empty() {
            self.lanes.push(lane);
        }
    }

    fn finish_read(
        &mut self,
        service: &Service,
        mut lane: Lane,
        mut state: KeyState,
        effort: Effort,
    ) {
        while let Some(index) = lane.waiting().first()
            && let Some(operation) = self.commands.tasks[*index].1.operation()
            && operation.only_reads()
        {
            let (step, mut paid) = (&self.memory.step, 0);
            let mut cover = |bytes: usize| -> Result<(), Interrupt> {
                step.take(bytes.saturating_sub(paid), Use::Buffer)
                    .map_err(|_| Shortfall(bytes))?;
                paid = bytes;
                Ok(())
            };
            let result = operation.apply(&service.store, &mut state, |bytes| {
                if effort == Effort::Brief && self.work + bytes > BRIEF_RUN.memory {
                    self.work += bytes;
                    return Err(Interrupt::Slow);
                }
                cover(bytes)
            });
            self.work = self
                .work
                .saturating_add(mem::take(&mut state.computed_bytes));
            let reply = match result.and_then(|reply| cover(reply.stored_bytes()).map(|()| reply)) {
                Ok(reply) => reply,
                Err(Interrupt::NeedsMemory(shortfall)) => return self.park(lane, shortfall),
                Err(_) => break,
            };
            service
                .statistics
                .record_reads(mem::take(&mut state.hits), mem::take(&mut state.misses));
            self.answer(&mut lane, reply);
        }
        self.keep_unfinished(lane);
    }

    fn answer(&mut self, lane: &mut Lane, reply: Reply) {
        let index = lane.indexes[lane.done];
        let bytes = reply.stored_bytes() + self.commands.tasks[index].1.published_bytes();
        self.memory.add_reply(index, bytes);
        if !matches!(reply, Reply::Stored(..)) {
            self.work = self.work.saturating_add(bytes);
        }
        self.replies[index] = Some(reply);
        while let Some(Some(_)) = self.replies.get(self.answered) {
            self.answered += 1;
        }
        lane.done += 1;
    }

    /// Answers up to `count` tasks with an error, and gives up the rest of the lane. A later task could be overtaken by
    /// a write that has timed out, and would probably time out as well.
    fn fail(&mut self, lane: &mut Lane, count: usize, error: &Reply) {
        self.has_failed = true;
        for nth in 0..lane.waiting().len() {
            self.answer(
                lane,
                if nth < count {
                    error.clone()
                } else {
                    NOT_EXECUTED
                },
            );
        }
    }
}

fn can_transact(service: &Service, tasks: &[KeyTask]) -> bool {
    service
        .store
        .can_transact(tasks.iter().map(|(key, _)| &key[..]))
}
