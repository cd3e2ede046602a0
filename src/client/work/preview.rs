//! `Preview`: finds the names that a worker would run. It writes nothing, and needs no session.

use super::backlog::Entry;
use super::files::Files;
use super::listing::{Lister, Priority, Standing};
use super::record::{Task, values};
use super::review::BrokenGroups;
use super::worker::{Worker, new_lister};
use crate::base::error::Error;

/// A dry run of one list. Its methods fail in the same cases as [`Worker::add`].
pub struct Preview<'a> {
    worker: &'a Worker,
    lister: Lister,
    broken: BrokenGroups,
    /// The names that have not been returned yet, and their tasks.
    listed: Vec<(Entry, Task)>,
}

impl Preview<'_> {
    /// Starts a dry run for a worker that has no names yet.
    pub fn new(worker: &Worker) -> Result<Preview<'_>, Error> {
        let plan = worker.office.outages.retry(|| worker.job().plan())?;
        Ok(Preview {
            worker,
            lister: new_lister(plan.newest + 1, String::new(), plan),
            broken: match worker.settings.command.group {
                1 => BrokenGroups::default(),
                _ => worker.broken_groups()?,
            },
            listed: Vec::new(),
        })
    }

    /// Appends names to the list, and returns those that would run. If the command takes groups, it leaves them all to
    /// [`finish`](Preview::finish), because a changed file can make an earlier name of its group run again.
    pub fn add(&mut self, names: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Error> {
        let (worker, lister) = (self.worker, &self.lister);
        let entries = worker.office.backlog.lock().admit(names)?;
        let read = worker.read(&entries)?;
        for (mut entry, stored) in entries.into_iter().zip(read) {
            let (files, mut record) = (Files::among(values(&entry.name)), stored.record.clone());
            entry.input = files.examine(lister.known(&record, &entry.name));
            if worker.list(lister, &mut record, &entry).0 == Standing::Queued(Priority::Compare)
                && let Some(input) = &mut entry.input
            {
                input.fingerprint.digest = files.digest(|| false);
            }
            let task = worker.list(lister, &mut record, &entry).1.clone();
            self.broken.foresee(&stored.record, &record);
            self.listed.push((entry, task));
        }
        Ok(match worker.settings.command.group {
            1 => self.finish(),
            _ => Vec::new(),
        })
    }

    /// Returns the remaining names that would run.
    pub fn finish(&mut self) -> Vec<Vec<u8>> {
        let would_run = |(entry, task): &(Entry, Task)| {
            task.run().is_none() || self.broken.must_repeat(task, entry.item())
        };
        let unfinished = self.listed.drain(..).filter(would_run);
        unfinished.map(|(entry, _)| entry.name.to_vec()).collect()
    }
}
