//! `Election`: finds the master in the members' reports, and decides when this node takes over.
//!
//! Every node can take writes, so two masters endanger no data, and the election needs no votes. If no member claims
//! the latest epoch, the replica with the lowest address claims a later one. A former master that returns has an
//! earlier epoch, and gives up its claim. Epochs follow the cluster's clock, so that this holds even if the former
//! master was cut off before anybody had heard of its claim.

use std::time::Duration;

use super::report::{Report, State};
use crate::base::location::Location;
use crate::sys::Instant;

/// While any member does not serve, a vacancy must last this long. After a pause of the whole cluster, the master
/// need not be the first node to serve again.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Election {
    pub epoch: u64,
    /// True if this node claims to be the master of the epoch.
    pub has_claim: bool,
    /// The first of the consecutive surveys that have found no master.
    vacant_since: Option<Instant>,
}

impl Election {
    /// Takes the reports that the `members` have sent, and returns the master's. This node is at `own`.
    pub fn on_survey<'a>(
        &mut self,
        reports: &'a [Report],
        own: &Location,
        members: usize,
        now: Instant,
        cluster_seconds: u64,
    ) -> Option<&'a Report> {
        let latest = reports.iter().map(|report| report.epoch).max()?;
        if latest > self.epoch {
            (self.epoch, self.has_claim) = (latest, false);
        }
        let with = |state| reports.iter().filter(move |report| report.state == state);
        let claims = with(State::Master).filter(|report| report.epoch == latest);
        if let Some(master) = claims.min_by_key(|report| &report.address) {
            self.has_claim = master.address == *own;
            self.vacant_since = None;
            return Some(master);
        }
        // One survey is not enough, because some of its answers may be from before the failure.
        let Some(since) = self.vacant_since else {
            self.vacant_since = Some(now);
            return None;
        };
        let serving = reports.iter().filter(|report| !report.is_down()).count();
        let may_resume = now - since < DOWN_AFTER && serving < members;
        let successor = with(State::Replica).map(|report| &report.address).min();
        if successor == Some(own) && !may_resume {
            (self.epoch, self.has_claim) = (latest.saturating_add(1).max(cluster_seconds), true);
        }
        None
    }

    pub fn on_failed_survey(&mut self) {
        self.vacant_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a survey at node 2. The first report is from node 1. Returns the number of the master.
    fn survey(election: &mut Election, reports: &[&str], now: Instant) -> Option<u16> {
        let parse = |(report, node)| Report::parse(format!("a:{node} {report} id 0").as_bytes());
        let reports = Vec::from_iter(reports.iter().zip(1..).filter_map(parse));
        let master = election.on_survey(&reports, &"a:2".parse().unwrap(), 3, now, 0);
        master.map(|master| master.address.port())
    }

    #[test]
    fn the_latest_claim_wins_and_then_the_lowest_address() {
        let reports = ["master 1", "master 2", "master 2"];
        assert_eq!(
            survey(&mut Election::default(), &reports, Instant::now()),
            Some(2)
        );
    }

    #[test]
    fn a_master_that_pauses_is_replaced_only_after_a_while() {
        let (mut election, start) = (Election::default(), Instant::now());
        for (first, third, after, takes_over) in [
            ("master 1", "replica 1", Duration::ZERO, false),
            ("down 1", "replica 1", Duration::ZERO, false),
            ("down 1", "replica 1", DOWN_AFTER / 2, false),
            ("down 1", "replica 1", DOWN_AFTER, true),
        ] {
            survey(&mut election, &[first, "replica 1", third], start + after);
            assert_eq!(election.has_claim, takes_over);
        }
    }
}
