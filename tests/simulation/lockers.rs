//! `Lockers`: clients that contend for one lock, and a check of the lock's guarantees.
//!
//! * The times in which two holders may rely on the lock never overlap.
//! * Each holder's token is larger than the token of the holder before it.

use std::mem;
use std::time::Duration;

use log::info;
use parking_lot::Mutex;
use thrifty_p2p::client::{Lock, RingClient};

use crate::kernel::{any, below, ms, now, up_to};

/// The name of the lock.
pub const LOCK: &[u8] = b"lock";

/// Shared by all simulated processes. Never locked while a thread blocks.
#[derive(Default)]
pub struct Lockers(Mutex<Vec<Holding>>);

/// The time in which one holder was told that it could rely on the lock.
#[derive(Debug, Clone, Copy)]
pub struct Holding {
    pub token: i64,
    pub from: Duration,
    pub until: Duration,
}

impl Lockers {
    /// Tries to take the lock, and holds it for a while. The calling process must exit afterwards.
    pub fn contend(&self, store: &RingClient) {
        let (ttl, timeout) = (ms(any(&[1_000, 3_000, 9_000])), up_to(any(&[1, 5_000])));
        if let Ok(Some(lock)) = store.try_lock(LOCK, ttl, timeout) {
            match below(4) {
                0 => self.hold_and_crash(lock, up_to(1_000)),
                _ => _ = self.hold(lock, up_to(any(&[10, 3_000]))),
            }
        }
    }

    /// Holds a lock for `time`, and releases it. Returns false if it was lost.
    pub fn hold(&self, lock: Lock, time: Duration) -> bool {
        let mut holding = observe(&lock, time);
        holding.until = holding.until.min(now());
        self.record(holding);
        lock.release()
    }

    /// Holds a lock for `time`, and never releases it. The holder's work goes on for the time that the lock has
    /// left, as a command does while `storelock` stops it. The calling process must exit afterwards.
    pub fn hold_and_crash(&self, lock: Lock, time: Duration) {
        self.record(observe(&lock, time));
        mem::forget(lock);
    }

    fn record(&self, holding: Holding) {
        info!("has held the lock: {holding:?}");
        // A holder that is paused before its first look may never see that it had the lock.
        if holding.from < holding.until {
            self.0.lock().push(holding);
        }
    }

    /// Panics if a promise was broken. Returns the holdings that have ended, in order.
    pub fn check(&self) -> Vec<Holding> {
        let mut holdings = self.0.lock().clone();
        holdings.sort_by_key(|holding| holding.from);
        for pair in holdings.windows(2) {
            assert!(
                pair[0].until <= pair[1].from,
                "the lock had two holders: {pair:?}"
            );
            assert!(
                pair[0].token < pair[1].token,
                "the token has not grown: {pair:?}"
            );
        }
        holdings
    }
}

/// Follows a lock for `time`, or until it is lost. Returns the whole time that it has promised to its holder.
fn observe(lock: &Lock, time: Duration) -> Holding {
    let (token, from) = (lock.token(), now());
    let mut holding = Holding {
        token,
        from,
        until: from,
    };
    let mut is_over = false;
    loop {
        let (asked_at, left) = (now(), lock.time_left());
        if left.is_zero() {
            return holding;
        }
        holding.until = asked_at + left;
        if is_over {
            return holding;
        }
        // Look again before the promised time ends, so that no renewal goes unseen.
        let rest = (from + time).saturating_sub(now());
        lock.wait_until_lost(rest.min(left / 2).max(ms(1)));
        is_over = now() >= from + time;
    }
}
