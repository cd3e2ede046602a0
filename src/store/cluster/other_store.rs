//! Asks a node whether it belongs to a store that was founded without this node's data directory.
//!
//! The rebalance would refuse such a store too, but only after this node has become a member of it.

use super::view::View;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::PEER_TIMEOUTS;
use crate::store::rebalance::{Doubt, RebalanceStatus};

impl View {
    /// Checks the store of the node at `peer`, unless the data directory has its verdict already. Blocks for one call.
    ///
    /// # Errors
    /// Fails if the reply shows that the peer belongs to another store.
    pub fn check_store_of(&self, peer: &Location) -> Result<(), Error> {
        if !self.routing().awaits_verdict {
            return Ok(());
        }
        // A peer sends its whole lineage to a process that it does not know, and otherwise ignores the status.
        let stranger = ProcessId::new(self.node.location().clone(), 0);
        let mut status = self.rebalance().status_for(&stranger);
        status.sender = stranger;
        let dialer = self.node.dialer();
        let reply =
            dialer.call_with_timeouts(PEER_TIMEOUTS, StoreSyncClient::new, peer, |client| {
                client.rebalance_status((&status).into(), false)
            });
        if let Ok(reply) = reply
            && let Ok(theirs) = RebalanceStatus::try_from(reply.status.unwrap_or_default())
            && self.rebalance().facts().is_of_other_store(&theirs)
        {
            return Err(Doubt::OtherStore.into());
        }
        Ok(())
    }
}
