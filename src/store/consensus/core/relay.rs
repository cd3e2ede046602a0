//! The relay: saves calls while there is nothing to decide. One member collects grants for the other members, and
//! tells them which members it can reach.
//!
//! If every member calls every other member, the number of calls grows with the square of the cluster size.
//! So in a larger cluster the first member of the configuration acts as the *relay*. It exchanges reports
//! with every member, and *covers* the members that are in contact with it. A covered member that has nothing
//! to decide is *resting*, and two resting members do not call each other.
//!
//! The relay is only a shortcut. A member stops resting as soon as the relay no longer covers it, its relayed
//! lease runs low, or a decision is due. It then calls all members, and its report makes them call it too.
//!
//! # Why a relayed lease is safe
//!
//! 1. The relay asks member M for grants at time `t`. M gives one to every covered member, and records each
//!    of them exactly as if that member had asked. The three lease rules therefore apply unchanged.
//! 2. Member X asks the relay for a lease. The relay works out how long X still has grants from a majority,
//!    counting each grant from the time `t` of its request, and replies with the time that remains.
//! 3. X counts that time from when it sent its request, which was before the relay read its clock.
//!
//! X thus stops relying on M's grant at most `LEASE_MS` after `t`. The first part of that period is measured by the
//! relay's clock and the rest by X's clock. Neither clock runs 10% slower than M's clock, so M is still keeping its
//! promise when the period ends. The relay and X both ignore replies from another epoch.

use std::collections::BTreeSet;

use super::Core;
use crate::base::location::Location;
use crate::store::consensus::configuration::{Voter, VotingMember};
use crate::store::consensus::report::{Relayed, Report};

/// The smallest configuration that uses a relay. In a smaller one the relay would save few calls.
const MIN_MEMBERS: usize = 6;

/// The relay covers a member for this long after their last contact. This is twice the interval between calls.
/// Grants to a member that has crashed continue for this long, so a larger value would delay its removal.
const COVER_MS: u64 = 500;

/// A member rests only while its relayed lease lasts at least this long. If the relay fails, the member has
/// this much time to obtain grants directly.
const RESERVE_MS: u64 = 1_250;

/// How long the conditions for resting must hold before a member rests. Each change is announced to all
/// members, so frequent changes would cost more calls than resting saves.
const CALM_MS: u64 = 1_000;

/// Whether this node is resting, and what the relay has told it in the current epoch.
#[derive(Debug)]
pub(super) struct Rest {
    /// The members that the relay did not cover in its latest reply.
    uncovered: Vec<Voter>,
    /// The last time at which this node had a reason not to rest.
    disturbed_at: u64,
    pub is_resting: bool,
}

impl Rest {
    pub fn new(now: u64) -> Rest {
        Rest {
            uncovered: Vec::new(),
            disturbed_at: now,
            is_resting: false,
        }
    }
}

impl Core {
    /// Returns the [`targets`](Core::targets) that need no regular calls, because both they and this node stay in
    /// contact through the relay. The caller must still call them when this node's report changes.
    pub fn resting_targets(&self) -> BTreeSet<Location> {
        let resting = self.resting_peers();
        resting.map(|member| member.node.location.clone()).collect()
    }

    /// Returns the members with which this node keeps contact only through the relay.
    fn resting_peers(&self) -> impl Iterator<Item = &VotingMember> {
        self.configuration.members.iter().filter(|member| {
            self.rest.is_resting
                && !self.rest.uncovered.contains(&member.voter)
                && self.view.ring.contains(&member.node.location)
                && self
                    .current_report_of(member)
                    .is_some_and(|report| report.is_resting)
        })
    }

    /// Decides whether this node rests.
    pub(super) fn update_rest(&mut self, now: u64) {
        let may_rest = self.leases.relayed_until() >= now + RESERVE_MS
            && !self.rest.uncovered.contains(&self.me.voter)
            && !self.is_deciding()
            && self.silent_members(now).is_empty();
        if !may_rest {
            self.rest.disturbed_at = now;
        }
        self.rest.is_resting = now >= self.rest.disturbed_at + CALM_MS;
    }

    fn is_relay(&self, voter: Voter) -> bool {
        let members = &self.configuration.members;
        members.len() >= MIN_MEMBERS && members[0].voter == voter
    }

    /// Returns the relay's part of a report, without a lease. Returns `None` if this node is not the relay.
    pub(super) fn coverage(&self, now: u64) -> Option<Relayed> {
        if !self.is_relay(self.me.voter) {
            return None;
        }
        let mut relayed = Relayed::default();
        for member in &self.configuration.members[1..] {
            match self.peers.contact_at(member.voter) {
                Some(at) if now < at + COVER_MS && self.current_report_of(member).is_some() => {
                    let age = now.saturating_sub(at);
                    relayed.contact_age_ms = relayed.contact_age_ms.max(age);
                }
                _ => relayed.uncovered.push(member.voter),
            }
        }
        Some(relayed)
    }

    /// Returns the relay's part of a reply to the member `to`, or `None` if this node is not the relay. This node
    /// must have just given that member a grant.
    pub(super) fn relay_to(&self, now: u64, to: Voter) -> Option<Relayed> {
        let coverage = self.coverage(now)?;
        let until = self.leases.expiry_for(now, to, &self.configuration);
        Some(Relayed {
            lease_ms: until.saturating_sub(now),
            ..coverage
        })
    }

    /// If `request` comes from the relay, gives a grant to every member that the relay covers, and returns true.
    /// This does not check whether grants are allowed, so call it only after the sender has been given a grant.
    pub(super) fn grant_to_covered(&mut self, now: u64, request: &Report) -> bool {
        let Some(relayed) = &request.relayed else {
            return false;
        };
        if !self.is_relay(request.sender.voter) {
            return false;
        }
        for member in &self.configuration.members {
            if !relayed.uncovered.contains(&member.voter) {
                self.leases.give(now, member.voter);
            }
        }
        true
    }

    /// Handles the relayed parts of a reply that contains a valid grant.
    pub(super) fn on_relayed(
        &mut self,
        now: u64,
        (asked_at, request): (u64, &Report),
        reply: &Report,
    ) {
        let sender = reply.sender.voter;
        if reply.grants_covered
            && let Some(asked) = &request.relayed
        {
            self.leases
                .receive_for_others(asked_at, sender, &asked.uncovered);
        }
        if self.is_relay(sender)
            && let Some(relayed) = &reply.relayed
        {
            self.leases.receive_relayed(asked_at + relayed.lease_ms);
            self.rest.uncovered.clone_from(&relayed.uncovered);
            // Record the time at which the relay had the contact, not the current time. The silence of a member
            // that has crashed is then measured from the same moment as without a relay.
            let contact_at = now.saturating_sub(relayed.contact_age_ms);
            let resting: Vec<Voter> = self.resting_peers().map(|member| member.voter).collect();
            for voter in resting {
                self.peers.record_relayed_contact(contact_at, voter);
            }
        }
    }
}
