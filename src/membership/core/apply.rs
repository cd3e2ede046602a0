//! Applies a member record, and updates the timers, the ring and the rumors that depend on it.

use std::time::Duration;

use super::Membership;
use crate::base::location::Location;
use crate::membership::config;
use crate::membership::event::EventKind;
use crate::membership::member::{Member, Status};
use crate::membership::table::Merge;

/// The average number of nodes that immediately call a DOWN member to find out whether its process has
/// exited. In a cluster of up to this size, all nodes do. The remaining nodes learn the result from
/// gossip, or when they try to reconnect.
const PROVERS: f64 = 50.0;

impl Membership {
    /// Merges a record into the table, and updates everything that depends on it.
    pub(super) fn apply(&mut self, member: Member) -> Merge {
        let merged = self.table.merge(member.clone());
        if let Merge::Applied(before) = &merged {
            self.on_change(before.as_ref(), &member);
        }
        merged
    }

    /// Handles all timers that have expired.
    pub(super) fn run_timers(&mut self) {
        while let Some(location) = self.timers.pop_due(self.now.monotonic) {
            match self.table.get(&location).cloned() {
                Some(member)
                    if member.status == Status::Suspect
                        && self.must_postpone_removal(&location) =>
                {
                    let deadline = self.now.monotonic + config::PROBE_INTERVAL;
                    self.timers.set(&location, deadline);
                }
                Some(member) if member.status == Status::Suspect => {
                    self.apply(member.with_status(Status::Down));
                    self.end_grace(&location);
                }
                Some(_) if self.ring.contains(&location) => self.end_grace(&location),
                Some(_) if self.must_keep(&location) => {
                    self.keep_record(&location, self.config.down_retention);
                }
                _ => self.forget(&location),
            }
        }
    }

    /// Ends the grace period of a DOWN member, if it has one, and removes the member from the ring.
    pub(super) fn end_grace(&mut self, location: &Location) {
        if self.ring.contains(location) {
            self.remove_from_ring(location, EventKind::Down);
            self.keep_record(location, self.config.down_retention);
        }
    }

    fn on_change(&mut self, before: Option<&Member>, member: &Member) {
        let (location, now) = (&member.location, self.now.monotonic);
        self.out_of_reach.remove(location);
        self.timers.cancel(location);
        self.unreachable_leavers.remove(location);
        let suspect_since = self.suspect_since.remove(location);
        let is_new_generation = before.is_some_and(|before| before.generation != member.generation);
        // This node's own fault outlives a change of its generation, for example after a long pause.
        if member.status != Status::Down || (is_new_generation && *location != self.me) {
            self.faults.remove(location);
        }
        match member.status {
            Status::Alive => {
                self.urgent.remove(location);
                self.add_to_ring(before, member);
            }
            Status::Suspect => {
                self.add_to_ring(before, member);
                self.suspect_since.insert(location.clone(), now);
                self.timers
                    .set(location, now + self.suspect_timeout(location));
            }
            Status::Down if *location == self.me => {
                self.remove_from_ring(location, EventKind::Down)
            }
            Status::Down => self.on_down(member, suspect_since),
            Status::Left => {
                self.has_quiet_change = true;
                self.fastest_exchanges.remove(location);
                self.remove_from_ring(location, EventKind::Left);
                self.keep_record(location, config::LEFT_RETENTION);
            }
        }
        self.limit_tombstones();
        if self.ring.contains(location) && member.status != Status::Alive {
            self.notify_suspect(location);
        }
        // Keep a tombstone for a previously unknown location, but do not spread it. Otherwise nodes
        // that drop a tombstone at different times would pass it back and forth forever.
        if before.is_some() || member.status.is_live() {
            self.add_rumor(location);
        }
    }

    /// Spreads the record of `location`. If there are too many rumors, drops the oldest.
    pub(super) fn add_rumor(&mut self, location: &Location) {
        self.rumors.retain(|rumor| rumor != location);
        if self.rumors.len() == config::MAX_RUMORS {
            self.rumors.remove(0);
        }
        self.rumors.push(location.clone());
        self.become_hot();
    }

    /// Starts the grace period of a DOWN member, or removes the member from the ring. A member that was
    /// ALIVE until now gets the full period. A member that was SUSPECT here has already had time to
    /// refute, and gets a shorter period or none.
    fn on_down(&mut self, member: &Member, suspect_since: Option<Duration>) {
        let (location, now) = (&member.location, self.now.monotonic);
        let left = |since: Duration| (since + config::REFUSED_SUSPECT_TIMEOUT).saturating_sub(now);
        let grace = self.config.grace;
        let grace = suspect_since.map_or(grace, |since| grace.min(left(since)));
        if grace > Duration::ZERO && self.ring.contains(location) {
            self.timers.set(location, now + grace);
        } else {
            self.remove_from_ring(location, EventKind::Down);
            self.keep_record(location, self.config.down_retention);
        }
        if !member.is_legacy() {
            self.out_of_reach.insert(location.clone(), now);
            if self.rng.is_chosen(PROVERS, self.ring.len()) {
                self.probe_soon(location);
            }
        }
    }

    /// Decides at random whether to call a suspect in the next tick, so that it learns of the suspicion
    /// and can refute it. Rumors alone can miss the suspect, especially while it can reach only a few
    /// nodes. On average `SUSPECT_NOTIFIERS` nodes make this call, regardless of the cluster size.
    fn notify_suspect(&mut self, location: &Location) {
        let is_notifier = self
            .rng
            .is_chosen(config::SUSPECT_NOTIFIERS, self.ring.len());
        if is_notifier && *location != self.me {
            self.probe_soon(location);
        }
    }

    fn add_to_ring(&mut self, before: Option<&Member>, member: &Member) {
        let location = &member.location;
        if self.ring.insert(location.clone()) {
            self.compare_legacy_soon();
            self.push_event(location, EventKind::Added);
        } else if before.is_some_and(|before| before.generation != member.generation) {
            self.push_event(location, EventKind::Restarted);
        }
        if before.is_some_and(|before| before.tags != member.tags) {
            self.push_event(location, EventKind::TagsChanged);
        }
    }

    fn remove_from_ring(&mut self, location: &Location, kind: EventKind) {
        self.contacts.remove(location);
        self.urgent.remove(location);
        // The service still calls a member that is leaving, so its detour stays.
        if kind != EventKind::Left {
            self.end_cut_link(location);
        }
        if self.ring.remove(location) {
            self.compare_legacy_soon();
            self.push_event(location, kind);
        }
    }

    /// Keeps the record of a member that is off the ring for `retention`.
    fn keep_record(&mut self, location: &Location, retention: Duration) {
        if *location != self.me {
            self.timers.set(location, self.now.monotonic + retention);
        }
    }

    /// Returns true if this member is out of reach and such members must not be forgotten.
    fn must_keep(&self, location: &Location) -> bool {
        self.keeps_out_of_reach && self.out_of_reach.contains_key(location)
    }

    /// If there are too many tombstones, drops the tombstone that would expire first. Members that are
    /// in their grace period or must be kept are dropped last.
    fn limit_tombstones(&mut self) {
        if self.table.tombstones() <= self.config.max_tombstones {
            return;
        }
        let is_tombstone =
            |member: &&Member| !member.status.is_live() && member.location != self.me;
        let tombstones = self.table.iter().filter(is_tombstone);
        let locations = tombstones.map(|member| &member.location);
        let is_needed = |location| self.ring.contains(location) || self.must_keep(location);
        let first = locations.min_by_key(|l| (is_needed(l), self.timers.get(l)));
        if let Some(first) = first.cloned() {
            self.forget(&first);
        }
    }

    pub(super) fn forget(&mut self, location: &Location) {
        self.remove_from_ring(location, EventKind::Down);
        self.timers.cancel(location);
        self.out_of_reach.remove(location);
        self.faults.remove(location);
        self.fastest_exchanges.remove(location);
        self.listed_by.remove(location);
        self.table.forget(location);
    }

    /// Returns the time from SUSPECT to DOWN for a member that did not reply, or whose kind of failure
    /// is unknown.
    pub(super) fn suspect_timeout(&self, peer: &Location) -> Duration {
        let timeout = if self.urgent.contains(peer) {
            config::URGENT_SUSPECT_TIMEOUT
        } else {
            config::SUSPECT_TIMEOUT
        };
        timeout * self.local_health.patience()
    }

    /// Marks the link to a member as not cut, because the member has replied directly or is gone.
    pub(super) fn end_cut_link(&mut self, peer: &Location) {
        self.urgent.remove(peer);
        self.accepting.remove(peer);
        self.doubted_links.remove(peer);
        self.unreachable_leavers.remove(peer);
        if self.cut_links.remove(peer).is_some() {
            self.push_event(peer, EventKind::LinkRestored);
        }
    }

    /// Keeps the record of a withdrawn member for as long as that member keeps in touch. A store relies on the
    /// record to know that the member may return with its keys.
    pub(super) fn keep_if_withdrawn(&mut self, sender: &Location) {
        if self.faults.contains_key(sender) {
            self.keep_record(sender, self.config.down_retention);
        }
    }
}
