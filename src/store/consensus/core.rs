//! `Core`: one node's decisions. Time and randomness are arguments; times are milliseconds of its clock.

mod epoch;
mod inputs;

use std::collections::BTreeSet;

use super::configuration::{Configuration, ExitStatus, ExitStatuses, VotingMember};
use super::leases::Leases;
use super::paxos::{Ballot, PaxosState};
use super::peer_reports::{CONTACT_MS, PeerReports, SILENCE_MS};
use super::report::Report;
use super::state::{LeaseStatus, LocalView, Promises};
use crate::location::Location;
use crate::store::placement::NodeId;

/// One node's part in the consensus.
#[derive(Debug)]
pub struct Core {
    /// The seat that it has or wants.
    me: VotingMember,
    configuration: Configuration,
    synod: PaxosState<Configuration>,
    fates: ExitStatuses,
    leases: Leases,
    /// Outlasts the epoch in which it was granted, but not the seat.
    lease_until: u64,
    peers: PeerReports,
    sight: LocalView,
    /// The nodes that run a program without consensus.
    older: BTreeSet<Location>,
    /// The last placement in which it has served, while it is dormant.
    served: BTreeSet<NodeId>,
    /// When it was last in contact with a quorum, and when last with none.
    reached_at: u64,
    cut_off_at: u64,
    /// From when on it refuses calls, while it is in contact with no quorum.
    refuses_at: Option<u64>,
    /// Since when a decision has been due, with no later ballot than this one.
    due: Option<(Ballot, u64)>,
    has_said_goodbye: bool,
}

impl Core {
    /// A process that starts as `node` with these promises. They are empty but for the voter if it is new.
    pub fn new(now: u64, mut node: NodeId, is_durable: bool, promises: Promises) -> Core {
        let sight = LocalView {
            generation: node.generation,
            ..LocalView::default()
        };
        node.generation = node.generation.max(promises.generation.saturating_add(1));
        Core {
            me: VotingMember {
                voter: promises.voter,
                node,
                is_durable,
                is_leaving: false,
            },
            configuration: promises.configuration,
            synod: promises.synod,
            fates: ExitStatuses::new(),
            leases: Leases::new(now),
            lease_until: 0,
            peers: PeerReports::default(),
            sight,
            older: BTreeSet::new(),
            served: BTreeSet::new(),
            reached_at: now,
            cut_off_at: now,
            refuses_at: None,
            due: None,
            has_said_goodbye: false,
        }
    }

    /// The nodes to exchange reports with.
    pub fn targets(&self) -> BTreeSet<Location> {
        let known = self.configuration.known().map(|seat| &seat.node.location);
        let heard = self.peers.reports().map(|it| &it.sender.node.location);
        let all = known.chain(heard).chain(&self.sight.ring);
        all.filter(|at| **at != self.me.node.location && !self.older.contains(at))
            .cloned()
            .collect()
    }

    /// The request for the node at that location.
    pub fn request(&self, now: u64, to: &Location) -> Report {
        let there = self
            .peers
            .reports()
            .filter(|it| it.sender.node.location == *to);
        let is_behind = there.map(|it| it.stamp).min() < Some(self.configuration.stamp);
        Report {
            configuration: is_behind.then(|| self.configuration.clone()),
            ..self.report(now)
        }
    }

    /// Has the member at that location reported since this process started?
    pub fn has_heard(&self, location: &Location) -> bool {
        let known = self.configuration.known();
        let mut there = known.filter(|it| it.node.location == *location);
        there.all(|seat| self.peers.report_of(seat.voter).is_some())
    }

    /// What must be on disk.
    pub fn promises(&self) -> Promises {
        Promises {
            voter: self.me.voter,
            generation: self.me.node.generation,
            configuration: self.configuration.clone(),
            synod: self.synod.clone(),
        }
    }

    /// What the store acts on. None while it follows gossip.
    pub fn standing(&self, now: u64) -> Option<LeaseStatus> {
        let has_stopped = self
            .refuses_at
            .is_some_and(|at| now >= at.max(self.lease_until));
        let seats = self.configuration.seats.iter();
        let awaited = seats.filter(|seat| has_stopped && !self.reaches(now, seat, CONTACT_MS));
        (!self.configuration.is_dormant()).then(|| LeaseStatus {
            me: self.me.node.clone(),
            configuration: self.configuration.clone(),
            lease_until: self.lease_until,
            awaited: awaited.map(|seat| seat.node.location.clone()).collect(),
            is_needed: self
                .configuration
                .known()
                .any(|seat| seat.voter == self.me.voter),
        })
    }

    /// What it tells all nodes alike. They should hear of a change at once.
    pub fn report(&self, now: u64) -> Report {
        // A node that was cut off or paused itself gives the others time to be heard again.
        let has_watched = now >= self.cut_off_at + SILENCE_MS && now < self.reached_at + CONTACT_MS;
        let seats = self.configuration.seats.iter();
        let unheard = seats.filter(|seat| has_watched && !self.reaches(now, seat, SILENCE_MS));
        Report {
            sender: self.me.clone(),
            gossip_generation: self.sight.generation,
            is_goodbye: self.has_said_goodbye,
            stamp: self.configuration.stamp,
            configuration: None,
            synod: self.synod.clone(),
            vote_counts: self.vote_counts(now),
            unheard: unheard.map(|seat| seat.voter).collect(),
            fates: self.fates.clone(),
            served: self.served.clone(),
            grants: false,
        }
    }

    fn reaches(&self, now: u64, seat: &VotingMember, within: u64) -> bool {
        seat.voter == self.me.voter || self.peers.has_contact(now, seat.voter, within)
    }

    /// Does nobody count on this node any more whom the accepted configuration drops? One without seats
    /// drops nobody. A voter that keeps its seat as another process has ended the one before.
    fn vote_counts(&self, now: u64) -> bool {
        self.synod.accepted.as_ref().is_some_and(|(_, next)| {
            let is_free = |seat: &VotingMember| {
                let has_ended = matches!(
                    self.fates.get(&seat.node),
                    Some(ExitStatus::Ended | ExitStatus::Lost)
                );
                next.seat(seat.voter).is_some()
                    || has_ended
                    || !self.leases.is_bound_to(now, seat.voter)
            };
            next.is_dormant() || self.configuration.seats.iter().all(is_free)
        })
    }
}
