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
    /// When this process started, or when it learned the current configuration. Earlier grants are not recorded, so
    /// this node assumes that it gave every member a grant at this time.
    since: u64,
    /// When this node last gave a grant to each member.
    given: BTreeMap<Voter, u64>,
    /// The latest grant from each member, recorded as the time at which this node requested it.
    received: BTreeMap<Voter, u64>,
    /// The latest grant that each member has given to the other members through this node, if this node is the
    /// relay. A grant is recorded as the time of the request and the members that the grant excludes.
    for_others: BTreeMap<Voter, (u64, Vec<Voter>)>,
    /// The expiry time of the lease that this node has received from the relay.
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
        // Mutation: `now < self.given.get(&voter).unwrap_or(&self.since) + GRANT_KEPT_MS`
        // → `self.given.get(&voter).is_some_and(|at| now < *at + GRANT_KEPT_MS)` fails `only_the_others`.
        now < self.given.get(&voter).unwrap_or(&self.since) + GRANT_KEPT_MS
    }

    /// Returns the expiry time of this node's lease, or 0 if it has had no lease in this epoch. The lease lasts
    /// while the node holds valid grants from a majority of the voters, either directly or through the relay.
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

    /// Returns the expiry time of the lease that this relay can pass on to `voter`. The relay must have given
    /// `voter` its own grant at the time `now`.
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

    /// Returns the expiry time of the latest lease from the relay, or 0 if there has been none.
    pub fn relayed_until(&self) -> u64 {
        self.relayed_until
    }
}

/// Returns the expiry time of the lease that a set of grants gives, or 0 if they do not come from a majority.
/// `asked_at` has the time at which each grant was requested. Each grant must come from a different member.
fn majority_expiry(mut asked_at: Vec<u64>, configuration: &Configuration) -> u64 {
    // Sort the grants newest first. For n voters, the grants at indexes 0 to n / 2 are a majority. The
    // last of them expires first, and so ends the lease.
    asked_at.sort_unstable_by(|one, other| other.cmp(one));
    asked_at
        .get(configuration.voters().count() / 2)
        .map_or(0, |at| at + LEASE_MS)
}
