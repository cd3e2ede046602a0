//! `Holding`: keeps track of the outputs that `--keep-order` holds back, so that a crash does not lose them.
//!
//! The record of such a result names the worker that *holds* it, and is written once more when the output has been
//! printed. If that worker dies, another one *inherits* the result by writing its own number there.

use super::backlog::Entry;
use super::clerk::Office;
use super::job::BATCH;
use super::listing::Lister;
use super::outages::Outages;
use super::plan::Plan;
use super::record::{Kept, Output, Record, Run, State, Task};
use crate::base::error::Error;

/// Knows which workers had died when this one started.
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
    /// `plan` is read before the worker starts. `has_died` returns true for a session whose process is gone, although
    /// its lock has not expired.
    pub fn new(mut plan: Plan, has_died: impl Fn(&str) -> bool) -> Holding {
        plan.sessions.retain(|id, _| !has_died(id));
        Holding(plan)
    }

    pub(super) fn has_died(&self, worker: u64) -> bool {
        !self.0.is_alive(worker)
    }

    /// Returns true if only a dead worker has had a task's output.
    pub(super) fn is_lost(&self, task: &Task) -> bool {
        task.run().is_some_and(|run| {
            let is_nowhere = |output: &Output| output.kept == Kept::Nowhere;
            run.held_by.is_some_and(|holder| self.has_died(holder))
                && run.output.as_ref().is_some_and(is_nowhere)
        })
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
        let change = |entries: &[&Entry], edit: &dyn Fn(&mut Run)| {
            let names = Vec::from_iter(entries.iter().map(|entry| &entry.name[..]));
            let edit = |at: usize, record: &mut Record| {
                let task = lister.choose(record, entries[at].item())?;
                let State::Finished(run) = &mut record.tasks[task].state else {
                    return None;
                };
                edit(run);
                Some(run.clone())
            };
            outages.retry(|| job.change_all(&names, job.read(&names)?, edit))
        };
        let own = Some(lister.worker);
        loop {
            let entries = backlog.lock().take_unprinted(end, BATCH);
            let Some(last) = entries.last() else {
                return print(Vec::new(), end);
            };
            let plan = outages.retry(|| job.plan())?;
            let is_gone = |holder| self.has_died(holder) || !plan.is_alive(holder);
            let runs = change(&Vec::from_iter(&entries), &|run| {
                if run.held_by.is_some_and(is_gone) {
                    run.held_by = own;
                }
            })?;
            let finished = entries.iter().zip(runs);
            let finished = Vec::from_iter(finished.filter_map(|(entry, run)| Some((entry, run?))));
            let held = finished.iter().filter(|(_, run)| run.held_by == own);
            let inherited = held.clone().filter(|(_, run)| run.worker != lister.worker);
            let inherited = inherited.filter_map(|(entry, run)| inherit(entry, run, &finished));
            print(inherited.collect(), last.position + 1)?;
            change(&Vec::from_iter(held.map(|(entry, _)| *entry)), &|run| {
                run.held_by = run.held_by.filter(|holder| *holder != lister.worker);
            })?;
        }
    }
}

/// Describes the result of `entry`. The other names of its group are taken from `finished`.
fn inherit(entry: &Entry, run: &Run, finished: &[(&Entry, Run)]) -> Option<Inherited> {
    let names = if run.group.is_some() {
        let members = finished
            .iter()
            .filter(|(_, other)| other.group == run.group);
        Vec::from_iter(members.map(|(member, _)| &member.name[..])).join(&0)
    } else {
        entry.name.to_vec()
    };
    Some(Inherited {
        position: entry.position,
        names,
        output: run.output.clone()?,
    })
}
