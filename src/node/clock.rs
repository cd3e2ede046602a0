//! `Clock` is one node's view of the cluster time. This file only computes, and `time.rs` makes the
//! calls.
//!
//! Nodes compare incarnations, versions and expiry times with each other, but a wall clock may be wrong
//! by years. A cluster therefore keeps its own time. The cluster time starts as the wall-clock time of
//! the first node, and every node advances it with its monotonic clock, so setting a wall clock has no
//! effect.
//!
//! * A joining node adopts the time of its peer.
//! * After the whole cluster was stopped, only the wall clocks can tell how much time has passed. Nodes
//!   that restart from disk use the earliest of their estimates, but never go back before a time that
//!   one of them has already seen. The earliest estimate is the safe choice: a time that is too early
//!   only lets values live longer, while a time that is too late would delete them.
//! * Running nodes follow the median time of a few members, because monotonic clocks drift.
//!
//! The cluster time may differ from the real date. Dates that are reported to clients are based on the
//! median of the wall clocks.

use std::ops::RangeInclusive;

use crate::base::plural::counted;
use crate::locator::{NetworkTime, TimeSource};

/// The number of members that are asked in one comparison. Together with this node there are five
/// clocks, so the median tolerates two wrong clocks.
pub(super) const SAMPLE: usize = 4;

/// Cluster times that differ by less than this many milliseconds count as equal.
const TOLERANCE: i64 = 50;

/// Dates that differ by less than this many milliseconds count as equal. The tolerance is large so that
/// a reported expiry date stays the same from one read to the next.
pub(super) const DATE_TOLERANCE: i64 = 1_000;

/// The times that a clock can be set to. 0 is excluded because it is the generation of legacy nodes.
/// The upper limit is the year 2200, which leaves room in a version number for 48 more years.
const TIMES: RangeInclusive<i64> = 1..=7_258_118_400_000;

/// A node's clock. Each number is an offset in milliseconds that this process adds to its monotonic
/// clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Clock {
    pub source: TimeSource,
    /// The offset of the cluster time.
    pub time: i64,
    /// The offset of the lower bound for the cluster time.
    pub earliest: i64,
    /// The offset of the date that is reported to clients.
    pub date: i64,
}

impl Clock {
    /// Creates the clock of a process that starts at this date.
    pub fn new(date: i64) -> Clock {
        Clock {
            source: TimeSource::HOST,
            time: bounded(date),
            earliest: 0,
            date,
        }
    }

    /// Returns the clock of a node that restarts from disk. `last` is the last cluster time that the
    /// node saved, and `skew` is how far its wall clock was ahead of the cluster time at that point.
    pub fn resumed(self, last: i64, skew: i64, monotonic: i64) -> Clock {
        let earliest = bounded(last) + 1 - monotonic;
        Clock {
            source: TimeSource::DISK,
            time: bounded(self.date.saturating_sub(skew)).max(earliest),
            earliest,
            ..self
        }
    }

    /// Converts a peer's reply into a clock, or returns `None` if the reply is invalid.
    ///
    /// `call` is the start and end of the call by the monotonic clock. The peer read its clock at an
    /// unknown moment in between, so a range of offsets is possible. The offset closest to this node's
    /// is used.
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

    /// Returns this clock adjusted to a peer's clock. Used while this node does not have the cluster
    /// time yet.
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

    /// Returns this clock adjusted to the median of its own and the running `members`' clocks. `wall`
    /// is the offset of this host's wall clock. With an even number of clocks there are two middle
    /// values: the earlier time is used, and the date that is closer to that time.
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

    /// Returns how far the date is ahead of the cluster time, in milliseconds.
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

/// Returns `new`, unless it is within `tolerance` of `old`, in which case `old` is kept.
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

/// Describes the difference between two clocks in words, such as `2 days ahead of` or `1 hour behind`.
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
