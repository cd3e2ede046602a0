//! `Origin`: the requests of this node's clients that have no reply yet.

use std::collections::VecDeque;
use std::mem;

use crate::store::log::message::{Body, Language, Request, Sequence};

/// A count of ticks, which are the core's unit of time.
pub(super) type Ticks = u64;

/// How long a caller waits for its reply.
pub(in crate::store::log) const REQUEST_TICKS: Ticks = 100;

/// Says how long an origin keeps trying.
#[derive(Clone)]
pub(crate) enum Patience<C> {
    /// This caller gets the reply, or is told after [`REQUEST_TICKS`] that the outcome is unknown.
    Limited(C),
    /// Nobody waits, but the request must not be lost. It cleans up after a client that has left.
    Unlimited,
}

/// What an origin knows about a request that it gives up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::store::log) enum Fate {
    Unknown,
    /// No leader has it.
    NotRun,
}

#[derive(Clone)]
struct Open<C> {
    request: Request,
    patience: Patience<C>,
    submitted: Ticks,
}

#[derive(Clone)]
pub(super) struct Origin<C> {
    /// Ordered by their numbers. A connection waits for at most one at a time.
    open: VecDeque<Open<C>>,
    last: Sequence,
    /// The leader of this epoch may have the requests up to this one.
    sent: Sequence,
}

impl<C> Origin<C> {
    pub fn new() -> Origin<C> {
        Origin {
            open: VecDeque::new(),
            last: 0,
            sent: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns true if a request has been open since before the last tick.
    pub fn is_stalled(&self, now: Ticks) -> bool {
        self.open.front().is_some_and(|it| now > it.submitted + 1)
    }

    pub fn add(&mut self, language: Language, body: Body, patience: Patience<C>, now: Ticks) {
        self.last += 1;
        let request = Request {
            sequence: self.last,
            language,
            body,
            is_lasting: matches!(patience, Patience::Unlimited),
        };
        self.open.push_back(Open {
            request,
            patience,
            submitted: now,
        });
    }

    pub fn has_new(&self) -> bool {
        self.open
            .back()
            .is_some_and(|it| it.request.sequence > self.sent)
    }

    /// Returns the requests that have not been sent, and before them the last open one that has, or 0.
    pub fn send_new(&mut self) -> (Sequence, Vec<Request>) {
        let sent = mem::replace(&mut self.sent, self.last);
        let first = self.open.partition_point(|it| it.request.sequence <= sent);
        let previous = self.open.range(..first).next_back();
        let requests = self.open.range(first..).map(|it| it.request.clone());
        (
            previous.map_or(0, |it| it.request.sequence),
            requests.collect(),
        )
    }

    pub fn send_all(&mut self) -> Vec<Request> {
        self.recall();
        self.send_new().1
    }

    /// Regards all open requests as not sent.
    pub fn recall(&mut self) {
        self.sent = 0;
    }

    /// Closes a request whose reply has committed. Returns its caller, if one is still waiting.
    pub fn close(&mut self, sequence: Sequence) -> Option<C> {
        assert!(sequence <= self.last, "a reply answers a request");
        let position = self
            .open
            .binary_search_by_key(&sequence, |open| open.request.sequence);
        self.open.remove(position.ok()?)?.patience.into_caller()
    }

    pub fn give_up_overdue(&mut self, now: Ticks) -> Vec<(C, Fate)> {
        self.give_up(|open| !open.request.is_lasting && now > open.submitted + REQUEST_TICKS)
    }

    pub fn give_up_limited(&mut self) -> Vec<(C, Fate)> {
        self.give_up(|open| !open.request.is_lasting)
    }

    pub fn give_up_sent(&mut self) -> Vec<(C, Fate)> {
        let sent = self.sent;
        self.give_up(|open| open.request.sequence <= sent)
    }

    /// Drops some requests, and returns their callers. They are never sent again.
    fn give_up(&mut self, is_over: impl Fn(&Open<C>) -> bool) -> Vec<(C, Fate)> {
        let (over, open): (VecDeque<_>, _) = self.open.drain(..).partition(is_over);
        self.open = open;
        let with_fate = |open: Open<C>| {
            let is_sent = open.request.sequence <= self.sent;
            let fate = if is_sent { Fate::Unknown } else { Fate::NotRun };
            Some((open.patience.into_caller()?, fate))
        };
        over.into_iter().filter_map(with_fate).collect()
    }
}

impl<C> Patience<C> {
    pub fn into_caller(self) -> Option<C> {
        match self {
            Patience::Limited(caller) => Some(caller),
            Patience::Unlimited => None,
        }
    }
}
