//! `Scheduler`: chooses the next thread to run, and advances the virtual time.
//!
//! One thread runs at a time. When it blocks, the seed chooses among those that are ready. When none
//! is, the time jumps to the next timer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use thrifty_p2p::membership::Rng;
use thrifty_p2p::testing::sys::Shares;
use thrifty_p2p::testing::sys::simulated::kernel::{SocketId, ThreadId};

use super::processor::Processor;

/// The last byte of a host's address.
pub type Host = u8;
pub type ProcessId = usize;

/// The thread that runs the scenario.
pub const SCENARIO: ThreadId = 0;

/// Nanoseconds since the simulation began. Outside the kernel's lock, because it is read so often.
pub static NOW: AtomicU64 = AtomicU64::new(0);

/// The time since the simulation began.
pub fn now() -> Duration {
    Duration::from_nanos(NOW.load(Relaxed))
}

/// What a blocked thread waits for.
#[derive(Debug, PartialEq)]
pub enum Wait {
    Time,
    /// A preemption on a host that swaps. It also ends when the host stops swapping.
    Swap,
    Address(usize),
    /// Any other thread of its process has run: that may have released a lock.
    Lock,
    Exit(ThreadId),
    Sockets(Vec<SocketId>),
}

/// What happens at a time.
pub enum Timer {
    Timeout(ThreadId),
    /// The next packet of a socket arrives.
    Packet(SocketId),
    /// A thread has waited for a faulty processor, and is ready again.
    Turn(ThreadId),
}

/// A time in nanoseconds, and a serial number in the lower half.
type TimerId = u128;

#[derive(Default)]
pub struct Thread {
    pub process: ProcessId,
    /// None until it has started.
    pub handle: Option<std::thread::Thread>,
    pub has_timed_out: bool,
    pub has_exited: bool,
    /// True until a slow processor has charged the thread for its next turn.
    has_work: bool,
    wait: Option<Wait>,
    timer: Option<TimerId>,
}

#[derive(Default)]
pub struct Process {
    pub host: Host,
    /// A process that has ended is stopped for ever. Its threads are not unwound.
    pub is_stopped: bool,
    /// How it has ended, if it has.
    pub status: Option<i32>,
    /// None while it runs.
    pub on_signal: Option<Box<dyn FnMut() + Send>>,
    /// Takes the place of the kernel's random bits.
    pub random: Option<Rng>,
    pub has_lock_waiters: bool,
    pub shares: Option<&'static Shares>,
    pub threads: Vec<ThreadId>,
    /// Threads that became ready while it was stopped.
    held: Vec<ThreadId>,
}

pub struct Scheduler {
    pub random: Rng,
    pub threads: Vec<Thread>,
    pub processes: Vec<Process>,
    /// The faulty processors. On all other hosts, computation takes no time.
    pub processors: BTreeMap<Host, Processor>,
    /// A hash of who ran when.
    pub trace: u64,
    pub steps: u64,
    ready: Vec<ThreadId>,
    timers: BTreeMap<TimerId, Timer>,
    timers_set: u64,
}

impl Scheduler {
    /// The caller is thread 0 of process 0 on host 0.
    pub fn new(seed: u64) -> Scheduler {
        let mut scheduler = Scheduler {
            random: Rng::new(seed),
            threads: Vec::new(),
            processes: vec![Process::default()],
            processors: BTreeMap::new(),
            trace: 0,
            steps: 0,
            ready: Vec::new(),
            timers: BTreeMap::new(),
            timers_set: 0,
        };
        scheduler.add_thread(0);
        scheduler.threads[SCENARIO].handle = Some(std::thread::current());
        scheduler.ready.clear();
        scheduler
    }

    pub fn add_process(&mut self, host: Host) -> ProcessId {
        self.processes.push(Process {
            host,
            ..Process::default()
        });
        self.processes.len() - 1
    }

    pub fn add_thread(&mut self, process: ProcessId) -> ThreadId {
        let id = self.threads.len();
        self.threads.push(Thread {
            process,
            ..Thread::default()
        });
        self.processes[process].threads.push(id);
        self.ready.push(id);
        id
    }

    pub fn exit(&mut self, id: ThreadId) {
        let thread = &mut self.threads[id];
        (thread.has_exited, thread.handle) = (true, None);
        let process = thread.process;
        self.processes[process].threads.retain(|other| *other != id);
        self.wake_where(process, usize::MAX, |wait| {
            matches!(wait, Wait::Lock) || *wait == Wait::Exit(id)
        });
    }

    /// Sets none beyond the end of time.
    pub fn set_timer(&mut self, after: Duration, timer: Timer) -> Option<TimerId> {
        let at = u64::try_from(after.as_nanos() + u128::from(NOW.load(Relaxed))).ok()?;
        self.timers_set += 1;
        let id = u128::from(at) << 64 | u128::from(self.timers_set);
        self.timers.insert(id, timer);
        Some(id)
    }

    pub fn block(&mut self, id: ThreadId, wait: Wait, timeout: Duration) {
        let timer = self.set_timer(timeout, Timer::Timeout(id));
        let thread = &mut self.threads[id];
        self.processes[thread.process].has_lock_waiters |= matches!(wait, Wait::Lock);
        // A thread that waits for a lock polls it, which a real thread does not.
        thread.has_work = wait != Wait::Lock;
        (thread.wait, thread.timer, thread.has_timed_out) = (Some(wait), timer, false);
    }

    /// Does nothing unless the thread is blocked.
    pub fn wake(&mut self, id: ThreadId) {
        let thread = &mut self.threads[id];
        if let Some(timer) = thread.timer.take() {
            self.timers.remove(&timer);
        }
        if thread.wait.take().is_some() {
            self.ready.push(id);
        }
    }

    /// Wakes up to `count` threads of a process.
    pub fn wake_where(
        &mut self,
        process: ProcessId,
        count: usize,
        is_over: impl Fn(&Wait) -> bool,
    ) {
        let (mut waiting, threads) = (Vec::new(), self.threads.as_slice());
        for id in &self.processes[process].threads {
            if matches!(&threads[*id].wait, Some(wait) if is_over(wait)) {
                waiting.push(*id);
            }
        }
        while waiting.len() > count {
            waiting.swap_remove(self.random.below(waiting.len()));
        }
        while let Some(id) = waiting.pop() {
            self.wake(id);
        }
    }

    pub fn resume(&mut self, process: ProcessId) {
        let process = &mut self.processes[process];
        process.is_stopped = false;
        self.ready.append(&mut process.held);
    }

    /// Lets the timeouts of a process come later: they do not count the time that a machine sleeps.
    pub fn postpone_timeouts(&mut self, process: ProcessId, time: Duration) {
        for id in &self.processes[process].threads {
            if let Some(timer) = &mut self.threads[*id].timer {
                self.timers.remove(timer);
                *timer += time.as_nanos() << 64;
                self.timers.insert(*timer, Timer::Timeout(*id));
            }
        }
    }

    /// Chooses the next thread. `deliver` is called for the packets that arrive before.
    pub fn next(&mut self, mut deliver: impl FnMut(&mut Scheduler, SocketId)) -> ThreadId {
        loop {
            while let Some(timer) = self.due_timer() {
                match timer {
                    Timer::Packet(socket) => deliver(self, socket),
                    Timer::Turn(id) => self.ready.push(id),
                    Timer::Timeout(id) => {
                        let thread = &mut self.threads[id];
                        (thread.timer, thread.has_timed_out) = (None, true);
                        self.wake(id);
                    }
                }
            }
            assert!(!self.ready.is_empty(), "all threads wait for ever");
            let id = self.ready.swap_remove(self.random.below(self.ready.len()));
            let process = &mut self.processes[self.threads[id].process];
            if process.is_stopped {
                process.held.push(id);
                continue;
            }
            if let Some(processor) = self.processors.get_mut(&process.host) {
                let delay = processor.delay(std::mem::take(&mut self.threads[id].has_work));
                if !delay.is_zero() {
                    self.set_timer(delay, Timer::Turn(id));
                    continue;
                }
            }
            self.steps += 1;
            self.trace = Rng::new(self.trace ^ NOW.load(Relaxed) ^ (id as u64) << 48).bits();
            return id;
        }
    }

    fn due_timer(&mut self) -> Option<Timer> {
        let first = self.timers.first_entry()?;
        let at = (first.key() >> 64) as u64;
        if at > NOW.load(Relaxed) && !self.ready.is_empty() {
            return None;
        }
        NOW.fetch_max(at, Relaxed);
        Some(first.remove())
    }
}
