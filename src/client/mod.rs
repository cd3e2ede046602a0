//! Clients of a store. [`RingClient`] is the one to take: it has every operation, and calls the primary
//! of each key. [`StoreClient`] calls one node, which may be a legacy node.

mod by_node;
pub mod ring;
mod router;
pub(crate) mod topology;
pub(crate) mod unwritten;
mod values;

use std::cell::Cell;
use std::time::Duration;

use log::debug;

use self::values::check_size;
use crate::diststore::{KeyPage, StoreSyncClient, TStoreSyncClient};
use crate::error::Error;
use crate::location::Location;
use crate::locator::TLocatorSyncClient;
use crate::refusal::{MAY_HAVE_TAKEN_EFFECT, RefusalKind};
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::rpc::pool::Pool;
use crate::store::request::{Condition, WriteIds, WriteOutcome, WriteReply, WriteRequest};
use crate::store::types::{CLIENT_TIMEOUT, Client, unix_millis};
use crate::store::versions::Value;
use crate::sys::{Instant, thread};

pub use self::ring::RingClient;
pub use self::values::{Conditional, Versioned};

/// Longer than a node retries before it refuses, so that the client receives the reason.
const TIMEOUTS: Timeouts = Timeouts::of_millis(1_000, 12_000);

/// How long a put to a legacy node may take until its value can be read.
const LEGACY_PUT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two reads of a value that was put to a legacy node.
const LEGACY_PUT_PAUSE: Duration = Duration::from_millis(10);

/// A client that calls one node of a store. The node forwards each call to the primary of its
/// key. If it cannot be reached, the client calls the next node of its list from then on.
///
/// For one thread. Every method blocks for some seconds at most at each node. A legacy node is
/// called by the original's methods.
pub struct StoreClient {
    /// At least one.
    nodes: Vec<Location>,
    /// The index of the one that is called.
    called: Cell<usize>,
    dialer: Dialer,
    pool: Pool<by_node::NodeConnection>,
    ids: WriteIds,
    /// The nodes do not know the acknowledged methods.
    is_legacy: Cell<bool>,
}

impl StoreClient {
    /// A client that calls `node` and no other, without TLS. Makes no call yet.
    pub fn new(node: Location) -> StoreClient {
        StoreClient::of(Dialer::default(), vec![node])
    }

    /// A client that calls the first of `nodes`, of which there is at least one. Connects by
    /// `dialer`, which may have an identity. Makes no call yet.
    pub fn of(dialer: Dialer, nodes: Vec<Location>) -> StoreClient {
        StoreClient {
            nodes,
            called: Cell::new(0),
            pool: by_node::pool(dialer.clone(), TIMEOUTS),
            dialer,
            ids: WriteIds::default(),
            is_legacy: Cell::new(false),
        }
    }

    /// The value of `key`, if there is one. A legacy node does not distinguish an empty value
    /// from none.
    ///
    /// # Errors
    /// The peer cannot be called, or refuses.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.read(key)?.value)
    }

    /// The value of `key` with its version, on which a write can depend.
    ///
    /// # Errors
    /// As for [`get`](StoreClient::get).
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

    /// Writes `value` for `key`. Returns when all owners have it.
    ///
    /// # Errors
    /// The peer cannot be called, or refuses; a legacy peer does not return the value in time;
    /// the value is larger than the maximum.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        check_size(key, Some(value))?;
        self.or_legacy(
            || self.write(key, Some(value.into()), None).map(drop),
            || {
                self.call(|client| client.put(key.to_vec(), value.to_vec()))?;
                let confirmed = self.wait_for(key, value);
                confirmed.map_err(|error| error.after_unanswered_attempt(self.node()))
            },
        )
    }

    /// Deletes `key`. Returns whether it had a value.
    ///
    /// # Errors
    /// The peer cannot be called, refuses, or is a legacy node, which cannot delete.
    pub fn delete(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(self.write(key, None, None)?.existed)
    }

    /// Writes `value` for `key` if that has this version; 0: if it has no value. An attempt after a
    /// broken connection is not made twice, and finds what became of the first one.
    ///
    /// # Errors
    /// As for [`put`](StoreClient::put): then it may have been written. There are legacy nodes.
    pub fn put_if(&self, key: &[u8], value: &[u8], version: i64) -> Result<Conditional, Error> {
        check_size(key, Some(value))?;
        let written = self.write(key, Some(value.into()), Some(version));
        written.map(Into::into)
    }

    /// Writes `value` for `key`, which is deleted after `ttl`. With a version, only if the key has
    /// that; 0: if it has no value.
    ///
    /// # Errors
    /// As for [`put_if`](StoreClient::put_if).
    pub fn put_expiring(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Duration,
        if_version: Option<i64>,
    ) -> Result<Conditional, Error> {
        check_size(key, Some(value))?;
        let value = Value::from(value).expiring(ttl, unix_millis());
        self.write(key, Some(value), if_version).map(Into::into)
    }

    /// Deletes `key` if it has this version.
    ///
    /// # Errors
    /// As for [`put_if`](StoreClient::put_if).
    pub fn delete_if(&self, key: &[u8], version: i64) -> Result<Conditional, Error> {
        self.write(key, None, Some(version)).map(Into::into)
    }

    /// The next keys of the store with that prefix, in the order of their bytes, from `cursor` on: at
    /// most `limit`, 65,536 or 4 MiB of them. The first page has an empty cursor, any other that of
    /// the page before. A key that has a value all the while is in exactly one page. The node walks
    /// through all keys of the store: ask for large pages.
    ///
    /// # Errors
    /// The peer cannot be called, or refuses: a member does not answer, or keys may be on the other
    /// side of a split.
    pub fn list(&self, prefix: &[u8], cursor: &[u8], limit: usize) -> Result<KeyPage, Error> {
        let limit = i32::try_from(limit).unwrap_or(i32::MAX);
        self.at_any(|node| {
            self.pool.call(node, |(client, _)| {
                client.list_keys(prefix.to_vec(), cursor.to_vec(), limit)
            })
        })
    }

    /// Writes by a name, so that an attempt after a broken connection does not write twice.
    fn write(
        &self,
        key: &[u8],
        value: Option<Value>,
        if_version: Option<i64>,
    ) -> Result<WriteOutcome, Error> {
        // With several nodes, some is left for another one.
        let time = match self.nodes.len() {
            1 => TIMEOUTS.reply,
            _ => CLIENT_TIMEOUT,
        };
        let mut request = WriteRequest::new((key.to_vec(), value), self.ids.next(), time);
        request.condition = if_version.map(Condition::Version);
        let (requests, was_sent) = ([request], Cell::new(false));
        let mut replies =
            self.at_any(|node| by_node::write(&self.pool, node, &requests, &was_sent))?;
        let result = replies.pop().and_then(WriteReply::into_result);
        let result = result.unwrap_or_else(|| {
            let reason = format!("the reply has no result; the write {MAY_HAVE_TAKEN_EFFECT}");
            Err(RefusalKind::OutcomeUnknown.because(reason))
        });
        result.map_err(|error| Error::Remote(self.node().clone(), error.into()))
    }

    /// The owner of `key` on the ring.
    ///
    /// # Errors
    /// The peer cannot be called, or its ring is empty.
    pub fn owner(&self, key: &[u8]) -> Result<Location, Error> {
        let owner = self.call(|client| client.get_node(key.to_vec()))?;
        Ok(Location::try_from(&owner)?)
    }

    /// Reads `key` until it has `value`. A put to a legacy node is not acknowledged.
    fn wait_for(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let deadline = Instant::now() + LEGACY_PUT_TIMEOUT;
        while self.call(|client| client.get(key.to_vec()))? != value {
            if Instant::now() > deadline {
                let late = format!("the value cannot be read after {LEGACY_PUT_TIMEOUT:?}");
                return Err(Error::Remote(self.node().clone(), late.into()));
            }
            thread::sleep(LEGACY_PUT_PAUSE);
        }
        Ok(())
    }

    /// The node that is called.
    fn node(&self) -> &Location {
        &self.nodes[self.called.get()]
    }

    /// Calls the node or, as long as none can be reached, each of the next ones.
    fn at_any<T>(&self, call: impl Fn(&Location) -> Result<T, Error>) -> Result<T, Error> {
        for _ in 1..self.nodes.len() {
            match call(self.node()) {
                Err(e) if e.is_unreachable() => debug!("{e}: calling another node"),
                result => return result,
            }
            self.called.set((self.called.get() + 1) % self.nodes.len());
        }
        call(self.node())
    }

    /// Connects, calls and closes: a legacy node serves one connection at a time.
    fn call<T>(&self, body: impl Fn(&mut Client) -> thrift::Result<T>) -> Result<T, Error> {
        let (dialer, new) = (&self.dialer, StoreSyncClient::new);
        self.at_any(|node| dialer.call_with_timeouts(TIMEOUTS, new, node, &body))
    }

    /// Calls by `acknowledged`, or by `legacy` if the node does not know that method.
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
