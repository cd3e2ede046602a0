//! `Core`: one node's side of the protocol, as a pure state machine.
//!
//! Its inputs are configurations, messages, ticks, requests, frames and the progress of the disk. Its [`Output`]s must
//! be carried out in order. A link may lose, repeat or reorder messages when it breaks, so every message is safe to
//! repeat, and both sides send again what the other may lack when they are connected.
//!
//! ```text
//!            learns a configuration            promises a ballot
//! Sealed ---------------------------> Leader ---------------------> Sealed
//!   |  ^        that has it           Follower
//!   `--' that lacks it
//! ```
//!
//! A process begins as `Sealed`, so a restart needs no case of its own.
//!
//! | part | job |
//! |---|---|
//! | `leader`, `follower` | Define the roles that take frames. |
//! | `member` | Holds what all roles have: the tail, and the outputs. |
//! | `origin` | Holds the requests that wait for replies. |

mod follower;
mod leader;
mod member;
mod origin;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use self::follower::Follower;
use self::leader::Leader;
use self::member::Member;
use super::message::{Body, Language, Mail, Message};
use crate::protocol::ranges::Ranges;
use crate::store::consensus::configuration::ConfigurationId;
use crate::store::consensus::layout::{Index, Layout, Seat, Share, Stage};
use crate::store::local::{Checkpoint, Frame, Standing};

pub(crate) use self::leader::Received;
pub(super) use self::member::{Committed, Output};
pub(crate) use self::origin::Patience;
pub(super) use self::origin::{Fate, REQUEST_TICKS};

/// A configuration, as it concerns this process.
pub(super) struct Invitation<'a> {
    pub epoch: ConfigurationId,
    pub layout: &'a Layout,
    /// The share of this node, which may be absent, or may have restarted since.
    pub share: Option<&'a Share>,
    /// None unless this very process is a member.
    pub seat: Option<Seat>,
}

#[derive(Clone)]
enum Role {
    /// Takes no frames.
    Sealed,
    Leader(Leader),
    Follower(Follower),
}

/// `C` stands for the caller of a request. The core hands it back with the reply.
#[derive(Clone)]
pub(super) struct Core<C> {
    member: Member<C>,
    role: Role,
    /// This process's seat in the epoch, if it has taken one.
    seat: Option<Seat>,
}

impl<C> Core<C> {
    pub fn new(recovered: Checkpoint) -> Core<C> {
        Core {
            member: Member::new(recovered),
            role: Role::Sealed,
            seat: None,
        }
    }

    pub fn next_output(&mut self) -> Option<Output<C>> {
        self.member.outputs.pop_front()
    }

    pub fn standing(&self) -> &Standing {
        &self.member.standing
    }

    /// Returns what this node tells the consensus. `wanted` are its ranges on the ring.
    pub fn stage(&self, wanted: &Ranges) -> Stage {
        match (&self.role, &self.member.seal) {
            (Role::Sealed, Some(seal)) => Stage::Sealed(seal.clone()),
            (Role::Sealed, None) => Stage::Busy,
            _ if self.standing().held.covers(wanted) => Stage::Complete,
            _ => Stage::Busy,
        }
    }

    /// Returns a number that changes whenever the epoch or the [stage](Core::stage) may have.
    pub fn revision(&self) -> u64 {
        self.member.revision
    }

    /// Begins a later epoch. Returns this process's seat, unless it has none or lacks what its share needs.
    ///
    /// A member takes no request until it is [greeted](Core::greet).
    pub fn start(&mut self, invitation: &Invitation<'_>) -> Option<Seat> {
        let (member, layout) = (&mut self.member, invitation.layout);
        self.seat = member.start(invitation, self.seat.is_some());
        self.role = match self.seat {
            None => Role::Sealed,
            Some(seat) if seat == layout.leader => Role::Leader(Leader::new(layout)),
            Some(_) => Role::Follower(Follower::new(layout.leader)),
        };
        self.seat
    }

    /// Reports that the table has the start of the epoch, and passes on the greeting of the Redis port.
    pub fn greet(&mut self, greeting: Option<Body>) {
        match &mut self.role {
            Role::Leader(leader) => leader.greet(&mut self.member, greeting),
            Role::Follower(follower) => follower.greet(&mut self.member, greeting),
            Role::Sealed => (),
        }
    }

    /// Takes no more frames of this epoch. The seal is known once the disk has caught up.
    pub fn seal(&mut self) {
        match self.role {
            Role::Sealed => return,
            // Nothing after its last commit has been seen, so the cut may drop it, and every member has the rest.
            Role::Leader(_) => self.member.seal(self.member.committed),
            Role::Follower(_) => self.member.seal(self.member.last()),
        }
        // Mutation: `self.role = Role::Sealed` → `()` fails `at_every_step`.
        self.role = Role::Sealed;
    }

    pub fn is_sealed(&self) -> bool {
        matches!(self.role, Role::Sealed)
    }

    /// Reports that a link to this member has been opened, or has ended.
    pub fn on_link(&mut self, peer: Seat, is_open: bool) {
        match &mut self.role {
            Role::Leader(leader) => leader.on_link(&mut self.member, peer, is_open),
            Role::Follower(follower) if is_open => follower.repeat(&mut self.member),
            Role::Follower(_) | Role::Sealed => (),
        }
    }

    /// Takes a message of the present epoch.
    pub fn on_message(&mut self, from: Seat, message: Message) {
        match &mut self.role {
            Role::Leader(leader) => leader.on_message(&mut self.member, from, message),
            Role::Follower(follower) => follower.on_message(&mut self.member, message),
            Role::Sealed => (),
        }
    }

    /// Reports that the disk has synced this many further records.
    pub fn on_stored(&mut self, records: usize) {
        self.member.on_stored(records);
        match &mut self.role {
            Role::Leader(leader) => leader.commit(&mut self.member),
            Role::Follower(follower) => follower.acknowledge(&mut self.member),
            Role::Sealed => (),
        }
    }

    /// Asks for a checkpoint, unless one is being written.
    pub fn checkpoint(&mut self) {
        if !self.is_checkpointing() {
            self.member.checkpoint(self.standing().clone());
        }
    }

    pub fn is_checkpointing(&self) -> bool {
        !self.member.checkpoints.is_empty()
    }

    /// Reports that the disk has the oldest open checkpoint.
    pub fn on_checkpointed(&mut self) {
        self.member.on_checkpointed();
    }

    /// Reports that the table has every key of these ranges. The node claims them once they are on its disk.
    pub fn on_copied(&mut self, ranges: &Ranges) {
        let mut standing = self.standing().clone();
        standing.held |= ranges;
        self.member.checkpoint(standing);
    }

    /// Prepares a sealed node for a copy of a log that ends with this frame. A shorter log of its own is void then.
    pub fn prepare_copy(&mut self, until: Index, closed: &Ranges) {
        assert!(self.is_sealed(), "a node that takes frames moves ranges");
        if self.member.last() < until {
            self.member.renounce(closed);
        }
    }

    /// Rule 7. Reports that the table has these ranges as of the last commit of `source`, and adds its tail.
    pub fn adopt(&mut self, ranges: &Ranges, source: Checkpoint, (until, is_sure): (Index, bool)) {
        assert!(self.is_sealed(), "a node that takes frames moves ranges");
        self.member.adopt(ranges, source, until, is_sure);
    }

    /// Returns the end of this node's log.
    pub fn end(&self) -> Checkpoint {
        self.member.end(self.standing().clone())
    }

    /// Advances the time by one tick.
    pub fn tick(&mut self) {
        self.member.tick();
        if let Role::Leader(leader) = &mut self.role {
            leader.drop_abandoned(self.member.now);
        }
    }

    /// Returns the members for which a frame or a request has been waiting since before the last tick.
    pub fn laggards(&self) -> Vec<Seat> {
        match &self.role {
            Role::Leader(leader) => leader.laggards(&self.member),
            Role::Follower(follower) if self.member.origin.is_stalled(self.member.now) => {
                vec![follower.leader]
            }
            Role::Follower(_) | Role::Sealed => Vec::new(),
        }
    }

    /// Takes requests. They go to the leader with the next [`send`](Core::send), link or epoch.
    pub fn submit(&mut self, requests: impl IntoIterator<Item = (Language, Body, Patience<C>)>) {
        let (now, origin) = (self.member.now, &mut self.member.origin);
        for (language, body, patience) in requests {
            origin.add(language, body, patience, now);
        }
    }

    /// Sends the new requests, if there is a leader.
    pub fn send(&mut self) {
        match &mut self.role {
            _ if !self.member.origin.has_new() => (),
            Role::Leader(leader) => leader.take_own(&mut self.member),
            Role::Follower(follower) => follower.forward(&mut self.member),
            Role::Sealed => (),
        }
    }

    /// Returns the last frame that this node has.
    pub fn last(&self) -> Index {
        self.member.last()
    }

    /// Gives up all requests whose callers are waiting.
    pub fn give_up(&mut self) {
        let callers = self.member.origin.give_up_limited();
        self.member
            .outputs
            .extend(callers.into_iter().map(Output::GiveUp).chain([Output::Gap]));
    }

    /// Returns the number of this node's requests that have no reply yet.
    pub fn open_requests(&self) -> usize {
        self.member.origin.len()
    }

    /// Lets only the requests that free memory run, or all of them again.
    pub fn set_making_room(&mut self, is_making_room: bool) {
        if let Role::Leader(leader) = &mut self.role {
            leader.is_making_room = is_making_room;
        }
    }

    /// Returns true if this node leads, has requests to run, and may make a frame.
    pub fn has_work(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.has_work(&self.member))
    }

    /// Returns the next requests to run, in order. This node must [have work](Core::has_work).
    pub fn take_requests(&mut self) -> Vec<Received> {
        let Role::Leader(leader) = &mut self.role else {
            unreachable!("only the leader has work");
        };
        leader.take_requests(&self.member)
    }

    /// Adds the next frame of this epoch to the log, as one slice for each seat. Returns false if the log is sealed.
    pub fn propose(&mut self, slices: Vec<(Arc<Frame>, Mail)>) -> bool {
        let Role::Leader(leader) = &mut self.role else {
            return false;
        };
        leader.propose(&mut self.member, slices);
        true
    }
}
