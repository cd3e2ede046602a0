//! Measures whole processes: the time from starting a store node until it answers a `get`, and the run time of
//! `storeget`. If a Redis server is given, the runs of `storeget` alternate with runs of `redis-cli get`.
//!
//!     cargo build --release --bins --examples
//!     redis-server --port 20001 --save '' &
//!     target/release/examples/processes --redis localhost:20001

use std::io;
use std::process::{Command, Stdio};
use std::time::Instant;

use clap::Parser;
use thrifty_p2p::diststore::{StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::location::Location;
use thrifty_p2p::rpc::dialer::call;

mod common;

use common::{Node, command_path, machine, median};

/// Runs storeserver and storeget repeatedly, and prints how long they take
#[derive(Parser)]
struct Options {
    /// Redis server to compare with. The key `a` is written to its database
    #[arg(long, value_name = "HOST:PORT")]
    redis: Option<Location>,

    /// Number of times to run each command
    #[arg(long, value_name = "N", default_value_t = 21)]
    rounds: usize,
}

fn main() -> io::Result<()> {
    let Options { redis, rounds } = Options::parse();
    println!("{}; medians of {rounds} runs", machine());
    let starts: io::Result<_> = (0..rounds).map(|_| start_millis()).collect();
    println!("start of a store node: {:.1} ms", median(starts?));

    let node = Node::start(None)?;
    let host = ["-h", node.location.name()];
    millis(
        Command::new(command_path("storeput")?)
            .args(host)
            .args(["a", "apple"]),
    )?;
    let mut storeget = Command::new(command_path("storeget")?);
    storeget.args(host).arg("a");
    let redis_cli = |redis: &Location, arguments: &[&str]| {
        let mut command = Command::new("redis-cli");
        command.args(["-h", redis.address(), "-p", &redis.port().to_string()]);
        command.args(arguments);
        command
    };
    if let Some(redis) = &redis {
        millis(&mut redis_cli(redis, &["set", "a", "apple"]))?;
    }
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        ours.push(millis(&mut storeget)?);
        if let Some(redis) = &redis {
            theirs.push(millis(&mut redis_cli(redis, &["get", "a"]))?);
        }
    }
    let ratios = ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs);
    let ratio = median(ratios.collect());
    println!("storeget: {:.1} ms", median(ours));
    if redis.is_some() {
        println!("redis-cli get: {:.1} ms", median(theirs));
        println!("storeget / redis-cli get: {ratio:.2}");
    }
    Ok(())
}

/// Returns the milliseconds from starting a store node until its first reply.
fn start_millis() -> io::Result<f64> {
    let start = Instant::now();
    let node = Node::start(None)?;
    let get = |node: &mut StoreSyncClient<_, _>| node.get(b"a".to_vec());
    call(StoreSyncClient::new, &node.location, get).map_err(io::Error::other)?;
    Ok(start.elapsed().as_secs_f64() * 1e3)
}

/// Runs a command and returns its run time in milliseconds. Fails if the command fails.
fn millis(command: &mut Command) -> io::Result<f64> {
    let start = Instant::now();
    let status = command.stdout(Stdio::null()).status()?;
    if !status.success() {
        return Err(io::Error::other(format!(
            "{command:?} failed with {status}"
        )));
    }
    Ok(start.elapsed().as_secs_f64() * 1e3)
}
