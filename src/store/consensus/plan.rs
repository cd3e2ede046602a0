//! `Plan`: which configuration a node wants next. Agreement and leases do not depend on what it wants.

use std::collections::BTreeSet;

use super::configuration::{
    Configuration, ConfigurationId, ExitStatus, MAX_VOTING_MEMBERS, Voter, VotingMember,
};
use super::report::Report;
use crate::location::Location;
use crate::store::placement::NodeId;

/// What a node knows when it plans.
pub(super) struct Plan<'a> {
    pub current: &'a Configuration,
    pub own: &'a Report,
    /// Its own report, and those of the nodes in contact that have the same configuration.
    pub reports: Vec<&'a Report>,
    /// The nodes that gossip has on the ring.
    pub ring: &'a BTreeSet<Location>,
    /// The placement in which its store is settled, if it is.
    pub settled: Option<&'a BTreeSet<NodeId>>,
    /// A node on the ring runs a program without consensus.
    pub has_older: bool,
}

impl Plan<'_> {
    /// The first configuration of an era: the settled placement, if this node is its first member and all
    /// others serve in it.
    pub fn first(&self) -> Option<Configuration> {
        let (settled, me) = (self.settled?, &self.own.sender);
        let is_whole = settled.iter().map(|node| &node.location).eq(self.ring);
        if !is_whole || settled.first() != Some(&me.node) {
            return None;
        }
        let seat = |node: &NodeId| {
            let report = self
                .reports
                .iter()
                .find(|report| report.sender.node == *node)?;
            (report.served == *settled && !report.sender.is_leaving).then(|| report.sender.clone())
        };
        Some(Configuration {
            stamp: ConfigurationId {
                era: self.current.stamp.era + 1,
                epoch: 0,
                founder: me.voter,
            },
            seats: settled.iter().map(seat).collect::<Option<_>>()?,
            absent: Vec::new(),
        })
    }

    /// The successor with all changes that are due, if any is.
    pub fn next(&self) -> Option<Configuration> {
        let current = self.current;
        let kept = current.seats.iter().filter_map(|seat| self.kept(seat));
        let mut seats: Vec<VotingMember> = kept.collect();
        self.admit(&mut seats);
        // The last member does not leave before a node that is just joining can take its keys.
        let is_new = |at: &Location| current.seats.iter().all(|seat| seat.node.location != *at);
        let is_early = seats.iter().all(|seat| seat.is_leaving) && self.ring.iter().any(is_new);
        if seats.is_empty() || is_early {
            seats.clone_from(&current.seats);
        }
        let absent = self.absent(&seats);
        if seats == current.seats && absent == current.absent {
            if !self.has_older {
                return None;
            }
            seats.clear();
        }
        Some(Configuration {
            stamp: self.stamp(),
            seats,
            absent,
        })
    }

    fn fate(&self, seat: &VotingMember) -> Option<ExitStatus> {
        self.own.fates.get(&seat.node).copied()
    }

    /// What becomes of a seat. None if it is dropped.
    fn kept(&self, seat: &VotingMember) -> Option<VotingMember> {
        let mut senders = self.reports.iter().map(|report| &report.sender);
        let wanted = senders.find(|sender| sender.voter == seat.voter);
        if let Some(restarted) = wanted.filter(|it| it.node.generation > seat.node.generation) {
            let is_taken = |other: &VotingMember| {
                other != seat && other.node.location == restarted.node.location
            };
            let mut running = self
                .current
                .seats
                .iter()
                .filter(|it| self.fate(it).is_none());
            return (!running.any(is_taken)).then(|| restarted.clone());
        }
        let accusers = self
            .reports
            .iter()
            .filter(|report| report.unheard.contains(&seat.voter));
        let accusers: Vec<Voter> = accusers.map(|report| report.sender.voter).collect();
        let is_out_of_reach =
            self.current
                .is_quorum(self.own.sender.voter, &accusers, &self.own.fates);
        // A network that is shut down keeps its seats: any majority of them can start it again.
        let is_shut_down = self.reports.iter().all(|report| report.sender.is_leaving);
        let has_ended = self
            .fate(seat)
            .is_some_and(|fate| fate > ExitStatus::Ended || !is_shut_down);
        (!is_out_of_reach && !has_ended).then(|| VotingMember {
            is_leaving: seat.is_leaving || wanted.is_some_and(|it| it.is_leaving),
            ..seat.clone()
        })
    }

    /// Adds nodes that want a seat: so few that they do not take the majority with them if they vanish.
    fn admit(&self, seats: &mut Vec<VotingMember>) {
        let limit = match seats.len() {
            0 => MAX_VOTING_MEMBERS,
            kept => (2 * kept - 1).clamp(2, MAX_VOTING_MEMBERS),
        };
        for joiner in self.reports.iter().map(|report| &report.sender) {
            let is_awaited = self
                .current
                .absent
                .iter()
                .any(|seat| seat.voter == joiner.voter);
            let is_new = self.current.seat(joiner.voter).is_none()
                && seats
                    .iter()
                    .all(|seat| seat.node.location != joiner.node.location);
            if is_new && seats.len() < limit && (is_awaited || !joiner.is_leaving) {
                seats.push(joiner.clone());
            }
        }
    }

    /// Who is absent beside these seats.
    fn absent(&self, seats: &[VotingMember]) -> Vec<VotingMember> {
        let current = self.current;
        let placement = current.placement();
        let is_settled = self.settled == Some(&placement) && !placement.is_empty();
        let earlier = current.absent.iter().filter(|_| !is_settled);
        let absent = current.seats.iter().chain(earlier).filter(|seat| {
            self.fate(seat) < Some(ExitStatus::Lost)
                && seats.iter().all(|it| it.voter != seat.voter)
        });
        absent.take(MAX_VOTING_MEMBERS).cloned().collect()
    }

    /// A majority that was declared gone may have chosen something else. A new era overrules that.
    fn stamp(&self) -> ConfigurationId {
        let Configuration { stamp, seats, .. } = self.current;
        let declared = seats
            .iter()
            .filter(|seat| self.fate(seat) == Some(ExitStatus::Declared));
        let epoch = stamp.epoch + 1;
        match 2 * declared.count() > seats.len() {
            true => ConfigurationId {
                era: stamp.era + 1,
                epoch,
                founder: self.own.sender.voter,
            },
            false => ConfigurationId { epoch, ..*stamp },
        }
    }
}
