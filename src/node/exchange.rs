//! Handles exchanges of member records that peers or the store start, rather than the driver.

use super::Node;
use super::health::HealthNews;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::locator::{self, TLocatorSyncClient};
use crate::membership::{Gossip, config};

impl Node {
    /// Replies to an `exchange` call. If this node does not have the cluster time yet, it first asks
    /// the sender for it, which blocks for one call.
    ///
    /// # Errors
    /// Fails if the gossip is malformed, or if the request for the time fails.
    pub(crate) fn on_exchange(&self, gossip: locator::Gossip) -> thrift::Result<locator::Gossip> {
        let activity = &self.shared.activity;
        activity.add_received(&gossip);
        let news = HealthNews::of(&gossip);
        let (gossip, refusal) = self.decode_gossip(gossip)?;
        let sender = gossip.sender.clone();
        if refusal.is_none() {
            self.note_caller(&gossip);
        }
        self.take_time(&gossip.sender).map_err(|e| e.to_string())?;
        let reply =
            self.merge_with_news(news, |membership, now| membership.on_exchange(now, gossip));
        let mut reply = locator::Gossip {
            review: self.review_hint().map(Into::into),
            verdict: self.verdict_for(&sender),
            ..self.encode_gossip(&reply)
        };
        reply.network = refusal.or(reply.network);
        activity.add_sent(&reply);
        Ok(reply)
    }

    /// Makes the node remember a caller from another cluster, which may have known an earlier process at this location.
    pub(crate) fn heed_foreign_callers(&self) {
        self.shared.state.lock().heeds_foreign_callers = true;
    }

    pub(crate) fn heeds_foreign_callers(&self) -> bool {
        self.shared.state.lock().heeds_foreign_callers
    }

    fn note_caller(&self, gossip: &Gossip) {
        let mut state = self.shared.state.lock();
        if state.heeds_foreign_callers && !state.membership.fits_network(&gossip.network) {
            state.foreign_caller = Some(gossip.sender.clone());
        }
    }

    /// Returns the latest member of another cluster that has called this node, and forgets it.
    pub(crate) fn take_foreign_caller(&self) -> Option<Location> {
        self.shared.state.lock().foreign_caller.take()
    }

    /// Exchanges all member records with `location`, and waits until the ring reflects them. Returns
    /// false if the ring was not updated in time. Blocks for at most three call timeouts.
    ///
    /// # Errors
    /// Returns an [`Error`] that names the location if a call fails.
    pub(crate) fn push_pull(&self, location: &Location) -> Result<bool, Error> {
        self.take_time(location)?;
        let gossip = self.full_state();
        let timeout = config::CALL_TIMEOUT;
        let reply = self.call(timeout, location, |peer| peer.exchange(gossip))?;
        self.on_exchange(reply)
            .map_err(|e| Error::Remote(location.clone(), e))?;
        Ok(self.wait_until_published(timeout))
    }

    /// Returns all member records, as the reply to `members`.
    pub(crate) fn full_state(&self) -> locator::Gossip {
        let state = self.shared.state.lock();
        let (gossip, joins) = (state.membership.full_state(), state.joins.clone());
        drop(state);
        self.encode_gossip(&Gossip { joins, ..gossip })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::endpoint::BindOptions;

    #[test]
    fn a_node_is_no_entry_point_before_it_has_looked_for_a_peer() {
        let node = Node::bind(&BindOptions::at(0..=0), "test").unwrap();
        assert_eq!(node.full_state().joins, Some(node.location().into()));
    }
}
