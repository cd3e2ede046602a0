//! `Screen`: lets a service refuse the gossip of nodes whose release it cannot work with.

use std::sync::Arc;

use super::Node;
use crate::base::location::Location;
use crate::locator;
use crate::membership::{Gossip, Member};

pub(crate) trait Screen: Send + Sync {
    /// Returns the level that this node states in its gossip, if any.
    fn feature_level(&self) -> Option<i32>;
    /// Returns true if a message that states this level may introduce members that lack some of the service's features.
    fn is_lower(&self, level: Option<i32>) -> bool;
    /// Checks a process whose message states no level. Without a `generation`, the message counts as coming from the
    /// last process at that address. The error says why it is refused. May block for a few calls.
    fn check_peer(&self, peer: &Location, generation: Option<i64>) -> Result<(), String>;
    /// Prepares the cluster for new members with a lower level, of which `peer` has told this node. The error says
    /// why they cannot be admitted yet. May block for a few calls.
    fn lower_level(&self, peer: &Location, level: Option<i32>) -> Result<(), String>;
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

    /// Applies [`Screen::lower_level`] if a message states a [lower](Screen::is_lower) level, and would add members.
    /// The sender and the live `processes` that the message names are given by their locations and generations.
    ///
    /// A member has screened its newcomers itself. Doing so again could wait for the rebalance that they have begun.
    pub(crate) fn screen_newcomers<'a>(
        &self,
        sender: (&'a Location, i64),
        level: Option<i32>,
        mut processes: impl Iterator<Item = (&'a Location, i64)>,
    ) -> Result<(), String> {
        let Some(screen) = self.shared.screen.get().filter(|it| it.is_lower(level)) else {
            return Ok(());
        };
        let members = self.snapshot();
        let is_member = |(location, generation): (&Location, i64)| {
            let is_same_or_later =
                |it: &Member| it.location == *location && it.generation >= generation;
            location == self.location() || members.live.iter().any(is_same_or_later)
        };
        if is_member(sender) || processes.all(is_member) {
            return Ok(());
        }
        screen.lower_level(sender.0, level)
    }

    /// Applies [`Screen::lower_level`] to a node that states a lower level and asks for a vote. Gossip may still list
    /// such a node, although the service has gone on without it.
    pub(crate) fn screen_voter(&self, peer: &Location, level: Option<i32>) -> Result<(), String> {
        let screen = self.shared.screen.get().filter(|it| it.is_lower(level));
        screen.map_or(Ok(()), |screen| screen.lower_level(peer, level))
    }

    /// Decodes a peer's gossip. An error says why it must not be merged.
    pub(super) fn decode_gossip(&self, encoded: locator::Gossip) -> Result<Gossip, String> {
        let level = encoded.feature_level;
        let gossip = Gossip::try_from(encoded)?;
        let is_lower = self
            .shared
            .screen
            .get()
            .is_some_and(|it| it.is_lower(level));
        if !is_lower || !self.read(|membership| membership.fits_network(&gossip.network)) {
            return Ok(gossip);
        }
        let own = gossip
            .members
            .iter()
            .find(|it| it.location == gossip.sender);
        let generation = own.map(|it| it.generation);
        if level.is_none() {
            self.screen_sender(&gossip, generation)?;
        }
        let live = gossip.members.iter().filter(|it| it.status.is_live());
        let processes = live.map(|it| (&it.location, it.generation));
        self.screen_newcomers((&gossip.sender, generation.unwrap_or(0)), level, processes)?;
        Ok(gossip)
    }

    fn screen_sender(&self, gossip: &Gossip, generation: Option<i64>) -> Result<(), String> {
        let is_sender = |member: &Member| {
            member.location == gossip.sender && generation.is_none_or(|it| it == member.generation)
        };
        // If another member has let the sender in, a refusal would only make the link to it seem cut.
        if let Err(why) = self.screen(&gossip.sender, generation)
            && !self.snapshot().live.iter().any(is_sender)
        {
            return Err(why);
        }
        Ok(())
    }
}
