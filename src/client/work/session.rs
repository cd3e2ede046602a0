//! `Session`: the lock on which all claims of a worker depend.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use log::warn;

use crate::base::error::Error;
use crate::base::shutdown::Shutdown;
use crate::client::{Claim, Lock, RingClient};
use crate::sys::{self, process, random_bits};

/// A task is told to stop when only this part of the time to live is left.
const GRACE_DIVISOR: u32 = 6;

/// The longest time that a task gets to stop, which a user waits for after Ctrl-C.
const MAX_GRACE: Duration = Duration::from_secs(5);

/// The time in which a worker may run the tasks that it claims. Dropping the session gives its claims back.
pub struct Session {
    /// `HOST:PROCESS:RANDOM`.
    pub(super) id: String,
    lock: Lock,
    grace: Duration,
    has_ended: AtomicBool,
    worker_stop: Shutdown,
}

impl Session {
    /// Takes a new lock whose name starts with `prefix`. The session ends at the latest with `worker_stop`.
    pub(super) fn open(
        store: &RingClient,
        prefix: &[u8],
        ttl: Duration,
        worker_stop: &Shutdown,
    ) -> Result<Session, Error> {
        let id = format!("{}:{}:{:012x}", host(), process::id(), random_bits() >> 80);
        let claim = Claim::new(store, &[prefix, id.as_bytes()].concat(), ttl, process::id())?;
        // Nobody else knows this lock, so only slow writes can make it seem busy.
        let too_slow = || Error::NoPeer(format!("the store is too slow for a --ttl of {ttl:?}"));
        Ok(Session {
            id,
            lock: Lock::take(claim, Duration::ZERO)?.ok_or_else(too_slow)?,
            grace: Session::grace(ttl),
            has_ended: AtomicBool::new(false),
            worker_stop: worker_stop.clone(),
        })
    }

    /// Returns the id of the process that has opened the session `id`, if that was on this host.
    pub fn local_process(id: &str) -> Option<i32> {
        let (process, _) = id.strip_prefix(&format!("{}:", host()))?.split_once(':')?;
        process.parse().ok()
    }

    /// Returns the host that has opened the session `id`.
    pub fn host_of(id: &str) -> &str {
        id.split(':').next().unwrap_or_default()
    }

    /// Returns how long a task may take to stop, in a session with this time to live.
    pub fn grace(ttl: Duration) -> Duration {
        MAX_GRACE.min(ttl / GRACE_DIVISOR)
    }

    /// Returns for how long no other worker can take over this session's tasks.
    pub fn time_left(&self) -> Duration {
        self.lock.time_left()
    }

    /// Returns true if the tasks must stop. The answer then stays true.
    pub fn has_ended(&self) -> bool {
        if self.worker_stop.is_requested() {
            return true;
        }
        if self.time_left() <= self.grace && !self.has_ended.swap(true, SeqCst) {
            warn!(
                "this worker could not renew its claims, so its unfinished tasks are stopped and will run again"
            );
        }
        self.has_ended.load(SeqCst)
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, SeqCst);
    }
}

pub(super) fn host() -> String {
    sys::host_name().replace(|letter: char| !letter.is_ascii_graphic(), "-")
}
