//! Runs clusters of `location` nodes as child processes, inspects their members, and measures how fast a change
//! spreads.

use std::collections::BTreeSet;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn, sockopt};
use thrifty_p2p::error::Error;
use thrifty_p2p::location::Location;
use thrifty_p2p::locator::{self, LocatorSyncClient, TLocatorSyncClient};
use thrifty_p2p::rpc::dialer::call;

use super::{NodeProcess, SOON, eventually};

/// The members on the ring of the node at `location`.
pub fn ring_of(location: &Location) -> Result<BTreeSet<Location>, Error> {
    let all = call(LocatorSyncClient::new, location, |peer| peer.get_all())?;
    Ok(all.iter().map(|l| l.try_into().unwrap()).collect())
}

/// Every record of the node at `location`.
pub fn members_of(location: &Location) -> Result<locator::Gossip, Error> {
    call(LocatorSyncClient::new, location, |peer| peer.members())
}

/// Returns whether all of `nodes` have the same membership digest.
pub fn have_one_digest<'a>(nodes: impl IntoIterator<Item = &'a NodeProcess>) -> bool {
    let digests: BTreeSet<_> = nodes
        .into_iter()
        .map(|node| members_of(&node.location).unwrap().membership_digest)
        .collect();
    digests.len() == 1
}

/// The locations of `nodes`.
pub fn locations<'a>(nodes: impl IntoIterator<Item = &'a NodeProcess>) -> BTreeSet<Location> {
    nodes
        .into_iter()
        .map(|node| node.location.clone())
        .collect()
}

/// Waits until the ring of every one of `nodes` consists of exactly these nodes, and all have
/// the same membership digest.
pub fn all_agree<'a>(nodes: impl IntoIterator<Item = &'a NodeProcess>, timeout: Duration) {
    let nodes: Vec<&NodeProcess> = nodes.into_iter().collect();
    let expected = locations(nodes.iter().copied());
    let deadline = Instant::now() + timeout;
    for node in &nodes {
        let left = deadline.saturating_duration_since(Instant::now());
        eventually(
            &format!("{} has all {} on its ring", node.at(), nodes.len()),
            left,
            || ring_of(&node.location).is_ok_and(|ring| ring == expected),
        );
    }
    let left = deadline.saturating_duration_since(Instant::now());
    eventually("all have the same digest", left, || {
        have_one_digest(nodes.iter().copied())
    });
}

/// Starts the first node of a new network.
pub fn start_bootstrap() -> NodeProcess {
    let port = free_port().to_string();
    NodeProcess::start_exactly("location", &["--port", &port, "--bootstrap"])
}

/// A free port that no other test of this process gets, with the nine after it.
///
/// A port that the system chooses will not do for a node: after the node's end any socket may take it,
/// while the test starts the node again or its network still calls it.
pub fn free_port() -> u16 {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    // Linux chooses from 32,768 to 60,999.
    next_free(22_000..32_000, 10, &TAKEN)
}

/// As [`free_port`], a single one that is negative as an `i16` of Thrift.
pub fn free_high_port() -> u16 {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    next_free(61_000..65_500, 1, &TAKEN)
}

fn next_free(ports: Range<u32>, step: u32, taken: &AtomicU32) -> u16 {
    // Processes that were started one after the other begin far apart.
    let first = std::process::id() % 10_000 * 1_777;
    let next = |_| ports.start + (first + taken.fetch_add(step, Relaxed)) % ports.len() as u32;
    let mut candidates = ports.clone().map(next).map(|port| port as u16);
    candidates.find(|port| is_free(*port)).expect("a free port")
}

/// Returns whether a node can listen on this port.
///
/// The probe does not listen. A child that another test starts meanwhile has a copy of the socket
/// until its `exec`, and would keep the port from the node.
pub fn is_free(port: u16) -> bool {
    let (family, kind) = (AddressFamily::Inet, SockType::Stream);
    let probe = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, None).unwrap();
    socket::setsockopt(&probe, sockopt::ReuseAddr, &true).unwrap();
    socket::bind(probe.as_raw_fd(), &SockaddrIn::new(127, 0, 0, 1, port)).is_ok()
}

/// Lets one test at a time use the ports from 9900 upward.
pub fn default_ports() -> MutexGuard<'static, ()> {
    static PORTS: Mutex<()> = Mutex::new(());
    PORTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a network of `size` nodes, all but the first at the same time, and waits until all
/// agree.
pub fn start_network(size: usize) -> Vec<NodeProcess> {
    let mut nodes = vec![start_bootstrap()];
    let mut others: Vec<NodeProcess> = (1..size).map(|_| spawn_joiner(&nodes[0])).collect();
    others
        .iter_mut()
        .for_each(NodeProcess::wait_until_it_serves);
    nodes.append(&mut others);
    all_agree(&nodes, SOON);
    nodes
}

/// Starts a node that joins the network of `peer`. Does not wait until it serves.
pub fn spawn_joiner(peer: &NodeProcess) -> NodeProcess {
    NodeProcess::spawn("location", &["--port", "0", "--host", peer.at()])
}

/// The log line of a node that has added `node` to its ring.
pub fn added(node: &NodeProcess) -> String {
    format!("added {}", node.at())
}

/// The log line of a node that has removed `node` from its ring.
pub fn removed(node: &NodeProcess) -> String {
    format!("removed {}", node.at())
}

/// How many lines each node has logged so far.
pub fn log_positions(nodes: &[NodeProcess]) -> Vec<usize> {
    nodes.iter().map(NodeProcess::log_position).collect()
}

/// Waits until every node has logged one of `texts` since `positions`. Returns the time since
/// `began`.
///
/// The bounds apply to a machine that lets its processes run. If a node logs that it was
/// paused meanwhile, the bound is [`SOON`].
///
/// # Panics
/// If it takes longer than `bound`.
pub fn all_log(
    nodes: &[NodeProcess],
    texts: &[String],
    positions: &[usize],
    began: Instant,
    bound: Duration,
) -> Duration {
    let mut waiting: Vec<_> = nodes.iter().zip(positions).collect();
    loop {
        let time = began.elapsed();
        waiting.retain(|(node, position)| !node.has_logged_since(**position, texts));
        if waiting.is_empty() {
            return time;
        }
        let in_time = time < bound || time < SOON && was_any_paused(nodes, positions);
        assert!(
            in_time,
            "{} of {} nodes have not logged {texts:?} within {time:?}, for example {}",
            waiting.len(),
            nodes.len(),
            waiting[0].0.at(),
        );
        thread::sleep(Duration::from_millis(5));
    }
}

/// Returns whether any node has logged a pause of its process since `positions`.
fn was_any_paused(nodes: &[NodeProcess], positions: &[usize]) -> bool {
    nodes.iter().zip(positions).any(|(node, position)| {
        let lines = node.lines();
        lines[*position..]
            .iter()
            .any(|line| line.contains("this process was paused for"))
    })
}

/// Prints a measured time and its bound to stderr.
pub fn print_time(what: &str, time: Duration, bound: Duration) {
    eprintln!(
        "{what}: {:.2} s of {} s",
        time.as_secs_f64(),
        bound.as_secs()
    );
}
