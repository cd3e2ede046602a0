//! Joins a cluster and leaves it.
//!
//! A node starts to serve calls before it looks for a peer, so two nodes that start at the same moment
//! find each other.
//!
//! The node that starts a cluster chooses the cluster id. Both sides of a network partition keep that id, so they
//! merge again. Legacy nodes have no cluster id, so a node that joins only legacy nodes receives none.
//!
//! The log lines `Initiating the network...` and `Joining the network...` come from the original program, and must
//! keep their wording.

use std::time::Duration;
use std::{io, iter, slice};

use log::{info, warn};

use super::Node;
use super::addresses::Resolved;
use super::calls::CHECK_TIMEOUT;
use super::shared::State;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::base::retry::Reminder;
use crate::locator::{TBaseSyncClient, TLocatorSyncClient, TimeSource};
use crate::membership::config::PING_REQ_FANOUT;
use crate::membership::{Event, Gossip, Status};
use crate::rpc::discover::find_peer;
use crate::sys::{Instant, is_own_address, random_bits};

/// How long to retry a peer that refuses connections, since it may still be starting.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to retry a peer that does not reply or whose name does not resolve. A container only gets
/// its name when it starts. The join itself may then take this long again, because hundreds of nodes
/// may be starting on one host.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node without a peer waits to be contacted by its former cluster. Members call the
/// location of a down member every two seconds.
const CALLER_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The maximum number of nodes to follow when checking whether nodes wait for each other in a circle.
const MAX_CIRCLE: usize = 16;

/// After waiting this long for a peer, the node logs why it is waiting.
const SAY_AFTER: Duration = Duration::from_millis(500);

/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(100);

/// The pause between two attempts in a wait that has no time limit.
const SLOW_RETRY: Duration = Duration::from_secs(1);

/// How long [`Node::leave`] waits for the other members to be notified.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Joins the cluster of one of `peers`, joins a peer found on this host, or starts a new cluster.
    /// Returns true if the node started a cluster. `may_join` can reject the chosen peer. After the
    /// join, ring changes are passed to `on_change`.
    ///
    /// The server must already be running. Blocks for at most 40 seconds, plus one second for each
    /// peer, unless the node [waits without a limit](Node::wait_for_peer).
    ///
    /// # Errors
    /// Fails if no peer can be reached, a peer belongs to a different cluster, or a thread cannot be
    /// started.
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
        if peer.is_none() && peers.is_empty() {
            self.check_no_stranger_has_called()?;
        }
        if let Some(peer) = &peer {
            may_join(peer)?;
            self.check_certificates(slice::from_ref(peer))?;
            // If this fails, the first exchange asks again.
            let _ = self.take_time(peer);
            self.ask_for_trust_list(peer);
            self.check_callback(peer)?;
        }
        let state = self.shared.state.lock();
        let (is_returning, defers_founding) = (state.is_returning, state.defers_founding);
        drop(state);
        // A founder that starts later may not know this node.
        if defers_founding && !is_returning {
            self.add_seeds(peers.to_vec()).map_err(Error::Io)?;
        }
        self.start(on_change).map_err(Error::Io)?;
        let Some(peer) = peer else {
            self.endpoint().suggest_address();
            if is_returning {
                info!("Returning to the cluster {}...", self.network());
            } else {
                info!("Initiating the network...");
                if !defers_founding {
                    self.choose_cluster_id();
                } else if self.clock().source == TimeSource::HOST {
                    // As after a restart, the time is only an estimate, which a node with stored keys can correct.
                    self.resume_time(0, 0);
                }
            }
            self.set_joined();
            return Ok(true);
        };
        info!("Joining the network...");
        self.decide(|membership, now| membership.seed(now, peer.clone()));
        self.wait_for_member(&peer)?;
        self.set_joined();
        Ok(false)
    }

    /// Chooses the cluster id now if the node is certain to start a new cluster. Call this before the server starts.
    /// A node without an id adopts the id of its first caller, which may belong to its former cluster.
    /// The node also trusts the `peers` from now on.
    pub(crate) fn prepare_to_join(&self, peers: &[Location]) {
        self.trust().add_peers(peers);
        let state = self.shared.state.lock();
        let may_be_member = state.expects_callers || state.is_returning || state.defers_founding;
        drop(state);
        if peers == slice::from_ref(self.location()) && !may_be_member {
            self.choose_cluster_id();
        }
    }

    /// Leaves it to the caller to choose the id of a new cluster. Until then, a member of an existing cluster can turn
    /// up, and the nodes that have met adopt its id.
    pub(crate) fn defer_founding(&self) {
        self.shared.state.lock().defers_founding = true;
    }

    /// Gives the cluster a random id, unless it already has an id.
    pub(crate) fn choose_cluster_id(&self) {
        let id = random_bits() as u64;
        self.decide(|membership, _| membership.found(&format!("{id:016x}")));
    }

    /// Makes the node wait to be contacted before it starts a new cluster, because an earlier process
    /// at this location may have been a member of an existing cluster.
    pub(crate) fn expect_callers(&self) {
        self.shared.state.lock().expects_callers = true;
    }

    /// Makes the node wait for its peers without a time limit, even if it is not among them.
    pub(crate) fn wait_without_limit(&self) {
        self.shared.state.lock().waits_for_peers = true;
    }

    /// Logs why a node is still waiting although it has no time limit, and how the operator can end the wait.
    pub(crate) fn log_unlimited_wait(failure: &Error) {
        info!(
            "waiting for a peer: {failure} (this node waits until a peer is up; to start a new cluster \
             without the peers, use --bootstrap instead of -h)"
        );
    }

    /// Returns the members that have called this node, because they knew an earlier process at its location.
    fn callers(&self) -> Vec<Location> {
        self.read(|membership| {
            let members = membership.live().map(|(member, _)| member);
            let callers = members.filter(|member| membership.contact(member).is_some());
            callers.cloned().collect()
        })
    }

    /// If callers are expected, waits for a member that knew an earlier process at this location.
    /// Returns that member, or `None` if no member calls in time.
    fn wait_for_caller(&self) -> Result<Option<Location>, Error> {
        let state = self.shared.state.lock();
        if !state.expects_callers || state.is_returning {
            return Ok(None);
        }
        drop(state);
        let has_name = self.network().contains('/');
        let advice = if has_name {
            ""
        } else {
            "; use --bootstrap to start a new cluster without waiting"
        };
        info!(
            "waiting {CALLER_TIMEOUT:?} in case an existing cluster contacts this address{advice}"
        );
        let deadline = Instant::now() + CALLER_TIMEOUT;
        loop {
            let caller = self.callers().into_iter().next();
            if caller.is_some() || Instant::now() >= deadline {
                return Ok(caller);
            }
            if self.endpoint().shutdown().wait_for(RETRY) {
                return Err(interrupted());
            }
        }
    }

    /// Fails if the node has waited for callers and refused one, because it would then start a second cluster.
    fn check_no_stranger_has_called(&self) -> Result<(), Error> {
        let state = self.shared.state.lock();
        match self.trust().first_stranger.get() {
            Some(host) if state.expects_callers && !state.is_returning => {
                Err(Error::Usage(format!(
                    "{host} has called and was refused, but may belong to a cluster that this node has been in: join \
                     that with -h {host}, let it in with --trust {host}, or start a new cluster with --bootstrap"
                )))
            }
            _ => Ok(()),
        }
    }

    fn set_joined(&self) {
        if self.clock().source == TimeSource::HOST {
            self.establish_time();
        }
        self.enter_service();
        self.trust().introduce(&[]);
        let mut state = self.shared.state.lock();
        state.doubts_time = true;
        (state.joins, state.has_joined) = (None, true);
    }

    /// Returns a peer that is ready to be joined, identified by its IP address, or `None` if there is
    /// no peer.
    fn choose_peer(
        &self,
        service_type: &str,
        peers: &[Location],
    ) -> Result<Option<Location>, Error> {
        if peers.is_empty() {
            let peer = match find_peer(self.dialer(), service_type, Some(self.location())) {
                Ok(peer) => peer,
                Err(Error::NoPeer(_)) => {
                    info!(
                        "starting without a peer: this host's default ports have no other {service_type} node"
                    );
                    return Ok(None);
                }
                Err(e) => {
                    info!("{e}");
                    return Ok(None);
                }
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

    /// Waits until one of the peers replies and has itself joined a cluster, and checks that it has the
    /// same service type. A peer that is unsuitable, for example because of its certificate, is skipped.
    ///
    /// Returns `None` if this node should start the cluster. That is the case if its only peer is
    /// itself, or if several nodes are waiting for each other and this node has the smallest location
    /// among them.
    ///
    /// A node that is among its own peers waits without a time limit. Its list describes a cluster whose
    /// hosts may start at any time, and no cluster forms unless the first of them waits for the second.
    fn wait_for_peer(
        &self,
        service_type: &str,
        peers: &[Location],
    ) -> Result<Option<Location>, Error> {
        let began = Instant::now();
        let (mut limited_since, mut reminder) = (began, Reminder::after(SAY_AFTER));
        let mut is_patient = self.shared.state.lock().waits_for_peers;
        loop {
            // Resolve the names in every round, because a name may only resolve once its host has
            // started.
            let Resolved {
                mut others,
                has_own,
                failure: unresolved,
            } = self.resolve(peers);
            if others.is_empty() && unresolved.is_none() {
                return Ok(None);
            }
            is_patient |= has_own;
            if is_patient {
                // Callers have put this node on their ring, and would wait for it as long as it waits.
                let mut callers = self.callers();
                callers.retain(|caller| !others.contains(caller));
                others.extend(callers);
            }
            if let Some(peer) = others.first() {
                self.announce_wait(peer);
            }
            let (mut failure, mut waits) = (None, None);
            let mut unsuitable = Vec::new();
            for peer in &others {
                match self.check_peer(service_type, peer) {
                    Ok(Some(gossip)) if gossip.joins.is_some() => {
                        waits = waits.or(Some((peer, gossip)));
                    }
                    Ok(_) => {
                        unsuitable.iter().for_each(|e| warn!("skipped a peer: {e}"));
                        return Ok(Some(peer.clone()));
                    }
                    Err(e)
                        if !e.is_unreachable()
                            || e.is_untrusted()
                            || matches!(e, Error::Tls(..)) =>
                    {
                        unsuitable.push(e);
                    }
                    Err(e) => failure = failure.or(Some(e)),
                }
            }
            // A peer that knows this host by its name may trust it after the next lookup.
            let is_final = |e: &Error| !e.is_untrusted();
            if unresolved.is_none()
                && unsuitable.iter().filter(|e| is_final(e)).count() == others.len()
            {
                return Err(unsuitable.remove(0));
            }
            // Waiting does not make a peer suitable, so the operator must learn of it from a failure.
            let has_limit = !is_patient || !unsuitable.is_empty();
            // An unsuitable peer may be a member whose certificate has expired. Its cluster holds the keys,
            // so the waiting nodes must not start a second cluster next to it.
            if !unsuitable.is_empty() {
                failure = Some(unsuitable.remove(0));
            } else if let Some((peer, gossip)) = waits {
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
            let is_slow = may_resolve || !is_down && !failure.is_untrusted();
            let limit = if is_slow { JOIN_TIMEOUT } else { START_TIMEOUT };
            if !has_limit {
                limited_since = Instant::now();
            } else if limited_since.elapsed() + RETRY > limit {
                return Err(failure);
            }
            if reminder.is_due() {
                if !has_limit && self.shared.state.lock().defers_founding {
                    info!("waiting for a peer: {failure} (this node waits until a peer is up)");
                } else if !has_limit {
                    Node::log_unlimited_wait(&failure);
                } else if is_patient || failure.is_untrusted() {
                    info!("waiting for a peer: {failure}");
                } else {
                    info!(
                        "waiting for a peer: {failure} (use --wait-for-peers to wait longer than {limit:?})"
                    );
                }
            }
            let is_early = began.elapsed() < JOIN_TIMEOUT;
            let pause = if is_early { RETRY } else { SLOW_RETRY };
            if self.endpoint().shutdown().wait_for(pause) {
                return Err(interrupted());
            }
        }
    }

    /// Records which peer this node is waiting for, so that other nodes can see it. A peer that is
    /// already recorded is kept.
    fn announce_wait(&self, peer: &Location) {
        let mut state = self.shared.state.lock();
        if state.joins.as_ref() == Some(self.location()) {
            state.joins = Some(peer.clone());
        }
    }

    /// Claims the right to start the cluster, and returns true if the claim holds.
    ///
    /// The node first marks itself as not waiting for a peer. This breaks the circle of waiting nodes,
    /// so a node that checks later does not find one. It then checks that it is still the first node of
    /// the circle. If two nodes claim at the same time, at least one sees the other's claim. The
    /// `others` are checked as well as the circle, because circles change while nodes are starting.
    fn claim_founding(&self, peer: &Location, others: &[Location]) -> bool {
        self.shared.state.lock().joins = Some(self.location().clone());
        let is_waiting = |other: Gossip| other.joins.is_some_and(|next| next != other.sender);
        let mut states = others.iter().filter_map(|other| self.state_of(other).ok());
        let is_first = |gossip| self.is_first_of_circle(gossip);
        self.state_of(peer).is_ok_and(is_first) && states.all(is_waiting)
    }

    /// Follows the chain of waiting nodes from the sender of `gossip`. Returns true if the chain leads
    /// back to this node and this node has the smallest location in it.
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

    /// Checks that the peer has the same service type, belongs to a cluster that this node can join,
    /// and advertises a reachable address. Returns the peer's member records, or `None` for a legacy
    /// node.
    fn check_peer(&self, service_type: &str, peer: &Location) -> Result<Option<Gossip>, Error> {
        let found = self.call(CHECK_TIMEOUT, peer, |peer| peer.service_type())?;
        if found != service_type {
            return Err(wrong_network(peer, &found, service_type));
        }
        let gossip = match self.state_of(peer) {
            Err(e) if e.is_unknown_method() => {
                self.check_legacy_peer(peer)?;
                return Ok(None);
            }
            gossip => gossip?,
        };
        let network = self.network();
        if !self.read(|membership| membership.fits_network(&gossip.network)) {
            return Err(wrong_network(peer, &gossip.network, &network));
        }
        self.check_address_is_free(&gossip)?;
        let live = gossip
            .members
            .iter()
            .filter(|member| member.status.is_live());
        let members = Vec::from_iter(live.map(|member| member.location.clone()));
        self.check_addresses(peer, &gossip.sender, &members)?;
        Ok(Some(gossip))
    }

    /// Checks the addresses in the member list of a legacy node.
    fn check_legacy_peer(&self, peer: &Location) -> Result<(), Error> {
        let listed = self.call(CHECK_TIMEOUT, peer, |peer| peer.get_all())?;
        let members = listed.iter().filter_map(|member| member.try_into().ok());
        let members: Vec<Location> = members.filter(|member| member != self.location()).collect();
        // The list does not say which member has sent it, so take the one that resembles `peer` most.
        let name = members.iter().min_by_key(|member| {
            (
                *member != peer,
                member.port() != peer.port(),
                is_remote(member) != is_remote(peer),
            )
        });
        self.check_addresses(peer, name.unwrap_or(peer), &members)
    }

    /// Checks that this node and the `members` can call each other, and lets them in. The node at `peer` advertises
    /// `name`.
    fn check_addresses(
        &self,
        peer: &Location,
        name: &Location,
        members: &[Location],
    ) -> Result<(), Error> {
        self.check_loopback(peer, name, members)?;
        if name != peer {
            self.check_route_to_members(peer, name, members)?;
        }
        self.trust().introduce(members);
        Ok(())
    }

    /// Checks that the join would not put a loopback address into a cluster of several hosts. The other hosts could not
    /// reach that member, so writes to its keys would fail.
    fn check_loopback(
        &self,
        peer: &Location,
        name: &Location,
        members: &[Location],
    ) -> Result<(), Error> {
        let mut members = iter::once(name).chain(members);
        if let Some(named) = members.clone().find(|member| is_loopback(member))
            && is_remote(peer)
        {
            let who = if named == name {
                "the node"
            } else {
                "a member of the cluster"
            };
            return Err(Error::NoPeer(format!(
                "{who} at {peer} advertises {named}, a loopback address that other hosts \
                 cannot reach: restart that node with --advertise and a reachable address \
                 such as {}, or make its host name resolve to a reachable address",
                peer.address()
            )));
        }
        // The peer is on this host, even if it advertises the address of a NAT.
        let address = name.address();
        if self.endpoint().is_local_by_default
            && let Some(remote) =
                members.find(|member| member.address() != address && is_remote(member))
        {
            return Err(Error::Usage(format!(
                "the member {remote} could not reach this node at {}: add --advertise with an address of this host, \
                 such as {address}",
                self.location()
            )));
        }
        Ok(())
    }

    /// Checks that `peer` replies at its `name`, or another member at its own. A host that has only IPv4 may reach a
    /// peer whose cluster uses IPv6, and would stall the writes of that cluster if it joined.
    fn check_route_to_members(
        &self,
        peer: &Location,
        name: &Location,
        members: &[Location],
    ) -> Result<(), Error> {
        let ping = |member| self.call(CHECK_TIMEOUT, member, |client| client.ping());
        let Err(failure) = ping(name) else {
            return Ok(());
        };
        // One member is enough, because it can relay calls to the others.
        let mut others = members
            .iter()
            .filter(|other| *other != name && *other != self.location())
            .take(PING_REQ_FANOUT);
        if others.any(|other| ping(other).is_ok()) {
            return Ok(());
        }
        // A host on which IPv6 is disabled reports a local error.
        let (Error::Unreachable(_, cause) | Error::Io(cause)) = failure else {
            return Err(failure);
        };
        let cause = format!("{cause}; the node at {peer} advertises that address");
        Err(Error::Unreachable(name.clone(), io::Error::other(cause)))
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

    /// Leaves the cluster. Notifies the other members, and returns when they know or cannot be reached.
    ///
    /// Afterwards the node is off the ring but continues to serve calls. Blocks for at most two
    /// seconds.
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

fn is_loopback(location: &Location) -> bool {
    location.ip().is_some_and(|ip| ip.is_loopback())
}

fn is_remote(location: &Location) -> bool {
    !location.ip().is_some_and(is_own_address)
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
