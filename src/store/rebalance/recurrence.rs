//! Makes all members repeat the rebalance when a placement recurs.
//!
//! If a node joins and then leaves or dies, the placement from before its join returns, with the same id. Some members
//! may have imported keys from that node, while another member has never heard of it and is still settled. The id
//! cannot tell that member's status from a new one.
//!
//! Nodes therefore count the recurrences in a logical clock. A node that hears of a higher count restarts its phases,
//! and the phase in a status with a lower count is ignored.

use super::progress::RebalanceStatus;
use super::state::Rebalance;
use crate::protocol::placement::Placement;

impl Rebalance {
    /// Counts a recurrence if `placement`, which is about to be installed, is already on the list. The current
    /// placement recurs if a node has joined and left unseen.
    pub(super) fn count_recurrence(&mut self, placement: &Placement) {
        if self.knows(placement.id()) {
            self.recurrences = self.recurrences.saturating_add(1);
        }
    }

    /// Restarts the phases if the sender of `status` knows of a recurrence that this node has missed.
    pub(super) fn hear_recurrences(&mut self, status: &RebalanceStatus) {
        if status.recurrences > self.recurrences {
            self.recurrences = status.recurrences;
            self.end_term();
            self.restart_phases();
        }
    }
}
