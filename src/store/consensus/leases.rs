//! `Leases`: the grants that a node has given and received in one epoch, and the lease that results from them.

use std::collections::BTreeMap;

use super::configuration::{Configuration, Voter};

/// How long a grant is valid for the node that receives it, measured from when that node sent its request.
pub const LEASE_MS: u64 = 2_000;

/// How long a grant binds the member that gives it. The extra 10% allow for that member's clock running
/// faster than the receiver's clock.
const BINDING_MS: u64 = LEASE_MS + LEASE_MS / 10;

/// The grants of one epoch. Times are milliseconds on this node's clock.
#[derive(Debug)]
pub(super) struct Leases {
    /// When this process started or learned the current configuration. Any member may have held a lease at
    /// that time.
    since: u64,
    /// When this node last gave a grant to each member.
    given: BTreeMap<Voter, u64>,
    /// For each member, when this node sent the latest request that the member answered with a grant.
    received: BTreeMap<Voter, u64>,
}

impl Leases {
    pub fn new(now: u64) -> Leases {
        Leases {
            since: now,
            given: BTreeMap::new(),
            received: BTreeMap::new(),
        }
    }

    /// Records that this node has given a grant to the member `to`.
    pub fn give(&mut self, now: u64, to: Voter) {
        self.given.insert(to, now);
    }

    /// Records a grant from the member `from`, in reply to a request that was sent at `asked_at`.
    pub fn receive(&mut self, asked_at: u64, from: Voter) {
        let latest = self.received.entry(from).or_default();
        *latest = asked_at.max(*latest);
    }

    /// Returns true if `voter` may still be relying on a grant from this node.
    pub fn is_bound_to(&self, now: u64, voter: Voter) -> bool {
        // A member without a grant in this epoch may still have one from an earlier epoch, or from before
        // this node restarted. No such grant can be newer than `since`.
        now < self.given.get(&voter).unwrap_or(&self.since) + BINDING_MS
    }

    /// Returns the time until which this node holds valid grants from a majority of the members, or 0 if no
    /// majority has given a grant.
    pub fn until(&self, configuration: &Configuration) -> u64 {
        let members = &configuration.seats;
        let mut asked_at: Vec<u64> = members
            .iter()
            .filter_map(|member| self.received.get(&member.voter))
            .copied()
            .collect();
        // With the newest grant first, the grant at index n / 2 completes a majority, and is the first
        // grant of that majority to expire.
        asked_at.sort_unstable_by(|one, other| other.cmp(one));
        asked_at
            .get(members.len() / 2)
            .map_or(0, |at| at + LEASE_MS)
    }
}
