//! `Router`: sends each call of a client to the right node, while nodes join, leave and fail.
//!
//! The topology is refreshed every second, and whenever a call shows that it is out of date,
//! by one of the calling threads; the others use the one that is known. A node that could not
//! be reached is not called for a second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::by_node;
use super::topology::{Access, KeyBatch, MAX_BATCH_SIZE, Target, Topology};
use crate::diststore::{ReadResult, StoreSyncClient, TStoreSyncClient};
use crate::error::Error;
use crate::location::Location;
use crate::locator::TLocatorSyncClient;
use crate::parallel::parallel_map;
use crate::retry::{jittered, until_done};
use crate::rpc::batcher::{Batcher, Item};
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::rpc::pool::Pool;
use crate::store::placement::{Key, NodeId};
use crate::store::types::{CLIENT_TIMEOUT, Client, PRIMARY_TIMEOUTS, split_client, unix_millis};
use crate::sys::{Instant, Mutex, MutexGuard, thread};

/// For a node that forwards calls: longer than it retries before it refuses.
const PROXY_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 12_000);

/// The age at which the topology is refreshed.
const MAX_AGE: Duration = Duration::from_secs(1);

/// The pause before a retry if no key was done.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How long the first node may take to join its network.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node that could not be reached is not called.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// A node that has not replied for so long is the last one to be asked for the topology.
const SLOW_CALL: Duration = Duration::from_millis(200);

/// Messages of one call in flight at the same time.
const PARALLEL: usize = 8;

/// The connections to the nodes of a network, and what is known of the nodes.
pub struct Router {
    pub primaries: Pool<Client>,
    pub proxies: Pool<by_node::NodeConnection>,
    known: Mutex<Known>,
}

/// A key to read.
impl Item for Vec<u8> {
    fn size(&self) -> usize {
        self.len()
    }
}

/// What is known of a network.
struct Known {
    topology: Arc<Topology>,
    /// When the topology is to be refreshed.
    stale_at: Instant,
    /// Nodes that could not be reached, each with the time until which it is not called.
    failed: BTreeMap<Location, Instant>,
}

impl Known {
    /// A node failed at `now`. As many are remembered as there are nodes, for the pause.
    fn mark_failed(&mut self, node: &Location, now: Instant) {
        self.failed.retain(|_, until| now < *until);
        self.failed.insert(node.clone(), now + FAILURE_PAUSE);
        self.stale_at = now;
    }

    /// The nodes that are not to be called at `now`.
    fn failed(&self, now: Instant) -> Vec<Location> {
        let failed = self.failed.iter().filter(|(_, until)| now < **until);
        failed.map(|(node, _)| node.clone()).collect()
    }
}

impl Router {
    /// A router for the network of `peer`. Fetches its topology.
    ///
    /// # Errors
    /// The peer cannot be called, or does not know the method.
    pub fn connect(dialer: Dialer, peer: &Location) -> Result<Router, Error> {
        let router = Router {
            primaries: Pool::new(dialer.clone(), StoreSyncClient::new, PRIMARY_TIMEOUTS),
            proxies: by_node::pool(dialer, PROXY_TIMEOUTS),
            known: Mutex::new(Known {
                topology: Arc::new(Topology::unknown(peer.clone())),
                stale_at: Instant::now(),
                failed: BTreeMap::new(),
            }),
        };
        let deadline = Instant::now() + JOIN_TIMEOUT;
        loop {
            match router.ask(peer) {
                Ok(topology) => break router.adopt(topology),
                Err(e) if !e.is_refused() || Instant::now() > deadline => return Err(e),
                // It is joining.
                Err(_) => thread::sleep(jittered(RETRY_PAUSE)),
            }
        }
        Ok(router)
    }

    /// Reads keys at their primaries, those of several threads in one call. A read that gets no
    /// result is for the caller to retry.
    pub fn reader(self: Arc<Router>, dialer: Dialer) -> Batcher<Vec<u8>, ReadResult> {
        let pool = Pool::new(dialer, split_client, PRIMARY_TIMEOUTS);
        let call = move |primary: &Location, keys: &[Vec<u8>], on_sent: &dyn Fn()| {
            let results = pool.call(primary, |client| {
                client.send(|sender| sender.fetch_many(keys.to_vec()))?;
                on_sent();
                client.receive(|receiver| receiver.fetch_many(Vec::new()))
            });
            results.unwrap_or_else(|error| {
                if error.is_unreachable() {
                    self.mark_failed(primary, &error);
                }
                Vec::new()
            })
        };
        Batcher::new(MAX_BATCH_SIZE, call)
    }

    /// Calls `target`.
    pub fn call<T>(
        &self,
        target: Target<'_>,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        match target {
            Target::Primary(primary) => self.primaries.call(&primary.location, body),
            Target::Proxy(node) => self.proxies.call(node, |(client, _)| body(client)),
        }
    }

    /// The primary to call for `key`. None while a node must route the call.
    pub fn primary(&self, key: Key<'_>, access: Access) -> Option<NodeId> {
        match self.topology().target(key, access, &self.failed()) {
            Target::Primary(primary) => Some(primary.clone()),
            Target::Proxy(_) => None,
        }
    }

    /// Calls with all keys, and again with those that got no result, until each has one, or none has
    /// got one for [`CLIENT_TIMEOUT`]: the error tells why some have none then.
    ///
    /// `size` returns the bytes that the key at an index adds to a message. `call` makes the
    /// call of one batch and returns results for its keys in order. It may return fewer.
    ///
    /// # Errors
    /// A node refuses.
    pub fn retry_until_done<T: Send>(
        &self,
        keys: &[Key<'_>],
        access: Access,
        size: impl Fn(usize) -> usize,
        call: impl Fn(&KeyBatch<'_>) -> Result<Vec<Option<T>>, Error> + Sync,
    ) -> Result<(Vec<Option<T>>, Option<Error>), Error> {
        let (mut deadline, mut failure) = (Instant::now() + CLIENT_TIMEOUT, None);
        let attempt = |results: &mut [Option<T>]| {
            let topology = self.topology();
            let open = (0..keys.len()).filter(|index| results[*index].is_none());
            let batches = topology.batches(keys, open, access, &size, &self.failed());
            failure = None;
            for (batch, reply) in parallel_map(&batches, PARALLEL, |batch| (batch, call(batch))) {
                match reply {
                    Ok(values) => {
                        let values = batch.indexes.iter().zip(values);
                        values.for_each(|(index, value)| results[*index] = value);
                    }
                    // A legacy node may be taken for a member until another node has called it.
                    Err(e) if e.is_unreachable() || e.is_unknown_method() => {
                        self.mark_failed(batch.target.location(), &e);
                        failure = Some(match access {
                            Access::Read => e,
                            // The caller gets this error only after many attempts, and any of them may
                            // have reached a primary.
                            Access::Write => e.after_unanswered_attempt(batch.target.location()),
                        });
                    }
                    Err(e) => return Err(e),
                }
            }
            Ok(())
        };
        let results = until_done(keys.len(), attempt, |has_progress| {
            if has_progress {
                deadline = Instant::now() + CLIENT_TIMEOUT;
            } else if Instant::now() > deadline {
                return false;
            } else {
                thread::sleep(jittered(RETRY_PAUSE));
                self.known().stale_at = Instant::now();
            }
            true
        })?;
        let is_late = results.iter().any(Option::is_none);
        let failure = is_late.then(|| failure.unwrap_or_else(|| self.no_primary()));
        Ok((results, failure))
    }

    /// The error when every node that was called is not the primary.
    pub fn no_primary(&self) -> Error {
        let node = self.topology().nodes()[0].clone();
        let reason = format!("no node accepted the call as primary for {CLIENT_TIMEOUT:?}");
        Error::Remote(node, reason.into())
    }

    /// Fetches the topology and returns it; if no node replies, the one that is known.
    pub fn refresh(&self) -> Arc<Topology> {
        self.known().stale_at = Instant::now();
        self.topology()
    }

    /// The topology that is known. Refreshes it first if it is out of date and no other thread
    /// does so.
    pub fn topology(&self) -> Arc<Topology> {
        let topology = {
            let mut known = self.known();
            let now = Instant::now();
            if now < known.stale_at {
                return known.topology.clone();
            }
            known.stale_at = now + MAX_AGE;
            known.topology.clone()
        };
        let failed = self.failed();
        let mut other = None;
        // A node that keeps another thread waiting may hang.
        let (mut nodes, slow) = (topology.nodes().to_vec(), self.primaries.slow(SLOW_CALL));
        nodes.sort_by_key(|node| slow.contains(node));
        for node in nodes.iter().filter(|node| !failed.contains(node)) {
            match self.ask(node) {
                Ok(found) if found.is_of_network(&topology) => {
                    self.adopt(found);
                    return self.known().topology.clone();
                }
                // It has started another one. That counts if nobody is left of this one.
                Ok(found) => other = Some(found),
                Err(e) => self.mark_failed(node, &e),
            }
        }
        match other {
            Some(found) => self.adopt(found),
            None => debug!("no node replied with the topology"),
        }
        self.known().topology.clone()
    }

    /// How many milliseconds this host's clock is ahead of the median of itself and up to four nodes; of
    /// two in the middle, of the earlier one. 0 if that is less than a second. Blocks for one call.
    pub fn clock_error(&self) -> i64 {
        let ask = |node: &Location| {
            let before = unix_millis();
            let told = self.primaries.call(node, |node| node.network_time());
            let date = told.ok()?.date?;
            Some(date.max(before).min(unix_millis()).saturating_sub(date))
        };
        let nodes: Vec<Location> = self.topology().nodes().iter().take(4).cloned().collect();
        let replies = parallel_map(&nodes, PARALLEL, ask);
        let mut all: Vec<i64> = replies.into_iter().flatten().chain([0]).collect();
        all.sort_unstable();
        match all[all.len() / 2] {
            -999..=999 => 0,
            ahead => ahead,
        }
    }

    fn ask(&self, node: &Location) -> Result<Topology, Error> {
        let reply = self.primaries.call(node, TStoreSyncClient::topology)?;
        Ok(Topology::from_wire(reply, &self.known().topology))
    }

    fn adopt(&self, topology: Topology) {
        let mut known = self.known();
        known.topology = Arc::new(topology);
        known.stale_at = Instant::now() + MAX_AGE;
    }

    /// Does not call a node for a while, and refreshes the topology before the next call.
    pub fn mark_failed(&self, node: &Location, error: &Error) {
        debug!("{node} is not called for a while: {error}");
        self.known().mark_failed(node, Instant::now());
    }

    fn failed(&self) -> Vec<Location> {
        self.known().failed(Instant::now())
    }

    /// What is known. Held briefly, never during a call.
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_node_may_be_called_again_after_the_pause() {
        let [one, other] = [1, 2].map(|port| Location::new("10.0.0.1", port).unwrap());
        let now = Instant::now();
        let mut known = Known {
            topology: Arc::new(Topology::unknown(one.clone())),
            stale_at: now,
            failed: BTreeMap::new(),
        };
        known.mark_failed(&one, now);
        known.mark_failed(&other, now + FAILURE_PAUSE / 2);
        assert_eq!(known.failed(now).len(), 2);
        assert_eq!(known.failed(now + FAILURE_PAUSE).first(), Some(&other));
        assert_eq!(known.failed(now + FAILURE_PAUSE * 2), []);
        known.mark_failed(&other, now + FAILURE_PAUSE * 2);
        assert_eq!(known.failed.len(), 1, "the first one is forgotten");
    }
}
