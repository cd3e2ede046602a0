//! `Lease`: the time for which a holder may rely on its lock, and the thread that extends that time.
//!
//! The holder never depends on that thread to learn of a loss, because the thread may be stuck in a call. It
//! compares the end of the lease with a clock that keeps running while the machine is suspended.

use std::time::Duration;

use log::{debug, warn};

use super::claim::{Claim, Grant, RETRY_PAUSE};
use crate::base::retry::jittered;
use crate::sys::{Condvar, Instant, Mutex, MutexGuard};

/// The number of renewals within one time to live.
const RENEWALS: u32 = 6;

/// The longest wait between two looks at the clock. A timeout does not count the time of a suspend.
const MAX_SLEEP: Duration = Duration::from_millis(250);

pub(super) struct Lease {
    /// Never held during a call.
    state: Mutex<State>,
    /// Notified when the stage changes.
    changed: Condvar,
}

struct State {
    stage: Stage,
    /// The end of the lease. It moves only while it is in the future, so a lock that was lost stays lost.
    valid_until: Instant,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Renewing,
    /// The holder has asked the thread to delete the key.
    Releasing,
    Released,
    /// The lease has run out, or the key no longer has the holder's value.
    Lost,
}

impl State {
    fn time_left(&self) -> Duration {
        match self.stage {
            Stage::Renewing | Stage::Releasing => {
                self.valid_until.saturating_duration_since(Instant::now())
            }
            Stage::Released | Stage::Lost => Duration::ZERO,
        }
    }
}

impl Lease {
    pub fn new(valid_until: Instant) -> Lease {
        let stage = Stage::Renewing;
        Lease {
            state: Mutex::new(State { stage, valid_until }),
            changed: Condvar::new(),
        }
    }

    pub fn time_left(&self) -> Duration {
        self.state.lock().time_left()
    }

    /// Blocks for `time`, and returns true. Returns false as soon as the lock is lost or being released.
    pub fn outlasts(&self, time: Duration) -> bool {
        self.stays_in(&mut self.state.lock(), Stage::Renewing, time)
    }

    /// Has the key deleted, and waits for that until the lease ends. Returns true if the lock was still held.
    pub fn release(&self) -> bool {
        let mut state = self.state.lock();
        if state.stage != Stage::Renewing || state.time_left().is_zero() {
            return false;
        }
        state.stage = Stage::Releasing;
        self.changed.notify_all();
        self.stays_in(&mut state, Stage::Releasing, Duration::MAX);
        state.stage != Stage::Lost
    }

    /// Renews the lock until it is released or lost, and then deletes the key. One thread makes all these calls,
    /// so that a renewal cannot race with the deletion.
    pub fn keep(&self, claim: &Claim, mut grant: Grant) {
        let until_renewal =
            |grant: Grant| (claim.ttl / RENEWALS).saturating_sub(grant.sent_at.elapsed());
        let mut pause = until_renewal(grant);
        while self.outlasts(pause) {
            match claim.renew(grant.version, || self.outlasts(Duration::ZERO)) {
                Ok(Some(renewed)) => {
                    self.extend(renewed.valid_until);
                    (grant, pause) = (renewed, until_renewal(renewed));
                }
                Ok(None) => break,
                Err(error) => {
                    debug!("cannot renew the lock {}: {error}", claim.name());
                    pause = jittered(RETRY_PAUSE);
                }
            }
        }
        let is_releasing = self.state.lock().stage == Stage::Releasing;
        if !is_releasing {
            self.finish(Stage::Lost);
        }
        // Even after a loss the key may still have our value, which would keep the waiters waiting.
        let was_own = claim.delete(grant.version).inspect_err(|error| {
            warn!(
                "cannot release the lock {} now, so it may stay taken until it expires: {error}",
                claim.name()
            );
        });
        if is_releasing {
            self.finish(match was_own {
                Ok(true) | Err(_) => Stage::Released,
                Ok(false) => Stage::Lost,
            });
        }
        if was_own.is_err() {
            claim.withdraw();
        }
    }

    fn extend(&self, valid_until: Instant) {
        let mut state = self.state.lock();
        if !state.time_left().is_zero() {
            state.valid_until = valid_until;
        }
    }

    fn finish(&self, stage: Stage) {
        self.state.lock().stage = stage;
        self.changed.notify_all();
    }

    /// Blocks for `time`, and returns true. Returns false as soon as the lease leaves `stage` or ends.
    fn stays_in(&self, state: &mut MutexGuard<'_, State>, stage: Stage, time: Duration) -> bool {
        let began = Instant::now();
        loop {
            let (lease, wait) = (state.time_left(), time.saturating_sub(began.elapsed()));
            if state.stage != stage || lease.is_zero() {
                return false;
            }
            if wait.is_zero() {
                return true;
            }
            self.changed.wait_for(state, wait.min(lease).min(MAX_SLEEP));
        }
    }
}
