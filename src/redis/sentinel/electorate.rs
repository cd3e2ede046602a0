//! `Electorate`: tells whether a node that keeps serving in a partition is on the smaller side.
//!
//! A dead host looks like a partition until an operator says otherwise. If all such hosts counted for ever, a healthy
//! cluster would become a minority in the end. A side that is no minority therefore stops counting them after a while.

use std::collections::BTreeMap;
use std::time::Duration;

use super::report::{Report, State};
use crate::base::location::Location;
use crate::node::Node;
use crate::sys::Instant;

/// This is much longer than it takes to notice all members that one partition has cut off.
const WRITE_OFF: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(super) struct Electorate {
    /// The members that count, each with the time when it was last on the ring.
    last_seen: BTreeMap<Location, Instant>,
    /// Until this is true, all silent members count, because the process may have started during a partition.
    has_met_majority: bool,
}

impl Electorate {
    pub fn on_survey(&mut self, reports: &[Report]) {
        let is_in_majority =
            |report: &Report| matches!(report.state, State::Master | State::Replica);
        self.has_met_majority |= reports.iter().any(is_in_majority);
    }

    pub fn update(&mut self, node: &Node) {
        let now = Instant::now();
        self.last_seen
            .extend(node.ring().nodes().map(|member| (member.clone(), now)));
        if !self.is_minority(node) {
            self.last_seen.retain(|_, seen| now - *seen < WRITE_OFF);
        }
    }

    /// Exactly half of the members are no minority, or neither of two nodes could take over from the other.
    pub fn is_minority(&self, node: &Node) -> bool {
        let silent = node.silent_members().into_iter();
        let counts =
            |member: &Location| !self.has_met_majority || self.last_seen.contains_key(member);
        silent.filter(counts).count() > node.ring().len()
    }
}
