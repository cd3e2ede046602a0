//! Prevents a restarted node from imposing saved votes that its cluster has left behind.
//!
//! A directory may have been used by 659c03a, which ignores the promise file, so that the configuration in the file is
//! outdated. This is usually harmless. Eras are numbered by the cluster time, so when consensus starts again, the new
//! era ranks above the saved era. But the saved configuration could still win if the store is running without
//! consensus, or if the other nodes have saved an era from before eras were numbered by time.
//!
//! A process therefore distrusts its saved configuration until it has *confirmed* that configuration, by making
//! contact with a quorum of the voters. Until then:
//!
//! 1. The process does not send the configuration to a node that has none, or that is in a competing era, unless an
//!    operator has declared all its members gone.
//! 2. If the store turns out to run without the configuration, the process drops its promises and takes a new voter id.

use super::Core;
use crate::store::consensus::configuration::{Configuration, ConfigurationId};
use crate::store::consensus::report::Report;

impl Core {
    /// Returns true if this node must send its configuration to a node whose configuration has the id `theirs`.
    pub(super) fn must_send_configuration(&self, theirs: ConfigurationId) -> bool {
        let may_have_started_over = theirs.era == 0 || self.is_competing_era(theirs);
        let is_in_force = self.is_confirmed || self.are_all_members_declared();
        theirs < self.configuration.id && (is_in_force || !may_have_started_over)
    }

    /// Returns true if the cluster seems to have abandoned this node's saved configuration. That is the case if
    /// this node has found no quorum in time, but has found nodes that run the store without the configuration.
    pub(super) fn is_configuration_abandoned(&self, now: u64) -> bool {
        let has_given_up = self.refuses_at.is_some_and(|at| now >= at);
        let runs_without_it =
            |report: &Report| report.holds_store || self.is_competing_era(report.configuration_id);
        !self.is_confirmed && has_given_up && self.peers.fresh(now).any(runs_without_it)
    }

    /// Returns true if `newer` names a run of this node that the data directory has not seen, so that the directory
    /// is an old copy. Together with a node that was away, it would make a majority that knows nothing of the latest
    /// decisions and writes. Among two voters it does no harm, because every majority includes the other one.
    pub(super) fn has_forgotten_votes(&self, newer: &Configuration) -> bool {
        let Some(own) = newer.voters().find(|it| it.voter == self.me.voter) else {
            return false;
        };
        let (generation, earlier) = (own.node.generation, &self.earlier_generations);
        let is_seen = generation == self.me.node.generation || earlier.contains(&generation);
        let would_be_remembered = earlier.first().is_some_and(|oldest| generation > *oldest);
        !is_seen && would_be_remembered && newer.voters().count() > 2
    }

    /// Returns true if `theirs` belongs to an era that has the same number as this node's era, but another founder.
    fn is_competing_era(&self, theirs: ConfigurationId) -> bool {
        let own = self.configuration.id;
        theirs.era == own.era && theirs.founder != own.founder
    }
}
