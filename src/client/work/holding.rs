//! `Holding`: keeps track of the outputs that `--keep-order` holds back, so that a crash does not lose them.
//!
//! Such a result is recorded as *held*, and is written once more when its output has been printed. A worker *inherits*
//! the held results of the workers that had died when it started.

use super::backlog::Entry;
use super::clerk::Office;
use super::job::{BATCH, Stored};
use super::listing::Lister;
use super::outages::Outages;
use super::plan::Plan;
use super::record::{Kept, Output, Record, State, Task};
use crate::base::error::Error;

/// Knows which workers have died.
#[derive(Debug, Clone)]
pub struct Holding(Plan);

/// An output that a dead worker has not printed.
pub struct Inherited {
    /// The position of its first name in this worker's list.
    pub position: usize,
    /// The names of its command line, with zero bytes between them.
    pub names: Vec<u8>,
    /// Where the store keeps it.
    pub output: Output,
}

impl Holding {
    /// `plan` is read before the worker starts. `has_died` tells the sessions that have only their locks left.
    pub fn new(mut plan: Plan, has_died: impl Fn(&str) -> bool) -> Holding {
        plan.sessions.retain(|id, _| !has_died(id));
        Holding(plan)
    }

    /// Returns true if a task's output has died with its worker, because the store has not kept it.
    pub(super) fn is_lost(&self, task: &Task) -> bool {
        self.inherited(task)
            .is_some_and(|output| output.kept == Kept::Nowhere)
    }

    fn inherited<'a>(&self, task: &'a Task) -> Option<&'a Output> {
        let run = task.run()?;
        let is_inherited = run.is_held && !self.0.is_alive(run.worker);
        run.output.as_ref().filter(|_| is_inherited)
    }

    /// See [`Worker::print_held`](super::Worker::print_held).
    pub(super) fn print(
        &self,
        Office { job, backlog, .. }: &Office,
        lister: &Lister,
        outages: &Outages,
        end: usize,
        mut print: impl FnMut(Vec<Inherited>, usize) -> Result<(), Error>,
    ) -> Result<(), Error> {
        loop {
            let entries = backlog.lock().take_unprinted(end, BATCH);
            let Some(last) = entries.last() else {
                return print(Vec::new(), end);
            };
            let names = Vec::from_iter(entries.iter().map(|entry| &entry.name[..]));
            let read = outages.retry(|| job.read(&names))?;
            print(self.find(lister, &entries, &read), last.position + 1)?;
            let mark = |at: usize, record: &mut Record| {
                if let Some(task) = lister.choose(record, entries[at].item())
                    && let State::Finished(run) = &mut record.tasks[task].state
                    && (run.worker == lister.worker || !self.0.is_alive(run.worker))
                {
                    run.is_held = false;
                }
            };
            outages.retry(|| job.change_all(&names, read.clone(), mark))?;
        }
    }

    fn find(&self, lister: &Lister, entries: &[Entry], read: &[Stored]) -> Vec<Inherited> {
        let tasks = entries.iter().zip(read).filter_map(|(entry, stored)| {
            let at = lister.choose(&stored.record, entry.item())?;
            Some((entry, &stored.record.tasks[at]))
        });
        let tasks = Vec::from_iter(tasks);
        let group_of = |task: &Task| Some(task.run()?.group.as_ref()?.id);
        let inherit = |(entry, task): &(&Entry, &Task)| {
            let (output, group) = (self.inherited(task)?.clone(), group_of(task));
            let members = tasks.iter().filter(|(other, task)| {
                other.position == entry.position || group.is_some() && group_of(task) == group
            });
            Some(Inherited {
                position: entry.position,
                names: Vec::from_iter(members.map(|(member, _)| &member.name[..])).join(&0),
                output,
            })
        };
        tasks.iter().filter_map(inherit).collect()
    }
}
