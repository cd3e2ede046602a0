//! `Claim`: the calls with which one contender takes, renews and deletes the key of a lock.
//!
//! Every write is conditional, and replaces either no value or the contender's own value. That value is unique.
//! It identifies the holder where the version cannot: a rollback gives the same value a new version, and so does
//! a write whose reply was lost.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use log::warn;

use super::Lock;
use super::wait::Wait;
use crate::base::error::Error;
use crate::base::retry::jittered;
use crate::client::refusals::is_final;
use crate::client::{Conditional, RingClient, Versioned};
use crate::diststore::TStoreSyncClient;
use crate::protocol::features::Feature;
use crate::protocol::lock_holder::holder;
use crate::protocol::placement::Key;
use crate::sys::{self, Instant, Mutex, random_bits, thread};

/// How far the cluster time may jump ahead when another node becomes the primary, or corrects its clock.
const CLOCK_MARGIN: Duration = Duration::from_millis(200);

/// The pause before a call that has failed is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How often a step is repeated at once because the key's version has changed under it.
const MAX_RACES: usize = 3;

/// The pause before a deletion that has failed is repeated.
const WITHDRAW_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Claim {
    store: RingClient,
    pub(super) name: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) ttl: Duration,
    /// The lock is held during a write that takes the key, so that a withdrawal cannot overtake that write.
    progress: Mutex<Progress>,
}

#[derive(Clone, Copy, PartialEq)]
enum Progress {
    Unwritten,
    /// The key may have this claim's value.
    Written,
    /// The claim must not take the key any more.
    Cancelled,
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
    /// Somebody else holds the lock or is next.
    Busy,
    /// The lock was free, but another contender was faster or the write took too long.
    Missed,
    Cancelled,
}

impl Claim {
    /// Prepares to take the lock `name` in the name of `process`.
    pub fn new(
        store: &RingClient,
        name: &[u8],
        ttl: Duration,
        process: u32,
    ) -> Result<Arc<Claim>, Error> {
        Lock::check_ttl(ttl).map_err(Error::Usage)?;
        store.require(Feature::Locks)?;
        Ok(Arc::new(Claim {
            // With a client of its own, a renewal does not queue behind the application's writes.
            store: store.sibling(),
            name: name.to_vec(),
            value: holder(process, &sys::host_name(), random_bits() as u64),
            ttl,
            progress: Mutex::new(Progress::Unwritten),
        }))
    }

    pub(super) fn name(&self) -> Key<'_> {
        Key::new(&self.name)
    }

    /// Takes the lock. Returns `None` if somebody else still holds it after `timeout`.
    pub(super) fn acquire(&self, timeout: Duration) -> Result<Option<Grant>, Error> {
        let wait = Wait::begin(timeout);
        let (mut seen, mut late_misses, mut is_failing) = (0, 0, false);
        loop {
            let is_late = wait.is_over();
            let attempt = self.attempt(&wait, &mut seen);
            let was_failing = mem::replace(&mut is_failing, attempt.is_err());
            match attempt {
                Ok(Attempt::Taken(grant)) => return Ok(Some(grant)),
                Ok(Attempt::Busy) if !is_late => (),
                // A miss does not show that the lock is busy, so even a caller who cannot wait looks again.
                Ok(Attempt::Missed) if late_misses < MAX_RACES => {
                    late_misses += usize::from(is_late)
                }
                Ok(Attempt::Busy | Attempt::Missed | Attempt::Cancelled) => return Ok(None),
                Err(error) if wait.is_over() || is_final(&error) => return Err(error),
                Err(error) => {
                    if !was_failing {
                        warn!("still trying to take the lock {}: {error}", self.name());
                    }
                    thread::sleep(jittered(RETRY_PAUSE));
                }
            }
        }
    }

    /// Waits for a few seconds at most, and takes the lock if it is free. `seen` is the version that was read last.
    fn attempt(&self, wait: &Wait, seen: &mut i64) -> Result<Attempt, Error> {
        // The read uses the connection of the long poll, because each connection takes a thread of the node.
        let read = self
            .store
            .long_poll(&self.name, |node| node.fetch(self.name.clone()));
        let state = Versioned::from(read?);
        let is_news = mem::replace(seen, state.version) != state.version;
        if is_news && state.value.is_some() && state.expires_at.is_none() {
            let name = self.name();
            warn!(
                "the key {name} has a value that never expires, so the lock is busy until it is deleted"
            );
        }
        if state.value.is_some_and(|value| value == self.value) {
            self.take(state.version)
        } else if wait.until_free(&self.store, &self.name, state.version)? {
            self.take(0)
        } else {
            Ok(Attempt::Busy)
        }
    }

    /// Takes the lock if its key has `version`.
    fn take(&self, version: i64) -> Result<Attempt, Error> {
        let mut progress = self.progress.lock();
        if *progress == Progress::Cancelled {
            return Ok(Attempt::Cancelled);
        }
        let written = self.write(version);
        if written
            .as_ref()
            .map_or_else(Error::may_have_taken_effect, Option::is_some)
        {
            *progress = Progress::Written;
        }
        let Some(grant) = written? else {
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
    pub(super) fn renew(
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
    pub(super) fn delete(&self, mut version: i64) -> Result<bool, Error> {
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

    /// Returns true if a write of this claim may have taken the key.
    pub(super) fn is_written(&self) -> bool {
        *self.progress.lock() == Progress::Written
    }

    pub fn is_cancelled(&self) -> bool {
        *self.progress.lock() == Progress::Cancelled
    }

    /// Keeps another thread from taking the lock with this claim, and deletes the key if it already has.
    pub fn cancel(&self) {
        let before = mem::replace(&mut *self.progress.lock(), Progress::Cancelled);
        if before == Progress::Written {
            self.withdraw();
        }
    }

    /// Deletes the key if it has this claim's value. Keeps trying until the key must have expired.
    pub(super) fn withdraw(&self) {
        let expiry = Instant::now() + self.ttl;
        let delete = || {
            self.own_version()?
                .map_or(Ok(false), |own| self.delete(own))
        };
        while delete().is_err() && Instant::now() < expiry {
            thread::sleep(jittered(WITHDRAW_PAUSE));
        }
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
