//! Keeps a saved configuration that the cluster has forgotten from overruling that cluster.
//!
//! A release without consensus ignores the promise file, so the members can change behind its back. If consensus then
//! starts again, its era ranks above the forgotten one, because eras are numbered by the cluster time. That does not
//! help while the store runs without consensus, or in an era that an earlier release has numbered.
//!
//! A process has *confirmed* its configuration once it has been in contact with a quorum of it. Until then:
//!
//! 1. It does not pass the configuration on to a node that may have started over.
//! 2. If it finds the store running without that configuration, it drops its promises and votes under a new id.

use super::Core;
use crate::store::consensus::configuration::ConfigurationId;
use crate::store::consensus::report::Report;

impl Core {
    /// Returns true if a node whose configuration has the id `theirs` must be sent this node's configuration.
    pub(super) fn must_send_configuration(&self, theirs: ConfigurationId) -> bool {
        let may_have_started_over = theirs.era == 0 || self.is_competing_era(theirs);
        theirs < self.configuration.id && (self.is_confirmed || !may_have_started_over)
    }

    /// Returns true if this node has given up on finding a quorum, and has found a store that does without it.
    pub(super) fn is_configuration_abandoned(&self, now: u64) -> bool {
        let has_given_up = self.refuses_at.is_some_and(|at| now >= at);
        let runs_without_it =
            |report: &Report| report.holds_store || self.is_competing_era(report.configuration_id);
        !self.is_confirmed
            && has_given_up
            && (!self.older_nodes.is_empty() || self.peers.fresh(now).any(runs_without_it))
    }

    /// Returns true if another node has started an era with the same number as this node's era.
    fn is_competing_era(&self, theirs: ConfigurationId) -> bool {
        let own = self.configuration.id;
        theirs.era == own.era && theirs.founder != own.founder
    }
}
