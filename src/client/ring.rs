//! `RingClient`: calls the primary of each key directly, so that no node forwards the call.
//!
//! It fetches the members of the network from any node, places keys on them as the nodes do,
//! and refreshes the members every second. A call whose primary is unknown or unreachable goes
//! to another node, which forwards it. So the client depends on no node in particular.
//!
//! The keys of one call go to each primary in few messages. The keys of different threads are
//! batched too ([`Batcher`]): share one client between threads instead of connecting several.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::by_node;
use super::router::Router;
use super::topology::{Access, Target};
use super::unwritten::{Late, Unwritten, WriteResults, existed};
use super::values::{Conditional, Versioned, check_size};
use crate::diststore::{KeyPage, KeyRange, ReadResult, TStoreSyncClient};
use crate::error::Error;
use crate::location::Location;
use crate::refusal::StoreError;
use crate::rpc::batcher::Batcher;
use crate::rpc::dialer::Dialer;
use crate::rpc::pool::Pool;
use crate::store::placement::{Key, Placement};
use crate::store::reading::list::list;
use crate::store::reading::network_scan::{Network, NetworkScan, SETTLE_TIMEOUT};
use crate::store::request::{Condition, SentTo, WriteIds, WriteOutcome, WriteReply, WriteRequest};
use crate::store::types::{CLIENT_TIMEOUT, Client, PRIMARY_TIMEOUTS, split_client, unix_millis};
use crate::store::versions::Value;
use crate::store::writing::forwarder::WriteForwarder;
use crate::sys::{Instant, Mutex};

pub use super::values::Mutation;

/// The most bytes of keys in a page of a listing.
const MAX_LISTED_BYTES: usize = 256 * 1024 * 1024;

/// A client of a store of many nodes. Shared by threads.
///
/// Every method blocks: for a few seconds while nodes fail, for fifteen if no node can be
/// reached.
pub struct RingClient {
    router: Arc<Router>,
    reads: Batcher<Vec<u8>, ReadResult>,
    writes: WriteForwarder,
    ids: WriteIds,
}

impl RingClient {
    /// A client of the network of `peer`, without TLS. Fetches the members.
    ///
    /// # Errors
    /// The peer cannot be called, or is a legacy node.
    pub fn connect(peer: &Location) -> Result<RingClient, Error> {
        RingClient::of(Dialer::default(), peer)
    }

    /// A client that connects by `dialer`, which may have an identity. Fetches the members.
    ///
    /// # Errors
    /// As for [`connect`](RingClient::connect).
    pub fn of(dialer: Dialer, peer: &Location) -> Result<RingClient, Error> {
        let router = Arc::new(Router::connect(dialer.clone(), peer)?);
        let failed = router.clone();
        let on_failed = move |node: &Location, error: &Error| failed.mark_failed(node, error);
        let primaries = Arc::new(Pool::new(dialer.clone(), split_client, PRIMARY_TIMEOUTS));
        Ok(RingClient {
            reads: router.clone().reader(dialer),
            writes: WriteForwarder::new(primaries, on_failed, |_, _, _| None),
            router,
            ids: WriteIds::default(),
        })
    }

    /// The value of `key`, if there is one.
    ///
    /// # Errors
    /// A node refuses, or none can be reached; the key is larger than the maximum.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.read(key)?.value)
    }

    /// The value of `key` with its version, on which a write can depend.
    ///
    /// # Errors
    /// As for [`get`](RingClient::get).
    pub fn read(&self, key: &[u8]) -> Result<Versioned, Error> {
        check_size(key, None)?;
        if let Some(primary) = self.router.primary(Key::new(key), Access::Read) {
            let item = (primary.location, key.to_vec());
            let result = self.reads.call(vec![item]).pop().flatten();
            if let Some(result) = result {
                return Ok(result.into());
            }
        }
        Ok(self.read_many(&[key])?.swap_remove(0))
    }

    /// Writes `value` for `key`. Returns when all owners have it.
    ///
    /// # Errors
    /// A node refuses, or none can be reached: the write may have taken effect. The key or the
    /// value is larger than the maximum.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.write(key, Some(value.into()), None).map(drop)
    }

    /// [`put`](RingClient::put) of a value that is deleted after `ttl`.
    ///
    /// # Errors
    /// As for [`put`](RingClient::put); there are legacy nodes.
    pub fn put_expiring(&self, key: &[u8], value: &[u8], ttl: Duration) -> Result<(), Error> {
        let value = Value::from(value).expiring(ttl, unix_millis());
        self.write(key, Some(value), None).map(drop)
    }

    /// Writes `value` for `key` if that has this version; 0: if it has no value. An attempt after a
    /// broken connection finds what became of the first one.
    ///
    /// # Errors
    /// As for [`put`](RingClient::put); there are legacy nodes.
    pub fn put_if(&self, key: &[u8], value: &[u8], version: i64) -> Result<Conditional, Error> {
        Ok(self.write(key, Some(value.into()), Some(version))?.into())
    }

    /// [`put_if`](RingClient::put_if) of a value that is deleted after `ttl`, such as a lock.
    ///
    /// # Errors
    /// As for [`put_if`](RingClient::put_if).
    pub fn put_expiring_if(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Duration,
        version: i64,
    ) -> Result<Conditional, Error> {
        let value = Value::from(value).expiring(ttl, unix_millis());
        Ok(self.write(key, Some(value), Some(version))?.into())
    }

    /// Deletes `key` if it has this version.
    ///
    /// # Errors
    /// As for [`put_if`](RingClient::put_if).
    pub fn delete_if(&self, key: &[u8], version: i64) -> Result<Conditional, Error> {
        Ok(self.write(key, None, Some(version))?.into())
    }

    /// Deletes `key`. Returns whether it had a value.
    ///
    /// # Errors
    /// As for [`put`](RingClient::put).
    pub fn delete(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(self.write(key, None, None)?.existed)
    }

    /// See [`Router::clock_error`].
    pub(crate) fn clock_error(&self) -> i64 {
        self.router.clock_error()
    }

    fn write(
        &self,
        key: &[u8],
        value: Option<Value>,
        if_version: Option<i64>,
    ) -> Result<WriteOutcome, Error> {
        check_size(key, value.as_deref())?;
        let condition = if_version.map(Condition::Version);
        let (mut results, _, failure) =
            self.write_until_done(&[(Key::new(key), value)], condition)?;
        let late = || Err(failure.unwrap_or_else(|| self.router.no_primary()));
        results.pop().flatten().unwrap_or_else(late)
    }

    /// The values of several keys, in their order.
    ///
    /// # Errors
    /// As for [`get`](RingClient::get).
    pub fn get_many(
        &self,
        keys: &[impl AsRef<[u8]> + Sync],
    ) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let found = self.read_many(keys)?.into_iter();
        Ok(found.map(|found| found.value).collect())
    }

    fn read_many(&self, keys: &[impl AsRef<[u8]> + Sync]) -> Result<Vec<Versioned>, Error> {
        let keys: Vec<Key<'_>> = keys.iter().map(|key| Key::new(key.as_ref())).collect();
        keys.iter()
            .try_for_each(|key| check_size(key.bytes, None))?;
        let size = |index: usize| keys[index].bytes.len();
        let (results, failure) =
            self.router
                .retry_until_done(&keys, Access::Read, size, |batch| {
                    let keys = batch
                        .indexes
                        .iter()
                        .map(|index| keys[*index].bytes.to_vec());
                    let keys: Vec<Vec<u8>> = keys.collect();

                    let read = |node: &mut Client| node.fetch_many(keys.clone());
                    let results = self.router.call(batch.target, read)?;
                    Ok(results.into_iter().map(Some).collect())
                })?;
        failure.map_or(Ok(()), Err)?;
        Ok(results.into_iter().flatten().map(Into::into).collect())
    }

    /// Writes several keys. Each write takes effect on its own. If a key is given more than
    /// once, only its last value is sent. Returns for each write whether its key had a value
    /// before, as if they had been made one after another.
    ///
    /// # Errors
    /// As for [`put`](RingClient::put); any of the writes may have taken effect.
    pub fn write_many(&self, writes: &[Mutation<'_>]) -> Result<Vec<bool>, Error> {
        let written = self.write_all(writes);
        let mut has_value = written.map_err(|unwritten| match unwritten {
            Unwritten::Refused(_, reason) | Unwritten::Late(Late { reason, .. }) => reason,
        })?;
        let before = writes
            .iter()
            .map(|(key, value)| has_value.insert(key.bytes, value.is_some()));
        Ok(before.map(|before| before == Some(true)).collect())
    }

    /// [`write_many`](RingClient::write_many) for a caller that goes on with what is left. Returns for each
    /// key whether it had a value.
    pub(crate) fn write_all<'a>(
        &self,
        writes: &[Mutation<'a>],
    ) -> Result<BTreeMap<&'a [u8], bool>, Unwritten> {
        let first = |reason| Unwritten::Refused(0, reason);
        writes
            .iter()
            .try_for_each(|(key, value)| check_size(key.bytes, value.as_deref()))
            .map_err(first)?;
        let indexes = writes.iter().enumerate();
        let last: BTreeMap<&[u8], usize> = indexes.map(|(at, (key, _))| (key.bytes, at)).collect();
        let sent: Vec<Mutation<'_>> = last.values().map(|at| writes[*at].clone()).collect();
        let results = self.write_until_done(&sent, None).map_err(first)?;
        existed(last, results)
    }

    /// Brings writes to their primaries until each is done or refused.
    fn write_until_done(
        &self,
        writes: &[Mutation<'_>],
        condition: Option<Condition>,
    ) -> Result<WriteResults, Error> {
        let keys: Vec<Key<'_>> = writes.iter().map(|(key, _)| *key).collect();
        let size = |index: usize| size_of(&writes[index]);
        let open = writes.iter().zip(self.ids.several());
        let open = open.map(|((key, value), id)| WriteRequest {
            condition,
            ..WriteRequest::new((key.bytes.to_vec(), value.clone()), id, Duration::ZERO)
        });
        let open = Mutex::new(open.collect::<Vec<_>>());
        let (results, failure) =
            self.router
                .retry_until_done(&keys, Access::Write, size, |batch| {
                    let mut open = open.lock();
                    let requests = batch.indexes.iter();
                    let requests = requests.map(|index| attempt(&mut open[*index], batch.target));
                    let requests = requests.collect();
                    drop(open);
                    self.write_at(batch.target, requests)
                })?;
        let open = open.into_inner().into_iter();
        let until = open.map(|write| write.deadline).max();
        Ok((results, until.unwrap_or_else(Instant::now), failure))
    }

    /// Makes one attempt for each of these writes. No result for those that are not done.
    fn write_at(
        &self,
        target: Target<'_>,
        requests: Vec<WriteRequest>,
    ) -> Result<Vec<Option<Result<WriteOutcome, Error>>>, Error> {
        let replies = match target {
            Target::Primary(_) => self.writes.send(requests),
            Target::Proxy(node) => {
                let replies =
                    by_node::write(&self.router.proxies, node, &requests, &Cell::new(false))?;
                replies.into_iter().map(Some).collect()
            }
        };
        let refusal = |error: StoreError| Error::Remote(target.location().clone(), error.into());
        let result = |reply: Option<WriteReply>| Some(reply?.into_result()?.map_err(refusal));
        Ok(replies.into_iter().map(result).collect())
    }

    /// The keys with that prefix, in the order of their bytes, from `cursor` on: at most
    /// `max_keys`, or 256 MiB of them. The first page has an empty cursor, any other that of the
    /// page before. A key that has a value all the while is in exactly one page. Walks through all
    /// keys of the store: ask for large pages. Waits for two minutes at most while keys move.
    ///
    /// # Errors
    /// A member does not answer, or is not settled; keys may be on the other side of a split.
    pub fn list(&self, prefix: &[u8], cursor: &[u8], max_keys: usize) -> Result<KeyPage, Error> {
        let limits = (max_keys, MAX_LISTED_BYTES);
        list(self, (prefix, cursor), limits, || {
            Instant::now() + SETTLE_TIMEOUT
        })
    }

    /// The number of keys with that prefix. Waits as [`list`](RingClient::list).
    ///
    /// # Errors
    /// As for [`list`](RingClient::list).
    pub fn count(&self, prefix: &[u8]) -> Result<u64, Error> {
        let range = KeyRange::new(prefix.to_vec(), None, None);
        let (mut scan, mut count) = (NetworkScan::new(self, range, false), 0);
        while let Some(chunk) = scan.next_chunk(Instant::now() + SETTLE_TIMEOUT)? {
            count += chunk.keys.len() as u64;
        }
        Ok(count)
    }

    /// The primary of `key` as far as the client knows. None while nodes route every call.
    pub fn primary(&self, key: &[u8]) -> Option<Location> {
        let primary = self.router.primary(Key::new(key), Access::Write)?;
        Some(primary.location)
    }

    /// The nodes that the client knows, sorted; at least one.
    pub fn nodes(&self) -> Vec<Location> {
        self.router.topology().nodes().to_vec()
    }
}

impl Network for RingClient {
    fn placement(&self) -> Placement {
        self.router.refresh().placement().clone()
    }

    fn call<T>(
        &self,
        member: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.router.primaries.call(member, body)
    }
}

/// The next attempt of a write. Its time begins with the first one: many other writes may be before it.
fn attempt(write: &mut WriteRequest, target: Target<'_>) -> WriteRequest {
    if write.sent_to == SentTo::Nobody {
        write.started = Instant::now();
        write.deadline = write.started + CLIENT_TIMEOUT;
    }
    write.attempt(match target {
        Target::Primary(primary) => SentTo::Primary(primary.clone()),
        Target::Proxy(_) => SentTo::AnyNode,
    })
}

fn size_of((key, value): &Mutation<'_>) -> usize {
    key.bytes.len() + value.as_ref().map_or(0, |value| value.len())
}
