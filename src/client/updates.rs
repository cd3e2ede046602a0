//! The updates of both clients: increments, touches, and writes that keep the expiry.

use std::time::Duration;

use super::values::{Conditional, check_size};
use super::{RingClient, StoreClient};
use crate::base::error::Error;
use crate::base::refusal::RefusalKind;
use crate::protocol::features::Feature;
use crate::protocol::request::{Executed, Terms};
use crate::sys::{Instant, thread};

/// The pauses before an update that was rolled back is started again, in milliseconds.
const RESTART_PAUSES_MS: [u64; 4] = [10, 40, 160, 640];

/// An update is not started again once it has taken this long, which is enough for a failover.
const RESTART_TIMEOUT: Duration = Duration::from_secs(8);

impl RingClient {
    /// Adds `by` to the counter at `key`, and returns the new number. The increment takes effect exactly once,
    /// however often the client has to resend it.
    ///
    /// A counter is a signed 64-bit number in decimal text, and a missing key counts as 0. The key keeps its
    /// expiry, and `ttl` applies only if this call creates the key.
    ///
    /// # Errors
    /// Fails in the same cases as [`put`](RingClient::put), and with the refusal kinds
    /// [`NotANumber`](RefusalKind::NotANumber), [`Overflow`](RefusalKind::Overflow), and
    /// [`Unsupported`](RefusalKind::Unsupported) if the cluster has older or legacy nodes. Check
    /// [`Error::may_have_taken_effect`] before you repeat the call.
    pub fn increment(&self, key: &[u8], by: i64, ttl: Option<Duration>) -> Result<i64, Error> {
        let executed = self.update(key, None, Terms::increment(by, ttl))?;
        executed
            .sum()
            .map_err(|e| Error::Remote(self.router.topology().nodes()[0].clone(), e.into()))
    }

    /// Makes the value of `key` expire after `ttl`, or never if `ttl` is `None`. Returns false if the key has
    /// no value. The value stays the same, but gets a new version.
    ///
    /// # Errors
    /// Fails in the same cases as [`put`](RingClient::put), and if the cluster has older or legacy nodes.
    pub fn touch(&self, key: &[u8], ttl: Option<Duration>) -> Result<bool, Error> {
        Ok(self
            .update(key, None, Terms::touch(ttl, None))?
            .outcome
            .existed)
    }

    /// Like [`touch`](RingClient::touch), but only if the key has a value with `version`. The result has the
    /// new version, which the next renewal must name. It is `Differs(0)` if the value is gone or has expired.
    ///
    /// # Errors
    /// Fails in the same cases as [`touch`](RingClient::touch).
    pub fn touch_if(
        &self,
        key: &[u8],
        ttl: Option<Duration>,
        version: i64,
    ) -> Result<Conditional, Error> {
        self.update(key, None, Terms::touch(ttl, Some(version)))
            .map(touched)
    }

    /// Like [`put`](RingClient::put), but the new value expires when the present value would have. If the key
    /// has no value, the new value does not expire.
    ///
    /// # Errors
    /// Fails in the same cases as [`touch`](RingClient::touch).
    pub fn put_keeping_ttl(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.update(key, Some(value), Terms::keep_ttl(None))
            .map(drop)
    }

    /// Like [`put_keeping_ttl`](RingClient::put_keeping_ttl), but with the condition of
    /// [`put_if`](RingClient::put_if).
    ///
    /// # Errors
    /// Fails in the same cases as [`touch`](RingClient::touch).
    pub fn put_keeping_ttl_if(
        &self,
        key: &[u8],
        value: &[u8],
        version: i64,
    ) -> Result<Conditional, Error> {
        let executed = self.update(key, Some(value), Terms::keep_ttl(Some(version)))?;
        Ok(executed.outcome.into())
    }

    /// Checks that all members support `feature`. It makes a call only if the cached topology says that they
    /// do not.
    pub(crate) fn require(&self, feature: Feature) -> Result<(), Error> {
        if feature.is_in(self.router.topology().feature_level) {
            return Ok(());
        }
        let topology = self.router.refresh();
        if feature.is_in(topology.feature_level) {
            return Ok(());
        }
        let node = topology.nodes()[0].clone();
        Err(Error::Remote(node, feature.refusal_by_cluster().into()))
    }

    fn update(&self, key: &[u8], value: Option<&[u8]>, terms: Terms) -> Result<Executed, Error> {
        // An older primary would refuse the call, but the client could not rule out that it was executed.
        self.require(Feature::Updates)?;
        restart_if_aborted(|| self.execute(key, value.map(Into::into), terms))
    }
}

impl StoreClient {
    /// Adds `by` to the counter at `key`, and returns the new number. The increment takes effect exactly once,
    /// however often the client has to resend it.
    ///
    /// A counter is a signed 64-bit number in decimal text, and a missing key counts as 0. The key keeps its
    /// expiry, and `ttl` applies only if this call creates the key.
    ///
    /// # Errors
    /// Fails in the same cases as [`put`](StoreClient::put), and with the refusal kinds
    /// [`NotANumber`](RefusalKind::NotANumber), [`Overflow`](RefusalKind::Overflow), and
    /// [`Unsupported`](RefusalKind::Unsupported) if the cluster has older or legacy nodes. Check
    /// [`Error::may_have_taken_effect`] before you repeat the call.
    pub fn increment(&self, key: &[u8], by: i64, ttl: Option<Duration>) -> Result<i64, Error> {
        let executed = self.update(key, None, Terms::increment(by, ttl))?;
        executed
            .sum()
            .map_err(|e| Error::Remote(self.node().clone(), e.into()))
    }

    /// Makes the value of `key` expire after `ttl`, or never if `ttl` is `None`. Returns false if the key has
    /// no value. The value stays the same, but gets a new version.
    ///
    /// # Errors
    /// Fails in the same cases as [`put`](StoreClient::put), and if the cluster has older or legacy nodes.
    pub fn touch(&self, key: &[u8], ttl: Option<Duration>) -> Result<bool, Error> {
        Ok(self
            .update(key, None, Terms::touch(ttl, None))?
            .outcome
            .existed)
    }

    /// Like [`touch`](StoreClient::touch), but only if the key has a value with `version`. The result has the
    /// new version, which the next renewal must name. It is `Differs(0)` if the value is gone or has expired.
    ///
    /// # Errors
    /// Fails in the same cases as [`touch`](StoreClient::touch).
    pub fn touch_if(
        &self,
        key: &[u8],
        ttl: Option<Duration>,
        version: i64,
    ) -> Result<Conditional, Error> {
        self.update(key, None, Terms::touch(ttl, Some(version)))
            .map(touched)
    }

    /// Like [`put`](StoreClient::put), but the new value expires when the present value would have. If the key
    /// has no value, the new value does not expire.
    ///
    /// # Errors
    /// Fails in the same cases as [`touch`](StoreClient::touch).
    pub fn put_keeping_ttl(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.update(key, Some(value), Terms::keep_ttl(None))
            .map(drop)
    }

    /// Like [`put_keeping_ttl`](StoreClient::put_keeping_ttl), but with the condition of
    /// [`put_if`](StoreClient::put_if).
    ///
    /// # Errors
    /// Fails in the same cases as [`touch`](StoreClient::touch).
    pub fn put_keeping_ttl_if(
        &self,
        key: &[u8],
        value: &[u8],
        version: i64,
    ) -> Result<Conditional, Error> {
        let executed = self.update(key, Some(value), Terms::keep_ttl(Some(version)))?;
        Ok(executed.outcome.into())
    }

    fn update(&self, key: &[u8], value: Option<&[u8]>, terms: Terms) -> Result<Executed, Error> {
        check_size(key, value)?;
        match restart_if_aborted(|| self.execute(key, value.map(Into::into), terms)) {
            Err(error) if error.is_unknown_method() => {
                let refusal = Feature::Updates.refusal_by_cluster();
                Err(Error::Remote(self.node().clone(), refusal.into()))
            }
            result => result,
        }
    }
}

/// Executes an update, and starts it again if it was rolled back, which can happen during a failover. Such an
/// update has had no effect, and unlike a conditional write it leaves nothing for the caller to reconsider.
fn restart_if_aborted(execute: impl Fn() -> Result<Executed, Error>) -> Result<Executed, Error> {
    let until = Instant::now() + RESTART_TIMEOUT;
    for pause in RESTART_PAUSES_MS {
        match execute() {
            Err(e) if e.refusal_kind() == Some(RefusalKind::Aborted) && Instant::now() < until => {
                thread::sleep(Duration::from_millis(pause));
            }
            result => return result,
        }
    }
    execute()
}

/// Returns the result of a conditional touch. An expired value still has its version, but cannot be renewed.
fn touched(executed: Executed) -> Conditional {
    if executed.outcome.existed {
        executed.outcome.into()
    } else {
        Conditional::Differs(0)
    }
}
