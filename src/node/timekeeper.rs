//! The timekeeper thread regularly compares this node's [`Clock`] with the clocks of a few members, and
//! logs a warning if the host's wall clock is wrong.

use std::mem;
use std::time::Duration;

use log::{info, warn};

use super::Node;
use super::clock::{Clock, DATE_TOLERANCE, difference, unless_near};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::locator::{TLocatorSyncClient, TimeSource};
use crate::membership::Member;
use crate::membership::config::{CALL_TIMEOUT, MAX_CLOCK_SKEW};
use crate::sys::Instant;

/// The time between two comparisons. Clocks drift apart by a few milliseconds in this time.
const INTERVAL: Duration = Duration::from_secs(30);

/// How often the timekeeper checks whether it should compare clocks ahead of schedule.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The smallest wall-clock error that is logged, in milliseconds.
const WORTH_A_WARNING: i64 = 5_000;

impl Node {
    /// Checks that this node can work with a `peer` that does not report its time. Such a peer runs an
    /// earlier release, which rejects records that are more than a day ahead of its wall clock.
    ///
    /// # Errors
    /// Fails if the clocks differ so much that either node rejects the other's record. A rejection by
    /// the peer can only be detected after the first exchange.
    pub(super) fn check_clock(&self, peer: &Location) -> Result<(), Error> {
        if self.clock().source == TimeSource::NETWORK || !matches!(self.clock_of(peer), Ok(None)) {
            return Ok(());
        }
        let Ok(known) = self.state_of(peer) else {
            return Ok(());
        };
        // The time of the peer's last event, or else its own incarnation, is a lower bound for its
        // clock.
        let events = self.call(CALL_TIMEOUT, peer, |peer| peer.events(0, 0));
        let last = events.ok().and_then(|all| all.events?.pop()?.at);
        let own = known
            .members
            .iter()
            .find(|member| member.location == known.sender);
        let Some(reached) = last.or(own.map(|member| member.incarnation)) else {
            return Ok(());
        };
        let (ahead, limit) = (
            self.time().saturating_sub(reached),
            MAX_CLOCK_SKEW.as_millis() as i64,
        );
        let is_me = |member: &Member| {
            member.location == *self.location() && member.generation == self.generation()
        };
        let is_rejected = || {
            let knows_me = |peer| {
                self.state_of(peer)
                    .map_or(true, |known| known.members.iter().any(is_me))
            };
            self.has_started() && self.push_pull(peer).is_ok() && !knows_me(peer)
        };
        if ahead < -limit || (ahead > limit && is_rejected()) {
            return Err(Error::NoPeer(format!(
                "your clock is {} {peer}, which runs an older release that requires clocks \
                 to differ by less than a day: correct whichever clock is wrong",
                difference(ahead)
            )));
        }
        Ok(())
    }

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
            } else if let Err(e) = self
                .sample()
                .iter()
                .try_for_each(|peer| self.check_clock(peer))
            {
                self.shared.state.lock().failure = Some(e);
                return self.endpoint().shutdown().request();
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
