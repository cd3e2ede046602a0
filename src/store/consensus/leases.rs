//! `Leases`: the grants that a node has given and received in one epoch, and the resulting lease.
//!
//! A grant is one member's short-lived promise not to help remove another member. A node that holds grants
//! from a majority has a lease, which is the right to serve requests.

use std::collections::BTreeMap;

use super::configuration::{Configuration, Voter};

/// How long a grant is valid for the node that receives it, measured from when that node sent its request.
pub const LEASE_MS: u64 = 2_000;

/// How long a member that gives a grant must keep its promise not to help remove the receiver. This is 10%
/// longer than the receiver relies on the grant, in case the giver's clock runs faster.
const BINDING_MS: u64 = LEASE_MS + LEASE_MS / 10;

/// The grants of one epoch. Times are milliseconds on this node's clock.
#[derive(Debug)]
pub(super) struct Leases {
    /// When this process started or learned the current configuration. Earlier grants are not recorded, so
    /// this node assumes that it gave one to every member at this time.
    since: u64,
    /// When this node last gave a grant to each member.
    given: BTreeMap<Voter, u64>,
    /// For each member, when this node asked for the latest grant that it has received from the member.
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

    /// Returns when this node's lease expires, which is when it stops holding valid grants from a majority of
    /// the members. Returns 0 if fewer than a majority have given a grant.
    pub fn until(&self, configuration: &Configuration) -> u64 {
        let members = &configuration.seats;
        let mut asked_at: Vec<u64> = members
            .iter()
            .filter_map(|member| self.received.get(&member.voter))
            .copied()
            .collect();
        // Sort the grants newest first. For n members, the grants at indexes 0 to n / 2 are a majority. The
        // last of them expires first, and so ends the lease.
        asked_at.sort_unstable_by(|one, other| other.cmp(one));
        asked_at
            .get(members.len() / 2)
            .map_or(0, |at| at + LEASE_MS)
    }
}
