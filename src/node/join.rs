//! Joining a network, and leaving it.
//!
//! A node serves calls before it looks for a peer, so two nodes that start at the same
//! moment find each other.

use std::net::IpAddr;
use std::time::Duration;
use std::{io, slice};

use log::info;

use super::Node;
use super::calls::CHECK_TIMEOUT;
use super::shared::State;
use crate::discover::find_peer;
use crate::endpoint::is_own_address;
use crate::error::Error;
use crate::location::Location;
use crate::locator::{TBaseSyncClient, TLocatorSyncClient, TimeSource};
use crate::membership::{Event, Gossip, Status};
use crate::plural::counted;
use crate::sys::{Instant, random_bits, thread};

/// How long a peer that refuses connections is retried: it may be just starting.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a peer is retried that does not reply, or whose name does not resolve: containers get their
/// names when they start. Also how long the join itself may then take: hundreds of nodes may start on one
/// host.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node without a peer waits to be called: members call a location that is down every two
/// seconds.
const CALLER_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How many nodes that wait for each other are asked for whom they wait.
const MAX_CIRCLE: usize = 16;

/// After this time the log says for what peer a node waits.
const SAY_AFTER: Duration = Duration::from_millis(500);

/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(100);

/// The pause before the names of peers that a returning node looks for are looked up again.
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// How long [`Node::leave`] waits until others are notified.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Joins the network of one of `peers`, or of a peer found on this host, or starts a new
    /// network. From then on passes changes to `on_change`. Returns whether it started a network.
    /// `may_join` has the last word on the peer.
    ///
    /// The server must be running. Blocks for 25 seconds at most, and a second for each peer.
    ///
    /// # Errors
    /// No peer can be reached, or one belongs to another kind of network; no thread can be started.
    pub(crate) fn join_network(
        &self,
        service_type: &str,
        peers: &[Location],
        may_join: impl FnOnce(&Location) -> Result<(), Error>,
        on_change: impl Fn(&[Event]) + Send + 'static,
    ) -> Result<bool, Error> {
        let peer = match self.choose_peer(service_type, peers)? {
            None => self.wait_for_caller()?,
            peer => peer,
        };
        if let Some(peer) = &peer {
            may_join(peer)?;
            // If this fails, the first exchange asks again.
            let _ = self.take_time(peer);
            self.check_clock(peer)?;
        }
        self.start(on_change).map_err(Error::Io)?;
        let Some(peer) = peer else {
            let is_returning = self.shared.state.lock().is_returning;
            if is_returning {
                info!("Returning to the cluster {}...", self.network());
            } else {
                info!("Initiating the network...");
                let id = random_bits() as u64;
                self.decide(|membership, _| membership.found(&format!("{id:016x}")));
            }
            self.set_joined();
            return Ok(true);
        };
        info!("Joining the network...");
        self.decide(|membership, now| membership.seed(now, peer.clone()));
        self.wait_for_member(&peer)?;
        self.check_clock(&peer)?;
        self.set_joined();
        Ok(false)
    }

    /// This node may have been a member at its location: it waits to be called before it starts a
    /// network.
    pub(crate) fn expect_callers(&self) {
        self.shared.state.lock().expects_callers = true;
    }

    /// A member that knows this location from a former process, if one is expected and calls in time.
    fn wait_for_caller(&self) -> Result<Option<Location>, Error> {
        let state = self.shared.state.lock();
        if !state.expects_callers || state.is_returning {
            return Ok(None);
        }
        drop(state);
        info!(
            "waiting {CALLER_TIMEOUT:?} in case an existing cluster contacts this address; \
             use --bootstrap to start a new cluster without waiting"
        );
        let deadline = Instant::now() + CALLER_TIMEOUT;
        loop {
            let caller = self.read(|membership| {
                let mut members = membership.live().map(|(member, _)| member);
                members
                    .find(|member| membership.contact(member).is_some())
                    .cloned()
            });
            if caller.is_some() || Instant::now() >= deadline {
                return Ok(caller);
            }
            if self.endpoint().shutdown().wait_for(RETRY) {
                return Err(interrupted());
            }
        }
    }

    fn set_joined(&self) {
        if self.clock().source == TimeSource::HOST {
            self.establish_time();
        }
        let mut state = self.shared.state.lock();
        state.doubts_time = true;
        (state.joins, state.has_joined) = (None, true);
    }

    /// The peer to join, if there is one, by its IP address. It is ready to be joined.
    fn choose_peer(
        &self,
        service_type: &str,
        peers: &[Location],
    ) -> Result<Option<Location>, Error> {
        if peers.is_empty() {
            let found = find_peer(self.dialer(), service_type, Some(self.location()));
            let Ok(peer) = found.inspect_err(|e| info!("{e}")) else {
                return Ok(None);
            };
            let gossip = self.call(CHECK_TIMEOUT, &peer, |peer| peer.get_all());
            let count = counted(gossip.map_or(0, |nodes| nodes.len()), "node");
            info!(
                "found a {service_type} cluster of {count} at {peer}; use --bootstrap to start \
             a separate cluster instead"
            );
            return self.wait_for_peer(service_type, &[peer]);
        }
        self.wait_for_peer(service_type, peers)
    }

    /// Waits until one of the peers replies and has joined a network itself, and checks that it
    /// serves the same type. Of nodes that wait for each other the first one by location founds the
    /// network: then there is no peer, and neither if the only one is this node.
    fn wait_for_peer(
        &self,
        service_type: &str,
        peers: &[Location],
    ) -> Result<Option<Location>, Error> {
        let began = Instant::now();
        let mut has_said = false;
        loop {
            // Again each time: names may resolve only when their hosts have started.
            let (mut others, unresolved) = resolve(peers);
            others.retain(|peer| !self.is_own(peer));
            if others.is_empty() && unresolved.is_none() {
                return Ok(None);
            }
            if let Some(peer) = others.first() {
                self.announce_wait(peer);
            }
            let (mut failure, mut waits) = (None, None);
            for peer in &others {
                match self.check_peer(service_type, peer) {
                    Ok(Some(gossip)) if gossip.joins.is_some() => {
                        waits = waits.or(Some((peer, gossip)));
                    }
                    Ok(_) => return Ok(Some(peer.clone())),
                    Err(e) if !e.is_unreachable() || matches!(e, Error::Tls(..)) => return Err(e),
                    Err(e) => failure = failure.or(Some(e)),
                }
            }
            if let Some((peer, gossip)) = waits {
                self.shared.state.lock().joins = Some(peer.clone());
                let why = format!(
                    "{peer} has not joined a cluster yet, because it is also waiting for a peer"
                );
                if self.is_first_of_circle(gossip) && self.claim_founding(peer, &others) {
                    return Ok(None);
                }
                failure = Some(Error::NoPeer(why));
            }
            let may_resolve = unresolved.is_some();
            let failure = failure.or(unresolved).unwrap_or_else(interrupted);
            let is_down = matches!(failure, Error::Refused(..) | Error::ConnectionLost(..));
            let is_slow = may_resolve || !is_down;
            let limit = if is_slow { JOIN_TIMEOUT } else { START_TIMEOUT };
            if began.elapsed() + RETRY > limit {
                return Err(failure);
            }
            if !has_said && began.elapsed() > SAY_AFTER {
                has_said = true;
                info!("waiting for a peer: {failure}");
            }
            if self.endpoint().shutdown().wait_for(RETRY) {
                return Err(interrupted());
            }
        }
    }

    /// Tells nodes that ask for which peer this one waits, unless they were told of one.
    fn announce_wait(&self, peer: &Location) {
        let mut state = self.shared.state.lock();
        if state.joins.as_ref() == Some(self.location()) {
            state.joins = Some(peer.clone());
        }
    }

    /// Opens the circle, so that a node which comes later finds none. Is this node the first of it still?
    /// Of two that claim at once, one sees the claim of the other: in the circle, or among its `others`,
    /// because circles change while nodes start.
    fn claim_founding(&self, peer: &Location, others: &[Location]) -> bool {
        self.shared.state.lock().joins = Some(self.location().clone());
        let is_waiting = |other: Gossip| other.joins.is_some_and(|next| next != other.sender);
        let mut states = others.iter().filter_map(|other| self.state_of(other).ok());
        let is_first = |gossip| self.is_first_of_circle(gossip);
        self.state_of(peer).is_ok_and(is_first) && states.all(is_waiting)
    }

    /// Does a peer that waits for another one wait for this node in the end, and is this the first
    /// by location of all that wait?
    fn is_first_of_circle(&self, mut gossip: Gossip) -> bool {
        for _ in 0..MAX_CIRCLE {
            match gossip.joins {
                _ if gossip.sender < *self.location() => return false,
                Some(next) if self.is_own(&next) => return true,
                Some(next) if next == gossip.sender => return false,
                Some(next) => match self.state_of(&next) {
                    Ok(state) => gossip = state,
                    Err(_) => return false,
                },
                None => return false,
            }
        }
        false
    }

    /// Checks that the peer serves the same type, belongs to a network that this node can join, and
    /// advertises an address at which it can be reached. Returns its state; a legacy node has none.
    fn check_peer(&self, service_type: &str, peer: &Location) -> Result<Option<Gossip>, Error> {
        let found = self.call(CHECK_TIMEOUT, peer, |peer| peer.service_type())?;
        if found != service_type {
            return Err(wrong_network(peer, &found, service_type));
        }
        let gossip = match self.state_of(peer) {
            Err(e) if e.is_unknown_method() => return Ok(None),
            gossip => gossip?,
        };
        let network = self.network();
        if !self.read(|membership| membership.fits_network(&gossip.network)) {
            return Err(wrong_network(peer, &gossip.network, &network));
        }
        let (named, address) = (&gossip.sender, peer.address());
        if !is_loopback(peer) && is_loopback(named) && !ip(peer).is_some_and(is_own_address) {
            return Err(Error::NoPeer(format!(
                "the node at {peer} advertises {named}, a loopback address that other hosts \
                 cannot reach: restart that node with --advertise and a reachable address \
                 such as {address}, or make its host name resolve to a reachable address"
            )));
        }
        Ok(Some(gossip))
    }

    /// Is this the node's own location, or the same port of a loopback address?
    fn is_own(&self, other: &Location) -> bool {
        let own = self.location();
        let is_own_host = is_loopback(other) || other.address() == own.address();
        is_own_host && other.port() == own.port()
    }

    /// Calls these peers until they are members. Resolves host names, which may block. A thread goes on
    /// with those that do not resolve yet, until the node is to stop.
    ///
    /// # Errors
    /// That thread cannot be started.
    pub(crate) fn add_seeds(&self, mut peers: Vec<Location>) -> io::Result<()> {
        let node = self.clone();
        let mut add_resolved = move || {
            peers.retain(|peer| {
                let (resolved, failure) = resolve(slice::from_ref(peer));
                for peer in resolved {
                    node.decide(|membership, now| membership.seed(now, peer));
                }
                failure.is_some()
            });
            peers.first().cloned()
        };
        let Some(unresolved) = add_resolved() else {
            return Ok(());
        };
        let address = unresolved.address();
        info!("looking for {unresolved}: {address} does not resolve to an address yet");
        let shutdown = self.endpoint().shutdown().clone();
        let look_up = move || while !shutdown.wait_for(LOOKUP_PAUSE) && add_resolved().is_some() {};
        let thread = thread::Builder::new().name("names".into());
        thread.spawn(look_up).map(drop)
    }

    /// Waits until another member is on the ring.
    fn wait_for_member(&self, peer: &Location) -> Result<(), Error> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let mut state = self.shared.state.lock();
        while self.ring().len() < 2 {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(not_joined(peer, &state));
            }
            if self.endpoint().shutdown().is_requested() {
                return Err(interrupted());
            }
            self.shared.changed.wait_for(&mut state, left.min(RETRY));
        }
        Ok(())
    }

    /// Leaves the network: notifies members, and returns when they know or cannot be reached.
    ///
    /// The node continues to serve calls, but is off the ring. Blocks for two seconds at most.
    pub fn leave(&self) {
        let actions = self.decide(|membership, now| membership.leave(now));
        self.dispatch(actions);
        let deadline = Instant::now() + LEAVE_TIMEOUT;
        let mut state = self.shared.state.lock();
        while !state.membership.left(self.shared.now()) && Instant::now() < deadline {
            let poll = Duration::from_millis(20);
            self.shared.changed.wait_for(&mut state, poll);
        }
    }
}

/// The peers whose names resolve, by their IP addresses, and why one of the others does not.
fn resolve(peers: &[Location]) -> (Vec<Location>, Option<Error>) {
    let (mut resolved, mut failure) = (Vec::new(), None);
    for peer in peers {
        let missing = || io::ErrorKind::NotFound.into();
        let sockets = peer.resolve();
        match sockets.and_then(|all| all.first().copied().ok_or_else(missing)) {
            Ok(socket) => resolved.push(Location::from(socket)),
            Err(e) => failure = Some(Error::Unresolved(peer.clone(), e)),
        }
    }
    (resolved, failure)
}

/// The IP address of a location.
fn ip(location: &Location) -> Option<IpAddr> {
    location.address().parse().ok()
}

fn is_loopback(location: &Location) -> bool {
    ip(location).is_some_and(|ip| ip.is_loopback())
}

fn not_joined(peer: &Location, state: &State) -> Error {
    Error::NoPeer(match state.membership.status_of(peer) {
        Some(Status::Left) => format!(
            "{peer} is leaving its cluster, and no other member replies: join through a \
             node that is staying in the cluster"
        ),
        _ => format!(
            "timed out while joining the cluster through {peer}, although that peer is \
         reachable"
        ),
    })
}

fn interrupted() -> Error {
    Error::NoPeer("this node was stopped before it had joined a cluster".into())
}

fn wrong_network(peer: &Location, found: &str, expected: &str) -> Error {
    Error::WrongNetwork {
        peer: peer.clone(),
        found: found.to_owned(),
        expected: expected.to_owned(),
    }
}
