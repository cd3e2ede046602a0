//! Runs clusters of store nodes as child processes.

use std::time::{Duration, Instant};

use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::{NodeStats, StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::location::Location;
use thrifty_p2p::rpc::dialer::{Dialer, call};
use thrifty_p2p::status::store::StoreStatus;

use super::checker::Nodes;
use super::network::free_port;
use super::{NodeProcess, SOON, eventually, kill_at_once};

/// How long a store may take to settle on a busy machine. A rebalance yields to a load.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

/// A network of `storeserver` nodes.
#[derive(Default)]
pub struct Stores {
    pub nodes: Vec<NodeProcess>,
    /// The nodes that clients may call.
    pub callable: Nodes,
    /// The options of every node.
    options: Vec<String>,
    environment: &'static [&'static str],
}

pub const ONE_LOG: &str = "--one-log";

impl Stores {
    /// Starts `size` nodes with these options, and waits until the store is settled.
    pub fn start(size: usize, options: &[&str]) -> Stores {
        Stores::start_in_zone(size, None, options)
    }

    /// The same, in a zone.
    pub fn start_in_zone(size: usize, zone: Option<usize>, options: &[&str]) -> Stores {
        Stores::default().fill(size, zone, options)
    }

    /// The same with chunks so small that every collection is a large value.
    pub fn start_with_tiny_chunks(size: usize, options: &[&str]) -> Stores {
        let stores = Stores {
            environment: &["THRIFTY_TINY_CHUNKS=1"],
            ..Stores::default()
        };
        stores.fill(size, None, options)
    }

    /// Starts the members of a log in the same way. The first is the leader.
    pub fn start_on_log(size: usize, options: &[&str]) -> Stores {
        Stores::start(size, &[options, &[ONE_LOG]].concat())
    }

    /// The same with tiny chunks.
    pub fn start_on_log_with_tiny_chunks(size: usize, options: &[&str]) -> Stores {
        Stores::start_with_tiny_chunks(size, &[options, &[ONE_LOG]].concat())
    }

    fn fill(self, size: usize, zone: Option<usize>, options: &[&str]) -> Stores {
        let mut stores = Stores {
            options: options.iter().map(ToString::to_string).collect(),
            ..self
        };
        let port = free_port().to_string();
        stores
            .nodes
            .push(stores.spawn_with(zone, &["--port", &port, "--bootstrap"]));
        stores.nodes[0].wait_until_it_serves();
        let first = stores.nodes[0].at().to_owned();
        for _ in 1..size {
            let node = stores.spawn_in(zone, "0", &first);
            stores.nodes.push(node);
        }
        stores
            .nodes
            .iter_mut()
            .for_each(NodeProcess::wait_until_it_serves);
        for node in &stores.nodes {
            stores.callable.add(node.location.clone());
        }
        stores.settle();
        stores
    }

    /// Starts a node at `port` that joins the network of `peer`. Does not wait until it serves.
    pub fn spawn(&self, port: &str, peer: &str) -> NodeProcess {
        self.spawn_in(None, port, peer)
    }

    /// The same in a zone.
    pub fn spawn_in(&self, zone: Option<usize>, port: &str, peer: &str) -> NodeProcess {
        self.spawn_with(zone, &["--port", port, "--host", peer])
    }

    fn spawn_with(&self, zone: Option<usize>, arguments: &[&str]) -> NodeProcess {
        let tag = zone.map(|zone| format!("--tag=zone=b{zone}"));
        let mut arguments = arguments.to_vec();
        arguments.extend(tag.iter().chain(&self.options).map(String::as_str));
        NodeProcess::spawn_in(self.environment, "storeserver", &arguments)
    }

    /// Starts one more node of this network. Does not wait until it serves.
    pub fn spawn_joiner(&self) -> NodeProcess {
        self.spawn("0", self.nodes[0].at())
    }

    /// Waits until a started node serves, and lets clients call it.
    pub fn admit(&mut self, mut node: NodeProcess) {
        node.wait_until_it_serves();
        self.callable.add(node.location.clone());
        self.nodes.push(node);
    }

    /// Starts a node at the location of a node that has ended.
    pub fn restart(&mut self, ended: &NodeProcess) {
        let port = ended.location.port().to_string();
        let node = self.spawn(&port, self.nodes[0].at());
        self.admit(node);
    }

    /// Marks a node as exiting for the clients, and kills it.
    pub fn kill(&mut self, index: usize) -> NodeProcess {
        let mut node = self.nodes.remove(index);
        self.callable.expect_exit(&node.location);
        node.kill();
        node
    }

    /// Sends SIGINT to a node. Clients may call it until its process ends.
    pub fn interrupt(&mut self, index: usize) -> NodeProcess {
        let node = self.nodes.remove(index);
        self.callable.expect_exit(&node.location);
        node.signal("INT");
        node
    }

    /// Kills two nodes at once. Returns them.
    pub fn kill_two(&mut self, first: usize, second: usize) -> Vec<NodeProcess> {
        let mut killed = vec![self.nodes.remove(first)];
        killed.push(self.nodes.remove(second % self.nodes.len()));
        killed
            .iter()
            .for_each(|node| self.callable.expect_exit(&node.location));
        kill_at_once(&mut killed);
        killed
    }

    /// Leaves the first `survivors` nodes without a majority. The others hang until the leases have run out, because
    /// the survivors would go on if they saw them exit before that.
    pub fn lose_majority(&mut self, survivors: usize) {
        let (survivors, lost) = self.nodes.split_at_mut(survivors);
        lost.iter().for_each(|node| node.signal("STOP"));
        let is_stopped =
            |node: &NodeProcess| stats(&node.location).unwrap().is_stopped == Some(true);
        eventually("the survivors stop", SOON, || {
            survivors.iter().all(is_stopped)
        });
        kill_at_once(lost);
    }

    /// As [`settle`], of all nodes.
    pub fn settle(&self) -> Duration {
        settle(&self.nodes)
    }

    /// One client for each node.
    pub fn clients(&self) -> Vec<StoreClient> {
        let client = |node: &NodeProcess| StoreClient::new(node.location.clone());
        self.nodes.iter().map(client).collect()
    }

    /// The index of the node at that location.
    pub fn index_of(&self, location: &Location) -> usize {
        let found = self.nodes.iter().position(|n| n.location == *location);
        found.unwrap_or_else(|| panic!("there is no node at {location}"))
    }
}

/// Waits until every node reports that the store is settled and has exactly these nodes. Returns
/// how long that took.
pub fn settle<'a>(nodes: impl IntoIterator<Item = &'a NodeProcess>) -> Duration {
    let began = Instant::now();
    let mut expected: Vec<&Location> = nodes.into_iter().map(|node| &node.location).collect();
    expected.sort();
    eventually("the store is settled", SETTLE_TIMEOUT, || {
        expected.iter().all(|location| {
            StoreStatus::ask(&Dialer::default(), location).is_ok_and(|status| {
                let nodes = status.nodes.iter().map(|node| &node.location);
                status.is_settled() && nodes.eq(expected.iter().copied())
            })
        })
    });
    began.elapsed()
}

/// What the node at `location` reports. None if it does not reply.
pub fn stats(location: &Location) -> Option<NodeStats> {
    call(StoreSyncClient::new, location, |peer| peer.stats(true)).ok()
}

/// Returns the Redis port that a node has logged.
pub fn redis_port(node: &NodeProcess) -> u16 {
    logged_port(node, "Redis")
}

/// Returns the number of the port that a node's log calls by this name.
pub fn logged_port(node: &NodeProcess, name: &str) -> u16 {
    let logged = &format!(" is the {name} port of this node");
    node.wait_for(logged);
    let lines = node.lines();
    let start = lines.iter().find_map(|line| line.strip_suffix(logged));
    start.unwrap().rsplit(':').next().unwrap().parse().unwrap()
}
