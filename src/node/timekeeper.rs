//! The timekeeper thread regularly compares this node's [`Clock`] with the clocks of a few members, and
//! logs a warning if the host's wall clock is wrong.

use std::mem;
use std::time::Duration;

use log::{info, warn};

use super::Node;
use super::clock::{Clock, DATE_TOLERANCE, difference, unless_near};
use crate::base::location::Location;
use crate::locator::TimeSource;
use crate::sys::Instant;

/// The time between two comparisons. Clocks drift apart by a few milliseconds in this time.
const INTERVAL: Duration = Duration::from_secs(30);

/// How often the timekeeper checks whether it should compare clocks ahead of schedule.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The smallest wall-clock error that is logged, in milliseconds.
const WORTH_A_WARNING: i64 = 5_000;

impl Node {
    /// Runs the timekeeper thread until the node stops.
    pub(super) fn keep_time(&self) {
        let (mut compared_at, mut wall, mut logged) = (Instant::now(), self.wall(), 0);
        while let Some(has_doubt) = self.wait_for_check() {
            let before = mem::replace(&mut wall, self.wall());
            let has_stepped = (wall - before).abs() >= DATE_TOLERANCE;
            if !has_doubt && !has_stepped && compared_at.elapsed() < INTERVAL {
                continue;
            }
            compared_at = Instant::now();
            if self.clock().source == TimeSource::NETWORK {
                self.log_wall_clock(&self.compare_clocks(), &mut logged);
            }
        }
    }

    /// Sleeps until the next check. Returns whether an event calls for an early comparison of clocks,
    /// or `None` if the node has stopped.
    fn wait_for_check(&self) -> Option<bool> {
        let mut state = self.shared.state.lock();
        let woken = &self.shared.event_added;
        woken.wait_while_for(&mut state, |state| !state.stopped, CHECK_INTERVAL);
        (!state.stopped).then(|| mem::take(&mut state.doubts_time))
    }

    /// Logs the error of this host's wall clock if it differs noticeably from the error that was last
    /// `logged`.
    fn log_wall_clock(&self, members: &[(Location, Clock)], logged: &mut i64) {
        let date = self.clock().date;
        let nearest = members
            .iter()
            .min_by_key(|(_, clock)| clock.date.abs_diff(date));
        let ahead = unless_near(0, self.wall() - date, WORTH_A_WARNING);
        let Some((peer, _)) = nearest.filter(|_| (ahead - *logged).abs() >= WORTH_A_WARNING) else {
            return;
        };
        *logged = ahead;
        match ahead {
            0 => info!("your clock agrees with the clocks of the other members again"),
            _ => warn!(
                "your clock is {} {peer}: this node uses the cluster time instead",
                difference(ahead)
            ),
        }
    }
}
