//! `PeerReports`: what other nodes have reported last, and when.

use std::collections::BTreeMap;

use super::configuration::{Configuration, ConfigurationId, MAX_VOTING_MEMBERS, Voter};
use super::report::Report;

/// A node is in contact if calls in both directions have succeeded within this time.
pub(super) const CONTACT_MS: u64 = 1_500;

/// A member without contact for so long may be dropped. Longer than a grant binds, so that the votes for
/// that count at once.
pub(super) const SILENCE_MS: u64 = 2_500;

#[derive(Debug)]
struct Peer {
    report: Report,
    called_at: Option<u64>,
    replied_at: Option<u64>,
}

/// Times are milliseconds of this node's clock.
#[derive(Debug, Default)]
pub(super) struct PeerReports(BTreeMap<Voter, Peer>);

impl PeerReports {
    pub fn record(&mut self, now: u64, report: &Report, is_reply: bool) {
        let voter = report.sender.voter;
        let before = self.0.remove(&voter);
        let (called_at, replied_at) = before.map_or((None, None), |p| (p.called_at, p.replied_at));
        let peer = Peer {
            report: report.clone(),
            called_at: if is_reply { called_at } else { Some(now) },
            // A process that ends takes no more calls.
            replied_at: if is_reply || report.is_goodbye {
                Some(now)
            } else {
                replied_at
            },
        };
        if self.0.len() < MAX_VOTING_MEMBERS {
            self.0.insert(voter, peer);
        }
    }

    /// Forgets the silent ones that the configuration does not know.
    pub fn prune(&mut self, now: u64, configuration: &Configuration) {
        self.0.retain(|voter, peer| {
            let heard_at = peer.called_at.max(peer.replied_at);
            heard_at.is_some_and(|at| now < at + SILENCE_MS)
                || configuration.known().any(|seat| seat.voter == *voter)
        });
    }

    pub fn report_of(&self, voter: Voter) -> Option<&Report> {
        self.0.get(&voter).map(|peer| &peer.report)
    }

    pub fn reports(&self) -> impl Iterator<Item = &Report> {
        self.0.values().map(|peer| &peer.report)
    }

    /// Have calls to and from that voter succeeded within `time`?
    pub fn has_contact(&self, now: u64, voter: Voter, time: u64) -> bool {
        let at = self
            .0
            .get(&voter)
            .and_then(|peer| peer.called_at.min(peer.replied_at));
        at.is_some_and(|at| now < at + time)
    }

    /// The reports of those that are in contact, have that configuration, and go on.
    pub fn current(&self, now: u64, stamp: ConfigurationId) -> impl Iterator<Item = &Report> {
        self.reports().filter(move |report| {
            let has_contact = self.has_contact(now, report.sender.voter, CONTACT_MS);
            has_contact && report.stamp == stamp && !report.is_goodbye
        })
    }
}
