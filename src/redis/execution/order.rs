//! Decides which tasks of a connection may run at the same time.
//!
//! A batch is cut into *stages* of consecutive tasks, and a stage begins when the one before it has ended. Tasks of one
//! kind can share a stage in which each key proceeds by itself. If a batch would need several such stages to write, it
//! runs *together* instead: its tasks keep their order, and share the rounds of a transaction.
//! That is done only if it saves rounds, and a script that publishes tends to need a round for itself.

use std::ops::Range;

use smallvec::SmallVec;

use super::task::{KeyTask, Task};
use crate::protocol::collections;
use crate::redis::commands::operation::{Effect, Operation};
use crate::redis::scripts::lua::Sha;
use crate::redis::state::service::Pipelines;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// This many tasks keep their order only within each key.
    ByKey(usize),
    /// This many tasks keep their order, and each command takes effect at one instant.
    Together(usize),
}

impl Stage {
    pub fn len(self) -> usize {
        let (Stage::ByKey(length) | Stage::Together(length)) = self;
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

#[derive(Clone, Copy, PartialEq)]
enum Kind<'a> {
    Operation(Effect),
    /// An addition to a list, a set or a sorted set, where a reader may find the name of a key that was just written.
    Naming,
    /// Each script is a kind of its own, because one script often writes what another then unlocks.
    Script(&'a Sha),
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
    pub fn stages(&self, mode: Pipelines, can_transact: impl Fn(&[KeyTask]) -> bool) -> Stages {
        let apart = self.apart(0..self.tasks.len(), mode);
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
    pub fn apart(&self, positions: Range<usize>, mode: Pipelines) -> Stages {
        let (mut stages, mut next, mut last_kind) = (Stages::new(), positions.start, None);
        while next < positions.end {
            let tasks = &self.tasks[self.run_at(next, positions.end)];
            let is_one_command = self.command_at(next).len() > 1;
            let kind = if is_one_command || mode == Pipelines::Ordered {
                None
            } else {
                kind_of_all(tasks)
            };
            match stages.last_mut() {
                Some(Stage::ByKey(length)) if kind.is_some() && kind == last_kind => {
                    *length += tasks.len()
                }
                _ if is_one_command => stages.push(Stage::Together(tasks.len())),
                _ => stages.push(Stage::ByKey(tasks.len())),
            }
            (next, last_kind) = (next + tasks.len(), kind);
        }
        stages
    }

    /// Returns the command at `first`, together with the following commands that are on the same single key. These are
    /// never separated, so that they can share a write.
    fn run_at(&self, first: usize, end: usize) -> Range<usize> {
        let (command, key) = (self.command_at(first), &self.tasks[first].0);
        if command.len() > 1 {
            return command;
        }
        let continues =
            |next: &usize| self.tasks[*next].0 == *key && self.command_at(*next).len() == 1;
        first..command.end + (command.end..end).take_while(continues).count()
    }
}

/// Returns the kind that all these tasks have, unless they differ or may use keys that they do not name.
fn kind_of_all(tasks: &[KeyTask]) -> Option<Kind<'_>> {
    let mut kinds = tasks.iter().map(|(key, task)| match task {
        _ if task.may_use_other_keys(key) => None,
        Task::Plain(_) if may_name_key(task) => Some(Kind::Naming),
        Task::Plain(operation) => Some(Kind::Operation(operation.effect())),
        Task::Script(invocation) => Some(Kind::Script(&invocation.cached.script.sha)),
        Task::Transaction(tasks, _) => kind_of_all(tasks),
        Task::Publish(_) => None,
    });
    let first = kinds.next()??;
    kinds.all(|kind| kind == Some(first)).then_some(first)
}

fn may_name_key(task: &Task) -> bool {
    matches!(task, Task::Plain(Operation::Addition(kind, ..)) if *kind != collections::Kind::Hash)
}

/// Returns where one key's part stands in a `per-key` transaction, given its tasks with their positions.
///
/// A part is atomic, so it has to pass the other keys' commands that lie between its own. It stands at its last
/// deletion or writing script, which may release a lock, or at its last addition that [may name a key](may_name_key).
/// Otherwise it stands at its first write or its first read.
pub(super) fn position_of_part(tasks: &[(usize, Task)]) -> usize {
    let effect = |task: &Task| match task {
        Task::Plain(operation) => operation.effect(),
        Task::Script(script) if !script.is_read_only && !script.keys.is_empty() => Effect::Deletion,
        _ => Effect::Read,
    };
    let release = tasks
        .iter()
        .rfind(|(_, task)| effect(task) == Effect::Deletion || may_name_key(task));
    let write = tasks.iter().find(|(_, task)| effect(task) == Effect::Write);
    release
        .or(write)
        .or(tasks.first())
        .map_or(0, |(position, _)| *position)
}

#[cfg(test)]
mod tests {
    use super::Stage::{ByKey, Together};
    use super::*;
    use crate::protocol::databases::Database;
    use crate::redis::commands::table;

    fn stages_of(mode: Pipelines, can_transact: bool, pipeline: &str) -> Vec<Stage> {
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
            .stages(mode, |_| can_transact)
            .to_vec()
    }

    #[test]
    fn a_pipeline_runs_together_if_it_would_need_several_stages_to_write() {
        let stages = |pipeline| stages_of(Pipelines::ByKind, true, pipeline);
        assert_eq!(stages("set a 1, incr b, expire b 1"), [ByKey(3)]);
        assert_eq!(stages("get a, set a 1, del a"), [ByKey(3)]);
        assert_eq!(
            stages("get a, set b 1, set c 1, ttl d"),
            [ByKey(1), ByKey(2), ByKey(1)]
        );
        assert_eq!(stages("get a, mget b c"), [ByKey(1), Together(2)]);
        assert_eq!(stages("set k 0 ex 1 nx, get limit, incr k"), [Together(3)]);
        assert_eq!(stages("hset job id 1, lpush queue job"), [Together(2)]);
        assert_eq!(stages("set a 1, rename b c"), [Together(2)]);
    }

    #[test]
    fn without_transactions_only_runs_of_one_kind_share_a_stage() {
        let pipeline = "set a 1, incr b, del c d, del e, get a, ttl b, sadd s a, rpush l a";
        assert_eq!(
            stages_of(Pipelines::ByKind, false, pipeline),
            [ByKey(2), Together(2), ByKey(1), ByKey(2), ByKey(2)]
        );
    }

    #[test]
    fn ordered_commands_share_a_stage_only_on_one_key_or_in_a_transaction() {
        let pipeline = "set a 1, get a, get b, mget b c, mget c d, get d";
        assert_eq!(
            stages_of(Pipelines::Ordered, false, pipeline),
            [ByKey(2), ByKey(1), Together(2), Together(2), ByKey(1)]
        );
        assert_eq!(stages_of(Pipelines::Ordered, true, pipeline), [Together(8)]);
    }
}
