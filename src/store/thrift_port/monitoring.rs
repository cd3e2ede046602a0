//! Reports the state of a store node: metrics and health over HTTP, and the reply to the `stats` call.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::Value;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore as wire;
use crate::node::Node;
use crate::protocol::placement::Key;
use crate::service::http::Source;
use crate::service::http::metrics::Metrics;
use crate::store::directory_claim::DirectoryClaim;
use crate::store::node_stats::{self, StatusPage, key_page};
use crate::store::rebalance::{Phase, Reason};
use crate::store::rebalance_driver::members::is_decision_due;
use crate::store::rebalance_driver::status_exchange::MEMBERS_TIMEOUT;
use crate::store::store::Store;
use crate::store::traffic::Traffic;

/// Supplies a store's data to the HTTP server.
pub(crate) struct VisibleStore {
    store: Arc<Store>,
    status: StatusPage,
}

impl VisibleStore {
    pub fn new(store: Arc<Store>) -> VisibleStore {
        let status = StatusPage::default();
        VisibleStore { store, status }
    }
}

impl Source for VisibleStore {
    fn node(&self) -> &Node {
        &self.store.view.node
    }

    fn is_serving(&self) -> bool {
        self.store.serves_clients()
    }

    fn alarm(&self) -> Option<String> {
        let storage = &self.store.storage;
        let full = storage.disk().full().or_else(|| storage.full_memory());
        full.map(String::from)
    }

    fn status(&self) -> Result<Value, Error> {
        self.status.read(self.node())
    }

    fn key(&self, key: &[u8]) -> Result<Value, Error> {
        key_page(self.node(), key)
    }

    fn add_metrics(&self, metrics: &mut Metrics) {
        let (store, routing, table) = (
            &self.store,
            self.store.view.routing(),
            &self.store.storage.table,
        );
        metrics.add("store_keys", table.keys());
        metrics.add("store_primary_keys", primary_keys(store));
        metrics.add("store_size_bytes", table.bytes());
        metrics.add("store_tombstones", table.tombstones());
        let (memory, is_full) = (&store.storage.memory, store.storage.full_memory().is_some());
        metrics.add("store_memory_full", u8::from(is_full));
        if memory.limit().is_some() {
            let limit = memory.present_limit();
            metrics.add("store_memory_limit_bytes", limit);
            metrics.add("store_memory_used_bytes", memory.counted(table.usage()));
        }
        if let Some(count) = store.evictor.evicted() {
            metrics.add("store_evicted_keys", count);
        }
        metrics.add("store_work_memory_used_bytes", store.work_memory.used());
        if let Some(limit) = store.work_memory.limit() {
            metrics.add("store_work_memory_limit_bytes", limit);
        }
        metrics.add("store_replicas", routing.replicas().unwrap_or(0));
        metrics.add("store_settled", u8::from(routing.is_settled()));
        metrics.add("store_rebalance_phase", routing.phase() as u8);
        metrics.add("store_received_keys", store.puller.received.load(Relaxed));
        metrics.add("store_sent_keys", store.source.sent.load(Relaxed));
        metrics.add("store_superseded_keys", 0);
        metrics.add("store_local_reads", store.lookup.local_reads.load(Relaxed));
        metrics.add(
            "store_forwarded_reads",
            store.lookup.forwarded_reads.load(Relaxed),
        );
        metrics.add("store_retries", store.view.retries.load(Relaxed));
        let transactions = &store.transactions;
        metrics.add(
            "store_transaction_commits",
            transactions.commits.load(Relaxed),
        );
        metrics.add(
            "store_transaction_conflicts",
            transactions.conflicts.load(Relaxed),
        );
        metrics.add(
            "store_transaction_waits",
            store.resolver.waits.load(Relaxed) + store.storage.awaited.total(),
        );
        metrics.add("store_transaction_entries", table.internal.len());
        metrics.add("store_watch_calls", store.watches.waiting_calls());
        if let Some(disk) = store.storage.disk().stats() {
            metrics.add("store_disk_syncs", disk.syncs);
            metrics.add_nanos("store_disk_sync_seconds", disk.sync_nanos);
            metrics.add("store_disk_written_bytes", disk.written);
            metrics.add("store_disk_waiting_bytes", disk.waiting);
            metrics.add("store_disk_free_bytes", disk.free);
            metrics.add("store_disk_reserve_bytes", disk.reserve);
        }
        metrics.add(
            "members_out_of_reach",
            store.view.node.silent_members().len(),
        );
    }
}

/// Builds this node's reply to `stats`.
pub(super) fn node_stats(store: &Store, count_primary: bool) -> wire::NodeStats {
    // Without this wait, the node could report that it is settled before it has processed a ring change.
    store.view.wait_for_members(MEMBERS_TIMEOUT);
    let routing = store.view.routing().clone();
    let phase = if routing.phase() == Phase::Settled && is_decision_due(&store.view, &routing) {
        Phase::Installed
    } else {
        routing.phase()
    };
    // While a restarted node waits for other members, its keys are still on its disk.
    let (keys, bytes) = match store.storage.recovered.load_full() {
        Some(recovered) if store.guard.wait().is_some() && recovered.totals.keys > 0 => {
            (recovered.totals.keys, recovered.totals.bytes)
        }
        _ => (store.storage.table.keys(), store.storage.table.bytes()),
    };
    let faults = store.view.node.members_out_of_service();
    let mut ages = store.view.node.out_of_reach();
    ages.retain(|(member, _)| !faults.contains_key(member));
    let silent_for = ages.iter().map(|(_, age)| *age).max();
    // A member that is out of service serves nobody, so it is no side of a partition even if this node needs it.
    let (needed, silent): (BTreeSet<Location>, BTreeSet<Location>) = out_of_reach(store)
        .into_iter()
        .partition(|member| faults.contains_key(member));
    let stalled_by: BTreeSet<Location> = needed.into_iter().chain(store.peers.stalling()).collect();
    let missing = routing.awaited(&[Reason::Directories]);
    let outdated = routing
        .wait
        .as_ref()
        .filter(|it| it.reason == Reason::Outdated);
    let lease_status = store.view.agreement.lease_status();
    let of_node = node_stats::of_node(&store.view.node, lease_status.as_deref(), count_primary);
    let cluster_size =
        lease_status.map_or(routing.cluster_size, |it| it.configuration.cluster_size);
    let has_history = count_primary && Traffic::is_sampled(store.view.node.endpoint());
    wire::NodeStats {
        keys: Some(keys as i64),
        primary_keys: count_primary.then(|| primary_keys(store) as i64),
        bytes: Some(bytes as i64),
        replicas: routing.replicas().map(|replicas| replicas as i32),
        phase: Some(phase.into()),
        serving: Some(routing.is_serving() && !store.view.node.is_out_of_service()),
        keys_received: Some(store.puller.received.load(Relaxed) as i64),
        placement_id: Some(routing.current().id() as i64),
        silent: Some(silent.iter().map(Into::into).collect()),
        silent_for: Some(silent_for.map_or(0, |time| time.as_millis() as i64)),
        is_stopped: Some(!store.view.has_quorum()),
        full_disk: store.storage.disk().full().map(String::from),
        full_memory: store.storage.full_memory().map(String::from),
        has_reserve: Some(store.storage.has_reserve()),
        is_making_room: Some(store.storage.is_making_room()),
        evicted_keys: store.evictor.evicted().map(|count| count as i64),
        keeps_tombstones_for: store.clearance.holdup(),
        outdated: outdated.map(|it| format!("{}: {it}", routing.me().location)),
        side_keys: (count_primary && !silent.is_empty()).then(|| side_keys(store, &silent) as i64),
        lacks_keys: Some(
            routing.waits_for(Reason::Keys) || store.guard.hidden.check_all_keys().is_err(),
        ),
        stalled_by: Some(stalled_by.iter().map(Into::into).collect()),
        size_warnings: Some(store.large_values.warnings()),
        history: has_history.then(|| store.traffic.history(&store.storage.memory)),
        node_id: store.restart.claim().map(DirectoryClaim::id),
        node_age: store.restart.claim().map(DirectoryClaim::age),
        missing: Some(missing.iter().map(Into::into).collect()),
        cluster_size: Some(cluster_size as i32),
        is_second_store: Some(routing.is_second_store),
        waiting: routing.wait.as_ref().map(ToString::to_string),
        ..of_node
    }
}

/// Counts the keys with a value for which this node is the primary.
fn primary_keys(store: &Store) -> usize {
    let routing = store.view.routing();
    let counts = store.storage.table.census(routing.current(), routing.me());
    counts.iter().map(|count| count.keys as usize).sum()
}

/// Counts the keys with a value for which this node is the first replica that is not `silent`. Without a quorum the
/// placement cannot change, so the primaries of the other keys are still the silent members.
fn side_keys(store: &Store, silent: &BTreeSet<Location>) -> usize {
    let routing = store.view.routing();
    let replicas = routing.replicas().unwrap_or(1);
    let is_first = |point| {
        let mut owners = routing
            .current()
            .owners(Key { bytes: b"", point }, replicas);
        owners.find(|owner| !silent.contains(&owner.location)) == Some(routing.me())
    };
    store.storage.table.count(is_first)
}

/// Returns the members that may be on the other side of a network partition, or that this node is waiting for.
fn out_of_reach(store: &Store) -> BTreeSet<Location> {
    let all = [
        store.view.node.silent_members(),
        store
            .view
            .routing()
            .awaited(&[Reason::Majority, Reason::Keys])
            .to_vec(),
        Vec::from_iter(store.guard.hidden.members_away()),
    ];
    all.into_iter().flatten().collect()
}
