//! The simulated kernel of all hosts: processes, threads, clocks, disks and a network, all driven by one seed.
//! It knows nothing about the store. This file contains the functions that scenarios call.

mod calls;
mod chance;
mod disk;
mod interface;
mod network;
mod processor;
mod scheduler;
mod state;
mod trap;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use thrifty_p2p::membership::Rng;
use thrifty_p2p::testing::sys::simulated::kernel::KERNEL;
use thrifty_p2p::testing::sys::simulated::thread::Builder;
pub use thrifty_p2p::testing::sys::simulated::thread::sleep;

pub use chance::{any, below, ms, one_in, up_to, with_own_stream, with_stream};
pub use disk::{Disk, Health};
use interface::Interface;
pub use interface::{Firewall, NetworkFault};
use network::Network;
pub use network::{Link, address_of};
use processor::Processor;
pub use processor::ProcessorFault;
pub use scheduler::{Host, ProcessId, now};
use scheduler::{Scheduler, Wait};
use state::{STATE, State, Watcher, block, end, me, state, with_network};
pub use trap::Trap;

/// Makes this process a simulated one, for good. The caller goes on as the only thread of host 0.
pub fn boot(seed: u64) {
    let (mut scheduler, mut network) = (Scheduler::new(seed), Network::default());
    network.late_odds = [0, 10, 30, 100][scheduler.random.below(4)];
    let state = State {
        preempt_odds: [20, 100, 1_000][scheduler.random.below(3)],
        max_preemption: Duration::MAX,
        faults: Rng::new(scheduler.random.bits()),
        scheduler,
        network,
        clocks: Default::default(),
        thread_limits: Default::default(),
        names: Default::default(),
        disks: Default::default(),
        watchers: Vec::new(),
        new_process: None,
        swapping: None,
    };
    assert!(STATE.set(Mutex::new(state)).is_ok() && KERNEL.set(&calls::SystemCalls).is_ok());
}

/// How often a thread was chosen, and a hash of which one when.
pub fn trace() -> (u64, u64) {
    let scheduler = &state().scheduler;
    (scheduler.steps, scheduler.trace)
}

/// The host of the caller.
pub fn host() -> Host {
    state().host()
}

/// Starts a process, which ends with all its threads when `main` returns.
pub fn start(host: Host, main: impl FnOnce() + Send + 'static) -> ProcessId {
    let process = state().scheduler.add_process(host);
    spawn_in(process, move || {
        main();
        end(process, 0);
    });
    process
}

/// Goes on in a child, which has the caller's memory and none of its threads. The caller's process stands
/// still for good, as memory cannot be copied.
pub fn fork(child: impl FnOnce() + Send + 'static) {
    start(host(), child);
    state().caller().is_stopped = true;
    sleep(Duration::MAX);
}

/// Processes that call this with one seed get the same random bits: they are copies of each other.
pub fn seed_process(seed: u64) {
    state().caller().random = Some(Rng::new(seed));
}

/// The exit status of a process that has ended.
pub fn status(process: ProcessId) -> Option<i32> {
    state().scheduler.processes[process].status
}

fn spawn_in(process: ProcessId, body: impl FnOnce() + Send + 'static) {
    state().new_process = Some(process);
    Builder::new().spawn(body).unwrap();
}

/// SIGINT or SIGTERM. Without a handler it is lost, as for process 1 of a container.
pub fn interrupt(process: ProcessId) {
    let handler = state().scheduler.processes[process].on_signal.take();
    if let Some(mut handler) = handler {
        spawn_in(process, move || {
            handler();
            state().caller().on_signal.get_or_insert(handler);
        });
    }
}

/// SIGKILL.
pub fn kill(process: ProcessId) {
    end(process, 137);
}

/// Resets the connections of a process at its own end, as a proxy may. What it has sent still arrives.
pub fn reset_connections(process: ProcessId) {
    with_network(|network, scheduler| network.reset_all(scheduler, process));
}

/// Silently drops the packets of the present connections of a process, as a NAT does that has lost its table.
pub fn forget_connections(process: ProcessId) {
    with_network(|network, _| {
        for socket in &mut network.sockets {
            socket.is_forgotten |= socket.process == process;
        }
    });
}

/// SIGSTOP.
pub fn stop(process: ProcessId) {
    state().scheduler.processes[process].is_stopped = true;
}

pub fn is_stopped(process: ProcessId) -> bool {
    state().scheduler.processes[process].is_stopped
}

/// SIGCONT, for a process that was not killed.
pub fn resume(process: ProcessId) {
    state().scheduler.resume(process);
}

/// Stops a process whose machine will sleep for that time.
pub fn suspend(process: ProcessId, time: Duration) {
    stop(process);
    state().scheduler.postpone_timeouts(process, time);
}

/// The threads of that host stand still at any lock, each by itself, for up to seconds.
pub fn set_swapping(host: Option<Host>) {
    let mut state = state();
    state.swapping = host;
    let scheduler = &mut state.scheduler;
    for process in 0..scheduler.processes.len() {
        scheduler.wake_where(process, usize::MAX, |wait| matches!(wait, Wait::Swap));
    }
}

/// Tells the nodes that start on that host how many threads they may have. One thread more fails the scenario.
pub fn limit_threads(host: Host, threads: usize) {
    state().thread_limits.insert(host, threads);
}

/// Runs `timed` while no packet is late by chance. Two late packets take longer than a short pause in a node.
pub fn without_late_packets<T>(timed: impl FnOnce() -> T) -> T {
    let odds = std::mem::take(&mut state().network.late_odds);
    let result = timed();
    state().network.late_odds = odds;
    result
}

/// From now on, no packet is late by chance, and threads are only preempted briefly.
pub fn end_random_delays() {
    let mut state = state();
    state.network.late_odds = 0;
    state.max_preemption = Duration::from_micros(100);
}

/// A host that is not online sends and receives nothing.
pub fn set_online(host: Host, is_online: bool) {
    let offline = &mut state().network.offline;
    match is_online {
        true => offline.remove(&host),
        false => offline.insert(host),
    };
}

pub fn set_link(from: Host, to: Host, link: Link) {
    state().network.links.insert((from, to), link);
}

/// Returns the bytes that all hosts have sent so far.
pub fn bytes_sent() -> usize {
    state().network.bytes_sent
}

pub fn heal_links() {
    state().network.links.clear();
}

/// Gives the network interface of a host a fault, or repairs it.
pub fn set_interface(host: Host, fault: Option<NetworkFault>) {
    let network = &mut state().network;
    let first_new_socket = network.sockets.len();
    match fault {
        Some(fault) => network
            .interfaces
            .insert(host, Interface::new(fault, first_new_socket)),
        None => network.interfaces.remove(&host),
    };
}

/// Gives the processor of a host a fault, or repairs it. Threads that are already queued keep their turns.
pub fn set_processor(host: Host, fault: Option<ProcessorFault>) {
    let processors = &mut state().scheduler.processors;
    match fault {
        Some(fault) => processors.insert(host, Processor::new(fault)),
        None => processors.remove(&host),
    };
}

/// Steps the wall clock of a host, to so many milliseconds ahead of the true time.
pub fn set_clock(host: Host, ahead: i64) {
    state().clocks.insert(host, ahead);
}

/// From now on the host has its files on that disk.
pub fn mount(host: Host, disk: Arc<Disk>) {
    state().disks.insert(host, disk);
}

/// From now on the name resolves to this host, in addition to any hosts that it had before.
pub fn set_name(name: &str, host: Host) {
    state().names.entry(name.into()).or_default().push(host);
}

/// From now on the name resolves only to this host.
pub fn move_name(name: &str, host: Host) {
    state().names.insert(name.into(), vec![host]);
}

/// Blocks until anybody has sent a call of that Thrift method, and returns from which host to which.
/// The call has not arrived then, and its sender has done nothing since.
pub fn wait_for_call(method: &'static str, timeout: Duration) -> Option<(Host, Host)> {
    let (mut locked, thread, call) = (state(), me(), None);
    locked.watchers.push(Watcher {
        thread,
        method,
        call,
    });
    block(locked, Wait::Time, timeout);
    let watchers = &mut state().watchers;
    let own = watchers.iter().position(|watcher| watcher.thread == thread);
    watchers.remove(own.unwrap()).call
}

/// Polls until the condition is met. False if it is not in that time.
pub fn eventually(time: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let (deadline, mut pause) = (now() + time, ms(5));
    while !condition() {
        if now() > deadline {
            return false;
        }
        sleep(pause);
        pause = ms(250).min(pause * 2);
    }
    true
}
