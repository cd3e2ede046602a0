//! Tests that the Redis port behaves like Redis and keeps the store's guarantees.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

mod blocking;
mod cache;
mod clients;
mod collections;
mod commands;
mod container;
mod crowds;
mod diagnostics;
mod differential;
mod failover;
mod keyspace;
mod large_values;
mod local_reads;
mod log;
mod memory;
mod moving;
mod order_workload;
mod pubsub;
mod reference;
mod refusals;
mod resp;
mod safety;
mod scripts;
mod sentinel;
mod streams;
mod survivors;
mod tools;
mod traffic;
mod transaction_workload;
mod transactions;

use std::io;
use std::net::TcpStream;
use std::process::Command;

use common::stores::redis_port as port_of;
use common::{NodeProcess, SOON, skip};
use resp::Resp;

/// The options of a node whose Redis port the system chooses.
const REDIS: [&str; 2] = ["--redis", "0"];

/// Starts a cluster of one node with a Redis port.
fn start(options: &[&str]) -> NodeProcess {
    NodeProcess::start("storeserver", &[&REDIS, options, &["--bootstrap"]].concat())
}

/// Starts a log of one member with a Redis port.
fn start_on_log(options: &[&str]) -> NodeProcess {
    let own = ["--bootstrap", "--one-log"];
    NodeProcess::start("storeserver", &[&REDIS, options, &own].concat())
}

fn connect_to(port: u16) -> io::Result<Resp<TcpStream>> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(SOON))?;
    stream.set_write_timeout(Some(SOON))?;
    Ok(Resp::new(stream))
}

fn connect(node: &NodeProcess) -> Resp<TcpStream> {
    connect_to(port_of(node)).unwrap()
}

/// Returns true if the command succeeds. Otherwise reports that the test is skipped for lack of `what`.
fn is_installed(what: &str, command: &mut Command) -> bool {
    let works = command.output().is_ok_and(|output| output.status.success());
    if !works {
        skip(format!("{what} is not installed"));
    }
    works
}
