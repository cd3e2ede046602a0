//! `Topology`: a client's view of the cluster's members, which determines the target of each call.
//!
//! This module does no I/O. It only computes targets and batches, and [`Router`] makes the calls.
//!
//! [`Router`]: super::router::Router

use crate::base::batches::{Batch, batches};
use crate::base::location::Location;
use crate::diststore as wire;
use crate::membership::networks_fit;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::wire::process_ids;

/// The maximum size of the keys and values in one message, in bytes. A larger pair is sent on its own.
pub const MAX_BATCH_SIZE: usize = 1024 * 1024;

/// The maximum number of keys in one message.
const MAX_BATCH_KEYS: usize = 4096;

/// An immutable snapshot of the cluster's members and the placement of keys on them.
pub struct Topology {
    /// The placement that writes use.
    placement: Placement,
    /// The placement that reads use during a rebalance, when it differs from `placement`.
    read_placement: Option<Placement>,
    /// All nodes that can be called, in sorted order. It is never empty: if a reply lists no members, the
    /// nodes of the previous topology are kept.
    nodes: Vec<Location>,
    /// The address that sent this topology, and that was therefore serving at the time. It need not be in
    /// `nodes`, because it can be another address of a member or a forwarded port.
    contact: Location,
    /// True if the client cannot reach the members at their own addresses, so that `contact` gets every call.
    is_relayed: bool,
    /// The cluster's service type and id. Empty until a node has replied.
    network: String,
    /// True if the ring has legacy nodes or is still unknown. A node must then forward every call, and the cluster
    /// refuses some [features](crate::protocol::features).
    pub has_legacy: bool,
}

/// Whether a call reads or writes its keys.
#[derive(Clone, Copy)]
pub enum Access {
    Read,
    Write,
}

/// The node that is called for a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Target<'a> {
    /// The process that is the primary of the key.
    Primary(&'a ProcessId),
    /// Any other node, which forwards the call to the primary.
    Proxy(&'a Location),
}

impl<'a> Target<'a> {
    /// Returns the address of the node.
    pub fn location(self) -> &'a Location {
        match self {
            Target::Primary(node) => &node.location,
            Target::Proxy(location) => location,
        }
    }
}

/// The keys that go into one message, given as indexes into the call's keys.
pub type KeyBatch<'a> = Batch<Target<'a>>;

impl Topology {
    /// Returns the initial topology, in which `node` is the only known node and forwards every call.
    pub fn unknown(node: Location) -> Topology {
        Topology {
            placement: Placement::new([]),
            read_placement: None,
            nodes: vec![node.clone()],
            contact: node,
            is_relayed: false,
            network: String::new(),
            has_legacy: true,
        }
    }

    /// Decodes the topology in a node's reply. `before` is the topology that it replaces.
    pub fn from_wire(reply: wire::Topology, before: &Topology) -> Topology {
        let members = process_ids(reply.members);
        let readers = process_ids(reply.read_members);
        let mut nodes: Vec<Location> = members.iter().map(|node| node.location.clone()).collect();
        nodes.sort();
        if nodes.is_empty() {
            nodes.clone_from(&before.nodes);
        }
        Topology {
            placement: Placement::new(members),
            read_placement: (!readers.is_empty()).then(|| Placement::new(readers)),
            nodes,
            contact: before.contact.clone(),
            is_relayed: false,
            network: reply.network.unwrap_or_default(),
            has_legacy: reply.has_legacy == Some(true),
        }
    }

    /// Records that `node` sent this topology.
    pub fn sent_by(self, node: &Location) -> Topology {
        Topology {
            contact: node.clone(),
            ..self
        }
    }

    /// Makes the node that sent this topology the target of every call.
    pub fn relayed(self) -> Topology {
        Topology {
            is_relayed: true,
            ..self
        }
    }

    /// Returns true if the node that sent this topology is the target of every call.
    pub fn is_relayed(&self) -> bool {
        self.is_relayed
    }

    /// Returns the address that sent this topology.
    pub fn contact(&self) -> &Location {
        &self.contact
    }

    /// Returns the nodes that may forward a call, with the most promising one first. The list is never empty.
    pub fn proxies(&self) -> Vec<&Location> {
        if self.is_relayed {
            return vec![&self.contact];
        }
        let mut nodes: Vec<&Location> = self.nodes.iter().collect();
        nodes.sort_by_key(|node| **node != self.contact);
        if !self.nodes.contains(&self.contact) {
            nodes.push(&self.contact);
        }
        nodes
    }

    /// Returns true if both topologies may describe the same cluster.
    pub fn is_of_network(&self, other: &Topology) -> bool {
        networks_fit(&self.network, &other.network)
    }

    /// Returns the placement that writes use.
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Returns all nodes that can be called, in sorted order. The list is never empty.
    pub fn nodes(&self) -> &[Location] {
        &self.nodes
    }

    /// Returns the node to call for `key`. This is the key's primary, or another node if the primary has
    /// failed or is unknown. If all nodes have failed, it is the node that comes first in `failed`.
    pub fn target(&self, key: Key<'_>, access: Access, failed: &[Location]) -> Target<'_> {
        let is_callable = |location: &Location| !failed.contains(location);
        let primary = self.primary(key, access);
        if let Some(primary) = primary.filter(|node| is_callable(&node.location)) {
            return Target::Primary(primary);
        }
        // A node that has not failed has no position, and `None` sorts first.
        let position = |node: &&Location| failed.iter().position(|failed| failed == *node);
        let proxy = self.proxies().into_iter().min_by_key(position);
        Target::Proxy(proxy.unwrap_or(&self.nodes[0]))
    }

    /// Groups the keys at `indexes` into messages by their targets. `size` returns the bytes
    /// that the key at an index adds to a message.
    pub fn batches(
        &self,
        keys: &[Key<'_>],
        indexes: impl Iterator<Item = usize>,
        access: Access,
        size: impl Fn(usize) -> usize,
        failed: &[Location],
    ) -> Vec<KeyBatch<'_>> {
        let item = |index: usize| {
            let size = size(index).max(MAX_BATCH_SIZE / MAX_BATCH_KEYS);
            (self.target(keys[index], access, failed), index, size)
        };
        batches(indexes.map(item), MAX_BATCH_SIZE)
    }

    /// Returns the primary of `key`, or `None` if every call must be forwarded by a node.
    ///
    /// A read goes to the key's primary in the read placement. If that process is missing from the current
    /// placement, it has left the cluster, and the read goes to the current primary instead.
    fn primary(&self, key: Key<'_>, access: Access) -> Option<&ProcessId> {
        if self.has_legacy || self.is_relayed {
            return None;
        }
        let reader = match (access, &self.read_placement) {
            (Access::Read, Some(placement)) => placement.primary(key),
            _ => None,
        };
        reader
            .filter(|node| self.placement.contains(node))
            .or_else(|| self.placement.primary(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::locator;

    fn location(port: u16) -> Location {
        Location::new("127.0.0.1", port).unwrap()
    }

    fn wire_nodes(nodes: &[(u16, i64)]) -> Vec<wire::NodeId> {
        let node = |(port, generation): &(u16, i64)| {
            let location = locator::Location::from(&location(*port));
            wire::NodeId::new(location, *generation, None)
        };
        nodes.iter().map(node).collect()
    }

    fn topology(members: &[(u16, i64)], readers: &[(u16, i64)], has_legacy: bool) -> Topology {
        let reply = wire::Topology::new(
            wire_nodes(members),
            has_legacy,
            wire_nodes(readers),
            "".to_owned(),
            None,
        );
        Topology::from_wire(reply, &Topology::unknown(location(1)))
    }

    const KEY: &[u8] = b"key";

    fn target<'a>(topology: &'a Topology, access: Access, failed: &[Location]) -> Target<'a> {
        topology.target(Key::new(KEY), access, failed)
    }

    #[test]
    fn a_key_goes_to_its_primary_and_to_another_node_while_that_has_failed() {
        let topology = topology(&[(1, 10), (2, 20)], &[], false);
        let primary = topology.placement().primary(Key::new(KEY)).unwrap();
        let is_primary = |target: Target<'_>| target == Target::Primary(primary);
        assert!(is_primary(target(&topology, Access::Write, &[])));
        let failed = [primary.location.clone()];
        let proxy = target(&topology, Access::Write, &failed);
        assert!(matches!(proxy, Target::Proxy(other) if *other != primary.location));
        let all = [location(1), location(2)];
        assert!(target(&topology, Access::Read, &all) == Target::Proxy(&location(1)));
    }

    #[test]
    fn nodes_route_every_call_while_there_are_legacy_nodes_or_no_members() {
        let mixed = topology(&[(1, 10)], &[], true);
        assert!(target(&mixed, Access::Read, &[]) == Target::Proxy(&location(1)));
        let empty = topology(&[], &[], false);
        assert!(target(&empty, Access::Read, &[]) == Target::Proxy(&location(1)));
    }

    #[test]
    fn reads_use_the_read_placement_unless_its_process_is_gone() {
        let rebalancing = topology(&[(1, 10), (2, 20)], &[(2, 20)], false);
        let second = target(&rebalancing, Access::Read, &[]);
        assert!(matches!(second, Target::Primary(node) if node.generation == 20));
        let restarted = topology(&[(1, 10), (2, 21)], &[(2, 20)], false);
        let current = restarted.placement().primary(Key::new(KEY)).unwrap();
        assert!(target(&restarted, Access::Read, &[]) == Target::Primary(current));
    }

    #[test]
    fn a_batch_has_one_target_and_is_not_larger_than_a_message() {
        let topology = topology(&[(1, 10), (2, 20)], &[], false);
        let names: Vec<String> = (0..20_000).map(|number| number.to_string()).collect();
        let keys: Vec<Key<'_>> = names.iter().map(|name| Key::new(name.as_bytes())).collect();
        let size = |index: usize| if index == 7 { 2 * MAX_BATCH_SIZE } else { 100 };
        let batches = topology.batches(&keys, 0..keys.len(), Access::Write, size, &[]);
        let mut all: Vec<usize> = Vec::new();
        for batch in &batches {
            let sizes: usize = batch.indexes.iter().map(|index| size(*index)).sum();
            assert!(batch.indexes.len() <= MAX_BATCH_KEYS);
            assert!(sizes <= MAX_BATCH_SIZE || batch.indexes == [7]);
            let target = |index: &usize| topology.target(keys[*index], Access::Write, &[]);
            assert!(
                batch
                    .indexes
                    .iter()
                    .all(|index| target(index) == batch.target)
            );
            all.extend(&batch.indexes);
        }
        all.sort_unstable();
        assert!(
            all.into_iter().eq(0..keys.len()),
            "each key is in one batch"
        );
    }
}
