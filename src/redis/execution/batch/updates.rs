//! The updates of a batch: makes jobs of its tasks, and handles their progress.

use super::Batch;
use crate::redis::execution::evaluation::Evaluation;
use crate::redis::execution::memory::JobMemory;
use crate::redis::execution::outbox::Outbox;
use crate::redis::execution::task::{Job, KeyTask, Progress, Scope, Task};
use crate::redis::execution::workspace::{Source, Workspace};
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;

/// A job may always have this many tasks, unless an earlier job of its stage was refused.
const MIN_JOB: usize = 1024;

impl Batch {
    pub(super) fn next_job(&self) -> Job {
        Job::new(self.next_tasks(), JobMemory::new(&self.memory.step))
    }

    /// Returns the tasks for the next job. In a stage that runs together, each command is one task.
    fn next_tasks(&self) -> Vec<KeyTask> {
        if !self.stage.is_together {
            // A script that has moved goes alone.
            let (first, tasks) = (
                &self.waiting()[0].0,
                self.waiting().iter().take(self.stage.max_job),
            );
            return tasks.take_while(|(key, _)| key == first).cloned().collect();
        }
        let (mut tasks, mut next) = (Vec::new(), self.next());
        while next < self.stage.end && tasks.len() < self.stage.max_job {
            let command = self.commands.command_at(next);
            next = command.end;
            tasks.push(match &self.commands.tasks[command] {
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
    pub(super) fn run_without_key(&mut self, service: &Service, effort: Effort) -> bool {
        let (task, memory) = (&self.waiting()[0], JobMemory::new(&self.memory.step));
        let mut evaluation = Evaluation::new(
            service,
            Workspace::new(service.store.per_key(), Source::Nowhere),
            effort,
        );
        let progress = match evaluation.apply_patiently(task, &memory) {
            Ok(mut reply) => {
                let mut outbox = Outbox::default();
                outbox.add(&task.1, &mut reply);
                outbox.send(&service.store.per_key().bus, None);
                Some(Progress::Answered(vec![reply]))
            }
            Err(interrupt) => interrupt.progress(),
        };
        let Some(progress) = progress else {
            return false;
        };
        self.finish_update(progress);
        self.release();
        true
    }

    pub(super) fn finish_update(&mut self, progress: Progress) {
        match progress {
            Progress::Answered(replies) => {
                let least = if self.stage.was_refused { 1 } else { MIN_JOB };
                self.stage.max_job = least.max(2 * replies.len());
                for reply in replies {
                    self.answer_command(reply);
                }
            }
            Progress::Refused => self.take_apart(),
            Progress::Failed(count, error) => self.fail(self.count_tasks(count), &error),
            Progress::NeedsMemory(shortfall) => self.park(shortfall),
            Progress::Moved(key) => {
                let next = self.next();
                self.commands.tasks[next].0 = key;
            }
        }
    }

    /// Lets the rest of the current stage run in smaller parts.
    pub(super) fn take_apart(&mut self) {
        if !self.stage.is_together {
            (self.stage.max_job, self.stage.was_refused) = (1, true);
            return;
        }
        let rest = self.next()..self.stage.end;
        self.stage.end = rest.start;
        self.later_stages
            .extend(self.commands.apart(rest).into_iter().rev());
    }

    /// Returns the number of tasks behind the first `count` tasks of a job.
    fn count_tasks(&self, count: usize) -> usize {
        if !self.stage.is_together {
            return count;
        }
        let commands = 0..count.min(self.waiting().len());
        commands.fold(self.next(), |next, _| self.commands.command_at(next).end) - self.next()
    }

    /// Takes the reply to one task of a job, which may stand for all tasks of a command.
    pub(super) fn answer_command(&mut self, reply: Reply) {
        match (self.count_tasks(1), reply) {
            (1, reply) => self.answer(reply),
            (_, Reply::Array(replies)) => replies.into_iter().for_each(|reply| self.answer(reply)),
            (count, error) => (0..count).for_each(|_| self.answer(error.clone())),
        }
    }
}
