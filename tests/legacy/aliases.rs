//! Tests joining a legacy node at an address that is not its name. It listens on all addresses of its host, and names
//! itself by the address of its host name.

use crate::common::hosts::Hosts;
use crate::common::isolation::isolated_test;
use crate::common::legacy::{LOCATOR, LegacyNode, STORE, wait_for_rings};
use crate::common::{NodeProcess, SOON, eventually, run};

#[test]
fn a_store_that_joins_a_legacy_store_through_localhost_loses_no_key() {
    isolated_test!();
    let legacy = LegacyNode::start_named(STORE, "127.0.0.2:9900", None);
    assert!(
        run("storeprimer", &["-h", "localhost:9900"])
            .status
            .success()
    );
    let node = NodeProcess::start("storeserver", &["-h", "localhost:9900"]);
    wait_for_rings(&[&node], &[&legacy]);
    for peer in ["localhost:9900", node.at()] {
        eventually(&format!("{peer} finds all keys"), SOON, || {
            let values = String::from_utf8(run("storetest", &["-h", peer]).stdout).unwrap();
            values.lines().count() == 26 && !values.contains("None received")
        });
    }
}

#[test]
fn legacy_nodes_get_onto_the_ring_only_by_their_names() {
    isolated_test!();
    let x = LegacyNode::start_named(LOCATOR, "127.0.0.2:9900", None);
    let y = LegacyNode::start_named(LOCATOR, "127.0.0.2:9901", Some(&x.location));
    let by_scan = NodeProcess::start_exactly("location", &[]);
    wait_for_rings(&[&by_scan], &[&x, &y]);
    let by_second_address = NodeProcess::start("location", &["-h", "127.0.0.3:9901"]);
    wait_for_rings(&[&by_scan, &by_second_address], &[&x, &y]);
}

#[test]
fn a_legacy_node_that_answers_at_the_address_of_a_dead_member_does_not_revive_that_member() {
    isolated_test!();
    let mut dead = NodeProcess::start_exactly("location", &["--bootstrap", "-p", "9900"]);
    let node = NodeProcess::start("location", &["-h", dead.at()]);
    wait_for_rings(&[&dead, &node], &[]);
    dead.kill();
    wait_for_rings(&[&node], &[]);
    let legacy = LegacyNode::start_named(LOCATOR, "127.0.0.2:9900", None);
    wait_for_rings(&[&node], &[&legacy]);
}

#[test]
fn a_legacy_node_on_another_host_is_not_joined_if_its_name_is_a_loopback_address() {
    let Some(hosts) = Hosts::create_or_skip(1) else {
        return;
    };
    let legacy = hosts.on(0, || {
        LegacyNode::start_named(LOCATOR, "127.0.1.1:9900", None)
    });
    let mut node = NodeProcess::spawn("location", &["-h", "10.99.0.1:9900"]);
    node.wait_for("advertises 127.0.1.1:9900, a loopback address");
    assert_eq!(node.wait().code(), Some(3));
    assert_eq!(legacy.ring().len(), 1);
    hosts.on(0, || drop(legacy));
}

#[test]
fn a_node_does_not_advertise_loopback_to_legacy_nodes_on_other_hosts() {
    let Some(hosts) = Hosts::create_or_skip(1) else {
        return;
    };
    let far = hosts.on(0, || {
        LegacyNode::start_named(LOCATOR, "10.99.0.1:9900", None)
    });
    let near = LegacyNode::start_named(LOCATOR, "10.99.0.2:9900", Some(&far.location));
    let mut refused = NodeProcess::spawn("location", &["-h", "127.0.0.1:9900"]);
    refused.wait_for("add --advertise with an address of this host, such as 10.99.0.2");
    assert_eq!(refused.wait().code(), Some(2));
    let options = ["-h", "127.0.0.1:9900", "--advertise", "10.99.0.2"];
    let node = NodeProcess::start_exactly("location", &options);
    wait_for_rings(&[&node], &[&far, &near]);
    hosts.on(0, || drop(far));
}
