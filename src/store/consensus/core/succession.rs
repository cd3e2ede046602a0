//! Founds a store on the log, and plans each of its next configurations.

use std::sync::Arc;

use super::Core;
use crate::store::consensus::barrier::{self, Barrier, Obstacle};
use crate::store::consensus::configuration::{Configuration, ExitStatus, VotingMember};
use crate::store::consensus::layout::{Claim, Identity, Layout, Stage};
use crate::store::consensus::plan::Plan;
use crate::store::consensus::report::Report;

impl Core {
    /// Takes the latest claim of this node's log.
    pub(in crate::store::consensus) fn set_claim(&mut self, claim: Option<Arc<Claim>>) {
        self.claim = claim;
    }

    /// Returns true if the sender of a report must have no say in this node's store.
    pub(super) fn is_of_other_store(&self, report: &Report) -> bool {
        let own = identity(self.claim.as_deref(), Some(&self.configuration));
        let theirs = identity(report.claim.as_deref(), report.configuration.as_ref());
        self.claim.is_some() != report.claim.is_some()
            || own.zip(theirs).is_some_and(|(own, theirs)| own != theirs)
    }

    /// Returns the first configuration, if this node is to found a store and all founders are empty.
    pub(super) fn found(&self, plan: &Plan<'_>, random: u64) -> Option<Configuration> {
        let (mut members, mut offers) = (Vec::new(), Vec::new());
        for location in &self.view.founders {
            let mut reports = plan.reports.iter();
            let report = reports.find(|it| it.sender.node.location == *location)?;
            let claim = report
                .claim
                .as_ref()
                .filter(|it| it.epoch.is_none() && !it.has_met_store)?;
            members.push(report.sender.clone());
            offers.push(claim.offer.clone());
        }
        let Stage::Sealed(table) = &self.claim.as_ref()?.stage else {
            return None;
        };
        let mut first = plan.with_members(members)?;
        let identity = Identity::from(self.me.voter) << 64 | Identity::from(random);
        first.layout = Some(Arc::new(barrier::found(
            identity,
            &first.members,
            &offers,
            table,
        )));
        Some(first)
    }

    /// Returns the configuration that this node wants next, or else what is in its way. Both are None if no change is
    /// due.
    pub(super) fn succeed(&self, plan: &Plan<'_>) -> (Option<Configuration>, Option<Obstacle>) {
        let (current, next) = (&self.configuration, plan.next());
        let Some(layout) = &current.layout else {
            return (next, None);
        };
        let claim_of = |node: &VotingMember| {
            let mut reports = plan.reports.iter();
            let report = reports.find(|it| it.sender.voter == node.voter)?;
            report.claim.as_deref()
        };
        let stages = current.members.iter();
        let stages = Vec::from_iter(stages.map(|it| claim_of(it)?.stage_in(current.id)));
        if next.is_none() && !self.needs_barrier(layout, &stages) {
            return (None, None);
        }
        let barrier = Barrier {
            current,
            next: next.unwrap_or_else(|| plan.unchanged()),
            exit_statuses: &self.exit_statuses,
        };
        match barrier.decide(claim_of) {
            Ok(next) => (Some(next), None),
            Err(obstacle) => (None, Some(obstacle)),
        }
    }

    /// Returns true if the epoch must end although the members stay the same.
    fn needs_barrier(&self, layout: &Layout, stages: &[Option<&Stage>]) -> bool {
        let is_gone =
            |it: &VotingMember| self.exit_statuses.get(&it.node) >= Some(&ExitStatus::Lost);
        let has_moved = stages.iter().all(|it| *it == Some(&Stage::Complete));
        // A seal is never undone, so even a false alarm needs a next epoch.
        self.paxos.promised.round > 0
            || stages.iter().any(|it| matches!(it, Some(Stage::Sealed(_))))
            || (has_moved && !layout.is_settled())
            || self.configuration.absent.iter().any(is_gone)
    }
}

/// Returns the store of a node. Its log learns of a configuration a moment after its consensus.
fn identity(claim: Option<&Claim>, configuration: Option<&Configuration>) -> Option<Identity> {
    let layout = configuration.and_then(|it| it.layout.as_ref());
    claim?.identity().or(layout.map(|it| it.identity))
}
