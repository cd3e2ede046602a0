//! Measures how fast keys are rebalanced when a node joins or dies, and how that affects clients. It starts its
//! own clusters on this machine, with three replicas of each key, and prints the results.
//!
//!     cargo build --release --bins
//!     cargo run --release --example moves

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::diststore::{NodeStats, Phase, StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::protocol::placement::Key;
use thrifty_p2p::rpc::dialer::call;

mod common;

use common::{Node, machine};

/// Measures a join without load, a join under load, and the recovery after a node is killed
#[derive(Parser)]
struct Options {
    /// Number of keys in the store for the join measurements
    #[arg(long, value_name = "N", default_value_t = 200_000)]
    keys: usize,

    /// Number of keys in the five-node store in which a node is killed
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    keys_at_kill: usize,

    /// Seconds of load to measure before and after the join
    #[arg(long, value_name = "N", default_value_t = 5)]
    seconds: u64,
}

const VALUE: [u8; 100] = [b'v'; 100];

/// The number of client threads that alternate reads and writes during a join.
const THREADS: usize = 16;

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    let options = Options::parse();
    println!("{}", machine());
    joins(&options)?;
    kill(&options)
}

/// Measures a join without load, and then a join under load.
fn joins(options: &Options) -> Outcome<()> {
    let (mut nodes, ring) = start(3, options.keys)?;
    let seconds = join(&mut nodes)?;
    let moved = keys_of_last(&nodes);
    let rate = moved as f64 / seconds;
    println!("join without load: {moved} keys in {seconds:.2} s, {rate:.0} keys/s");

    let rest = |seconds| {
        thread::sleep(Duration::from_secs(seconds));
        Ok(())
    };
    under_load(options.keys, &ring, || rest(1))?;
    let before = under_load(options.keys, &ring, || rest(options.seconds))?;
    let during = under_load(options.keys, &ring, || join(&mut nodes).map(drop))?;
    let after = under_load(options.keys, &ring, || rest(options.seconds))?;
    println!("keys moved by a join under load: {}", keys_of_last(&nodes));
    for (when, calls) in [("before", &before), ("during", &during), ("after", &after)] {
        let Calls { rate, p99, failed } = calls;
        println!("{when} the join: {rate:.0} calls/s, p99 {p99:.3} ms, {failed} failed");
    }
    let (rate, p99) = (during.rate / before.rate, during.p99 / before.p99);
    println!("during / before: rate {rate:.2}, p99 {p99:.2}");
    Ok(())
}

/// Kills one of five nodes, and measures the time until the cluster is settled again.
fn kill(options: &Options) -> Outcome<()> {
    let keys = options.keys_at_kill;
    let (mut nodes, _) = start(5, keys)?;
    wait_until(|| are_settled(&nodes))?;
    let (start, before) = (Instant::now(), placement_id(&nodes[0]));
    nodes.pop();
    // The other nodes look settled until they notice the failure, so also wait for a new placement.
    wait_until(|| placement_id(&nodes[0]) != before && are_settled(&nodes))?;
    let seconds = start.elapsed().as_secs_f64();
    println!("kill -9 of one of five nodes with {keys} keys: settled in {seconds:.2} s");
    Ok(())
}

/// Starts a cluster of `count` nodes and writes `keys` keys to it.
fn start(count: usize, keys: usize) -> Outcome<(Vec<Node>, RingClient)> {
    let mut nodes = vec![Node::start(None)?];
    for _ in 1..count {
        nodes.push(Node::start(Some(&nodes[0].location))?);
    }
    let ring = RingClient::connect(&nodes[0].location)?;
    let keys: Vec<String> = (0..keys).map(key).collect();
    for some in keys.chunks(10_000) {
        let pair = |key| (Key::new(key), Some(VALUE[..].into()));
        let pairs: Vec<_> = some.iter().map(|key| pair(key.as_bytes())).collect();
        ring.write_many(&pairs)?;
    }
    Ok((nodes, ring))
}

fn key(number: usize) -> String {
    format!("key{number:09}")
}

/// Starts one more node, and returns the seconds until the cluster is settled.
fn join(nodes: &mut Vec<Node>) -> Outcome<f64> {
    let start = Instant::now();
    nodes.push(Node::start(Some(&nodes[0].location))?);
    wait_until(|| are_settled(nodes))?;
    Ok(start.elapsed().as_secs_f64())
}

/// The combined statistics of the client threads.
struct Calls {
    rate: f64,
    p99: f64,
    failed: usize,
}

/// Runs `body` while client threads put load on the store, and returns their statistics.
fn under_load(
    keys: usize,
    ring: &RingClient,
    body: impl FnOnce() -> Outcome<()>,
) -> Outcome<Calls> {
    let (start, is_over) = (Instant::now(), &AtomicBool::new(false));
    let (outcome, calls) = thread::scope(|scope| {
        let calls = |seed| scope.spawn(move || calls(keys, ring, seed, is_over));
        let threads: Vec<_> = (0..THREADS).map(calls).collect();
        let outcome = body();
        is_over.store(true, Relaxed);
        let calls = threads.into_iter().flat_map(|thread| thread.join());
        (outcome, calls.flatten().collect::<Vec<_>>())
    });
    outcome?;
    let mut millis: Vec<f64> = calls.iter().copied().flatten().collect();
    millis.sort_by(f64::total_cmp);
    Ok(Calls {
        rate: millis.len() as f64 / start.elapsed().as_secs_f64(),
        p99: *millis
            .get(millis.len() * 99 / 100)
            .ok_or("no call succeeded")?,
        failed: calls.len() - millis.len(),
    })
}

/// Alternately reads and writes random keys. Returns the latency of each call in milliseconds, or `None` for a
/// call that failed.
fn calls(keys: usize, ring: &RingClient, seed: usize, is_over: &AtomicBool) -> Vec<Option<f64>> {
    let (mut random, mut calls) = (seed, Vec::new());
    while !is_over.load(Relaxed) {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        let key = key((random >> 33) % keys);
        let start = Instant::now();
        let done = match calls.len() % 2 {
            0 => ring.get(key.as_bytes()).map(drop),
            _ => ring.put(key.as_bytes(), &VALUE),
        };
        calls.push(done.is_ok().then(|| start.elapsed().as_secs_f64() * 1e3));
    }
    calls
}

fn stats(node: &Node) -> Option<NodeStats> {
    let stats = |node: &mut StoreSyncClient<_, _>| node.stats(false);
    call(StoreSyncClient::new, &node.location, stats).ok()
}

fn placement_id(node: &Node) -> Option<i64> {
    stats(node)?.placement_id
}

/// Returns true if all nodes have the same placement and no rebalance is in progress.
fn are_settled(nodes: &[Node]) -> bool {
    let state = |node| stats(node).map(|s| (s.placement_id, s.phase, s.serving));
    let placement_id = placement_id(&nodes[0]);
    let settled = Some((placement_id, Some(Phase::SETTLED), Some(true)));
    nodes.iter().all(|node| state(node) == settled)
}

/// Returns the number of keys on the last node.
fn keys_of_last(nodes: &[Node]) -> i64 {
    let stats = nodes.last().and_then(stats);
    stats.and_then(|stats| stats.keys).unwrap_or(0)
}

fn wait_until(is_so: impl Fn() -> bool) -> Outcome<()> {
    let deadline = Instant::now() + Duration::from_mins(2);
    while !is_so() {
        if Instant::now() > deadline {
            return Err("the store did not settle within two minutes".into());
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}
