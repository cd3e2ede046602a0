//! Finds the outdated results that a single record does not show, by reading all records of the job.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::files::Input;
use super::job::Job;
use super::listing::{Item, is_repeatable};
use super::plan::Plan;
use super::record::{Record, State, Task};
use crate::base::error::Error;

/// The commands that edit their files, such as `sed -i`.
///
/// Nothing tells who has changed a file during its task. If it was another program, the task must run again. If it was
/// the command, a resumed job must not edit every file twice. Such a command changes most of its files.
pub(super) struct Editors {
    commands: BTreeSet<Option<usize>>,
    /// The plan before the tasks were counted. The count is not final for the workers that were running then.
    plan: Plan,
}

impl Editors {
    pub fn find(job: &Job) -> Result<Editors, Error> {
        let (plan, mut counts) = (job.plan()?, BTreeMap::<_, (usize, usize)>::new());
        let mut has_unfinished = false;
        job.for_each_record(|_, record| {
            for task in &record.tasks {
                has_unfinished |= task.run().is_none();
                if let Some(run) = task.run() {
                    let (altered, unaltered) = counts.entry(run.command).or_default();
                    if run.altered.is_some() {
                        *altered += 1;
                    } else if run.failure.is_none() && task.file.is_some() {
                        *unaltered += 1;
                    }
                }
            }
        })?;
        // One change proves little, but an unfinished job is judged again when it has more results.
        let least = if has_unfinished { 1 } else { 2 };
        counts.retain(|_, (altered, unaltered)| altered > unaltered && *altered >= least);
        Ok(Editors {
            commands: counts.into_keys().collect(),
            plan,
        })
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
            && !self.commands.contains(&run.command)
            && !self.plan.is_alive(run.worker)
        {
            run.altered = None;
        }
    }
}

/// The groups whose result is partly outdated, because one of their tasks has lost that result.
#[derive(Default)]
pub(super) struct BrokenGroups {
    ids: BTreeSet<u64>,
    /// The names that still have such a result.
    pub names: HashSet<Vec<u8>>,
}

impl BrokenGroups {
    /// Leaves out the groups that may be half recorded, because their worker is alive and not known to have died.
    pub fn find(job: &Job, has_died: impl Fn(u64) -> bool) -> Result<BrokenGroups, Error> {
        let (plan, mut incomplete) = (job.plan()?, BTreeMap::<u64, Vec<Vec<u8>>>::new());
        job.for_each_record(|name, record| {
            for run in record.tasks.iter().filter_map(Task::run) {
                if let Some(group) = run.shared_result()
                    && (!plan.is_alive(run.worker) || has_died(run.worker))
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

    /// Adds the groups that would break if a record changed from `before` to `after`.
    pub fn foresee(&mut self, before: &Record, after: &Record) {
        let ids = |record: &Record| {
            let runs = record.tasks.iter().filter_map(Task::run);
            BTreeSet::from_iter(runs.filter_map(|run| Some(run.shared_result()?.id)))
        };
        self.ids.extend(&ids(before) - &ids(after));
    }

    /// Returns true if a task belongs to one of the groups, and can run again on this machine.
    pub fn must_repeat(&self, task: &Task, item: Item<'_>) -> bool {
        let group = task.run().and_then(|run| run.group.as_ref());
        group.is_some_and(|group| self.ids.contains(&group.id)) && is_repeatable(task, item)
    }
}
