//! `Updater`: runs the jobs of all connections that must read a key before they can write it.
//!
//! A job joins the [`Group`] that has one of its keys, so the connections of a node seldom compete for a key. The jobs
//! that arrive during a round wait for the next, and a busier key therefore has larger rounds.
//!
//! One thread takes all groups through their rounds without blocking, and starts their calls together. A round that
//! must block or compute for long goes to a worker. So does a round on several keys, and the round of a key that other
//! nodes compete for, because it waits for a turn.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::{io, mem};

use super::arrivals::Arrivals;
use super::contention::{Contention, back_off};
use super::group::{Applied, Group};
use super::need::{Answer, StoreCall};
use super::task::{Job, Progress};
use crate::base::collector::Collector;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::{Effort, Workers, max_for_updater};
use crate::store::Entry;
use crate::store::access::{Calls, Found, Outcome};
use crate::sys::{Condvar, Mutex, thread};

pub(crate) struct Updater {
    pub service: Arc<Service>,
    workers: Arc<Workers<(Arc<Updater>, Group)>>,
    contention: Contention,
    /// The lock is held only to add or take jobs and steps.
    queues: Mutex<Queues>,
    has_steps: Condvar,
    /// The number of rounds on several keys that are running.
    transactions: AtomicUsize,
}

#[derive(Default)]
struct Queues {
    arrivals: Arrivals,
    steps: Vec<(Group, Step)>,
    is_stopped: bool,
}

/// What a round does next.
enum Step {
    Begin,
    Call(StoreCall),
    Apply(Option<Entry>),
    /// The round must begin again on a thread that may block.
    MoveToWorker,
    End,
}

impl Updater {
    /// Starts the updater's thread, which runs until [`stop`](Updater::stop) is called.
    pub fn start(service: &Arc<Service>) -> io::Result<Arc<Updater>> {
        let updater = Arc::new(Updater {
            service: service.clone(),
            workers: Workers::new(max_for_updater(), |(updater, group)| {
                Updater::run_round(&updater, group, Step::Begin, None)
            }),
            contention: Contention::default(),
            queues: Mutex::default(),
            has_steps: Condvar::new(),
            transactions: AtomicUsize::new(0),
        });
        let running = updater.clone();
        thread::Builder::new()
            .name("redis updater".into())
            .spawn(move || running.run())?;
        Ok(updater)
    }

    pub fn stop(&self) {
        self.queues.lock().is_stopped = true;
        self.has_steps.notify_one();
    }

    /// Returns true if `key` belongs to a round on several keys. A direct write would then make that round lose, or
    /// would have to wait for its intent, so it should join the next round instead. That does not hold while some keys
    /// may be unavailable for long, because the write would share their fate.
    pub fn is_in_transaction(&self, key: &[u8]) -> bool {
        self.transactions.load(Relaxed) > 0
            && self.service.store.per_key().can_transact_on_all_keys()
            && self.queues.lock().arrivals.is_claimed(key)
    }

    /// Starts the jobs of several connections, and returns a collector for each job. Never blocks.
    pub fn submit(self: &Arc<Self>, jobs: Vec<Job>) -> Vec<Collector<Progress>> {
        let (mut queues, mut collectors, mut groups) = (self.queues.lock(), Vec::new(), Vec::new());
        for job in jobs {
            let collector = Collector::with_capacity(1);
            groups.extend(queues.arrivals.add(job, &collector));
            collectors.push(collector);
        }
        drop(queues);
        self.schedule(groups.into_iter().map(|group| (group, Step::Begin)));
        collectors
    }

    /// Runs a job. If its keys are idle, it runs on this thread, which saves two hand-overs.
    pub fn run_job(self: &Arc<Self>, job: Job) -> Option<Progress> {
        let collector = Collector::with_capacity(1);
        let group = self.queues.lock().arrivals.add(job, &collector);
        if let Some(group) = group {
            self.run_round(group, Step::Begin, None);
        }
        collector.wait().swap_remove(0)
    }

    /// Passes groups to the updater's thread. A group whose round has ended begins the next if it has jobs left.
    fn schedule(self: &Arc<Self>, groups: impl IntoIterator<Item = (Group, Step)>) {
        let (mut queues, mut for_workers) = (self.queues.lock(), Vec::new());
        for (mut group, mut step) in groups {
            if matches!(step, Step::End) {
                if !queues.arrivals.refill(&mut group) {
                    continue;
                }
                step = Step::Begin;
            }
            if matches!(step, Step::Begin) && group.needs_several_keys() {
                for_workers.push(group);
            } else {
                queues.steps.push((group, step));
            }
        }
        if queues.is_stopped {
            for_workers.extend(queues.steps.drain(..).map(|(group, _)| group));
        }
        let has_steps = !queues.steps.is_empty();
        drop(queues);
        if has_steps {
            self.has_steps.notify_one();
        }
        for group in for_workers {
            self.hand_to_worker(group);
        }
    }

    /// Lets a worker run the round from its beginning.
    fn hand_to_worker(self: &Arc<Self>, group: Group) {
        if let Err((_, mut group)) = self.workers.run((self.clone(), group)) {
            while self.queues.lock().arrivals.refill(&mut group) {
                group.fail(&Reply::unavailable(
                    "UNAVAILABLE the node could not start a thread, so the command was not executed",
                ));
            }
        }
    }

    fn run(self: &Arc<Self>) {
        loop {
            let mut queues = self.queues.lock();
            self.has_steps.wait_while(&mut queues, |queues| {
                queues.steps.is_empty() && !queues.is_stopped
            });
            let steps = mem::take(&mut queues.steps);
            drop(queues);
            if steps.is_empty() {
                return;
            }
            let mut calls = Calls::new(self.service.store.per_key());
            for (group, step) in steps {
                self.run_round(group, step, Some(&mut calls));
            }
            calls.start();
        }
    }

    /// Continues a round. With `calls`, it adds the round's next call to them and returns. Without, it blocks.
    fn run_round(
        self: &Arc<Self>,
        mut group: Group,
        mut step: Step,
        mut calls: Option<&mut Calls<'_>>,
    ) {
        let effort = if calls.is_some() {
            Effort::Brief
        } else {
            Effort::Unlimited
        };
        loop {
            step = match (step, &mut calls) {
                (Step::Begin, _) => self.begin(&mut group, effort),
                (Step::Apply(entry), _) => self.apply(&mut group, entry, effort),
                (Step::Call(call), None) => {
                    self.accept(&mut group, call.wait(self.service.store.per_key()))
                }
                (Step::Call(call), Some(calls)) => return self.start_call(group, call, calls),
                (Step::MoveToWorker, _) => return self.hand_to_worker(group),
                (Step::End, _) => return self.schedule([(group, Step::End)]),
            };
        }
    }

    fn start_call(self: &Arc<Self>, mut group: Group, call: StoreCall, calls: &mut Calls<'_>) {
        let updater = self.clone();
        call.start(calls, move |result| match result {
            Ok(answer) => {
                let step = updater.accept(&mut group, answer);
                updater.schedule([(group, step)]);
            }
            Err(_) => updater.hand_to_worker(group),
        });
    }

    fn begin(&self, group: &mut Group, effort: Effort) -> Step {
        let mut queues = self.queues.lock();
        queues.arrivals.refill(group);
        if group.needs_several_keys() {
            if effort == Effort::Brief {
                return Step::MoveToWorker;
            }
            queues.arrivals.give_way(group);
            drop(queues);
            self.transactions.fetch_add(1, Relaxed);
            self.transact(group);
            self.transactions.fetch_sub(1, Relaxed);
            return Step::End;
        }
        drop(queues);
        group.turn = self.contention.turn_for(group);
        let Some(turn) = group.turn else {
            return Step::Call(group.read());
        };
        if effort == Effort::Brief {
            return Step::MoveToWorker;
        }
        let Some(entry) = self.service.store.per_key().read_in_turn(&group.key, turn) else {
            back_off(group);
            return Step::Call(group.read());
        };
        Step::Apply(entry)
    }

    /// Applies a group's tasks to the entry of its key.
    fn apply(&self, group: &mut Group, entry: Option<Entry>, effort: Effort) -> Step {
        // Most jobs of a busy key arrive while a worker waits for the key's turn.
        if effort == Effort::Unlimited {
            let early_jobs = group.jobs.len();
            self.queues.lock().arrivals.refill(group);
            group.late_jobs = group.jobs.len() - early_jobs;
        }
        let step = match guarded(group, |group| {
            group.apply_to_one_key(&self.service, entry, effort)
        }) {
            Applied::Commit(_, writes) => return Step::Call(StoreCall::Write(writes)),
            Applied::Restart if effort == Effort::Brief => Step::MoveToWorker,
            Applied::Restart => Step::Begin,
            Applied::Done => Step::End,
        };
        if let Some(turn) = group.turn.take() {
            self.service.store.per_key().give_up_turn(&group.key, turn);
        }
        step
    }

    /// Runs a round on several keys, and repeats it until it has not lost. Blocks.
    fn transact(&self, group: &mut Group) {
        let service = &self.service;
        let mut transaction = service.store.per_key().transaction(group.deadline());
        while !group.jobs.is_empty() {
            if let Err(error) = transaction.begin(group.keys().map(|key| &key[..])) {
                group.fail(&error.into());
                break;
            }
            // Most jobs of busy keys arrive while the round waits for its turn.
            self.queues.lock().arrivals.refill(group);
            let Applied::Commit(seen, writes) = guarded(group, |group| {
                group.apply_to_several_keys(service, &transaction)
            }) else {
                break;
            };
            let result = transaction.commit(&seen, writes);
            if result != Ok(Outcome::Conflict) {
                // The next round of another node need not wait for this round's messages.
                drop(transaction);
                group.finish(service, result);
                break;
            }
            group.finish(service, result);
        }
    }

    /// Takes the answer to a round's read or write. Blocks only in a round with unlimited effort.
    fn accept(&self, group: &mut Group, answer: Answer) -> Step {
        match answer {
            Answer::Read(Ok(Found::Entry(entry))) => return Step::Apply(entry),
            Answer::Read(Ok(Found::Dropped(_))) => unreachable!("a round's read drops no value"),
            Answer::Read(Err(error)) => group.fail(&error.into()),
            Answer::Written(mut results) => {
                if let (Some(_), Ok(executed)) = (group.turn, &results[0]) {
                    self.contention.record(group, executed.outcome.version);
                }
                let outcome = results.swap_remove(0).map(|executed| {
                    if executed.outcome.is_unmet {
                        Outcome::Conflict
                    } else {
                        Outcome::Committed
                    }
                });
                group.finish(&self.service, outcome);
            }
            Answer::Updated(_) | Answer::Published(_) | Answer::Log(_) => {
                unreachable!("a round reads and writes")
            }
        }
        Step::End
    }
}

/// Applies a group's tasks. If that panics, only its present jobs fail.
fn guarded(group: &mut Group, apply: impl FnOnce(&mut Group) -> Applied) -> Applied {
    catch_unwind(AssertUnwindSafe(|| apply(group))).unwrap_or_else(|_| {
        group.jobs.clear();
        Applied::Done
    })
}
