//! `State`: the state of the simulated kernel, and the switch from one thread to the next.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use thrifty_p2p::membership::Rng;
use thrifty_p2p::testing::sys::simulated::kernel::ThreadId;

use super::disk::Disk;
use super::network::Network;
use super::scheduler::{Host, Process, ProcessId, Scheduler, Wait};

/// Taken by the thread that runs, and by new ones to leave their handle.
pub static STATE: OnceLock<Mutex<State>> = OnceLock::new();
static RUNNING: AtomicUsize = AtomicUsize::new(0);

pub struct State {
    pub scheduler: Scheduler,
    pub network: Network,
    /// The random stream of the scenario's own thread.
    pub faults: Rng,
    /// How far the wall clocks of hosts are ahead, in milliseconds.
    pub clocks: BTreeMap<Host, i64>,
    pub thread_limits: BTreeMap<Host, usize>,
    pub names: BTreeMap<String, Vec<Host>>,
    pub disks: BTreeMap<Host, Arc<Disk>>,
    /// Threads that wait for a call of a method, with the hosts of the call when it was made.
    pub watchers: Vec<Watcher>,
    /// The process of the next new thread, if it is not the caller's.
    pub new_process: Option<ProcessId>,
    /// A thread is preempted at one lock in so many.
    pub preempt_odds: usize,
    /// No such preemption lasts longer than this.
    pub max_preemption: Duration,
    /// The host whose threads are preempted often and for long.
    pub swapping: Option<Host>,
}

pub struct Watcher {
    pub thread: ThreadId,
    pub method: &'static str,
    pub call: Option<(Host, Host)>,
}

pub type Locked = MutexGuard<'static, State>;

pub fn state() -> Locked {
    STATE.get().expect("inside `simulate`").lock().unwrap()
}

/// Does something to the network, which sets timers and wakes threads.
pub fn with_network<T>(act: impl FnOnce(&mut Network, &mut Scheduler) -> T) -> T {
    let state = &mut *state();
    act(&mut state.network, &mut state.scheduler)
}

/// The thread that runs.
pub fn me() -> ThreadId {
    RUNNING.load(SeqCst)
}

impl State {
    /// The process that runs.
    pub fn process(&self) -> ProcessId {
        self.scheduler.threads[me()].process
    }

    /// What is known of it.
    pub fn caller(&mut self) -> &mut Process {
        let process = self.process();
        &mut self.scheduler.processes[process]
    }

    /// Its host.
    pub fn host(&self) -> Host {
        self.scheduler.processes[self.process()].host
    }

    /// The disk of that host.
    pub fn disk(&self) -> Arc<Disk> {
        self.disks[&self.host()].clone()
    }
}

/// Blocks the thread that runs. False after the timeout.
pub fn block(mut state: Locked, wait: Wait, timeout: Duration) -> bool {
    let (process, scheduler) = (state.process(), &mut state.scheduler);
    if std::mem::take(&mut scheduler.processes[process].has_lock_waiters) {
        scheduler.wake_where(process, usize::MAX, |wait| matches!(wait, Wait::Lock));
    }
    block_again(state, wait, timeout)
}

/// The same for a thread that has released no lock since it was blocked last.
pub fn block_again(mut locked: Locked, wait: Wait, timeout: Duration) -> bool {
    let id = me();
    locked.scheduler.block(id, wait, timeout);
    run_next(locked);
    wait_for_turn(id);
    !state().scheduler.threads[id].has_timed_out
}

pub fn run_next(mut state: Locked) {
    let State {
        scheduler, network, ..
    } = &mut *state;
    let next = scheduler.next(|scheduler, socket| network.deliver(scheduler, socket));
    let handle = scheduler.threads[next].handle.clone();
    let before = RUNNING.swap(next, SeqCst);
    drop(state);
    if let Some(handle) = handle.filter(|_| before != next) {
        handle.unpark();
    }
}

pub fn wait_for_turn(id: ThreadId) {
    while me() != id {
        std::thread::park();
    }
}

/// Ends a process with that status, unless it has ended.
pub fn end(process: ProcessId, status: i32) {
    with_network(|network, scheduler| {
        scheduler.processes[process].is_stopped = true;
        scheduler.processes[process].status.get_or_insert(status);
        network.close_all(scheduler, process);
    });
}
