//! `Screen`: lets a service refuse the gossip of nodes whose release it cannot work with.

use std::sync::Arc;

use super::Node;
use crate::base::location::Location;
use crate::locator;
use crate::membership::{Gossip, Member};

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
        if has_level || !self.read(|membership| membership.fits_network(&gossip.network)) {
            return Ok(gossip);
        }
        let own = gossip
            .members
            .iter()
            .find(|it| it.location == gossip.sender);
        let generation = own.map(|it| it.generation);
        let is_sender = |member: &Member| {
            member.location == gossip.sender && generation.is_none_or(|it| it == member.generation)
        };
        // If another member has let the sender in, a refusal would only make the link to it seem cut.
        if let Err(why) = self.screen(&gossip.sender, generation)
            && !self.snapshot().live.iter().any(is_sender)
        {
            return Err(why);
        }
        Ok(gossip)
    }
}
