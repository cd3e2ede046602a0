//! Decides which tasks of a connection may run at the same time.
//!
//! A batch is cut into *stages* of consecutive tasks, and a stage begins when the one before it has ended. Within a
//! stage, only the tasks of each key keep their order. The consecutive tasks of one key are never separated by default,
//! so they can still share a write.
//!
//! Programs often write a record, and then add its name to a queue or a set. Such a key is therefore *deferred* to the
//! end of its stage. A stage for each such command would rewrite the collection for each record.

use smallvec::SmallVec;

use super::task::{KeyTask, Task};
use crate::protocol::collections;
use crate::redis::commands::operation::{Effect, Operation};
use crate::redis::scripts::lua::Sha;
use crate::redis::state::service::Pipelines;

/// The number of tasks in each stage.
pub(super) type Stages = SmallVec<[usize; 2]>;

/// Each script is a kind of its own, because one script often writes what another then unlocks.
#[derive(PartialEq)]
enum Kind<'a> {
    Operation(Effect),
    Script(&'a Sha),
}

/// The kinds of some tasks, without immediate repetitions.
type Pattern<'a> = SmallVec<[Kind<'a>; 3]>;

/// Cuts tasks into stages. `commands` yields the number of tasks of each command.
pub(super) fn stages(
    mode: Pipelines,
    tasks: &[KeyTask],
    commands: impl Iterator<Item = usize>,
) -> Stages {
    match mode {
        Pipelines::ByKind => by_kind(tasks),
        Pipelines::Ordered => by_command(tasks, commands),
    }
}

/// Lets consecutive keys share a stage if they get the same pattern.
fn by_kind(tasks: &[KeyTask]) -> Stages {
    if pattern_of(tasks).len() == 1 {
        return Stages::from_slice(&[tasks.len()]);
    }
    let runs = tasks.chunk_by(|(key, _), (next, _)| key == next);
    let runs = Vec::from_iter(runs.map(|run| (pattern_of(run), run)));
    let mut stages = Stages::new();
    for alike in runs.chunk_by(|(pattern, _), (next, _)| pattern == next) {
        let ((pattern, _), lengths) = (&alike[0], alike.iter().map(|(_, run)| run.len()));
        // A pattern of several kinds counts as repeated only with a third key. Two keys may be a lock and its data.
        let mut keys = alike.iter().map(|(_, run)| &run[0].0);
        let first_two = [keys.next(), keys.next()];
        if pattern.len() == 1 || keys.any(|key| !first_two.contains(&Some(key))) {
            stages.push(lengths.sum());
        } else {
            stages.extend(lengths);
        }
    }
    stages
}

/// Lets consecutive commands share a stage only if all are on the same single key.
fn by_command(mut tasks: &[KeyTask], commands: impl Iterator<Item = usize>) -> Stages {
    let (mut stages, mut last_key) = (Stages::new(), None);
    for count in commands {
        let only_key = (count == 1).then(|| &tasks[0].0);
        match stages.last_mut() {
            Some(length) if only_key.is_some() && only_key == last_key => *length += 1,
            _ => stages.push(count),
        }
        (tasks, last_key) = (&tasks[count..], only_key);
    }
    stages
}

fn pattern_of(tasks: &[KeyTask]) -> Pattern<'_> {
    let mut pattern = Pattern::new();
    for (_, task) in tasks {
        add_kinds(task, &mut pattern);
    }
    pattern
}

fn add_kinds<'a>(task: &'a Task, pattern: &mut Pattern<'a>) {
    let kind = match task {
        Task::Plain(operation) => Kind::Operation(operation.effect()),
        Task::Script(invocation) => Kind::Script(&invocation.cached.script.sha),
        Task::Publish(_) => return,
        Task::Transaction(tasks, _) => {
            return tasks.iter().for_each(|task| add_kinds(task, pattern));
        }
    };
    if pattern.last() != Some(&kind) {
        pattern.push(kind);
    }
}

/// Returns true if a task adds to a list, a set or a sorted set, where a reader may find the name of another key.
pub(super) fn may_name_key(task: &Task) -> bool {
    match task {
        Task::Plain(Operation::Addition(kind, ..)) => *kind != collections::Kind::Hash,
        Task::Transaction(tasks, _) => tasks.iter().any(may_name_key),
        _ => false,
    }
}

/// Returns where one key's part stands in a transaction, given its tasks with their positions.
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
    use super::*;
    use crate::protocol::databases::Database;
    use crate::redis::commands::table;

    fn stages_of(mode: Pipelines, pipeline: &str) -> Vec<usize> {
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
        stages(mode, &tasks, counts.into_iter()).to_vec()
    }

    #[test]
    fn by_default_only_runs_of_one_kind_and_repeated_patterns_share_a_stage() {
        let stages = |pipeline| stages_of(Pipelines::ByKind, pipeline);
        assert_eq!(stages("set a 1, incr b, del c d, get a, ttl b"), [2, 2, 2]);
        assert_eq!(
            stages("set a 1, del b, set c 1, del d, set e 1, del f"),
            [1; 6]
        );
        assert_eq!(
            stages("del a, set a 1, del b, set b 1, del a, set a 1"),
            [2; 3]
        );
        assert_eq!(
            stages("get a, del a, get b, del b, get c, del c, del d"),
            [6, 1]
        );
    }

    #[test]
    fn ordered_commands_share_a_stage_only_on_one_key() {
        let pipeline = "set a 1, get a, get b, mget b c, mget c d, get d";
        assert_eq!(stages_of(Pipelines::Ordered, pipeline), [2, 1, 2, 2, 1]);
    }
}
