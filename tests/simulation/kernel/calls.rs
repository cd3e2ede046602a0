//! `SystemCalls`: what the library sees of the simulated kernel.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use thrifty_p2p::sys::simulated::kernel::{Kernel, SocketId, ThreadId};

use super::network::{Link, address_of, host_of, method_of};
use super::scheduler::{NOW, Wait, now};
use super::state::{State, block, block_again, me, run_next, state, wait_for_turn};

/// When a simulation begins, in milliseconds since 1970, and how long its hosts have been on.
const DATE: i64 = 1_800_000_000_000;
const UPTIME: Duration = Duration::from_secs(100);
/// The pause before a lost request for a connection is sent again.
const CONNECT_PAUSE: Duration = Duration::from_secs(1);

/// Locks that are taken before a thread is preempted.
static LOCKS_LEFT: AtomicUsize = AtomicUsize::new(0);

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
        let random = &mut state().scheduler.random;
        u128::from(random.bits()) << 64 | u128::from(random.bits())
    }

    fn add_thread(&self) -> ThreadId {
        let mut state = state();
        let process = state.new_process.take().unwrap_or(state.process());
        state.scheduler.add_thread(process)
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

    fn preempt(&self) {
        if LOCKS_LEFT.fetch_sub(1, Relaxed) > 0 {
            return;
        }
        let mut state = state();
        let (odds, random) = (state.preempt_odds, &mut state.scheduler.random);
        LOCKS_LEFT.store(random.below(2 * odds), Relaxed);
        // Mostly for a moment, now and then for many round trips.
        let longest = [1, 1, 100, 100, 100, 1_000, 1_000, 10_000][random.below(8)];
        let time = Duration::from_micros(random.below(longest) as u64);
        block(state, Wait::Time, time);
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
        let (process, is_there) = (
            state.process(),
            |wait: &Wait| matches!(wait, Wait::Address(at) if *at == address),
        );
        state.scheduler.wake_where(process, count, is_there);
    }

    fn resolve(&self, host: &str) -> io::Result<IpAddr> {
        let named = || state().names.get(host).copied().map(address_of);
        let address = host.parse().ok().or_else(named);
        address.ok_or_else(|| io::Error::other("Name or service not known"))
    }

    fn listen(&self, address: SocketAddr) -> io::Result<SocketId> {
        let mut state = state();
        let process = state.process();
        state.network.listen(process, address)
    }

    fn accept(&self, listener: SocketId) -> SocketId {
        self.wait_readable(&[listener], Duration::MAX);
        state().network.sockets[listener]
            .backlog
            .pop_front()
            .unwrap()
    }

    fn connect(&self, address: SocketAddr, timeout: Duration) -> io::Result<SocketId> {
        let deadline = now() + timeout;
        loop {
            let mut locked = state();
            let (process, from, to) = (locked.process(), locked.host(), host_of(address));
            let State {
                scheduler, network, ..
            } = &mut *locked;
            let mut latency = |hosts| network.latency(hosts, &[], &mut scheduler.random);
            let round_trip = latency((from, to)) + latency((to, from));
            let (there, back) = (network.link(from, to), network.link(to, from));
            let is_rejected = there == Some(Link::Rejects);
            let is_lost = !is_rejected
                && [there, back]
                    .iter()
                    .flatten()
                    .any(|link| matches!(link, Link::Drops | Link::Rejects));
            let (time, left) = (
                if is_lost { CONNECT_PAUSE } else { round_trip },
                deadline.saturating_sub(now()),
            );
            block(locked, Wait::Time, time.min(left));
            if time >= left {
                return Err(ErrorKind::TimedOut.into());
            } else if is_rejected {
                return Err(ErrorKind::ConnectionRefused.into());
            } else if !is_lost {
                let State {
                    scheduler, network, ..
                } = &mut *state();
                return network.connect(scheduler, process, address);
            }
        }
    }

    fn addresses(&self, socket: SocketId) -> (SocketAddr, SocketAddr) {
        let sockets = &state().network.sockets;
        (
            sockets[socket].address,
            sockets[sockets[socket].peer].address,
        )
    }

    fn set_read_timeout(&self, socket: SocketId, timeout: Duration) {
        state().network.sockets[socket].read_timeout = timeout;
    }

    fn read(&self, id: SocketId, buffer: &mut [u8], is_peek: bool) -> io::Result<usize> {
        let mut is_in_time = true;
        loop {
            let mut state = state();
            let socket = &mut state.network.sockets[id];
            if socket.is_readable() {
                return socket.read(buffer, is_peek);
            } else if !is_in_time {
                return Err(ErrorKind::WouldBlock.into());
            }
            let timeout = socket.read_timeout;
            is_in_time = block(state, Wait::Sockets(vec![id]), timeout);
        }
    }

    fn write(&self, socket: SocketId, bytes: &[u8]) -> io::Result<usize> {
        let mut state = state();
        let State {
            scheduler,
            network,
            watchers,
            ..
        } = &mut *state;
        let count = network.write(scheduler, socket, bytes)?;
        let Some(method) = method_of(bytes) else {
            return Ok(count);
        };
        let mut is_watched = false;
        for watcher in watchers
            .iter_mut()
            .filter(|watcher| watcher.method.as_bytes() == method)
        {
            watcher.call = Some(network.hosts(socket));
            scheduler.wake(watcher.thread);
            is_watched = true;
        }
        if is_watched {
            // They act before the caller does anything else.
            block(state, Wait::Time, Duration::from_micros(20));
        }
        Ok(count)
    }

    fn wait_readable(&self, sockets: &[SocketId], timeout: Duration) -> Vec<bool> {
        let deadline = now().saturating_add(timeout);
        loop {
            let state = state();
            let readable = sockets
                .iter()
                .map(|id| state.network.sockets[*id].is_readable());
            let readable: Vec<bool> = readable.collect();
            if readable.contains(&true) || now() >= deadline {
                return readable;
            }
            block(state, Wait::Sockets(sockets.to_vec()), deadline - now());
        }
    }

    fn shutdown(&self, socket: SocketId, how: Shutdown) {
        let State {
            scheduler, network, ..
        } = &mut *state();
        network.shutdown(scheduler, socket, how);
    }

    fn reset_on_close(&self, socket: SocketId) {
        state().network.sockets[socket].resets_on_close = true;
    }

    fn close(&self, socket: SocketId) {
        let State {
            scheduler, network, ..
        } = &mut *state();
        network.close(scheduler, socket);
    }
}
