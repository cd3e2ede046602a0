//! `Clock`: the network's time as one node keeps it. Pure; `time` makes the calls.
//!
//! Incarnations, versions and times of expiry are compared between nodes, and a wall clock may be
//! wrong by years. So a network has a time of its own. It starts as the wall clock of the first
//! node, and every node carries it on by its monotonic clock: a step of a wall clock changes nothing.
//!
//! * A node that joins takes the time of its peer.
//! * Only wall clocks know for how long a whole network was off. Nodes that return from their disks
//!   take the earliest of their estimates, but no time that one of them has seen pass. A time that is
//!   too early lets values live longer; one that is too late would delete them.
//! * Running nodes follow the median of a few members, because monotonic clocks drift.
//!
//! The network's time need not be the date. Clients are told dates by the median of wall clocks.

use std::ops::RangeInclusive;

use crate::locator::{NetworkTime, TimeSource};
use crate::plural::counted;

/// The members that are asked in one comparison. With the node itself, two of five may be wrong.
pub(super) const SAMPLE: usize = 4;

/// Times that differ by less count as equal, in milliseconds.
const TOLERANCE: i64 = 50;

/// The same for dates. Larger, so that a date of expiry stays the same from read to read.
pub(super) const DATE_TOLERANCE: i64 = 1_000;

/// The times that a clock can be set to. 0 is the generation of legacy nodes, and the year 2200
/// leaves room in versions for 48 years more.
const TIMES: RangeInclusive<i64> = 1..=7_258_118_400_000;

/// A node's clock. Its numbers are the milliseconds that this process adds to its monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Clock {
    pub source: TimeSource,
    /// For the network's time.
    pub time: i64,
    /// For the earliest time that it can be.
    pub earliest: i64,
    /// For the date.
    pub date: i64,
}

impl Clock {
    /// The clock of a process that starts at this date.
    pub fn new(date: i64) -> Clock {
        Clock {
            source: TimeSource::HOST,
            time: bounded(date),
            earliest: 0,
            date,
        }
    }

    /// The clock of a node that has seen the time `last` pass, when its wall clock was `skew` ahead
    /// of the network's time.
    pub fn resumed(self, last: i64, skew: i64, monotonic: i64) -> Clock {
        let earliest = bounded(last) + 1 - monotonic;
        Clock {
            source: TimeSource::DISK,
            time: bounded(self.date.saturating_sub(skew)).max(earliest),
            earliest,
            ..self
        }
    }

    /// The clock of a peer that replied during this `call`, by the monotonic clock. Of the times
    /// that it may have, this is the nearest to this node's. None if the reply is impossible.
    pub fn of_peer(&self, reply: &NetworkTime, call: RangeInclusive<i64>) -> Option<Clock> {
        let nearest = |own: i64, told: i64| own.clamp(told - call.end(), told - call.start());
        let sources = TimeSource::HOST..=TimeSource::NETWORK;
        let time = reply.time.filter(|time| TIMES.contains(time))?;
        Some(Clock {
            source: reply.source.filter(|source| sources.contains(source))?,
            time: nearest(self.time, time),
            earliest: reply.earliest?.clamp(0, time) - call.end(),
            date: nearest(self.date, bounded(reply.date?)),
        })
    }

    /// This clock after it was compared with that of a peer, if it has not the network's time yet.
    pub fn joined(self, peer: Clock) -> Clock {
        let earliest = self.earliest.max(peer.earliest);
        let (time, date) = match (self.source, peer.source) {
            (TimeSource::DISK, TimeSource::DISK) => {
                (self.time.min(peer.time).max(earliest), self.date)
            }
            (own, other) if own < other => (peer.time, peer.date),
            _ => return self,
        };
        Clock {
            source: peer.source,
            earliest,
            ..self.set(time, date)
        }
    }

    /// This clock after it was compared with those of running members. `wall` is the offset of this
    /// host's wall clock. Of two in the middle, the earlier time counts, and the date nearer to it.
    pub fn corrected(self, wall: i64, members: &[Clock]) -> Clock {
        let middle = |own: i64, of: fn(&Clock) -> i64| {
            let mut all: Vec<i64> = members.iter().map(of).chain([own]).collect();
            all.sort_unstable();
            (all[(all.len() - 1) / 2], all[all.len() / 2])
        };
        let (time, _) = middle(self.time, |clock| clock.time);
        let (earlier, later) = middle(wall, |clock| clock.date);
        let date = std::cmp::min_by_key(earlier, later, |date| date.abs_diff(time));
        self.set(time, date)
    }

    /// How far the date is ahead of the network's time.
    pub fn skew(&self) -> i64 {
        unless_near(0, self.date - self.time, DATE_TOLERANCE)
    }

    fn set(self, time: i64, date: i64) -> Clock {
        Clock {
            time: unless_near(self.time, time, TOLERANCE),
            date: unless_near(self.date, date, DATE_TOLERANCE),
            ..self
        }
    }
}

/// `new`, or `old` if that is as good.
pub(super) fn unless_near(old: i64, new: i64, tolerance: i64) -> i64 {
    if (new - old).abs() < tolerance {
        old
    } else {
        new
    }
}

fn bounded(time: i64) -> i64 {
    time.clamp(*TIMES.start(), *TIMES.end())
}

/// The difference of two clocks in words: `2 days ahead of`, `1 hour behind`.
pub(super) fn difference(millis: i64) -> String {
    let units = [
        ("year", 31_557_600),
        ("day", 86_400),
        ("hour", 3_600),
        ("minute", 60),
    ];
    let seconds = (millis.unsigned_abs() + 500) / 1_000;
    let unit = units
        .into_iter()
        .find(|(_, length)| seconds >= length - length / 50);
    let (unit, length) = unit.unwrap_or(("second", 1));
    let direction = if millis < 0 { "behind" } else { "ahead of" };
    format!(
        "{} {direction}",
        counted((seconds + length / 2) / length, unit)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const DAY: i64 = 86_400_000;

    fn running(time: i64, date: i64) -> Clock {
        Clock {
            source: TimeSource::NETWORK,
            time,
            ..Clock::new(date)
        }
    }

    #[test]
    fn a_running_network_gives_its_time_and_takes_none() {
        let network = running(NOW, NOW);
        for wall in [0, NOW - DAY, NOW + DAY] {
            for own in [Clock::new(wall), Clock::new(wall).resumed(wall, 0, 0)] {
                assert_eq!(own.joined(network).time, NOW);
                assert_eq!(network.joined(own), network);
            }
        }
    }

    #[test]
    fn returning_nodes_agree_on_the_earliest_time_that_none_has_seen_pass() {
        let returned = |wall, last| Clock::new(wall).resumed(last, 0, 0);
        let right = returned(NOW, NOW - DAY);
        let (ahead, behind) = (returned(NOW + DAY, NOW - DAY), returned(0, NOW - 9 * DAY));
        for (other, time) in [(ahead, NOW), (behind, NOW - DAY + 1)] {
            assert_eq!(
                (right.joined(other).time, other.joined(right).time),
                (time, time)
            );
        }
        let always_ahead = Clock::new(NOW + DAY).resumed(NOW - 5_000, DAY, 0);
        assert_eq!(always_ahead.time, NOW);
    }

    #[test]
    fn one_member_moves_neither_the_time_forward_nor_the_date() {
        let (right, wrong) = (running(NOW, NOW), running(NOW + DAY, NOW - DAY));
        assert_eq!(right.corrected(NOW, &[wrong]), right);
        assert_eq!(wrong.corrected(NOW - DAY, &[right, right]), right);
        let corrected = running(NOW, NOW + DAY);
        assert_eq!(right.corrected(NOW, &[corrected, corrected]).skew(), DAY);
    }

    #[test]
    fn a_slow_reply_is_no_difference_and_an_impossible_one_is_ignored() {
        let own = running(NOW, NOW);
        let time = |told| {
            let reply = NetworkTime::new(None, TimeSource::NETWORK, told, i64::MIN, i64::MAX);
            own.of_peer(&reply, 100..=900).map(|peer| peer.time - NOW)
        };
        let told = [NOW + 100, NOW + 900, NOW + 1_000, i64::MIN, i64::MAX];
        assert_eq!(told.map(time), [Some(0), Some(0), Some(100), None, None]);
    }

    #[test]
    fn a_difference_is_rounded_to_its_largest_unit() {
        let words = [2 * DAY - 70, -3_599_000, 3_650 * DAY].map(difference);
        assert_eq!(
            words,
            ["2 days ahead of", "1 hour behind", "10 years ahead of"]
        );
    }
}
