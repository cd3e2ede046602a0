//! `StoreStatus`: what the nodes of a store hold, and the progress of a rebalance.

mod access;
mod output;
mod rows;
mod traffic;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::time::Duration;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::diststore::{NodeStats, Phase, TStoreSyncClient};
use crate::hashing::hash_ring::HashRing;
use crate::locator::TLocatorSyncClient;
use crate::membership::{Gossip, Status, Tags};
use crate::node::protocol::UPGRADE_ADVICE;
use crate::protocol::limits::COUNTED;
use crate::protocol::placement::{zone_of, zones};
use crate::protocol::types::unix_millis;
use crate::rpc::dialer::Dialer;
use crate::status::calls::{PARALLEL, call, glance, other_versions};
use crate::sys::{Instant, thread};

/// The pause between the two queries that measure the speed of a rebalance.
const PAUSE: Duration = Duration::from_millis(500);

/// An upper bound on how long a node suspects a member before it declares the member down.
const SUSPICION_TIMEOUT: Duration = Duration::from_secs(20);

/// The status of all nodes of a store.
#[derive(Debug, Clone)]
pub struct StoreStatus {
    /// The cluster's service type and id. `None` if the peer did not report them, as with a legacy node.
    pub network: Option<String>,
    /// All nodes on the ring, sorted by location.
    pub nodes: Vec<NodeStatus>,
    /// The members that the node that was asked counts as down or cannot reach, and has not forgotten yet. Such a
    /// member can also be on the ring for a while, and may answer this host.
    pub down: Vec<Location>,
    /// The members that cannot work with the node that was asked, because they run another version.
    other_versions: Vec<Location>,
    /// Keys copied per second, if the store is not settled.
    pub keys_per_second: Option<f64>,
    /// When the nodes were asked, in milliseconds since 1970.
    pub asked_at: i64,
}

/// The status of one store node.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// The address of the node.
    pub location: Location,
    /// The node's share of the ring, from 0 to 1.
    pub share: f64,
    /// The node's statistics. `None` if the node did not reply or is a legacy node.
    pub stats: Option<NodeStats>,
    /// True for a legacy node, which reports no statistics.
    pub is_legacy: bool,
    /// The tags that the operator has given the node.
    pub tags: Tags,
}

impl StoreStatus {
    /// Asks `peer` for the nodes on the ring, and then asks each node for its statistics. If the store is not
    /// settled, asks again after half a second to measure the speed of the rebalance. Blocks for a few seconds
    /// at most.
    ///
    /// # Errors
    /// Fails if the peer cannot be called.
    pub fn ask(dialer: &Dialer, peer: &Location) -> Result<StoreStatus, Error> {
        let first = StoreStatus::ask_once(dialer, peer, None)?;
        if first.is_settled() {
            return Ok(first);
        }
        thread::sleep(PAUSE);
        StoreStatus::ask_once(dialer, peer, Some(&first))
    }

    /// Like [`ask`](StoreStatus::ask), but asks only once. The speed of a rebalance is computed by comparing with
    /// the earlier status `before`, if there is one.
    ///
    /// # Errors
    /// Fails if the peer cannot be called.
    pub fn ask_once(
        dialer: &Dialer,
        peer: &Location,
        before: Option<&StoreStatus>,
    ) -> Result<StoreStatus, Error> {
        let mut status = ask(dialer, peer)?;
        let awaited = &status.silent() | &status.missing();
        if !awaited.is_empty() {
            let mut members = BTreeSet::from_iter(awaited.iter().flat_map(|name| name.parse()));
            members.extend(status.nodes.iter().map(|node| node.location.clone()));
            status.other_versions = other_versions(dialer, peer, &Vec::from_iter(members));
        }
        if let Some(before) = before.filter(|_| !status.is_settled()) {
            let copied = status.copies().saturating_sub(before.copies());
            let millis = (status.asked_at - before.asked_at).max(1);
            status.keys_per_second = Some(copied as f64 * 1e3 / millis as f64);
        }
        Ok(status)
    }

    /// Tells all nodes that an unreachable member is permanently gone. Returns the number of nodes that had
    /// listed the member as down but possibly still running.
    ///
    /// Waits up to twenty seconds for the nodes to remove the member, and any node that hangs, from their rings.
    ///
    /// # Errors
    /// Fails if the peer or any other node cannot be called, or if a node keeps the member on its ring. Such a
    /// node would tell the others about the member again. Also fails if the member runs with another version.
    pub fn declare_gone(dialer: &Dialer, peer: &Location, gone: &Location) -> Result<usize, Error> {
        if !other_versions(dialer, peer, slice::from_ref(gone)).is_empty() {
            return Err(Error::Usage(format!(
                "cannot declare {gone} gone, because it is running another version; {UPGRADE_ADVICE}"
            )));
        }
        // It may be serving, and only seem to be down because it refuses the others too.
        if let Err(e) = glance(dialer, gone, |node| node.get_all())
            && e.is_untrusted()
        {
            return Err(Error::Usage(format!(
                "cannot declare {gone} gone, because it is running: {e}"
            )));
        }
        let deadline = Instant::now() + SUSPICION_TIMEOUT;
        let mut accepted = BTreeSet::new();
        loop {
            let nodes = Vec::from_iter(ring(dialer, peer)?.nodes().cloned());
            let Err(e) = declare_at(dialer, &nodes, gone, &mut accepted) else {
                return Ok(accepted.len());
            };
            let may_pass = e.is_unreachable() || matches!(e, Error::Usage(_));
            if !may_pass || Instant::now() >= deadline {
                return Err(e);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Tells all nodes that the data directories of the former members will never be used again, so that no
    /// tombstones have to be kept for them.
    ///
    /// # Errors
    /// Fails if a node cannot be called, is not settled, or is a legacy node.
    pub fn forget_directories(dialer: &Dialer, peer: &Location) -> Result<(), Error> {
        for location in ring(dialer, peer)?.nodes() {
            match call(dialer, location, |node| node.forget_directories()) {
                Err(e) if e.is_unknown_method() => {
                    let message = format!("{location} is a legacy node; stop it first");
                    return Err(Error::Usage(message));
                }
                forgotten => forgotten?,
            }
        }
        Ok(())
    }

    /// Returns true if all store nodes are serving, have finished rebalancing, and hold up no writes. A key then
    /// survives the simultaneous failure of all but one of its replicas.
    pub fn is_settled(&self) -> bool {
        self.store_nodes().all(NodeStatus::is_settled)
    }

    /// Returns true if the store is settled, every key has the configured number of replicas, no member is
    /// unreachable, and no node has a full disk or full memory.
    pub fn is_safe(&self) -> bool {
        let has_room = self.full_disks().is_empty() && self.full_memories().is_empty();
        self.is_whole() && self.copies_of_each() == self.replicas() && has_room
    }

    /// Returns how many nodes can fail at the same time without losing a key.
    pub fn safe_deaths(&self) -> u64 {
        // A member that is out of reach does not matter once the others have copied its keys.
        let has_all_keys = |stats: &NodeStats| serves(stats) && stats.lacks_keys != Some(true);
        if !self.is_settled() || !self.stats().all(has_all_keys) {
            return 0;
        }
        self.copies_of_each().saturating_sub(1)
    }

    /// Returns how many nodes can fail at the same time while the store goes on serving all its keys. That is the
    /// smaller of the spare copies and the spare votes.
    pub fn failures_tolerated(&self) -> u64 {
        self.safe_deaths()
            .min(self.spare_votes().unwrap_or(u64::MAX))
    }

    /// Returns how many more voters can fail before the others lack a majority. Returns `None` if the store needs no
    /// majority, or if no node that serves has voted yet.
    fn spare_votes(&self) -> Option<u64> {
        let stats = self.best_connected()?.stats.as_ref()?;
        let voters = u64::try_from(stats.voters?).ok()?;
        if stats.survives_alone == Some(true) || voters == 1 {
            return None;
        }
        let unreached = stats.unreached_voters.as_ref().map_or(0, Vec::len) as u64;
        Some(voters.saturating_sub(unreached + voters / 2 + 1))
    }

    /// Returns the node that misses the fewest voters, among those that serve and have voted. A voter that one of them
    /// reaches is running, even if a node that has just joined has not heard from it yet.
    fn best_connected(&self) -> Option<&NodeStatus> {
        let has_vote = |stats: &NodeStats| serves(stats) && stats.voters.is_some();
        let voting = self
            .this_side()
            .filter(|node| node.stats.as_ref().is_some_and(has_vote));
        voting.min_by_key(|node| node.unreached_voters().len())
    }

    /// Returns true if the store is settled and all members are reachable, but there are too few nodes for the
    /// configured number of replicas. Waiting does not fix this state; only adding nodes does.
    pub fn lacks_nodes(&self) -> bool {
        self.is_whole() && self.copies_of_each() < self.replicas()
    }

    fn is_whole(&self) -> bool {
        self.is_settled() && self.silent().is_empty() && self.stalling().is_empty()
    }

    /// Returns the members that any node cannot reach. They count as down, but may still be running on the other
    /// side of a network partition. A member that is out of service is not among them.
    pub fn silent(&self) -> BTreeSet<String> {
        let out_of_service = self.out_of_service();
        let silent = self.nodes.iter().flat_map(NodeStatus::silent);
        silent
            .filter(|member| !out_of_service.contains_key(member))
            .collect()
    }

    /// Returns the silent members that the node that was asked cannot reach. If this host reaches both sides of a
    /// partition, [`silent`](StoreStatus::silent) holds the members of both.
    fn other_side(&self) -> BTreeSet<String> {
        let mut silent = self.silent();
        silent.retain(|member| self.is_down(member));
        silent
    }

    /// Returns the store nodes that are on the side of the node that was asked.
    fn this_side(&self) -> impl Iterator<Item = &NodeStatus> {
        let other_side = self.other_side();
        self.store_nodes()
            .filter(move |node| !other_side.contains(node.location.name()))
    }

    fn is_down(&self, member: &str) -> bool {
        self.down.iter().any(|down| down.name() == member)
    }

    /// Returns the members that the other nodes are waiting for while the whole cluster restarts from disk.
    pub fn missing(&self) -> BTreeSet<String> {
        let names = |node: &NodeStatus| node.names(|stats| &stats.missing);
        self.nodes.iter().flat_map(names).collect()
    }

    /// Returns the members that are out of service because their peers cannot use them. Each comes with a
    /// description of its fault.
    pub fn out_of_service(&self) -> BTreeMap<String, String> {
        let reported = self
            .stats()
            .filter_map(|stats| stats.out_of_service.as_ref());
        let faults = reported
            .flatten()
            .filter(|(member, _)| self.is_down(member));
        faults
            .map(|(member, fault)| (member.clone(), printable(fault)))
            .collect()
    }

    /// Returns the members that are currently holding up the writes of other nodes.
    pub fn stalling(&self) -> BTreeSet<String> {
        let names = |node: &NodeStatus| node.names(|stats| &stats.stalled_by);
        self.nodes.iter().flat_map(names).collect()
    }

    /// Returns the nodes that refuse to store values because their disks are full.
    pub fn full_disks(&self) -> Vec<&str> {
        let full = self.nodes.iter().filter(|node| node.full_disk().is_some());
        full.map(|node| node.location.name()).collect()
    }

    /// Returns the nodes that refuse writes because they have reached their memory limit.
    pub fn full_memories(&self) -> Vec<&str> {
        let full = self
            .nodes
            .iter()
            .filter(|node| node.full_memory().is_some());
        full.map(|node| node.location.name()).collect()
    }

    /// Returns the number of keys in the store, which may be an [estimate](StoreStatus::are_keys_estimated). In a
    /// network partition, these are the keys on the side of the node that was asked.
    pub fn keys(&self) -> u64 {
        if self.has_each_all_keys() {
            return self.copies() / self.copies_of_each().max(1);
        }
        if self.is_whole() {
            return self.sum(|stats| stats.primary_keys);
        }
        let side = || self.this_side().filter_map(|node| node.stats.as_ref());
        let counts = side().filter_map(|stats| stats.side_keys.or(stats.primary_keys));
        // The counts leave out keys whose primary did not answer, or has no placement yet.
        let fullest = side().filter_map(|stats| stats.keys).fold(0, i64::max);
        counts.sum::<i64>().max(fullest) as u64
    }

    /// Returns true if the number of keys is an estimate. A node with many keys only estimates for how many it is the
    /// primary, and during a rebalance a primary may not have all its keys.
    pub fn are_keys_estimated(&self) -> bool {
        let has_many = self.stats().any(|stats| stats.keys > Some(COUNTED as i64));
        !self.is_whole() || has_many && !self.has_each_all_keys()
    }

    fn has_each_all_keys(&self) -> bool {
        self.is_whole() && self.nodes.len() as u64 == self.copies_of_each()
    }

    /// Returns the total number of keys on all nodes, counting each replica separately.
    pub fn copies(&self) -> u64 {
        self.sum(|stats| stats.keys)
    }

    /// Returns the total number of Thrift calls that the nodes have served.
    pub fn calls(&self) -> u64 {
        self.sum(|stats| stats.server.as_ref()?.calls)
    }

    /// Returns the value that [`copies`](StoreStatus::copies) will have once the store is settled.
    pub fn expected_copies(&self) -> u64 {
        self.keys() * self.copies_of_each()
    }

    /// Returns the configured number of replicas per key.
    pub fn replicas(&self) -> u64 {
        let replicas = self.stats().filter_map(|stats| stats.replicas).max();
        replicas.unwrap_or(1).max(1) as u64
    }

    /// Returns the number of replicas that each key has once the store is settled. This is less than the
    /// configured number if there are too few nodes.
    pub fn copies_of_each(&self) -> u64 {
        self.replicas().min(self.store_nodes().count() as u64)
    }

    /// Returns the number of zones that the replicas of each key span once the store is settled. Returns `None` if
    /// any node lacks a zone, because such a node could be located anywhere.
    pub fn zones_of_each(&self) -> Option<u64> {
        let zones = zones(self.store_nodes().map(|node| zone_of(&node.tags)))? as u64;
        (self.without_zone() == 0).then_some(zones.min(self.copies_of_each()))
    }

    /// Returns the number of nodes that have no zone.
    fn without_zone(&self) -> usize {
        let nodes = self.store_nodes();
        nodes.filter(|node| node.tags.zone().is_none()).count()
    }

    /// Returns all nodes except legacy nodes.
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
    fn silent(&self) -> Vec<String> {
        self.names(|stats| &stats.silent)
    }

    fn unreached_voters(&self) -> Vec<String> {
        self.names(|stats| &stats.unreached_voters)
    }

    fn full_disk(&self) -> Option<&str> {
        self.stats.as_ref()?.full_disk.as_deref()
    }

    fn is_second_store(&self) -> bool {
        self.stats
            .as_ref()
            .is_some_and(|stats| stats.is_second_store == Some(true))
    }

    fn waiting(&self) -> Option<&str> {
        self.stats.as_ref()?.waiting.as_deref()
    }

    fn full_memory(&self) -> Option<&str> {
        self.stats.as_ref()?.full_memory.as_deref()
    }

    /// Returns the fault of a node that stays in service because the cluster needs it.
    fn fault(&self) -> Option<String> {
        self.stats.as_ref()?.fault.as_deref().map(printable)
    }

    /// Returns true if the node serves clients without a problem, and has finished its last rebalance.
    fn is_settled(&self) -> bool {
        let is_settled =
            |stats: &NodeStats| stats.serving == Some(true) && stats.phase == Some(Phase::SETTLED);
        let is_stalled = !self.names(|stats| &stats.stalled_by).is_empty();
        self.stats.as_ref().is_some_and(is_settled) && self.fault().is_none() && !is_stalled
    }

    /// Returns the names of the members in the given field of the node's statistics.
    fn names(
        &self,
        field: impl Fn(&NodeStats) -> &Option<Vec<crate::locator::Location>>,
    ) -> Vec<String> {
        let listed = self.stats.as_ref().and_then(|stats| field(stats).as_ref());
        let locations = listed.into_iter().flatten();
        let parsed = locations.filter_map(|location| Location::try_from(location).ok());
        parsed.map(|location| location.name().to_owned()).collect()
    }
}

fn serves(stats: &NodeStats) -> bool {
    stats.serving == Some(true) && stats.is_stopped != Some(true)
}

/// Replaces the control characters in text from another process, which is going to be printed to a terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "?")
}

/// Declares the member `gone` at all `nodes`, and adds those that were waiting for it to `accepted`.
fn declare_at(
    dialer: &Dialer,
    nodes: &[Location],
    gone: &Location,
    accepted: &mut BTreeSet<Location>,
) -> Result<(), Error> {
    for node in nodes {
        if !nodes.contains(gone) && ring(dialer, node)?.contains(gone) {
            return Err(Error::Usage(format!(
                "cannot declare {gone} gone, because {node} still lists it as running"
            )));
        }
    }
    let declare = |at: &Location| {
        (
            at.clone(),
            call(dialer, at, |it| it.declare_gone(gone.into())),
        )
    };
    let mut result = Ok(());
    for (node, reply) in parallel_map(nodes, PARALLEL, declare) {
        match reply {
            Ok(true) => _ = accepted.insert(node),
            // A legacy node lacks the method, and keeps no record of unreachable members.
            Err(e) if !e.is_unknown_method() => result = Err(e),
            _ => (),
        }
    }
    result
}

/// Fetches the ring as `peer` sees it.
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
    let nodes = parallel_map(&ring.shares(), PARALLEL, |(location, share)| {
        let stats = match call(dialer, location, |node| node.stats(true)) {
            Err(e) if e.is_denied() => return Err(e),
            stats => stats,
        };
        Ok(NodeStatus {
            location: (*location).clone(),
            share: *share,
            is_legacy: stats.as_ref().is_err_and(Error::is_unknown_method),
            stats: stats.ok(),
            tags: tags.get(location).copied().cloned().unwrap_or_default(),
        })
    });
    let mut nodes = nodes.into_iter().collect::<Result<Vec<_>, _>>()?;
    nodes.sort_by(|one, other| one.location.cmp(&other.location));
    let down = members.filter(|member| member.status == Status::Down);
    let mut down: BTreeSet<Location> = down.map(|member| member.location.clone()).collect();
    // The peer may have been called by another name than its own.
    let asked = gossip.as_ref().map_or(peer, |gossip| &gossip.sender);
    // A node can wait for a member that its gossip still lists as alive, or does not list at all. It can also wait
    // for the previous process at its own address, which does not make the node itself unreachable.
    let own = nodes.iter().find(|node| node.location == *asked);
    let silent = own.and_then(|node| node.stats.as_ref()?.silent.as_ref());
    let silent = silent.into_iter().flatten();
    let silent = silent.filter_map(|member| Location::try_from(member).ok());
    down.extend(silent.filter(|member| member != asked));
    Ok(StoreStatus {
        down: Vec::from_iter(down),
        network: gossip.as_ref().map(|gossip| gossip.network.to_string()),
        nodes,
        other_versions: Vec::new(),
        keys_per_second: None,
        asked_at: unix_millis(),
    })
}
