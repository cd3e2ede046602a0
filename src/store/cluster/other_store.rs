//! Asks a node whether it belongs to a store that was founded apart from this node's.
//!
//! That happens when a node starts without its disk, and cannot reach its former members. The two stores must not
//! merge, because each may have acknowledged writes that the other would replace.

use std::cmp::Ordering;

use log::warn;

use super::view::View;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::PEER_TIMEOUTS;
use crate::store::rebalance::{Doubt, RebalanceStatus};

impl View {
    /// Checks the store of the node at `peer`, unless the data directory has its verdict already. Blocks for one call.
    /// The rebalance would refuse another store too, but only after this node has become a member of it.
    ///
    /// # Errors
    /// Fails if the reply shows that the peer belongs to another store.
    pub fn check_store_of(&self, peer: &Location) -> Result<(), Error> {
        if self.routing().awaits_verdict
            && let Some(theirs) = self.ask_as_stranger(peer)
            && self.rebalance().facts().is_of_other_store(&theirs)
        {
            return Err(Doubt::OtherStore.into());
        }
        Ok(())
    }

    /// Returns true if `peer` may run another store than this node does. If this node's store is the one that was
    /// founded by mistake, it stops serving. Blocks for one call.
    pub fn is_rival(&self, peer: &Location) -> bool {
        let Some(theirs) = self.ask_as_stranger(peer) else {
            return true;
        };
        let order = self.rebalance().facts().compare_stores(&theirs);
        // Mutation: `order == Some(Ordering::Less)` → `order == Some(Ordering::Equal)` fails `second_store_stops`.
        if order == Some(Ordering::Less) && !self.routing().is_second_store {
            warn!("{peer} is a member of another store, to which this node's address belongs");
            self.rebalance().on_second_store();
        }
        order.is_some()
    }

    /// Returns the status of `peer`. A node sends its whole lineage to a process that it does not know, and otherwise
    /// ignores that process's status.
    fn ask_as_stranger(&self, peer: &Location) -> Option<RebalanceStatus> {
        let stranger = ProcessId::new(self.node.location().clone(), 0);
        let mut status = self.rebalance().status_for(&stranger);
        status.sender = stranger;
        let dialer = self.node.dialer();
        let reply =
            dialer.call_with_timeouts(PEER_TIMEOUTS, StoreSyncClient::new, peer, |client| {
                client.rebalance_status((&status).into(), false)
            });
        reply.ok()?.status?.try_into().ok()
    }
}
