//! `StoreHandler`: the store as a service, extended from the locator as a user's would be.

pub(super) mod fast_path;
pub(super) mod monitoring;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{debug, info, warn};

use self::monitoring::VisibleStore;
use crate::diststore::{self as wire, StoreSyncClient, StoreSyncHandler, TStoreSyncClient};
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::handler::{BaseHandler, LocatorHandler, service_chain};
use crate::http::Source;
use crate::location::Location;
use crate::membership::{Event, EventKind};
use crate::node::Node;
use crate::plural::counted;
use crate::rpc::dispatch::FastPath;
use crate::store::copies::key_writes::{WriteReply, WriteRequest};
use crate::store::moving::members::is_decision_due;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::{Phase, Pull, RebalanceStatus};
use crate::store::store::Store;
use crate::store::wire::{NOT_AN_OWNER, members, refused, to_read_result, to_requests};
use crate::sys::{Instant, thread};

/// The service type of a store. It also names the protocol between nodes, whose number is 1.
///
/// The protocol grows by optional fields, and by methods whose callers go on without them
/// ([`Error::is_unknown_method`]). A change that older nodes cannot ignore needs another type,
/// `diststore.Store.v2`, which all released nodes refuse to join. A network may take that name only when
/// its last older node has left.
pub const SERVICE: &str = "diststore.Store";

/// How long a primary lets somebody wait for the end of a write.
const FINISH_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a `get` may take while there are legacy nodes: one that has forwarded it serves
/// nobody else meanwhile, and must not be taken for dead.
const LEGACY_GET_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a status waits until its sender, a new member, is known to the rebalance.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(500);

/// What a thread of a store does until the store stops.
type Run = fn(&Store);

/// The threads of a store.
const THREADS: [(&str, Run); 8] = [
    ("announcer", Store::announce_loop),
    ("puller", Store::pull_loop),
    ("finisher", Store::finish_loop),
    ("expirer", Store::expire_loop),
    ("legacy", Store::legacy_loop),
    ("watchdog", Store::watch_loop),
    ("consensus", |store| store.consensus.run()),
    ("quorum", Store::quorum_loop),
];

/// A store node. A cheap handle; clones are the same store.
#[derive(Clone)]
pub struct StoreHandler(Arc<Store>);

impl Deref for StoreHandler {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.0
    }
}

impl StoreHandler {
    /// Serves this store.
    pub fn new(store: Store) -> StoreHandler {
        StoreHandler(store.share())
    }

    /// What would be lost if the process ended now, as a sentence.
    pub fn at_risk(&self) -> String {
        let keys = counted(self.table.keys(), "key");
        match self.routing().replicas() {
            Some(1) | None => format!("no other node holds the {keys} here"),
            Some(copies) => {
                format!(
                    "until they are copied again, there is one copy less than {copies} of {keys}"
                )
            }
        }
    }

    /// Writes that have arrived, with their deadlines.
    fn requests(&self, writes: Vec<wire::Write>) -> thrift::Result<Vec<WriteRequest>> {
        to_requests(writes, Store::deadline(), self.started, &self.ids).map_err(refused)
    }
}

impl BaseHandler for StoreHandler {
    fn endpoint(&self) -> &Endpoint {
        self.node.endpoint()
    }

    fn service_types(&self) -> Vec<String> {
        service_chain(&["locator.Base", "locator.Locator", SERVICE])
    }

    fn oneway_methods(&self) -> Vec<String> {
        service_chain(&["put"])
    }

    fn fast_path(&self) -> Option<Arc<dyn FastPath>> {
        Some(self.0.clone())
    }

    fn debug(&self) {
        self.node.debug();
        let (keys, bytes) = (counted(self.table.keys(), "key"), self.table.bytes());
        let routing = self.routing();
        let (placement_id, phase) = (routing.current().id(), routing.phase());
        info!("{keys} in {bytes} bytes, placement {placement_id:x} {phase:?}");
    }
}

impl LocatorHandler for StoreHandler {
    fn node(&self) -> &Node {
        &self.node
    }

    fn may_join(&self, peer: &Location) -> Result<(), Error> {
        let dialer = self.node.dialer();
        // A peer without a reply is found out later, and a legacy node has none.
        let stats = dialer.call(StoreSyncClient::new, peer, |peer| peer.stats(false));
        stats.map_or(Ok(()), |stats| {
            let replicas = stats.replicas.map(|replicas| replicas as usize);
            self.check_network(peer, replicas, stats.stops_on_split)
        })
    }

    fn source(&self) -> Arc<dyn Source> {
        Arc::new(VisibleStore::new(self.0.clone()))
    }

    fn joined(&self, bootstrapped: bool) {
        if self.routing().me().generation != self.node.generation() {
            // The node has taken another time since the store was made.
            self.node.wait_until_published(Duration::from_secs(10));
            self.update_rebalance();
        }
        let is_new = bootstrapped && self.saved_placement().is_none();
        if is_new {
            self.bootstrap();
        }
        self.consensus
            .begin(NodeId::from(&self.node.snapshot().own), is_new);
        self.rebalance().mark_joined();
        for (name, run) in THREADS {
            let store = self.0.clone();
            let thread = thread::Builder::new().name(name.into());
            match thread.spawn(move || run(&store)) {
                Ok(thread) => self.threads.lock().push(thread),
                Err(e) => self.fail(Error::Io(e)),
            }
        }
    }

    fn ring_changed(&self, changes: &[Event]) {
        self.update_rebalance();
        self.update_doubts();
        // Afterwards: a call that fails here must not call the same node again.
        for change in changes {
            if change.kind == EventKind::Down {
                self.close_connections(&change.location);
            }
        }
    }

    fn declare_member_gone(&self, location: &Location) -> bool {
        self.consensus.declare_gone(location) | self.node.declare_gone(location)
    }

    fn cleanup(&self) {
        self.node.leave();
        self.wait_for_handoff();
    }

    fn stopped(&self) {
        self.stop();
        self.consensus.say_goodbye();
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            if thread.join().is_err() {
                warn!("a thread of the store has panicked");
            }
        }
        self.disk.close();
    }
}

impl StoreSyncHandler for StoreHandler {
    fn handle_get(&self, key: Vec<u8>) -> thrift::Result<Vec<u8>> {
        let held = match self.node.has_legacy() {
            true => self.fetch_until(&key, Instant::now() + LEGACY_GET_TIMEOUT),
            false => self.fetch(&key),
        };
        let value = held?.and_then(|entry| entry.value);
        Ok(value.map_or_else(Vec::new, |value| value.to_vec()))
    }

    fn handle_put(&self, key: Vec<u8>, value: Vec<u8>) -> thrift::Result<()> {
        debug!("received {}", Key::new(&key));
        self.put(key, value);
        Ok(())
    }

    fn handle_write(&self, key: Vec<u8>, value: Vec<u8>) -> thrift::Result<i64> {
        debug!("received {}", Key::new(&key));
        let outcome = self.write(&key, Some(value)).map_err(refused)?;
        Ok(outcome.version)
    }

    fn handle_fetch(&self, key: Vec<u8>) -> thrift::Result<wire::ReadResult> {
        Ok(to_read_result(self.fetch(&key).map_err(refused)?))
    }

    fn handle_unset(&self, key: Vec<u8>) -> thrift::Result<bool> {
        let outcome = self.write(&key, None).map_err(refused)?;
        Ok(outcome.existed)
    }

    fn handle_write_if(
        &self,
        key: Vec<u8>,
        value: Vec<u8>,
        version: i64,
    ) -> thrift::Result<wire::WriteResult> {
        let outcome = self.write_if(&key, Some(value), version);
        Ok(WriteReply::Done(outcome.map_err(refused)?).into())
    }

    fn handle_unset_if(&self, key: Vec<u8>, version: i64) -> thrift::Result<wire::WriteResult> {
        let outcome = self.write_if(&key, None, version);
        Ok(WriteReply::Done(outcome.map_err(refused)?).into())
    }

    fn handle_write_many(
        &self,
        writes: Vec<wire::Write>,
    ) -> thrift::Result<Vec<wire::WriteResult>> {
        let requests = self.requests(writes)?;
        let results = self.write_requests(requests).map_err(refused)?;
        let reply = |result| match result {
            Ok(outcome) => WriteReply::Done(outcome),
            Err(why) => WriteReply::Refused(why),
        };
        let replies = results.into_iter().map(reply);
        Ok(replies.map(Into::into).collect())
    }

    fn handle_fetch_many(&self, keys: Vec<Vec<u8>>) -> thrift::Result<Vec<wire::ReadResult>> {
        let held = self.fetch_many(&keys).map_err(refused)?;
        Ok(held.into_iter().map(to_read_result).collect())
    }

    fn handle_list_keys(
        &self,
        prefix: Vec<u8>,
        cursor: Vec<u8>,
        limit: i32,
    ) -> thrift::Result<wire::KeyPage> {
        let page = self.list_keys(&prefix, &cursor, limit);
        page.map_err(refused)
    }

    fn handle_topology(&self) -> thrift::Result<wire::Topology> {
        self.admit_call().map_err(refused)?;
        let routing = self.routing();
        if !routing.is_serving() {
            return Err(refused("this node has not joined its network yet"));
        }
        let current = routing.current();
        let read = routing.read_placement();
        let read = read.filter(|read| read.id() != current.id());
        let read_members = read.map(|read| members(read)).unwrap_or_default();
        let has_legacy = self.node.has_legacy();
        Ok(wire::Topology::new(
            members(current),
            has_legacy,
            read_members,
            self.node.network(),
        ))
    }

    fn handle_scan(
        &self,
        placement_id: i64,
        cursor: wire::Cursor,
        range: wire::KeyRange,
        with_values: bool,
    ) -> thrift::Result<wire::ScannedKeys> {
        let cursor = cursor.try_into().map_err(refused)?;
        self.scan(placement_id as u64, &cursor, &range, with_values)
    }

    fn handle_write_as_primary(
        &self,
        writes: Vec<wire::Write>,
        generation: i64,
    ) -> thrift::Result<wire::PrimaryReply> {
        self.throttle.record_call();
        let requests = self.requests(writes)?;
        let primary = NodeId {
            generation,
            ..self.routing().me().clone()
        };
        let requests: Vec<_> = requests.iter().collect();
        let replies = self.write_as_primary(&primary, &requests);
        let results: Vec<wire::WriteResult> = replies.into_iter().map(Into::into).collect();
        Ok(wire::PrimaryReply::new(results, self.clock_ms() as i64))
    }

    fn handle_replicate(
        &self,
        primary: wire::NodeId,
        copies: Vec<wire::Copy>,
        placement_id: i64,
        finished: i64,
    ) -> thrift::Result<wire::ReplicateResult> {
        self.throttle.record_call();
        let primary = NodeId::try_from(primary)?;
        let placement_id = placement_id as u64;
        Ok(self.apply_replicated(&primary, copies, placement_id, finished))
    }

    fn handle_wait_until_finished(&self, generation: i64, sequence: i64) -> thrift::Result<bool> {
        let routing = self.routing().clone();
        if routing.me().generation != generation {
            return Err(refused(
                "the process of that generation is not here any more",
            ));
        }
        let deadline = Instant::now() + FINISH_TIMEOUT;
        Ok(routing.sequence().wait_until_finished(sequence, deadline))
    }

    fn handle_recall_writes(
        &self,
        ids: Vec<wire::WriteId>,
    ) -> thrift::Result<Vec<wire::WriteResult>> {
        let replies = self.recall_writes(ids);
        Ok(replies.into_iter().map(Into::into).collect())
    }

    fn handle_fetch_as_owner(
        &self,
        keys: Vec<Vec<u8>>,
        placement_id: i64,
    ) -> thrift::Result<Vec<wire::ReadResult>> {
        let keys: Vec<Key<'_>> = keys.iter().map(|key| Key::new(key)).collect();
        match self.read_as_owner(placement_id as u64, &keys) {
            Some(held) => Ok(held.into_iter().map(to_read_result).collect()),
            None => Err(refused(NOT_AN_OWNER)),
        }
    }

    fn handle_confirm(&self, member: wire::NodeId, placement_id: i64) -> thrift::Result<bool> {
        let member = NodeId::try_from(member).map_err(refused)?;
        Ok(self.confirm(&member, placement_id as u64))
    }

    fn handle_report(&self, report: wire::Report) -> thrift::Result<wire::Report> {
        self.consensus.on_request(report).map_err(refused)
    }

    fn handle_rebalance_status(
        &self,
        status: wire::RebalanceStatus,
        wants_history: bool,
    ) -> thrift::Result<wire::StatusReply> {
        let status = RebalanceStatus::try_from(status).map_err(refused)?;
        let sender = status.sender.clone();
        // A reply that does not account for what this node knows could confirm a process that
        // was declared down.
        let is_up_to_date = self.node.wait_until_published(MEMBERS_TIMEOUT)
            && self.wait_for_members(MEMBERS_TIMEOUT);
        if !is_up_to_date {
            return Err(refused("this node has not taken over its members yet"));
        }
        let is_down = self.node.is_down(&sender.location);
        let mut rebalance = self.rebalance();
        rebalance.on_status(None, status, None);
        let history = rebalance.history().filter(|_| wants_history);
        let mut reply = rebalance.status_for(&sender);
        if is_down && !rebalance.is_agreed() {
            // It may still be on the ring for a while.
            reply.seen_generation = None;
        }
        Ok(wire::StatusReply::new(
            wire::RebalanceStatus::from(&reply),
            history.as_ref().map(Into::into),
        ))
    }

    fn handle_pull(&self, pull: wire::Pull) -> thrift::Result<wire::Page> {
        let pull = Pull::try_from(pull).map_err(refused)?;
        let page = self.page_for(&pull);
        page.ok_or_else(|| refused("this node is not ready to send"))
    }

    fn handle_pull_writes(
        &self,
        pull: wire::Pull,
        place: i64,
    ) -> thrift::Result<wire::RecentWrites> {
        let pull = Pull::try_from(pull).map_err(refused)?;
        let place = u64::try_from(place).map_err(|_| refused("a place before the first one"))?;
        let writes = self.writes_for(&pull, place);
        writes.ok_or_else(|| refused("this node is not ready to send"))
    }

    fn handle_stats(&self, count_primary: bool) -> thrift::Result<wire::NodeStats> {
        // Otherwise a node could seem settled that has not taken over a change of its ring.
        self.wait_for_members(MEMBERS_TIMEOUT);
        let routing = self.routing().clone();
        let phase = match is_decision_due(&self.node, &routing) {
            true => Phase::Installed,
            false => routing.phase(),
        };
        // A node that waits for other members has its keys in the table that it read from disk.
        let recovered = self.recovered.load_full();
        let recovered = recovered
            .filter(|_| !routing.missing().is_empty() || !self.consensus.awaited().is_empty());
        let table = recovered.as_ref().unwrap_or(&self.table);
        let silent = self.node.silent();
        let silent_for = silent.iter().map(|(_, age)| *age).max();
        Ok(wire::NodeStats {
            keys: Some(table.keys() as i64),
            primary_keys: count_primary.then(|| self.primary_keys() as i64),
            bytes: Some(table.bytes() as i64),
            replicas: routing.replicas().map(|replicas| replicas as i32),
            phase: Some(phase.into()),
            serving: Some(routing.is_serving()),
            keys_received: Some(self.received.load(Relaxed) as i64),
            placement_id: Some(routing.current().id() as i64),
            server: Some(self.node.endpoint().server().stats()),
            silent: Some(self.out_of_reach().iter().map(Into::into).collect()),
            silent_for: Some(silent_for.map_or(0, |time| time.as_millis() as i64)),
            superseded: Some(self.losses.total() as i64),
            cut_links: Some(self.node.cut_links().iter().map(Into::into).collect()),
            is_stopped: Some(!self.has_quorum()),
            stops_on_split: routing.replicas().map(|_| routing.stops_on_split()),
            full_disk: self.disk.full(),
            program: Some(env!("CARGO_PKG_VERSION").into()),
            missing: Some(
                routing
                    .missing()
                    .iter()
                    .map(|node| (&node.location).into())
                    .collect(),
            ),
        })
    }

    fn handle_held_copy(&self, key: Vec<u8>) -> thrift::Result<wire::HeldCopy> {
        let held = self.table.look_up(Key::new(&key));
        let value = held.as_ref().and_then(|held| held.entry.value.as_ref());
        Ok(wire::HeldCopy {
            version: Some(held.as_ref().map_or(0, |held| held.entry.version)),
            bytes: value.map(|value| value.len() as i64),
            is_finished: Some(held.as_ref().is_none_or(|held| held.is_finished)),
        })
    }
}
