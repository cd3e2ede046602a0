//! `StoreHandler`: serves the store over Thrift. It extends the locator service in the same way as a
//! user-defined service would.

mod fast_path;
mod large_calls;
mod methods;
mod monitoring;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use log::info;

use self::fast_path::FastCalls;
use self::monitoring::VisibleStore;
use crate::auth::Right;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::membership::{Event, EventKind};
use crate::node::endpoint::Endpoint;
use crate::node::{Node, Vitals};
use crate::protocol::SERVICE;
use crate::protocol::placement::ProcessId;
use crate::rpc::dispatch::FastPath;
use crate::service::handler::{BaseHandler, LocatorHandler, service_chain};
use crate::service::http::Source;
use crate::store::cluster::survey::{check_protocols, survey};
use crate::store::consensus::Host;
use crate::store::rebalance_driver::handoff::leave_and_hand_off;
use crate::store::store::Store;
use crate::store::threads::Threads;
use crate::store::thrift::rights;

/// The Thrift handler of a store node. Cloning it is cheap, and all clones share the same store.
#[derive(Clone)]
pub struct StoreHandler {
    store: Arc<Store>,
    threads: Arc<Threads>,
}

impl Deref for StoreHandler {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.store
    }
}

impl StoreHandler {
    /// Creates a handler that serves `store`.
    pub fn new(store: Store) -> StoreHandler {
        StoreHandler {
            store: Arc::new(store),
            threads: Arc::default(),
        }
    }

    /// Returns a sentence that describes what would be lost if the process exited now.
    pub fn at_risk(&self) -> String {
        let keys = counted(self.storage.table.keys(), "key");
        match self.view.routing().replicas() {
            Some(1) | None => format!("no other node holds the {keys} here"),
            Some(replicas) => {
                format!(
                    "{keys} will be missing one of {replicas} replicas until the cluster has rebalanced"
                )
            }
        }
    }
}

impl BaseHandler for StoreHandler {
    fn endpoint(&self) -> &Endpoint {
        self.view.node.endpoint()
    }

    fn service_types(&self) -> Vec<String> {
        service_chain(&["locator.Base", "locator.Locator", SERVICE])
    }

    fn oneway_methods(&self) -> Vec<String> {
        service_chain(&["put"])
    }

    fn local_methods(&self) -> Vec<String> {
        service_chain(&["retire"])
    }

    fn member_methods(&self) -> Vec<String> {
        service_chain(&[
            "replicate",
            "wait_until_finished",
            "recall_writes",
            "fetch_as_owner",
            "report",
            "rebalance_status",
            "pull",
            "pull_writes",
            "deliver",
            "finish_writes",
            "clear_tombstones",
            "vet",
            "evict",
            "idle_times",
            "mark_committed",
            "open_link",
            "ask",
            "claim_address",
        ])
    }

    fn method_rights(&self) -> &[(Right<'static>, &str)] {
        &rights::METHODS
    }

    fn fast_path(&self) -> Option<Arc<dyn FastPath>> {
        Some(Arc::new(FastCalls {
            store: self.clone(),
        }))
    }

    fn debug(&self) {
        self.view.node.debug();
        let (keys, bytes) = (
            counted(self.storage.table.keys(), "key"),
            self.storage.table.bytes(),
        );
        let routing = self.view.routing();
        let (placement_id, phase) = (routing.current().id(), routing.phase());
        info!("{keys} in {bytes} bytes, placement {placement_id:x} {phase:?}");
    }
}

impl LocatorHandler for StoreHandler {
    fn node(&self) -> &Node {
        &self.view.node
    }

    fn may_join(&self, peer: &Location) -> Result<(), Error> {
        let dialer = self.view.node.dialer();
        // A failure is ignored here: joining detects an unreachable peer later, and legacy nodes have no `stats`.
        let stats = dialer.call(StoreSyncClient::new, peer, |peer| peer.stats(false));
        let Ok(stats) = stats else {
            return Ok(());
        };
        check_protocols(
            &self.view.node,
            &survey(&self.view.node, SERVICE, &[peer.clone()].into()),
        )?;
        // A node without a directory would take over the vote of an absent member, and lose it at its next restart.
        // Mutation: `stats.cluster_size > Some(1)` → `false` fails `rules_out_nodes`.
        if stats.cluster_size > Some(1) && !self.storage.disk().is_durable() {
            return Err(Error::Usage(format!(
                "cannot join {peer}: its cluster keeps its keys on disk, so every member needs a data directory. \
                 Start this node with --data DIR"
            )));
        }
        let replicas = stats.replicas.map(|replicas| replicas as usize);
        self.exchange.check_replicas(peer, replicas)
    }

    fn vitals(&self) -> Vitals {
        Vitals {
            sync_time: self.storage.disk().measure_sync_time(),
            is_transferring: self.throttle.is_transferring(),
            has_spare_room: self.storage.disk().has_spare_room(),
        }
    }

    fn can_spare_member(&self, member: &Location) -> bool {
        let ring = self.view.node.ring();
        let others = ring.len() - usize::from(ring.contains(member));
        let status = self.view.agreement.lease_status();
        if status.is_some_and(|it| it.configuration.is_too_few(others)) {
            return false;
        }
        self.view
            .routing()
            .can_spare(member, |other| ring.contains(other))
    }

    fn source(&self) -> Arc<dyn Source> {
        Arc::new(VisibleStore::new(self.store.clone()))
    }

    fn joined(&self, bootstrapped: bool) {
        let has_called = self.restart.call_members_if_forced();
        // The generation also changes if the node has adopted a different time since the store was created.
        let has_new_generation = self.view.routing().me().generation != self.view.node.generation();
        // A joining node that seemed to be alone could start a store beside the one that it joins.
        // Mutation: `!bootstrapped` → `false` fails `before_it_has_applied_the_members`.
        if !bootstrapped || has_called || has_new_generation {
            self.view.node.wait_until_published(Duration::from_secs(10));
            self.members.update_rebalance();
        }
        let is_new = bootstrapped && !self.restart.is_returning();
        if is_new && self.view.routing().required_size() == 0 {
            self.restart.bootstrap();
        }
        self.consensus
            .begin(ProcessId::from(&self.view.node.snapshot().own), is_new);
        self.view.rebalance().mark_joined();
        self.threads.start(&self.store);
    }

    fn ring_changed(&self, changes: &[Event]) {
        self.members.update_rebalance();
        self.legacy.update_doubts();
        // Close connections only after the update, so that an interrupted call does not retry the same node.
        for change in changes {
            if change.kind == EventKind::Down {
                self.peers.close_connections(&change.location);
            }
        }
    }

    fn declare_member_gone(&self, location: &Location) -> bool {
        self.members.declare_gone(location) | self.view.node.declare_gone(location)
    }

    fn cleanup(&self) {
        self.transactions.delete_records();
        leave_and_hand_off(
            &self.view,
            &self.storage,
            &self.legacy,
            &self.members,
            &self.source,
        );
        // The commands in progress need the store for their results. Without its result, a pop loses its item.
        if let Some(port) = self.view.node.endpoint().redis_server.get() {
            // Mutation: `port.wait_for_connections()` → `()` fails `has_handed_over_its_keys_still`.
            port.wait_for_connections();
        }
    }

    fn stopped(&self) {
        self.view.stop();
        self.coordinator.notices.stop();
        self.peers.cancel_pulls();
        // A thread that is saving a vote may never return from a failed disk.
        if self.storage.disk().failure().is_none() {
            self.consensus.say_goodbye();
            self.threads.join();
        }
        self.storage.disk().close();
    }
}
