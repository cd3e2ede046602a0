//! `Node`: a member of a network, which knows all members and the ring.
//!
//! The membership core ([`Membership`]) decides. A node gives
//! it the time, makes the calls that it asks for, and keeps the ring up to date. Threads:
//!
//! * the **driver**, one for each node: wakes when the core asks for it and starts callers;
//! * the **callers**, one for each call in flight: make the call and report its outcome. The
//!   core limits their number;
//! * the **event thread**, one for each node: logs what changed, keeps it for those who follow, and
//!   informs the handler;
//! * the **timekeeper**, one for each node: compares its time with that of other members;
//! * the server's **connection threads**, which deliver what other nodes send.
//!
//! One lock guards the core. It is held to decide and never during a call, so nodes cannot
//! deadlock. Requests read the ring, and what belongs to it, from a snapshot that the driver
//! replaces.

mod activity;
mod calls;
mod clock;
mod driver;
mod events;
mod exchange;
mod history;
mod join;
mod local_peers;
mod log;
mod shared;
pub(crate) mod status;
mod time;
mod timekeeper;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use self::shared::{Shared, State};
use crate::endpoint::{BindOptions, Endpoint};
use crate::error::Error;
use crate::location::Location;
use crate::membership::{Failure, Member, Membership, Now, Status};
use crate::rpc::dialer::Dialer;

pub use self::activity::Count;

/// A member of a network. A cheap handle; clones are the same node.
#[derive(Clone)]
pub struct Node {
    shared: Arc<Shared>,
}

/// The processes that take part in a network, as one node knows them.
pub(crate) struct MembershipView {
    /// This node's own record.
    pub own: Member,
    /// The members on the ring, without legacy nodes.
    pub live: Vec<Member>,
    /// Members that have left. Some of their processes still reply.
    pub leaving: Vec<Member>,
}

impl Node {
    /// Claims a port for a node of the named network. Networks of different names do not
    /// merge; by convention the name is the service type. Nor do networks of different ids
    /// ([`BindOptions::network`]).
    ///
    /// # Errors
    /// [`Error::Bind`]: no port of the options is free.
    pub fn bind(options: &BindOptions, network: &str) -> Result<Node, Error> {
        let endpoint = Endpoint::bind(options)?;
        let node = Node {
            shared: Arc::new(Shared::new(endpoint, network, options.tags.clone())),
        };
        if let Some(id) = &options.network {
            node.decide(|membership, _| membership.found(id));
        }
        Ok(node)
    }

    /// The claimed port, and the switch that ends the service.
    pub fn endpoint(&self) -> &Endpoint {
        &self.shared.endpoint
    }

    /// Opens connections to other nodes, with this node's identity.
    pub fn dialer(&self) -> &Dialer {
        self.shared.endpoint.dialer()
    }

    /// Where others reach this node.
    pub fn location(&self) -> &Location {
        self.shared.endpoint.location()
    }

    /// Is this node the owner of `key` now? While members come and go, nodes may differ for a moment.
    pub fn owns(&self, key: impl AsRef<[u8]>) -> bool {
        self.ring().owner(key.as_ref()) == Some(self.location())
    }

    /// Those of `keys` that this node owns now, all by the same ring.
    pub fn share_of<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Vec<K> {
        let ring = self.ring();
        let is_own = |key: &K| ring.owner(key.as_ref()) == Some(self.location());
        keys.into_iter().filter(is_own).collect()
    }

    /// The records of all members, those that are gone included, sorted by location.
    pub fn members(&self) -> Vec<Member> {
        self.read(|membership| membership.members().cloned().collect())
    }

    /// The name of the node's network: the service type and, behind a slash, its id once it is known.
    pub(crate) fn network(&self) -> String {
        self.read(|membership| membership.network().to_string())
    }

    /// The node was a member of its network before.
    pub(crate) fn set_returning(&self) {
        self.shared.state.lock().is_returning = true;
    }

    /// Takes the reason why the node has requested its own end, if it has.
    pub(crate) fn failure(&self) -> Result<(), Error> {
        self.shared.state.lock().failure.take().map_or(Ok(()), Err)
    }

    /// The processes that take part. Blocks for no call.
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

    /// Is this location known to be down?
    pub(crate) fn is_down(&self, location: &Location) -> bool {
        let status = self.read(|membership| membership.status_of(location));
        status.is_none_or(|status| status == Status::Down)
    }

    /// Is this location a member that is suspected or down?
    pub(crate) fn is_doubted(&self, location: &Location) -> bool {
        let status = self.read(|membership| membership.status_of(location));
        matches!(status, Some(Status::Suspect | Status::Down))
    }

    /// Is this a legacy node?
    pub(crate) fn is_legacy(&self, location: &Location) -> bool {
        self.read(|membership| membership.is_legacy(location))
    }

    /// The records of legacy nodes, those that are gone included.
    pub(crate) fn legacy_nodes(&self) -> Vec<Member> {
        self.read(|membership| {
            let legacy = membership.members().filter(|member| member.is_legacy());
            legacy.cloned().collect()
        })
    }

    /// Are there other members, all of them legacy nodes, and no location that may turn out to be
    /// one of ours?
    pub(crate) fn has_only_legacy_peers(&self) -> bool {
        self.has_legacy() && self.read(Membership::has_only_legacy_peers)
    }

    /// A node asks to join, or is said to be a member: it is probed, and added once it replies.
    pub(crate) fn add(&self, location: Location) {
        self.decide(|membership, now| membership.add(now, location));
    }

    /// A node is said to be gone: it is probed at once.
    pub(crate) fn remove(&self, location: Location) {
        self.decide(|membership, now| membership.remove(now, location));
    }

    /// Reports a call to `location` that takes long: the member is probed at once. Does not block.
    pub(crate) fn report_slow(&self, location: &Location) {
        let failure = Failure::NoReply;
        self.decide(|membership, now| membership.report_unreachable(now, location, failure));
    }

    /// From now on a process has ended only if there is proof. Called where a split stops a store: it
    /// must not take processes that a firewall separates from it for ended ones.
    pub(crate) fn require_proof(&self) {
        if !self.shared.requires_proof.swap(true, Relaxed) {
            self.decide(|membership, _| membership.keep_out_of_reach());
        }
    }

    /// An operator declares a member gone that is down and may be running. False if it is not
    /// such a member.
    pub(crate) fn declare_gone(&self, location: &Location) -> bool {
        self.decide(|membership, now| membership.declare_gone(now, location))
    }

    /// The members that are down and may be running on the other side of a split: nobody knows
    /// that their processes have ended. Each with the time for which it has been down.
    pub(crate) fn out_of_reach(&self) -> Vec<(Location, Duration)> {
        let now = self.shared.now().monotonic;
        self.read(|membership| {
            let silent = membership.out_of_reach();
            silent
                .map(|(location, since)| (location.clone(), now.saturating_sub(since)))
                .collect()
        })
    }

    /// The network's time when this node last learned that others had gone on without it while it was
    /// running. 0 if they never have.
    pub(crate) fn cut_off_at(&self) -> i64 {
        self.shared.state.lock().cut_off_at
    }

    /// The processes that are down and proven to have ended, each with its generation.
    pub(crate) fn ended(&self) -> Vec<(Location, i64)> {
        self.read(|membership| {
            let down = membership.members().filter(|it| it.status == Status::Down);
            let ended =
                down.filter(|it| membership.out_of_reach().all(|(at, _)| *at != it.location));
            ended
                .map(|it| (it.location.clone(), it.generation))
                .collect()
        })
    }

    /// The members that do not reply to this node, but to others. Never blocks.
    pub(crate) fn cut_links(&self) -> Vec<Location> {
        self.dialer().detours().keys().cloned().collect()
    }

    /// Reads the membership. Held briefly, never during a call.
    fn read<T>(&self, query: impl FnOnce(&Membership) -> T) -> T {
        query(&self.shared.state.lock().membership)
    }

    /// Lets the membership decide at the current time, and wakes the driver, which publishes
    /// what changed.
    fn decide<T>(&self, decision: impl FnOnce(&mut Membership, Now) -> T) -> T {
        let mut state = self.shared.state.lock();
        let decided = decision(&mut state.membership, self.shared.now());
        self.shared.collect(&mut state);
        drop(state);
        self.shared.changed.notify_all();
        decided
    }

    /// Waits until the ring accounts for everything that was decided before, for `timeout` at
    /// most. Returns whether it does.
    pub(crate) fn wait_until_published(&self, timeout: Duration) -> bool {
        let mut state = self.shared.state.lock();
        let collected = state.collected;
        let is_waiting = |state: &mut State| state.published < collected && !state.stopped;
        let changed = &self.shared.changed;
        changed.wait_while_for(&mut state, is_waiting, timeout);
        state.published >= collected
    }
}
