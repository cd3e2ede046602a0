//! `simulate`: runs a scenario under seeds, each in a process of its own.
//!
//! Killed nodes leave their threads and memory behind, so the test binary starts itself again for each
//! seed. A panic of any thread ends that process, and its output is the story of the run.

use std::fs::{self, File};
use std::ops::Range;
use std::process::{self, Command};
use std::sync::{Condvar, LazyLock, Mutex};
use std::time::{Duration, Instant};
use std::{env, thread};

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use thrifty_p2p::testing::parallel_map;

use crate::long::amount;
use crate::{kernel, seeds, story};

/// Tells a child process its seed and its processor.
const CHILD: &str = "SIMULATION_CHILD";
/// One thread runs at a time, and thousands come and go: they share one heap and keep their stacks.
const ALLOCATOR: &str = "glibc.malloc.arena_max=1:glibc.pthread.stack_cache_size=4000000000";
/// A run that takes so long in real time has a thread that never blocks, or blocks outside the kernel.
const REAL_TIME: Duration = Duration::from_mins(5);
/// The same outside the quick run. `.ci/run` gives the simulator a processor only while no other test needs it.
const LONG_REAL_TIME: Duration = Duration::from_mins(15);

/// The scenarios of the default engine that run a second time on the log, one for each of its features.
const ALSO_ON_LOG: &str = include_str!("also_on_log.txt");

/// The scenarios about mechanisms that the log does not have.
const NOT_ON_LOG: &str = include_str!("not_on_log.txt");

/// The processors that no run uses. Threads hand over much faster on one than between two.
static FREE: LazyLock<Mutex<Vec<usize>>> = LazyLock::new(|| {
    let allowed = sched_getaffinity(Pid::this()).unwrap();
    Mutex::new(
        (0..CpuSet::count())
            .filter(|cpu| allowed.is_set(*cpu) == Ok(true))
            .collect(),
    )
});
static FREED: Condvar = Condvar::new();

type Scenario<'a> = Box<dyn FnOnce(u64) + 'a>;

/// How a run has ended.
pub struct Run {
    pub seed: u64,
    pub is_broken: bool,
    pub story: String,
}

impl Run {
    pub fn last_line(&self) -> &str {
        self.story.lines().last().unwrap_or_default()
    }
}

/// Runs a scenario that has this many seeds. Must be all that its test does.
pub fn simulate(seeds: u64, scenario: impl FnOnce()) {
    simulate_seeds(seeds, |_| scenario());
}

/// The same for a scenario whose time limits are so tight that the random delays of some seeds would exceed them.
pub fn simulate_timed(seeds: u64, scenario: impl FnOnce()) {
    simulate(seeds, || {
        kernel::end_random_delays();
        scenario();
    });
}

/// The same for a scenario that takes its cases in turn, by the seed. It must be valid for every seed.
pub fn simulate_seeds(seeds: u64, scenario: impl FnOnce(u64)) {
    // Generic code is compiled again for each of hundreds of scenarios, so it must stay this small.
    run_on_engines(seeds, Box::new(scenario));
}

fn run_on_engines(count: u64, scenario: Scenario<'_>) {
    let (test, seeds) = (test_name(), seeds::chosen(&test_name(), count));
    let is_in = |list: &str| {
        list.lines()
            .any(|name| !name.is_empty() && test.ends_with(name))
    };
    if *seeds::ALL_ON_LOG && is_in(NOT_ON_LOG) {
        return println!("left out: the log lacks what it tests");
    }
    assert_all_pass(run_seeds(seeds.clone(), scenario), "");
    if is_in(ALSO_ON_LOG) && !*seeds::ALL_ON_LOG {
        assert_all_pass(run_children(&seeds, true), "SIMULATION_ON_LOG=1 ");
    }
}

/// Returns the runs of a scenario, in the order of their seeds.
pub fn runs(seeds: Range<u64>, scenario: impl FnOnce(u64)) -> Vec<Run> {
    run_seeds(seeds.collect(), Box::new(scenario))
}

fn assert_all_pass(runs: Vec<Run>, variables: &str) {
    let only = seeds::only();
    let broken: Vec<&Run> = runs.iter().filter(|run| run.is_broken).collect();
    if let Some(told) = broken.first().copied().or(only.and(runs.first())) {
        println!("{}", told.story);
    }
    for run in &runs {
        println!("seed {}: {}", run.seed, run.last_line());
    }
    if let Some(Run { seed, .. }) = broken.first() {
        let (count, test) = (broken.len(), test_name());
        let long = amount("", "LONG_TESTS=1 ");
        panic!(
            "{count} of {} runs broke a promise; repeat one by \
             {variables}{long}SIMULATION_SEED={seed} cargo test --test simulation {test}",
            runs.len()
        );
    }
}

/// Starts a child process for each seed. In such a process, runs the scenario and exits.
fn run_seeds(seeds: Vec<u64>, scenario: Scenario<'_>) -> Vec<Run> {
    if let Ok(child) = env::var(CHILD) {
        let (seed, cpu) = child.split_once(' ').unwrap();
        run_here(seed.parse().unwrap(), cpu.parse().unwrap(), scenario);
    }
    run_children(&seeds, false)
}

fn run_children(seeds: &[u64], is_on_log: bool) -> Vec<Run> {
    let test = test_name();
    let parallel = thread::available_parallelism().map_or(1, usize::from);
    let mut runs = parallel_map(seeds, parallel, |seed| {
        let cpu = FREED
            .wait_while(FREE.lock().unwrap(), |free| free.is_empty())
            .unwrap()
            .remove(0);
        let run = run_child(&test, *seed, cpu, is_on_log);
        FREE.lock().unwrap().push(cpu);
        FREED.notify_one();
        run
    });
    assert_eq!(runs.len(), seeds.len(), "every seed has run");
    runs.sort_by_key(|run| run.seed);
    runs
}

fn test_name() -> String {
    thread::current().name().expect("a test's thread").into()
}

fn run_child(test: &str, seed: u64, cpu: usize, is_on_log: bool) -> Run {
    let directory = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let path = directory.path().join("story");
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture", "--include-ignored"])
        .env_clear()
        .envs(
            env::vars().filter(|(name, _)| name.starts_with("SIMULATION_") || name == "LONG_TESTS"),
        )
        .envs(is_on_log.then_some(("SIMULATION_ON_LOG", "1")))
        .env(CHILD, format!("{seed} {cpu}"))
        .env("GLIBC_TUNABLES", ALLOCATOR)
        .current_dir(&directory)
        .stdout(process::Stdio::null())
        .stderr(File::create(&path).unwrap())
        .spawn()
        .unwrap();
    let limit = if seeds::is_quick_run() {
        REAL_TIME
    } else {
        LONG_REAL_TIME
    };
    let began = Instant::now();
    while child.try_wait().unwrap().is_none() && began.elapsed() < limit {
        thread::sleep(Duration::from_millis(10));
    }
    child.kill().unwrap();
    let (status, mut story) = (child.wait().unwrap(), fs::read_to_string(path).unwrap());
    if status.code().is_none() {
        story += &format!(
            "BROKEN: the run ended by {status} after {:?}\n",
            began.elapsed()
        );
    }
    let is_broken = !status.success() || story.is_empty();
    Run {
        seed,
        is_broken,
        story,
    }
}

fn run_here(seed: u64, cpu: usize, scenario: Scenario<'_>) -> ! {
    let mut cpus = CpuSet::new();
    cpus.set(cpu).unwrap();
    sched_setaffinity(Pid::from_raw(0), &cpus).unwrap();
    std::panic::set_hook(Box::new(|panic| {
        let message = panic.to_string();
        eprintln!(
            "{message}\nBROKEN: {}",
            message.lines().nth(1).unwrap_or_default()
        );
        process::exit(1);
    }));
    kernel::boot(seed);
    story::begin();
    scenario(seed);
    story::check_consensus();
    let ((steps, trace), time) = (kernel::trace(), kernel::now().as_secs());
    eprintln!("{time} virtual seconds, {steps} steps, trace {trace:016x}");
    process::exit(0);
}
