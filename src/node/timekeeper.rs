//! The timekeeper: compares a node's [`Clock`] with those of other nodes.
//!
//! A node that has not the network's time yet asks each peer for it before the two exchange records,
//! so a wrong time spreads to no running node. Afterwards a thread asks a few members now and then.

use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{info, warn};

use super::Node;
use super::clock::{Clock, DATE_TOLERANCE, SAMPLE, difference, unless_near};
use crate::error::Error;
use crate::location::Location;
use crate::locator::{NetworkTime, TLocatorSyncClient, TimeSource};
use crate::membership::config::{CALL_TIMEOUT, MAX_CLOCK_SKEW};
use crate::membership::{Member, Rng};
use crate::parallel::parallel_map;
use crate::sys::{Instant, random_bits, unix_time};

/// The time between two comparisons, in which clocks drift apart by a few milliseconds.
const INTERVAL: Duration = Duration::from_secs(30);

/// The time between two looks for a reason to compare earlier.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A wall clock that is wrong by less is not logged, in milliseconds.
const WORTH_A_WARNING: i64 = 5_000;

impl Node {
    /// The network's time in milliseconds. Never blocks.
    pub(crate) fn time(&self) -> i64 {
        self.shared.now().unix_millis
    }

    /// The date of a time of the network, in milliseconds since 1970. Never blocks.
    pub(crate) fn date_of(&self, time: i64) -> i64 {
        time.saturating_add(self.shared.date_skew.load(Relaxed))
    }

    /// How far this host's wall clock is ahead of the network's time, in milliseconds.
    pub(crate) fn host_skew(&self) -> i64 {
        unless_near(0, self.wall() - self.clock().time, DATE_TOLERANCE)
    }

    /// Continues from the `last` time and the [`host_skew`](Node::host_skew) on a disk.
    pub(crate) fn resume_time(&self, last: i64, skew: i64) {
        self.set_clock(|clock| clock.resumed(last, skew, self.monotonic()));
    }

    /// This node's time is the network's from now on: no node that returns later changes it.
    pub(crate) fn establish_time(&self) {
        self.shared.state.lock().clock.source = TimeSource::NETWORK;
    }

    /// Replies to `network_time`.
    pub(crate) fn tell_time(&self) -> NetworkTime {
        let (clock, now) = (self.clock(), self.monotonic());
        let [time, earliest, date] = [clock.time, clock.earliest, self.wall()].map(|at| at + now);
        NetworkTime::new(self.network(), clock.source, time, earliest, date)
    }

    /// Agrees with `peer` on the time, unless this node has the network's. Blocks for one call.
    pub(super) fn take_time(&self, peer: &Location) -> Result<(), Error> {
        if self.clock().source != TimeSource::NETWORK
            && let Some(other) = self.clock_of(peer)?
        {
            self.set_clock(|clock| clock.joined(other));
        }
        Ok(())
    }

    /// Checks that this node can work with `peer` without having its time: an earlier release tells
    /// none, and rejects records that are a day ahead of its wall clock.
    ///
    /// # Errors
    /// One rejects the record of the other. The peer's rejection shows after the first exchange.
    pub(super) fn check_clock(&self, peer: &Location) -> Result<(), Error> {
        if self.clock().source == TimeSource::NETWORK || !matches!(self.clock_of(peer), Ok(None)) {
            return Ok(());
        }
        let Ok(known) = self.state_of(peer) else {
            return Ok(());
        };
        // Its clock has reached the time of its last event, and that of its record.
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
                "your clock is {} {peer}, whose release needs clocks that differ by less than a day: \
                 set the clock that is wrong",
                difference(ahead)
            )));
        }
        Ok(())
    }

    /// The timekeeper's thread, until the node stops.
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

    /// Pauses. Has something happened that may bear on the time? None when the node has stopped.
    fn wait_for_check(&self) -> Option<bool> {
        let mut state = self.shared.state.lock();
        let woken = &self.shared.event_added;
        woken.wait_while_for(&mut state, |state| !state.stopped, CHECK_INTERVAL);
        (!state.stopped).then(|| mem::take(&mut state.doubts_time))
    }

    /// Follows the median of a few running members, and returns their clocks. Blocks for one call.
    pub(super) fn compare_clocks(&self) -> Vec<(Location, Clock)> {
        let ask = |peer: &Location| Some((peer.clone(), self.clock_of(peer).ok()??));
        let replies = parallel_map(&self.sample(), SAMPLE, ask)
            .into_iter()
            .flatten();
        let running: Vec<_> = replies
            .filter(|(_, clock)| clock.source == TimeSource::NETWORK)
            .collect();
        let clocks: Vec<Clock> = running.iter().map(|(_, clock)| *clock).collect();
        self.set_clock(|clock| clock.corrected(self.wall(), &clocks));
        running
    }

    /// Some random members, and nodes whose records were rejected for their times.
    fn sample(&self) -> Vec<Location> {
        let mut state = self.shared.state.lock();
        let mut peers = mem::take(&mut state.rejected);
        let ours = state
            .membership
            .live()
            .filter(|(_, generation)| *generation != 0);
        peers.extend(ours.map(|(peer, _)| peer.clone()));
        drop(state);
        peers.remove(self.location());
        Rng::new(random_bits() as u64).sample(peers.into_iter().collect(), SAMPLE)
    }

    /// Logs how wrong this host's wall clock is, if that is not what was `logged` last.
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
            0 => info!("your clock agrees with those of the other members again"),
            _ => warn!(
                "your clock is {} {peer}: this node goes by the network's time",
                difference(ahead)
            ),
        }
    }

    /// Asks `peer`. None if it tells no time, or belongs to another network.
    fn clock_of(&self, peer: &Location) -> Result<Option<Clock>, Error> {
        let generation = self.read(|membership| {
            membership
                .live()
                .find(|(member, _)| *member == peer)
                .map(|(_, generation)| generation)
        });
        if generation.is_some()
            && self.shared.state.lock().timeless.get(peer) == generation.as_ref()
        {
            return Ok(None);
        }
        let began = self.monotonic();
        let reply = match self.call(CALL_TIMEOUT, peer, |peer| peer.network_time()) {
            // Not only an unknown method: a handler in another language may lack what its stubs have.
            Err(Error::Remote(..)) => {
                let (ring, mut state) = (self.ring(), self.shared.state.lock());
                state.timeless.retain(|member, _| ring.contains(member));
                state
                    .timeless
                    .extend(generation.map(|generation| (peer.clone(), generation)));
                return Ok(None);
            }
            reply => reply?,
        };
        let clock = self.clock().of_peer(&reply, began..=self.monotonic());
        let network = reply.network.unwrap_or_default();
        Ok(clock.filter(|_| self.read(|membership| membership.fits_network(&network))))
    }

    fn set_clock(&self, change: impl FnOnce(Clock) -> Clock) {
        let shared = &self.shared;
        let mut state = shared.state.lock();
        let (before, clock) = (state.clock, change(state.clock));
        state.clock = clock;
        shared.time_offset.store(clock.time, Relaxed);
        shared.date_skew.store(clock.skew(), Relaxed);
        if clock.time != before.time {
            let is_starting = before.source != TimeSource::NETWORK;
            state.membership.on_time_set(shared.now(), is_starting);
            shared.collect(&mut state);
            shared.changed.notify_all();
        }
    }

    pub(super) fn clock(&self) -> Clock {
        self.shared.state.lock().clock
    }

    fn monotonic(&self) -> i64 {
        self.shared.millis() as i64
    }

    /// What this host's wall clock adds to the monotonic one.
    fn wall(&self) -> i64 {
        unix_time().as_millis() as i64 - self.monotonic()
    }
}
