//! Cuts a batch into *stages* of consecutive tasks. A stage begins when the one before it has ended, so the tasks take
//! effect in their order.
//!
//! Consecutive commands on the same key share a stage. If a batch would need several stages to write, it runs
//! *together* instead: its tasks share the rounds of a transaction. That is done only if it saves rounds, and a script
//! that publishes tends to need a round for itself.

use std::ops::Range;

use smallvec::SmallVec;

use super::task::KeyTask;
use crate::redis::commands::operation::Operation;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// This many tasks have the same first key.
    OneKey(usize),
    /// This many tasks may have any keys, and each command takes effect at one instant.
    Together(usize),
}

impl Stage {
    pub fn len(self) -> usize {
        let (Stage::OneKey(length) | Stage::Together(length)) = self;
        length
    }
}

pub(super) type Stages = SmallVec<Stage, 2>;

/// The tasks of a batch, and the commands that they belong to.
pub(super) struct Commands {
    pub tasks: Vec<KeyTask>,
    /// For each task, the position after the last task of its command. It is empty if each command has one task.
    ends: Vec<usize>,
}

impl Commands {
    /// `counts` yields the number of tasks of each command.
    pub fn new(tasks: Vec<KeyTask>, counts: impl ExactSizeIterator<Item = usize>) -> Commands {
        let mut ends = Vec::new();
        if counts.len() < tasks.len() {
            counts.for_each(|count| ends.resize(ends.len() + count, ends.len() + count));
        }
        Commands { tasks, ends }
    }

    /// Returns the positions of the tasks of the command whose first task is at `first`.
    pub fn command_at(&self, first: usize) -> Range<usize> {
        first..self.ends.get(first).copied().unwrap_or(first + 1)
    }

    /// Returns the stages of all tasks. `can_transact` says whether a transaction would work on some of them.
    pub fn stages(&self, can_transact: impl Fn(&[KeyTask]) -> bool) -> Stages {
        let apart = self.apart(0..self.tasks.len());
        if apart.len() == 1 {
            return apart;
        }
        let mut rest = &self.tasks[..];
        let is_costly = |stage: &&Stage| {
            let tasks = rest
                .split_off(..stage.len())
                .expect("the stages cover the tasks");
            let only_reads =
                |(_, task): &KeyTask| task.operation().is_some_and(Operation::only_reads);
            matches!(stage, Stage::Together(_)) || !tasks.iter().all(only_reads)
        };
        let publishers = self.tasks.iter().filter(|(_, task)| task.has_published());
        let rounds = publishers.count().max(1);
        if apart.iter().filter(is_costly).count() > rounds && can_transact(&self.tasks) {
            return Stages::from([Stage::Together(self.tasks.len())]);
        }
        apart
    }

    /// Returns stages for the tasks at these positions in which no two commands need the same transaction.
    pub fn apart(&self, positions: Range<usize>) -> Stages {
        let (mut stages, mut next) = (Stages::new(), positions.start);
        while next < positions.end {
            let stage = self.stage_at(next, positions.end);
            next += stage.len();
            stages.push(stage);
        }
        stages
    }

    /// Returns the stage of the command at `first`. If that command has a single task, the following commands on the
    /// same key belong to its stage, so that they can share a write.
    fn stage_at(&self, first: usize, end: usize) -> Stage {
        let (command, key) = (self.command_at(first), &self.tasks[first].0);
        if command.len() > 1 {
            return Stage::Together(command.len());
        }
        let continues =
            |next: &usize| self.tasks[*next].0 == *key && self.command_at(*next).len() == 1;
        Stage::OneKey((first..end).take_while(continues).count())
    }
}

#[cfg(test)]
mod tests {
    use super::Stage::{OneKey, Together};
    use super::*;
    use crate::protocol::databases::Database;
    use crate::redis::commands::table;
    use crate::redis::execution::task::Task;

    fn stages_of(can_transact: bool, pipeline: &str) -> Vec<Stage> {
        let (mut tasks, mut counts) = (Vec::new(), Vec::new());
        for request in pipeline.split(", ") {
            let words = Vec::from_iter(request.split(' ').map(str::as_bytes));
            let add = |key, operation| tasks.push((key, Task::Plain(operation)));
            let command = table::resolve(&words).unwrap();
            counts.push(
                command
                    .plan(&words[1..], Database::default(), 0, add)
                    .unwrap(),
            );
        }
        Commands::new(tasks, counts.into_iter())
            .stages(|_| can_transact)
            .to_vec()
    }

    #[test]
    fn a_pipeline_runs_together_if_it_would_need_several_stages_to_write() {
        let stages = |pipeline| stages_of(true, pipeline);
        assert_eq!(stages("set a 1, set b 1"), [Together(2)]);
        assert_eq!(stages("get a, set a 1, del a"), [OneKey(3)]);
        assert_eq!(
            stages("get a, set b 1, expire b 1, ttl d"),
            [OneKey(1), OneKey(2), OneKey(1)]
        );
        assert_eq!(stages("get a, mget b c"), [OneKey(1), Together(2)]);
        assert_eq!(stages("set k 0 ex 1 nx, get limit, incr k"), [Together(3)]);
        assert_eq!(stages("hset job id 1, lpush queue job"), [Together(2)]);
        assert_eq!(stages("set a 1, rename b c"), [Together(2)]);
    }

    #[test]
    fn commands_share_a_stage_only_on_one_key_or_in_a_transaction() {
        let pipeline = "set a 1, get a, get b, mget b c, mget c d, get d";
        assert_eq!(
            stages_of(false, pipeline),
            [OneKey(2), OneKey(1), Together(2), Together(2), OneKey(1)]
        );
        assert_eq!(stages_of(true, pipeline), [Together(8)]);
    }
}
