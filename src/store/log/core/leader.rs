//! `Leader`: the member that orders the requests, sends the frames, and decides when they commit.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use super::member::Member;
use super::origin::{REQUEST_TICKS, Ticks};
use crate::store::consensus::layout::{Index, Layout, Seat};
use crate::store::local::Frame;
use crate::store::log::message::{Body, Language, Mail, Message, Request, Sequence, Slice};

/// The leader takes no requests while this many frames are in flight. Those that arrive meanwhile share a frame.
const WINDOW: Index = 4;

/// A batch is not split below this many bytes of requests, which would not repay the messages of another frame.
const MIN_BATCH: usize = 4 << 10;

/// A batch ends with the request that brings it to this many bytes, at the latest.
const MAX_BATCH: usize = 1 << 20;

/// A request that the leader has to run.
#[derive(Clone)]
pub(crate) struct Received {
    pub origin: Seat,
    pub request: Request,
    arrived: Ticks,
}

impl Received {
    fn is_upkeep(&self) -> bool {
        // Greetings must stay ahead of all other requests.
        matches!(self.request.language, Language::Upkeep | Language::Greeting)
    }
}

/// What the leader knows about a member.
#[derive(Clone, Default)]
struct Progress {
    has_greeted: bool,
    is_linked: bool,
    /// The last frame that the member has stored. None until it has stored the start of the epoch.
    stored: Option<Index>,
    /// The member's slices after that frame.
    unconfirmed: VecDeque<Arc<Slice>>,
    /// The last request that has been taken from the member.
    last_request: Sequence,
}

#[derive(Clone)]
pub(super) struct Leader {
    seat: Seat,
    /// By seat. Of the leader's own entry, only `has_greeted` is used.
    members: Vec<Progress>,
    queue: VecDeque<Received>,
    /// True while all requests but those for upkeep wait.
    pub is_making_room: bool,
}

impl Leader {
    pub fn new(layout: &Layout) -> Leader {
        Leader {
            seat: layout.leader,
            members: vec![Progress::default(); layout.shares.len()],
            queue: VecDeque::new(),
            is_making_room: false,
        }
    }

    pub fn greet<C>(&mut self, member: &mut Member<C>, greeting: Option<Body>) {
        self.on_hello(self.seat, greeting, member.now);
        self.take_own(member);
    }

    /// Takes the new requests of the leader's own clients.
    pub fn take_own<C>(&mut self, member: &mut Member<C>) {
        let (_, requests) = member.origin.send_new();
        self.enqueue(self.seat, requests, member.now);
    }

    pub fn on_link<C>(&mut self, member: &mut Member<C>, peer: Seat, is_open: bool) {
        let follower = &mut self.members[peer];
        follower.is_linked = is_open;
        // The last link may have lost these.
        if is_open {
            member.send(peer, Message::Committed(member.committed));
            for slice in &follower.unconfirmed {
                member.send(peer, Message::Append(slice.clone()));
            }
        }
    }

    pub fn on_message<C>(&mut self, member: &mut Member<C>, from: Seat, message: Message) {
        let follower = &mut self.members[from];
        match message {
            Message::Hello(greeting) => self.on_hello(from, greeting, member.now),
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
                self.enqueue(from, requests, member.now);
            }
            _ => (),
        }
    }

    fn on_hello(&mut self, origin: Seat, greeting: Option<Body>, arrived: Ticks) {
        let is_first = !mem::replace(&mut self.members[origin].has_greeted, true);
        if is_first && let Some(body) = greeting {
            let request = Request {
                sequence: 0,
                language: Language::Greeting,
                body,
                is_lasting: true,
            };
            self.queue.push_front(Received {
                origin,
                request,
                arrived,
            });
        }
    }

    fn enqueue(&mut self, origin: Seat, requests: Vec<Request>, arrived: Ticks) {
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
        // A frame cannot commit while a link is down, and might hand an item to a member that has died.
        let is_ready = |(_, it): (Seat, &Progress)| it.has_greeted && it.is_linked;
        self.queue.iter().any(|it| !self.is_making_room || it.is_upkeep())
            && member.last() - member.committed < WINDOW
            // An absent member is trusted to have begun every epoch in which a frame was made.
            && self.stored_by_all(member).is_some()
            && self.members[self.seat].has_greeted
            && self.followers().all(is_ready)
    }

    pub fn laggards<C>(&self, member: &Member<C>) -> Vec<Seat> {
        let overdue = Some(member.last_at_ticks[0].min(member.last()));
        let laggards = self
            .followers()
            .filter(|(_, it)| it.stored < overdue || !it.is_linked);
        laggards.map(|(seat, _)| seat).collect()
    }

    pub fn take_requests<C>(&mut self, member: &Member<C>) -> Vec<Received> {
        if self.is_making_room {
            let upkeep;
            (upkeep, self.queue) = self.queue.drain(..).partition(Received::is_upkeep);
            return upkeep.into();
        }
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

    pub fn propose<C>(&mut self, member: &mut Member<C>, slices: Vec<(Arc<Frame>, Mail)>) {
        assert!(self.stored_by_all(member).is_some(), "all have started");
        assert_eq!(
            slices.len(),
            self.members.len(),
            "every member gets a slice"
        );
        for (seat, (frame, mail)) in slices.into_iter().enumerate() {
            let slice = Arc::new(Slice { frame, mail });
            if seat == self.seat {
                member.append(slice);
            } else {
                self.members[seat].unconfirmed.push_back(slice.clone());
                member.send(seat, Message::Append(slice));
            }
        }
    }

    /// Commits the frames that all members have stored, and tells the others at once, since their clients wait.
    pub fn commit<C>(&self, member: &mut Member<C>) {
        if let Some(index) = self.stored_by_all(member)
            && index > member.committed
        {
            for (seat, _) in self.followers() {
                member.send(seat, Message::Committed(index));
            }
            member.commit_until(index);
        }
    }

    fn followers(&self) -> impl Iterator<Item = (Seat, &Progress)> {
        let members = self.members.iter().enumerate();
        members.filter(|(seat, _)| *seat != self.seat)
    }

    /// Returns the last frame that all members have stored, or None if one of them has not started.
    fn stored_by_all<C>(&self, member: &Member<C>) -> Option<Index> {
        let others = self.followers().map(|(_, follower)| follower.stored);
        // Mutation: `others.fold(member.stored, Ord::min)` → `others.fold(None, Ord::max).min(member.stored)`
        // fails `serializable_log`.
        others.fold(member.stored, Ord::min)
    }
}
