//! Watching one key: [`RingClient::wait_for_change`], and the iterator [`KeyWatch`] that repeats it.
//!
//! A watch is a series of *long polls*, which are calls that the node answers only when something has changed,
//! or after a few seconds. They have a connection pool of their own, which has a longer timeout. The client checks
//! whether the node hangs only when a reply is overdue.

use std::time::Duration;

use log::{info, warn};

use super::RingClient;
use super::liveness::poll_for;
use super::topology::{Access, KeyBatch};
use super::values::{Versioned, check_size};
use crate::base::error::Error;
use crate::base::refusal::RefusalKind;
use crate::base::retry::jittered;
use crate::diststore::TStoreSyncClient;
use crate::protocol::features::Feature;
use crate::protocol::placement::Key;
use crate::protocol::types::{Client, MAX_WAIT};
use crate::sys::{Instant, thread};

/// The pause after a long poll that has ended early without a change. It keeps the client from polling in a
/// busy loop while the nodes disagree about the members.
const EARLY_PAUSE: Duration = Duration::from_millis(50);

/// The pause before a watch tries again after an error.
const ERROR_PAUSE: Duration = Duration::from_millis(250);

/// A version that no key has, so that the first poll of a watch returns at once.
const NO_VERSION: i64 = -1;

impl RingClient {
    /// Waits until the version of `key` differs from `version`, or until `timeout` has passed, and returns the
    /// key's state. Pass 0 to wait until the key has a value. A deletion and an expiry count as changes.
    ///
    /// The result is as current as the result of [`read`](RingClient::read). If it still has `version`, the
    /// timeout has passed. During a failover, the call can take longer than `timeout`.
    ///
    /// # Errors
    /// Fails in the same cases as [`get`](RingClient::get). It also fails with the refusal kind
    /// [`Unsupported`](RefusalKind::Unsupported) if the cluster has older or legacy nodes, and with
    /// [`OverLimit`](RefusalKind::OverLimit) if the node has too many watchers.
    pub fn wait_for_change(
        &self,
        key: &[u8],
        version: i64,
        timeout: Duration,
    ) -> Result<Versioned, Error> {
        let began = Instant::now();
        let time_left = || timeout.saturating_sub(began.elapsed());
        loop {
            let asked_at = Instant::now();
            let wait = |node: &mut Client| {
                poll_for(time_left(), |millis| {
                    node.wait_for_change(key.to_vec(), version, millis)
                })
            };
            let state = Versioned::from(self.long_poll(key, wait)?);
            if state.version != version || time_left().is_zero() {
                return Ok(state);
            }
            if asked_at.elapsed() < MAX_WAIT / 2 {
                thread::sleep(jittered(EARLY_PAUSE).min(time_left()));
            }
        }
    }

    /// Returns an endless iterator that yields the state of `key`, and then each new state. The guide explains
    /// [what a watch guarantees](crate::guide::recipes#what-a-watch-guarantees).
    ///
    /// ```no_run
    /// # let client = thrifty_p2p::client::RingClient::connect(&"127.0.0.1:9900".parse()?)?;
    /// for state in client.watch(b"config") {
    ///     println!("{:?}", state?.value);
    /// }
    /// # Ok::<(), thrifty_p2p::error::Error>(())
    /// ```
    pub fn watch(&self, key: &[u8]) -> KeyWatch<'_> {
        KeyWatch {
            client: self,
            key: key.to_vec(),
            version: NO_VERSION,
            outage: Outage::default(),
        }
    }

    /// Makes a long poll at the primary of `key`, or at another node if the primary cannot be reached. If `body`
    /// asks the node to wait, it must use [`poll_for`].
    pub(super) fn long_poll<T: Send>(
        &self,
        key: &[u8],
        body: impl Fn(&mut Client) -> thrift::Result<T> + Sync,
    ) -> Result<T, Error> {
        check_size(key, None)?;
        self.require(Feature::Watches)?;
        let call = |batch: &KeyBatch<'_>| {
            let node = batch.target.location();
            match self.router.long_polls.call(node, &body) {
                Ok(reply) => Ok(vec![Some(reply)]),
                Err(error) if error.is_unknown_method() => {
                    let refusal = Feature::Watches.refusal();
                    Err(Error::Remote(node.clone(), refusal.into()))
                }
                Err(error) => Err(error),
            }
        };
        let (router, keys) = (&self.router, [Key::new(key)]);
        let (mut replies, failure) = router.retry_until_done(&keys, Access::Read, |_| 0, call)?;
        let reply = replies.pop().flatten();
        reply.ok_or_else(|| failure.unwrap_or_else(|| router.no_primary()))
    }
}

/// An endless iterator over the states of one key, which [`RingClient::watch`] creates.
///
/// It keeps trying while the cluster cannot be reached. It yields an error only if trying again would not help:
/// the key is too large, the cluster has older or legacy nodes, or the node has no room for a new watcher.
pub struct KeyWatch<'a> {
    client: &'a RingClient,
    key: Vec<u8>,
    /// The version of the state that was returned last.
    version: i64,
    outage: Outage,
}

impl KeyWatch<'_> {
    /// Returns the next state, or `None` if there is none within `timeout`. While nodes do not answer, the call
    /// can take longer than `timeout`.
    ///
    /// # Errors
    /// Fails in the cases in which the iterator yields an error. The watch can still be used afterwards.
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Versioned>, Error> {
        let began = Instant::now();
        loop {
            // Each poll is a call of its own, so that the end of an outage is noticed without a change.
            let wait = timeout.saturating_sub(began.elapsed()).min(MAX_WAIT);
            let polled = self.client.wait_for_change(&self.key, self.version, wait);
            if let Some(state) = self.outage.tolerate(&self.key, polled)?
                && state.version != self.version
            {
                self.version = state.version;
                return Ok(Some(state));
            }
            if began.elapsed() >= timeout {
                return Ok(None);
            }
        }
    }
}

impl Iterator for KeyWatch<'_> {
    type Item = Result<Versioned, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_timeout(Duration::MAX).transpose()
    }
}

/// Decides which errors a watch outlasts, and logs when they begin and end.
#[derive(Default)]
pub(super) struct Outage {
    has_succeeded: bool,
    is_failing: bool,
}

impl Outage {
    /// Passes on the result of one step of the watch of `key`. If the step has failed and should be repeated,
    /// this pauses and returns `None`.
    pub fn tolerate<T>(&mut self, key: &[u8], step: Result<T, Error>) -> Result<Option<T>, Error> {
        let key = Key::new(key);
        let error = match step {
            Ok(result) => {
                if self.is_failing {
                    info!("the watch of \"{key}\" works again");
                }
                (self.has_succeeded, self.is_failing) = (true, false);
                return Ok(Some(result));
            }
            Err(error) => error,
        };
        let is_final = match error.refusal_kind() {
            Some(RefusalKind::Unsupported | RefusalKind::Invalid | RefusalKind::Denied) => true,
            // A failover can crowd the watchers onto fewer nodes, and that must not end a running watch.
            Some(RefusalKind::OverLimit) => !self.has_succeeded,
            _ => matches!(error, Error::Usage(_)),
        };
        if is_final {
            return Err(error);
        }
        if !self.is_failing {
            warn!("the watch of \"{key}\" is interrupted and keeps trying: {error}");
        }
        self.is_failing = true;
        thread::sleep(jittered(ERROR_PAUSE));
        Ok(None)
    }
}
