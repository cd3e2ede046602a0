//! Tests a store during and after a network partition.
//!
//! The hosts are network namespaces (see `common::hosts`). Where they cannot be created, the tests
//! are skipped with a message.

#![cfg(target_os = "linux")]

use crate::common::hosts::Hosts;
use crate::common::stores::settle;
use crate::common::{NodeProcess, SOON, ended, eventually, run};
use thrifty_p2p::client::StoreClient;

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
fn equal_sides_of_a_split_tell_of_it_and_refuse_everything_until_it_heals() {
    long_test!();
    let Some(hosts) = Hosts::create_or_skip(6) else {
        return;
    };
    let nodes = hosts.start_stores(&["--replicas", "3"]);
    (0..KEYS).for_each(|number| client(&nodes[0]).put(&key(number), b"before").unwrap());
    wait_for_verdict(&nodes[0], "settled, 3 copies");

    hosts.split(&[0, 1, 2], &[3, 4, 5]);
    for node in [&nodes[0], &nodes[5]] {
        wait_for_verdict(node, "split: 3 of 6 members out of reach since 20");
        for (name, arguments) in [
            ("storeget", &["key 0"][..]),
            ("storeput", &["key 0", "during"]),
            ("storelist", &[]),
            ("storedump", &[]),
        ] {
            let (status, error) = ended(&run(name, &[&["-h", node.at()], arguments].concat()));
            assert_eq!(status, Some(4), "{error}");
            assert!(error.contains("cannot reach a majority"), "{error}");
        }
    }

    hosts.heal_all();
    settle(&nodes);
    for node in &nodes {
        for number in 0..KEYS {
            assert_eq!(client(node).get(&key(number)).unwrap().unwrap(), b"before");
        }
    }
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
    let lost = (0..KEYS).map(key).find(|key| one.get(key).is_err());
    let lost = lost.expect("some key belongs to the third node");
    let (_, last) = verdict(&nodes[0]);
    let served = "; the store serves, but refuses keys that it may lack; ";
    assert!(last.contains(served), "{last}");
    let table = String::from_utf8_lossy(&declare().stdout).into_owned();
    let last = table.lines().last().unwrap_or_default();
    assert!(!last.contains("out of reach"), "{table}");
    assert_eq!(one.get(&lost).unwrap(), None);
    nodes[1].wait_for(&format!("{gone} was declared gone by an operator"));
}

#[test]
fn with_one_dead_host_the_verdict_says_that_the_store_serves_and_what_to_do() {
    let Some(hosts) = Hosts::create_or_skip(3) else {
        return;
    };
    let mut nodes = hosts.start_stores(&[]);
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
