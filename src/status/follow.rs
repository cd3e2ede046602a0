//! `Follower`: streams the events of a cluster as one of its nodes observes them.
//!
//! If that node stops answering, the follower switches to another node.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::base::error::Error;
use crate::base::location::Location;
use crate::locator::{Event, EventKind, Events, LocatorSyncClient, TLocatorSyncClient};
use crate::rpc::dialer::{Dialer, Timeouts};

/// How long a node is asked to wait for an event, in milliseconds.
const WAIT: i32 = 5_000;

/// The reply timeout exceeds `WAIT` by enough time for a busy node to reply.
const TIMEOUTS: Timeouts = Timeouts::of_millis(1_000, 8_000);

/// The maximum number of nodes that the follower remembers as fallbacks.
const MAX_NODES: usize = 10_000;

/// Streams the events of a cluster.
pub struct Follower {
    dialer: Dialer,
    /// The node that is being followed comes first. The other nodes are fallbacks.
    nodes: Vec<Location>,
    /// The sequence number of the last event received. `None` before the first call.
    last: Option<i64>,
    /// The number of past events to report at the start.
    past: u32,
}

/// One item in the stream of a [`Follower`].
#[derive(Debug)]
pub enum Seen {
    /// The follower now follows the first node. The second node, if any, was followed before and has stopped
    /// answering.
    Follows(Location, Option<Location>),
    /// Some events from this node were missed before the events that follow.
    Gap(Location),
    /// This node observed this event.
    Event(Location, Event),
}

impl Follower {
    /// Creates a follower for the first node in `nodes`. The stream begins with the first call to
    /// [`next_seen`](Follower::next_seen).
    pub fn new(dialer: Dialer, nodes: Vec<Location>) -> Follower {
        Follower {
            dialer,
            nodes,
            last: None,
            past: 0,
        }
    }

    /// Makes the stream begin with up to `past` of the node's most recent events.
    #[must_use]
    pub fn with_last(self, past: u32) -> Follower {
        Follower { past, ..self }
    }

    /// Returns what has happened since the previous call, in order. If nothing has happened, waits a few seconds
    /// for an event and may then return an empty list.
    ///
    /// # Errors
    /// If no node answers, returns the error from the node that was being followed.
    pub fn next_seen(&mut self) -> Result<Vec<Seen>, Error> {
        let node = self.nodes[0].clone();
        let Some(last) = self.last else {
            return self.begin(node);
        };
        let reply = match self.ask(&node, last) {
            // A running node closes the connections of a user who has lost any right.
            Err(Error::ConnectionLost(..)) => self.ask(&node, last),
            reply => reply,
        };
        match reply {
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
            // Leave newer events to the next call, which also uses them to update the list of nodes.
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

    /// Updates the fallback nodes: adds a node that has joined, and removes a node that has left or is down.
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
    /// Returns a human-readable line.
    pub fn text(&self) -> String {
        match self {
            Seen::Follows(node, None) => format!("following {node}"),
            Seen::Follows(node, Some(before)) => {
                format!(
                    "{before} does not answer: following {node} instead; some events may have been missed"
                )
            }
            Seen::Gap(node) => {
                format!(
                    "some events from {node} were missed; run locationstatus to see the current members"
                )
            }
            Seen::Event(_, event) => {
                let at = Timestamp::from_millisecond(event.at.unwrap_or(0)).unwrap_or_default();
                let text = event.text.as_deref().unwrap_or_default();
                // Remove control characters, because the text comes from another process and goes to a terminal.
                let text: String = text.chars().filter(|c| !c.is_control()).collect();
                format!("{at:.0} {text}")
            }
        }
    }

    /// Returns the item as a JSON object.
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
