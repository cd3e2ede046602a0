//! Exchanges of records that the driver has not asked for: those of callers, and those of the store.

use super::Node;
use crate::error::Error;
use crate::location::Location;
use crate::locator::{self, TLocatorSyncClient};
use crate::membership::{Gossip, config};

impl Node {
    /// Replies to an `exchange`. Blocks for one call while this node has not the network's time.
    ///
    /// # Errors
    /// The gossip is malformed, or that call fails.
    pub(crate) fn on_exchange(&self, gossip: locator::Gossip) -> thrift::Result<locator::Gossip> {
        let activity = &self.shared.activity;
        activity.add_received(&gossip);
        let gossip = Gossip::try_from(gossip)?;
        self.take_time(&gossip.sender).map_err(|e| e.to_string())?;
        let reply = self.decide(|membership, now| membership.on_exchange(now, gossip));
        let reply = locator::Gossip::from(&reply);
        activity.add_sent(&reply);
        Ok(reply)
    }

    /// Exchanges all records with `location`, and waits until the ring accounts for them.
    /// Returns whether it does. Blocks for three timeouts of a call at most.
    ///
    /// # Errors
    /// See [`Error`]; it names the location.
    pub(crate) fn push_pull(&self, location: &Location) -> Result<bool, Error> {
        self.take_time(location)?;
        let gossip = self.full_state();
        let timeout = config::CALL_TIMEOUT;
        let reply = self.call(timeout, location, |peer| peer.exchange(gossip))?;
        self.on_exchange(reply)
            .map_err(|e| Error::Remote(location.clone(), e))?;
        Ok(self.wait_until_published(timeout))
    }

    /// All records, as `members` returns them.
    pub(crate) fn full_state(&self) -> locator::Gossip {
        let state = self.shared.state.lock();
        let (gossip, joins) = (state.membership.full_state(), state.joins.clone());
        drop(state);
        locator::Gossip::from(&Gossip { joins, ..gossip })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::BindOptions;

    #[test]
    fn a_node_is_no_entry_point_before_it_has_looked_for_a_peer() {
        let node = Node::bind(&BindOptions::at(0..=0), "test").unwrap();
        assert_eq!(node.full_state().joins, Some(node.location().into()));
    }
}
