//! `Topology`: the master and the other nodes as clients are told about them, and the events that announce a change.

use super::Port;
use super::report::{Report, State};

/// The events of Sentinel to which clients subscribe, without their leading signs.
const EVENTS: [&str; 8] = [
    "switch-master",
    "sdown",
    "odown",
    "slave",
    "sentinel",
    "reboot",
    "slave-reconf-done",
    "replica-reconf-done",
];

/// Returns true if this channel or pattern covers only events of Sentinel. Every user may subscribe to them.
pub(crate) fn is_event(text: &[u8]) -> bool {
    let mut signs = ["+", "-", "[-+]"].into_iter();
    match signs.find_map(|sign| text.strip_prefix(sign.as_bytes())) {
        Some(event) => EVENTS.iter().any(|known| known.as_bytes() == event),
        // node-redis leaves out this event's sign.
        None => text == b"switch-master",
    }
}

pub(crate) struct Topology {
    pub master: Report,
    /// All nodes, including the master. Those that no longer answer come last, in the order of their last answers.
    nodes: Vec<Report>,
}

impl Topology {
    /// A node that has gone stays listed, as in a real Sentinel, until a node with a new address takes its place.
    pub fn new(master: &Report, reports: &[Report], before: Option<&Topology>) -> Topology {
        let mut nodes = reports.to_vec();
        nodes.sort_by_key(|node| (node.address.clone(), node.is_down()));
        nodes.dedup_by(|one, other| one.address == other.address);
        let known = before.map_or(&[][..], |before| &before.nodes);
        for node in known {
            if nodes.len() < known.len() && nodes.iter().all(|other| other.address != node.address)
            {
                nodes.push(Report {
                    state: State::Down,
                    ..node.clone()
                });
            }
        }
        Topology {
            master: master.clone(),
            nodes,
        }
    }

    pub fn replicas(&self) -> impl Iterator<Item = &Report> {
        let is_replica = |node: &&Report| node.address != self.master.address;
        self.nodes.iter().filter(is_replica)
    }

    /// Returns the nodes that have this kind of port, each with the port's number.
    pub fn sentinels(&self, port: Port) -> impl Iterator<Item = (&Report, u16)> {
        self.nodes.iter().filter_map(move |node| match port {
            Port::Data => Some((node, node.address.port())),
            Port::Sentinel => Some((node, node.sentinel_port?)),
        })
    }

    /// Returns the channels and messages that tell the clients of a port what has changed.
    pub fn events_since(
        &self,
        before: &Topology,
        name: &str,
        port: Port,
    ) -> Vec<(&'static str, String)> {
        let spaced = |node: &Report| format!("{} {}", node.address.address(), node.address.port());
        let (old, new, mut events) = (spaced(&before.master), spaced(&self.master), Vec::new());
        if old != new {
            events.push(("+sdown", format!("master {name} {old}")));
            events.push(("+switch-master", format!("{name} {old} {new}")));
        }
        for node in self.replicas() {
            // After a failover, all replicas are announced again.
            let earlier = before
                .replicas()
                .find(|other| other.address == node.address && old == new);
            let message = format!("slave {} {} @ {name} {new}", node.address, spaced(node));
            events.extend(changes("+slave", earlier, node).map(|event| (event, message.clone())));
        }
        for (node, number) in self.sentinels(port) {
            let earlier = before
                .nodes
                .iter()
                .find(|other| other.address == node.address);
            let (id, host) = (&node.run_id, node.address.address());
            let message = format!("sentinel {id} {host} {number} @ {name} {new}");
            events
                .extend(changes("+sentinel", earlier, node).map(|event| (event, message.clone())));
        }
        events
    }
}

/// Returns the events for one node. `arrival` is the event for a node that is new.
fn changes(
    arrival: &'static str,
    before: Option<&Report>,
    now: &Report,
) -> impl Iterator<Item = &'static str> {
    let health = match (before.is_some_and(Report::is_down), now.is_down()) {
        (false, true) => Some("+sdown"),
        (true, false) => Some("-sdown"),
        _ => None,
    };
    before
        .is_none()
        .then_some(arrival)
        .into_iter()
        .chain(health)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_address_takes_the_place_of_the_node_that_has_been_gone_longest() {
        let report = |node| Report::parse(format!("a:{node} replica 1 id 0").as_bytes()).unwrap();
        let mut topology = None;
        for nodes in [&[1, 2, 3][..], &[1, 3], &[1], &[1, 4]] {
            let reports = Vec::from_iter(nodes.iter().map(report));
            topology = Some(Topology::new(&reports[0], &reports, topology.as_ref()));
        }
        let topology = topology.unwrap();
        let listed = topology
            .replicas()
            .map(|node| (node.address.port(), node.is_down()));
        assert!(listed.eq([(4, false), (3, true)]));
    }
}
