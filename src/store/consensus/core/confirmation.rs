//! Keeps a saved configuration that the cluster has forgotten from overruling that cluster.
//!
//! A release without consensus ignores the promise file, and a cluster that loses its files starts again with era 1.
//! The id of a saved configuration therefore does not show whether it is still in force. A process has *confirmed*
//! its configuration once it has been in contact with a quorum of it. Until then, two rules apply:
//!
//! 1. The process does not pass the configuration on to a node of another era.
//! 2. If it finds the store running without that configuration, it drops its promises and votes under a new id. That is
//!    always safe, because it is what happens when a node loses its disk.

use super::Core;
use crate::store::consensus::configuration::ConfigurationId;
use crate::store::consensus::report::Report;

impl Core {
    /// Returns true if a node whose configuration has the id `theirs` must be sent this node's configuration.
    pub(super) fn must_send_configuration(&self, theirs: ConfigurationId) -> bool {
        let own = self.configuration.stamp;
        theirs < own && (self.is_confirmed || theirs.has_era_of(own))
    }

    /// Returns true if this node has given up on finding a quorum, and is in contact with a store that does without it.
    pub(super) fn is_forgotten(&self, now: u64) -> bool {
        let has_given_up = self.refuses_at.is_some_and(|at| now >= at);
        let mut reports = self.peers.fresh(now);
        !self.is_confirmed
            && has_given_up
            && (!self.older_nodes.is_empty() || reports.any(|report| self.is_foreign(report)))
    }

    /// Returns true if the sender of `report` holds the store without consensus, or takes part in another era.
    fn is_foreign(&self, report: &Report) -> bool {
        if report.stamp == ConfigurationId::default() && report.holds_store {
            return true;
        }
        let is_of_other_era = report.stamp != ConfigurationId::default()
            && !report.stamp.has_era_of(self.configuration.stamp);
        is_of_other_era || !report.served.is_empty()
    }
}
