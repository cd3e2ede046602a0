//! `Activity` holds a node's counters and recent events, for status pages and metrics.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use log::{Level, log};
use thrift::protocol::{TBinaryOutputProtocol, TSerializable};

use super::Node;
use super::history::History;
use crate::base::location::Location;
use crate::locator::{Event, EventKind, Gossip};
use crate::sys::unix_time;

/// The number of recent events that [`Node::recent_events`] returns.
const SHOWN_EVENTS: usize = 50;

/// The counters that a node keeps from the time it starts.
#[derive(Debug, Clone, Copy)]
pub enum Count {
    /// Gossip rounds that the node has started.
    Rounds,
    /// Gossip messages that the node has sent.
    SentMessages,
    /// Bytes of gossip that the node has sent, not counting the few bytes of each message's header.
    SentBytes,
    /// Gossip messages that the node has received.
    ReceivedMessages,
    /// Bytes of gossip that the node has received.
    ReceivedBytes,
    /// Times that the node has suspected another member.
    Suspicions,
    /// Times that the node has refuted a suspicion about itself.
    Refutations,
}

/// A node's counters and event history, shared between threads.
pub(super) struct Activity {
    /// The membership events that the node has logged.
    pub history: History,
    counts: [AtomicU64; Count::Refutations as usize + 1],
}

impl Activity {
    /// Creates an empty record. `started` is the node's start time in milliseconds since 1970.
    pub fn new(started: i64) -> Activity {
        Activity {
            history: History::new(started),
            counts: Default::default(),
        }
    }

    pub fn add(&self, count: Count, number: u64) {
        self.counts[count as usize].fetch_add(number, Relaxed);
    }

    pub fn add_sent(&self, gossip: &Gossip) {
        self.add(Count::SentMessages, 1);
        self.add(Count::SentBytes, size(gossip));
    }

    pub fn add_received(&self, gossip: &Gossip) {
        self.add(Count::ReceivedMessages, 1);
        self.add(Count::ReceivedBytes, size(gossip));
    }
}

/// Returns the encoded size of a message without allocating it, because it may be large.
fn size(gossip: &Gossip) -> u64 {
    let mut counted = Counted(0);
    // Writing to `Counted` cannot fail.
    let _ = gossip.write_to_out_protocol(&mut TBinaryOutputProtocol::new(&mut counted, true));
    counted.0
}

/// Counts the bytes that are written to it.
struct Counted(u64);

impl Write for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Node {
    /// Returns the last 50 logged events, oldest first. Each event consists of its time in milliseconds
    /// since 1970 and its log line. Blocks only briefly.
    pub fn recent_events(&self) -> Vec<(i64, String)> {
        let events = self.shared.activity.history.recent(SHOWN_EVENTS);
        let shown = |event: Event| (event.at.unwrap_or(0), event.text.unwrap_or_default());
        events.into_iter().map(shown).collect()
    }

    /// Returns the current value of a counter. Never blocks.
    pub fn count(&self, count: Count) -> u64 {
        self.shared.activity.counts[count as usize].load(Relaxed)
    }

    /// Returns this host's wall-clock time in milliseconds since 1970.
    pub(crate) fn unix_millis(&self) -> i64 {
        unix_time().as_millis() as i64
    }

    /// Returns true once the node has begun to join or start a cluster. Until then no other node knows
    /// it.
    pub(crate) fn has_started(&self) -> bool {
        self.shared.state.lock().has_started
    }

    /// Returns true once the node has joined a cluster or started a new one.
    pub fn has_joined(&self) -> bool {
        self.shared.state.lock().has_joined
    }

    /// Logs `text`, which is about `member`, and adds it to the event history. No lock may be held.
    pub(super) fn log_notice(&self, level: Level, member: &Location, text: String) {
        log!(level, "{text}");
        self.shared.activity.history.add(Event {
            at: Some(self.unix_millis()),
            kind: Some(EventKind::NOTICE),
            location: Some(member.into()),
            text: Some(text),
            sequence: None,
            tags: None,
            moved: None,
        });
    }
}
