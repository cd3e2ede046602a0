//! `Leader`: the member that orders the requests, sends the frames, and decides when they commit.

use std::collections::VecDeque;
use std::sync::Arc;

use super::founder::Configuration;
use super::member::Member;
use super::origin::{REQUEST_TICKS, Ticks};
use crate::store::local::{Frame, Identity, Index};
use crate::store::log::message::{Mail, Message, Process, Request, Seat, Sequence, Slice};

/// The leader's own seat.
pub(super) const SEAT: Seat = 0;

/// The leader takes no requests while this many frames are in flight. Those that arrive meanwhile share a frame.
const WINDOW: Index = 4;

/// A batch is not split below this many bytes of requests, which would not repay the messages of another frame.
const MIN_BATCH: usize = 4 << 10;

/// A batch ends with the request that brings it to this many bytes, at the latest.
const MAX_BATCH: usize = 1 << 20;

/// A request that the leader has to run.
pub(crate) struct Received {
    pub origin: Seat,
    pub request: Request,
    arrived: Ticks,
}

/// What the leader knows about another member.
struct Progress {
    process: Process,
    /// The last frame that the member has stored. None until it has stored the start of the epoch.
    stored: Option<Index>,
    /// The member's slices after that frame.
    unconfirmed: VecDeque<Arc<Slice>>,
    /// The last request that has been taken from the member.
    last_request: Sequence,
}

pub(super) struct Leader {
    identity: Identity,
    cut: Index,
    /// The members in the seats from 1 on.
    followers: Vec<Progress>,
    queue: VecDeque<Received>,
}

impl Leader {
    pub fn start<C>(member: &mut Member<C>, configuration: Configuration) -> Leader {
        let (identity, cut) = (configuration.identity, configuration.cut);
        member.start(identity, cut);
        let mut followers = Vec::new();
        for process in configuration.followers {
            member.send(process, Message::Start { identity, cut });
            followers.push(Progress {
                process,
                stored: None,
                unconfirmed: VecDeque::new(),
                last_request: 0,
            });
        }
        Leader {
            identity,
            cut,
            followers,
            queue: VecDeque::new(),
        }
    }

    /// Sends again what the last link to a member may have lost.
    pub fn on_connected<C>(&self, member: &mut Member<C>, peer: Process) {
        let Some(follower) = self.followers.iter().find(|it| it.process == peer) else {
            return;
        };
        // A member that has not started must not hear of a commit, and there is none after the cut yet.
        if follower.stored.is_none() {
            let (identity, cut) = (self.identity, self.cut);
            return member.send(peer, Message::Start { identity, cut });
        }
        member.send(peer, Message::Committed(member.committed));
        for slice in &follower.unconfirmed {
            member.send(peer, Message::Append(slice.clone()));
        }
    }

    pub fn on_message<C>(&mut self, member: &mut Member<C>, from: Process, message: Message) {
        let Some(position) = self.followers.iter().position(|it| it.process == from) else {
            if let Message::Report(_) = message {
                member.send(from, Message::TooLate);
            }
            return;
        };
        let follower = &mut self.followers[position];
        match message {
            Message::Stored(index) => {
                assert!(index <= member.last(), "only the leader makes frames");
                follower.stored = follower.stored.max(Some(index));
                follower
                    .unconfirmed
                    .retain(|slice| slice.frame.index > index);
                self.commit(member);
            }
            // Requests after a gap come again over the next link. To take them now would turn the missing ones into
            // repeats, which are dropped.
            Message::Requests {
                previous,
                mut requests,
            } if previous <= follower.last_request => {
                // Mutation: `request.sequence > follower.last_request` → `true` fails `serializable_log`.
                requests.retain(|request| request.sequence > follower.last_request);
                if let Some(last) = requests.last() {
                    follower.last_request = last.sequence;
                }
                self.enqueue(position + 1, requests, member.now);
            }
            _ => (),
        }
    }

    pub fn enqueue(&mut self, origin: Seat, requests: Vec<Request>, arrived: Ticks) {
        self.queue
            .extend(requests.into_iter().map(|request| Received {
                origin,
                request,
                arrived,
            }));
    }

    /// Drops the requests that their origins have given up, so that the queue is bounded while a member is away.
    pub fn drop_abandoned(&mut self, now: Ticks) {
        self.queue
            .retain(|it| it.request.is_lasting || now <= it.arrived + REQUEST_TICKS);
    }

    pub fn has_work<C>(&self, member: &Member<C>) -> bool {
        // A member that has not stored the start may still have other frames after the cut. If it restarted with
        // those, it would report them as if they were the new ones.
        let has_begun = self.stored_by_all(member).is_some();
        has_begun && !self.queue.is_empty() && member.last() - member.committed < WINDOW
    }

    pub fn take_requests<C>(&mut self, member: &Member<C>) -> Vec<Received> {
        // One frame for all clients would keep them in step, and only one thread would be at work at a time. With
        // several, the members store the first while the leader runs the next.
        let queued: usize = self.queue.iter().map(|it| it.request.body.len()).sum();
        let free = WINDOW - (member.last() - member.committed);
        let share = (queued / free as usize).clamp(MIN_BATCH, MAX_BATCH);
        let (mut batch, mut bytes) = (Vec::with_capacity(self.queue.len()), 0);
        while bytes < share
            && let Some(received) = self.queue.pop_front()
        {
            bytes += received.request.body.len();
            batch.push(received);
        }
        batch
    }

    pub fn propose<C>(&mut self, member: &mut Member<C>, frame: Frame, mail: Vec<Mail>) {
        assert!(self.stored_by_all(member).is_some(), "all have started");
        assert_eq!(mail.len(), self.identity.size, "every member gets a slice");
        let frame = Arc::new(frame);
        for (seat, mail) in mail.into_iter().enumerate() {
            let frame = frame.clone();
            let slice = Arc::new(Slice { frame, mail });
            if seat == SEAT {
                member.append(slice);
            } else {
                let follower = &mut self.followers[seat - 1];
                follower.unconfirmed.push_back(slice.clone());
                member.send(follower.process, Message::Append(slice));
            }
        }
    }

    /// Commits the frames that all members have stored, and tells the others at once, since their clients wait.
    pub fn commit<C>(&self, member: &mut Member<C>) {
        if let Some(index) = self.stored_by_all(member)
            && index > member.committed
        {
            for follower in &self.followers {
                member.send(follower.process, Message::Committed(index));
            }
            member.commit_until(index);
        }
    }

    /// Returns the last frame that all members have stored, or None if one of them has not started.
    fn stored_by_all<C>(&self, member: &Member<C>) -> Option<Index> {
        let others = self.followers.iter().map(|follower| follower.stored);
        // Mutation: `others.fold(member.stored, Ord::min)` → `others.max().flatten().min(member.stored)`
        // fails `serializable_log`.
        others.fold(member.stored, Ord::min)
    }
}
