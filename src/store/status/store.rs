//! `StoreStatus`: what the nodes of a store hold, and how far a rebalance is.

mod output;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::diststore::{NodeStats, Phase, TStoreSyncClient};
use crate::error::Error;
use crate::hash_ring::HashRing;
use crate::location::Location;
use crate::locator::TLocatorSyncClient;
use crate::membership::{Gossip, Status, Tags};
use crate::node::status::{PARALLEL, call};
use crate::parallel::parallel_map;
use crate::rpc::dialer::Dialer;
use crate::store::placement::{zone_of, zones};
use crate::store::table::COUNTED;
use crate::store::types::unix_millis;
use crate::sys::{Instant, thread};

/// The pause before nodes are asked again, to measure how fast a rebalance is.
const PAUSE: Duration = Duration::from_millis(500);

/// Longer than a node suspects a member before that is down.
const SUSPICION_TIMEOUT: Duration = Duration::from_secs(20);

/// What the nodes of a store hold.
#[derive(Debug, Clone)]
pub struct StoreStatus {
    /// The network's service type and id. None if the peer did not say, as a legacy node.
    pub network: Option<String>,
    /// All nodes on the ring, sorted by location.
    pub nodes: Vec<NodeStatus>,
    /// Members that are down and not forgotten yet.
    pub down: Vec<Location>,
    /// Keys copied per second, if the store is not settled.
    pub keys_per_second: Option<f64>,
    /// When the nodes were asked, in milliseconds since 1970.
    pub asked_at: i64,
}

/// What one node holds.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// Where it is reached.
    pub location: Location,
    /// Its share of the ring, 0 to 1.
    pub share: f64,
    /// None if it did not reply, or is a legacy node.
    pub stats: Option<NodeStats>,
    /// Is it a legacy node, which has no stats?
    pub is_legacy: bool,
    /// What its operator says about it.
    pub tags: Tags,
}

impl StoreStatus {
    /// Asks `peer` for the nodes on the ring, and each node for its stats. If the store is not
    /// settled, asks again after half a second. Blocks for some seconds at most.
    ///
    /// # Errors
    /// The peer cannot be called.
    pub fn ask(dialer: &Dialer, peer: &Location) -> Result<StoreStatus, Error> {
        let first = StoreStatus::ask_once(dialer, peer, None)?;
        if first.is_settled() {
            return Ok(first);
        }
        thread::sleep(PAUSE);
        StoreStatus::ask_once(dialer, peer, Some(&first))
    }

    /// The same without a second time. How fast a rebalance is follows from the status `before`.
    ///
    /// # Errors
    /// The peer cannot be called.
    pub fn ask_once(
        dialer: &Dialer,
        peer: &Location,
        before: Option<&StoreStatus>,
    ) -> Result<StoreStatus, Error> {
        let mut status = ask(dialer, peer)?;
        if let Some(before) = before.filter(|_| !status.is_settled()) {
            let copied = status.copies().saturating_sub(before.copies());
            let millis = (status.asked_at - before.asked_at).max(1);
            status.keys_per_second = Some(copied as f64 * 1e3 / millis as f64);
        }
        Ok(status)
    }

    /// Tells all nodes that a member is gone which is down and may be running. Returns to how many
    /// it was that. Blocks for some seconds at most.
    ///
    /// # Errors
    /// The peer cannot be called; or one of the nodes: it would tell the others of the member again.
    /// So would a node that has it on its ring: that one is waited for, for twenty seconds.
    pub fn declare_gone(dialer: &Dialer, peer: &Location, gone: &Location) -> Result<usize, Error> {
        let nodes: Vec<Location> = ring(dialer, peer)?.nodes().cloned().collect();
        let deadline = Instant::now() + SUSPICION_TIMEOUT;
        for node in nodes.iter().filter(|_| !nodes.contains(gone)) {
            while ring(dialer, node)?.contains(gone) {
                if Instant::now() >= deadline {
                    return Err(Error::Usage(format!(
                        "{gone} is not out of reach of {node}"
                    )));
                }
                thread::sleep(PAUSE);
            }
        }
        let declare = |node: &Location| {
            match call(dialer, node, |node| node.declare_gone(gone.into())) {
                // One of the original keeps no record of it.
                Err(e) if e.is_unknown_method() => Ok(false),
                declared => declared,
            }
        };
        let declared = parallel_map(&nodes, PARALLEL, declare);
        let declared: Vec<bool> = declared.into_iter().collect::<Result<_, _>>()?;
        Ok(declared.into_iter().filter(|declared| *declared).count())
    }

    /// Does every key have all its copies? Then all its owners but one may fail at once
    /// without loss.
    pub fn is_settled(&self) -> bool {
        self.store_nodes().all(NodeStatus::is_settled)
    }

    /// Is the store settled, with as many copies of each key as there are to be, and is no member
    /// out of reach and no disk full?
    pub fn is_safe(&self) -> bool {
        let has_room = self.full_disks().is_empty();
        self.is_whole() && self.copies_of_each() == self.replicas() && has_room
    }

    /// How many nodes may die at once without the loss of a key.
    pub fn safe_deaths(&self) -> u64 {
        match self.is_whole() {
            true => self.copies_of_each().saturating_sub(1),
            false => 0,
        }
    }

    /// Is nothing under way that ends by itself, and every key has fewer copies than there are to
    /// be, because there are fewer nodes?
    pub fn lacks_nodes(&self) -> bool {
        self.is_whole() && self.copies_of_each() < self.replicas()
    }

    fn is_whole(&self) -> bool {
        self.is_settled() && self.silent().is_empty()
    }

    /// The members that are out of reach: down, and perhaps running on the other side of a split.
    pub fn silent(&self) -> BTreeSet<String> {
        let names = |node: &NodeStatus| node.names(|stats| &stats.silent);
        self.nodes.iter().flat_map(names).collect()
    }

    /// The members that nodes wait for to start the network again from its disks.
    pub fn missing(&self) -> BTreeSet<String> {
        let names = |node: &NodeStatus| node.names(|stats| &stats.missing);
        self.nodes.iter().flat_map(names).collect()
    }

    /// The nodes that refuse values because their disks are full.
    pub fn full_disks(&self) -> Vec<&str> {
        let full = self.nodes.iter().filter(|node| node.full_disk().is_some());
        full.map(|node| node.location.name()).collect()
    }

    /// The keys in the store, perhaps [estimated](StoreStatus::are_keys_estimated).
    pub fn keys(&self) -> u64 {
        match self.has_each_all_keys() {
            true => self.copies() / self.copies_of_each().max(1),
            false => self.sum(|stats| stats.primary_keys),
        }
    }

    /// Is the number of keys an estimate? A node with many keys does not count those whose primary it is, and
    /// while keys move, a primary may lack some.
    pub fn are_keys_estimated(&self) -> bool {
        let has_many = self.stats().any(|stats| stats.keys > Some(COUNTED as i64));
        !self.is_whole() || has_many && !self.has_each_all_keys()
    }

    fn has_each_all_keys(&self) -> bool {
        self.is_whole() && self.nodes.len() as u64 == self.copies_of_each()
    }

    /// The copies of keys on all nodes.
    pub fn copies(&self) -> u64 {
        self.sum(|stats| stats.keys)
    }

    /// The calls that all nodes have served.
    pub fn calls(&self) -> u64 {
        self.sum(|stats| stats.server.as_ref()?.calls)
    }

    /// The copies of keys that there are when the store is settled.
    pub fn expected_copies(&self) -> u64 {
        self.keys() * self.copies_of_each()
    }

    /// How many copies of each key there are to be.
    pub fn replicas(&self) -> u64 {
        let replicas = self.stats().filter_map(|stats| stats.replicas).max();
        replicas.unwrap_or(1).max(1) as u64
    }

    /// How many copies of each key there are when the store is settled.
    pub fn copies_of_each(&self) -> u64 {
        self.replicas().min(self.store_nodes().count() as u64)
    }

    /// In how many zones each key has copies when the store is settled. None if no node has a zone,
    /// or some node has none: those may stand anywhere.
    pub fn zones_of_each(&self) -> Option<u64> {
        let zones = zones(self.store_nodes().map(|node| zone_of(&node.tags)))? as u64;
        (self.without_zone() == 0).then_some(zones.min(self.copies_of_each()))
    }

    /// The nodes that have no zone.
    fn without_zone(&self) -> usize {
        let nodes = self.store_nodes();
        nodes.filter(|node| node.tags.zone().is_none()).count()
    }

    /// The nodes that are not legacy nodes.
    fn store_nodes(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter(|node| !node.is_legacy)
    }

    fn stats(&self) -> impl Iterator<Item = &NodeStats> {
        self.nodes.iter().filter_map(|node| node.stats.as_ref())
    }

    fn sum(&self, count: impl Fn(&NodeStats) -> Option<i64>) -> u64 {
        self.stats().filter_map(count).sum::<i64>().max(0) as u64
    }
}

impl NodeStatus {
    fn full_disk(&self) -> Option<&str> {
        // The stubs default to an empty text.
        self.stats
            .as_ref()?
            .full_disk
            .as_deref()
            .filter(|why| !why.is_empty())
    }

    /// Does the node serve clients, and has it ended its last rebalance?
    fn is_settled(&self) -> bool {
        let is_settled =
            |stats: &NodeStats| stats.serving == Some(true) && stats.phase == Some(Phase::SETTLED);
        self.stats.as_ref().is_some_and(is_settled)
    }
}

/// The nodes on the ring of `peer`.
fn ring(dialer: &Dialer, peer: &Location) -> Result<HashRing<Location>, Error> {
    let all = call(dialer, peer, |peer| peer.get_all())?;
    Ok(all.iter().filter_map(|node| node.try_into().ok()).collect())
}

fn ask(dialer: &Dialer, peer: &Location) -> Result<StoreStatus, Error> {
    let ring = ring(dialer, peer)?;
    let gossip = call(dialer, peer, |peer| peer.members()).ok();
    let gossip = gossip.and_then(|gossip| Gossip::try_from(gossip).ok());
    let members = gossip.iter().flat_map(|gossip| &gossip.members);
    let tags: BTreeMap<&Location, &Tags> = members
        .clone()
        .map(|member| (&member.location, &member.tags))
        .collect();
    let mut nodes = parallel_map(&ring.shares(), PARALLEL, |(location, share)| {
        let stats = call(dialer, location, |node| node.stats(true));
        NodeStatus {
            location: (*location).clone(),
            share: *share,
            is_legacy: stats.as_ref().is_err_and(Error::is_unknown_method),
            stats: stats.ok(),
            tags: tags.get(location).copied().cloned().unwrap_or_default(),
        }
    });
    nodes.sort_by(|one, other| one.location.cmp(&other.location));
    let down = members.filter(|member| member.status == Status::Down);
    Ok(StoreStatus {
        down: down.map(|member| member.location.clone()).collect(),
        network: gossip.as_ref().map(|gossip| gossip.network.to_string()),
        nodes,
        keys_per_second: None,
        asked_at: unix_millis(),
    })
}
