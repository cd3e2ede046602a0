//! `SystemCalls`: the interface through which the library calls the simulated kernel.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use nix::errno::Errno;
use thrifty_p2p::testing::sys::Shares;
use thrifty_p2p::testing::sys::simulated::kernel::{Kernel, SocketId, ThreadId};

use super::network::{Link, Network, address_of, host_of, is_call_of};
use super::scheduler::{NOW, Wait, now};
use super::state::{block, block_again, end, me, run_next, state, wait_for_turn, with_network};

/// When a simulation begins, in milliseconds since 1970, and how long its hosts have been on.
const DATE: i64 = 1_800_000_000_000;
const UPTIME: Duration = Duration::from_secs(100);
/// The pause before a lost request for a connection is sent again.
const CONNECT_PAUSE: Duration = Duration::from_secs(1);

/// For how many microseconds a thread is preempted at most: mostly a moment, now and then many round trips.
const PREEMPT_TIMES: [usize; 8] = [1, 1, 100, 100, 100, 1_000, 1_000, 10_000];
/// The same on a host that swaps, at one lock in so many.
const SWAP_TIMES: [usize; 8] = [
    1_000, 1_000, 10_000, 10_000, 50_000, 50_000, 500_000, 5_000_000,
];
const SWAP_ODDS: usize = 40;

/// Locks that are taken before a thread is preempted.
static LOCKS_LEFT: AtomicUsize = AtomicUsize::new(0);

/// Blocks until one of the sockets is ready. False after the timeout.
fn wait_until(
    is_ready: fn(&Network, SocketId) -> bool,
    sockets: &[SocketId],
    timeout: Duration,
) -> bool {
    let deadline = now().saturating_add(timeout);
    while !sockets.iter().any(|id| is_ready(&state().network, *id)) {
        if now() >= deadline {
            return false;
        }
        block(state(), Wait::Sockets(sockets.to_vec()), deadline - now());
    }
    true
}

/// If the bytes begin a call, those who wait for it act before the caller does anything else.
fn run_watchers(socket: SocketId, bytes: &[u8]) {
    let (mut locked, mut is_watched) = (state(), false);
    let state = &mut *locked;
    for watcher in &mut state.watchers {
        if is_call_of(watcher.method, bytes) {
            watcher.call = Some(state.network.hosts(socket));
            state.scheduler.wake(watcher.thread);
            is_watched = true;
        }
    }
    if is_watched {
        block(locked, Wait::Time, Duration::from_micros(20));
    }
}

pub struct SystemCalls;

impl Kernel for SystemCalls {
    fn uptime(&self) -> Duration {
        // So that a loop ends that only looks at the clock.
        UPTIME + Duration::from_nanos(NOW.fetch_add(100, Relaxed))
    }

    fn unix_time(&self) -> Duration {
        let state = state();
        let ahead = state.clocks.get(&state.host()).unwrap_or(&0);
        Duration::from_millis((DATE + ahead).max(0) as u64) + now()
    }

    fn random_bits(&self) -> u128 {
        let (process, scheduler) = (self.process_id() as usize, &mut state().scheduler);
        let own = scheduler.processes[process].random.as_mut();
        let random = own.unwrap_or(&mut scheduler.random);
        u128::from(random.bits()) << 64 | u128::from(random.bits())
    }

    fn process_id(&self) -> u32 {
        state().process() as u32
    }

    fn set_signal_handler(&self, handler: Box<dyn FnMut() + Send>) {
        state().caller().on_signal = Some(handler);
    }

    fn exit_process(&self, status: i32) -> ! {
        end(self.process_id() as usize, status);
        self.sleep(Duration::MAX);
        unreachable!("a process that has ended does not run");
    }

    fn thread_limit(&self) -> Option<usize> {
        let state = state();
        state.thread_limits.get(&state.host()).copied()
    }

    fn shares(&self) -> &'static Shares {
        state()
            .caller()
            .shares
            .get_or_insert_with(|| Box::leak(Box::new(Shares::unlimited())))
    }

    fn add_thread(&self) -> ThreadId {
        let mut state = state();
        let process = state.new_process.take().unwrap_or(state.process());
        let thread = state.scheduler.add_thread(process);
        let process = &state.scheduler.processes[process];
        let (host, threads) = (process.host, process.threads.len());
        let limit = state.thread_limits.get(&host).copied();
        drop(state);
        assert!(
            limit.is_none_or(|limit| threads <= limit),
            "host {host} has run out of threads"
        );
        thread
    }

    fn enter(&self, thread: ThreadId) {
        state().scheduler.threads[thread].handle = Some(std::thread::current());
        wait_for_turn(thread);
    }

    fn exit(&self) {
        let mut state = state();
        state.scheduler.exit(me());
        run_next(state);
    }

    fn join(&self, thread: ThreadId) {
        let state = state();
        if !state.scheduler.threads[thread].has_exited {
            block(state, Wait::Exit(thread), Duration::MAX);
        }
    }

    fn sleep(&self, time: Duration) {
        block(state(), Wait::Time, time);
    }

    fn preempt(&self, guarded: &str) {
        super::trap::pass(guarded);
        if LOCKS_LEFT.fetch_sub(1, Relaxed) > 0 {
            return;
        }
        let mut state = state();
        let (odds, times, wait) = match state.swapping {
            Some(host) if host == state.host() => (SWAP_ODDS, SWAP_TIMES, Wait::Swap),
            Some(_) => {
                return LOCKS_LEFT.store(state.scheduler.random.below(2 * SWAP_ODDS), Relaxed);
            }
            None => (state.preempt_odds, PREEMPT_TIMES, Wait::Time),
        };
        let random = &mut state.scheduler.random;
        LOCKS_LEFT.store(random.below(2 * odds), Relaxed);
        let longest = times[random.below(times.len())];
        let time = Duration::from_micros(random.below(longest) as u64).min(state.max_preemption);
        block(state, wait, time);
    }

    fn wait_for_lock(&self, is_locked: &dyn Fn() -> bool, timeout: Duration) {
        let deadline = now().saturating_add(timeout);
        block(state(), Wait::Lock, timeout);
        while is_locked() && now() < deadline {
            block_again(state(), Wait::Lock, deadline - now());
        }
    }

    fn wait(&self, address: usize, timeout: Duration) -> bool {
        block(state(), Wait::Address(address), timeout)
    }

    fn wake(&self, address: usize, count: usize) {
        let mut state = state();
        let process = state.process();
        let is_there = |wait: &Wait| matches!(wait, Wait::Address(at) if *at == address);
        state.scheduler.wake_where(process, count, is_there);
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        let disk = state().disk();
        disk.sync(file)
    }

    fn free_bytes(&self) -> u64 {
        state().disk().free_bytes()
    }

    fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let mut state = state();
        let hosts = state.names.get_mut(host);
        let hosts = hosts.ok_or_else(|| io::Error::other("Name or service not known"))?;
        // Name servers rotate the addresses of a name.
        hosts.rotate_left(1);
        Ok(hosts.iter().copied().map(address_of).collect())
    }

    fn listen(&self, mut address: SocketAddr) -> io::Result<SocketId> {
        let mut state = state();
        // A simulated host has only one address.
        if address.ip().is_unspecified() {
            address.set_ip(address_of(state.host()));
        }
        let process = state.process();
        state.network.listen(process, address)
    }

    fn accept(&self, listener: SocketId) -> SocketId {
        self.wait_readable(&[listener], Duration::MAX);
        let backlog = &mut state().network.sockets[listener].backlog;
        backlog.pop_front().unwrap()
    }

    fn connect(&self, address: SocketAddr, timeout: Duration) -> io::Result<SocketId> {
        let (deadline, process) = (now() + timeout, state().process());
        let (from, to) = (state().host(), host_of(address));
        loop {
            let there = state().network.link_for_connect(from, to);
            let back = state().network.link(to, from);
            let [request, reply] = [(from, to), (to, from)].map(|hosts| {
                with_network(|network, scheduler| {
                    network.latency(hosts, &[], &mut scheduler.random) + network.enqueue(hosts, 0)
                })
            });
            let is_cut = |link| matches!(link, Some(Link::Drops | Link::Rejects | Link::Prohibits));
            let is_rejected = there == Some(Link::Rejects);
            let is_lost = !is_rejected && (is_cut(there) || is_cut(back));
            let time = match there {
                Some(Link::Prohibits) => return Err(Errno::EACCES.into()),
                _ if is_lost => CONNECT_PAUSE,
                _ => request + reply,
            };
            let left = deadline.saturating_sub(now());
            self.sleep(time.min(left));
            if time >= left {
                return Err(ErrorKind::TimedOut.into());
            } else if is_rejected {
                return Err(ErrorKind::ConnectionRefused.into());
            } else if !is_lost {
                return with_network(|net, scheduler| net.connect(scheduler, process, address));
            }
        }
    }

    fn addresses(&self, socket: SocketId) -> (SocketAddr, SocketAddr) {
        state().network.addresses(socket)
    }

    fn set_read_timeout(&self, socket: SocketId, timeout: Duration) {
        state().network.sockets[socket].read_timeout = timeout;
    }

    fn read(&self, id: SocketId, buffer: &mut [u8], is_peek: bool) -> io::Result<usize> {
        let timeout = state().network.sockets[id].read_timeout;
        if !wait_until(Network::is_readable, &[id], timeout) {
            return Err(ErrorKind::WouldBlock.into());
        }
        with_network(|network, scheduler| network.read(scheduler, id, buffer, is_peek))
    }

    fn set_write_timeout(&self, socket: SocketId, timeout: Duration) {
        state().network.sockets[socket].write_timeout = timeout;
    }

    fn write(&self, id: SocketId, bytes: &[u8], may_block: bool) -> io::Result<usize> {
        let owner = state().network.sockets[id].process;
        assert!(
            owner == state().process(),
            "a child writes to its parent's socket"
        );
        let timeout = state().network.sockets[id].write_timeout;
        if may_block && !wait_until(Network::is_writable, &[id], timeout) {
            return Err(ErrorKind::WouldBlock.into());
        }
        let count = with_network(|network, scheduler| network.write(scheduler, id, bytes))?;
        run_watchers(id, bytes);
        Ok(count)
    }

    fn wait_readable(&self, sockets: &[SocketId], timeout: Duration) -> Vec<bool> {
        wait_until(Network::is_readable, sockets, timeout);
        let network = &state().network;
        sockets.iter().map(|id| network.is_readable(*id)).collect()
    }

    fn report_events(&self, socket: SocketId, to: Option<(usize, usize)>) {
        with_network(|network, scheduler| {
            network.sockets[socket].reports_to = to;
            network.wake_waiters(scheduler, socket);
        });
    }

    fn take_events(&self, queue: usize) -> Vec<(usize, bool)> {
        let queue = (state().process(), queue);
        state().network.events.remove(&queue).unwrap_or_default()
    }

    fn shutdown(&self, socket: SocketId, how: Shutdown) {
        with_network(|network, scheduler| network.shutdown(scheduler, socket, how));
    }

    fn reset_on_close(&self, socket: SocketId) {
        state().network.sockets[socket].resets_on_close = true;
    }

    fn close(&self, socket: SocketId) {
        with_network(|network, scheduler| network.close(scheduler, socket));
    }
}
