//! Takes the log from one epoch to the next: follows the consensus, and tells it what this node has.

use std::sync::Arc;

use super::reports::wanted;
use super::{Log, State};
use crate::base::error::Error;
use crate::protocol::ranges::Ranges;
use crate::store::consensus::LeaseStatus;
use crate::store::consensus::barrier::{Obstacle, SealedCopy};
use crate::store::consensus::configuration::ConfigurationId;
use crate::store::consensus::layout::{Index, Position, Stage};
use crate::store::local::{Checkpoint, Epoch, Room};
use crate::store::log::core::Invitation;

const ONLY_COPIES: &str = "this node was declared gone, and may have the only copies of some keys, so it does not \
    join. If it has a data directory, open a copy with --restore-as NAME, move the keys that you need with storedump \
    and storeload, and start the node with an empty directory";

/// What the mover must do next.
pub(crate) enum Chore {
    /// Copy these ranges while the epoch runs.
    Move(Ranges),
    CopySealed(SealedCopy),
    /// Drop the ranges that this node does not hold.
    Tidy,
}

impl Log {
    /// Acts on the latest result of the consensus: begins its epoch, or seals the present one. Returns true if this
    /// call has begun an epoch.
    pub fn follow_consensus(self: &Arc<Self>) -> bool {
        let (mut begun, mut ended, mut is_refused) = (None, None, false);
        self.step(|state| {
            // The status is read under the lock, so that a slower thread cannot bring an older one.
            let Some(status) = self.agreement.lease_status() else {
                return;
            };
            if has_only_copies(state, &status) {
                return is_refused = true;
            } else if state
                .epoch
                .as_ref()
                .is_none_or(|it| it.id < status.configuration.id)
            {
                ended = state.epoch.clone();
                begun = self.begin(state, &status);
            }
            let has_withdrawn = state.epoch.as_ref().is_some_and(|it| it.me != status.me);
            if status.has_promised || has_withdrawn {
                state.core.seal();
            }
            state.copy = match &status.obstacle {
                Some(Obstacle::Copies(copies)) => {
                    copies.iter().find(|it| it.to == status.voter).cloned()
                }
                _ => None,
            };
        });
        if is_refused {
            self.fail(Error::Data(ONLY_COPIES.into()));
            return false;
        }
        self.has_chore.notify_all();
        let Some(epoch) = begun else {
            return false;
        };
        let former = ended.iter().flat_map(|it| it.locations());
        former
            .filter(|at| epoch.locations().all(|it| it != *at))
            .for_each(|at| self.holders.hang_up(at));
        if let Some(seat) = epoch.seat.filter(|seat| *seat != epoch.layout.leader) {
            self.spawn("log", move |log| log.follow(&epoch, seat));
        }
        true
    }

    fn begin(&self, state: &mut State, status: &LeaseStatus) -> Option<Arc<Epoch>> {
        let (configuration, me) = (&status.configuration, status.me.clone());
        let (layout, known) = (configuration.layout.as_ref()?, state.core.standing().epoch);
        if known >= Some((layout.identity, configuration.id)) {
            // This process has restarted within the epoch. It only takes part in its barrier.
            let epoch = Arc::new(Epoch::new(configuration, me, None));
            if known == Some((layout.identity, configuration.id)) {
                self.local.resume(epoch.clone());
                state.epoch = Some(epoch);
            }
            return None;
        }
        let members = configuration.members.iter().zip(&layout.shares);
        let mut shares = members.chain(configuration.absent.iter().zip(&layout.absent));
        let share = shares.find(|(node, _)| node.voter == status.voter);
        self.local.end(state.epoch.as_deref(), layout.cut);
        let seat = state.core.start(&Invitation {
            epoch: configuration.id,
            layout,
            share: share.map(|(_, share)| share),
            seat: configuration.seat_of(&me),
        });
        state.rooms = vec![Room::default(); layout.shares.len()];
        std::mem::take(&mut state.links)
            .values()
            .for_each(|link| link.close());
        self.holders.close_idle();
        state.epoch = Some(Arc::new(Epoch::new(configuration, me, seat)));
        state.epoch.clone()
    }

    /// Waits until the mover has something to do, unless the log stops. `tidied` is the last epoch that it has tidied.
    pub fn next_chore(&self, tidied: Option<ConfigurationId>) -> Option<(Arc<Epoch>, Chore)> {
        let (mut state, mut chore) = (self.state.lock(), None);
        self.has_chore.wait_while(&mut state, |state| {
            chore = state.epoch.clone().zip(find_chore(state, tidied));
            chore.is_none() && !self.stopped.is_requested()
        });
        drop(state);
        self.deliver();
        chore.filter(|_| !self.stopped.is_requested())
    }

    /// Reports that the table has every key of these ranges.
    pub fn on_copied(&self, epoch: &Epoch, ranges: &Ranges) {
        self.step_in(epoch, |state| state.core.on_copied(ranges));
    }

    /// Begins the copy of a sealed log that ends with this frame.
    pub fn prepare_copy(&self, epoch: &Epoch, until: Index) {
        self.step_in(epoch, |state| state.core.prepare_copy(until, &epoch.closed));
    }

    /// Ends that copy. The table has these ranges as of the last commit of `source`.
    pub fn adopt(&self, epoch: &Epoch, ranges: &Ranges, source: Checkpoint, until: (Index, bool)) {
        self.step_in(epoch, |state| state.core.adopt(ranges, source, until));
    }

    /// Has a snapshot written soon.
    pub fn checkpoint(&self) {
        self.step(|state| state.core.checkpoint());
    }

    /// Returns the end of this node's log.
    pub fn end(&self) -> Checkpoint {
        self.state.lock().core.end()
    }
}

/// Returns true if the next epoch would replace keys that no member has.
fn has_only_copies(state: &State, status: &LeaseStatus) -> bool {
    let (standing, configuration) = (state.core.standing(), &status.configuration);
    let (Some((_, epoch)), Some(layout)) = (standing.epoch, &configuration.layout) else {
        return false;
    };
    let end = Position {
        epoch,
        index: state.core.last(),
    };
    !standing.held.is_empty()
        && layout
            .losses
            .are_held_by(status.voter, end, configuration.id.era)
}

fn find_chore(state: &State, tidied: Option<ConfigurationId>) -> Option<Chore> {
    let (epoch, core) = (state.epoch.as_ref()?, &state.core);
    let (wanted, held) = (wanted(state), &core.standing().held);
    match core.stage(&wanted) {
        _ if core.is_checkpointing() => None,
        Stage::Sealed(seal) => {
            // A short log still names the ranges that the copy is about to replace.
            let is_void =
                |copy: &SealedCopy| copy.until.is_some_and(|(until, _)| seal.last < until);
            let is_open = |copy: &SealedCopy| is_void(copy) || !held.covers(&copy.ranges);
            state.copy.clone().filter(is_open).map(Chore::CopySealed)
        }
        Stage::Busy if !core.is_sealed() => Some(Chore::Move(&wanted - held)),
        Stage::Complete
            if epoch.layout.is_settled() && !wanted.is_empty() && tidied != Some(epoch.id) =>
        {
            Some(Chore::Tidy)
        }
        Stage::Busy | Stage::Complete => None,
    }
}
