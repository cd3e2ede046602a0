//! The store's operations in the form that a protocol above the store needs: with typed errors, in batches,
//! and without blocking where that is possible. All expiry times here are dates in milliseconds since 1970.

use std::time::Duration;

use super::rebalance::ReadRoute;
use super::store::Store;
use super::writing::writer::Written;
use crate::base::batches::fitting;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{KeyPage, KeyRange, ListedKey};
use crate::node::Node;
use crate::protocol::lifetime::Lifetime;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::Key;
use crate::protocol::request::{Terms, WriteRequest};
use crate::protocol::scan::network_scan::NetworkScan;
use crate::protocol::stripes::STRIPES;
use crate::protocol::types::call_deadline;
use crate::protocol::versions::{Entry, Value};

/// How long an operation of the store keeps trying.
pub(crate) const OPERATION_TIMEOUT: Duration = crate::protocol::types::CALL_TIMEOUT;

/// The most writes that are started together.
const MAX_WRITES: usize = 4096;

/// One write, deletion or update.
pub(crate) struct ClientWrite {
    pub key: Vec<u8>,
    pub value: Option<Value>,
    pub terms: Terms,
}

/// What a node can tell about a key without waiting.
pub(crate) enum QuickRead {
    /// This is the key's latest committed value, or the key has none.
    Done(Option<Value>),
    /// Another node has the answer. Pass this to [`Store::start_read`].
    Remote(ReadRoute),
    /// Only [`Store::read_some`] can tell.
    Slow,
}

impl Store {
    /// Returns the node on which the store runs.
    pub(crate) fn local_node(&self) -> &Node {
        &self.view.node
    }

    /// Returns the present date on the clock by which values expire.
    pub(crate) fn date(&self) -> i64 {
        self.view.node.date_of(self.view.node.time())
    }

    /// Returns the lifetime that gives a value exactly this expiry date, however long its write takes.
    pub(crate) fn lifetime_until(&self, date: i64) -> Option<Lifetime> {
        let node = &self.view.node;
        let time = date.saturating_sub(node.date_of(0));
        Lifetime::exactly(time, time.saturating_sub(node.time()))
    }

    /// Returns the length of the longest value that this node accepts.
    pub(crate) fn max_value(&self) -> usize {
        self.storage.limits.value
    }

    /// Returns the estimated memory that this node's keys and values use, and its limit if there is one.
    pub(crate) fn memory(&self) -> (usize, Option<usize>) {
        let limit = self.storage.limits.memory;
        let limit = (limit != usize::MAX).then_some(limit);
        (self.storage.table.bytes(), limit)
    }

    /// Returns the number of live nodes that are sure to hold an acknowledged write of any key.
    pub(crate) fn live_replicas(&self) -> usize {
        let (routing, ring) = (self.view.routing().clone(), self.view.node.ring());
        let members = routing.current().members();
        let members = members.map(|member| ring.contains(&member.location));
        let (live, down): (Vec<bool>, Vec<bool>) = members.partition(|is_live| *is_live);
        let replicas = routing.replicas().unwrap_or(0);
        let replicas = replicas.min(live.len() + down.len());
        replicas.saturating_sub(down.len())
    }

    /// Reads `key` if this node can answer at once. Never blocks.
    pub(crate) fn read_quickly(&self, key: &[u8]) -> QuickRead {
        let key = Key::new(key);
        match self.fetcher.direct_route(key) {
            ReadRoute::Local => match self.fetcher.value_at_hand(key) {
                Some(value) => QuickRead::Done(value),
                None => QuickRead::Slow,
            },
            ReadRoute::Unavailable => QuickRead::Slow,
            route @ ReadRoute::Remote(..) => QuickRead::Remote(route),
        }
    }

    /// Starts to read `key` along `route`. `on_done` may be called on any thread, and must not block.
    pub(crate) fn start_read(
        &self,
        key: &[u8],
        route: ReadRoute,
        on_done: impl FnOnce(Result<Option<Entry>, StoreError>) + Send + 'static,
    ) {
        match route {
            ReadRoute::Remote(placement_id, replica) => {
                self.fetcher
                    .start_fetch(key, (placement_id, replica), on_done);
            }
            ReadRoute::Local | ReadRoute::Unavailable => {
                on_done(self.fetcher.fetch_until(key, call_deadline()));
            }
        }
    }

    /// Reads all of `keys`, however large their values are. The caller must therefore pass only a few.
    pub(crate) fn read_some(&self, keys: &[&[u8]]) -> Result<Vec<Option<Entry>>, StoreError> {
        let keys: Vec<Key<'_>> = keys.iter().map(|key| Key::new(key)).collect();
        self.fetcher.read_for_client(&keys, call_deadline())
    }

    /// Starts a write. `on_done` may be called on any thread, and must not block.
    pub(crate) fn start_write(
        &self,
        write: ClientWrite,
        on_done: impl FnOnce(Written) + Send + 'static,
    ) {
        let request = self.request_for(write);
        match self.writer.check_writes([&request]) {
            Ok(()) => self.writer.start_write((request, Box::new(on_done))),
            Err(refusal) => on_done(Err(refusal)),
        }
    }

    /// Makes writes of distinct keys, and returns their results in order. Each write succeeds or fails alone.
    pub(crate) fn write_all(&self, writes: Vec<ClientWrite>) -> Vec<Written> {
        let length = |write: &ClientWrite| write.value.as_ref().map_or(0, |value| value.len());
        let mut results = Vec::with_capacity(writes.len());
        let mut rest = writes.into_iter();
        while !rest.as_slice().is_empty() {
            let lengths = rest.as_slice().iter().take(MAX_WRITES).map(length);
            let count = fitting(lengths, MAX_VALUE);
            // An oversized write is taken out, because the writer would refuse the whole batch for it.
            let (mut checks, mut requests) = (Vec::with_capacity(count), Vec::with_capacity(count));
            for write in rest.by_ref().take(count) {
                let limits = &self.storage.limits;
                let check = limits.check_sizes(write.key.len(), length(&write));
                if check.is_ok() {
                    requests.push(self.request_for(write));
                }
                checks.push(check);
            }
            let accepted = requests.len();
            let written = self.writer.write_requests(requests);
            let written = written.unwrap_or_else(|refusal| vec![Err(refusal); accepted]);
            let mut written = written.into_iter();
            for check in checks {
                match check {
                    Ok(()) => results.extend(written.next()),
                    Err(refusal) => results.push(Err(refusal)),
                }
            }
        }
        results
    }

    /// Lists a part of the keys that start with `prefix`, and returns the position of the next part, if there
    /// is one. The first position is 0. A position means the same at every node and at any time, so a key that
    /// exists throughout a walk over all parts is listed exactly once.
    pub(crate) fn list_part(
        &self,
        prefix: &[u8],
        position: usize,
    ) -> Result<(Vec<ListedKey>, Option<usize>), StoreError> {
        self.guard.admit_call()?;
        let range = KeyRange::new(prefix.to_vec(), Vec::new(), None);
        let mut scan = NetworkScan::new(&self.lister, range, false);
        scan.skip_to(position.min(STRIPES));
        match scan.next_chunk(call_deadline()) {
            Ok(Some(chunk)) => {
                let next = position + chunk.stripes;
                Ok((chunk.keys, (next < STRIPES).then_some(next)))
            }
            Ok(None) => Ok((Vec::new(), None)),
            Err(e) => Err(RefusalKind::Unavailable.because(e.to_string())),
        }
    }

    /// Returns true if [`list_sorted`](Store::list_sorted) finds the keys with `prefix` faster than a walk over all
    /// parts does.
    pub(crate) fn has_index_for(&self, prefix: &[u8]) -> bool {
        !prefix.is_empty() && self.lister.has_index()
    }

    /// Returns the first `limit` keys that start with `prefix` and are not smaller than `first`, in byte order.
    pub(crate) fn list_sorted(
        &self,
        prefix: &[u8],
        first: &[u8],
        limit: i32,
    ) -> Result<KeyPage, StoreError> {
        self.lister.list_keys(prefix, first, limit)
    }

    fn request_for(&self, write: ClientWrite) -> WriteRequest {
        let request = self.writer.request((write.key, write.value));
        let mut request = request.with(write.terms);
        // A write that was rolled back has had no effect, and its condition is checked again.
        request.may_restart = true;
        request
    }
}
