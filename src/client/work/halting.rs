//! `Halting`: counts one worker's results towards the job's rule for halting, and halts the job.

use super::backlog::Progress;
use super::job::Job;
use super::listing::Lister;
use super::outages::Outages;
use super::plan::Limit;
use super::record::Run;
use crate::base::error::Error;

#[derive(Default)]
pub(super) struct Halting {
    /// The results that count, and that are not in the plan yet.
    uncounted: usize,
    /// The highest number of names that the job is known to have.
    names: usize,
}

impl Halting {
    /// Notes a result that has been recorded.
    pub fn note(&mut self, run: &Run, lister: &Lister) {
        if let Some((event, _)) = lister.plan.pending_halt() {
            self.uncounted += usize::from(event.includes(run));
        }
    }

    /// Adds the noted results to the plan, and halts the job if they reach its limit.
    pub fn count(
        &mut self,
        job: &Job,
        outages: &Outages,
        lister: &mut Lister,
        progress: Progress,
    ) -> Result<(), Error> {
        let more = std::mem::take(&mut self.uncounted);
        let Some((_, limit)) = lister.plan.pending_halt() else {
            return Ok(());
        };
        self.names = self.names.max(progress.listed);
        // A percentage needs the end of the list. Counting all names is slow, so it waits until the answer may be yes.
        let is_percentage = matches!(limit, Limit::Percent(_));
        let is_reached =
            |tally, names| (progress.is_closed || !is_percentage) && limit.is_reached(tally, names);
        if is_percentage && is_reached(lister.plan.tally() + more, self.names) {
            self.names = outages.retry(|| job.count_names())?;
        }
        if more == 0 && !is_reached(lister.plan.tally(), self.names) {
            return Ok(());
        }
        // Unlike adding to a common number, setting the worker's own number is safe to repeat.
        let own = lister.plan.tallies.get(&lister.worker).unwrap_or(&0) + more;
        (lister.plan, ()) = outages.retry(|| {
            job.change_plan(|plan| {
                plan.tallies.insert(lister.worker, own);
                plan.is_halted |= is_reached(plan.tally(), self.names);
                Ok(())
            })
        })?;
        Ok(())
    }
}
