//! Provides the cluster time at this node, and synchronizes the node's [`Clock`] with other nodes.
//!
//! A node that does not have the cluster time yet asks each peer for the time before they exchange
//! records. This keeps a wrong time from spreading to running nodes.

use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use super::Node;
use super::clock::{Clock, DATE_TOLERANCE, SAMPLE, unless_near};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::locator::{NetworkTime, TLocatorSyncClient, TimeSource};
use crate::membership::Rng;
use crate::membership::config::CALL_TIMEOUT;
use crate::sys::{random_bits, unix_time};

impl Node {
    /// Returns the cluster time in milliseconds. Never blocks.
    pub(crate) fn time(&self) -> i64 {
        self.shared.now().unix_millis
    }

    /// Returns the present date in microseconds since 1970. Never blocks.
    pub(crate) fn date_in_micros(&self) -> i64 {
        let now = self.shared.now();
        self.date_of(now.unix_millis)
            .saturating_mul(1000)
            .saturating_add((now.monotonic.subsec_micros() % 1000).into())
    }

    /// Converts a cluster time to a date in milliseconds since 1970. Never blocks.
    pub(crate) fn date_of(&self, time: i64) -> i64 {
        time.saturating_add(self.shared.date_skew.load(Relaxed))
    }

    /// Returns how far this host's wall clock is ahead of the cluster time, in milliseconds.
    pub(crate) fn host_skew(&self) -> i64 {
        unless_near(0, self.wall() - self.clock().time, DATE_TOLERANCE)
    }

    /// Restores the clock from the `last` cluster time and the [`host_skew`](Node::host_skew) that were
    /// saved on disk.
    pub(crate) fn resume_time(&self, last: i64, skew: i64) {
        self.set_clock(|clock| clock.resumed(last, skew, self.monotonic()));
    }

    /// Makes this node's time the cluster time, so that nodes which restart later cannot change it.
    pub(crate) fn establish_time(&self) {
        self.shared.state.lock().clock.source = TimeSource::NETWORK;
    }

    /// Replies to `network_time`.
    pub(crate) fn tell_time(&self) -> NetworkTime {
        let (clock, now) = (self.clock(), self.monotonic());
        let [time, earliest, date] = [clock.time, clock.earliest, self.wall()].map(|at| at + now);
        NetworkTime::new(self.network(), clock.source, time, earliest, date)
    }

    /// Synchronizes the time with `peer`, unless this node already has the cluster time. Blocks for one
    /// call.
    pub(crate) fn take_time(&self, peer: &Location) -> Result<(), Error> {
        if self.clock().source != TimeSource::NETWORK
            && let Some(other) = self.clock_of(peer)?
        {
            self.set_clock(|clock| clock.joined(other));
        }
        Ok(())
    }

    /// Adjusts the clock to the median of a few running members, and returns their clocks. Blocks for
    /// one call.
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

    /// Picks a few random peers to compare clocks with. The candidates are the members and the nodes
    /// whose records were rejected because of their timestamps.
    pub(super) fn sample(&self) -> Vec<Location> {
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

    /// Asks `peer` for its clock. Returns `None` if the peer does not report a time or belongs to
    /// another cluster.
    pub(super) fn clock_of(&self, peer: &Location) -> Result<Option<Clock>, Error> {
        let began = self.monotonic();
        let reply = match self.call(CALL_TIMEOUT, peer, |peer| peer.network_time()) {
            // A legacy node lacks the method. A handler in another language may report that as any error.
            Err(Error::Remote(..)) => return Ok(None),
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

    pub(super) fn monotonic(&self) -> i64 {
        self.shared.millis() as i64
    }

    /// Returns the offset of this host's wall clock from the monotonic clock.
    pub(super) fn wall(&self) -> i64 {
        unix_time().as_millis() as i64 - self.monotonic()
    }
}
