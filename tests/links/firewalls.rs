//! Tests a store behind rejecting firewalls, which make calls fail as if the processes had exited.
//!
//! The hosts are network namespaces (see `common::hosts`), each with a firewall. If namespaces or firewalls are
//! unavailable, the tests are skipped with a message.

#![cfg(target_os = "linux")]

use std::thread;
use std::time::{Duration, Instant};

use crate::common::checker::Workload;
use crate::common::firewall::Reject;
use crate::common::hosts::Hosts;
use crate::common::stores::settle;
use crate::common::{NodeProcess, SOON, eventually, run};
use crate::splits::{verdict, wait_for_verdict};
use thrifty_p2p::client::StoreClient;

/// How long clients call both sides of a split.
const SPLIT: Duration = Duration::from_secs(6);

fn client(node: &NodeProcess) -> StoreClient {
    StoreClient::new(node.location.clone())
}

/// Returns whether a write of this key through the node succeeds.
fn serves(node: &NodeProcess) -> bool {
    client(node).put(b"probe", b"value").is_ok()
}

#[test]
fn one_side_of_a_split_by_rejecting_serves_and_nothing_acknowledged_is_lost() {
    long_test!();
    let Some(hosts) = Hosts::with_firewalls_or_skip(5) else {
        return;
    };
    let nodes = hosts.start_stores(&["--replicas", "3"]);
    let start =
        |node: usize| Workload::start(&format!("load{node}"), 2, 2, || client(&nodes[node]));
    let loads = [0, 4].map(start);
    let is_loaded = |load: &Workload| load.report().reads > 50 && load.report().writes > 50;
    eventually("the load runs", SOON, || loads.iter().all(is_loaded));
    for reject in Reject::ALL {
        hosts.reject(&[0, 1], &[2, 3, 4], reject);
        thread::sleep(SPLIT);
        eventually("the larger side serves", SOON, || serves(&nodes[4]));
        for node in &nodes[..2] {
            let why = client(node).put(b"probe", b"").unwrap_err().to_string();
            assert!(why.contains("cannot reach a majority"), "{why}");
            let (_, last) = verdict(node);
            let told = "split: 3 of 5 members out of reach";
            assert!(last.starts_with(told), "{reject:?}: {last}");
            let (one, two, three) = (nodes[2].at(), nodes[3].at(), nodes[4].at());
            let advice = format!(
                "; this side refuses reads and writes; restart or reconnect {one}, {two}, {three}, or use \
                 storestatus --declare-gone if they will not return with their data"
            );
            assert!(last.ends_with(&advice), "{reject:?}: {last}");
        }
        hosts.heal_all();
        settle(&nodes);
        wait_for_verdict(&nodes[0], "settled, 3 copies");
    }
    for load in loads {
        let report = load.finish(nodes.iter().map(client));
        assert_eq!((report.violations, report.undecided), (0, 0), "{report:#?}");
    }
}

#[test]
fn no_key_behind_a_firewall_that_rejects_is_called_missing() {
    let Some(hosts) = Hosts::with_firewalls_or_skip(5) else {
        return;
    };
    let nodes = hosts.start_stores(&["--replicas", "1"]);
    let keys: Vec<Vec<u8>> = (0..40).map(|n| format!("key {n}").into_bytes()).collect();
    keys.iter()
        .for_each(|key| client(&nodes[0]).put(key, b"value").unwrap());
    for reject in Reject::ALL
        .into_iter()
        .take(crate::long::amount(1, usize::MAX))
    {
        hosts.reject(&[0, 1], &[2, 3, 4], reject);
        let began = Instant::now();
        thread::scope(|scope| {
            for (at, key) in keys.iter().enumerate() {
                let node = &nodes[at % nodes.len()];
                scope.spawn(move || {
                    while began.elapsed() < SPLIT {
                        let found = client(node).get(key);
                        let is_missing = matches!(found, Ok(None));
                        assert!(!is_missing, "{reject:?}: {} lacks key {at}", node.at());
                        thread::sleep(Duration::from_millis(50));
                    }
                });
            }
        });
        hosts.heal_all();
        settle(&nodes);
        for key in &keys {
            let value = client(&nodes[4]).get(key).unwrap();
            assert_eq!(value.as_deref(), Some(&b"value"[..]), "{reject:?}");
        }
    }
}

#[test]
fn a_process_that_was_killed_on_another_host_counts_until_it_returns_or_is_declared_gone() {
    long_test!();
    let Some(hosts) = Hosts::create_or_skip(4) else {
        return;
    };
    let mut nodes = hosts.start_stores(&["--replicas", "3"]);
    client(&nodes[0]).put(b"key", b"value").unwrap();
    // Each time less than half of those that are left.
    for _ in 0..2 {
        nodes.pop().unwrap().kill();
        eventually("the others serve", SOON, || serves(&nodes[0]));
        settle(&nodes);
    }
    let killed = nodes[1].at().to_owned();
    nodes.pop().unwrap().kill();
    nodes[0].wait_for("this node cannot reach a majority of the members and has stopped serving");
    assert!(!serves(&nodes[0]));
    let mut returned = hosts.spawn_store(1, Some(0), &[]);
    returned.wait_until_it_serves();
    eventually("both serve", SOON, || {
        serves(&nodes[0]) && serves(&returned)
    });
    settle([&nodes[0], &returned]);

    returned.kill();
    nodes[0].wait_for(&format!("removed {killed}: it is down"));
    eventually("it stops again", SOON, || !serves(&nodes[0]));
    eventually("it is declared gone", SOON, || {
        let arguments = ["-h", nodes[0].at(), "--declare-gone", &killed];
        run("storestatus", &arguments).status.code() != Some(2)
    });
    eventually("the last one serves", SOON, || serves(&nodes[0]));
    let value = client(&nodes[0]).get(b"key").unwrap();
    assert_eq!(value.as_deref(), Some(&b"value"[..]));
}
