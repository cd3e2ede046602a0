//! Finds the finished tasks that are outdated, where that takes the records of the whole job.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::files::Input;
use super::job::Job;
use super::record::{Record, State, Task};
use crate::base::error::Error;

/// The commands that edit their files, such as `sed -i`.
///
/// Nothing tells who has changed a file during its task. If it was another program, the task must run again. If it was
/// the command, a resumed job must not edit every file twice. Such a command changes most of its files.
pub(super) struct Editors(BTreeSet<Option<usize>>);

impl Editors {
    pub fn find(job: &Job) -> Result<Editors, Error> {
        let mut counts = BTreeMap::<_, (usize, usize)>::new();
        job.for_each_record(|_, record| {
            for task in &record.tasks {
                if let Some(run) = task.run().filter(|run| run.failure.is_none()) {
                    let (altered, unaltered) = counts.entry(run.command).or_default();
                    *altered += usize::from(run.altered.is_some());
                    *unaltered += usize::from(run.altered.is_none() && task.file.is_some());
                }
            }
        })?;
        counts.retain(|_, (altered, unaltered)| *altered > 1.max(*unaltered));
        Ok(Editors(counts.into_keys().collect()))
    }

    /// Returns true if a file of the record has changed during its task.
    pub fn are_needed_for(record: &Record) -> bool {
        let mut runs = record.tasks.iter().filter_map(Task::run);
        runs.any(|run| run.altered.is_some())
    }

    /// Makes a change to `input` during a task count like a later one, unless the task's command edits its files.
    pub fn judge(&self, task: &mut Task, input: Input) {
        if let State::Finished(run) = &mut task.state
            && run.altered == Some(input.fingerprint.stamp)
            && !self.0.contains(&run.command)
        {
            run.altered = None;
        }
    }
}

/// The groups whose result is partly outdated, because one of their tasks has lost that result.
pub(super) struct BrokenGroups {
    ids: BTreeSet<u64>,
    /// The names that still have such a result.
    pub names: HashSet<Vec<u8>>,
}

impl BrokenGroups {
    /// Leaves out the groups of running workers, which may be half recorded.
    pub fn find(job: &Job) -> Result<BrokenGroups, Error> {
        let (plan, mut incomplete) = (job.plan()?, BTreeMap::<u64, Vec<Vec<u8>>>::new());
        job.for_each_record(|name, record| {
            for run in record.tasks.iter().filter_map(Task::run) {
                if let Some(group) = &run.group
                    && !run.is_silent_success()
                    && !plan.is_alive(run.worker)
                {
                    let names = incomplete.entry(group.id).or_default();
                    names.push(name.into());
                    if names.len() == group.size {
                        incomplete.remove(&group.id);
                    }
                }
            }
        })?;
        Ok(BrokenGroups {
            ids: incomplete.keys().copied().collect(),
            names: incomplete.into_values().flatten().collect(),
        })
    }

    pub fn contain(&self, task: &Task) -> bool {
        let group = task.run().and_then(|run| run.group.as_ref());
        group.is_some_and(|group| self.ids.contains(&group.id))
    }
}
