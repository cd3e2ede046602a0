//! `Batch`: runs the tasks of one connection in their order, one [stage](super::order) after another. A batch returns
//! what it [needs](Need), and continues when it has the answer.
//!
//! A stage on one key proceeds by these steps:
//!
//! * A **direct write**, if the store has an operation that does the job, unless the key should join a transaction.
//! * A **read**, which answers the next operations as far as they only read.
//! * An **update**, in which the `updater` applies the tasks between a read and a conditional write.
//!
//! In a stage that runs together, all steps are updates.
//!
//! If a step lacks memory, the batch is *parked*. It hands out the replies that it has, and then waits for the memory.

mod outcomes;
mod steps;
mod updates;

use std::task::{Poll, ready};

use super::memory::{BatchMemory, Shortfall};
use super::need::{Answer, MAX_SILENCE, Need, StoreCall};
use super::order::{Commands, Stage, Stages};
use super::task::{KeyTask, Progress};
use super::updater::Updater;
use super::writes::Direct;
use crate::base::budget::{Shortage, Use};
use crate::redis::commands::key_state::KeyState;
use crate::redis::scripts::interpreters::BRIEF_RUN;
use crate::redis::scripts::invocation::NO_KEY;
use crate::redis::state::client::Client;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;
use crate::store::access::Found;
use crate::sys::Instant;

const PANICKED: Reply =
    Reply::error("OUTCOMEUNKNOWN a command for this key has panicked; see the node's log");

pub(crate) struct Batch {
    commands: Commands,
    stage: CurrentStage,
    /// The stages after the current one, in reverse order.
    later_stages: Stages,
    /// The direct write whose answer is due.
    writing: Option<Direct>,
    is_parked: bool,
    /// The replies to the first tasks. Those that have been taken are None.
    replies: Vec<Option<Reply>>,
    /// The number of replies that have been taken.
    taken: usize,
    memory: BatchMemory,
    /// The bytes that the reads have built or searched, plus the bytes that the output must copy.
    work: usize,
    started: Instant,
}

struct CurrentStage {
    /// The position after its last task.
    end: usize,
    is_together: bool,
    /// The most operations that one direct write may perform.
    max_direct: usize,
    /// The most tasks in the next job. If each round answers only a few, offering all would take quadratic time.
    max_job: usize,
    /// True once the store has refused a job. Later jobs then begin small, because they may well be refused too.
    was_refused: bool,
}

impl CurrentStage {
    fn new(first: usize, stage: Stage) -> CurrentStage {
        CurrentStage {
            end: first + stage.len(),
            is_together: matches!(stage, Stage::Together(_)),
            max_direct: usize::MAX,
            max_job: usize::MAX,
            was_refused: false,
        }
    }
}

impl Batch {
    /// Creates a batch. `counts` yields the number of tasks of each command.
    pub fn new(
        client: &Client,
        tasks: Vec<KeyTask>,
        counts: impl ExactSizeIterator<Item = usize>,
    ) -> Batch {
        let (commands, store) = (Commands::new(tasks, counts), client.service.store.per_key());
        let mut later_stages =
            commands.stages(|tasks| store.can_transact(tasks.iter().map(|(key, _)| &key[..])));
        later_stages.reverse();
        Batch {
            replies: Vec::with_capacity(commands.tasks.len()),
            commands,
            stage: CurrentStage::new(0, Stage::OneKey(0)),
            later_stages,
            writing: None,
            is_parked: false,
            started: Instant::now(),
            work: 0,
            taken: 0,
            memory: BatchMemory::new(client.memory.sibling()),
        }
    }

    /// Continues until the batch needs something. Returns None once every task has its reply.
    ///
    /// If memory is short or the batch takes long, it returns None as soon as the replies for the next command, which
    /// has `urgent` tasks, can be [taken](Batch::take). [`Need::Memory`] is met by [`poll_memory`](Batch::poll_memory).
    pub fn advance(&mut self, updater: &Updater, effort: Effort, urgent: usize) -> Option<Need> {
        let began = Instant::now();
        loop {
            if effort == Effort::Brief && self.needs_worker(urgent) {
                return Some(Need::Worker);
            }
            let is_short = self.is_parked || self.memory.has_large_replies();
            if is_short && self.has_replies(urgent) {
                return None;
            }
            if self.is_parked {
                return Some(Need::Memory);
            }
            if self.waiting().is_empty() {
                if began > self.started + MAX_SILENCE && self.has_replies(urgent) {
                    return None;
                }
                self.stage = CurrentStage::new(self.next(), self.later_stages.pop()?);
                continue;
            }
            self.memory.begin_step();
            if self.reads_next() {
                return Some(Need::Store(self.read()));
            } else if let Some((write, direct)) = self.plan_direct_write(updater) {
                if let Err(shortfall) = self.memory.step.take(direct.bytes, Use::Step) {
                    self.park(shortfall);
                    self.release();
                    continue;
                }
                self.writing = Some(direct);
                return Some(Need::Store(StoreCall::Write(vec![write])));
            } else if *self.waiting()[0].0 != *NO_KEY {
                return Some(Need::Update(self.next_job()));
            }
            let is_slow = !self.run_without_key(&updater.service, effort);
            if is_slow || (effort == Effort::Brief && began.elapsed() > BRIEF_RUN.time) {
                return Some(Need::Worker);
            }
        }
    }

    /// Returns true if the batch is too much work for an event loop, unless it can only wait for memory. A worker would
    /// hand such a batch straight back.
    fn needs_worker(&self, urgent: usize) -> bool {
        let has_step = !self.is_parked && !self.waiting().is_empty();
        self.work > BRIEF_RUN.memory && (has_step || self.has_replies(urgent))
    }

    /// Waits for the memory that the parked batch lacks.
    pub fn poll_memory(&mut self) -> Poll<Result<(), Shortage>> {
        ready!(self.memory.poll())?;
        self.is_parked = false;
        Poll::Ready(Ok(()))
    }

    /// Fails the tasks for which [`poll_memory`](Batch::poll_memory) has got no memory.
    pub fn refuse(&mut self, shortage: Shortage) {
        self.is_parked = false;
        match shortage {
            Shortage::TooLarge(_) if self.stage.is_together => {
                self.memory.forget_shortfall();
                let command = self.commands.command_at(self.next());
                // A command on several keys is never divided, because readers would see a part of it.
                if command.len() > 1 && command.end == self.stage.end {
                    self.answer_command(shortage.into());
                } else {
                    self.take_apart();
                }
            }
            Shortage::TooLarge(_) => self.answer(shortage.into()),
            Shortage::TimedOut => self.fail(1, &shortage.into()),
        }
    }

    /// Takes the answer to the last need.
    pub fn accept(&mut self, service: &Service, answer: Answer, effort: Effort) {
        match answer {
            Answer::Read(Ok(found)) => {
                // From here on, only the values that replies keep take memory.
                self.memory.begin_step();
                match found {
                    Found::Entry(entry) => {
                        let state = KeyState::new(
                            entry,
                            service.store.date(),
                            service.store.value_limits(),
                        );
                        self.finish_read(service, state, effort);
                    }
                    Found::Dropped(length) => self.park(Shortfall(length)),
                }
            }
            Answer::Read(Err(error)) => self.fail(usize::MAX, &error.into()),
            Answer::Written(mut results) => self.finish_write(results.swap_remove(0)),
            Answer::Updated(progress) => {
                self.finish_update(progress.unwrap_or(Progress::Failed(usize::MAX, PANICKED)))
            }
            Answer::Published(_) | Answer::Log(_) => unreachable!("a batch makes no such call"),
        }
        self.release();
    }

    /// Takes the replies to the next `count` tasks, if all of them have one.
    pub fn take(&mut self, count: usize) -> Option<impl Iterator<Item = Reply>> {
        if !self.has_replies(count) {
            return None;
        }
        let tasks = self.taken..self.taken + count;
        self.memory.remove_replies(&tasks);
        self.taken = tasks.end;
        Some(self.replies[tasks].iter_mut().filter_map(Option::take))
    }

    fn has_replies(&self, count: usize) -> bool {
        self.taken + count <= self.replies.len()
    }
}
