//! `Follower`: a member that stores and commits what the leader sends.

use super::member::Member;
use crate::store::consensus::layout::Seat;
use crate::store::log::message::{Body, Message};

#[derive(Clone)]
pub(super) struct Follower {
    pub leader: Seat,
    /// None until the table has the start of the epoch.
    hello: Option<Message>,
}

impl Follower {
    pub fn new(leader: Seat) -> Follower {
        let hello = None;
        Follower { leader, hello }
    }

    pub fn greet<C>(&mut self, member: &mut Member<C>, greeting: Option<Body>) {
        self.hello = Some(Message::Hello(greeting));
        self.repeat(member);
    }

    /// Sends all that the leader may lack, because it is new or a link has ended.
    pub fn repeat<C>(&self, member: &mut Member<C>) {
        self.acknowledge(member);
        if let Some(hello) = &self.hello {
            member.send(self.leader, hello.clone());
            let (previous, requests) = (0, member.origin.send_all());
            member.send(self.leader, Message::Requests { previous, requests });
        }
    }

    /// Sends the requests that are new.
    pub fn forward<C>(&self, member: &mut Member<C>) {
        if self.hello.is_some() {
            let (previous, requests) = member.origin.send_new();
            member.send(self.leader, Message::Requests { previous, requests });
        }
    }

    pub fn acknowledge<C>(&self, member: &mut Member<C>) {
        if let Some(index) = member.stored {
            member.send(self.leader, Message::Stored(index));
        }
    }

    pub fn on_message<C>(&self, member: &mut Member<C>, message: Message) {
        match message {
            Message::Append(slice) if slice.frame.index == member.last() + 1 => {
                // Mutation: `member.append(slice)` → `member.append(slice); member.commit_until(member.last())`
                // fails `serializable_log`.
                member.append(slice)
            }
            Message::Committed(index) => {
                assert!(
                    index <= member.committed || Some(index) <= member.stored,
                    "a frame commits only after every member has stored it"
                );
                member.commit_until(index);
            }
            // A repeated slice is known already. A slice after a gap comes again over the next link.
            _ => (),
        }
    }
}
