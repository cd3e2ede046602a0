//! `Pauses`: notices that this process has been frozen for long enough to be replaced.
//!
//! Clients give up on a frozen node, and go on at another. The commands that they have left in its sockets would undo
//! their later writes. Any thread may be the first to wake up, so each of them must check before it takes input.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::sys::Instant;

/// No failover follows a shorter pause.
const MIN_PAUSE_MS: u64 = 3_000;
const MIN_PAUSE_ON_LOG_MS: u64 = 1_000;

/// For this long after a pause, the port may still be accepting the connections that were made during the pause.
const BACKLOG_MS: u64 = 300;

pub(crate) struct Pauses {
    start: Instant,
    min_pause_ms: u64,
    /// These count the milliseconds from the start.
    last_tick: AtomicU64,
    stale_until: AtomicU64,
}

impl Pauses {
    pub(super) fn new(is_on_log: bool) -> Pauses {
        Pauses {
            min_pause_ms: if is_on_log {
                MIN_PAUSE_ON_LOG_MS
            } else {
                MIN_PAUSE_MS
            },
            start: Instant::now(),
            last_tick: AtomicU64::new(0),
            stale_until: AtomicU64::new(0),
        }
    }

    /// Must be called several times a second. Returns true if the process has been paused since the last call.
    pub(super) fn tick(&self) -> bool {
        let now = self.start.elapsed().as_millis() as u64;
        let has_paused = self.is_overdue(now);
        if has_paused {
            self.stale_until.store(now + BACKLOG_MS, SeqCst);
        }
        self.last_tick.store(now, SeqCst);
        has_paused
    }

    /// Returns true if input that is received at this moment may have waited through a pause.
    pub fn is_stale(&self, received: Instant) -> bool {
        let now = (received - self.start).as_millis() as u64;
        self.is_overdue(now) || now < self.stale_until.load(SeqCst)
    }

    fn is_overdue(&self, now: u64) -> bool {
        now >= self.last_tick.load(SeqCst) + self.min_pause_ms
    }
}
