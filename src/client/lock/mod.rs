//! Locks, which are built from conditional writes, expiry and watches. The nodes only order the waiters of a
//! lock, and know not to evict it.
//!
//! A lock is a key with an expiry, whose value names its holder. [`claim`] has the calls that take, renew and
//! delete that key. [`lease`] tracks for how long the holder may rely on it, and runs the renewals. The Python
//! package follows the same rules, so holders in both languages exclude each other.
//!
//! A contender [waits](wait) until the key has no value. It then writes its own value with a time to live, on the
//! condition that the key still has none. The version of that write is the fencing token.
//!
//! A renewal writes the value again and a release deletes the key, both on the condition that the key has the
//! holder's version. If that condition fails but the key still has the holder's value, the holder continues with
//! the new version. The holder counts its time from when it sent the last successful write, and subtracts a margin
//! for clock errors.

mod claim;
mod lease;
mod wait;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::claim::Claim;
use self::lease::Lease;
use super::RingClient;
use crate::base::error::Error;
use crate::sys::{process, thread};

/// A lock that this process has taken with [`RingClient::lock`]. A background thread renews it, and dropping it
/// releases it. If the process exits without dropping it, the lock expires. A forked child does not hold it.
///
/// The lock is lost if it cannot be renewed in time, and a lost lock stays lost. Check
/// [`is_held`](Lock::is_held) before each step of your work. A process can be paused right after that check, so
/// also pass the [`token`](Lock::token) to the resource that the lock protects. If that resource is in the store, write
/// to it with a [`Transaction`](super::Transaction) that has the condition [`if_held`](super::Transaction::if_held).
#[must_use = "the lock is released when it is dropped"]
pub struct Lock {
    token: i64,
    /// The lock's key, and the value that it has while this process holds it.
    pub(super) name: Vec<u8>,
    pub(super) value: Vec<u8>,
    lease: Arc<Lease>,
    /// The process in which the thread runs.
    process: u32,
}

impl RingClient {
    /// Takes the lock `name`, and waits for as long as somebody else holds it or the cluster is unavailable. If
    /// this process dies, the lock becomes free within `ttl`. [`Lock::DEFAULT_TTL`] suits most uses.
    ///
    /// The lock is stored in the key `name`. It is not reentrant, and waiters get it roughly in order.
    ///
    /// ```no_run
    /// use thrifty_p2p::client::{Lock, RingClient};
    ///
    /// let store = RingClient::connect(&"localhost:9900".parse()?)?;
    /// let lock = store.lock(b"leader", Lock::DEFAULT_TTL)?;
    /// while !lock.wait_until_lost(std::time::Duration::from_secs(1)) {
    ///     println!("leading with token {}", lock.token());
    /// }
    /// # Ok::<(), thrifty_p2p::error::Error>(())
    /// ```
    ///
    /// # Errors
    /// Fails if `ttl` is not between one second and one day, if the cluster has older or legacy nodes, or if a
    /// node has no room for the key.
    pub fn lock(&self, name: &[u8], ttl: Duration) -> Result<Lock, Error> {
        let lock = self.try_lock(name, ttl, Duration::MAX)?;
        Ok(lock.expect("a wait without a time limit ends only with the lock"))
    }

    /// Like [`lock`](RingClient::lock), but returns `None` if somebody else still holds the lock after
    /// `timeout`, which may be zero. While nodes do not answer, the call can take longer than `timeout`.
    ///
    /// # Errors
    /// Fails in the same cases as [`lock`](RingClient::lock), and if the cluster is still unavailable after
    /// `timeout`.
    pub fn try_lock(
        &self,
        name: &[u8],
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Option<Lock>, Error> {
        let claim = Claim::new(self, name, ttl, process::id())?;
        Lock::take(claim, timeout)
    }
}

impl Lock {
    /// A time to live with which a lock outlasts the failure of a node.
    pub const DEFAULT_TTL: Duration = Duration::from_secs(30);

    /// Takes the lock of `claim` and starts to renew it. Returns `None` if it is still busy after `timeout`.
    pub(crate) fn take(claim: Arc<Claim>, timeout: Duration) -> Result<Option<Lock>, Error> {
        let background = thread::Builder::new().name("lock".into());
        let acquired = claim.acquire(timeout);
        let Ok(Some(grant)) = acquired else {
            // A write that has failed or was too slow may have taken the key. Without a thread, the key expires.
            if claim.is_written() {
                let _ = background.spawn(move || claim.withdraw());
            }
            return acquired.map(|_| None);
        };
        let lease = Arc::new(Lease::new(grant.valid_until));
        let (kept, renewed) = (lease.clone(), claim.clone());
        if let Err(error) = background.spawn(move || kept.keep(&renewed, grant)) {
            let _ = claim.delete(grant.version);
            return Err(Error::Io(error));
        }
        Ok(Some(Lock {
            token: grant.version,
            name: claim.name.clone(),
            value: claim.value.clone(),
            lease,
            process: process::id(),
        }))
    }

    /// Returns the fencing token, which is larger than the token of every earlier holder of this lock. A resource
    /// can shut out a former holder by refusing any token below the largest that it has seen.
    pub fn token(&self) -> i64 {
        self.token
    }

    /// Returns true if this process still holds the lock. It makes no call.
    pub fn is_held(&self) -> bool {
        !self.time_left().is_zero()
    }

    /// Returns how long this process would still hold the lock if every further renewal failed. It is zero once
    /// the lock is lost.
    pub fn time_left(&self) -> Duration {
        self.lease().map_or(Duration::ZERO, Lease::time_left)
    }

    /// Blocks until the lock is lost, or until `timeout` has passed. Returns true if the lock is lost.
    pub fn wait_until_lost(&self, timeout: Duration) -> bool {
        !self.lease().is_some_and(|lease| lease.outlasts(timeout))
    }

    /// Releases the lock, as dropping it does. Returns true if it was held until now, and false if it was lost.
    ///
    /// If the cluster cannot be reached, this call blocks for no longer than [`time_left`](Lock::time_left), and
    /// the background thread keeps trying until the lock expires.
    pub fn release(self) -> bool {
        self.lease().is_some_and(Lease::release)
    }

    /// Returns the lease, except in a forked child, where no thread keeps it.
    fn lease(&self) -> Option<&Lease> {
        (self.process == process::id()).then_some(&self.lease)
    }

    /// Checks that a lock can have this time to live.
    pub(crate) fn check_ttl(ttl: Duration) -> Result<(), String> {
        if (Duration::from_secs(1)..=Duration::from_hours(24)).contains(&ttl) {
            return Ok(());
        }
        Err(format!(
            "the time to live of a lock must be between one second and one day, not {ttl:?}"
        ))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some(lease) = self.lease() {
            lease.release();
        }
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lock = f.debug_struct("Lock");
        lock.field("token", &self.token)
            .field("time_left", &self.time_left())
            .finish()
    }
}
