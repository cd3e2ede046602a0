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
const GRANT_KEPT_MS: u64 = LEASE_MS + LEASE_MS / 10;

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
    /// On the relay, each member's latest grant to the other members: when this node asked for it, and the
    /// members to which it does not apply.
    for_others: BTreeMap<Voter, (u64, Vec<Voter>)>,
    /// When the lease that the relay has passed on to this node expires.
    relayed_until: u64,
}

impl Leases {
    pub fn new(now: u64) -> Leases {
        Leases {
            since: now,
            given: BTreeMap::new(),
            received: BTreeMap::new(),
            for_others: BTreeMap::new(),
            relayed_until: 0,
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
    pub fn has_unexpired_grant_to(&self, now: u64, voter: Voter) -> bool {
        // A member without a grant in this epoch may still have one from an earlier epoch, or from before
        // this node restarted. No such grant can be newer than `since`.
        now < self.given.get(&voter).unwrap_or(&self.since) + GRANT_KEPT_MS
    }

    /// Returns when this node's lease expires, which is when it stops holding valid grants from a majority of
    /// the members, either directly or through the relay. Returns 0 if it has had no lease in this epoch.
    pub fn expiry(&self, configuration: &Configuration) -> u64 {
        let members = configuration.members.iter();
        let asked_at = members.filter_map(|member| self.received.get(&member.voter));
        majority_expiry(asked_at.copied().collect(), configuration).max(self.relayed_until)
    }

    /// Records that the member `from` has given a grant to all members except `uncovered`, in reply to a
    /// request that this node sent as the relay at `asked_at`.
    pub fn receive_for_others(&mut self, asked_at: u64, from: Voter, uncovered: &[Voter]) {
        self.for_others.insert(from, (asked_at, uncovered.to_vec()));
    }

    /// Returns when the lease expires that this node, as the relay, can pass on to `voter`. This node must
    /// have given `voter` its own grant at the time `now`.
    pub fn expiry_for(&self, now: u64, voter: Voter, configuration: &Configuration) -> u64 {
        // The first member is this node, whose own grant is added below.
        let others = configuration.members.iter().skip(1);
        let asked_at = others
            .filter_map(|member| self.for_others.get(&member.voter))
            .filter(|(_, uncovered)| !uncovered.contains(&voter))
            .map(|(asked_at, _)| *asked_at);
        majority_expiry(asked_at.chain([now]).collect(), configuration)
    }

    /// Records a lease that the relay has passed on to this node.
    pub fn receive_relayed(&mut self, until: u64) {
        self.relayed_until = self.relayed_until.max(until);
    }

    /// Returns when the lease that the relay has passed on expires, or 0 if there has been none.
    pub fn relayed_until(&self) -> u64 {
        self.relayed_until
    }
}

/// Returns until when a majority of the grants that were requested at the times `asked_at` are valid. Each
/// grant must come from a different member. Returns 0 if there are too few grants.
fn majority_expiry(mut asked_at: Vec<u64>, configuration: &Configuration) -> u64 {
    // Sort the grants newest first. For n members, the grants at indexes 0 to n / 2 are a majority. The
    // last of them expires first, and so ends the lease.
    asked_at.sort_unstable_by(|one, other| other.cmp(one));
    asked_at
        .get(configuration.members.len() / 2)
        .map_or(0, |at| at + LEASE_MS)
}
