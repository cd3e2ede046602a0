//! `Updater`: runs the jobs of all connections that must read a key before they can write it.
//!
//! Each key has one [`Group`] at most, so the connections of a node never compete for a key. The jobs that arrive
//! during a round wait for the next, and a busier key therefore has larger rounds.
//!
//! One thread takes all groups through their rounds without blocking, and starts their calls together. A round that
//! must block or compute for long goes to a worker. So does the round of a key that other nodes compete for, because it
//! waits for a [`Turn`].

use std::collections::hash_map::{Entry as MapEntry, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use std::{io, mem, slice};

use foldhash::fast::RandomState;

use super::group::{Applied, Group, Waiting};
use super::task::{Job, Progress};
use crate::base::collector::Collector;
use crate::base::retry::jittered;
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::WriteIds;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::{Effort, Workers, max_for_updater};
use crate::store::Entry;
use crate::store::access::{Calls, Found, Turn};
use crate::sys::{Condvar, Instant, Mutex, thread};

/// The time that a turn allows for its messages, and the pause that replaces a turn at an older primary. Both double
/// with each lost round.
const FIRST_TURN: Duration = Duration::from_millis(50);
const FIRST_PAUSE: Duration = Duration::from_micros(100);
const MAX_DOUBLINGS: u32 = 7;

/// A key takes turns until no other node has written it for this long.
const RIVALRY: Duration = Duration::from_millis(100);

/// The most keys whose rivalry is remembered.
const MAX_RIVALRIES: usize = 1024;

pub(crate) struct Updater {
    pub service: Arc<Service>,
    workers: Arc<Workers<(Arc<Updater>, Group)>>,
    /// The lock is held only to add or take jobs and steps.
    state: Mutex<State>,
    has_steps: Condvar,
}

#[derive(Default)]
struct State {
    /// The keys that have a group, with the jobs for its next round.
    arrivals: HashMap<KeyBytes, Vec<Waiting>, RandomState>,
    rivalries: HashMap<KeyBytes, Rivalry, RandomState>,
    steps: Vec<Step>,
    is_stopped: bool,
}

/// What is known about a key that other nodes write too.
#[derive(Clone, Copy)]
struct Rivalry {
    /// The version that this node wrote last.
    written: i64,
    until: Instant,
}

/// What the updater's thread does next for a group.
enum Step {
    Read(Group),
    Apply(Group, Option<Entry>),
}

impl State {
    /// Queues a job, and returns a new group if its key has none.
    fn add(&mut self, job: Job, collector: &Collector<Progress>) -> Option<Group> {
        let waiting = Waiting {
            tasks: job.tasks,
            tab: job.tab,
            since: Instant::now(),
            progress: collector.add_slot(),
        };
        match self.arrivals.entry(job.key) {
            MapEntry::Occupied(mut arrivals) => {
                arrivals.get_mut().push(waiting);
                None
            }
            MapEntry::Vacant(vacant) => {
                Some(Group::new(vacant.insert_entry(vec![waiting]).key().clone()))
            }
        }
    }

    /// Lets the new jobs of its key join a group. Returns false, and ends the group, if it has no jobs.
    fn refill(&mut self, group: &mut Group) -> bool {
        group.jobs.extend(
            self.arrivals
                .get_mut(&group.key)
                .map(mem::take)
                .unwrap_or_default(),
        );
        if group.jobs.is_empty() {
            self.arrivals.remove(&group.key);
        }
        !group.jobs.is_empty()
    }

    fn rivalry(&self, group: &Group) -> Option<Rivalry> {
        self.rivalries
            .get(&group.key)
            .copied()
            .filter(|rivalry| Instant::now() < rivalry.until)
    }

    fn needs_turn(&self, group: &Group) -> bool {
        group.losses > 0 || self.rivalry(group).is_some()
    }
}

impl Updater {
    /// Starts the updater's thread, which runs until [`stop`](Updater::stop) is called.
    pub fn start(service: &Arc<Service>) -> io::Result<Arc<Updater>> {
        let updater = Arc::new(Updater {
            service: service.clone(),
            workers: Workers::new(
                max_for_updater(),
                |(updater, group): (Arc<Updater>, Group)| updater.run_round(group),
            ),
            state: Mutex::default(),
            has_steps: Condvar::new(),
        });
        let running = updater.clone();
        thread::Builder::new()
            .name("redis updater".into())
            .spawn(move || running.run())?;
        Ok(updater)
    }

    pub fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.has_steps.notify_one();
    }

    /// Starts the jobs of several connections, and returns a collector for each connection. Never blocks.
    pub fn submit(self: &Arc<Self>, connections: Vec<Vec<Job>>) -> Vec<Collector<Progress>> {
        let (mut state, mut collectors, mut groups) = (self.state.lock(), Vec::new(), Vec::new());
        for jobs in connections {
            let collector = Collector::with_capacity(jobs.len());
            groups.extend(
                jobs.into_iter()
                    .filter_map(|job| state.add(job, &collector)),
            );
            collectors.push(collector);
        }
        drop(state);
        self.schedule(groups);
        collectors
    }

    /// Runs the jobs of one connection. A single job for an idle key runs on this thread, which saves two hand-overs.
    pub fn run_jobs(self: &Arc<Self>, mut jobs: Vec<Job>) -> Vec<Option<Progress>> {
        if jobs.len() != 1 {
            return self.submit(vec![jobs]).swap_remove(0).wait();
        }
        let collector = Collector::with_capacity(1);
        let group = self.state.lock().add(jobs.swap_remove(0), &collector);
        if let Some(group) = group {
            self.run_round(group);
        }
        collector.wait()
    }

    /// Arranges the next round of each group that has jobs left.
    fn schedule(self: &Arc<Self>, groups: impl IntoIterator<Item = Group>) {
        let (mut state, mut contended) = (self.state.lock(), Vec::new());
        for mut group in groups {
            if !state.refill(&mut group) {
                continue;
            }
            if state.needs_turn(&group) || state.is_stopped {
                contended.push(group);
            } else {
                state.steps.push(Step::Read(group));
            }
        }
        let has_steps = !state.steps.is_empty();
        drop(state);
        if has_steps {
            self.has_steps.notify_one();
        }
        contended
            .into_iter()
            .for_each(|group| self.hand_to_worker(group));
    }

    fn hand_to_worker(self: &Arc<Self>, group: Group) {
        if let Err((_, mut group)) = self.workers.run((self.clone(), group)) {
            while self.state.lock().refill(&mut group) {
                group.fail(&Reply::error(
                    "TRYAGAIN the node could not start a thread, so the command was not executed",
                ));
            }
        }
    }

    fn run(self: &Arc<Self>) {
        loop {
            let mut state = self.state.lock();
            self.has_steps.wait_while(&mut state, |state| {
                state.steps.is_empty() && !state.is_stopped
            });
            let steps = mem::take(&mut state.steps);
            drop(state);
            if steps.is_empty() {
                return;
            }
            let mut calls = Calls::new(&self.service.store, steps.len());
            for step in steps {
                match step {
                    Step::Read(group) => self.start_read(group, &mut calls),
                    Step::Apply(group, entry) => self.start_write(group, entry, &mut calls),
                }
            }
            calls.start();
        }
    }

    fn start_read(self: &Arc<Self>, mut group: Group, calls: &mut Calls<'_>) {
        self.state.lock().refill(&mut group);
        let updater = self.clone();
        // The jobs pay for the value when they are applied, which is the next step.
        let has_room = |_| true;
        calls.read(vec![group.key.clone()], has_room, move |entries| {
            let mut state = updater.state.lock();
            if let Ok(mut entries) = entries
                && let Some(Found::Entry(entry)) = entries.pop()
                && !state.is_stopped
            {
                state.steps.push(Step::Apply(group, entry));
                drop(state);
                updater.has_steps.notify_one();
            } else {
                drop(state);
                updater.hand_to_worker(group);
            }
        });
    }

    fn start_write(
        self: &Arc<Self>,
        mut group: Group,
        entry: Option<Entry>,
        calls: &mut Calls<'_>,
    ) {
        match self.apply(&mut group, entry, Effort::Brief) {
            Applied::Done => self.schedule([group]),
            Applied::Write(write)
                if self.service.store.accepts_at_once(slice::from_ref(&write)) =>
            {
                let updater = self.clone();
                calls.write(vec![write], move |mut results| {
                    group.finish(&updater.service, results.swap_remove(0));
                    updater.schedule([group]);
                });
            }
            Applied::Write(_) | Applied::TooSlow => self.hand_to_worker(group),
        }
    }

    /// Applies a group's tasks. If that panics, only its present jobs fail.
    fn apply(&self, group: &mut Group, entry: Option<Entry>, effort: Effort) -> Applied {
        catch_unwind(AssertUnwindSafe(|| {
            group.apply(&self.service, entry, effort)
        }))
        .unwrap_or_else(|_| {
            group.jobs.clear();
            Applied::Done
        })
    }

    /// Runs one round on this thread, and arranges the next. Blocks.
    fn run_round(self: &Arc<Self>, mut group: Group) {
        let mut state = self.state.lock();
        state.refill(&mut group);
        let (rivalry, needs_turn) = (state.rivalry(&group), state.needs_turn(&group));
        drop(state);
        let turn = needs_turn.then(|| Turn {
            write: WriteIds::default().next(),
            length: doubled(FIRST_TURN, &group) + 2 * group.computing_time,
            is_exclusive: group.losses > 1,
        });
        match self.read(&group, turn) {
            Ok(entry) => {
                // Most jobs of a busy key arrive during the wait for a turn.
                let early_jobs = group.jobs.len();
                self.state.lock().refill(&mut group);
                group.late_jobs = group.jobs.len() - early_jobs;
                self.apply_and_write(&mut group, entry, turn, rivalry);
            }
            Err(error) => group.fail(&error),
        }
        self.schedule([group]);
    }

    fn read(&self, group: &Group, turn: Option<Turn>) -> Result<Option<Entry>, Reply> {
        let store = &self.service.store;
        if let Some(entry) = turn.and_then(|turn| store.read_in_turn(&group.key, turn)) {
            return Ok(entry);
        }
        if group.losses > 0 {
            thread::sleep(jittered(doubled(FIRST_PAUSE, group)));
        }
        Ok(store.read_one(&group.key, group.read_deadline())?)
    }

    fn apply_and_write(
        &self,
        group: &mut Group,
        entry: Option<Entry>,
        turn: Option<Turn>,
        rivalry: Option<Rivalry>,
    ) {
        let (store, read) = (
            &self.service.store,
            entry.as_ref().map_or(0, |entry| entry.version),
        );
        let Applied::Write(mut write) = self.apply(group, entry, Effort::Unlimited) else {
            if let Some(turn) = turn {
                store.give_up_turn(&group.key, turn);
            }
            return;
        };
        write.id = turn.map_or(write.id, |turn| turn.write);
        let result = store.write_all(vec![write]).swap_remove(0);
        if let (Some(_), Ok(executed)) = (turn, &result) {
            let until = match rivalry {
                Some(rivalry) if rivalry.written == read => rivalry.until,
                _ => Instant::now() + RIVALRY,
            };
            self.remember(
                &group.key,
                Rivalry {
                    written: executed.outcome.version,
                    until,
                },
            );
        }
        group.finish(&self.service, result);
    }

    fn remember(&self, key: &KeyBytes, rivalry: Rivalry) {
        let rivalries = &mut self.state.lock().rivalries;
        // Forgetting a rivalry costs one lost round.
        if rivalries.len() == MAX_RIVALRIES {
            rivalries.clear();
        }
        rivalries.insert(key.clone(), rivalry);
    }
}

fn doubled(time: Duration, group: &Group) -> Duration {
    time * (1 << group.losses.min(MAX_DOUBLINGS))
}
