//! `RingClient`: a client that sends each call directly to the key's primary, which saves a forwarding hop.
//!
//! The client fetches the cluster's members from any node, computes the same key placement as the nodes, and
//! refreshes the members every second. If a key's primary is unknown or unreachable, the call goes to another
//! node, which forwards it. The client therefore does not depend on any particular node. It also works if it can
//! reach only its peer, as with a forwarded port.
//!
//! The keys of a multi-key call are grouped into a few messages per primary. Concurrent calls from different
//! threads are batched too (`Batcher`), so share one client between threads instead of creating several.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use super::by_node;
use super::refusals::is_unavailable;
use super::router::Router;
use super::topology::{Access, KeyBatch, Target};
use super::transaction::{Attempt, Coordinated};
use super::unwritten::{Late, Unwritten, WriteResults, existed};
use super::values::{Conditional, Versioned, check_size};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::StoreError;
use crate::diststore::{ReadResult, TStoreSyncClient};
use crate::protocol::features::Feature;
use crate::protocol::forwarder::WriteForwarder;
use crate::protocol::placement::{Key, Placement};
use crate::protocol::request::{Executed, SentTo, Terms, WriteIds, WriteReply, WriteRequest};
use crate::protocol::scan::network_scan::Network;
use crate::protocol::types::{CLIENT_TIMEOUT, Client, PRIMARY_TIMEOUTS, split_client};
use crate::protocol::versions::Value;
use crate::protocol::write_queue::WriteQueue;
use crate::rpc::batcher::Batcher;
use crate::rpc::dialer::Dialer;
use crate::rpc::pool::Pool;
use crate::sys::{Instant, Mutex, random_bits};

pub use super::values::Mutation;

/// A client that sends each call directly to the key's primary. It can be shared between threads.
///
/// Every method blocks. A call can take a few seconds during a failover, and gives up after 15 seconds if no
/// node can be reached.
///
/// A write that fails may still have taken effect: see [failed writes](crate::client#failed-writes).
pub struct RingClient {
    pub(super) router: Arc<Router>,
    reads: Batcher<Vec<u8>, ReadResult>,
    writes: WriteQueue,
    ids: WriteIds,
    /// A random key whose primary coordinates this client's transactions. Rounds share their messages and disk syncs
    /// best if they start at one node, and different clients still choose different nodes. A failure draws a new key.
    coordinator_key: Mutex<Option<u128>>,
}

impl RingClient {
    /// Connects to the cluster that `peer` belongs to, without TLS, and fetches its members. If the peer's
    /// name has several addresses, only one of them has to answer.
    ///
    /// # Errors
    /// Fails if the peer cannot be reached, refuses the call, or is a legacy node.
    pub fn connect(peer: &Location) -> Result<RingClient, Error> {
        RingClient::of(Dialer::default(), peer)
    }

    /// Like [`connect`](RingClient::connect), but makes connections with `dialer`, which may hold a TLS
    /// identity.
    ///
    /// # Errors
    /// Fails in the same cases as [`connect`](RingClient::connect).
    pub fn of(dialer: Dialer, peer: &Location) -> Result<RingClient, Error> {
        RingClient::of_any(dialer, peer, &[])
    }

    /// Like [`of`](RingClient::of), but asks the `others` for the members if `peer` does not serve.
    pub(crate) fn of_any(
        dialer: Dialer,
        peer: &Location,
        others: &[Location],
    ) -> Result<RingClient, Error> {
        let router = Router::connect(dialer, peer, others)?;
        Ok(RingClient::with_router(Arc::new(router)))
    }

    /// Returns a client that shares this client's view of the cluster, but batches its calls separately.
    pub(super) fn sibling(&self) -> RingClient {
        RingClient::with_router(self.router.clone())
    }

    fn with_router(router: Arc<Router>) -> RingClient {
        let watched = router.liveness.watched_dialer();
        let failed = router.clone();
        let on_failed = move |node: &Location, error: &Error| failed.mark_failed(node, error);
        let primaries = Arc::new(Pool::new(watched, split_client, PRIMARY_TIMEOUTS));
        RingClient {
            reads: router.clone().reader(),
            writes: WriteQueue::new(WriteForwarder::new(primaries, on_failed)),
            router,
            ids: WriteIds::default(),
            coordinator_key: Mutex::default(),
        }
    }

    /// Returns the value of `key` together with its version, which can be passed to a conditional write.
    ///
    /// # Errors
    /// Fails if the key is too large, if no node can be reached, or if a node refuses the read.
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

    /// Sets `key` to `value`. Returns once all replicas have the value.
    ///
    /// # Errors
    /// Fails if the key or value is too large, if no node can be reached, or if a node refuses the write.
    ///
    /// The write may still have taken effect after [`Error::Timeout`], after [`Error::ConnectionLost`], and
    /// after an [`Error::Remote`] that is not a definite refusal. [`Error::may_have_taken_effect`] returns
    /// true in these cases.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.execute(key, Some(value.into()), Terms::write(None))
            .map(drop)
    }

    /// Sets `key` to a value that expires after `ttl`.
    ///
    /// # Errors
    /// Fails in the same cases as [`put`](RingClient::put), and if the cluster has legacy nodes. Check
    /// [`Error::may_have_taken_effect`] to learn whether the value may have been written.
    pub fn put_expiring(&self, key: &[u8], value: &[u8], ttl: Duration) -> Result<(), Error> {
        let terms = Terms::expiring(ttl, None);
        self.execute(key, Some(value.into()), terms).map(drop)
    }

    /// Like [`put_if`](RingClient::put_if), but the value expires after `ttl`.
    ///
    /// # Errors
    /// Fails in the same cases as [`put_if`](RingClient::put_if). Check [`Error::may_have_taken_effect`] to
    /// learn whether the value may have been written.
    pub fn put_expiring_if(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Duration,
        version: i64,
    ) -> Result<Conditional, Error> {
        let terms = Terms::expiring(ttl, Some(version));
        Ok(self.execute(key, Some(value.into()), terms)?.outcome.into())
    }

    /// See [`Router::clock_error`].
    pub(crate) fn clock_error(&self) -> i64 {
        self.router.clock_error()
    }

    /// Executes one write of any kind.
    pub(super) fn execute(
        &self,
        key: &[u8],
        value: Option<Value>,
        terms: Terms,
    ) -> Result<Executed, Error> {
        check_size(key, value.as_deref())?;
        let (mut results, _, failure) =
            self.write_until_done(&[&(Key::new(key), value)], |_| terms)?;
        let late = || Err(failure.unwrap_or_else(|| self.router.no_primary()));
        results.pop().flatten().unwrap_or_else(late)
    }

    /// Executes one update, which legacy nodes do not support.
    pub(super) fn execute_update(
        &self,
        key: &[u8],
        value: Option<&[u8]>,
        terms: Terms,
    ) -> Result<Executed, Error> {
        self.require(Feature::Updates)?;
        self.execute(key, value.map(Into::into), terms)
    }

    /// Checks that all members support `feature`. It makes a call only if the cached topology says that they
    /// do not.
    pub(crate) fn require(&self, feature: Feature) -> Result<(), Error> {
        if !self.router.topology().has_legacy {
            return Ok(());
        }
        let topology = self.router.refresh();
        if !topology.has_legacy {
            return Ok(());
        }
        let node = topology.nodes()[0].clone();
        Err(Error::Remote(node, feature.refusal().into()))
    }

    /// Returns the node that an error names if no particular call has caused it.
    pub(super) fn peer(&self) -> Location {
        self.router.topology().nodes()[0].clone()
    }

    /// Returns the values of several keys, in the same order as `keys`.
    ///
    /// # Errors
    /// Fails in the same cases as [`get`](RingClient::get).
    pub fn get_many(
        &self,
        keys: &[impl AsRef<[u8]> + Sync],
    ) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let found = self.read_many(keys)?.into_iter();
        Ok(found.map(|found| found.value).collect())
    }

    pub(super) fn read_many(
        &self,
        keys: &[impl AsRef<[u8]> + Sync],
    ) -> Result<Vec<Versioned>, Error> {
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

    /// Writes or deletes several keys. The batch is not atomic: each write takes effect independently. If a
    /// key appears more than once, only its last value is sent.
    ///
    /// Returns, for each write, whether the key had a value before it, as if the writes had been applied in
    /// order.
    ///
    /// # Errors
    /// Fails in the same cases as [`put`](RingClient::put). If a key or value exceeds the maximum size, the
    /// error is [`Error::Usage`] and nothing was sent. After any other error, any of the writes may have
    /// taken effect. The error describes only one failed write, so [`Error::may_have_taken_effect`] says
    /// nothing about the rest of the batch.
    pub fn write_many(&self, writes: &[Mutation<'_>]) -> Result<Vec<bool>, Error> {
        let written = self.write_all(writes);
        written.map_err(|unwritten| match unwritten {
            Unwritten::Refused(_, reason) | Unwritten::Late(Late { reason, .. }) => reason,
        })
    }

    /// Like [`write_many`](RingClient::write_many), but the error identifies the failed writes, so that the
    /// caller can resume.
    pub(crate) fn write_all(&self, writes: &[Mutation<'_>]) -> Result<Vec<bool>, Unwritten> {
        let first = |reason| Unwritten::Refused(0, reason);
        writes
            .iter()
            .try_for_each(|(key, value)| check_size(key.bytes, value.as_deref()))
            .map_err(first)?;
        // In the order of their points, the keys of one message are neighbors in the primary's table. Writing them
        // then misses the processor's caches far less often.
        let mut sorted: Vec<(Key<'_>, usize)> =
            writes.iter().map(|(key, _)| *key).zip(0..).collect();
        sorted.sort_unstable();
        let by_key = || sorted.chunk_by(|(one, _), (next, _)| one == next);
        let last: Vec<usize> = by_key().map(|same| same[same.len() - 1].1).collect();
        let sent: Vec<&Mutation<'_>> = last.iter().map(|at| &writes[*at]).collect();
        let results = self
            .write_until_done(&sent, |_| Terms::default())
            .map_err(first)?;
        let mut before = vec![false; writes.len()];
        for (same_key, mut has_value) in by_key().zip(existed(&last, results)?) {
            for (_, at) in same_key {
                before[*at] = has_value;
                has_value = writes[*at].1.is_some();
            }
        }
        Ok(before)
    }

    /// Works like [`put_if`](RingClient::put_if) for each key, value and version. After an error, any of the writes
    /// may have taken effect.
    pub(super) fn put_each_if(
        &self,
        writes: &[(Vec<u8>, Vec<u8>, i64)],
    ) -> Result<Vec<Conditional>, Error> {
        let mut mutations: Vec<Mutation<'_>> = Vec::new();
        for (key, value, _) in writes {
            check_size(key, Some(value))?;
            mutations.push((Key::new(key), Some(value[..].into())));
        }
        let terms = |index: usize| Terms::write(Some(writes[index].2));
        let (results, _, failure) = self.write_until_done(&Vec::from_iter(&mutations), terms)?;
        let results: Option<Vec<_>> = results.into_iter().collect();
        let results = results.ok_or_else(|| failure.unwrap_or_else(|| self.router.no_primary()))?;
        results
            .into_iter()
            .map(|result| Ok(result?.outcome.into()))
            .collect()
    }

    /// Sends the writes to their primaries, and retries until each has succeeded, been refused or timed out.
    /// `terms` gets the index of a write.
    fn write_until_done(
        &self,
        writes: &[&Mutation<'_>],
        terms: impl Fn(usize) -> Terms,
    ) -> Result<WriteResults, Error> {
        let keys: Vec<Key<'_>> = writes.iter().map(|(key, _)| *key).collect();
        let size = |index: usize| size_of(writes[index]);
        let open = writes.iter().zip(self.ids.several()).enumerate();
        let now = Instant::now();
        let open = open.map(|(index, ((key, value), id))| {
            WriteRequest::of(*key, value.clone(), id, now, Duration::ZERO).with(terms(index))
        });
        let open = Mutex::new(open.collect::<Vec<_>>());
        let call = |batch: &KeyBatch<'_>| self.attempt_batch(&open, batch);
        let done = self
            .router
            .retry_until_done(&keys, Access::Write, size, call);
        let open = open.into_inner();
        let was_sent = open.iter().any(|write| write.sent_to != SentTo::Nobody);
        let (results, failure) = done.map_err(|error| match &error {
            Error::Remote(node, _) if was_sent && is_unavailable(&error) => {
                let node = node.clone();
                error.after_unanswered_attempt(&node)
            }
            _ => error,
        })?;
        let until = open.iter().map(|write| write.deadline).max();
        Ok((results, until.unwrap_or_else(Instant::now), failure))
    }

    /// Makes one attempt at the writes of `batch`, and records in `open` where they may have arrived.
    fn attempt_batch(
        &self,
        open: &Mutex<Vec<WriteRequest>>,
        batch: &KeyBatch<'_>,
    ) -> Result<Vec<Option<Result<Executed, Error>>>, Error> {
        let mut requests = Vec::with_capacity(batch.indexes.len());
        let (mut writes, now) = (open.lock(), Instant::now());
        for index in &batch.indexes {
            requests.push(attempt(&mut writes[*index], batch.target, now));
        }
        drop(writes);
        let is_retry = requests.iter().any(|request| request.is_retry);
        let was_sent = Cell::new(false);
        let error = match self.write_at(batch.target, requests, &was_sent) {
            Ok(results) => return Ok(results),
            Err(error) => error,
        };
        let is_in_doubt = is_retry || was_sent.get();
        if !is_unavailable(&error) && is_in_doubt {
            return Err(error.after_unanswered_attempt(batch.target.location()));
        }
        if is_unavailable(&error) && !is_in_doubt {
            // No node has executed these writes, so a refusal of their next attempt is definite too.
            let mut writes = open.lock();
            for index in &batch.indexes {
                writes[*index].sent_to = SentTo::Nobody;
            }
        }
        Err(error)
    }

    /// Sends writes to `target`. The result is `None` for a write that must be retried.
    fn write_at(
        &self,
        target: Target<'_>,
        requests: Vec<WriteRequest>,
        was_sent: &Cell<bool>,
    ) -> Result<Vec<Option<Result<Executed, Error>>>, Error> {
        let replies = match target {
            Target::Primary(_) => self.writes.send(requests),
            Target::Proxy(node) => {
                let replies = by_node::write(&self.router.proxies, node, &requests, was_sent)?;
                replies.into_iter().map(Some).collect()
            }
        };
        let refusal = |error: StoreError| Error::Remote(target.location().clone(), error.into());
        let result = |reply: Option<WriteReply>| Some(reply?.into_result()?.map_err(refusal));
        Ok(replies.into_iter().map(result).collect())
    }

    /// Returns the primary of `key`, according to the client's view of the cluster. Returns `None` if the
    /// client would let another node forward the call, for example because the cluster has legacy nodes.
    pub fn primary(&self, key: &[u8]) -> Option<Location> {
        let primary = self.router.primary(Key::new(key), Access::Write)?;
        Some(primary.location)
    }

    /// Returns the nodes that the client knows, in sorted order. The list is never empty.
    pub fn nodes(&self) -> Vec<Location> {
        self.router.topology().nodes().to_vec()
    }
}

impl Coordinated for RingClient {
    fn at_coordinator<T: Send>(
        &self,
        attempt: impl Fn(&Attempt<'_, T>) -> Result<T, Error> + Sync,
    ) -> Result<T, Error> {
        self.require(Feature::Transactions)?;
        // These connections wait for as long as a node may take to coordinate.
        let call = |batch: &KeyBatch<'_>| {
            let (proxies, node) = (&self.router.proxies, batch.target.location());
            let result = attempt(&|body| proxies.call(node, |(client, _)| body(client)));
            if result.is_err() {
                *self.coordinator_key.lock() = None;
            }
            Ok(vec![Some(result?)])
        };
        let key = self
            .coordinator_key
            .lock()
            .get_or_insert_with(random_bits)
            .to_le_bytes();
        let (mut results, failure) =
            self.router
                .retry_until_done(&[Key::new(&key)], Access::Read, |_| 0, call)?;
        results
            .pop()
            .flatten()
            .ok_or_else(|| failure.unwrap_or_else(|| self.router.no_primary()))
    }

    fn any_node(&self) -> Location {
        self.peer()
    }
}

impl Network for RingClient {
    fn placement(&self) -> Placement {
        self.router.refresh().placement().clone()
    }

    fn reaches_members(&self) -> bool {
        !self.router.topology().is_relayed()
    }

    fn call<T>(
        &self,
        member: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        let reply = self.router.members.call(member, body);
        if let Err(error) = &reply
            && error.is_unreachable()
        {
            self.router.mark_failed(member, error);
        }
        reply
    }
}

/// Returns the next attempt of a write. The timeout starts with the first attempt, because a write in a large
/// batch may have to wait for many others before it is sent.
fn attempt(write: &mut WriteRequest, target: Target<'_>, now: Instant) -> WriteRequest {
    if write.sent_to == SentTo::Nobody {
        write.started = now;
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
