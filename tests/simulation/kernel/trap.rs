//! `Trap`: preempts threads before a chosen lock, for as long as a scenario wants.

use std::sync::Mutex;
use std::time::Duration;

use thrifty_p2p::testing::sys::simulated::kernel::ThreadId;

use super::scheduler::{Host, Wait};
use super::state::{block, me, state};

static TRAPS: Mutex<Vec<Catch>> = Mutex::new(Vec::new());

#[derive(Default)]
struct Catch {
    /// The arguments of [`Trap::set`]. None when no more threads are caught.
    wanted: Option<(Host, &'static str, &'static str)>,
    threads: Vec<ThreadId>,
    /// A thread that was let go, and how many locks it may still pass.
    stepping: Option<(ThreadId, usize)>,
}

/// Its threads go on when it is dropped.
pub struct Trap(usize);

impl Trap {
    /// For the threads of a host whose name begins so, and the locks with that in the name of what they guard.
    pub fn set(host: Host, thread: &'static str, guarded: &'static str) -> Trap {
        let mut traps = TRAPS.lock().unwrap();
        traps.push(Catch {
            wanted: Some((host, thread, guarded)),
            ..Catch::default()
        });
        Trap(traps.len() - 1)
    }

    pub fn has_caught(&self) -> bool {
        !TRAPS.lock().unwrap()[self.0].threads.is_empty()
    }

    /// Waits for a thread, which must come. Later ones pass.
    pub fn catch(&self) {
        let is_caught = super::eventually(Duration::from_secs(20), || self.has_caught());
        let wanted = TRAPS.lock().unwrap()[self.0].wanted.take();
        assert!(is_caught, "no thread comes to {wanted:?}");
        log::info!("has preempted {wanted:?}");
    }

    /// Lets the thread that was caught pass so many locks of any kind.
    pub fn step(&self, locks: usize) {
        log::info!("lets it pass {locks} locks");
        let trap = &mut TRAPS.lock().unwrap()[self.0];
        let thread = trap.threads.remove(0);
        trap.stepping = Some((thread, locks));
        state().scheduler.wake(thread);
    }
}

impl Drop for Trap {
    fn drop(&mut self) {
        let Catch { threads, .. } = std::mem::take(&mut TRAPS.lock().unwrap()[self.0]);
        threads
            .into_iter()
            .for_each(|id| state().scheduler.wake(id));
    }
}

/// Blocks the caller if a trap is set for it.
pub fn pass(guarded: &str) {
    let is_wanted = |(host, thread, part)| {
        guarded.contains(part)
            && host == state().host()
            && std::thread::current()
                .name()
                .unwrap_or("main")
                .starts_with(thread)
    };
    let mut traps = TRAPS.lock().unwrap();
    let catches = |trap: &mut Catch| match &mut trap.stepping {
        Some((thread, locks)) if *thread == me() => {
            *locks = locks.saturating_sub(1);
            *locks == 0
        }
        _ => trap.wanted.is_some_and(is_wanted),
    };
    if let Some(trap) = traps.iter_mut().find_map(|it| catches(it).then_some(it)) {
        trap.threads.push(me());
        drop(traps);
        block(state(), Wait::Time, Duration::MAX);
    }
}
