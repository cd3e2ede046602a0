//! `Members`: connects the consensus to gossip and to the log, and decides whether this node serves.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use log::{info, warn};

use super::consensus::barrier::Obstacle;
use super::consensus::configuration::Voter;
use super::consensus::layout::Claim;
use super::consensus::{Agreement, Host, LeaseStatus, LocalView};
use super::log::Log;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::base::refusal::RefusalKind;
use crate::membership::Status;
use crate::node::Node;
use crate::protocol::placement::ProcessId;
use crate::sys::{Instant, Mutex};

/// The most declarations that a node remembers.
const MAX_DECLARED: usize = 1_000;

/// Nodes that join a ring of legacy nodes at the same time have this long to meet, and then found one store.
const MEETING_TIME: Duration = Duration::from_secs(1);

/// Why a node refuses requests. While it is merely joining, or a barrier is under way, they wait instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Wait {
    OutOfService,
    /// See [`rivals`](super::rivals).
    SecondStore,
    /// Only this many of the nodes that must found the store together have met.
    Founders {
        met: usize,
        needed: usize,
    },
    /// The directory has keys, but does not say who the members are.
    Votes,
    /// A majority needs some of these voters.
    Majority(Vec<Location>),
    /// These nodes may have the only copies of the last writes.
    Holders(Vec<Location>),
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (reason, members) = match self {
            Wait::OutOfService => return f.write_str("this node is out of service"),
            Wait::SecondStore => {
                return f.write_str(
                    "this node belongs to a second store, which was founded while the first one was out of reach, and \
                     has stopped serving; save its keys with storedump --local, stop it, move its data directory \
                     aside if it has one, and start it with -h and a member of the first store",
                );
            }
            Wait::Votes => {
                return f.write_str(
                    "the data directory has lost its file promises; start this node with -h and a member (if no member \
                     is left, start the one with the latest keys with --force-bootstrap)",
                );
            }
            Wait::Founders { met, needed } => {
                let missing = counted(needed - met, "more node");
                return write!(
                    f,
                    "the store has {met} of the {needed} nodes in its list of peers or --cluster-size; start {missing} \
                     with the same peers"
                );
            }
            Wait::Majority(members) => {
                ("this node cannot reach a majority of the members", members)
            }
            Wait::Holders(members) => ("all replicas of some keys are out of reach", members),
        };
        let names = Vec::from_iter(members.iter().map(Location::name)).join(", ");
        write!(
            f,
            "{reason}; it waits for {names} (if a member will never return, remove it with storestatus --declare-gone)"
        )
    }
}

#[derive(Default)]
struct State {
    /// The number of nodes that must meet before this node founds a store. None if it must join one.
    founders: Option<usize>,
    joined_at: Option<Instant>,
    /// A node with a store that this node has met before it had a configuration. That node may return with the keys.
    met_store: Option<Location>,
    /// The processes that an operator has declared gone.
    declared: Vec<ProcessId>,
    wait: Option<Wait>,
    is_second_store: bool,
    /// The address of each voter in the last configuration.
    addresses: BTreeMap<Voter, Location>,
    /// The addresses from which directories have moved away. Gossip must forget them once they are down.
    vacated: Vec<Location>,
}

pub(crate) struct Members {
    node: Node,
    log: Arc<Log>,
    pub agreement: Arc<Agreement>,
    /// This node's `--cluster-size`, or 0.
    pub cluster_size: usize,
    /// The era and the epoch in which the directory was taken out of its cluster, if it was.
    restored_in: Option<(u64, u64)>,
    has_lost_votes: bool,
    /// The lock is held only to read or change the fields, and to publish the wait.
    state: Mutex<State>,
}

impl Members {
    pub fn new(
        node: Node,
        log: Arc<Log>,
        agreement: Arc<Agreement>,
        cluster_size: usize,
        (restored_in, has_lost_votes): (Option<(u64, u64)>, bool),
    ) -> Arc<Members> {
        let state = Mutex::default();
        Arc::new(Members {
            node,
            log,
            agreement,
            cluster_size,
            restored_in,
            has_lost_votes,
            state,
        })
    }

    /// Lets this node found a store, as soon as this many empty nodes have met. Unless it `is_first`, it has joined
    /// other nodes.
    pub fn found_with(&self, count: usize, is_first: bool) {
        let mut state = self.state.lock();
        (state.founders, state.joined_at) = (Some(count), (!is_first).then(Instant::now));
    }

    pub fn is_second_store(&self) -> bool {
        self.state.lock().is_second_store
    }

    pub fn stop_as_second_store(&self) {
        self.state.lock().is_second_store = true;
        self.publish_wait();
    }

    /// Returns why this node refuses requests, if it does. The status and the errors both show this answer.
    pub fn wait(&self) -> Option<Wait> {
        if self.node.is_out_of_service() {
            return Some(Wait::OutOfService);
        } else if self.is_second_store() {
            return Some(Wait::SecondStore);
        }
        let Some(status) = self.agreement.lease_status() else {
            if self.has_lost_votes {
                return Some(Wait::Votes);
            }
            let (ring, state) = (self.node.ring(), self.state.lock());
            if let Some(holder) = state.met_store.clone().filter(|it| !ring.contains(it)) {
                return Some(Wait::Holders(vec![holder]));
            }
            let (met, needed) = (ring.len(), state.founders?);
            return (met < needed).then_some(Wait::Founders { met, needed });
        };
        match &status.obstacle {
            _ if !status.awaited.is_empty() => Some(Wait::Majority(status.awaited.clone())),
            Some(Obstacle::Holders(holders)) => Some(Wait::Holders(holders.clone())),
            Some(Obstacle::Seals(_) | Obstacle::Copies(_)) | None => None,
        }
    }

    /// Returns true if every key has its replicas, and no change of the members is due. An operator takes that as
    /// permission to stop the next node.
    pub fn is_settled(&self) -> bool {
        let (Some(status), Some(epoch)) = (self.agreement.lease_status(), self.log.local.epoch())
        else {
            return false;
        };
        let live = self.node.snapshot().live;
        let placed = epoch.placement.members().map(|it| &it.location);
        status.is_steady
            && status.configuration.id == epoch.id
            && epoch.layout.is_settled()
            && epoch.seat.is_some()
            && self.log.local.has_lease(&epoch)
            && placed.eq(live.iter().map(|it| &it.location))
    }

    fn publish_wait(&self) {
        let wait = self.wait();
        let mut state = self.state.lock();
        if state.wait != wait && !self.log.stopped.is_requested() {
            state.wait.clone_from(&wait);
            let refusal = wait.map(|it| RefusalKind::Unavailable.because(it.to_string()));
            self.log.local.set_refusal(refusal);
            drop(state);
            self.log.give_up_if_refusing();
        }
    }

    /// Returns the nodes with which this node should found a store now. Only the first of them does.
    fn founders(&self, ring: &BTreeSet<Location>) -> BTreeSet<Location> {
        let (own, state) = (self.node.location(), self.state.lock());
        let (needed, joined_at) = (state.founders, state.joined_at);
        drop(state);
        match needed {
            _ if self.agreement.lease_status().is_some() => BTreeSet::new(),
            Some(1) if joined_at.is_none() => BTreeSet::from([own.clone()]),
            Some(1) if joined_at.is_some_and(|at| at.elapsed() < MEETING_TIME) => BTreeSet::new(),
            Some(1) if ring.first() == Some(own) => ring.clone(),
            Some(needed) if ring.len() >= needed && ring.first() == Some(own) => {
                self.node.choose_cluster_id();
                ring.clone()
            }
            _ => BTreeSet::new(),
        }
    }

    fn note_addresses(&self, status: &LeaseStatus) {
        let known = status
            .configuration
            .known()
            .map(|it| (it.voter, it.node.location.clone()));
        let (now, state) = (BTreeMap::from_iter(known), &mut *self.state.lock());
        let before = mem::replace(&mut state.addresses, now).into_iter();
        let now = &state.addresses;
        state.vacated.extend(
            before
                .filter(|(voter, _)| now.contains_key(voter))
                .map(|(_, address)| address),
        );
        state
            .vacated
            .retain(|address| !now.values().any(|it| it == address));
    }

    fn forget_vacated(&self) {
        let mut vacated = mem::take(&mut self.state.lock().vacated);
        vacated
            .retain(|address| self.node.ring().contains(address) | self.node.declare_gone(address));
        self.state.lock().vacated.append(&mut vacated);
    }

    /// Compares a restarted clock with the members' before a new epoch begins. The consensus may be quicker than gossip,
    /// and one frame from a clock that has jumped forward would let keys expire. Blocks for a call to each.
    fn take_time(&self) {
        let known = self.log.claim().epoch.map(|(_, id)| id);
        let status = self.agreement.lease_status();
        let Some(status) = status.filter(|it| Some(it.configuration.id) > known) else {
            return;
        };
        let members = status.configuration.members.iter();
        for member in members.filter(|it| it.voter != status.voter) {
            // A member that does not answer will compare its clock when it returns.
            let _ = self.node.take_time(&member.node.location);
        }
    }

    fn log_epoch(status: &LeaseStatus) {
        let configuration = &status.configuration;
        if let Some(layout) = &configuration.layout {
            let leader = &configuration.members[layout.leader].node.location;
            info!(
                "epoch {} of the log begins after frame {}, led by {leader}",
                configuration.id.epoch, layout.cut
            );
            if !configuration.absent.is_empty() {
                let names = Vec::from_iter(
                    configuration
                        .absent
                        .iter()
                        .map(|it| it.node.location.name()),
                )
                .join(", ");
                warn!(
                    "all replicas of some keys may be unreachable, so this node refuses requests for those keys until \
                     one of {names} returns"
                );
            }
        }
    }
}

impl Host for Members {
    fn local_view(&self) -> Option<LocalView> {
        self.publish_wait();
        self.forget_vacated();
        let snapshot = self.node.snapshot();
        let ring = snapshot.live.into_iter().map(|it| it.location).collect();
        let gone = self.state.lock().declared.clone();
        Some(LocalView {
            generation: snapshot.own.generation,
            is_leaving: snapshot.own.status == Status::Left,
            founders: self.founders(&ring),
            ring,
            exited: self.node.ended(),
            is_out_of_service: self.node.is_out_of_service(),
            cluster_size: self.cluster_size,
            gone,
            ..LocalView::default()
        })
    }

    fn claim(&self) -> Option<Arc<Claim>> {
        let mut claim = self.log.claim();
        if claim.epoch.is_none() && self.state.lock().met_store.is_some() {
            Arc::make_mut(&mut claim).has_met_store = true;
        }
        Some(claim)
    }

    // The claims name their stores, so the consensus itself ignores the nodes of another one.
    fn check_store_of(&self, peer: &Location) -> Result<(), Error> {
        if self.agreement.lease_status().is_none() {
            self.state.lock().met_store = Some(peer.clone());
        }
        Ok(())
    }

    fn is_rival(&self, _: &Location) -> bool {
        false
    }

    /// The configuration of a restored backup still has the addresses of the original cluster.
    fn may_call(&self, peer: &Location) -> bool {
        let epoch = || {
            self.agreement
                .lease_status()
                .map(|it| (it.configuration.id.era, it.configuration.id.epoch))
        };
        self.restored_in.is_none() || epoch() > self.restored_in || self.node.ring().contains(peer)
    }

    fn declare_gone(&self, location: &Location) -> bool {
        let Some(status) = self.agreement.lease_status() else {
            return self
                .state
                .lock()
                .met_store
                .take_if(|it| it == location)
                .is_some();
        };
        let gone = Vec::from_iter(
            status
                .unreached
                .iter()
                .filter(|it| it.location == *location),
        );
        if !gone.is_empty() {
            warn!(
                "continuing without {location}, because an operator declared it gone. Keys that only this \
                 member holds are lost. If it is still running, writes that it acknowledges will be lost too"
            );
        }
        let declared = &mut self.state.lock().declared;
        declared.extend(gone.iter().copied().cloned());
        declared.drain(..declared.len().saturating_sub(MAX_DECLARED));
        !gone.is_empty()
    }

    fn on_change(&self) {
        self.take_time();
        let has_begun = self.log.follow_consensus();
        self.publish_wait();
        let Some(status) = self.agreement.lease_status() else {
            return;
        };
        self.note_addresses(&status);
        if has_begun {
            // Versions and expiry times come from this clock from now on.
            self.node.establish_time();
            Members::log_epoch(&status);
        }
    }

    fn fail(&self, why: Error) {
        self.log.fail(why);
    }
}
