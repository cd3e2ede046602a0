//! `Leases`: the grants that a node has given and received in one epoch.

use std::collections::BTreeMap;

use super::configuration::{Configuration, Voter};

/// How long a grant counts for its receiver, from when that asked for it.
pub const LEASE_MS: u64 = 2_000;

/// How long it binds its giver, whose clock may be a tenth faster.
const BINDING_MS: u64 = LEASE_MS + LEASE_MS / 10;

/// Times are milliseconds of this node's clock.
#[derive(Debug)]
pub(super) struct Leases {
    /// When this process learned the configuration. Anybody may have had a lease then.
    since: u64,
    given: BTreeMap<Voter, u64>,
    /// When the latest grant of each member was asked for.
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

    pub fn give(&mut self, now: u64, to: Voter) {
        self.given.insert(to, now);
    }

    pub fn receive(&mut self, asked_at: u64, from: Voter) {
        let latest = self.received.entry(from).or_default();
        *latest = asked_at.max(*latest);
    }

    /// May that member still count on this one?
    pub fn is_bound_to(&self, now: u64, voter: Voter) -> bool {
        now < self.given.get(&voter).unwrap_or(&self.since) + BINDING_MS
    }

    /// Until when the grants of more than half of the members count.
    pub fn until(&self, configuration: &Configuration) -> u64 {
        let seats = &configuration.seats;
        let asked = seats
            .iter()
            .filter_map(|seat| self.received.get(&seat.voter));
        let mut asked: Vec<u64> = asked.copied().collect();
        asked.sort_unstable_by(|one, other| other.cmp(one));
        asked.get(seats.len() / 2).map_or(0, |at| at + LEASE_MS)
    }
}
