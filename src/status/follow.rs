//! `Follower`: the events of a network, as one of its nodes sees them, as they happen.
//!
//! If the node does not answer any more, another one is followed.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::error::Error;
use crate::location::Location;
use crate::locator::{Event, EventKind, Events, LocatorSyncClient, TLocatorSyncClient};
use crate::rpc::dialer::{Dialer, Timeouts};

/// How long a node is asked to wait for an event, in milliseconds.
const WAIT: i32 = 5_000;

/// Longer than that by as much as a busy node needs to reply.
const TIMEOUTS: Timeouts = Timeouts::of_millis(1_000, 8_000);

/// The most nodes that are remembered to be followed.
const MAX_NODES: usize = 10_000;

/// Follows a network.
pub struct Follower {
    dialer: Dialer,
    /// The node that is followed, and others to go on with.
    nodes: Vec<Location>,
    /// The number of the last event that was seen. None at first.
    last: Option<i64>,
    /// How many events from before the start are wanted.
    past: u32,
}

/// What a follower has seen.
#[derive(Debug)]
pub enum Seen {
    /// This node is followed from now on, because the other one, if there was one, does not answer.
    Follows(Location, Option<Location>),
    /// Events of this node are missing before those that come next.
    Gap(Location),
    /// The node has seen this.
    Event(Location, Event),
}

impl Follower {
    /// Follows the first one of `nodes`, from the first [`next_seen`](Follower::next_seen) on.
    pub fn new(dialer: Dialer, nodes: Vec<Location>) -> Follower {
        Follower {
            dialer,
            nodes,
            last: None,
            past: 0,
        }
    }

    /// Begins with up to so many of the events that the node has seen before.
    #[must_use]
    pub fn with_last(self, past: u32) -> Follower {
        Follower { past, ..self }
    }

    /// What has been seen since the last time, in order. Blocks until there is something, or for
    /// some seconds.
    ///
    /// # Errors
    /// Why the node that is followed does not answer, if no other one does.
    pub fn next_seen(&mut self) -> Result<Vec<Seen>, Error> {
        let node = self.nodes[0].clone();
        let Some(last) = self.last else {
            return self.begin(node);
        };
        match self.ask(&node, last) {
            Ok(reply) => {
                let gap = (reply.is_gap == Some(true)).then(|| Seen::Gap(node.clone()));
                let events = reply.events.unwrap_or_default();
                events.iter().for_each(|event| self.note(event));
                let events = events.into_iter();
                let events = events.map(|event| Seen::Event(node.clone(), event));
                Ok(gap.into_iter().chain(events).collect())
            }
            Err(e) => {
                let others = self.nodes.clone();
                let mut others = others.iter().enumerate().skip(1);
                let next = others.find(|(_, other)| self.ask(other, -1).is_ok());
                let (next, _) = next.ok_or(e)?;
                self.nodes.swap(0, next);
                Ok(vec![Seen::Follows(self.nodes[0].clone(), Some(node))])
            }
        }
    }

    fn begin(&mut self, node: Location) -> Result<Vec<Seen>, Error> {
        let mut seen = vec![Seen::Follows(node.clone(), None)];
        let last = self.ask(&node, -1)?.last.unwrap_or(0);
        if last > 0 && self.past > 0 {
            let reply = self.ask(&node, (last - i64::from(self.past)).max(0))?;
            // Later ones are asked for again: only they are news about the nodes.
            self.last = Some(last);
            let past = reply
                .events
                .into_iter()
                .flatten()
                .filter(|event| event.sequence <= Some(last));
            seen.extend(past.map(|event| Seen::Event(node.clone(), event)));
        }
        Ok(seen)
    }

    /// A node that joins can be followed too, and one that is gone cannot.
    fn note(&mut self, event: &Event) {
        let location = event.location.as_ref();
        let Some(location) = location.and_then(|at| Location::try_from(at).ok()) else {
            return;
        };
        match event.kind {
            Some(EventKind::JOINED) if self.nodes.len() < MAX_NODES => self.nodes.push(location),
            Some(EventKind::LEFT | EventKind::DOWN) => {
                let followed = self.nodes[0].clone();
                self.nodes
                    .retain(|node| *node != location || *node == followed);
            }
            _ => (),
        }
    }

    fn ask(&mut self, node: &Location, after: i64) -> Result<Events, Error> {
        let ask = |node: &mut _| TLocatorSyncClient::events(node, after, WAIT);
        let (dialer, new) = (&self.dialer, LocatorSyncClient::new);
        let reply = dialer.call_with_timeouts(TIMEOUTS, new, node, ask)?;
        self.last = Some(reply.last.unwrap_or(0).max(0));
        Ok(reply)
    }
}

impl Seen {
    /// A line for people.
    pub fn text(&self) -> String {
        match self {
            Seen::Follows(node, None) => format!("following {node}"),
            Seen::Follows(node, Some(before)) => {
                format!("{before} does not answer: following {node}; events may be missing here")
            }
            Seen::Gap(node) => format!("events of {node} are missing here: see all members"),
            Seen::Event(_, event) => {
                let at = Timestamp::from_millisecond(event.at.unwrap_or(0)).unwrap_or_default();
                let text = event.text.as_deref().unwrap_or_default();
                // It comes from another program, and goes to a terminal.
                let text: String = text.chars().filter(|c| !c.is_control()).collect();
                format!("{at:.0} {text}")
            }
        }
    }

    /// An object for programs.
    pub fn json(&self) -> Value {
        let (node, kind, event) = match self {
            Seen::Follows(node, _) => (node, "follows", None),
            Seen::Gap(node) => (node, "gap", None),
            Seen::Event(node, event) => (node, word(event.kind), Some(event)),
        };
        let location = event.and_then(|event| event.location.as_ref());
        let location = location.and_then(|at| Location::try_from(at).ok());
        json!({
            "node": node.name(),
            "kind": kind,
            "sequence": event.and_then(|event| event.sequence),
            "at": event.and_then(|event| event.at),
            "location": location.as_ref().map(Location::name),
            "tags": event.and_then(|event| event.tags.as_ref()),
            "moved": event.and_then(|event| event.moved).map(f64::from),
            "text": event.map_or_else(|| Some(self.text()), |event| event.text.clone()),
        })
    }
}

fn word(kind: Option<EventKind>) -> &'static str {
    match kind {
        Some(EventKind::JOINED) => "joined",
        Some(EventKind::LEFT) => "left",
        Some(EventKind::SUSPECTED) => "suspected",
        Some(EventKind::REFUTED) => "refuted",
        Some(EventKind::DOWN) => "down",
        Some(EventKind::RESTARTED) => "restarted",
        Some(EventKind::TAGS_CHANGED) => "tags_changed",
        Some(EventKind::RING_CHANGED) => "ring_changed",
        _ => "notice",
    }
}
