//! The queries: what the driver and the layer above can read.

use std::sync::Arc;
use std::time::Duration;

use super::{Contact, Membership};
use crate::location::Location;
use crate::membership::member::{Member, Status};

impl Membership {
    /// The location of this node.
    pub fn me(&self) -> &Location {
        &self.me
    }

    /// The name of this node's network: its service type and, behind a slash, its id. A node that
    /// has not joined yet has no id, nor has one that was never called by one with an id.
    pub fn network(&self) -> &Arc<str> {
        &self.network
    }

    /// The incarnation with which this node became a member: when it started, or when it returned
    /// after others had declared it down.
    pub fn generation(&self) -> i64 {
        self.own_record().generation
    }

    /// All records, sorted by location: live members including this node, and tombstones.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.table.iter()
    }

    /// The members on the ring, sorted, each with its generation: ALIVE and SUSPECT ones, and DOWN
    /// ones in grace.
    pub fn live(&self) -> impl Iterator<Item = (&Location, i64)> {
        let records = self.ring.iter().filter_map(|l| self.table.get(l));
        records.map(|member| (&member.location, member.generation))
    }

    /// The number of members on the ring.
    pub fn size(&self) -> usize {
        self.ring.len()
    }

    /// Is this location on the ring?
    pub fn is_on_ring(&self, location: &Location) -> bool {
        self.ring.contains(location)
    }

    /// The sum of the live records' digests. Nodes with equal digests have equal live members.
    pub fn digest(&self) -> u64 {
        self.table.digest()
    }

    /// The status of a location. None if it has no record.
    pub fn status_of(&self, location: &Location) -> Option<Status> {
        self.table.get(location).map(|member| member.status)
    }

    /// The last message of a member on the ring. None if there was none yet.
    pub fn contact(&self, location: &Location) -> Option<Contact> {
        self.contacts.get(location).copied()
    }

    /// The members that do not reply to this node, but to the other one.
    pub fn cut_links(&self) -> impl Iterator<Item = (&Location, &Location)> {
        self.cut_links.iter()
    }

    /// The DOWN members that may be running, on the other side of a split: each with the time since
    /// when it is DOWN here, by this node's monotonic clock.
    pub fn out_of_reach(&self) -> impl Iterator<Item = (&Location, Duration)> {
        self.out_of_reach
            .iter()
            .map(|(location, since)| (location, *since))
    }

    /// Is the member at this location of the ring a legacy node?
    pub fn is_legacy(&self, location: &Location) -> bool {
        let record = self.table.get(location).filter(|member| member.is_legacy());
        record.is_some() && self.ring.contains(location)
    }

    /// Are there live members, all of them legacy nodes, and no location that may turn out to be
    /// one of ours?
    pub fn has_only_legacy_peers(&self) -> bool {
        let ours = self.live().filter(|(_, generation)| *generation != 0);
        self.ring.len() > 1 && ours.count() < 2 && self.candidates.is_empty()
    }

    /// In what time the record of a member that is off the ring is forgotten.
    pub(super) fn time_to_forget(&self, location: &Location) -> Option<Duration> {
        let time = self.timers.get(location);
        let time = time.filter(|_| !self.ring.contains(location))?;
        Some(time.saturating_sub(self.now.monotonic))
    }
}
