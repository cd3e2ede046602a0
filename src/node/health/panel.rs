//! The panel of examiners: who belongs to it, and how its findings are collected and counted.

use log::debug;

use super::diagnosis::{FULL_DISK, SLOW_DISK};
use super::news::printable_fault;
use super::timing::{EXAMINATION_TIMEOUT, PROBE_TIMEOUT};
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::locator::{HealthFinding, LocatorSyncClient, TLocatorSyncClient};
use crate::node::Node;
use crate::rpc::dialer::Timeouts;

/// The number of members that vote. It bounds the cost of a review in a cluster of any size.
const PANEL_SIZE: usize = 7;

/// The findings of the examiners in one round.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The size of the panel, which may include the member itself.
    panel: usize,
    /// The number of examiners that were asked.
    asked: usize,
    /// The number of examiners that found the member healthy.
    pub healthy: usize,
    /// The faults that the other examiners found.
    pub faults: Vec<String>,
    /// The number of examiners that can do without the member. While the member is in service, an examiner
    /// only says so if it has found a fault.
    pub can_spare: usize,
}

impl Tally {
    fn add(&mut self, finding: HealthFinding) {
        self.can_spare += usize::from(finding.can_be_spared == Some(true));
        if let Some(fault) = finding.fault {
            self.faults.push(printable_fault(&fault));
        } else if finding.is_healthy == Some(true) {
            self.healthy += 1;
        }
    }

    /// Returns the fault if most of the examiners found one.
    pub fn agreed_fault(&self) -> Option<&String> {
        if 2 * self.faults.len() <= self.asked {
            return None;
        }
        self.faults.first()
    }

    /// Returns true if any examiner has found a slow or full disk. All other faults can be symptoms of one cause.
    pub fn blames_disk(&self) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.starts_with(SLOW_DISK) || fault == FULL_DISK)
    }

    /// Returns true if a majority of the whole panel votes for taking the member out of service. The member
    /// does not vote, so this takes at least two other nodes.
    pub fn allows_removal(&self) -> bool {
        2 * self.can_spare > self.panel
    }

    /// Returns true if nobody finds the member healthy, and some examiners vote for its removal, but too few. Another
    /// round may decide, because the others may have abstained or given their votes to another member.
    pub fn lacks_votes(&self) -> bool {
        !self.allows_removal() && self.healthy == 0 && self.can_spare > 0
    }
}

impl Node {
    /// Returns the members that vote on `member`: the first ones in sorted order, so that all nodes choose
    /// the same. `member` counts for the size of the panel if it is among them, but does not vote.
    pub(super) fn panel_for(&self, member: &Location) -> Vec<Location> {
        let mut panel: Vec<Location> = self.read(|membership| {
            let live = membership.live().map(|(location, _)| location);
            let capable = live.filter(|location| !membership.is_legacy(location));
            capable.take(PANEL_SIZE).cloned().collect()
        });
        if let Err(position) = panel.binary_search(member) {
            panel.insert(position, member.clone());
        }
        panel.truncate(PANEL_SIZE);
        panel
    }

    /// Asks the examiners to examine `member`, and counts their findings. Blocks for some seconds. If the
    /// member has `admitted` a fault, the examiners only vote.
    pub(super) fn poll_examiners(&self, member: &Location, admitted: Option<&str>) -> Tally {
        self.poll_panel(&self.panel_for(member), member, admitted)
    }

    /// Makes the first round of this node's own review, without the examiners behind a cut link. They would find a
    /// fault even if there is none, and their votes would then be missing for a faulty member.
    pub(super) fn poll_reachable_examiners(&self) -> Tally {
        let (mut panel, cut_links) = (self.panel_for(self.location()), self.cut_links());
        panel.retain(|examiner| !cut_links.contains(examiner));
        self.poll_panel(&panel, self.location(), None)
    }

    fn poll_panel(&self, panel: &[Location], member: &Location, admitted: Option<&str>) -> Tally {
        let examiners: Vec<&Location> = panel.iter().filter(|other| *other != member).collect();
        let cluster = self.network();
        let timeouts = Timeouts {
            connect: PROBE_TIMEOUT,
            reply: EXAMINATION_TIMEOUT,
        };
        let findings = parallel_map(&examiners, examiners.len(), |examiner| {
            // Among four members, a removal needs the vote of an examiner behind a cut link too.
            let finding = self.member_dialer().call_by_detour(
                timeouts,
                LocatorSyncClient::new,
                examiner,
                |client| {
                    client.health_examine(
                        cluster.clone(),
                        member.into(),
                        admitted.unwrap_or_default().into(),
                    )
                },
            );
            finding
                .inspect_err(|e| debug!("an examiner has not answered: {e}"))
                .ok()
        });
        let mut tally = Tally {
            panel: panel.len(),
            asked: examiners.len(),
            ..Tally::default()
        };
        for finding in findings.into_iter().flatten() {
            tally.add(finding);
        }
        debug!("the examiners' findings on {member}: {tally:?}");
        tally
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(panel: usize, accusers: usize) -> Tally {
        let mut tally = Tally {
            panel,
            asked: panel - 1,
            ..Tally::default()
        };
        for _ in 0..accusers {
            tally.add(HealthFinding::new(false, "it is slow".to_owned(), true));
        }
        tally
    }

    #[test]
    fn one_accuser_is_never_enough_to_remove_a_member() {
        for panel in 2..=7 {
            assert!(!tally(panel, 1).allows_removal(), "a panel of {panel}");
        }
        assert!(tally(3, 2).allows_removal());
        assert!(!tally(4, 2).allows_removal());
    }

    #[test]
    fn a_split_vote_is_repeated_but_a_unanimous_refusal_is_not() {
        for (votes, is_repeated) in [(0, false), (1, true), (2, true), (3, false)] {
            let mut tally = tally(5, 4);
            tally.can_spare = votes;
            assert_eq!(tally.lacks_votes(), is_repeated, "{votes} votes");
        }
    }
}
