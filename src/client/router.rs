//! `Router`: sends each call of a client to the right node, while nodes join, leave and fail.
//!
//! The router refreshes the topology every second, and whenever a call shows that it is out of date. One of
//! the calling threads does the refresh, while the other threads keep using the cached topology. A node that
//! could not be reached is avoided for one second. [`Liveness`] ends a call to a node that hangs.
//!
//! Behind a forwarded port or a load balancer, the client reaches its peer but not the addresses that the members
//! advertise. The router then *relays*: it sends every call to the node that answers, which forwards the call.

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::by_node;
use super::liveness::Liveness;
use super::pace::Pace;
use super::refusals::{Refusals, is_unavailable};
use super::topology::{Access, KeyBatch, MAX_BATCH_SIZE, Target, Topology};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::base::retry::{jittered, until_done};
use crate::diststore::{ReadResult, StoreSyncClient, TStoreSyncClient};
use crate::locator::TLocatorSyncClient;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::types::{
    CLIENT_TIMEOUT, Client, PRIMARY_TIMEOUTS, WAIT_TIMEOUTS, split_client, unix_millis,
};
use crate::rpc::batcher::{Batcher, Item};
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::rpc::discover::{all_peers, reaches};
use crate::rpc::pool::Pool;
use crate::sys::{Instant, Mutex, MutexGuard, thread};

/// The timeouts for a node that forwards calls. The reply timeout is longer than the node's own retries.
const PROXY_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 12_000);

/// The age at which the topology is refreshed.
const MAX_AGE: Duration = Duration::from_secs(1);

/// The pause before a retry when the last round completed no key.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How long to wait for the initial peer if it is still joining its cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an unreachable node is avoided.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// How long the router relays before it tries the members' own addresses again.
const RELAY_TIME: Duration = Duration::from_secs(30);

/// A node that has kept a call waiting for this long is asked for the topology last.
const SLOW_CALL: Duration = Duration::from_millis(200);

/// How many former members the client remembers.
const MAX_FORMER: usize = 8;

/// The maximum number of messages that one call has in flight at a time.
const PARALLEL: usize = 8;

/// The same limit for writes that all go to one node. More messages would only compete for its processors.
const PARALLEL_WRITES_TO_ONE_NODE: usize = 2;

/// After asking a node whether it can reach a member, the client asks no such question for this multiple of the
/// time that the answer took.
const PAUSE_PER_QUESTION: u32 = 3;

/// Holds a client's connections to the nodes, and its view of the cluster.
pub struct Router {
    primaries: Pool<Client>,
    pub proxies: Pool<by_node::NodeConnection>,
    /// For calls that only one particular node can answer, and that therefore wait for their whole timeout.
    pub members: Pool<Client>,
    /// For the calls of watches, whose replies are late on purpose.
    pub long_polls: Pool<Client>,
    pub liveness: Arc<Liveness>,
    /// The peers that the user gave. They are asked for the topology when no member answers.
    peers: Vec<Location>,
    pace: Pace,
    known: Mutex<Known>,
}

/// A key to read.
impl Item for Vec<u8> {
    fn size(&self) -> usize {
        self.len()
    }
}

/// The client's current view of the cluster.
struct Known {
    topology: Arc<Topology>,
    /// The nodes that have most recently dropped out of the topology. They may return, and outlive the others.
    former: Vec<Location>,
    /// When the topology must next be refreshed.
    stale_at: Instant,
    /// The nodes that could not be reached, each with the time until which it is avoided.
    failed: BTreeMap<Location, Instant>,
    /// A topology that is fetched before this time is relayed.
    relay_until: Instant,
    /// Until this time, no node is asked whether it can reach a member that the client cannot reach.
    next_question_at: Instant,
}

impl Known {
    /// Creates the view of a client that knows only `peer`.
    fn new(peer: Location, now: Instant) -> Known {
        Known {
            topology: Arc::new(Topology::unknown(peer)),
            former: Vec::new(),
            stale_at: now,
            failed: BTreeMap::new(),
            relay_until: now,
            next_question_at: now,
        }
    }

    /// Records that `node` failed at `now`. Expired records are dropped, which bounds the size of the map.
    fn mark_failed(&mut self, node: &Location, now: Instant) {
        self.failed.retain(|_, until| now < *until);
        self.failed.insert(node.clone(), now + FAILURE_PAUSE);
        self.stale_at = now;
    }

    /// Returns the nodes that must be avoided at `now`.
    fn failed(&self, now: Instant) -> Vec<Location> {
        let failed = self.failed.iter().filter(|(_, until)| now < **until);
        failed.map(|(node, _)| node.clone()).collect()
    }
}

impl Router {
    /// Creates a router for the cluster that `peer` belongs to, and fetches the topology. If `peer` does not
    /// serve, the topology comes from another address of its name, or from one of the `others`.
    ///
    /// # Errors
    /// Fails if the peer does not know the method, or if no node provides the topology.
    pub fn connect(dialer: Dialer, peer: &Location, others: &[Location]) -> Result<Router, Error> {
        let mut peers = all_peers(slice::from_ref(peer));
        peers.extend_from_slice(others);
        let liveness = Liveness::new(&dialer, &peers);
        let watched = liveness.watched_dialer();
        let router = Router {
            primaries: Pool::new(watched.clone(), StoreSyncClient::new, PRIMARY_TIMEOUTS),
            proxies: by_node::pool(watched.clone(), PROXY_TIMEOUTS),
            members: Pool::new(
                dialer.for_slow_links(),
                StoreSyncClient::new,
                PRIMARY_TIMEOUTS,
            ),
            long_polls: Pool::new(watched, StoreSyncClient::new, WAIT_TIMEOUTS),
            liveness,
            pace: Pace::default(),
            known: Mutex::new(Known::new(peers[0].clone(), Instant::now())),
            peers,
        };
        let topology = router.first_topology()?;
        if topology.nodes().contains(topology.contact()) {
            router.adopt(topology);
        } else {
            // The peer may be a forwarded port. The members' addresses could then even lead to another cluster on
            // this side of the port, so they get no call until the first call has refreshed the topology.
            router.adopt(topology.relayed());
            router.known().stale_at = Instant::now();
        }
        Ok(router)
    }

    /// Fetches the topology from the first peer that serves.
    fn first_topology(&self) -> Result<Topology, Error> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        loop {
            let error = match self.ask(&self.peers[0]) {
                Err(e) if e.is_refused() || e.is_unreachable() => e,
                result => return result,
            };
            if let Some(topology) = self.peers[1..].iter().find_map(|node| self.ask(node).ok()) {
                return Ok(topology);
            }
            if !error.is_refused() || error.is_denied() || Instant::now() > deadline {
                return Err(error);
            }
            // The peer refuses the call while it is still joining its cluster.
            thread::sleep(jittered(RETRY_PAUSE));
        }
    }

    /// Returns a batcher that reads keys from their primaries, and combines the reads of several threads into
    /// one call. The caller must retry any read that gets no result.
    pub fn reader(self: Arc<Router>) -> Batcher<Vec<u8>, ReadResult> {
        let dialer = self.liveness.watched_dialer();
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

    /// Returns the primary to call for `key`, or `None` if another node must forward the call.
    pub fn primary(&self, key: Key<'_>, access: Access) -> Option<ProcessId> {
        match self.topology().target(key, access, &self.failed()) {
            Target::Primary(primary) => Some(primary.clone()),
            Target::Proxy(_) => None,
        }
    }

    /// Runs `call` for all keys, and retries the keys that got no result. It stops when every key has a
    /// result, or when there has been no progress for [`CLIENT_TIMEOUT`]. In the second case, an error is
    /// returned next to the results to explain the missing ones.
    ///
    /// `size` returns the number of bytes that the key at an index adds to a message. `call` sends one batch
    /// and returns the results for its keys in order. It may return fewer results than there are keys.
    ///
    /// # Errors
    /// Fails if a node refuses a whole batch. If the node is merely unavailable, the other nodes are tried first.
    pub fn retry_until_done<T: Send>(
        &self,
        keys: &[Key<'_>],
        access: Access,
        size: impl Fn(usize) -> usize,
        call: impl Fn(&KeyBatch<'_>) -> Result<Vec<Option<T>>, Error> + Sync,
    ) -> Result<(Vec<Option<T>>, Option<Error>), Error> {
        let (mut deadline, mut failure) = (Instant::now() + CLIENT_TIMEOUT, None);
        let mut refusals = Refusals::default();
        let attempt = |results: &mut [Option<T>]| {
            let topology = self.topology();
            let open = (0..keys.len()).filter(|index| results[*index].is_none());
            let avoided = refusals.avoided(self.failed());
            // Only writes expire on their way, so reads are not paced.
            let round = self.pace.next_round(open, |index| match access {
                Access::Read => 0,
                Access::Write => size(index),
            });
            let began = Instant::now();
            let open = round.indexes.iter().copied();
            let batches = topology.batches(keys, open, access, &size, &avoided);
            failure = None;
            let has_one_target = batches
                .iter()
                .all(|batch| batch.target.location() == batches[0].target.location());
            let parallel = match access {
                Access::Write if has_one_target => PARALLEL_WRITES_TO_ONE_NODE,
                Access::Read | Access::Write => PARALLEL,
            };
            for (batch, reply) in parallel_map(&batches, parallel, |batch| (batch, call(batch))) {
                match reply {
                    Ok(values) => {
                        let values = batch.indexes.iter().zip(values);
                        values.for_each(|(index, value)| results[*index] = value);
                    }
                    // The topology may list a legacy node as a store member until some node has called it.
                    Err(e) if e.is_unreachable() || e.is_unknown_method() => {
                        self.mark_failed(batch.target.location(), &e);
                        refusals.add_unreachable(batch.target.location());
                        failure = Some(match access {
                            Access::Read => e,
                            // The caller gets this error only after many attempts, and any of them may
                            // have reached a primary.
                            Access::Write => e.after_unanswered_attempt(batch.target.location()),
                        });
                    }
                    Err(e) if is_unavailable(&e) => {
                        self.proxies.close_idle(batch.target.location());
                        refusals.add_refusal(batch.target.location(), e);
                    }
                    Err(e) => return Err(e),
                }
            }
            let is_complete = round.indexes.iter().all(|index| results[*index].is_some());
            self.pace.record(&round, began.elapsed(), is_complete);
            if !is_complete
                && refusals.has_tried_all(topology.nodes())
                && let Some(refusal) = refusals.take_first()
            {
                return Err(refusal);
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
        if let Some(refusal) = refusals.take_first() {
            failure = Some(match access {
                Access::Read => refusal,
                // A refusal says nothing about the other attempts of a write.
                Access::Write => refusal.after_unanswered_attempt(self.known().topology.contact()),
            });
        }
        let is_late = results.iter().any(Option::is_none);
        let failure = is_late.then(|| failure.unwrap_or_else(|| self.no_primary()));
        Ok((results, failure))
    }

    /// Returns the error for a call that no node accepted as the primary before the timeout.
    pub fn no_primary(&self) -> Error {
        let node = self.topology().nodes()[0].clone();
        let reason = format!(
            "no node accepted the call as the key's primary within {CLIENT_TIMEOUT:?}; check the \
             cluster with storestatus"
        );
        Error::Remote(node, reason.into())
    }

    /// Fetches and returns the current topology. Returns the cached topology if no node replies.
    pub fn refresh(&self) -> Arc<Topology> {
        self.known().stale_at = Instant::now();
        self.topology()
    }

    /// Returns the cached topology. If it is out of date and no other thread is refreshing it, this call
    /// refreshes it first.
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
        match self.fetch_topology(&topology) {
            Some(found) => self.adopt(found),
            None => debug!("cannot refresh the topology, because no node replied"),
        }
        self.known().topology.clone()
    }

    /// Asks one node after another for the topology that replaces `before`.
    fn fetch_topology(&self, before: &Topology) -> Option<Topology> {
        let (mut skipped, mut foreign) = (self.failed(), None);
        // The order can change in between, because a failure can show that the router must relay.
        while let Some(node) = self.next_to_ask(before, &skipped) {
            match self.ask(node) {
                Ok(found) if found.is_of_network(before) => {
                    // Only the peer leads to our cluster, and a member's address leads to another one.
                    if foreign.is_some() && !found.nodes().contains(node) {
                        self.known().relay_until = Instant::now() + RELAY_TIME;
                    }
                    return Some(found);
                }
                Ok(found) => foreign = Some(found),
                Err(e) => self.mark_failed(node, &e),
            }
            skipped.push(node.clone());
        }
        if let Some(found) = self.ask_former_members(before, &skipped) {
            return Some(found);
        }
        // No node of our cluster replies, so its nodes have presumably restarted as a new cluster. That does not
        // follow behind a forwarded port, where the members' addresses never belonged to our cluster.
        if before.is_relayed() { None } else { foreign }
    }

    /// Returns the topology of a former member that has returned to the cluster of `before`.
    fn ask_former_members(&self, before: &Topology, skipped: &[Location]) -> Option<Topology> {
        let mut former = self.known().former.clone();
        former.retain(|node| !skipped.contains(node));
        let replies = parallel_map(&former, MAX_FORMER, |node| {
            let reply = self.ask(node);
            reply.inspect_err(|_| self.known().mark_failed(node, Instant::now()))
        });
        replies
            .into_iter()
            .flatten()
            .find(|found| found.is_of_network(before))
    }

    /// Returns the node that is asked for the topology next, or `None` if all nodes are in `skipped`.
    fn next_to_ask<'a>(
        &'a self,
        before: &'a Topology,
        skipped: &[Location],
    ) -> Option<&'a Location> {
        let contact = before.contact();
        let mut members: Vec<&Location> = before.nodes().iter().collect();
        // A node that is keeping another thread waiting may be hung, so it is asked last.
        let slow = self.primaries.slow(SLOW_CALL);
        members.sort_by_key(|node| (slow.contains(node), *node != contact));
        let mut nodes: Vec<&Location> = [contact].into_iter().chain(&self.peers).collect();
        if Instant::now() < self.known().relay_until {
            nodes.extend(members);
        } else {
            nodes.splice(..0, members);
        }
        nodes.into_iter().find(|node| !skipped.contains(node))
    }

    /// Returns how many milliseconds this host's clock is ahead of the cluster, or 0 if the difference is
    /// less than a second. The reference is the median clock of this host and up to four nodes. With an even
    /// number of clocks, the earlier of the middle two is used. Blocks for one round of calls.
    pub fn clock_error(&self) -> i64 {
        let ask = |node: &Location| {
            let before = unix_millis();
            let told = self.primaries.call(node, |node| node.network_time());
            let date = told.ok()?.date?;
            Some(date.max(before).min(unix_millis()).saturating_sub(date))
        };
        let topology = self.topology();
        let nodes: Vec<Location> = topology.proxies().into_iter().take(4).cloned().collect();
        let replies = parallel_map(&nodes, PARALLEL, ask);
        let mut all: Vec<i64> = replies.into_iter().flatten().chain([0]).collect();
        all.sort_unstable();
        match all[all.len() / 2] {
            -999..=999 => 0,
            ahead => ahead,
        }
    }

    fn ask(&self, node: &Location) -> Result<Topology, Error> {
        let reply = self.primaries.call(node, TStoreSyncClient::topology);
        let reply = reply.inspect_err(|_| self.primaries.close_idle(node))?;
        Ok(Topology::from_wire(reply, &self.known().topology).sent_by(node))
    }

    fn adopt(&self, mut topology: Topology) {
        self.liveness.set_nodes(topology.nodes());
        let (now, mut known) = (Instant::now(), self.known());
        if now < known.relay_until {
            topology = topology.relayed();
        }
        let seen = known.topology.nodes().iter().chain(&known.former);
        let former = seen.filter(|node| !topology.nodes().contains(node));
        known.former = former.take(MAX_FORMER).cloned().collect();
        known.topology = Arc::new(topology);
        known.stale_at = now + MAX_AGE;
    }

    /// Avoids `node` for a while, and makes the next call refresh the topology. If no connection could be opened,
    /// this blocks to ask another node whether the router must relay.
    pub fn mark_failed(&self, node: &Location, error: &Error) {
        debug!("avoiding {node} for a while: {error}");
        // A firewall may have forgotten all connections, and each of them would cost another timeout.
        if matches!(error, Error::Timeout(..)) {
            self.primaries.close_all_idle();
            self.proxies.close_all_idle();
            self.long_polls.close_all_idle();
        }
        let (failed, topology) = (self.failed(), self.known().topology.clone());
        self.known().mark_failed(node, Instant::now());
        let contact = topology.contact();
        let has_witness = contact != node && !failed.contains(contact);
        let is_news = topology.nodes().contains(node) && !failed.contains(node);
        let is_unconnectable = matches!(error, Error::Refused(..) | Error::Unreachable(..));
        let asked_at = Instant::now();
        if !is_unconnectable || !has_witness || !is_news || asked_at < self.known().next_question_at
        {
            return;
        }
        let must_relay = reaches(&self.liveness.watched_dialer(), contact, node);
        let (now, mut known) = (Instant::now(), self.known());
        // Without a pause, a call would wait for one slow answer for each unreachable member of the cluster.
        known.next_question_at = now + (now - asked_at) * PAUSE_PER_QUESTION;
        if must_relay {
            debug!("sending all calls through {contact}, because it can reach {node}");
            (known.relay_until, known.stale_at) = (now + RELAY_TIME, now);
        }
    }

    /// Returns true if the cached topology sends all calls through one node.
    pub fn is_relayed(&self) -> bool {
        self.known().topology.is_relayed()
    }

    fn failed(&self) -> Vec<Location> {
        self.known().failed(Instant::now())
    }

    /// Locks the view of the cluster. The lock is held only briefly, and never during a call.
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
        let mut known = Known::new(one.clone(), now);
        known.mark_failed(&one, now);
        known.mark_failed(&other, now + FAILURE_PAUSE / 2);
        assert_eq!(known.failed(now).len(), 2);
        assert_eq!(known.failed(now + FAILURE_PAUSE).first(), Some(&other));
        assert_eq!(known.failed(now + FAILURE_PAUSE * 2), []);
        known.mark_failed(&other, now + FAILURE_PAUSE * 2);
        assert_eq!(known.failed.len(), 1, "the first one is forgotten");
    }
}
