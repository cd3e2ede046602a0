//! Decides when a node gossips, probes and reconnects, and which members it calls.

use std::collections::BTreeSet;
use std::iter;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::Membership;
use crate::base::location::Location;
use crate::base::rng::Rng;
use crate::membership::action::Purpose;
use crate::membership::config;
use crate::membership::member::Status;

/// The number of seeds that a node calls at once while it knows no other member. At least one of them
/// is likely to be running.
const JOIN_FANOUT: usize = 3;

/// If no exchange has been answered for this long, the previous probe has failed.
const ANSWER_OVERDUE: Duration = Duration::from_millis(750);

/// DOWN members that are called in one `RECONNECT_INTERVAL`.
const MAX_RECONNECTS: usize = 4;

/// The delay between a ring change or a correction and the next check of the legacy nodes' member
/// lists. Legacy nodes need this long to pass a change on.
pub(super) const COMPARE_AFTER: Duration = Duration::from_millis(300);

/// The average number of nodes that check the member list of one legacy node after a change.
const COMPARERS: f64 = 3.0;

impl Membership {
    /// Starts or prolongs gossip after a record has changed.
    pub(super) fn become_hot(&mut self) {
        self.useless_exchanges = 0;
        if self.gossip_at.is_none() {
            let delay = config::MAX_GOSSIP_DELAY.mul_f64(self.rng.fraction());
            self.gossip_at = Some(self.now.monotonic + delay);
        }
    }

    /// Counts a gossip exchange, and ends gossip after too many useless ones in a row. An exchange
    /// `is_useful` if one of the two nodes has learned from it.
    pub(super) fn count_exchange(&mut self, is_useful: bool) {
        self.useless_exchanges = if is_useful {
            0
        } else {
            self.useless_exchanges + 1
        };
        if self.useless_exchanges >= config::MAX_USELESS_EXCHANGES {
            self.gossip_at = None;
            self.rumors.clear();
        }
    }

    /// Runs a gossip round if one is due.
    pub(super) fn gossip(&mut self) {
        if self.gossip_at.is_none_or(|at| at > self.now.monotonic) {
            return;
        }
        self.gossip_at = Some(self.now.monotonic + config::GOSSIP_INTERVAL);
        let legacy = self.table.legacy();
        let ours = self.ring.iter().filter(|peer| !legacy.contains(*peer));
        let ours: Vec<Location> = ours.cloned().collect();
        for _ in 0..config::GOSSIP_FANOUT {
            // Reserve a quarter of the calls for probes and their follow-up calls.
            let may_gossip = self.calls.len() < config::MAX_CALLS * 3 / 4;
            let peer = self.rng.choose(&ours).filter(|_| may_gossip);
            if !peer.is_some_and(|peer| self.exchange_with(peer, Purpose::Gossip)) {
                self.count_exchange(false);
            }
        }
    }

    /// If a probe is due, probes either the successor or the next member of the round, alternating
    /// between them.
    pub(super) fn probe(&mut self) {
        if self.probe_at > self.now.monotonic {
            return;
        }
        self.probe_at = self.now.monotonic + self.jitter(config::PROBE_INTERVAL / 2);
        self.probed_round_robin = !self.probed_round_robin;
        let peers = if self.probed_round_robin {
            // A member that is out of service may be this node's only contact, if its direct links are cut.
            let running = self.ring.iter().chain(self.faults.keys());
            let peers: BTreeSet<&Location> = running.filter(|peer| **peer != self.me).collect();
            let next = next_of_round(&mut self.probe_round, &peers, &mut self.rng);
            // With only one other member, probing the successor is enough.
            [next.filter(|_| peers.len() > 1), None]
        } else {
            // Also probe the next member that is not a legacy node. Among many legacy nodes, the other
            // nodes would otherwise hear from each other too rarely, and a node considers itself
            // isolated after two seconds without such contact.
            let legacy = self.table.legacy();
            [
                successor(&self.ring, &self.me, |_| true),
                successor(&self.ring, &self.me, |peer| !legacy.contains(peer)),
            ]
        };
        for peer in peers.into_iter().flatten() {
            self.exchange_with(&peer, Purpose::Probe);
        }
        self.keep_contact();
    }

    /// If the scheduled probes kept going to a member that does not answer, this node would consider itself isolated
    /// and stop serving. So it also calls the member that answered last, or the next one if a call is already waiting.
    fn keep_contact(&mut self) {
        let Some((last, called_at)) = self.last_answer.clone() else {
            return;
        };
        if self.now.monotonic <= called_at + ANSWER_OVERDUE {
            return;
        }
        let is_running = self.ring.contains(&last) || self.faults.contains_key(&last);
        if is_running && self.exchange_with(&last, Purpose::Probe) {
            return;
        }
        let is_idle =
            |peer: &Location| *peer != self.me && !self.is_legacy(peer) && !self.is_calling(peer);
        if let Some(next) = successor(&self.ring, &last, is_idle) {
            self.exchange_with(&next, Purpose::Probe);
        }
    }

    /// Calls seeds that are not members, and perhaps a DOWN member, if a reconnect is due.
    pub(super) fn reconnect(&mut self) {
        if self.reconnect_at > self.now.monotonic {
            return;
        }
        let (interval, fanout) = if self.is_alone() {
            (config::JOIN_RETRY_INTERVAL, JOIN_FANOUT)
        } else {
            (config::RECONNECT_INTERVAL, 1)
        };
        self.reconnect_at = self.now.monotonic + self.jitter(interval);
        for seed in self.sample_seeds_off_ring(fanout) {
            self.exchange_with(&seed, Purpose::Probe);
        }
        for peer in [self.down_predecessors(), self.sample_down()].concat() {
            self.exchange_with(&peer, Purpose::Probe);
        }
    }

    /// Picks DOWN members whose successor is this node. They are called in every reconnect interval,
    /// because a process that starts at such a location without a peer waits only one interval before
    /// it starts a new cluster.
    fn down_predecessors(&mut self) -> Vec<Location> {
        let is_ours = |peer: &Location| !self.table.legacy().contains(peer);
        let down = self
            .table
            .iter()
            .filter(|member| member.status == Status::Down && !member.is_legacy());
        let is_mine =
            |down: &&Location| successor(&self.ring, down, is_ours).as_ref() == Some(&self.me);
        let mine = down
            .map(|member| &member.location)
            .filter(is_mine)
            .cloned()
            .collect();
        self.rng.sample(mine, MAX_RECONNECTS / 2)
    }

    /// Picks further DOWN members to call now. On average each DOWN member is called by one node,
    /// regardless of the cluster size. A legacy node is called by two nodes, because it does not call
    /// anyone when it returns.
    fn sample_down(&mut self) -> Vec<Location> {
        let down = self
            .table
            .iter()
            .filter(|member| member.status == Status::Down);
        let calls = down.flat_map(|member| {
            let callers = if member.is_legacy() { 2 } else { 1 };
            iter::repeat_n(member.location.clone(), callers)
        });
        let calls: Vec<Location> = calls.collect();
        let share = calls.len() as f64 / self.table.ours().max(1) as f64;
        let count = (share + self.rng.fraction()) as usize;
        self.rng.sample(calls, count.min(MAX_RECONNECTS))
    }

    /// Up to `limit` random seeds that are not on the ring.
    fn sample_seeds_off_ring(&mut self, limit: usize) -> Vec<Location> {
        let is_present = |location: &Location| *location == self.me || self.ring.contains(location);
        let off_ring = self.seeds.iter().filter(|(seed, advertised)| {
            !is_present(seed) && !advertised.as_ref().is_some_and(is_present)
        });
        let locations = off_ring.map(|(seed, _)| seed.clone());
        self.rng.sample(locations.collect(), limit)
    }

    /// Probes the queued locations that are due.
    pub(super) fn probe_queued(&mut self) {
        while self.can_call()
            && let Some(location) = self.probe_queue.pop_due(self.now.monotonic)
        {
            self.exchange_with(&location, Purpose::Probe);
        }
    }

    /// Queues a probe of `location` for the next tick. Returns false if the queue is full, in which
    /// case a member is only probed by the regular schedule.
    pub(super) fn probe_soon(&mut self, location: &Location) -> bool {
        self.probe_later(location, Duration::ZERO)
    }

    /// Queues a probe of `location` for a tick after `delay`. False if the queue is full.
    pub(super) fn probe_later(&mut self, location: &Location, delay: Duration) -> bool {
        let limit = config::MAX_QUEUED_PROBES;
        let time = self.now.monotonic + delay;
        self.probe_queue.add(location, time, limit)
    }

    /// Returns the interval changed at random by up to 5 %, so that nodes do not act in lockstep.
    fn jitter(&mut self, interval: Duration) -> Duration {
        interval.mul_f64(0.95 + 0.1 * self.rng.fraction())
    }

    /// Schedules a check of the legacy nodes' member lists after a ring change. Only a few randomly
    /// chosen nodes check each legacy node.
    pub(super) fn compare_legacy_soon(&mut self) {
        let legacy: Vec<Location> = self.table.legacy().iter().cloned().collect();
        for peer in &legacy {
            if self.rng.is_chosen(COMPARERS, self.table.ours()) {
                self.probe_later(peer, COMPARE_AFTER);
            }
        }
    }
}

/// Returns the first wanted member after `location`, wrapping around at the end. Never returns
/// `location` itself.
fn successor(
    ring: &BTreeSet<Location>,
    location: &Location,
    is_wanted: impl Fn(&Location) -> bool,
) -> Option<Location> {
    let later = ring.range((Excluded(location), Unbounded));
    let mut others = later.chain(ring).filter(|other| *other != location);
    others.find(|other| is_wanted(other)).cloned()
}

/// The next of the `peers` in this round. Starts a new round after the last one.
///
/// Each round has all members in a shuffled order (SWIM: Das, Gupta and Motivala, 2002), so every
/// member is probed within two rounds. Independent random choices would not guarantee that. A
/// member that joins during a round is probed from the next one on.
fn next_of_round(
    round: &mut Vec<Location>,
    peers: &BTreeSet<&Location>,
    rng: &mut Rng,
) -> Option<Location> {
    round.retain(|location| peers.contains(location));
    if round.is_empty() {
        round.extend(peers.iter().copied().cloned());
        rng.shuffle(round);
    }
    round.pop()
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn location(port: u16) -> Location {
        Location::new("h", port).unwrap()
    }

    #[test]
    fn the_successor_wraps_around_and_is_never_the_location_itself() {
        let [a, b, c] = [1, 2, 3].map(location);
        let mut ring = BTreeSet::new();
        assert_eq!(successor(&ring, &a, |_| true), None);
        ring.insert(a.clone());
        assert_eq!(successor(&ring, &a, |_| true), None);
        ring.insert(c.clone());
        assert_eq!(successor(&ring, &a, |_| true), Some(c.clone()));
        assert_eq!(
            successor(&ring, &b, |_| true),
            Some(c.clone()),
            "also of a location outside the ring"
        );
        assert_eq!(successor(&ring, &c, |_| true), Some(a.clone()));
        assert_eq!(successor(&ring, &c, |other| *other != a), None);
    }

    #[test]
    fn each_round_has_every_other_member_once() {
        let others: Vec<Location> = (1..20).map(location).collect();
        let peers = others.iter().collect();
        let (mut round, mut rng) = (Vec::new(), Rng::new(1));
        let mut members_in_round = || {
            let next = |_| next_of_round(&mut round, &peers, &mut rng);
            let members: BTreeSet<Location> = (1..20).filter_map(next).collect();
            members.len()
        };
        assert_eq!((members_in_round(), members_in_round()), (19, 19));
    }
}
