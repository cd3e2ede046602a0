//! Tests that clusters of real processes stay within the membership protocol's bounds on time and cost.
//!
//! The measured figures are printed to stderr (`--nocapture`). A change has spread when the last
//! node has logged it. The rings are compared afterwards, because calls to all nodes take more
//! time than the change.
//!
//! `NETWORK_ROUNDS=100` runs 100 rounds of the test that starts ten nodes at once.

mod common;
#[macro_use]
#[path = "common/long.rs"]
mod long;

use std::fs::File;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use common::network::{
    added, all_agree, all_log, free_port, log_positions, print_time, removed, spawn_joiner,
    start_network,
};
use common::{NodeProcess, SOON, anonymous_kilobytes, command_path, resident_kilobytes, run};

/// The number of nodes of the large network.
const NODES: usize = 50;

/// How long the processor time of the network at rest is measured.
const REST: Duration = Duration::from_secs(10);

/// Clock ticks a second, the unit of processor time in `/proc`.
const TICKS: f64 = 100.0;

/// Held by every test, so that no other node runs during a measurement.
static MACHINE: Mutex<()> = Mutex::new(());

fn machine() -> MutexGuard<'static, ()> {
    MACHINE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn sigterm_and_sighup_end_a_node_gracefully() {
    let _machine = machine();
    for signal in ["TERM", "HUP"] {
        let mut node = NodeProcess::start_bootstrap("location");
        node.signal(signal);
        assert!(node.wait().success());
        assert!(node.says("leaving the cluster; repeat") && node.says("done."));
    }
}

#[test]
fn a_node_that_was_started_by_nohup_outlives_its_terminal() {
    let _machine = machine();
    let mut command = Command::new("sh");
    let start = "trap '' HUP; exec \"$0\" --port 0 --bootstrap";
    command.args(["-c", start, command_path("location")]);
    let mut node = NodeProcess::spawn_command(command, "location without SIGHUP".into());
    node.wait_until_it_serves();
    node.signal("HUP");
    std::thread::sleep(Duration::from_millis(500));
    assert!(run("locationstatus", &["-h", node.at()]).status.success());
    assert!(
        !node.says("leaving the cluster; repeat"),
        "{:?}",
        node.lines()
    );
    assert!(node.interrupt().success());
}

#[test]
fn fifty_nodes_keep_every_bound_of_time_and_cost() {
    long_test!();
    let _machine = machine();
    if common::has_passed_optimized() {
        return;
    }
    evict_from_page_cache(command_path("location"));
    let mut nodes = start_network(NODES);
    check_processor_time(&nodes);
    measure_join(&mut nodes);
    measure_kill_and_restart(&mut nodes);
    measure_quick_restart(&mut nodes);
    measure_pause(&nodes);
    measure_leave(&mut nodes);
    check_memory(&nodes);
}

#[test]
fn ten_nodes_started_at_the_same_time_form_one_network() {
    long_test!();
    let _machine = machine();
    let rounds = std::env::var("NETWORK_ROUNDS").map_or(3, |text| text.parse().unwrap());
    for round in 1..=rounds {
        let began = Instant::now();
        let port = free_port().to_string();
        let peer = format!("127.0.0.1:{port}");
        // The peer is one of the ten, so no node is there before the others.
        let mut nodes: Vec<NodeProcess> = (0..10)
            .map(|index| if index == 5 { &port } else { "0" })
            .map(|port| NodeProcess::spawn("location", &["--port", port, "--host", &peer]))
            .collect();
        nodes.iter_mut().for_each(NodeProcess::wait_until_it_serves);
        all_agree(&nodes, SOON);
        print_time(&format!("round {round}: ten agree"), began.elapsed(), SOON);
    }
}

fn measure_join(nodes: &mut Vec<NodeProcess>) {
    let bound = Duration::from_secs(1);
    let before = log_positions(nodes);
    let began = Instant::now();
    let mut node = spawn_joiner(&nodes[0]);
    node.wait_until_it_serves();
    let time = all_log(nodes, &[added(&node)], &before, began, bound);
    print_time("all have seen a join", time, bound);
    nodes.push(node);
    all_agree(&*nodes, SOON);
}

fn measure_kill_and_restart(nodes: &mut Vec<NodeProcess>) {
    let mut node = nodes.pop().unwrap();
    let bound = Duration::from_secs(3);
    let before = log_positions(nodes);
    let began = Instant::now();
    node.kill();
    let time = all_log(nodes, &[removed(&node)], &before, began, bound);
    print_time("all have seen a SIGKILL", time, bound);
    all_agree(&*nodes, SOON);

    let bound = Duration::from_secs(2);
    let before = log_positions(nodes);
    let began = Instant::now();
    let node = restart(&node, &nodes[0]);
    let time = all_log(nodes, &[added(&node)], &before, began, bound);
    print_time("all have seen a restart at the same port", time, bound);
    nodes.push(node);
    all_agree(&*nodes, SOON);
}

fn measure_quick_restart(nodes: &mut Vec<NodeProcess>) {
    let mut node = nodes.pop().unwrap();
    let bound = Duration::from_secs(2);
    let before = log_positions(nodes);
    node.kill();
    let began = Instant::now();
    let node = restart(&node, &nodes[0]);
    let seen = [format!("restarted {}", node.at()), added(&node)];
    let time = all_log(nodes, &seen, &before, began, bound);
    print_time(
        "all have seen a restart before the node was suspected",
        time,
        bound,
    );
    nodes.push(node);
    all_agree(&*nodes, SOON);
}

fn measure_pause(nodes: &[NodeProcess]) {
    let (node, others) = nodes.split_last().unwrap();
    let bound = Duration::from_secs(8);
    let before = log_positions(others);
    let began = Instant::now();
    node.signal("STOP");
    let time = all_log(others, &[removed(node)], &before, began, bound);
    print_time("all have seen a SIGSTOP", time, bound);

    let bound = Duration::from_secs(4);
    let before = log_positions(nodes);
    let began = Instant::now();
    node.signal("CONT");
    let time = all_log(others, &[added(node)], &before, began, bound);
    print_time("all have seen a SIGCONT", time, bound);
    all_agree(nodes, bound.saturating_sub(began.elapsed()));
    for (other, position) in nodes.iter().zip(before) {
        let lost = nodes
            .iter()
            .find(|n| other.has_logged_since(position, &[removed(n)]));
        let lost = lost.map(NodeProcess::at);
        assert_eq!(
            lost,
            None,
            "{} removed a member because of the pause",
            other.at()
        );
    }
}

fn measure_leave(nodes: &mut Vec<NodeProcess>) {
    let mut node = nodes.pop().unwrap();
    let bound = Duration::from_secs(1);
    let before = log_positions(nodes);
    let began = Instant::now();
    node.signal("INT");
    let time = all_log(nodes, &[removed(&node)], &before, began, bound);
    print_time("all have seen a ctrl-C", time, bound);
    assert!(node.wait().success());
    all_agree(&*nodes, SOON);
}

fn check_processor_time(nodes: &[NodeProcess]) {
    // Gossip about the last changes continues for a moment.
    thread::sleep(Duration::from_secs(2));
    let used = || nodes.iter().map(processor_seconds).sum::<f64>();
    let (began, before) = (Instant::now(), used());
    thread::sleep(REST);
    let time = began.elapsed().as_secs_f64() * nodes.len() as f64;
    let percent = (used() - before) / time * 100.0;
    eprintln!("at rest a node uses {percent:.3} % of a core");
    assert!(
        percent < 0.3,
        "at rest a node uses {percent:.3} % of a core"
    );
    check_memory(nodes);
}

/// Makes the next process load its executable from the disk, as it would after a reboot.
///
/// A file that has just been linked or copied may be cached in large folios, and Linux maps a whole folio when a
/// process touches one page of it. Code that never runs would then count as resident.
fn evict_from_page_cache(path: &str) {
    let file = File::open(path).unwrap();
    // Only pages that have been written back can be evicted.
    file.sync_all().unwrap();
    posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
}

/// Four fifths of what is resident are pages of the executable, which all nodes share. How many of them the
/// kernel maps varies with the random addresses. So the bound for all memory is for the median node, and
/// each node has a bound for its own.
fn check_memory(nodes: &[NodeProcess]) {
    let mut resident: Vec<u64> = nodes.iter().map(resident_kilobytes).collect();
    resident.sort_unstable();
    let (median, largest) = (resident[nodes.len() / 2], resident[nodes.len() - 1]);
    let own = nodes.iter().map(anonymous_kilobytes).max().unwrap();
    eprintln!("a node has {median} kB resident, up to {largest} kB, and up to {own} kB of its own");
    // The bound is for a release build. Of a debug build, half a megabyte more is resident.
    let unoptimized = if cfg!(debug_assertions) { 512 } else { 0 };
    let bound = 6 * 1024 + unoptimized;
    assert!(median < bound, "{median} kB resident of {bound}");
    assert!(own < 3 * 1024, "a node has {own} kB of its own");
}

/// The processor time of all threads that the node has had.
fn processor_seconds(node: &NodeProcess) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.id())).unwrap();
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    let fields: Vec<&str> = fields.split(' ').collect();
    // utime and stime are fields 14 and 15 of the line. Field 3 is the first one here.
    let ticks: f64 = fields[11..13]
        .iter()
        .map(|field| field.parse::<f64>().unwrap())
        .sum();
    ticks / TICKS
}

/// A new process at the location of a process that has ended.
fn restart(ended: &NodeProcess, peer: &NodeProcess) -> NodeProcess {
    let port = ended.location.port().to_string();
    NodeProcess::start_exactly("location", &["--port", &port, "--host", peer.at()])
}
