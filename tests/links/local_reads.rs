//! Tests that reads at all replicas of the same keys stay linearizable while real nodes are paused and firewalled.

#![cfg(target_os = "linux")]

use std::cell::Cell;
use std::thread;
use std::time::Duration;

use crate::common::checker::Workload;
use crate::common::firewall::Reject;
use crate::common::hosts::Hosts;
use crate::common::load::{rounds, run_for_a_while};
use crate::common::stores::settle;
use thrifty_p2p::client::StoreClient;

/// The other members go on without a node within this time.
const FAULT: Duration = Duration::from_secs(5);

/// The firewall keeps a node from this many of the two others.
fn check_reads(blocked: usize) {
    let Some(hosts) = Hosts::with_firewalls_or_skip(3) else {
        return;
    };
    let nodes = hosts.start_stores(&[]);
    let client = |number: usize| StoreClient::new(nodes[number % 3].location.clone());
    let started = Cell::new(0);
    let load = Workload::start("key", 3, 6, || client(started.replace(started.get() + 1)));
    for round in 0..rounds(1, 9) {
        let [node, others @ ..] = [0, 1, 2].map(|nth| (round + nth) % 3);
        run_for_a_while(&load);
        nodes[node].signal("STOP");
        thread::sleep(FAULT);
        nodes[node].signal("CONT");
        settle(&nodes);
        run_for_a_while(&load);
        hosts.reject(&[node], &others[..blocked], Reject::ALL[round % 3]);
        thread::sleep(FAULT);
        hosts.heal_all();
        settle(&nodes);
    }
    let report = load.finish((0..3).map(client));
    println!("{} reads and {} writes", report.reads, report.writes);
    assert_eq!((report.violations, report.undecided), (0, 0), "{report:#?}");
}

#[test]
fn no_replica_shows_an_old_value_after_a_pause_or_behind_a_cut_link() {
    long_test!();
    check_reads(1);
}

#[test]
fn no_replica_shows_an_old_value_after_a_pause_or_behind_a_partition() {
    long_test!();
    check_reads(2);
}
