//! The events that the driver takes: ring changes, and what is logged.

use std::mem;
use std::sync::Arc;

use super::Membership;
use crate::location::Location;
use crate::membership::config;
use crate::membership::event::{Event, EventKind, RejectReason};
use crate::membership::tags::Tags;

/// Senders whose last report is remembered. Further senders are not reported.
const MAX_REPORTED_SENDERS: usize = 1_000;

impl Membership {
    /// Returns and removes the events since the last call, in order. The driver takes them after
    /// every method that takes `&mut self`, so there are few for each record of a gossip.
    pub fn events(&mut self) -> Vec<Event> {
        mem::take(&mut self.pending_events)
    }

    /// Has a member left since the last call? One that was not on the ring here causes no event, but
    /// its process runs, and the layer above may have to answer it.
    pub(crate) fn take_new_leaver(&mut self) -> bool {
        mem::take(&mut self.has_new_leaver)
    }

    pub(super) fn push_event(&mut self, location: &Location, kind: EventKind) {
        let record = self.table.get(location);
        self.pending_events.push(Event {
            location: location.clone(),
            kind,
            tags: record.map_or_else(Tags::default, |member| member.tags.clone()),
        });
    }

    /// Reports that the node at `location` belongs to another network.
    pub(super) fn report_foreign_network(&mut self, location: &Location, network: &Arc<str>) {
        self.report_once(location, EventKind::ForeignNetwork(network.clone()));
    }

    /// Reports that a part of a gossip was rejected.
    pub(super) fn report_rejected(&mut self, sender: &Location, reason: RejectReason) {
        self.report_once(sender, EventKind::GossipRejected(reason));
    }

    /// Reports one event of a sender in each `REPORT_INTERVAL`.
    fn report_once(&mut self, sender: &Location, kind: EventKind) {
        let now = self.now.monotonic;
        while self.reported.pop_due(now).is_some() {}
        let end = now + config::REPORT_INTERVAL;
        let is_new = self.reported.get(sender).is_none();
        if is_new && self.reported.add(sender, end, MAX_REPORTED_SENDERS) {
            self.push_event(sender, kind);
        }
    }
}
