//! `LagTracker`: tracks which writes each legacy node may have missed.
//!
//! The tracker keeps one timestamp per legacy node, and any write since that time may be missing on the node.
//! A node that is up to date has no timestamp. When a legacy node returns, it may have missed every write since
//! it was last heard from. Its values for those keys are ignored until the writes have been resent.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::location::Location;
use crate::hashing::hash_ring::HashRing;
use crate::membership::{Member, Status};
use crate::protocol::placement::Key;
use crate::protocol::versions::{Entry, written_at};

/// When a legacy node is found to be unresponsive, the writes of the preceding six seconds may not have reached
/// it. This is longer than failure detection takes. In milliseconds.
const MARGIN: i64 = 6_000;

/// How long a legacy node is skipped after a failed call, in milliseconds. An immediate second call would
/// only time out again.
const PAUSE_AFTER_FAILURE: i64 = 500;

/// Missed writes that are at most this far apart form a series, which is resent as a whole. In milliseconds.
const SERIES_GAP: i64 = 1_000;

/// The longest time that a legacy node takes to hand keys over after a ring change, in milliseconds.
const HANDOVER: i64 = 10_000;

/// How much earlier than this node a legacy node may notice a ring change, in milliseconds.
const NOTICE: i64 = 1_000;

/// For how long, and how often, writes are resent to a legacy node that has joined or returned, in
/// milliseconds. One resend is not enough, because another legacy node may still hand it an older value.
const REPEAT: i64 = HANDOVER;
const REPEAT_INTERVAL: i64 = 500;

/// Tracks the missed writes of each legacy node. All times are in milliseconds since 1970.
#[derive(Debug, Default)]
pub struct LagTracker {
    peers: BTreeMap<Location, Peer>,
    ring: Arc<HashRing<Location>>,
    /// The nodes that were recently added to or removed from the ring, with the time when that was noticed.
    changes: BTreeMap<Location, i64>,
    /// The ring before these changes.
    before: HashRing<Location>,
}

/// The tracked state of one legacy node.
#[derive(Debug)]
struct Peer {
    /// The incarnation in the node's membership record, and whether that record says that it is alive.
    incarnation: i64,
    is_alive: bool,
    /// Writes since this time may be missing on the node.
    unsure_since: Option<i64>,
    /// The times of the first and the last write in the latest series of missed writes, until a resend succeeds.
    series: Option<(i64, i64)>,
    /// Counts the events that may have caused missed writes, so that an event during a resend is not lost.
    reasons: u64,
    /// The node is not called until this time.
    paused_until: i64,
    /// True once the missed writes have been resent. The resend is repeated at `repeat_at`, until `repeat_until`.
    is_repeat: bool,
    repeat_at: i64,
    repeat_until: i64,
    /// The node has missed writes since the first time, and may hand over stale values until the second time.
    missed: (i64, i64),
}

/// A legacy node that needs its missed writes resent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lag {
    /// The legacy node.
    pub peer: Location,
    /// Writes since this time may be missing on the node.
    pub since: i64,
    /// A time after `since`, if the node has missed further writes from then on that have not been resent yet.
    pub again_since: Option<i64>,
    /// True if the writes have already been resent once since the node last missed any.
    pub is_repeat: bool,
    /// A snapshot of the node's event counter, which [`LagTracker::resolve`] uses to detect newer misses.
    pub reasons: u64,
}

impl LagTracker {
    /// Updates the tracker with the membership records of all legacy nodes, and with the current ring. The
    /// first call assumes that `me` is the node most recently added to the ring.
    pub fn update(
        &mut self,
        me: &Location,
        members: &[Member],
        ring: &Arc<HashRing<Location>>,
        now: i64,
    ) {
        for member in members {
            self.update_member(member, now);
        }
        self.peers
            .retain(|peer, _| members.iter().any(|member| member.location == *peer));
        if !Arc::ptr_eq(ring, &self.ring) {
            self.change_ring(me, ring, now);
            self.doubt_all(now);
        }
    }

    /// Marks all legacy nodes as lagging after a ring change. Writes may have been routed by the old ring until
    /// every node heard of the change. A departed node may also have failed to send some writes, and legacy
    /// nodes may hand stale values to each other.
    fn doubt_all(&mut self, now: i64) {
        let first = self.changes.values().min().unwrap_or(&now) - NOTICE;
        let is_gone = self.changes.keys().any(|node| !self.ring.contains(node));
        let gone = is_gone.then_some(now - MARGIN);
        let inherited = self.handing_over(now).filter_map(|peer| peer.unsure_since);
        let since = inherited.chain(gone).fold(first, i64::min);
        let is_legacy = |node: &Location| self.peers.contains_key(node);
        let repeats = self.changes.keys().any(is_legacy);
        for peer in self.peers.values_mut() {
            peer.doubt(since);
            if repeats {
                peer.repeat_until = now + REPEAT;
            }
        }
    }

    /// Returns the legacy nodes that may be handing keys over: those that are alive, or recently joined or left.
    fn handing_over(&self, now: i64) -> impl Iterator<Item = &Peer> {
        let is_recent = move |at: &i64| now - at <= HANDOVER;
        let active = self.peers.iter().filter(move |(node, peer)| {
            peer.is_alive || self.changes.get(*node).is_some_and(is_recent)
        });
        active.map(|(_, peer)| peer)
    }

    fn change_ring(&mut self, me: &Location, ring: &Arc<HashRing<Location>>, now: i64) {
        self.changes.retain(|_, at| now - *at <= HANDOVER);
        let known = std::mem::replace(&mut self.ring, ring.clone());
        if known.is_empty() {
            self.changes.insert(me.clone(), now);
        } else {
            let both = known.nodes().chain(ring.nodes());
            let changed = both.filter(|node| known.contains(node) != ring.contains(node));
            let changed = changed.map(|node| (node.clone(), now));
            self.changes.extend(changed.collect::<Vec<_>>());
        }
        let is_new = |node: &&Location| ring.contains(node);
        if self.peers.is_empty() {
            return;
        }
        let (added, removed): (Vec<&Location>, Vec<_>) = self.changes.keys().partition(is_new);
        let added: Vec<Location> = added.into_iter().cloned().collect();
        let removed = removed.into_iter().map(|node| (node.clone(), 1));
        self.before = ring.updated(removed, &added);
    }

    /// Records that a write made at `since` did not reach the legacy node.
    pub fn add(&mut self, peer: &Location, since: i64, now: i64) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.series = Some(match peer.series {
                Some((first, last)) if since - last <= SERIES_GAP => {
                    (first.min(since), last.max(since))
                }
                _ => (since, since),
            });
            peer.doubt(since);
            peer.miss(now);
        }
    }

    /// Records a failed call, so that the legacy node is skipped for a moment.
    pub fn on_failure(&mut self, peer: &Location, now: i64) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.paused_until = now + PAUSE_AFTER_FAILURE;
        }
    }

    /// Returns true if the legacy node is alive and is not being skipped.
    pub fn may_call(&self, peer: &Location, now: i64) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|peer| peer.is_alive && peer.paused_until <= now)
    }

    /// Returns true if the legacy node may have missed `entry`, in which case its own value must be ignored.
    pub fn may_lack(&self, peer: &Location, entry: &Entry) -> bool {
        let since = self.peers.get(peer).and_then(|peer| peer.unsure_since);
        since.is_some_and(|since| written_at(entry.version) >= since)
    }

    /// Returns the time since which the legacy node may have missed writes, or `None` if it is up to date.
    pub fn since(&self, peer: &Location) -> Option<i64> {
        self.peers.get(peer)?.unsure_since
    }

    /// Returns true if any legacy node is known. Even an unresponsive one may hold keys that our nodes lack.
    pub fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    /// Returns true if the ring changed so recently that other nodes may not have heard of the change.
    pub fn has_ring_changed(&self, now: i64) -> bool {
        self.changes.values().any(|at| now - at <= HANDOVER)
    }

    /// Returns true if an incoming put for `key` may be a handover from a legacy node that had not yet received
    /// `entry`. Such a put carries an older value than `entry`, but looks exactly like a put from a client.
    pub fn is_late_handover(&self, key: Key<'_>, entry: &Entry, now: i64) -> bool {
        let written_at = written_at(entry.version);
        // A legacy node that missed writes while it was hung or leaving hands over stale values.
        let mut handing_over = self.handing_over(now);
        if handing_over.any(|peer| peer.has_missed(written_at, now)) {
            return true;
        }
        let recent = self.changes.values().filter(|at| now - **at <= HANDOVER);
        let Some(first) = recent.min() else {
            return false;
        };
        let owner = self.before.owner_at(key.point);
        owner != self.ring.owner_at(key.point)
            && owner.is_some_and(|owner| self.peers.contains_key(owner))
            && written_at >= first - NOTICE
    }

    /// Returns the earliest time since which any legacy node may have missed writes. Tombstones written since
    /// then must be kept.
    pub fn oldest(&self) -> Option<i64> {
        let since = self.peers.values().filter_map(|peer| peer.unsure_since);
        since.min()
    }

    /// Returns the legacy nodes that are due for a resend and can be called now.
    pub fn open(&self, now: i64) -> Vec<Lag> {
        let callable = self.peers.iter().filter(|(at, _)| self.may_call(at, now));
        let callable = callable.filter(|(_, peer)| peer.repeat_at <= now);
        let doubt = |(at, peer): (&Location, &Peer)| {
            let since = peer.unsure_since?;
            Some(Lag {
                peer: at.clone(),
                since,
                again_since: peer
                    .series
                    .map(|(first, _)| first)
                    .filter(|first| *first > since),
                is_repeat: peer.is_repeat,
                reasons: peer.reasons,
            })
        };
        callable.filter_map(doubt).collect()
    }

    /// Returns the legacy nodes that can be called and are believed to be up to date.
    pub fn resolved(&self, now: i64) -> Vec<Location> {
        let callable = self.peers.iter().filter(|(at, _)| self.may_call(at, now));
        let sure = callable.filter(|(_, peer)| peer.unsure_since.is_none());
        sure.map(|(at, _)| at.clone()).collect()
    }

    /// Records a successful resend. It has no effect if the node has missed more writes in the meantime.
    pub fn resolve(&mut self, doubt: &Lag, now: i64) {
        let Some(peer) = self.peers.get_mut(&doubt.peer) else {
            return;
        };
        if peer.reasons != doubt.reasons {
            return;
        }
        peer.series = None;
        if now < peer.repeat_until {
            peer.is_repeat = true;
            peer.repeat_at = now + REPEAT_INTERVAL;
        } else {
            peer.unsure_since = None;
        }
    }

    fn update_member(&mut self, member: &Member, now: i64) {
        let is_alive = member.status == Status::Alive;
        // While our ring is still empty, it is this node that is joining, and not the legacy node.
        let is_newcomer = !self.ring.is_empty();
        let peer = self.peers.entry(member.location.clone()).or_insert(Peer {
            incarnation: member.incarnation,
            is_alive,
            // For an unresponsive node, the last known sign of life is the time of its membership record.
            unsure_since: Some(if is_alive { now } else { member.incarnation } - NOTICE),
            series: None,
            reasons: 0,
            paused_until: 0,
            is_repeat: false,
            repeat_at: 0,
            repeat_until: if is_newcomer { now + REPEAT } else { 0 },
            missed: (i64::MAX, 0),
        });
        if (peer.incarnation, peer.is_alive) != (member.incarnation, is_alive) {
            (peer.incarnation, peer.is_alive) = (member.incarnation, is_alive);
            peer.paused_until = 0;
            peer.repeat_until = now + REPEAT;
            peer.doubt(now - MARGIN);
            peer.miss(now);
        }
    }
}

impl Peer {
    /// Records that the node has missed writes, and may hand over stale values for the length of a handover.
    fn miss(&mut self, now: i64) {
        let since = self.unsure_since.unwrap_or(i64::MAX);
        let before = if now <= self.missed.1 {
            self.missed.0
        } else {
            i64::MAX
        };
        self.missed = (since.min(before), now + HANDOVER);
    }

    fn has_missed(&self, written_at: i64, now: i64) -> bool {
        now <= self.missed.1 && written_at >= self.missed.0
    }

    fn doubt(&mut self, since: i64) {
        self.reasons += 1;
        (self.is_repeat, self.repeat_at) = (false, 0);
        self.unsure_since = Some(self.unsure_since.map_or(since, |known| known.min(since)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Tags;

    const NOW: i64 = 1_700_000_000_000;

    fn location(port: u16) -> Location {
        Location::new("127.0.0.1", port).unwrap()
    }

    fn legacy(status: Status, incarnation: i64) -> Member {
        Member {
            location: location(1),
            incarnation,
            status,
            generation: 0,
            tags: Tags::default(),
        }
    }

    fn written(at: i64) -> Entry {
        Entry {
            version: crate::protocol::versions::next_version(at, 0, 7),
            value: None,
        }
    }

    fn ring(ports: &[u16]) -> Arc<HashRing<Location>> {
        Arc::new(ports.iter().map(|port| location(*port)).collect())
    }

    #[test]
    fn what_was_written_while_a_legacy_node_hung_is_in_doubt_until_it_was_put() {
        let (mut doubts, ring, me) = (LagTracker::default(), ring(&[1, 2]), location(2));
        doubts.update(&me, &[legacy(Status::Alive, NOW)], &ring, NOW);
        let first = doubts.open(NOW).pop().unwrap();
        doubts.resolve(&first, NOW);
        assert_eq!(doubts.resolved(NOW), [location(1)]);
        assert!(!doubts.may_lack(&location(1), &written(NOW)));

        let later = NOW + 3_600_000;
        let down = [legacy(Status::Down, NOW)];
        doubts.update(&me, &down, &ring, NOW + 20_000);
        assert!(doubts.open(later).is_empty());
        doubts.update(&me, &[legacy(Status::Alive, later)], &ring, later);
        assert!(doubts.may_lack(&location(1), &written(NOW + 20_000)));
        assert!(!doubts.may_lack(&location(1), &written(NOW)));
        let doubt = doubts.open(later).pop().unwrap();
        doubts.resolve(&doubt, later + 1);
        assert!(doubts.open(later + 1).is_empty(), "it is put again later");
        assert!(doubts.open(later + 1 + REPEAT_INTERVAL)[0].is_repeat);
        doubts.add(&location(1), later, later);
        doubts.resolve(&doubt, later + REPEAT);
        assert!(doubts.may_lack(&location(1), &written(NOW + 20_000)));
    }

    #[test]
    fn the_latest_series_of_missed_writes_is_resent_first() {
        let mut doubts = LagTracker::default();
        let members = [legacy(Status::Alive, NOW)];
        doubts.update(&location(2), &members, &ring(&[1, 2]), NOW);
        for written_at in [NOW + 1_000, NOW + 5_000, NOW + 5_100] {
            doubts.add(&location(1), written_at, NOW + 5_200);
        }
        assert_eq!(doubts.open(NOW + 5_200)[0].again_since, Some(NOW + 5_000));
    }

    #[test]
    fn a_failed_call_pauses_calls_for_a_moment() {
        let mut doubts = LagTracker::default();
        let members = [legacy(Status::Alive, NOW)];
        doubts.update(&location(2), &members, &ring(&[1, 2]), NOW);
        doubts.on_failure(&location(1), NOW);
        assert!(!doubts.may_call(&location(1), NOW + 1));
        assert!(doubts.may_call(&location(1), NOW + PAUSE_AFTER_FAILURE));
    }

    /// Checks which puts count as late handovers after node 2 has joined the legacy node 1.
    fn check_late(doubts: &LagTracker) {
        let ring = ring(&[1, 2]);
        let names: Vec<String> = (0..50).map(|number| format!("key{number}")).collect();
        let keys: Vec<Key<'_>> = names.iter().map(|name| Key::new(name.as_bytes())).collect();
        let has_moved = |key: &Key<'_>| ring.owner_at(key.point) == Some(&location(2));
        assert!(keys.iter().any(has_moved) && !keys.iter().all(has_moved));
        for key in &keys {
            let is_late = |at| doubts.is_late_handover(*key, &written(at), NOW + 5_000);
            assert_eq!(is_late(NOW), has_moved(key));
            assert!(!is_late(NOW - 5_000));
            assert!(!doubts.is_late_handover(*key, &written(NOW), NOW + 20_000));
        }
    }

    #[test]
    fn a_put_is_late_if_its_key_has_moved_from_a_legacy_node_and_was_written_since() {
        let members = [legacy(Status::Alive, NOW)];
        let mut other = LagTracker::default();
        other.update(&location(1), &members, &ring(&[1]), NOW - 60_000);
        other.update(&location(1), &members, &ring(&[1, 2]), NOW);
        check_late(&other);
        let mut joiner = LagTracker::default();
        joiner.update(&location(2), &members, &ring(&[1, 2]), NOW);
        check_late(&joiner);
    }
}
