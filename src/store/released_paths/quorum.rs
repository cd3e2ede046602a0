//! `Quorum`: counts the members that have recently confirmed a node's placement.
//!
//! No node uses this type. It exists for programs that were written against 659c03a, whose documentation showed it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::location::Location;
use crate::protocol::placement::{Placement, ProcessId};
use crate::store::rebalance::Routing;

/// How long a confirmation is valid, measured from when it was requested. This is shorter than the time it
/// takes to declare a silent member down.
pub const LEASE_MS: u64 = 2_000;

/// After this long without enough confirmations, a node refuses requests instead of letting them wait. It
/// does not refuse at once, because every change of the members leaves it briefly without confirmations.
const PATIENCE_MS: u64 = 1_000;

/// The confirmations that one node has received and given. Times are milliseconds on that node's clock.
#[derive(Debug, Default)]
pub struct Quorum {
    /// The latest confirmation from each member, with the time of the request and the confirmed placement.
    confirmed: BTreeMap<ProcessId, (u64, Arc<Placement>)>,
    /// When this node last confirmed each member.
    promised: BTreeMap<ProcessId, u64>,
    /// When this node ran short of the confirmations that it needs to serve, or `None` while it has enough.
    lost_at: Option<u64>,
}

impl Quorum {
    /// Decides whether to give `member` a confirmation (a short-lived permission to serve). `placement_id`
    /// identifies the member's placement. If the confirmation is given, records it and returns true.
    pub fn confirm(
        &mut self,
        now: u64,
        (member, placement_id): (&ProcessId, u64),
        routing: &Routing,
        out_of_reach: &[Location],
    ) -> bool {
        // `member` does not have to be in the placement. A member that is leaving is no longer in it, but
        // still needs confirmations to commit its pending writes and to hand its keys over to the others.
        let is_same = routing.current().id() == placement_id && !routing.is_gone(member);
        if !is_same || self.is_bound_to_unreachable(now, out_of_reach) {
            return false;
        }
        self.promised.retain(|_, at| now < *at + LEASE_MS);
        self.promised.insert(member.clone(), now);
        true
    }

    /// Records that `member` has confirmed `placement`, in reply to a request that was sent at `asked_at`.
    pub fn record(&mut self, asked_at: u64, member: ProcessId, placement: Arc<Placement>) {
        self.confirmed.insert(member, (asked_at, placement));
    }

    /// Returns the deadline after which this node must stop serving with the snapshot `routing`, or 0 if it
    /// has too few confirmations to serve at all.
    pub fn until(&mut self, now: u64, routing: &Routing, out_of_reach: &[Location]) -> u64 {
        // An unreachable member may still be serving on a confirmation from this node. If this node served
        // without that member already, both sides of the partition would be serving.
        if self.is_bound_to_unreachable(now, out_of_reach) {
            return 0;
        }
        let is_out_of_reach =
            |node: &ProcessId| routing.is_gone(node) && out_of_reach.contains(&node.location);
        // Discard confirmations of placements that include an unreachable member. The peer that gave such a
        // confirmation may be confirming that member too, and then both sides of the partition would serve.
        let has_out_of_reach = |placement: &Placement| placement.members().any(is_out_of_reach);
        self.confirmed
            .retain(|node, (_, placement)| !routing.is_gone(node) && !has_out_of_reach(placement));
        let majority_until = |placement: &Arc<Placement>| {
            let mut expiries: Vec<u64> = Vec::new();
            for node in placement.members() {
                if node == routing.me() {
                    expiries.push(u64::MAX);
                } else if let Some((asked_at, _)) = self.confirmed.get(node) {
                    expiries.push(asked_at + LEASE_MS);
                } else if !routing.is_gone(node) || is_out_of_reach(node) {
                    // This member may be running on the other side, so it counts against the majority.
                    // Only members that have exited or left are not counted at all.
                    expiries.push(0);
                }
            }
            // Sort the expiries latest first. Of n entries, those at indexes 0 to n / 2 are a majority, and
            // the last of them expires first. If all members have left, the list is empty and no deadline
            // applies.
            expiries.sort_unstable_by(|one, other| other.cmp(one));
            expiries
                .get(expiries.len() / 2)
                .copied()
                .unwrap_or(u64::MAX)
        };
        let placements = routing.placements().iter();
        placements.map(majority_until).min().unwrap_or(0)
    }

    /// Returns true if this node has lacked confirmations for longer than a normal membership change takes.
    /// `until` is the deadline at which the node's confirmations stop permitting it to serve.
    pub fn is_lost(&mut self, now: u64, until: u64) -> bool {
        if now < until {
            self.lost_at = None;
            return false;
        }
        let lost_at = *self.lost_at.get_or_insert(now);
        now - lost_at >= PATIENCE_MS
    }

    /// Resets the time that this node has spent without confirmations, so that the grace period starts again.
    pub fn forget_loss(&mut self) {
        self.lost_at = None;
    }

    /// Returns true if an unreachable member still holds a valid confirmation from this node.
    fn is_bound_to_unreachable(&self, now: u64, out_of_reach: &[Location]) -> bool {
        let mut promised = self.promised.iter();
        promised.any(|(node, at)| now < *at + LEASE_MS && out_of_reach.contains(&node.location))
    }
}
