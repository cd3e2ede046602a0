//! `Absences`: the members that may hold keys which reads cannot find at present.
//!
//! A member is absent from when it goes out of reach until reads are routed to it again, because the keys
//! that it brings back take a rebalance to arrive. It also stops being absent if it is known to be gone for good.
//! A proven exit usually shows that. The exception is a crash of all replicas of a key, which may then still
//! be in their data directories.

use std::collections::{BTreeMap, BTreeSet};

use crate::location::Location;
use crate::store::placement::NodeId;
use crate::store::rebalance::Routing;

/// What gossip says about the members that are not serving, or have only just returned.
pub(super) struct Whereabouts {
    pub out_of_reach: BTreeSet<Location>,
    /// The members that are down, including those whose exit is proven.
    pub down: BTreeSet<Location>,
    pub on_ring: BTreeSet<Location>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Absence {
    /// The member may be running elsewhere, or is bringing its keys back.
    Unreachable,
    /// The member may have the last copy of a key on its disk.
    Crashed,
}

#[derive(Default)]
pub(super) struct Absences(BTreeMap<Location, Absence>);

impl Absences {
    /// Counts these members as absent, until an update shows that they are not.
    pub fn add(&mut self, members: impl IntoIterator<Item = Location>) {
        for member in members {
            self.0.entry(member).or_insert(Absence::Unreachable);
        }
    }

    /// Adds and removes members. `has_disks` says whether the members keep their keys in data directories.
    pub fn update(&mut self, routing: &Routing, gossip: &Whereabouts, has_disks: bool) {
        self.add(gossip.out_of_reach.iter().cloned());
        let (Some(read), Some(replicas)) = (routing.read_placement(), routing.replicas()) else {
            return;
        };
        let has_crashed =
            |node: &&NodeId| routing.is_gone(node) && gossip.down.contains(&node.location);
        let crashed: Vec<&NodeId> = read.members().filter(has_crashed).collect();
        if has_disks && !routing.is_agreed() && crashed.len() >= replicas.min(read.members().len())
        {
            for node in crashed {
                self.0.insert(node.location.clone(), Absence::Crashed);
            }
        }
        self.0.retain(|member, absence| {
            if gossip.out_of_reach.contains(member) {
                return true;
            }
            if !gossip.on_ring.contains(member) {
                return *absence == Absence::Crashed && gossip.down.contains(member);
            }
            let holds_keys = read
                .member_at(member)
                .is_some_and(|it| !routing.is_gone(it));
            !holds_keys
        });
    }

    /// Stops counting a member that an operator has declared gone. Returns true if it was absent.
    pub fn remove(&mut self, member: &Location) -> bool {
        self.0.remove(member).is_some()
    }

    pub fn contains(&self, member: &Location) -> bool {
        self.0.contains_key(member)
    }

    pub fn members(&self) -> impl ExactSizeIterator<Item = &Location> {
        self.0.keys()
    }
}
