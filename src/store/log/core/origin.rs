//! `Origin`: the requests of this node's clients that have no reply yet.

use std::collections::VecDeque;

use crate::store::log::message::{Body, Language, Message, Request, Sequence};

/// A count of ticks, which are the core's unit of time.
pub(super) type Ticks = u64;

/// How long a caller waits for its reply.
pub(in crate::store::log) const REQUEST_TICKS: Ticks = 100;

/// Says how long an origin keeps trying.
pub(crate) enum Patience<C> {
    /// This caller gets the reply, or is told after [`REQUEST_TICKS`] that the outcome is unknown.
    Limited(C),
    /// Nobody waits, but the request must not be lost. It cleans up after a client that has left.
    Unlimited,
}

struct Open<C> {
    request: Request,
    patience: Patience<C>,
    submitted: Ticks,
}

pub(super) struct Origin<C> {
    /// Ordered by their numbers. A connection waits for at most one at a time.
    open: VecDeque<Open<C>>,
    last: Sequence,
}

impl<C> Origin<C> {
    pub fn new() -> Origin<C> {
        Origin {
            open: VecDeque::new(),
            last: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns the number of the latest request that is open, or 0 if there is none.
    pub fn last_open(&self) -> Sequence {
        self.open.back().map_or(0, |open| open.request.sequence)
    }

    pub fn add(
        &mut self,
        language: Language,
        body: Body,
        patience: Patience<C>,
        now: Ticks,
    ) -> Request {
        self.last += 1;
        let request = Request {
            sequence: self.last,
            language,
            body,
            is_lasting: matches!(patience, Patience::Unlimited),
        };
        self.open.push_back(Open {
            request: request.clone(),
            patience,
            submitted: now,
        });
        request
    }

    /// Returns the message that repeats all open requests.
    pub fn repetition(&self) -> Message {
        Message::Requests {
            previous: 0,
            requests: self.open.iter().map(|open| open.request.clone()).collect(),
        }
    }

    /// Closes a request whose reply has committed. Returns its caller, if one is still waiting.
    pub fn close(&mut self, sequence: Sequence) -> Option<C> {
        assert!(sequence <= self.last, "a reply answers a request");
        let position = self
            .open
            .binary_search_by_key(&sequence, |open| open.request.sequence);
        self.open.remove(position.ok()?)?.patience.into_caller()
    }

    /// Gives up the requests that have waited too long, and returns their callers. They are never sent again.
    pub fn give_up(&mut self, now: Ticks) -> Vec<C> {
        let is_overdue =
            |open: &Open<C>| !open.request.is_lasting && now > open.submitted + REQUEST_TICKS;
        let (overdue, open): (VecDeque<_>, _) = self.open.drain(..).partition(is_overdue);
        self.open = open;
        let callers = overdue.into_iter();
        callers
            .filter_map(|open| open.patience.into_caller())
            .collect()
    }
}

impl<C> Patience<C> {
    fn into_caller(self) -> Option<C> {
        match self {
            Patience::Limited(caller) => Some(caller),
            Patience::Unlimited => None,
        }
    }
}
