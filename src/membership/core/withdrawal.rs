//! Withdrawal: a running member declares itself DOWN because it is out of service, and later returns.
//!
//! The fault travels beside the DOWN record. It tells other nodes that the member wrote the record itself, and
//! so has stopped serving and will not refute it. Unlike other DOWN members, it is still probed, and it can be a
//! helper.

use std::collections::BTreeMap;

use super::{Membership, Now};
use crate::base::location::Location;
use crate::membership::member::{Member, Status};

impl Membership {
    /// Writes DOWN about this node, with `fault` as the reason. The node leaves its own ring but keeps
    /// gossiping. Does nothing if the node is leaving.
    pub(crate) fn withdraw(&mut self, now: Now, fault: String) {
        self.advance_to(now);
        if self.leaving_since.is_none() {
            self.apply(self.own_record().with_status(Status::Down));
            self.faults.insert(self.me.clone(), fault);
        }
    }

    /// Ends a withdrawal. The node returns with a new generation, because it has missed what the other
    /// members did in the meantime. Returns false if the node has left instead.
    pub(crate) fn reinstate(&mut self, now: Now) -> bool {
        self.advance_to(now);
        if self.has_withdrawn() {
            let own = self.own_record();
            let incarnation = now.unix_millis.max(own.incarnation + 1);
            self.apply(Member {
                status: Status::Alive,
                incarnation,
                generation: incarnation,
                ..own
            });
        }
        self.leaving_since.is_none()
    }

    /// Records that the process of this `generation` has withdrawn because of `fault`. Its DOWN record must
    /// have been merged already. Returns true if the fault is new to this node.
    pub(crate) fn note_fault(&mut self, location: &Location, generation: i64, fault: &str) -> bool {
        // Only a member that may still be running is out of service. That check also excludes this node.
        if !self.is_down_in(location, generation) || !self.out_of_reach.contains_key(location) {
            return false;
        }
        if self.faults.contains_key(location) {
            return false;
        }
        self.faults.insert(location.clone(), fault.to_owned());
        // The grace period gives a member time to refute, which this member is not going to do.
        self.end_grace(location);
        self.add_rumor(location);
        self.has_quiet_change = true;
        true
    }

    /// Returns the members that have withdrawn, which may include this node, each with its fault.
    pub(crate) fn faults(&self) -> &BTreeMap<Location, String> {
        &self.faults
    }

    /// Returns the fault with which the process of this `generation` has withdrawn, if it has.
    pub(crate) fn fault_of(&self, location: &Location, generation: i64) -> Option<&String> {
        let fault = self.faults.get(location)?;
        self.is_down_in(location, generation).then_some(fault)
    }

    fn is_down_in(&self, location: &Location, generation: i64) -> bool {
        let record = self.table.get(location);
        record
            .is_some_and(|member| member.status == Status::Down && member.generation == generation)
    }
}
