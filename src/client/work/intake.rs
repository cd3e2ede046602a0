//! The part of a `Worker` that takes in its list: it examines the files, and enters the names into the job.

use std::time::Duration;

use super::backlog::Entry;
use super::clerk::Office;
use super::files::Files;
use super::job::{BATCH, Stored};
use super::listing::{Lister, Standing, is_repeatable};
use super::record::{Record, Task, values};
use super::review::{BrokenGroups, Editors};
use super::worker::Worker;
use crate::base::error::Error;
use crate::sys::Instant;

/// Names are registered at least this often, however slow their files are to examine.
const EXAMINATION_TIME: Duration = Duration::from_millis(200);

impl Worker {
    /// Appends names to the list. A name that is listed twice counts once. Waits until another thread has called
    /// [`run`](Worker::run). Only one thread may add names.
    ///
    /// # Errors
    /// Fails if the list is too large, or if the store refuses the names or stays unavailable.
    pub fn add(&self, names: Vec<Vec<u8>>) -> Result<(), Error> {
        let Office {
            job,
            outages,
            backlog,
            desk,
            ..
        } = &self.office;
        let mut entries = backlog.lock().admit(names)?;
        let mut records = self.read(&entries)?;
        while !entries.is_empty()
            && let Some(lister) = self.lister()
        {
            let (began, mut count) = (Instant::now(), 0);
            for (entry, stored) in entries.iter_mut().zip(&records) {
                entry.input = Files::among(values(&entry.name))
                    .examine(lister.known(&stored.record, &entry.name));
                count += 1;
                if began.elapsed() > EXAMINATION_TIME {
                    break;
                }
            }
            let examined = Vec::from_iter(entries.drain(..count));
            let read = Vec::from_iter(records.drain(..count));
            let list = |at: usize, record: &mut Record| {
                let (standing, task) = self.list(&lister, record, &examined[at]);
                (standing, lister.is_alone(task))
            };
            let listed =
                outages.retry(|| job.change_all(&names_of(&examined), read.clone(), list))?;
            let mut backlog = backlog.lock();
            for (entry, (standing, is_from_earlier_run)) in examined.into_iter().zip(listed) {
                backlog.append(entry, standing, is_from_earlier_run);
            }
            desk.wake_clerk();
        }
        Ok(())
    }

    pub(super) fn broken_groups(&self) -> Result<BrokenGroups, Error> {
        let Office { job, outages, .. } = &self.office;
        let holding = self.settings.holding.as_ref();
        let has_died = |worker| holding.is_some_and(|holding| holding.has_died(worker));
        outages.retry(|| BrokenGroups::find(job, has_died))
    }

    /// Reads the records of new entries, and what else it takes to [`list`](Worker::list) them.
    pub(super) fn read(&self, entries: &[Entry]) -> Result<Vec<Stored>, Error> {
        let Office { job, outages, .. } = &self.office;
        let read = outages.retry(|| job.read(&names_of(entries)))?;
        let needs_editors = |stored: &Stored| Editors::are_needed_for(&stored.record);
        if self.editors.get().is_none() && read.iter().any(needs_editors) {
            let editors = outages.retry(|| Editors::find(job))?;
            self.editors.get_or_init(|| editors);
        }
        Ok(read)
    }

    pub(super) fn list<'a>(
        &self,
        lister: &Lister,
        record: &'a mut Record,
        entry: &Entry,
    ) -> (Standing, &'a Task) {
        if let Some((editors, input)) = self.editors.get().zip(entry.input) {
            for task in &mut record.tasks {
                editors.judge(task, input);
            }
        }
        let task = lister.list(record, entry.item());
        let holding = self.settings.holding.as_ref();
        let is_lost = holding.is_some_and(|holding| holding.is_lost(task));
        if self.settings.resets_failed && task.failure().is_some()
            || is_lost && is_repeatable(task, entry.item())
        {
            lister.reopen(task, entry.item());
        }
        (lister.standing(task, entry.item()), task)
    }

    /// Waits for the first session. Returns `None` if the worker is stopped.
    fn lister(&self) -> Option<Lister> {
        let (mut lister, stop) = (self.office.lister.lock(), &self.office.outages.stop);
        self.has_enrolled.wait_while(&mut lister, |lister| {
            lister.is_none() && !stop.is_requested()
        });
        if stop.is_requested() {
            None
        } else {
            lister.clone()
        }
    }

    /// Declares that the list has ended.
    ///
    /// # Errors
    /// Fails if the store refuses a call or stays unavailable.
    pub fn close(&self) -> Result<(), Error> {
        let has_skipped = self.progress().finished_earlier > 0;
        if has_skipped && self.settings.command.group > 1 {
            self.reopen_broken_groups()?;
        }
        // After a stop, `add` has dropped its names.
        if !self.office.outages.stop.is_requested() {
            self.office.backlog.lock().close();
        }
        self.office.desk.wake_clerk();
        Ok(())
    }

    /// Queues the tasks on the list that have shared a result with a task that runs again.
    fn reopen_broken_groups(&self) -> Result<(), Error> {
        let Office {
            job,
            outages,
            backlog,
            ..
        } = &self.office;
        let broken = self.broken_groups()?;
        let Some(lister) = self.lister() else {
            return Ok(());
        };
        let members = backlog.lock().take_finished(&broken.names);
        for batch in members.chunks(BATCH) {
            let names = Vec::from_iter(batch.iter().map(|(entry, _)| &entry.name[..]));
            let reopen = |at: usize, record: &mut Record| {
                let item = batch[at].0.item();
                let task = lister.list(record, item);
                if broken.must_repeat(task, item) {
                    lister.reopen(task, item);
                }
                lister.standing(task, item)
            };
            let standings = outages.retry(|| job.change_all(&names, job.read(&names)?, reopen))?;
            let mut backlog = backlog.lock();
            for ((entry, _), standing) in batch.iter().zip(standings) {
                if !standing.is_finished() {
                    backlog.uncount_earlier();
                }
                backlog.put_back(entry.clone(), standing);
            }
        }
        Ok(())
    }
}

fn names_of(entries: &[Entry]) -> Vec<&[u8]> {
    entries.iter().map(|entry| &entry.name[..]).collect()
}
