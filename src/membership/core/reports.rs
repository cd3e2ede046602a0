//! Queues the events that the driver takes, which are ring changes and notices for the log.

use std::mem;
use std::sync::Arc;

use super::Membership;
use crate::base::location::Location;
use crate::membership::config;
use crate::membership::event::{Event, EventKind, RejectReason};
use crate::membership::tags::Tags;

/// The maximum number of senders whose last report is remembered. Problems with further senders are not
/// reported.
const MAX_REPORTED_SENDERS: usize = 1_000;

impl Membership {
    /// Takes the events since the last call, oldest first. The driver calls this after every method
    /// that takes `&mut self`, so the queue holds at most a few events for each record of one gossip
    /// message.
    pub fn events(&mut self) -> Vec<Event> {
        mem::take(&mut self.pending_events)
    }

    /// Returns true if a member has left or has withdrawn since the last call. That causes no event if the member
    /// was not on this node's ring, but it changes what the service may assume about the member.
    pub(crate) fn take_quiet_change(&mut self) -> bool {
        mem::take(&mut self.has_quiet_change)
    }

    pub(super) fn push_event(&mut self, location: &Location, kind: EventKind) {
        let record = self.table.get(location);
        self.pending_events.push(Event {
            location: location.clone(),
            kind,
            tags: record.map_or_else(Tags::default, |member| member.tags.clone()),
        });
    }

    /// Reports that the node at `location` belongs to another cluster.
    pub(super) fn report_foreign_network(&mut self, location: &Location, network: &Arc<str>) {
        self.report_once(location, EventKind::ForeignNetwork(network.clone()));
    }

    /// Reports that a part of a gossip was rejected.
    pub(super) fn report_rejected(&mut self, sender: &Location, reason: RejectReason) {
        self.report_once(sender, EventKind::GossipRejected(reason));
    }

    /// Reports an event, but at most one for each sender in each `REPORT_INTERVAL`.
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
