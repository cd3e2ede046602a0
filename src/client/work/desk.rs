//! `Desk`: the two queues between a worker's clerk and its slots.

use std::collections::VecDeque;
use std::mem::take;
use std::time::Duration;

use super::backlog::Entry;
use super::record::Run;
use crate::sys::{Condvar, Mutex};

/// Work for one slot.
pub(super) enum Assignment {
    /// Run one command line for these claimed tasks, which have all failed equally often.
    Run {
        entries: Vec<Entry>,
        failures: u32,
        token: i64,
    },
    /// Compute the digest of this entry's file.
    Digest(Entry),
}

impl Assignment {
    /// Returns the reports of a slot that does not do this work.
    pub fn decline(self) -> Vec<Report> {
        let entries = match self {
            Assignment::Run { entries, .. } => entries,
            Assignment::Digest(entry) => vec![entry],
        };
        entries.into_iter().map(Report::unfinished).collect()
    }
}

/// An entry that a slot has had, with what is now known of its file.
pub(super) struct Report {
    pub entry: Entry,
    pub verdict: Verdict,
}

impl Report {
    /// Returns true if the command has succeeded within `time`.
    pub fn has_succeeded_within(&self, time: Duration) -> bool {
        let Verdict::Finish(run) = &self.verdict else {
            return false;
        };
        run.failure.is_none() && Duration::from_millis(run.millis) < time
    }

    pub fn unfinished(entry: Entry) -> Report {
        Report {
            entry,
            verdict: Verdict::Release,
        }
    }
}

/// What becomes of a claim.
#[derive(Clone)]
pub(super) enum Verdict {
    /// The task waits again, and no attempt is counted.
    Release,
    /// The attempt has failed, and another one follows.
    Retry,
    Finish(Box<Run>),
}

#[derive(Default)]
struct Queues {
    ready: VecDeque<Assignment>,
    reports: Vec<Report>,
    /// The number of the slots that have an assignment.
    busy: usize,
    /// A report wakes the clerk only if at most this many assignments are ready. Until then, reports form a batch.
    low_water: usize,
    needs_clerk: bool,
    is_open: bool,
}

/// How many assignments the slots have, and how many more are ready.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub busy: usize,
    pub ready: usize,
}

pub(super) struct Desk {
    /// Never held during a call.
    queues: Mutex<Queues>,
    for_slots: Condvar,
    for_clerk: Condvar,
}

impl Desk {
    pub fn new() -> Desk {
        Desk {
            queues: Mutex::new(Queues::default()),
            for_slots: Condvar::new(),
            for_clerk: Condvar::new(),
        }
    }

    pub fn open(&self) {
        self.queues.lock().is_open = true;
    }

    /// Makes the slots end when they have made their reports.
    pub fn close(&self) {
        self.queues.lock().is_open = false;
        self.withdraw(0);
        self.for_slots.notify_all();
    }

    /// Waits for a slot's next assignment. Returns `None` once the desk is closed.
    pub fn next(&self) -> Option<Assignment> {
        let mut queues = self.queues.lock();
        self.for_slots.wait_while(&mut queues, |queues| {
            queues.is_open && queues.ready.is_empty()
        });
        let assignment = queues.ready.pop_front()?;
        queues.busy += 1;
        Some(assignment)
    }

    /// Ends a slot's assignment.
    pub fn report(&self, reports: Vec<Report>) {
        let mut queues = self.queues.lock();
        queues.reports.extend(reports);
        queues.busy -= 1;
        if queues.ready.len() <= queues.low_water {
            queues.needs_clerk = true;
            self.for_clerk.notify_one();
        }
    }

    pub fn assign(&self, assignments: Vec<Assignment>, low_water: usize) {
        let count = assignments.len();
        let mut queues = self.queues.lock();
        queues.ready.extend(assignments);
        queues.low_water = low_water;
        drop(queues);
        for _ in 0..count {
            self.for_slots.notify_one();
        }
    }

    /// Turns the ready assignments into reports, except for those that it takes to keep `slots` slots busy.
    pub fn withdraw(&self, slots: usize) {
        let mut queues = self.queues.lock();
        let kept = slots.saturating_sub(queues.busy).min(queues.ready.len());
        let withdrawn = queues.ready.split_off(kept);
        queues
            .reports
            .extend(withdrawn.into_iter().flat_map(Assignment::decline));
    }

    /// Returns the reports so far, and the load at the same instant.
    pub fn collect(&self) -> (Vec<Report>, Load) {
        let mut queues = self.queues.lock();
        queues.needs_clerk = false;
        let load = Load {
            busy: queues.busy,
            ready: queues.ready.len(),
        };
        (take(&mut queues.reports), load)
    }

    pub fn busy(&self) -> usize {
        self.queues.lock().busy
    }

    pub fn wake_clerk(&self) {
        self.queues.lock().needs_clerk = true;
        self.for_clerk.notify_one();
    }

    /// Lets the clerk sleep until it is needed, or for `limit`.
    pub fn rest(&self, limit: Duration) {
        let mut queues = self.queues.lock();
        if !queues.needs_clerk {
            self.for_clerk.wait_for(&mut queues, limit);
        }
    }
}
