//! Finds out whether another node belongs to a store that was founded apart from this node's.
//!
//! That happens when a node starts without its disk, and cannot reach its former members. The two stores must not
//! merge, because each may have acknowledged writes that the other would replace. The *second store* stops instead.

use std::cmp::Ordering;

use log::warn;

use super::view::View;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{self as wire, StoreSyncClient, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::PEER_TIMEOUTS;
use crate::store::rebalance::{Doubt, RebalanceStatus, Role};

impl View {
    /// Checks the store of the node at `peer`, unless the data directory has its verdict already. Blocks for one call.
    /// The rebalance would refuse another store too, but only after this node has become a member of it.
    ///
    /// # Errors
    /// Fails if the reply shows that the peer belongs to another store.
    pub fn check_store_of(&self, peer: &Location) -> Result<(), Error> {
        if self.routing().awaits_verdict
            && let Some(theirs) = self.ask_as_stranger(peer, Some(self.node.network()))
            && self.rebalance().facts().is_of_other_store(&theirs)
        {
            return Err(Doubt::OtherStore.into());
        }
        Ok(())
    }

    /// Handles the call of [`check_store_of`](View::check_store_of) from a directory of the cluster `network`. If that
    /// is of another store, its node exits and never calls again.
    pub fn on_returning_directory(&self, theirs: &RebalanceStatus, network: &str) {
        let base = theirs
            .report
            .lineage
            .as_ref()
            .and_then(|it| it.base.as_ref());
        let mut members = base.iter().flat_map(|base| &base.members);
        let may_stop = match network == self.node.network() {
            // The operator merges the two stores.
            true if theirs.is_forced => return self.rebalance().set_second_store(false),
            true => self.has_cluster_id() && self.is_small_store(),
            false => self.may_yield_to_foreigner(),
        };
        if may_stop && members.any(|member| member.location == *self.node.location()) {
            self.stop_if_second(theirs);
        }
    }

    /// Stops serving if a member of another cluster has called, and this node has founded its own store by mistake.
    /// Blocks for one call.
    pub fn check_foreign_caller(&self) {
        if let Some(caller) = self.node.take_foreign_caller()
            && self.may_yield_to_foreigner()
            && let Some(theirs) = self.ask_as_stranger(&caller, None)
        {
            self.stop_if_second(&theirs);
        }
    }

    /// Returns true if `peer`, whose cluster has the same name, may run another store than this node does. If this
    /// node's store is the second one, it stops serving. Blocks for one call.
    pub fn is_rival(&self, peer: &Location) -> bool {
        if !self.has_cluster_id() {
            return false;
        }
        let Some(theirs) = self.ask_as_stranger(peer, None) else {
            return true;
        };
        // A directory that has only just been started may be from a store that was given up long ago.
        if theirs.report.role == Role::Witness || self.is_small_store() {
            self.stop_if_second(&theirs);
        }
        self.rebalance().facts().compare_stores(&theirs).is_some()
    }

    fn stop_if_second(&self, theirs: &RebalanceStatus) {
        let order = self.rebalance().facts().compare_stores(theirs);
        // Mutation: `order == Some(Ordering::Less)` → `order == Some(Ordering::Equal)` fails `second_store_stops`.
        if order == Some(Ordering::Less) && !self.routing().is_second_store {
            let peer = &theirs.sender.location;
            warn!("{peer} is a member of another store, to which this node's address belongs");
            self.rebalance().set_second_store(true);
        }
    }

    /// Returns true if this node may have founded its cluster by mistake. A store of three must not stop merely because
    /// one of its nodes has got an address that another cluster still remembers.
    fn may_yield_to_foreigner(&self) -> bool {
        let is_founder = self
            .agreement
            .lease_status()
            .is_some_and(|it| it.is_founder());
        is_founder && self.is_small_store() && self.node.heeds_foreign_callers()
    }

    /// Returns false if a legacy node has founded the cluster. Nodes that join it while they cannot reach each other
    /// each start a store, and those stores must merge.
    fn has_cluster_id(&self) -> bool {
        self.node.network().contains('/')
    }

    fn is_small_store(&self) -> bool {
        let status = self.agreement.lease_status();
        status.is_some_and(|it| it.configuration.voters().count() < 3)
    }

    /// Returns the status of `peer`. A node sends its whole lineage to a process that it does not know, and otherwise
    /// ignores that process's status.
    fn ask_as_stranger(&self, peer: &Location, network: Option<String>) -> Option<RebalanceStatus> {
        let stranger = ProcessId::new(self.node.location().clone(), 0);
        let mut status = self.rebalance().status_for(&stranger);
        status.sender = stranger;
        let status = wire::RebalanceStatus {
            network,
            ..(&status).into()
        };
        let dialer = self.node.dialer();
        let reply =
            dialer.call_with_timeouts(PEER_TIMEOUTS, StoreSyncClient::new, peer, |client| {
                client.rebalance_status(status.clone(), false)
            });
        reply.ok()?.status?.try_into().ok()
    }
}
