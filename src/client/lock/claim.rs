//! `Claim`: the calls with which one contender takes, renews and deletes the key of a lock.
//!
//! Every write is conditional, and replaces either no value or the contender's own value. That value is unique.
//! It identifies the holder where the version cannot: a rollback gives the same value a new version, and so does
//! a write whose reply was lost.

use std::mem;
use std::time::Duration;

use log::warn;

use crate::base::error::Error;
use crate::base::refusal::RefusalKind;
use crate::base::retry::jittered;
use crate::client::{Conditional, RingClient};
use crate::protocol::lock_holder::holder;
use crate::protocol::placement::Key;
use crate::protocol::types::MAX_WAIT;
use crate::sys::{self, Instant, process, random_bits, thread};

/// How far the cluster time may jump ahead when another node becomes the primary, or corrects its clock.
const CLOCK_MARGIN: Duration = Duration::from_millis(200);

/// The pause before a call that has failed is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How often a step is repeated at once because the key's version has changed under it.
const MAX_RACES: usize = 3;

/// A version that no key has, so that a wait for a change of it returns at once.
const NO_VERSION: i64 = -1;

pub(super) struct Claim {
    store: RingClient,
    name: Vec<u8>,
    value: Vec<u8>,
    pub ttl: Duration,
}

/// The result of a write that has taken or renewed the lock.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    pub version: i64,
    pub sent_at: Instant,
    /// The key cannot expire before this time.
    pub valid_until: Instant,
}

/// The result of one attempt to take the lock.
enum Attempt {
    Taken(Grant),
    /// Somebody else holds the lock, with this version.
    Busy(i64),
    /// The lock was free, but another contender was faster or the write took too long.
    Missed,
}

impl Claim {
    pub fn new(store: RingClient, name: &[u8], ttl: Duration) -> Claim {
        let (host, process, id) = (sys::host_name(), process::id(), random_bits() as u64);
        Claim {
            store,
            name: name.to_vec(),
            value: holder(process, &host, id),
            ttl,
        }
    }

    pub fn name(&self) -> Key<'_> {
        Key::new(&self.name)
    }

    /// Takes the lock. Returns `None` if somebody else still holds it after `timeout`.
    pub fn acquire(&self, timeout: Duration) -> Result<Option<Grant>, Error> {
        let began = Instant::now();
        let time_left = || timeout.saturating_sub(began.elapsed());
        let (mut seen, mut late_misses, mut is_failing) = (NO_VERSION, 0, false);
        loop {
            let attempt = self.attempt(
                mem::replace(&mut seen, NO_VERSION),
                time_left().min(MAX_WAIT),
            );
            let is_late = time_left().is_zero();
            let was_failing = mem::replace(&mut is_failing, attempt.is_err());
            match attempt {
                Ok(Attempt::Taken(grant)) => return Ok(Some(grant)),
                Ok(Attempt::Busy(_)) if is_late => return Ok(None),
                Ok(Attempt::Busy(version)) => seen = version,
                // A miss does not show that the lock is busy, so even a caller who cannot wait looks again.
                Ok(Attempt::Missed) if late_misses == MAX_RACES => return Ok(None),
                Ok(Attempt::Missed) => late_misses += usize::from(is_late),
                Err(error) if is_late || is_final(&error) => return Err(error),
                Err(error) => {
                    if !was_failing {
                        warn!("still trying to take the lock {}: {error}", self.name());
                    }
                    thread::sleep(jittered(RETRY_PAUSE));
                }
            }
        }
    }

    /// Waits for up to `wait` until the key no longer has the version `seen`, and takes the lock if it is free.
    fn attempt(&self, seen: i64, wait: Duration) -> Result<Attempt, Error> {
        let state = self.store.wait_for_change(&self.name, seen, wait)?;
        if state.value.is_some_and(|value| value != self.value) {
            if state.expires_at.is_none() && state.version != seen {
                let name = self.name();
                warn!(
                    "the key {name} has a value that never expires, so the lock is busy until it is deleted"
                );
            }
            return Ok(Attempt::Busy(state.version));
        }
        let Some(grant) = self.write(state.version)? else {
            return Ok(Attempt::Missed);
        };
        // A write that has waited for a failover has used up much of its lease, or all of it.
        let time = grant.sent_at.elapsed();
        if time > self.ttl / 2 {
            let name = self.name();
            warn!(
                "taking the lock {name} again, because {time:.1?} of its time to live have already passed"
            );
            return Ok(Attempt::Missed);
        }
        Ok(Attempt::Taken(grant))
    }

    /// Renews the lock, which last had `version`. Returns `None` if the key no longer has this claim's value.
    pub fn renew(
        &self,
        mut version: i64,
        may_go_on: impl Fn() -> bool,
    ) -> Result<Option<Grant>, Error> {
        while may_go_on() {
            if let Some(grant) = self.write(version)? {
                return Ok(Some(grant));
            }
            match self.own_version()? {
                Some(own) => version = own,
                None => break,
            }
        }
        Ok(None)
    }

    /// Deletes the key, which last had `version`. Returns false if it no longer has this claim's value.
    pub fn delete(&self, mut version: i64) -> Result<bool, Error> {
        for _ in 0..MAX_RACES {
            if let Conditional::Written(_) = self.store.delete_if(&self.name, version)? {
                break;
            }
            match self.own_version()? {
                Some(own) => version = own,
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Writes this claim's value with a new expiry, if the key has `version`.
    fn write(&self, version: i64) -> Result<Option<Grant>, Error> {
        // The primary starts the time to live at some moment between the request and the reply. Only the time of
        // the request is certain not to be later.
        let sent_at = Instant::now();
        let written = self
            .store
            .put_expiring_if(&self.name, &self.value, self.ttl, version)?;
        let Conditional::Written(version) = written else {
            return Ok(None);
        };
        // The clocks of the nodes may run up to a tenth faster than this host's clock.
        let valid_until = sent_at + (self.ttl - self.ttl / 10 - CLOCK_MARGIN);
        Ok(Some(Grant {
            version,
            sent_at,
            valid_until,
        }))
    }

    /// Returns the key's version if the key has this claim's value.
    fn own_version(&self) -> Result<Option<i64>, Error> {
        let state = self.store.read(&self.name)?;
        let is_own = state.value.as_ref() == Some(&self.value);
        Ok(is_own.then_some(state.version))
    }
}

/// Returns true if an error will not go away when the cluster recovers.
fn is_final(error: &Error) -> bool {
    use RefusalKind::{Invalid, OutOfSpace, OverLimit, Unsupported};
    matches!(error, Error::Usage(_))
        || matches!(
            error.refusal_kind(),
            Some(Invalid | OutOfSpace | OverLimit | Unsupported)
        )
}
