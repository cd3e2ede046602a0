//! Tests that `storeload` completes on a host that gives the nodes little processor time.

use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::common::stores::Stores;
use crate::common::{command_path, ended};
use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::testing::bulk::tsv::encode;

/// As many as `storeload` writes at once into a quick store.
const LINES: usize = 50_000;

/// Longer than a client waits for one write.
const BUSY: Duration = Duration::from_secs(20);

/// Stops the nodes for nearly all of this time, in slices in which they still reply. Ends with
/// the load.
fn slow_down(stores: &Stores, time: Duration, load: &mut Child) {
    let signal = |signal| {
        for node in &stores.nodes {
            kill(Pid::from_raw(node.id() as i32), signal).unwrap();
        }
    };
    let began = Instant::now();
    while began.elapsed() < time && load.try_wait().unwrap().is_none() {
        signal(Signal::SIGSTOP);
        thread::sleep(Duration::from_millis(95));
        signal(Signal::SIGCONT);
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_load_goes_on_while_the_store_is_slow() {
    long_test!();
    let stores = Stores::start(3, &[]);
    let mut lines = Vec::new();
    for number in 0..LINES {
        encode(
            format!("key {number}").as_bytes(),
            b"value",
            None,
            &mut lines,
        );
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), lines).unwrap();
    let mut load = Command::new(command_path("storeload"));
    load.args(["-h", stores.nodes[0].at()]).arg(file.path());
    let mut load = load.stderr(Stdio::piped()).spawn().unwrap();
    slow_down(&stores, BUSY, &mut load);
    let output = load.wait_with_output().unwrap();
    assert_eq!(ended(&output), (Some(0), String::new()));
    let client = RingClient::connect(&stores.nodes[1].location).unwrap();
    assert_eq!(client.count(b"key ").unwrap(), LINES as u64);
}
