//! Tests a store whose nodes run on separate hosts.
//!
//! The hosts are network namespaces (see `common::hosts`). Where they cannot be created, the tests
//! are skipped with a message. `STORE_LONG=1` runs many more rounds, with tighter bounds for stalls.

#![cfg(target_os = "linux")]

use std::thread;
use std::time::Duration;

use crate::common::checker::Workload;
use crate::common::hosts::Hosts;
use crate::common::load::{bound, rounds};
use crate::common::stores::settle;
use crate::common::{NodeProcess, SOON, eventually, run};
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::rpc::dialer::Dialer;

/// How long a fault lasts. Without another way, the writes of some keys would wait all this time.
const FAULT: Duration = Duration::from_secs(6);

/// The longest time for which a key may not be read or written while a link is cut.
const CUT_STALL: Duration = Duration::from_secs(1);

/// Runs load through all nodes of this many hosts, while `fault` disturbs links, again and again. Each client
/// knows this many `addresses`.
/// `check` is called while it does, with the time for which a key could not be read or written.
fn check_fault(
    hosts: usize,
    addresses: usize,
    fault: impl Fn(&Hosts),
    check: impl Fn(&[NodeProcess], Duration),
) {
    let Some(hosts) = Hosts::create_or_skip(hosts) else {
        return;
    };
    let nodes = hosts.start_stores(&["--replicas", "3"]);
    let client = |number: usize| {
        let addresses = nodes.iter().cycle().skip(number).take(addresses);
        StoreClient::of(
            Dialer::default(),
            addresses.map(|node| node.location.clone()).collect(),
        )
    };
    let mut loads: Vec<Workload> = (0..nodes.len())
        .map(|number| Workload::start(&format!("load{number}"), 2, 2, || client(number)))
        .collect();
    let is_loaded = |load: &Workload| load.report().reads > 50 && load.report().writes > 50;
    eventually("the load runs", SOON, || loads.iter().all(is_loaded));
    for round in 0..rounds(1, 30) {
        loads.iter().for_each(|load| _ = load.reset_stalls());
        fault(&hosts);
        thread::sleep(FAULT);
        let stalls = loads.iter().map(Workload::reset_stalls);
        let longest = stalls
            .map(|(reads, writes)| reads.max(writes))
            .max()
            .unwrap();
        println!("round {round}: longest {longest:?}");
        check(&nodes, longest);
        hosts.heal_all();
        settle(&nodes);
    }
    let reports = loads
        .drain(..)
        .map(|load| load.finish((0..nodes.len()).map(client)));
    let reports: Vec<_> = reports.collect();
    let operations: u64 = reports
        .iter()
        .map(|report| report.reads + report.writes)
        .sum();
    println!("{operations} operations");
    for report in reports {
        assert!(report.is_clean(), "{report:#?}");
    }
}

/// Cuts a link from the first node to the second. Writes must go on soon, by way of others.
fn check_cut_link(hosts: usize, cut: impl Fn(&Hosts)) {
    check_fault(hosts, 1, cut, |nodes, longest| {
        assert!(longest < bound(CUT_STALL), "{longest:?}");
        let [one, other] = [0, 1].map(|node| nodes[node].at());
        assert!(nodes[0].says(&format!("the link to {other} is cut")));
        let status = run("storestatus", &["-h", one]);
        let status = String::from_utf8_lossy(&status.stdout).into_owned();
        let told = format!("the link from {one} to {other} is cut");
        assert!(status.contains(&told), "{status}");
    });
}

#[test]
fn while_one_link_of_three_nodes_is_cut_writes_go_by_way_of_the_third() {
    check_cut_link(3, |hosts| hosts.cut(0, 1));
}

#[test]
fn while_one_direction_of_a_link_is_cut_writes_go_by_way_of_another_node() {
    long_test!();
    check_cut_link(3, |hosts| hosts.cut_one_way(0, 1));
}

#[test]
fn a_link_that_loses_every_third_frame_costs_no_promise() {
    long_test!();
    check_fault(3, 1, |hosts| hosts.lose(0, 1, 0.3), |_, _| ());
}

#[test]
fn a_node_whose_links_are_all_slow_and_lossy_goes_out_of_service_and_costs_no_promise() {
    long_test!();
    let disturb = |hosts: &Hosts| {
        for other in 1..4 {
            hosts.delay(0, other, Duration::from_millis(40));
            hosts.lose(0, other, 0.05);
        }
    };
    // The slow node turns its clients away, which is why the guide tells users to give a client a second address.
    check_fault(4, 2, disturb, |nodes, _| {
        let is_out = |node: &NodeProcess| node.says("this node is out of service");
        eventually("the slow node goes out of service", 6 * SOON, || {
            is_out(&nodes[0])
        });
        assert!(!nodes[1..].iter().any(is_out));
    });
}
