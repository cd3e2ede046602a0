//! `Electorate`: tells whether a node that keeps serving in a partition is on the smaller side.
//!
//! A dead host looks like a partition until an operator says otherwise. If all such hosts counted for ever, a healthy
//! cluster would become a minority in the end. A side that is no minority therefore stops counting them after a while.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::location::Location;
use crate::node::Node;
use crate::sys::Instant;

/// This is much longer than it takes to notice all members that one partition has cut off.
const WRITE_OFF: Duration = Duration::from_secs(60);

/// The members that count, each with the time when it was last on the ring.
#[derive(Default)]
pub(super) struct Electorate(BTreeMap<Location, Instant>);

impl Electorate {
    pub fn update(&mut self, node: &Node) {
        let now = Instant::now();
        self.0
            .extend(node.ring().nodes().map(|member| (member.clone(), now)));
        if !self.is_minority(node) {
            self.0.retain(|_, seen| now - *seen < WRITE_OFF);
        }
    }

    /// Exactly half of the members are no minority, or neither of two nodes could take over from the other.
    pub fn is_minority(&self, node: &Node) -> bool {
        let silent = node.silent_members().into_iter();
        silent.filter(|member| self.0.contains_key(member)).count() > node.ring().len()
    }
}
