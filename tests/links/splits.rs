//! Tests a store during and after a network partition.
//!
//! The hosts are network namespaces (see `common::hosts`). Where they cannot be created, the tests
//! are skipped with a message.

#![cfg(target_os = "linux")]

use std::thread;
use std::time::Duration;

use crate::common::hosts::Hosts;
use crate::common::stores::settle;
use crate::common::{NodeProcess, SOON, ended, eventually, run};
use serde_json::Value;
use thrifty_p2p::client::StoreClient;

/// A split may have begun so long before it is noticed.
const DETECTION: Duration = Duration::from_secs(5);

/// The number of keys that are written before a split: every node is the primary of some.
const KEYS: usize = 60;

fn client(node: &NodeProcess) -> StoreClient {
    StoreClient::new(node.location.clone())
}

fn key(number: usize) -> Vec<u8> {
    format!("key {number}").into_bytes()
}

/// The exit status and the last line of `storestatus` at a node.
pub fn verdict(node: &NodeProcess) -> (Option<i32>, String) {
    let output = run("storestatus", &["-h", node.at()]);
    let table = String::from_utf8_lossy(&output.stdout);
    let last = table.lines().last().unwrap_or_default().to_owned();
    (output.status.code(), last)
}

pub fn wait_for_verdict(node: &NodeProcess, start: &str) {
    eventually(&format!("{} says {start}", node.at()), SOON, || {
        let (status, last) = verdict(node);
        last.starts_with(start) && (status == Some(0)) == start.starts_with("settled, 3")
    });
}

#[test]
fn both_sides_of_a_split_tell_of_it_refuse_what_they_cannot_know_and_count_what_they_lose() {
    long_test!();
    let Some(hosts) = Hosts::create_or_skip(6) else {
        return;
    };
    let nodes = hosts.start_stores(&["--replicas", "3"]);
    let (one, other) = (client(&nodes[0]), client(&nodes[5]));
    (0..KEYS).for_each(|number| one.put(&key(number), b"before").unwrap());
    wait_for_verdict(&nodes[0], "settled, 3 copies");
    // What was written just before the split counts as written in it.
    thread::sleep(DETECTION);

    hosts.split(&[0, 1, 2], &[3, 4, 5]);
    for node in [&nodes[0], &nodes[5]] {
        wait_for_verdict(node, "split: 3 of 6 members out of reach since 20");
    }
    // Some keys had all their replicas on the other side.
    let mut refused = 0;
    for number in 0..KEYS {
        match one.get(&key(number)) {
            Ok(value) => assert_eq!(value.as_deref(), Some(&b"before"[..])),
            Err(e) => {
                assert!(
                    e.to_string()
                        .contains("on the other side of a network partition"),
                    "{e}"
                );
                refused += 1;
            }
        }
    }
    assert!(refused > 0, "every key is on both sides");
    let (status, error) = ended(&run("storeget", &["-h", nodes[0].at(), "no such key"]));
    assert_eq!(status, Some(4), "{error}");
    for name in ["storelist", "storedump"] {
        let (status, error) = ended(&run(name, &["-h", nodes[5].at()]));
        assert_eq!(status, Some(4), "{error}");
        assert!(
            error.contains("may be on the other side of a network partition"),
            "{error}"
        );
    }
    // A key that is deleted on one side, with a value there or without one, stays deleted.
    for number in 0..KEYS / 2 {
        one.delete(&key(number)).unwrap();
    }
    // Each key milliseconds later on the other side.
    for (side, value) in [(&one, "one"), (&other, "other")] {
        (KEYS / 2..KEYS).for_each(|number| side.put(&key(number), value.as_bytes()).unwrap());
    }

    hosts.heal_all();
    settle(&nodes);
    for node in &nodes {
        for number in 0..KEYS {
            let value = client(node).get(&key(number)).unwrap();
            let expected = (number >= KEYS / 2).then_some(&b"other"[..]);
            assert_eq!(
                value.as_deref(),
                expected,
                "key {number} through {}",
                node.at()
            );
        }
    }
    // Each key is counted once, at one node. The last write of each primary may be missed, because it may
    // still have been pending when the partition healed.
    let (written, missed) = ((KEYS - KEYS / 2) as u64, 3);
    let losses = || {
        let json = run("storestatus", &["-h", nodes[5].at(), "--json"]).stdout;
        let json: Value = serde_json::from_slice(&json).unwrap();
        let rows = json["nodes"].as_array().unwrap().iter();
        let losses = rows.map(|row| row["superseded"].as_u64().unwrap());
        losses.collect::<Vec<u64>>()
    };
    eventually("each lost value is counted", SOON, || {
        (written - missed..=written).contains(&losses().iter().sum())
    });
    let counting = losses().iter().filter(|lost| **lost > 0).count();
    eventually("the nodes that count tell of it", SOON, || {
        let is_told = |node: &&NodeProcess| {
            node.says("lost a value that was written during the network partition")
        };
        nodes.iter().filter(is_told).count() == counting
    });
}

#[test]
fn a_host_that_is_out_of_reach_can_be_declared_gone() {
    let Some(hosts) = Hosts::create_or_skip(3) else {
        return;
    };
    let nodes = hosts.start_stores(&["--replicas", "1"]);
    let one = client(&nodes[0]);
    one.put(b"here", b"value").unwrap();
    let gone = nodes[2].at();
    let declare = || {
        run(
            "storestatus",
            &["-h", nodes[0].at(), "--declare-gone", gone],
        )
    };
    let (status, error) = ended(&declare());
    assert_eq!(status, Some(2), "{error}");
    assert!(error.contains("is not out of reach"), "{error}");

    hosts.split(&[0, 1], &[2]);
    wait_for_verdict(
        &nodes[0],
        "degraded: 1 of 3 members down or out of reach since",
    );
    assert!(one.get(b"no such key").is_err());
    let (_, last) = verdict(&nodes[0]);
    let served = "; the store serves, but refuses keys that it may lack; ";
    assert!(last.contains(served), "{last}");
    let table = String::from_utf8_lossy(&declare().stdout).into_owned();
    let last = table.lines().last().unwrap_or_default();
    assert!(!last.contains("out of reach"), "{table}");
    assert_eq!(one.get(b"no such key").unwrap(), None);
    nodes[1].wait_for(&format!("{gone} was declared gone by an operator"));
}

#[test]
fn with_one_dead_host_the_verdict_says_that_the_store_serves_and_what_to_do() {
    let Some(hosts) = Hosts::create_or_skip(3) else {
        return;
    };
    let mut nodes = hosts.start_stores(&["--on-split", "stop"]);
    nodes[2].kill();
    settle(&nodes[..2]);
    client(&nodes[0]).put(b"key", b"value").unwrap();
    let (status, last) = verdict(&nodes[0]);
    let advice = format!(
        "; the store serves, but one more failure would stop it; restart or reconnect {}, or use storestatus \
         --declare-gone if it will not return with its data",
        nodes[2].at()
    );
    assert!(last.starts_with("degraded: 1 of 3 members down"), "{last}");
    assert!(last.ends_with(&advice), "{last}");
    assert_eq!(status, Some(1));
}
