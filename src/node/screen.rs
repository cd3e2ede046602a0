//! `Screen`: lets a service refuse the gossip of nodes whose release it cannot work with.

use std::sync::Arc;

use super::Node;
use crate::base::location::Location;
use crate::locator;
use crate::membership::Gossip;

pub(crate) trait Screen: Send + Sync {
    /// Returns the level that this node states in its gossip.
    fn feature_level(&self) -> i32;
    /// Checks a process whose message states no level. Without a `generation`, the message counts as coming from the
    /// last process at that address. The error says why it is refused. May block for a few calls.
    fn check_peer(&self, peer: &Location, generation: Option<i64>) -> Result<(), String>;
}

impl Node {
    /// Call this before the node serves calls.
    pub(crate) fn set_screen(&self, screen: Arc<dyn Screen>) {
        self.shared.screen.get_or_init(|| screen);
    }

    /// Applies [`Screen::check_peer`], if the service has a screen.
    pub(crate) fn screen(&self, peer: &Location, generation: Option<i64>) -> Result<(), String> {
        let screen = self.shared.screen.get();
        screen.map_or(Ok(()), |screen| screen.check_peer(peer, generation))
    }

    /// Decodes a peer's gossip. An error says why it must not be merged.
    pub(super) fn decode_gossip(&self, encoded: locator::Gossip) -> Result<Gossip, String> {
        let has_level = encoded.feature_level.is_some();
        let gossip = Gossip::try_from(encoded)?;
        if !has_level && self.read(|membership| membership.fits_network(&gossip.network)) {
            let own = gossip
                .members
                .iter()
                .find(|it| it.location == gossip.sender);
            self.screen(&gossip.sender, own.map(|it| it.generation))?;
        }
        Ok(gossip)
    }
}
