//! [`Node`] is a member of a cluster. It knows all other members and the hash ring.
//!
//! The membership state machine (`Membership`) makes all decisions. The node passes it the time,
//! makes the calls that it asks for, and keeps the ring up to date. A node uses these threads:
//!
//! * The **driver** wakes up when the state machine needs a tick, and starts the callers.
//! * A **caller** makes one call and reports its outcome. There is one caller for each call in flight,
//!   and the state machine limits their number.
//! * The **event thread** logs membership changes, adds them to the event history, and informs the
//!   handler.
//! * The **timekeeper** compares the node's time with the time of other members.
//! * **Review** threads check the health of members whose calls are slow, and a **probation** thread runs
//!   while this node is out of service.
//! * The server's **connection threads** deliver the requests of other nodes.
//!
//! A single lock guards the state machine. It is never held during a call, so nodes cannot deadlock
//! each other. Requests do not need the lock to read the ring: they read a snapshot that the driver
//! replaces after each change.
//!
//! A node is built on an [`endpoint`], which holds the bound port, the advertised location and the shutdown flag.

mod activity;
mod addresses;
mod callback;
mod calls;
mod clock;
mod denials;
mod driver;
pub mod endpoint;
mod events;
mod exchange;
mod hangups;
mod health;
mod history;
mod join;
mod local_peers;
mod log;
pub(crate) mod protocol;
pub(crate) mod redis_errors;
mod reports;
mod seeds;
mod shared;
mod time;
mod timekeeper;
mod trust;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use self::shared::{Shared, State};
use crate::auth::Trust;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::hashing::rendezvous::Rendezvous;
use crate::membership::config::MAX_PATIENCE;
use crate::membership::{Failure, Member, Membership, Now, Status};
use crate::node::endpoint::{BindOptions, Endpoint};
use crate::rpc::dialer::Dialer;
use crate::rpc::tls::identity::{Identity, TlsStatus};

pub use self::activity::Count;
pub use self::health::Vitals;

/// A member of a cluster. Cloning is cheap, and clones refer to the same node.
#[derive(Clone)]
pub struct Node {
    shared: Arc<Shared>,
}

/// One node's view of the processes that take part in the cluster.
pub(crate) struct MembershipView {
    /// This node's own record.
    pub own: Member,
    /// The members on the ring, without legacy nodes.
    pub live: Vec<Member>,
    /// The members that have left. Some of their processes may still be running and replying.
    pub leaving: Vec<Member>,
}

impl Node {
    /// Creates a node and binds its port. `network` is the cluster name, which by convention is the
    /// service type. Clusters never merge if they have different names or different ids (see
    /// [`BindOptions::network`]).
    ///
    /// # Errors
    /// Fails if no port can be bound. See [`Endpoint::bind`].
    pub fn bind(options: &BindOptions, network: &str) -> Result<Node, Error> {
        let endpoint = Endpoint::bind(options)?;
        let node = Node {
            shared: Arc::new(Shared::new(endpoint, network, options.tags.clone())),
        };
        node.trust_members();
        if let Some(id) = &options.network {
            node.decide(|membership, _| membership.found(id));
        }
        Ok(node)
    }

    /// Returns the node's endpoint, which holds its port and its shutdown flag.
    pub fn endpoint(&self) -> &Endpoint {
        &self.shared.endpoint
    }

    pub(crate) fn trust(&self) -> &Trust {
        &self.endpoint().gate.trust
    }

    /// Returns a dialer that connects to other nodes with this node's TLS identity.
    pub fn dialer(&self) -> &Dialer {
        self.shared.endpoint.dialer()
    }

    /// Returns the dialer for the cluster's own protocols, which rejects a peer that the file of users denies.
    pub(crate) fn member_dialer(&self) -> Dialer {
        self.dialer().for_members(&self.endpoint().gate)
    }

    /// Returns the state of the node's certificate, or `None` if the node does not use TLS.
    pub(crate) fn tls_status(&self) -> Option<TlsStatus> {
        self.dialer().identity().map(Identity::status)
    }

    /// Returns the location at which other nodes reach this node.
    pub fn location(&self) -> &Location {
        self.shared.endpoint.location()
    }

    /// Returns true if this node currently owns `key`. Nodes may briefly disagree while members join or
    /// leave.
    pub fn owns(&self, key: impl AsRef<[u8]>) -> bool {
        self.ring().owner(key.as_ref()) == Some(self.location())
    }

    /// Returns the subset of `keys` that this node currently owns. All keys are checked against the
    /// same ring.
    pub fn share_of<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Vec<K> {
        let ring = self.ring();
        let is_own = |key: &K| ring.owner(key.as_ref()) == Some(self.location());
        keys.into_iter().filter(is_own).collect()
    }

    /// Returns the members on the ring, weighted by their tag `weight`. The result divides keys more evenly than
    /// the ring does, and in the same way as `locatekeys --balanced`.
    pub fn balanced(&self) -> Rendezvous<Location> {
        let (ring, members) = (self.ring(), self.members());
        let weight = |node: &Location| {
            let index = members.binary_search_by(|member| member.location.cmp(node));
            members[index.ok()?].tags.weight().ok()
        };
        Rendezvous::weighted(
            ring.nodes()
                .map(|node| (node.clone(), weight(node).unwrap_or_default())),
        )
    }

    /// Like [`share_of`](Node::share_of), but the keys are divided by [`balanced`](Node::balanced).
    pub fn balanced_share_of<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Vec<K> {
        let nodes = self.balanced();
        let is_own = |key: &K| nodes.owner(key.as_ref()) == Some(self.location());
        keys.into_iter().filter(is_own).collect()
    }

    /// Returns the records of all members, sorted by location. This includes members that are down or
    /// have left.
    pub fn members(&self) -> Vec<Member> {
        self.read(|membership| membership.members().cloned().collect())
    }

    /// Returns the cluster name, which is the service type followed by a slash and the cluster id, once
    /// the id is known.
    pub(crate) fn network(&self) -> String {
        self.read(|membership| membership.network().to_string())
    }

    /// Records that the node was a member of its cluster before it started.
    pub(crate) fn set_returning(&self) {
        self.shared.state.lock().is_returning = true;
    }

    /// If the node has requested its own shutdown because of an error, takes and returns that error.
    pub(crate) fn failure(&self) -> Result<(), Error> {
        self.shared.state.lock().failure.take().map_or(Ok(()), Err)
    }

    /// Returns the current view of the membership. Makes no remote call.
    pub(crate) fn snapshot(&self) -> MembershipView {
        self.read(|membership| {
            let live = membership
                .members()
                .filter(|member| !member.is_legacy() && membership.is_on_ring(&member.location));
            let left = membership.members().filter(|member| {
                member.status == Status::Left && member.location != *self.location()
            });
            MembershipView {
                own: membership.own_record(),
                live: live.cloned().collect(),
                leaving: left.cloned().collect(),
            }
        })
    }

    /// Returns true if the member at this location is down, or if the location is unknown.
    pub(crate) fn is_down(&self, location: &Location) -> bool {
        let status = self.read(|membership| membership.status_of(location));
        status.is_none_or(|status| status == Status::Down)
    }

    /// Returns true if the member at this location is suspected or down.
    pub(crate) fn is_doubted(&self, location: &Location) -> bool {
        let status = self.read(|membership| membership.status_of(location));
        matches!(status, Some(Status::Suspect | Status::Down))
    }

    /// Returns true if the member at this location is a legacy node.
    pub(crate) fn is_legacy(&self, location: &Location) -> bool {
        self.read(|membership| membership.is_legacy(location))
    }

    /// Returns the records of all legacy nodes, including nodes that are down or have left.
    pub(crate) fn legacy_nodes(&self) -> Vec<Member> {
        self.read(|membership| {
            let legacy = membership.members().filter(|member| member.is_legacy());
            legacy.cloned().collect()
        })
    }

    /// Returns true if there are other members, all of them are legacy nodes, and no candidate is
    /// waiting to be probed that could turn out not to be a legacy node.
    pub(crate) fn has_only_legacy_peers(&self) -> bool {
        self.has_legacy() && self.read(Membership::has_only_legacy_peers)
    }

    /// Probes a node that asks to join or that a peer reports as a member, and adds it once it replies.
    pub(crate) fn add(&self, location: Location) {
        self.decide(|membership, now| membership.add(now, location));
    }

    /// Immediately probes a member that a peer reports as gone.
    pub(crate) fn remove(&self, location: Location) {
        self.decide(|membership, now| membership.remove(now, location));
    }

    /// Makes the node require proof before it treats a process as exited, and keep calling the members that are out of
    /// reach until then. A store must not mistake a process behind a firewall for an exited process.
    pub(crate) fn require_proof(&self) {
        self.shared.requires_proof.store(true, Relaxed);
        self.decide(|membership, _| membership.keep_out_of_reach());
    }

    /// Declares, on an operator's behalf, that a member is gone for good. Returns true if the
    /// member is down but may still be running.
    pub(crate) fn declare_gone(&self, location: &Location) -> bool {
        self.decide(|membership, now| membership.declare_gone(now, location))
    }

    /// Returns the members that are down but not known to have exited, so that they may be running on
    /// the other side of a network partition. Each member comes with the time for which it has been
    /// down.
    pub(crate) fn out_of_reach(&self) -> Vec<(Location, Duration)> {
        let now = self.shared.now().monotonic;
        self.read(|membership| {
            let silent = membership.out_of_reach();
            silent
                .map(|(location, since)| (location.clone(), now.saturating_sub(since)))
                .collect()
        })
    }

    /// Returns the members that are out of reach and not out of service, so that they may be serving.
    pub(crate) fn silent_members(&self) -> Vec<Location> {
        self.read(|membership| membership.silent().cloned().collect())
    }

    /// Returns the factor by which this node lengthens its waits for replies.
    pub(crate) fn patience(&self) -> u32 {
        if self.is_overloaded() {
            MAX_PATIENCE
        } else {
            1
        }
    }

    /// Returns true if members call this node, but none of its own calls is answered.
    pub(crate) fn is_unheard(&self) -> bool {
        self.read(Membership::is_unheard)
    }

    /// Returns true if this node seems so slow itself that it should make no calls to find out why others are slow.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.read(Membership::is_overloaded)
    }

    /// Returns how the last probe of a member that has left has failed, if the helpers could not reach it either.
    pub(crate) fn failure_of_leaver(&self, location: &Location) -> Option<Failure> {
        self.read(|membership| membership.failure_of_leaver(location))
    }

    /// Returns the members that are live or out of reach, apart from legacy nodes.
    pub(crate) fn expected_members(&self) -> BTreeSet<Location> {
        self.read(|membership| membership.expected().cloned().collect())
    }

    /// Returns the records of the [silent members](Node::silent_members).
    pub(crate) fn silent_records(&self) -> Vec<Member> {
        self.read(|membership| {
            membership
                .silent()
                .filter_map(|at| membership.record(at))
                .cloned()
                .collect()
        })
    }

    /// Reports that the process of this generation has exited, because its node runs at another address.
    pub(crate) fn report_exit(&self, location: &Location, generation: i64) {
        self.decide(|membership, now| membership.process_ended(now, location, generation));
    }

    /// Returns the location and generation of each other member whose process is proven to have exited.
    pub(crate) fn ended(&self) -> Vec<(Location, i64)> {
        self.read(|membership| {
            let has_ended = |member: &&Member| match member.status {
                _ if member.location == *self.location() => false,
                Status::Down => membership
                    .out_of_reach()
                    .all(|(at, _)| *at != member.location),
                // The record of a leave is final, so only a node on the same host can tell.
                Status::Left => {
                    self.shared.local_peers.ended(&member.location) == Some(member.generation)
                }
                Status::Alive | Status::Suspect => false,
            };
            let ended = membership.members().filter(has_ended);
            ended
                .map(|it| (it.location.clone(), it.generation))
                .collect()
        })
    }

    /// Returns the members that this node cannot reach directly, although other members can. Never
    /// blocks.
    pub(crate) fn cut_links(&self) -> Vec<Location> {
        self.dialer().detours().keys().cloned().collect()
    }

    /// Runs a query on the membership while holding its lock. The query must be short and must make no
    /// call.
    fn read<T>(&self, query: impl FnOnce(&Membership) -> T) -> T {
        query(&self.shared.state.lock().membership)
    }

    /// Passes an input to the membership at the current time, and wakes the driver to publish any
    /// changes.
    fn decide<T>(&self, decision: impl FnOnce(&mut Membership, Now) -> T) -> T {
        let mut state = self.shared.state.lock();
        let decided = decision(&mut state.membership, self.shared.now());
        self.shared.collect(&mut state);
        drop(state);
        self.shared.changed.notify_all();
        decided
    }

    /// Waits for up to `timeout` until the ring reflects all membership changes so far. Returns true if
    /// it does.
    pub(crate) fn wait_until_published(&self, timeout: Duration) -> bool {
        let mut state = self.shared.state.lock();
        let collected = state.collected;
        let is_waiting = |state: &mut State| state.published < collected && !state.stopped;
        let changed = &self.shared.changed;
        changed.wait_while_for(&mut state, is_waiting, timeout);
        state.published >= collected
    }
}
