//! Do processes with `--on-split stop` agree on their members? The simulator has many more such cases.

#![cfg(target_os = "linux")]

use std::fs;
use std::thread;
use std::time::Duration;

use crate::common::hosts::Hosts;
use crate::common::stores::settle;
use crate::common::{NodeProcess, SOON, eventually};
use thrifty_p2p::client::StoreClient;

fn client(node: &NodeProcess) -> StoreClient {
    StoreClient::new(node.location.clone())
}

fn write(node: &NodeProcess, value: &[u8]) {
    eventually("the node writes", SOON, || {
        client(node).put(b"key", value).is_ok()
    });
}

fn assert_reads(node: &NodeProcess, value: &[u8]) {
    eventually("the node reads", SOON, || {
        let read = client(node).get(b"key");
        read.map(|read| assert_eq!(read.as_deref(), Some(value)))
            .is_ok()
    });
}

#[test]
fn a_node_that_is_cut_off_again_while_it_returns_does_not_serve_alone() {
    long_test!();
    let Some(hosts) = Hosts::create_or_skip(3) else {
        return;
    };
    let nodes = hosts.start_stores(&["--on-split", "stop"]);
    write(&nodes[0], b"old");
    hosts.split(&[0], &[1, 2]);
    settle(&nodes[1..]);
    write(&nodes[1], b"new");
    let position = nodes[0].lines().len();
    hosts.heal_all();
    (1..3).for_each(|other| hosts.delay(0, other, Duration::from_millis(50)));
    eventually("it returns", SOON, || {
        nodes[0].lines()[position..]
            .iter()
            .any(|it| it.contains("refuted suspicion"))
    });
    hosts.split(&[0], &[1, 2]);
    write(&nodes[1], b"newest");
    thread::sleep(Duration::from_secs(10));
    assert!(client(&nodes[0]).get(b"key").is_err());
    hosts.heal_all();
    nodes.iter().for_each(|node| assert_reads(node, b"newest"));
}

#[test]
fn a_network_serves_after_each_node_was_cut_off_in_turn() {
    long_test!();
    let Some(hosts) = Hosts::create_or_skip(3) else {
        return;
    };
    let nodes = hosts.start_stores(&["--on-split", "stop"]);
    write(&nodes[0], b"value");
    for host in 0..3 {
        hosts.split(&[host], &[(host + 1) % 3, (host + 2) % 3]);
        thread::sleep(Duration::from_millis(5_500));
        hosts.heal_all();
        thread::sleep(Duration::from_millis(400));
    }
    nodes.iter().for_each(|node| assert_reads(node, b"value"));
    settle(&nodes);
}

#[test]
fn a_member_returns_with_its_promises_and_does_not_start_with_damaged_ones() {
    let Some(hosts) = Hosts::create_or_skip(2) else {
        return;
    };
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let spawn = |host: usize| {
        let options = [
            "--on-split",
            "stop",
            "--data",
            folders[host].path().to_str().unwrap(),
        ];
        hosts.spawn_store(host, host.checked_sub(1), &options)
    };
    let start = |host| {
        let mut node = spawn(host);
        node.wait_until_it_serves();
        node
    };
    let mut nodes = [0, 1].map(start);
    settle(&nodes);
    write(&nodes[0], b"value");
    nodes[1].kill();
    nodes[0].wait_for(&format!("it stops; it waits for {}", nodes[1].at()));

    let path = folders[1].path().join("promises");
    let promises = fs::read(&path).unwrap();
    fs::write(&path, &promises[..promises.len() - 1]).unwrap();
    let mut damaged = spawn(1);
    assert!(!damaged.wait().success());
    damaged.wait_for("promises is damaged");

    fs::write(&path, promises).unwrap();
    nodes[1] = start(1);
    nodes.iter().for_each(|node| assert_reads(node, b"value"));
}
