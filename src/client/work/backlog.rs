//! `Backlog`: what one worker knows about the tasks on its list, and which task it tries next. It makes no calls.
//!
//! This knowledge may be out of date. A claim is conditional on the version that was seen last, so an outdated entry
//! only costs a failed write. A worker learns of its *peers* by finding their ids in the records of its own tasks.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use super::record::{Observation, Record, State};
use crate::base::error::Error;
use crate::base::rng::mix;

/// The most memory that a list may take, and what each name counts for in addition to its length.
const MAX_BYTES: u64 = 4 << 30;
const BYTES_PER_NAME: u64 = 200;

/// After a success, this many failures in a row make a worker suspect that its machine is broken.
const TOLERATED_FAILURES: u32 = 3;

/// The position of a task in the worker's list.
pub(super) type Index = usize;

/// The groups of waiting tasks, in the order in which a worker runs them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The tasks that nobody else has listed, and those that were interrupted.
    Urgent,
    /// This worker's share of the other tasks.
    Own,
    /// The shares of other workers. They are in a random order, or all helpers would compete for the same task.
    Foreign(u64),
    /// Retries come late and in rounds, by their number of failures. That gives the cause of a failure time to pass.
    Retry(u32),
    /// The retries of tasks that have failed on this machine, and that another machine could run instead.
    FailedHere(u32),
}

#[derive(Clone, Copy, PartialEq)]
enum Place {
    Queued(Priority),
    /// A thread of this worker is responsible for the task, until it calls [`Backlog::put_back`].
    Taken,
    RunningElsewhere,
    Done,
    Failed,
}

/// A task, with the version and the number of failures of its record.
#[derive(Clone)]
pub(super) struct Entry {
    pub name: Arc<[u8]>,
    pub version: i64,
    pub failures: u32,
    /// True if no other worker had listed the task at this version.
    pub is_exclusive: bool,
    has_failed_here: bool,
    place: Place,
}

/// The numbers of the tasks on one worker's list.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// The tasks that have been listed so far.
    pub listed: usize,
    /// The tasks that have succeeded or failed, on any machine.
    pub finished: usize,
    /// The tasks that had finished before this worker listed them.
    pub finished_earlier: usize,
    /// The part of `finished_earlier` whose workers had already gone.
    pub from_earlier_runs: usize,
    /// The tasks that have failed.
    pub failed: usize,
    /// The tasks that this worker is running.
    pub running: usize,
    /// True once the list has ended.
    pub is_closed: bool,
}

pub(super) struct Backlog {
    entries: Vec<Entry>,
    names: HashSet<Arc<[u8]>>,
    bytes: u64,
    is_closed: bool,
    queue: BTreeSet<(Priority, Index)>,
    elsewhere: BTreeSet<Index>,
    failed: BTreeMap<Index, Record>,
    done: usize,
    from_earlier_runs: usize,
    finished_earlier: usize,
    /// The id of this worker's session. It is empty until the first session has begun.
    pub session: String,
    /// The sessions of other workers that were alive when they were last seen.
    pub peers: BTreeSet<String>,
    seed: u64,
    /// The number of further failures after which this worker leaves its failed tasks to its peers.
    tolerance: u32,
}

impl Backlog {
    /// Creates an empty backlog. `seed` decides the order in which the worker helps others.
    pub fn new(seed: u64) -> Backlog {
        Backlog {
            entries: Vec::new(),
            names: HashSet::new(),
            bytes: 0,
            is_closed: false,
            queue: BTreeSet::new(),
            elsewhere: BTreeSet::new(),
            failed: BTreeMap::new(),
            done: 0,
            from_earlier_runs: 0,
            finished_earlier: 0,
            session: String::new(),
            peers: BTreeSet::new(),
            seed,
            tolerance: 1,
        }
    }

    /// Returns the names that were not listed before. Fails if the list has become too large.
    pub fn deduplicate(&mut self, names: Vec<Vec<u8>>) -> Result<Vec<Arc<[u8]>>, Error> {
        let mut new = Vec::from_iter(names.into_iter().map(Arc::<[u8]>::from));
        new.retain(|name| self.names.insert(name.clone()));
        self.bytes += new
            .iter()
            .map(|name| name.len() as u64 + BYTES_PER_NAME)
            .sum::<u64>();
        if self.bytes > MAX_BYTES {
            return Err(Error::Usage(format!(
                "the list would take more than {} GiB of memory; run the job on one part of the list at a time",
                MAX_BYTES >> 30
            )));
        }
        Ok(new)
    }

    pub fn append(&mut self, name: Arc<[u8]>, seen: Observation) {
        if matches!(seen.record.state, State::Done | State::Failed) {
            self.finished_earlier += 1;
            self.from_earlier_runs += usize::from(!seen.is_worker_alive);
        }
        self.entries.push(Entry {
            name,
            version: 0,
            failures: 0,
            is_exclusive: false,
            has_failed_here: false,
            place: Place::Taken,
        });
        self.put_back(self.entries.len() - 1, seen);
    }

    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// Hands out the task that this worker should try to claim next.
    pub fn take(&mut self) -> Option<(Index, Entry)> {
        if !self.has_task() {
            return None;
        }
        let (_, index) = self.queue.pop_first()?;
        self.entries[index].place = Place::Taken;
        Some((index, self.entries[index].clone()))
    }

    /// Returns true if a task is waiting that this worker should try. A machine on which every task fails is also the
    /// fastest, so it would use up all retries of the job. It therefore leaves its own failures to its peers.
    pub fn has_task(&self) -> bool {
        match self.queue.first() {
            Some((Priority::FailedHere(_), _)) => self.tolerance > 0 || self.peers.is_empty(),
            first => first.is_some(),
        }
    }

    /// Returns true if a record names another worker that is alive, and remembers that worker as a peer.
    pub fn note_peer(&mut self, seen: &Observation) -> bool {
        let is_peer = seen.is_worker_alive && seen.record.worker != self.session;
        if is_peer {
            self.peers.insert(seen.record.worker.clone());
        }
        is_peer
    }

    pub fn note_success(&mut self) {
        self.tolerance = TOLERATED_FAILURES;
    }

    pub fn note_failure(&mut self) {
        self.tolerance = self.tolerance.saturating_sub(1);
    }

    /// Updates a task from its record and returns true, unless the task is taken, done, or queued with this version.
    pub fn observe(&mut self, index: Index, seen: Observation) -> bool {
        match self.entries[index].place {
            Place::Taken | Place::Done => return false,
            Place::Queued(_) if seen.version == self.entries[index].version => return false,
            Place::Queued(priority) => _ = self.queue.remove(&(priority, index)),
            Place::RunningElsewhere => _ = self.elsewhere.remove(&index),
            Place::Failed => _ = self.failed.remove(&index),
        }
        self.put_back(index, seen);
        true
    }

    /// Takes a task back from a thread. The task's record decides where it goes.
    pub fn put_back(&mut self, index: Index, seen: Observation) {
        let is_peer = self.note_peer(&seen);
        let Observation {
            record, version, ..
        } = seen;
        let is_own = record.worker == self.session;
        let (entry, failures) = (&mut self.entries[index], record.failures);
        entry.is_exclusive = record.state == State::Listed;
        entry.has_failed_here |= failures > 0 && is_own;
        let place = match record.state {
            State::Done => Place::Done,
            State::Failed => Place::Failed,
            State::Running if is_peer => Place::RunningElsewhere,
            State::Shared if failures > 0 && entry.has_failed_here => {
                Place::Queued(Priority::FailedHere(failures))
            }
            State::Listed | State::Shared if failures > 0 => {
                Place::Queued(Priority::Retry(failures))
            }
            // A claim of this session that no thread acts on is left from a write whose reply was lost.
            State::Running | State::Listed => Place::Queued(Priority::Urgent),
            State::Shared if !is_own => {
                Place::Queued(Priority::Foreign(mix(self.seed ^ index as u64)))
            }
            State::Shared => Place::Queued(Priority::Own),
        };
        (entry.version, entry.failures, entry.place) = (version, failures, place);
        match place {
            Place::Queued(priority) => _ = self.queue.insert((priority, index)),
            Place::RunningElsewhere => _ = self.elsewhere.insert(index),
            Place::Failed => _ = self.failed.insert(index, record),
            Place::Done => self.done += 1,
            Place::Taken => unreachable!("no record leads to this place"),
        }
    }

    /// Returns the first `count` tasks of the queue.
    pub fn upcoming(&self, count: usize) -> Vec<Index> {
        self.queue
            .iter()
            .take(count)
            .map(|(_, index)| *index)
            .collect()
    }

    /// Returns up to `count` queued tasks in the order of the list, starting at `first`.
    pub fn queued_from(&self, first: Index, count: usize) -> Vec<Index> {
        let is_queued = |index: &Index| matches!(self.entries[*index].place, Place::Queued(_));
        (first..self.entries.len())
            .filter(is_queued)
            .take(count)
            .collect()
    }

    pub fn running_elsewhere(&self) -> Vec<Index> {
        self.elsewhere.iter().copied().collect()
    }

    pub fn failed(&self) -> &BTreeMap<Index, Record> {
        &self.failed
    }

    pub fn name(&self, index: Index) -> Arc<[u8]> {
        self.entries[index].name.clone()
    }

    /// Returns true if this worker is leaving all waiting tasks to its peers.
    pub fn is_yielding(&self) -> bool {
        !self.queue.is_empty() && !self.has_task()
    }

    /// Returns true if this worker neither runs a task nor has a task that it could start.
    pub fn is_idle(&self) -> bool {
        !self.has_task() && self.progress().running == 0
    }

    pub fn is_finished(&self) -> bool {
        self.is_closed && self.progress().finished == self.entries.len()
    }

    pub fn progress(&self) -> Progress {
        let (listed, finished) = (self.entries.len(), self.done + self.failed.len());
        Progress {
            listed,
            finished,
            finished_earlier: self.finished_earlier,
            from_earlier_runs: self.from_earlier_runs,
            failed: self.failed.len(),
            running: listed - finished - self.queue.len() - self.elsewhere.len(),
            is_closed: self.is_closed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the order in which a worker runs the tasks that have these records.
    fn order(session: &str, records: &[&str]) -> Vec<Index> {
        let mut backlog = Backlog::new(1);
        backlog.session = session.into();
        for (index, line) in records.iter().enumerate() {
            let record = Record::decode(line.as_bytes()).unwrap();
            let is_worker_alive = ["a", "b"].contains(&record.worker.as_str());
            let seen = Observation {
                record,
                version: 1,
                is_worker_alive,
            };
            backlog.append(index.to_string().as_bytes().into(), seen);
        }
        std::iter::from_fn(|| backlog.take())
            .map(|(index, _)| index)
            .collect()
    }

    #[test]
    fn a_worker_runs_its_urgent_tasks_then_its_share_then_other_shares_and_then_retries() {
        let records = [
            "1 shared 1 a",
            "1 shared 0 b",
            "1 shared 0 a",
            "1 running 0 dead",
            "1 listed 0 a",
            "1 listed 0 a",
            "1 failed 1 b",
            "1 running 0 b",
            "1 shared 2 b",
            "1 listed 1 a",
        ];
        assert_eq!(order("a", &records), [3, 4, 5, 2, 1, 9, 8, 0]);
    }
}
