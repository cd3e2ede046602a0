//! Makes jobs of the lanes whose step is an update, and handles their progress.

use std::mem;

use super::{Batch, KEYS_PER_NEED, NOT_EXECUTED};
use crate::protocol::placement::KeyBytes;
use crate::redis::execution::evaluation::Evaluation;
use crate::redis::execution::lanes::Lane;
use crate::redis::execution::memory::JobMemory;
use crate::redis::execution::outbox::Outbox;
use crate::redis::execution::task::{Job, KeyTask, Progress, Scope, Task};
use crate::redis::execution::workspace::{Source, Workspace};
use crate::redis::scripts::invocation::NO_KEY;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;

/// A job may always have this many tasks, unless an earlier job of its lane was refused.
const MIN_JOB: usize = 1024;

impl Batch {
    pub(super) fn next_jobs(&mut self) -> Vec<Job> {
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
    pub(super) fn run_without_key(
        &mut self,
        service: &Service,
        lane: Lane,
        effort: Effort,
    ) -> bool {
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

    pub(super) fn finish_update(&mut self, service: &Service, mut lane: Lane, progress: Progress) {
        match progress {
            Progress::Answered(replies) => {
                let least = if lane.was_refused { 1 } else { MIN_JOB };
                (lane.max_job, lane.overtaken) = (least.max(2 * replies.len()), None);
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

    /// Replaces the rest of a lane that cannot run together by smaller stages.
    pub(super) fn take_apart(&mut self, service: &Service, mut lane: Lane) {
        if !self.is_together {
            (lane.max_job, lane.was_refused) = (1, true);
            return self.keep_unfinished(lane);
        }
        let rest = lane.next()..self.stage.end;
        self.stage.end = rest.start;
        let stages = self.commands.apart(rest, service.settings.pipelines);
        self.later_stages.extend(stages.into_iter().rev());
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
    pub(super) fn answer_command(&mut self, lane: &mut Lane, reply: Reply) {
        match (self.count_tasks(lane, 1), reply) {
            (1, reply) => self.answer(lane, reply),
            (_, Reply::Array(replies)) => replies
                .into_iter()
                .for_each(|reply| self.answer(lane, reply)),
            (count, error) => (0..count).for_each(|_| self.answer(lane, error.clone())),
        }
    }
}
