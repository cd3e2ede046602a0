//! `Quorum`: implements `--on-split stop` while a member runs a version without
//! [`consensus`](crate::store::consensus). A node serves only while a majority of the members confirm it.
//!
//! Several times a second, each node asks the other members to confirm its placement. A member confirms if it
//! has the same placement. By confirming, it promises that for the next [`LEASE_MS`] it will not confirm any
//! node that has continued without the node that asked.
//!
//! During a rebalance a node uses several placements, and it needs recent confirmations from a majority of
//! each of them. This is the idea of Raft's joint consensus (Ongaro and Ousterhout, 2014, section 6). Members
//! that have exited or left are not counted.
//!
//! Any two majorities overlap, so at most one side of a network partition serves. That side continues alone
//! only after the confirmations that it gave to the other side have expired.
//!
//! The clocks must run at about the same rate, but they do not have to show the same time.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::location::Location;
use crate::store::placement::{NodeId, Placement};
use crate::store::rebalance::Routing;

/// How long a confirmation is valid, measured from when it was requested. This is shorter than the time it
/// takes to declare a silent member down.
pub const LEASE_MS: u64 = 2_000;

/// After this long without enough confirmations, a node refuses requests instead of letting them wait. The
/// grace period is needed because confirmations are briefly missing whenever the members change.
const PATIENCE_MS: u64 = 1_000;

/// The confirmations that one node has received and given. Times are milliseconds on that node's clock.
#[derive(Debug, Default)]
pub struct Quorum {
    /// The latest confirmation from each member, with the time of the request and the confirmed placement.
    confirmed: BTreeMap<NodeId, (u64, Arc<Placement>)>,
    /// When this node last confirmed each member.
    promised: BTreeMap<NodeId, u64>,
    /// Since when this node has lacked the confirmations that it needs to serve.
    lost_at: Option<u64>,
}

impl Quorum {
    /// Decides whether to confirm `member`, whose placement has the id `placement_id`. If so, records the
    /// promise and returns true.
    pub fn confirm(
        &mut self,
        now: u64,
        (member, placement_id): (&NodeId, u64),
        routing: &Routing,
        out_of_reach: &[Location],
    ) -> bool {
        // A member that is leaving is confirmed although it is not in the placement. It must be able to
        // commit its pending writes and to hand its keys over.
        let is_same = routing.current().id() == placement_id && !routing.is_gone(member);
        if !is_same || self.is_bound_to_unreachable(now, out_of_reach) {
            return false;
        }
        self.promised.retain(|_, at| now < *at + LEASE_MS);
        self.promised.insert(member.clone(), now);
        true
    }

    /// Records that `member` has confirmed `placement`, in reply to a request that was sent at `asked_at`.
    pub fn record(&mut self, asked_at: u64, member: NodeId, placement: Arc<Placement>) {
        self.confirmed.insert(member, (asked_at, placement));
    }

    /// Returns the time until which this node may serve with the snapshot `routing`, or 0 if it lacks the
    /// confirmations for that.
    pub fn until(&mut self, now: u64, routing: &Routing, out_of_reach: &[Location]) -> u64 {
        // An unreachable member may still be serving on a confirmation from this node. If this node served
        // without that member already, both sides of the partition would be serving.
        if self.is_bound_to_unreachable(now, out_of_reach) {
            return 0;
        }
        let is_out_of_reach =
            |node: &NodeId| routing.is_gone(node) && out_of_reach.contains(&node.location);
        // A peer that confirmed a placement containing the unreachable member may be confirming that member
        // too. Such a confirmation is no permission to continue without the member, so it is discarded.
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
            // With the latest expiry first, the entry at index n / 2 completes a majority. The list is empty
            // if all members have left, and then there is nobody to ask.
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
    /// `until` is the time until which the node may serve.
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

#[cfg(test)]
mod tests;
