//! `PendingEvents` queues membership events until they are logged and passed to the handler.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use super::Node;
use crate::membership::Event;

/// The queue length above which events are dropped.
const MAX_EVENTS: usize = 20_000;

/// The events that the event thread has not taken yet.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PendingEvents {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The number of events that were dropped because the queue was full.
    pub dropped: usize,
}

impl PendingEvents {
    /// Adds events without blocking. If the queue overflows, only the last ring change of each location
    /// is kept.
    pub fn add(&mut self, events: Vec<Event>) {
        self.events.extend(events);
        let count = self.events.len();
        if count > MAX_EVENTS {
            let mut seen = BTreeSet::new();
            self.events.reverse();
            self.events
                .retain(|event| event.is_ring_change() && seen.insert(event.location.clone()));
            self.events.reverse();
            self.dropped += count - self.events.len();
        }
    }
}

impl Node {
    /// Blocks until there are events, and returns them. Returns `None` once the node has stopped.
    pub(super) fn next_events(&self) -> Option<PendingEvents> {
        let mut state = self.shared.state.lock();
        while !state.stopped && state.events == PendingEvents::default() {
            self.shared.event_added.wait_for(&mut state, Duration::MAX);
        }
        (!state.stopped).then(|| mem::take(&mut state.events))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::location::Location;
    use crate::membership::{EventKind, Tags};
    use crate::node::endpoint::BindOptions;
    use std::time::Duration;

    fn event(port: usize, kind: EventKind) -> Event {
        Event {
            location: Location::new("127.0.0.1", port as u16).unwrap(),
            kind,
            tags: Tags::default(),
        }
    }

    fn paused() -> Event {
        event(9, EventKind::ProcessPaused(Duration::ZERO))
    }

    fn restarted(port: usize) -> Event {
        event(port, EventKind::Restarted)
    }

    #[test]
    fn too_many_events_keep_the_last_change_of_each_location_and_count_the_dropped() {
        let mut pending = PendingEvents::default();
        for number in 0..MAX_EVENTS / 2 {
            pending.add(vec![restarted(1 + number % 3), paused()]);
        }
        assert_eq!((pending.events.len(), pending.dropped), (MAX_EVENTS, 0));
        pending.add(vec![restarted(2), paused()]);
        assert_eq!(pending.dropped, MAX_EVENTS - 1);
        pending.add(vec![paused()]);
        // The last of the earlier changes was about port 1.
        let expected = [restarted(3), restarted(1), restarted(2), paused()];
        assert_eq!(pending.events, expected);
    }

    #[test]
    fn a_node_that_stops_ends_the_consumer_of_its_events_and_discards_them() {
        let node = Node::bind(&BindOptions::at(0..=0), "test").unwrap();
        std::thread::scope(|scope| {
            let consumer = scope.spawn(|| node.next_events());
            node.stop();
            node.shared.state.lock().events.add(vec![paused()]);
            assert_eq!(consumer.join().unwrap(), None);
        });
        assert_eq!(node.next_events(), None);
    }
}
