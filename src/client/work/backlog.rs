//! `Backlog`: what one worker knows about the tasks on its list, and which tasks it tries next. It makes no calls.
//!
//! This knowledge may be out of date. A record is read again before its task is claimed, so an outdated entry only
//! costs that read.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use super::files::Input;
use super::listing::{Item, Priority, Standing};
use super::record::Task;
use crate::base::error::Error;

/// The most memory that a list may take, and what each name counts for in addition to its length.
const MAX_BYTES: u64 = 8 << 30;
const BYTES_PER_NAME: u64 = 400;

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Queued(Priority),
    /// The clerk or a slot is responsible for the task, until [`Backlog::put_back`] is called.
    Taken,
    Elsewhere,
    Done,
    Failed,
}

/// A name on the worker's list.
#[derive(Clone)]
pub(super) struct Entry {
    pub name: Arc<[u8]>,
    pub position: usize,
    pub input: Option<Input>,
    /// True if a slot has found that the file had changed since it was listed.
    pub was_outdated: bool,
}

impl Entry {
    pub fn item(&self) -> Item<'_> {
        Item {
            name: &self.name,
            position: self.position,
            input: self.input,
        }
    }
}

/// The numbers of the tasks on one worker's list.
#[derive(Debug, Clone, Copy, Default)]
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
    /// The commands that this worker is running.
    pub running: usize,
    /// The position of the first task that has not finished.
    pub first_unfinished: usize,
    /// True once the list has ended.
    pub is_closed: bool,
}

#[derive(Default)]
pub(super) struct Backlog {
    entries: Vec<(Entry, Stage)>,
    names: HashSet<Arc<[u8]>>,
    bytes: u64,
    queue: BTreeSet<(Priority, usize)>,
    elsewhere: BTreeSet<usize>,
    failed: BTreeMap<usize, Task>,
    /// The finished tasks whose outputs may be held back, if the worker holds any back.
    unprinted: Option<BTreeSet<usize>>,
    /// The counts that no collection has.
    counts: Progress,
    done: usize,
}

impl Backlog {
    pub fn new(holds_output: bool) -> Backlog {
        Backlog {
            unprinted: holds_output.then(BTreeSet::new),
            ..Backlog::default()
        }
    }

    /// Returns entries for the names that were not listed before. Fails if the list has become too large.
    pub fn admit(&mut self, names: Vec<Vec<u8>>) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        for name in names.into_iter().map(Arc::<[u8]>::from) {
            let position = self.names.len();
            if self.names.insert(name.clone()) {
                self.bytes += name.len() as u64 + BYTES_PER_NAME;
                entries.push(Entry {
                    name,
                    position,
                    input: None,
                    was_outdated: false,
                });
            }
        }
        if self.bytes > MAX_BYTES {
            return Err(Error::Usage(format!(
                "the list would take more than {} GiB of memory; run the job on one part of the list at a time",
                MAX_BYTES >> 30
            )));
        }
        Ok(entries)
    }

    /// Appends the next admitted entry. `is_from_earlier_run` is true if the worker of its task has gone.
    pub fn append(&mut self, entry: Entry, standing: Standing, is_from_earlier_run: bool) {
        assert_eq!(entry.position, self.entries.len(), "entries come in order");
        if standing.is_finished() {
            self.counts.finished_earlier += 1;
            self.counts.from_earlier_runs += usize::from(is_from_earlier_run);
        }
        self.entries.push((entry.clone(), Stage::Taken));
        self.put_back(entry, standing);
    }

    pub fn close(&mut self) {
        self.counts.is_closed = true;
    }

    /// Returns the number of the queued tasks.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Hands out the tasks that this worker should try to claim next.
    pub fn take_next(&mut self, count: usize) -> Vec<(Entry, Standing)> {
        let next = self.queue.iter().take(count).map(|(_, position)| *position);
        self.take(Vec::from_iter(next))
    }

    /// Hands out up to `count` tasks that other workers have, from the position `first` on.
    pub fn take_elsewhere(&mut self, first: usize, count: usize) -> Vec<(Entry, Standing)> {
        self.take(Vec::from_iter(
            self.elsewhere.range(first..).take(count).copied(),
        ))
    }

    /// Hands out up to `count` queued tasks, from the position `first` on.
    pub fn take_queued(&mut self, first: usize, count: usize) -> Vec<(Entry, Standing)> {
        let is_queued = |position: &usize| matches!(self.entries[*position].1, Stage::Queued(_));
        let positions = first.max(self.counts.first_unfinished)..self.entries.len();
        self.take(Vec::from_iter(positions.filter(is_queued).take(count)))
    }

    /// Hands out the tasks that have failed.
    pub fn take_failed(&mut self) -> Vec<(Entry, Standing)> {
        self.take(Vec::from_iter(self.failed.keys().copied()))
    }

    /// Hands out the finished tasks that have one of these names.
    pub fn take_finished(&mut self, names: &HashSet<Vec<u8>>) -> Vec<(Entry, Standing)> {
        let wanted = self.entries.iter().filter(|(entry, stage)| {
            matches!(stage, Stage::Done | Stage::Failed) && names.contains(&entry.name[..])
        });
        self.take(Vec::from_iter(wanted.map(|(entry, _)| entry.position)))
    }

    /// Returns up to `count` tasks before the position `end` that have finished since the last such call.
    pub fn take_unprinted(&mut self, end: usize, count: usize) -> Vec<Entry> {
        let unprinted = self.unprinted.iter_mut();
        let positions = unprinted.flat_map(|all| all.extract_if(..end, |_| true));
        Vec::from_iter(positions.take(count).map(|at| self.entries[at].0.clone()))
    }

    /// Notes that a task from an earlier run is not skipped after all.
    pub fn uncount_earlier(&mut self) {
        let counts = &mut self.counts;
        counts.finished_earlier = counts.finished_earlier.saturating_sub(1);
        counts.from_earlier_runs = counts.from_earlier_runs.saturating_sub(1);
    }

    fn take(&mut self, positions: Vec<usize>) -> Vec<(Entry, Standing)> {
        let take = |position: usize| {
            let (entry, stage) = &mut self.entries[position];
            let standing = match std::mem::replace(stage, Stage::Taken) {
                Stage::Queued(priority) if self.queue.remove(&(priority, position)) => {
                    Standing::Queued(priority)
                }
                Stage::Elsewhere if self.elsewhere.remove(&position) => Standing::Elsewhere,
                Stage::Failed if let Some(task) = self.failed.remove(&position) => {
                    Standing::Failed(Box::new(task))
                }
                Stage::Done => {
                    self.done -= 1;
                    Standing::Done
                }
                _ => unreachable!("a task is in the collection that its stage names"),
            };
            (entry.clone(), standing)
        };
        positions.into_iter().map(take).collect()
    }

    /// Takes back a task that was handed out.
    pub fn put_back(&mut self, entry: Entry, standing: Standing) {
        let position = entry.position;
        assert!(
            self.entries[position].1 == Stage::Taken,
            "only one thread has a task"
        );
        let stage = match standing {
            Standing::Queued(priority) => {
                self.queue.insert((priority, position));
                Stage::Queued(priority)
            }
            Standing::Elsewhere => {
                self.elsewhere.insert(position);
                Stage::Elsewhere
            }
            Standing::Failed(task) => {
                self.failed.insert(position, *task);
                Stage::Failed
            }
            Standing::Done => {
                self.done += 1;
                Stage::Done
            }
        };
        self.entries[position] = (entry, stage);
        let first = &mut self.counts.first_unfinished;
        if !matches!(stage, Stage::Done | Stage::Failed) {
            *first = position.min(*first);
        } else if let Some(unprinted) = &mut self.unprinted {
            unprinted.insert(position);
        }
        while let Some((_, Stage::Done | Stage::Failed)) = self.entries.get(*first) {
            *first += 1;
        }
    }

    /// Returns the names of the failed tasks, with the tasks.
    pub fn failures(&self) -> Vec<(Vec<u8>, Task)> {
        let named = |(position, task): (&usize, &Task)| {
            (self.entries[*position].0.name.to_vec(), task.clone())
        };
        self.failed.iter().map(named).collect()
    }

    pub fn is_finished(&self) -> bool {
        self.counts.is_closed && self.progress().finished == self.entries.len()
    }

    /// Returns all counts but `running`.
    pub fn progress(&self) -> Progress {
        Progress {
            listed: self.entries.len(),
            finished: self.done + self.failed.len(),
            failed: self.failed.len(),
            ..self.counts
        }
    }
}
