//! Tests the workers of `storework` while they and the store's nodes crash or are cut off.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thrifty_p2p::client::RingClient;
use thrifty_p2p::error::Error;
use thrifty_p2p::testing::sys::simulated::thread;
use thrifty_p2p::testing::work::{
    Attempt, Captured, Command, Failure, Job, Outcome, Settings, Slot, Worker,
};

use crate::cluster::{Cluster, client, location};
use crate::kernel::{self, Host, Link, ProcessId, any, below, eventually, ms, now, sleep, up_to};
use crate::run::simulate;

const NODES: [Host; 3] = [1, 2, 3];
/// The hosts on which every task fails at once.
const BROKEN: [Host; 2] = [108, 109];
const SLOTS: usize = 2;
const SHORT_TTL: Duration = ms(3_000);
const LONG_TTL: Duration = ms(30_000);
const FIRST_TASK: &[u8] = b"storework/job/task/0";

/// One attempt at a task.
#[derive(Debug, Clone, Copy)]
struct Run {
    name: usize,
    host: Host,
    token: i64,
    from: Duration,
    until: Duration,
    is_complete: bool,
}

/// The workers of one job, whose tasks take the same time.
#[derive(Clone)]
struct Workers {
    ttl: Duration,
    task_time: Duration,
    /// The tasks that fail when their time is over.
    bad: Range<usize>,
    /// The tasks that take no time.
    quick: Range<usize>,
    /// Shared by all simulated processes. Never locked while a thread blocks.
    runs: Arc<Mutex<Vec<Run>>>,
}

impl Slot for Workers {
    fn run(&mut self, task: &Attempt<'_>) -> Result<Outcome, Error> {
        let (name, from) = (
            str::from_utf8(task.names[0]).unwrap().parse().unwrap(),
            now(),
        );
        let run = Run {
            name,
            host: kernel::host(),
            token: task.token,
            from,
            until: from,
            is_complete: false,
        };
        let index = self.runs.lock().len();
        self.runs.lock().push(run);
        if BROKEN.contains(&run.host) {
            return Ok(Outcome::Failed(Failure::without_status("broken".into())));
        }
        while now() < from + self.task_time && !self.quick.contains(&name) {
            if task.session.has_ended() {
                return Ok(Outcome::Stopped);
            }
            sleep(self.task_time.min(ms(100)));
            self.runs.lock()[index].until = now();
        }
        if self.bad.contains(&name) {
            return Ok(Outcome::Failed(Failure::without_status("bad".into())));
        }
        self.runs.lock()[index].is_complete = true;
        Ok(Outcome::Done)
    }

    fn output(&self) -> Option<Captured<'_>> {
        None
    }

    fn publish(&mut self, _: &Attempt<'_>, _: bool) -> Result<(), Error> {
        Ok(())
    }
}

fn job(node: Host) -> Job {
    Job::open(RingClient::connect(&location(node)).unwrap(), "job").unwrap()
}

fn work(
    job: Job,
    settings: Settings,
    list: Range<usize>,
    slots: &mut [Workers],
) -> Result<(), Error> {
    let worker = Arc::new(Worker::new(job, settings));
    let (lister, names) = (worker.clone(), list.map(|name| name.to_string().into()));
    let add = move || {
        lister.add(names.collect()).unwrap();
        lister.close().unwrap();
    };
    thread::Builder::new().spawn(add).unwrap();
    worker.run(slots, |_| ()).map(drop)
}

impl Workers {
    fn new(ttl: Duration, task_time: Duration) -> Workers {
        Workers {
            ttl,
            task_time,
            bad: 0..0,
            quick: 0..0,
            runs: Arc::default(),
        }
    }

    fn settings(&self) -> Settings {
        Settings {
            command: Command {
                group: 1,
                ..Command::default()
            },
            halt: None,
            ttl: self.ttl,
            retries: 2,
            resets_failed: false,
            max_output: 0,
            holding: None,
            max_outage: ms(300_000),
            follows_progress: any(&[false, true]),
        }
    }

    fn start(&self, host: Host, list: Range<usize>) -> ProcessId {
        let (settings, mut slots) = (self.settings(), vec![self.clone(); SLOTS]);
        kernel::start(host, move || {
            work(job(1), settings, list.clone(), &mut slots).unwrap();
            if BROKEN.contains(&host) {
                return;
            }
            for name in list.filter(|name| !slots[0].bad.contains(name)) {
                assert!(
                    slots[0].count(|run| run.name == name && run.is_complete) > 0,
                    "{name} is not done"
                );
            }
        })
    }

    /// Starts a worker, and waits until it runs a task.
    fn start_busy(&self, host: Host, list: Range<usize>) -> ProcessId {
        let process = self.start(host, list);
        assert!(eventually(ms(10_000), || self
            .count(|run| run.host == host)
            > 0));
        process
    }

    fn count(&self, is_counted: impl Fn(&Run) -> bool) -> usize {
        self.runs
            .lock()
            .iter()
            .filter(|run| is_counted(run))
            .count()
    }

    /// Checks that the attempts at each task came one after another, and returns the number of all attempts.
    fn check_exclusion(&self) -> usize {
        let mut runs = self.runs.lock().clone();
        runs.sort_by_key(|run| (run.name, run.from));
        for pair in runs.windows(2).filter(|pair| pair[0].name == pair[1].name) {
            assert!(
                pair[0].until <= pair[1].from,
                "a task ran twice at once: {pair:?}"
            );
            assert!(
                pair[0].token < pair[1].token,
                "the token has not grown: {pair:?}"
            );
        }
        runs.len()
    }
}

fn wait_for_exits(processes: &[ProcessId]) {
    let have_exited = || {
        processes
            .iter()
            .all(|process| kernel::status(*process).is_some())
    };
    assert!(
        eventually(ms(120_000), have_exited),
        "a worker does not exit"
    );
}

#[test]
fn each_name_runs_once_on_a_machine_that_has_listed_it() {
    simulate(2, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers::new(LONG_TTL, ms(300));
        let lists = [(101, 0..30), (102, 0..30), (103, 20..40), (104, 40..50)];
        wait_for_exits(&lists.clone().map(|(host, list)| workers.start(host, list)));
        assert_eq!(workers.check_exclusion(), 50);
        for (host, list) in lists {
            assert_eq!(
                workers.count(|run| run.host == host && !list.contains(&run.name)),
                0
            );
        }
        let status = job(2).status().unwrap();
        assert_eq!(
            (status.done, status.total(), status.workers.len()),
            (50, 50, 0)
        );
    });
}

#[test]
fn a_worker_leaves_the_shared_names_to_a_worker_that_has_no_others() {
    simulate(1, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers::new(LONG_TTL, ms(2_000));
        wait_for_exits(&[workers.start(101, 0..48), workers.start(102, 0..24)]);
        assert!(
            workers.count(|run| run.host == 101) <= 24 + SLOTS,
            "the work is uneven"
        );
    });
}

#[test]
fn only_the_running_tasks_of_a_dead_worker_run_again() {
    simulate(2, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers::new(ms(9_000), ms(500));
        let [victim, survivor] = [101, 102].map(|host| workers.start_busy(host, 0..40));
        sleep(up_to(2_000));
        kernel::kill(victim);
        wait_for_exits(&[survivor, workers.start(103, 0..40)]);
        assert!(workers.check_exclusion() <= 40 + SLOTS);
    });
}

#[test]
fn quick_tasks_that_are_claimed_in_advance_survive_the_death_of_a_worker_and_of_a_node() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        let workers = Workers::new(ms(9_000), ms(5));
        let [victim, survivor] = [101, 102].map(|host| workers.start_busy(host, 0..400));
        sleep(up_to(200));
        kernel::kill(victim);
        sleep(up_to(100));
        cluster.kill(any(&NODES));
        wait_for_exits(&[survivor]);
        // The results of one pause between rounds, and of one round, are not recorded yet.
        assert!(workers.check_exclusion() <= 400 + 30 * SLOTS);
    });
}

#[test]
fn tasks_that_were_claimed_in_advance_do_not_wait_behind_slow_ones() {
    simulate(1, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers {
            quick: 0..40,
            ..Workers::new(LONG_TTL, ms(20_000))
        };
        workers.start_busy(101, 0..60);
        sleep(ms(2_000));
        let status = job(1).status().unwrap();
        assert_eq!((status.done, status.running.len()), (40, SLOTS));
    });
}

#[test]
fn of_two_workers_that_start_together_with_different_commands_only_one_runs_tasks() {
    simulate(4, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers::new(LONG_TTL, ms(50));
        let processes = [101, 102].map(|host| {
            let (mut slots, mut settings) = ([workers.clone()], workers.settings());
            settings.command.words.push(host.to_string().into());
            kernel::start(host, move || {
                let job = job(1);
                sleep(up_to(10));
                job.adopt(&settings.command, false).unwrap();
                let _ = work(job, settings, 0..10, &mut slots);
            })
        });
        wait_for_exits(&processes);
        let mut counts = [101, 102].map(|host| workers.count(|run| run.host == host));
        counts.sort();
        assert_eq!(counts, [0, 10]);
    });
}

#[test]
fn a_worker_that_is_cut_off_stops_its_tasks_before_they_are_taken_over() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        let workers = Workers::new(SHORT_TTL, ms(10_000));
        let (isolated, other) = (workers.start_busy(101, 0..1), workers.start(102, 0..1));
        cluster.spoil(&[101], &NODES, any(&[Link::Drops, Link::Rejects]));
        wait_for_exits(&[other]);
        assert_eq!(workers.check_exclusion(), 2);
        cluster.heal();
        wait_for_exits(&[isolated]);
        assert_eq!(workers.check_exclusion(), 2);
    });
}

#[test]
fn no_task_runs_twice_because_a_node_fails() {
    simulate(3, || {
        let cluster = Cluster::of(3, "");
        let workers = Workers::new(LONG_TTL, ms(200));
        let processes = [101, 102].map(|host| workers.start_busy(host, 0..60));
        kernel::wait_for_call("replicate", ms(5_000)).unwrap();
        sleep(up_to(2));
        any(&[Cluster::kill, Cluster::cut_power, Cluster::stop])(&cluster, any(&NODES));
        wait_for_exits(&processes);
        assert_eq!(workers.check_exclusion(), 60);
    });
}

#[test]
fn a_job_outlasts_a_power_cut_of_all_nodes() {
    simulate(2, || {
        let mut cluster = Cluster::of(3, "--data");
        let workers = Workers::new(any(&[SHORT_TTL, LONG_TTL]), ms(500));
        let processes = [101, 102].map(|host| workers.start_busy(host, 0..40));
        sleep(up_to(2_000));
        cluster.black_out();
        wait_for_exits(&processes);
        assert!(workers.check_exclusion() <= 40 + 2 * SLOTS);
    });
}

#[test]
fn a_partition_repeats_only_running_tasks() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        let workers = Workers::new(ms(9_000), ms(1_000));
        let processes = [101, 102].map(|host| workers.start_busy(host, 0..40));
        sleep(up_to(2_000));
        let mut large = vec![1, 2, 3, 102];
        let (small, link) = (
            [large.remove(below(3)), 101],
            any(&[Link::Drops, Link::Rejects]),
        );
        cluster.spoil(&small, &large, link);
        cluster.spoil(&large, &small, link);
        sleep(ms(5_000) + up_to(30_000));
        cluster.heal();
        wait_for_exits(&processes);
        cluster.settle();
        assert_eq!(job(1).status().unwrap().done, 40);
        assert!(workers.check_exclusion() <= 40 + 2 * SLOTS);
    });
}

#[test]
fn a_claim_that_gets_a_new_version_still_counts() {
    simulate(1, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers::new(LONG_TTL, ms(3_000));
        let process = workers.start_busy(101, 0..1);
        assert!(client(1).touch(FIRST_TASK, None).unwrap());
        wait_for_exits(&[process]);
        assert_eq!(workers.check_exclusion(), 1);
    });
}

#[test]
fn a_result_that_the_store_has_lost_does_not_block_the_job() {
    simulate(1, || {
        let _cluster = Cluster::of(1, "");
        let (store, workers) = (client(1), Workers::new(LONG_TTL, ms(3_000)));
        // The first worker stays, because it waits for this task.
        store.put(b"storework/job/worker/other", b"").unwrap();
        store
            .put(b"storework/job/task/1", b"1 running 0 other")
            .unwrap();
        workers.start_busy(101, 0..2);
        let claim = store.get(FIRST_TASK).unwrap().unwrap();
        assert!(eventually(ms(10_000), || job(1).status().unwrap().done == 1));
        store.put(FIRST_TASK, &claim).unwrap();
        wait_for_exits(&[workers.start(102, 0..1)]);
    });
}

#[test]
fn broken_machines_leave_the_retries_to_a_healthy_one() {
    simulate(2, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers::new(LONG_TTL, ms(1_000));
        let healthy = workers.start_busy(101, 0..20);
        wait_for_exits(&BROKEN.map(|host| workers.start(host, 0..20)));
        wait_for_exits(&[healthy]);
        assert_eq!(job(1).status().unwrap().done, 20);
    });
}

#[test]
fn a_bad_name_does_not_make_a_healthy_machine_leave_the_retries_to_a_broken_one() {
    simulate(2, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers {
            bad: 0..SLOTS,
            ..Workers::new(LONG_TTL, ms(1_000))
        };
        let healthy = workers.start_busy(101, 0..20);
        sleep(ms(300));
        wait_for_exits(&[healthy, workers.start(BROKEN[0], 0..20)]);
        assert_eq!(job(1).status().unwrap().done, 20 - SLOTS);
    });
}

#[test]
fn a_late_worker_gets_the_retries_of_tasks_that_had_failed_or_were_running() {
    simulate(2, || {
        let _cluster = Cluster::of(3, "");
        let failing = Workers {
            bad: 0..12,
            ..Workers::new(LONG_TTL, ms(1_000))
        };
        let first = failing.start_busy(101, 0..12);
        sleep(ms(1_200));
        wait_for_exits(&[first, Workers::new(LONG_TTL, ms(10_000)).start(102, 0..12)]);
        assert_eq!(job(1).status().unwrap().done, 12);
    });
}

#[test]
fn a_broken_machine_finds_the_worker_with_which_it_shares_a_single_name() {
    simulate(4, || {
        let _cluster = Cluster::of(1, "");
        let workers = Workers::new(LONG_TTL, ms(1_000));
        wait_for_exits(&[
            workers.start_busy(101, 0..5),
            workers.start(BROKEN[0], 4..5),
        ]);
        assert_eq!(job(1).status().unwrap().done, 5);
    });
}

#[test]
fn retries_do_not_wait_for_a_worker_that_has_not_listed_them() {
    simulate(1, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers {
            bad: 0..3,
            ..Workers::new(LONG_TTL, ms(1_000))
        };
        let other = workers.start_busy(101, 3..63);
        wait_for_exits(&[workers.start(102, 0..4)]);
        assert_eq!(kernel::status(other), None);
    });
}

#[test]
fn tasks_that_fail_everywhere_get_all_their_attempts() {
    simulate(2, || {
        let _cluster = Cluster::of(3, "");
        let workers = Workers::new(LONG_TTL, ms(1_000));
        wait_for_exits(&BROKEN.map(|host| workers.start(host, 0..20)));
        assert_eq!(
            (
                workers.check_exclusion(),
                job(1).status().unwrap().failed.len()
            ),
            (60, 20)
        );
    });
}
