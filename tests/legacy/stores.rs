//! Tests that legacy store nodes and our store nodes share their keys.

use std::time::{Duration, Instant};

use crate::common::legacy::{LegacyNode, wait_for_rings};
use crate::common::network::print_time;
use crate::common::{NodeProcess, SOON, ended, eventually, run};
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::{StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::location::Location;
use thrifty_p2p::rpc::dialer::call;

/// How long a command may take for one key in a settled network.
const CALL_BOUND: Duration = Duration::from_secs(5);

/// Starts a store that joins through `peer`, and waits until all have each other on their rings.
fn join_store(peer: &Location, nodes: &[&NodeProcess], legacy: &[&LegacyNode]) -> NodeProcess {
    let node = NodeProcess::start("storeserver", &["--host", peer.name()]);
    wait_for_rings(&[nodes, &[&node]].concat(), legacy);
    node
}

/// Keys with their values: so many that each of three nodes owns some, whatever its port.
fn some_pairs() -> Vec<(String, String)> {
    let pair = |i| (format!("key {i}"), format!("value {i}"));
    (0..40).map(pair).collect()
}

/// Puts every pair with the command `storeput`, through each of `nodes` in turn.
fn put_through(nodes: &[&NodeProcess], pairs: &[(String, String)]) {
    for ((key, value), node) in pairs.iter().zip(nodes.iter().cycle()) {
        let began = Instant::now();
        let put = run("storeput", &["-h", node.at(), key, value]);
        let stderr = String::from_utf8_lossy(&put.stderr);
        assert!(
            put.status.success(),
            "{key} through {}: {stderr}",
            node.at()
        );
        let time = began.elapsed();
        assert!(
            time < CALL_BOUND,
            "{time:?} to put {key} through {}",
            node.at()
        );
    }
}

/// Checks that the command `storeget` finds every pair through each of `nodes`, without delay.
fn check_readable(nodes: &[&NodeProcess], pairs: &[(String, String)]) {
    let mut slowest = Duration::ZERO;
    for node in nodes {
        for (key, value) in pairs {
            let began = Instant::now();
            let got = run("storeget", &["-h", node.at(), key]);
            let found = String::from_utf8_lossy(&got.stdout);
            assert_eq!(found.trim_end(), value, "{key} through {}", node.at());
            slowest = slowest.max(began.elapsed());
        }
    }
    print_time("the slowest storeget", slowest, CALL_BOUND);
    assert!(slowest < CALL_BOUND, "{slowest:?} to get a key");
}

#[test]
fn a_write_that_depends_on_a_version_is_refused_beside_legacy_nodes() {
    let legacy = LegacyNode::start_store(None);
    let node = join_store(&legacy.location, &[], &[&legacy]);
    let put = |option| run("storeput", &["-h", node.at(), option, "a", "1"]);
    let mut refused = put("--if-absent");
    eventually("the node serves", SOON, || {
        refused = put("--if-absent");
        String::from_utf8_lossy(&refused.stderr).contains("legacy nodes")
    });
    assert_eq!(refused.status.code(), Some(4));
    assert!(put("-v").status.success(), "other writes are made");
    let forget = run("storestatus", &["-h", node.at(), "--forget-directories"]);
    assert!(
        String::from_utf8_lossy(&forget.stderr).contains("is a legacy node"),
        "{forget:?}"
    );
    legacy.leave();
    eventually("the legacy node has left", SOON, || {
        run("storeput", &["-h", node.at(), "--if-absent", "b", "1"])
            .status
            .success()
    });
}

/// The pairs that a legacy node owns on the ring of `node`.
fn owned_by<'a>(
    legacy: &LegacyNode,
    node: &NodeProcess,
    pairs: &'a [(String, String)],
) -> Vec<&'a (String, String)> {
    let client = StoreClient::new(node.location.clone());
    let owner = |key: &str| client.owner(key.as_bytes()).unwrap();
    let owned = pairs
        .iter()
        .filter(|(key, _)| owner(key) == legacy.location);
    let owned: Vec<_> = owned.collect();
    assert!(!owned.is_empty(), "{} owns no key", legacy.location);
    owned
}

/// Waits until a legacy node has the pairs that it owns in its own dictionary.
fn wait_for_owned(legacy: &LegacyNode, node: &NodeProcess, pairs: &[(String, String)]) {
    for (key, value) in owned_by(legacy, node, pairs) {
        eventually(&format!("the legacy node has {key}"), SOON, || {
            legacy.value_of(key).as_deref() == Some(value.as_bytes())
        });
    }
}

#[test]
fn stores_that_join_a_legacy_store_share_its_keys_with_it() {
    let x = LegacyNode::start_store(None);
    let a = join_store(&x.location, &[], &[&x]);
    let b = join_store(&a.location, &[&a], &[&x]);
    let pairs = some_pairs();
    put_through(&[&a, &b], &pairs);
    check_readable(&[&a, &b], &pairs);
    wait_for_owned(&x, &a, &pairs);

    // A value that a client puts at the legacy node is read through our nodes.
    let (key, _) = owned_by(&x, &b, &pairs)[0];
    call(StoreSyncClient::new, &x.location, |legacy| {
        legacy.put(key.clone().into_bytes(), b"from its client".to_vec())
    })
    .unwrap();
    eventually("the legacy node has its client's value", SOON, || {
        x.value_of(key).as_deref() == Some(b"from its client")
    });
    let changed = [(key.clone(), "from its client".to_owned())];
    check_readable(&[&a, &b], &changed);

    // A key that is deleted through our nodes is not found at the legacy node either.
    assert!(run("storedel", &["-h", a.at(), key]).status.success());
    eventually("the legacy node has no value for the key", SOON, || {
        x.value_of(key).is_none_or(|value| value.is_empty())
    });
    assert_eq!(run("storeget", &["-h", b.at(), key]).status.code(), Some(1));
}

#[test]
fn a_legacy_store_that_joins_later_gets_the_keys_it_owns() {
    let a = NodeProcess::start_bootstrap("storeserver");
    let b = join_store(&a.location, &[&a], &[]);
    let pairs = some_pairs();
    put_through(&[&a, &b], &pairs);
    let x = LegacyNode::start_store(Some(&b.location));
    wait_for_rings(&[&a, &b], &[&x]);
    wait_for_owned(&x, &a, &pairs);
    check_readable(&[&a, &b], &pairs);
}

#[test]
fn a_dump_fails_beside_a_legacy_node_unless_it_may_lack_that_nodes_keys() {
    let legacy = LegacyNode::start_store(None);
    let node = join_store(&legacy.location, &[], &[&legacy]);
    put_through(&[&node], &some_pairs());
    for prefix in ["", "key"] {
        let options = ["-h", node.at(), "--prefix", prefix];
        let (status, why) = ended(&run("storedump", &options));
        assert!(status == Some(4) && why.contains("--skip-legacy"), "{why}");
        let dump = run("storedump", &[&options[..], &["--skip-legacy"]].concat());
        assert_eq!(String::from_utf8_lossy(&dump.stdout).lines().count(), 40);
    }
}
