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

mod outcomes;
mod steps;
mod updates;

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::{Poll, ready};
use std::{iter, mem};

use super::lanes::{self, Lane};
use super::memory::{BatchMemory, Shortfall};
use super::need::{Answer, MAX_SILENCE, Need, StoreCall};
use super::order::{Commands, Stage, Stages};
use super::task::{KeyTask, Progress, Task};
use super::updater::Updater;
use super::writes::Direct;
use crate::base::budget::Shortage;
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

const NOT_EXECUTED: Reply = Reply::unavailable(
    "UNAVAILABLE the command was not executed, because an earlier command has failed",
);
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
            service
                .store
                .can_transact(tasks.iter().map(|(key, _)| &key[..]))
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
                let (first, mut lane) = self.parked.pop_first().expect("a lane is parked");
                self.memory.forget_shortfall(first);
                let command = self.commands.command_at(first);
                // A command on several keys is never divided, because readers would see a part of it.
                if command.len() > 1 && command.end == self.stage.end {
                    self.answer_command(&mut lane, shortage.into());
                } else {
                    self.take_apart(service, lane);
                }
            }
            Shortage::TooLarge(_) => self.refuse_first(shortage.into()),
            Shortage::TimedOut => self.fail_waiting(&shortage.into()),
        }
    }

    /// Takes the answer to the last need.
    pub fn accept(&mut self, service: &Service, answer: Answer, effort: Effort) {
        let asking = mem::take(&mut self.asking).into_iter();
        match answer {
            Answer::Read(Ok(entries)) => {
                let now = service.store.date();
                // From here on, only the values that replies keep take memory.
                self.memory.begin_step();
                for (lane, found) in asking.zip(entries) {
                    match found {
                        Found::Entry(entry) => self.finish_read(
                            service,
                            lane,
                            KeyState::new(entry, now, &service.store),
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
}
