//! `Core`: one member's side of the protocol, as a pure state machine.
//!
//! Its inputs are messages, ticks, requests, frames and the progress of the disk. Its [`Output`]s must be carried out
//! in order. A link may lose, repeat or reorder messages when it breaks, so every message is safe to repeat, and both
//! sides send again what the other may lack when they are connected.
//!
//! ```text
//! Joiner --- is the first member ---> Founder --- has all reports ---> Leader
//!    `------ gets Start ------------------------------------------> Follower
//! ```
//!
//! | part | job |
//! |---|---|
//! | `leader`, `founder`, `follower` | Define the roles. |
//! | `member` | Holds what all roles have: the tail, and the outputs. |
//! | `origin` | Holds the requests that wait for replies. |

mod follower;
mod founder;
mod leader;
mod member;
mod origin;
#[cfg(test)]
mod tests;

use self::follower::Follower;
use self::founder::Founder;
use self::leader::Leader;
use self::member::Member;
use super::message::{Body, Language, Mail, Message, Process};
use crate::store::local::{Frame, Identity, Index, Recovered};

pub(crate) use self::leader::Received;
pub(super) use self::member::{Committed, Output, Refusal};
pub(crate) use self::origin::Patience;
pub(super) use self::origin::REQUEST_TICKS;

enum Role {
    /// Waits for an epoch. It reports to the first member, once it is connected to it.
    Joiner(Option<Process>),
    Founder(Founder),
    Leader(Leader),
    Follower(Follower),
}

/// `C` stands for the caller of a request. The core hands it back with the reply.
pub(super) struct Core<C> {
    member: Member<C>,
    role: Role,
}

impl<C> Core<C> {
    pub fn new(recovered: Recovered) -> Core<C> {
        Core {
            member: Member::new(recovered),
            role: Role::Joiner(None),
        }
    }

    pub fn next_output(&mut self) -> Option<Output<C>> {
        self.member.outputs.pop_front()
    }

    /// Makes this node the one that begins the epoch. A new cluster gets `identity`.
    pub fn found(&mut self, identity: Identity) {
        assert!(
            matches!(self.role, Role::Joiner(None)),
            "a node has one role in a founding"
        );
        self.role = Role::Founder(Founder::new(identity));
        self.try_to_lead();
    }

    /// Reports that this node has opened a link to the first member.
    pub fn on_dialed(&mut self, peer: Process) {
        match &mut self.role {
            Role::Joiner(first) => {
                *first = Some(peer);
                self.member.report_to(peer);
            }
            Role::Follower(follower) if follower.leader == peer => {
                follower.on_connected(&mut self.member)
            }
            // The leader has restarted, and this epoch can commit nothing more.
            Role::Follower(_) => (),
            Role::Founder(_) | Role::Leader(_) => unreachable!("the first member dials nobody"),
        }
    }

    /// Reports that another node has opened a link to this one.
    pub fn on_accepted(&mut self, peer: Process) {
        if let Role::Leader(leader) = &self.role {
            leader.on_connected(&mut self.member, peer);
        }
    }

    /// Reports that there is no link to a peer any more.
    pub fn on_disconnected(&mut self, peer: Process) {
        if let Role::Founder(founder) = &mut self.role {
            founder.forget(peer);
        }
    }

    pub fn on_message(&mut self, from: Process, message: Message) {
        let member = &mut self.member;
        match (&mut self.role, message) {
            (Role::Joiner(Some(first)), Message::Start { identity, cut }) if *first == from => {
                member.start(identity, cut);
                self.role = Role::Follower(Follower { leader: from });
            }
            (Role::Joiner(_), Message::TooLate) => member.refuse(Refusal::TooLate),
            (Role::Founder(founder), Message::Report(report)) => {
                founder.add(from, report);
                self.try_to_lead();
            }
            (Role::Leader(leader), message) => leader.on_message(member, from, message),
            (Role::Follower(follower), message) if follower.leader == from => {
                follower.on_message(member, message)
            }
            // The sender belongs to another epoch, or will repeat its report.
            _ => (),
        }
    }

    /// Reports that the disk has the start of the epoch, and all frames up to `index`.
    pub fn on_stored(&mut self, index: Index) {
        self.member.on_stored(index);
        match &mut self.role {
            Role::Leader(leader) => leader.commit(&mut self.member),
            Role::Follower(follower) => follower.acknowledge(&mut self.member),
            Role::Joiner(_) | Role::Founder(_) => unreachable!("nothing is stored between epochs"),
        }
    }

    /// Advances the time by one tick.
    pub fn tick(&mut self) {
        self.member.tick();
        match &mut self.role {
            // The first member may not have known that it is the first when the last report came.
            Role::Joiner(Some(first)) => self.member.report_to(*first),
            Role::Leader(leader) => leader.drop_abandoned(self.member.now),
            Role::Joiner(None) | Role::Founder(_) | Role::Follower(_) => (),
        }
    }

    /// Sends requests to the leader. The epoch must have begun.
    pub fn submit(&mut self, requests: impl IntoIterator<Item = (Language, Body, Patience<C>)>) {
        let (now, origin) = (self.member.now, &mut self.member.origin);
        let previous = origin.last_open();
        let add = |(language, body, patience)| origin.add(language, body, patience, now);
        let requests = Vec::from_iter(requests.into_iter().map(add));
        match &mut self.role {
            Role::Leader(leader) => leader.enqueue(leader::SEAT, requests, now),
            Role::Follower(follower) => {
                let message = Message::Requests { previous, requests };
                self.member.send(follower.leader, message);
            }
            Role::Joiner(_) | Role::Founder(_) => unreachable!("the epoch has begun"),
        }
    }

    /// Returns the number of this node's requests that have no reply yet.
    pub fn open_requests(&self) -> usize {
        self.member.origin.len()
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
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

    /// Adds the next frame to the log. `mail` has one item for each seat.
    pub fn propose(&mut self, frame: Frame, mail: Vec<Mail>) {
        let Role::Leader(leader) = &mut self.role else {
            unreachable!("only the leader makes frames");
        };
        leader.propose(&mut self.member, frame, mail);
    }

    /// Returns the index and the version of the last frame.
    pub fn end(&self) -> (Index, i64) {
        (self.member.last(), self.member.version())
    }

    fn try_to_lead(&mut self) {
        if let Role::Founder(founder) = &self.role {
            match founder.decide(self.member.report()) {
                None => (),
                Some(Ok(configuration)) => {
                    self.role = Role::Leader(Leader::start(&mut self.member, configuration))
                }
                Some(Err(refusal)) => self.member.refuse(refusal),
            }
        }
    }
}
