//! Keeps up to date what this node tells the others: its claim for the consensus, and its room for the leader.

use std::sync::Arc;

use super::{Log, State};
use crate::protocol::ranges::Ranges;
use crate::store::consensus::layout::{Claim, Index, Offer};
use crate::store::log::link::Link;
use crate::store::log::message::Message;

impl Log {
    /// Returns what this node has, for its consensus. Never blocks.
    pub fn claim(&self) -> Arc<Claim> {
        self.claim.load_full()
    }

    pub(super) fn change_offer(&self, change: impl FnOnce(&mut Offer)) {
        let (_state, mut claim) = (self.state.lock(), Claim::clone(&self.claim()));
        change(&mut claim.offer);
        self.claim.store(Arc::new(claim));
    }

    /// Publishes the core's claim, and returns true if it is new.
    pub(super) fn update_claim(&self, state: &State) -> bool {
        let claim = Claim {
            epoch: state.core.standing().epoch,
            stage: state.core.stage(&wanted(state)),
            revision: state.core.revision(),
            has_met_store: false,
            offer: self.claim.load().offer.clone(),
        };
        *self.claim.swap(Arc::new(claim.clone())) != claim
    }

    /// Tells the leader how much room this node has, unless it knows that. Returns the link that must be flushed.
    pub(super) fn update_room(&self, state: &mut State) -> Option<Arc<Link>> {
        let epoch = state.epoch.as_ref()?;
        let (seat, leader) = (epoch.seat?, epoch.layout.leader);
        let mut room = self.local.room(self.disk.as_ref());
        if room.limit.is_none() {
            (room.used, room.applied) = (0, Index::MAX);
        }
        if room == state.rooms[seat] {
            return None;
        }
        let link = state.links.get(&leader).cloned();
        if seat == leader || link.is_some() {
            state.set_room(seat, room.clone());
        }
        link.inspect(|link| link.push(Message::Room(room)))
    }
}

pub(super) fn wanted(state: &State) -> Ranges {
    let share = state
        .epoch
        .as_ref()
        .and_then(|it| Some(&it.layout.shares[it.seat?]));
    share.map_or(Ranges::NONE, |share| share.wanted.clone())
}
