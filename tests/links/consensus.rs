//! Tests that real processes agree on the members. The simulator covers many more cases.

#![cfg(target_os = "linux")]

use std::fs;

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
fn a_member_returns_with_its_promises_and_does_not_start_with_damaged_ones() {
    let Some(hosts) = Hosts::create_or_skip(2) else {
        return;
    };
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let spawn = |host: usize| {
        let options = ["--data", directories[host].path().to_str().unwrap()];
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
    nodes[0].wait_for(&format!(
        "has stopped serving; it waits for {}",
        nodes[1].at()
    ));

    let path = directories[1].path().join("promises");
    let promises = fs::read(&path).unwrap();
    fs::write(&path, &promises[..promises.len() - 1]).unwrap();
    let mut damaged = spawn(1);
    assert!(!damaged.wait().success());
    damaged.wait_for("promises is damaged");

    fs::write(&path, promises).unwrap();
    nodes[1] = start(1);
    nodes.iter().for_each(|node| assert_reads(node, b"value"));
}
