//! `PeerReports`: the latest report from each other node, and when this node last had contact with it.

use std::collections::BTreeMap;

use super::configuration::{Configuration, MAX_VOTING_MEMBERS, Voter};
use super::report::Report;

/// Two nodes are *in contact* if calls in both directions have succeeded within this time.
pub(super) const CONTACT_MS: u64 = 1_500;

/// A member may be removed after this long without contact. All grants to the member (promises not to remove
/// it) have normally expired by then, so the votes to remove it count immediately.
pub(super) const SILENCE_MS: u64 = 2_500;

/// The last contacts with members that are cut off at the same moment can be this far apart.
pub(super) const SILENCE_SPREAD_MS: u64 = 750;

/// A tie-breaker is replaced after this long without contact.
///
/// The time is long because a tie-breaker is faulty and often silent, and its vote is needed only if half of the
/// members fail. But a silent tie-breaker must be dropped eventually. It raises the size of a quorum, so that half
/// of the members could not continue even with proof that the other half is lost.
pub(super) const TIE_BREAKER_SILENCE_MS: u64 = 30_000;

/// How a report reached this node.
#[derive(Debug, Clone, Copy)]
pub(super) enum Direction {
    /// The other node called this node.
    Request,
    /// The other node answered a call from this node.
    Reply,
}

#[derive(Debug)]
struct Peer {
    report: Report,
    /// When the peer last called this node.
    called_at: Option<u64>,
    /// When the peer last answered a call from this node.
    replied_at: Option<u64>,
    /// When the relay last had contact with the peer on behalf of this node.
    relayed_at: Option<u64>,
}

impl Peer {
    fn heard_at(&self) -> Option<u64> {
        self.called_at.max(self.replied_at).max(self.relayed_at)
    }
}

/// The latest report of each voter. Times are milliseconds on this node's clock.
#[derive(Debug, Default)]
pub(super) struct PeerReports(BTreeMap<Voter, Peer>);

/// Returns true if the same process has made `report` before `other`. A reply can arrive after a later request, and a
/// sealed log would then wait for the next regular report.
fn is_overtaken(report: &Report, other: &Report) -> bool {
    let progress = |it: &Report| {
        let (vote, revision) = (&it.vote, it.claim.as_ref()?.revision);
        Some((
            it.configuration_id,
            vote.promised,
            vote.accepted_in(),
            revision,
        ))
    };
    let is_same_process = (&report.sender.node, report.gossip_generation)
        == (&other.sender.node, other.gossip_generation);
    is_same_process && progress(report) < progress(other)
}

impl PeerReports {
    /// Stores `report` as its sender's latest report. A new sender is ignored if the table is full.
    pub fn record(&mut self, now: u64, report: &Report, direction: Direction) {
        let voter = report.sender.voter;
        let known = self.0.remove(&voter);
        let later = known
            .as_ref()
            .map(|it| &it.report)
            .filter(|it| is_overtaken(report, it));
        let (mut called_at, mut replied_at, relayed_at) = match &known {
            Some(peer) => (peer.called_at, peer.replied_at, peer.relayed_at),
            None => (None, None, None),
        };
        match direction {
            Direction::Request => called_at = Some(now),
            Direction::Reply => replied_at = Some(now),
        }
        // An exiting process no longer answers calls, but it still sends its votes in its own calls. Treat
        // such a call as a reply too, so that the process stays in contact and can be part of a quorum.
        if report.is_exiting {
            replied_at = Some(now);
        }
        if self.0.len() < MAX_VOTING_MEMBERS {
            let peer = Peer {
                report: later.unwrap_or(report).clone(),
                called_at,
                replied_at,
                relayed_at,
            };
            self.0.insert(voter, peer);
        }
    }

    /// Records that the relay was in contact with `voter` at the time `at`.
    pub fn record_relayed_contact(&mut self, at: u64, voter: Voter) {
        if let Some(peer) = self.0.get_mut(&voter) {
            peer.relayed_at = peer.relayed_at.max(Some(at));
        }
    }

    /// Forgets the nodes that have been silent for `SILENCE_MS`, except for members and absent members.
    pub fn prune(&mut self, now: u64, configuration: &Configuration) {
        self.0.retain(|voter, peer| {
            let heard_at = peer.called_at.max(peer.replied_at);
            heard_at.is_some_and(|at| now < at + SILENCE_MS)
                || configuration.known().any(|member| member.voter == *voter)
        });
    }

    pub fn report_of(&self, voter: Voter) -> Option<&Report> {
        self.0.get(&voter).map(|peer| &peer.report)
    }

    /// Returns the latest report of `voter`, if this node or the relay heard from it in the last `SILENCE_MS`.
    pub fn recent_report_of(&self, now: u64, voter: Voter) -> Option<&Report> {
        if !self.has_heard(now, voter, SILENCE_MS) {
            return None;
        }
        self.report_of(voter)
    }

    pub fn reports(&self) -> impl Iterator<Item = &Report> {
        self.0.values().map(|peer| &peer.report)
    }

    /// Returns the time of the last contact with `voter`, either directly or through the relay. Contact requires a
    /// successful call in each direction.
    pub fn contact_at(&self, voter: Voter) -> Option<u64> {
        let peer = self.0.get(&voter)?;
        // The older of the two times decides. A node that can call others but cannot be called is useless
        // as a replica, and would never be removed if one direction were enough.
        peer.called_at.min(peer.replied_at).max(peer.relayed_at)
    }

    /// Returns true if there has been contact with `voter` in the last `within` milliseconds.
    pub fn has_contact(&self, now: u64, voter: Voter, within: u64) -> bool {
        self.contact_at(voter).is_some_and(|at| now < at + within)
    }

    /// Returns true if a call to or from `voter` has succeeded in the last `within` milliseconds.
    pub fn has_heard(&self, now: u64, voter: Voter, within: u64) -> bool {
        let heard_at = self.0.get(&voter).and_then(Peer::heard_at);
        heard_at.is_some_and(|at| now < at + within)
    }

    /// Returns the reports that have arrived in the last `CONTACT_MS` from nodes that are not exiting.
    pub fn fresh(&self, now: u64) -> impl Iterator<Item = &Report> {
        self.reports().filter(move |report| {
            self.has_heard(now, report.sender.voter, CONTACT_MS) && !report.is_exiting
        })
    }
}
