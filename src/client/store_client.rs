//! `StoreClient`: a client that sends all calls through one node.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::by_node;
use super::liveness::Liveness;
use super::refusals::is_unavailable;
use super::transaction::{Attempt, Coordinated};
use super::values::{Conditional, Versioned, check_size};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::{MAY_HAVE_TAKEN_EFFECT, RefusalKind};
use crate::diststore::{KeyPage, StoreSyncClient, TStoreSyncClient};
use crate::locator::TLocatorSyncClient;
use crate::protocol::features::Feature;
use crate::protocol::request::{Executed, Terms, WriteIds, WriteReply, WriteRequest};
use crate::protocol::types::{CLIENT_TIMEOUT, Client};
use crate::protocol::versions::Value;
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::rpc::discover::all_peers;
use crate::rpc::pool::Pool;
use crate::sys::{Instant, thread};

/// The reply timeout is longer than a node's own retries, so that the client receives the node's refusal.
const TIMEOUTS: Timeouts = Timeouts::of_millis(1_000, 12_000);

/// How long to wait for a value to become readable after it was put to a legacy node.
const LEGACY_PUT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two reads of a value that was put to a legacy node.
const LEGACY_PUT_PAUSE: Duration = Duration::from_millis(10);

/// A client that sends all calls to one node, which forwards each call to the key's primary. If that node
/// cannot be reached, hangs or does not serve, the client switches to the next node in its list.
///
/// A `StoreClient` cannot be shared between threads. Every method blocks, for a limited number of seconds
/// per node. If the node is a legacy node, the client falls back to the methods of 2009.
///
/// A write that fails may still have taken effect: see [failed writes](crate::client#failed-writes).
pub struct StoreClient {
    given: Vec<Location>,
    /// The nodes to try, in order. The first call fills the list with the addresses of `given`.
    nodes: OnceCell<Vec<Location>>,
    /// The index of the node that currently receives the calls.
    called: Cell<usize>,
    dialer: Dialer,
    pool: Pool<by_node::NodeConnection>,
    liveness: Arc<Liveness>,
    ids: WriteIds,
    /// True once a node has replied that it does not know the methods added since 2009.
    is_legacy: Cell<bool>,
}

impl StoreClient {
    /// Creates a client that calls only `node`, without TLS. It does not connect until the first call.
    pub fn new(node: Location) -> StoreClient {
        StoreClient::of(Dialer::default(), vec![node])
    }

    /// Creates a client that starts with the first of `nodes`. The client makes its connections with `dialer`,
    /// which may hold a TLS identity. It does not connect until the first call.
    ///
    /// Every address of a host name counts as a node. If `nodes` is empty, every call fails with
    /// [`Error::Usage`].
    pub fn of(dialer: Dialer, nodes: Vec<Location>) -> StoreClient {
        let liveness = Liveness::new(&dialer, &[]);
        StoreClient {
            given: nodes,
            nodes: OnceCell::new(),
            called: Cell::new(0),
            pool: by_node::pool(liveness.watched_dialer(), TIMEOUTS),
            liveness,
            dialer: dialer.for_slow_links(),
            ids: WriteIds::default(),
            is_legacy: Cell::new(false),
        }
    }

    /// Returns the value of `key` together with its version, which can be passed to a conditional write. A
    /// legacy node cannot tell an empty value from a missing one, so both are returned as `None`.
    ///
    /// # Errors
    /// Fails if no node can be reached, or if the node refuses the read.
    pub fn read(&self, key: &[u8]) -> Result<Versioned, Error> {
        self.or_legacy(
            || {
                let read = |(client, _): &mut (Client, _)| client.fetch(key.to_vec());
                let read = self.at_any(|node| self.pool.call(node, read))?;
                Ok(read.into())
            },
            || {
                let value = self.call(|client| client.get(key.to_vec()))?;
                Ok(Versioned {
                    value: (!value.is_empty()).then_some(value),
                    version: 0,
                    expires_at: None,
                })
            },
        )
    }

    /// Sets `key` to `value`. Returns once all replicas have the value.
    ///
    /// # Errors
    /// Fails if the key or value is too large, if no node can be reached, if the node refuses the write, or
    /// if the value does not become readable on a legacy node in time.
    ///
    /// The write may still have taken effect after [`Error::Timeout`], after [`Error::ConnectionLost`], and
    /// after an [`Error::Remote`] that is not a definite refusal. [`Error::may_have_taken_effect`] returns
    /// true in these cases.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        check_size(key, Some(value))?;
        self.or_legacy(
            || {
                self.execute(key, Some(value.into()), Terms::write(None))
                    .map(drop)
            },
            || {
                // The put of a legacy node has no reply. Once it has been sent, any later error leaves its
                // outcome unknown.
                let was_sent = Cell::new(false);
                let sent = self.call(|client| {
                    was_sent.set(true);
                    client.put(key.to_vec(), value.to_vec())
                });
                match sent.and_then(|()| self.wait_for(key, value)) {
                    Err(error) if was_sent.get() => {
                        Err(error.after_unanswered_attempt(self.node()))
                    }
                    result => result,
                }
            },
        )
    }

    /// Sets `key` to a value that expires after `ttl`. If `if_version` is given, the write is conditional, as
    /// in [`put_if`](StoreClient::put_if).
    ///
    /// # Errors
    /// Fails in the same cases as [`put_if`](StoreClient::put_if). Check [`Error::may_have_taken_effect`] to
    /// learn whether the value may have been written.
    pub fn put_expiring(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Duration,
        if_version: Option<i64>,
    ) -> Result<Conditional, Error> {
        check_size(key, Some(value))?;
        let terms = Terms::expiring(ttl, if_version);
        Ok(self.execute(key, Some(value.into()), terms)?.outcome.into())
    }

    /// Returns one page of the keys that start with `prefix`, in byte order. A page holds at most `limit`
    /// keys, and never more than 65,536 keys or 4 MiB. Pass an empty `cursor` for the first page, and the
    /// cursor of the previous page after that.
    ///
    /// A key that has a value during the whole listing appears in exactly one page. The cost of a call
    /// depends on the size of its page, unless a member is so old that it must scan all its keys for each page.
    ///
    /// # Errors
    /// Fails if no node can be reached, or if the node refuses the call. A node refuses if a member does not
    /// reply, or if some keys may exist only on lost members.
    pub fn list(&self, prefix: &[u8], cursor: &[u8], limit: usize) -> Result<KeyPage, Error> {
        let limit = i32::try_from(limit).unwrap_or(i32::MAX);
        self.at_any(|node| {
            self.pool.call(node, |(client, _)| {
                client.list_keys(prefix.to_vec(), cursor.to_vec(), limit)
            })
        })
    }

    /// Sends a write with a unique id, so that a retry after a broken connection is not applied twice.
    pub(super) fn execute(
        &self,
        key: &[u8],
        value: Option<Value>,
        terms: Terms,
    ) -> Result<Executed, Error> {
        // With several nodes, the deadline is later, which leaves time to try another node after a timeout.
        let time = match self.nodes().len() {
            1 => TIMEOUTS.reply,
            _ => CLIENT_TIMEOUT,
        };
        let request = WriteRequest::new((key.to_vec(), value), self.ids.next(), time).with(terms);
        let (requests, was_sent) = ([request], Cell::new(false));
        let attempt = |node: &Location| match by_node::write(&self.pool, node, &requests, &was_sent)
        {
            // A legacy node cannot take over a retry, so it must count as unreachable.
            Err(e) if e.is_unknown_method() && was_sent.get() => {
                Err(e.after_unanswered_attempt(node))
            }
            replies => replies,
        };
        let mut replies = match self.at_any(attempt) {
            Err(error) if was_sent.get() => return Err(error.after_unanswered_attempt(self.node())),
            replies => replies?,
        };
        let result = replies.pop().and_then(WriteReply::into_result);
        let result = result.unwrap_or_else(|| {
            let reason = format!("the reply has no result; the write {MAY_HAVE_TAKEN_EFFECT}");
            Err(RefusalKind::OutcomeUnknown.because(reason))
        });
        result.map_err(|error| Error::Remote(self.node().clone(), error.into()))
    }

    /// Executes one update, which legacy nodes do not support.
    pub(super) fn execute_update(
        &self,
        key: &[u8],
        value: Option<&[u8]>,
        terms: Terms,
    ) -> Result<Executed, Error> {
        check_size(key, value)?;
        match self.execute(key, value.map(Into::into), terms) {
            Err(error) if error.is_unknown_method() => {
                let refusal = Feature::Updates.refusal();
                Err(Error::Remote(self.peer(), refusal.into()))
            }
            result => result,
        }
    }

    /// Returns the node that an error names if no particular call has caused it.
    pub(super) fn peer(&self) -> Location {
        self.node().clone()
    }

    /// Returns the node that owns `key` on the hash ring.
    ///
    /// # Errors
    /// Fails if no node can be reached, or if the node's ring is empty.
    pub fn owner(&self, key: &[u8]) -> Result<Location, Error> {
        let owner = self.call(|client| client.get_node(key.to_vec()))?;
        Ok(Location::try_from(&owner)?)
    }

    /// Polls `key` until it has `value`. This is needed because legacy nodes do not acknowledge a put.
    fn wait_for(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let deadline = Instant::now() + LEGACY_PUT_TIMEOUT;
        while self.call(|client| client.get(key.to_vec()))? != value {
            if Instant::now() > deadline {
                let late = format!(
                    "the value was sent, but still cannot be read back after {LEGACY_PUT_TIMEOUT:?}"
                );
                return Err(Error::Remote(self.node().clone(), late.into()));
            }
            thread::sleep(LEGACY_PUT_PAUSE);
        }
        Ok(())
    }

    /// Returns the node that currently receives the calls.
    fn node(&self) -> &Location {
        &self.nodes()[self.called.get()]
    }

    fn nodes(&self) -> &[Location] {
        self.nodes.get_or_init(|| {
            let nodes = all_peers(&self.given);
            self.liveness.set_nodes(&nodes);
            nodes
        })
    }

    /// Calls the current node. If that node is unreachable or does not serve, tries each of the other nodes in
    /// turn. If all fail, returns the first refusal, which says more than a missing reply, or else the last error.
    fn at_any<T>(&self, call: impl Fn(&Location) -> Result<T, Error>) -> Result<T, Error> {
        if self.given.is_empty() {
            return Err(Error::Usage(
                "the client has no node to call; give it at least one".into(),
            ));
        }
        let deadline = Instant::now() + CLIENT_TIMEOUT;
        let (mut untried, mut refusal) = (self.nodes().len(), None);
        loop {
            let departures = self.liveness.departures();
            let error = match call(self.node()) {
                Err(e) if e.is_unreachable() || is_unavailable(&e) => e,
                result => return result,
            };
            self.pool.close_idle(self.node());
            let has_time = Instant::now() < deadline;
            if has_time && self.liveness.departures() > departures {
                // The call was cut short because another node serves, and that node may have been tried
                // already. The node that was left may also just have been slow for a moment.
                untried = self.nodes().len();
            } else {
                untried -= 1;
            }
            if untried == 0 || (is_unavailable(&error) && !has_time) {
                return Err(refusal.unwrap_or(error));
            }
            debug!("trying another node: {error}");
            if is_unavailable(&error) {
                refusal.get_or_insert(error);
            }
            self.called
                .set((self.called.get() + 1) % self.nodes().len());
        }
    }

    /// Makes a call on a new connection and closes it, because a legacy node serves one connection at a time.
    fn call<T>(&self, body: impl Fn(&mut Client) -> thrift::Result<T>) -> Result<T, Error> {
        let (dialer, new) = (&self.dialer, StoreSyncClient::new);
        self.at_any(|node| dialer.call_with_timeouts(TIMEOUTS, new, node, &body))
    }

    /// Runs `acknowledged`, and falls back to `legacy` if the node does not know the method that it calls.
    fn or_legacy<T>(
        &self,
        acknowledged: impl FnOnce() -> Result<T, Error>,
        legacy: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        if !self.is_legacy.get() {
            match acknowledged() {
                Err(e) if e.is_unknown_method() => self.is_legacy.set(true),
                result => return result,
            }
        }
        legacy()
    }
}

impl Coordinated for StoreClient {
    fn at_coordinator<T: Send>(
        &self,
        attempt: impl Fn(&Attempt<'_, T>) -> Result<T, Error> + Sync,
    ) -> Result<T, Error> {
        self.at_any(|node| attempt(&|body| self.pool.call(node, |(client, _)| body(client))))
    }

    fn any_node(&self) -> Location {
        self.peer()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_client_without_nodes_fails_every_call() {
        let client = StoreClient::of(Dialer::default(), Vec::new());
        assert!(matches!(client.get(b"a"), Err(Error::Usage(_))));
        assert!(matches!(client.put(b"a", b""), Err(Error::Usage(_))));
        assert!(matches!(client.owner(b"a"), Err(Error::Usage(_))));
    }
}
