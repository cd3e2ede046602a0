//! `Follower`: a member that stores and commits what the leader sends.

use super::member::Member;
use crate::store::log::message::{Message, Process};

pub(super) struct Follower {
    pub leader: Process,
}

impl Follower {
    /// Sends again what the last link may have lost.
    pub fn on_connected<C>(&self, member: &mut Member<C>) {
        self.acknowledge(member);
        member.send(self.leader, member.origin.repetition());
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
            // A repeated start or slice is known already. A slice after a gap comes again over the next link.
            _ => (),
        }
    }
}
