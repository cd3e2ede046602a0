//! Does a node that leaves a store hand its keys over, or log which keys are lost?
//!
//! `STORE_LONG=1` runs many more rounds.

use std::thread;
use std::time::{Duration, Instant};

use crate::common::load::{
    check_large_values, finish, machine, put_large_values, rounds, run_for_a_while, start_load,
};
use crate::common::stores::{Stores, stats};
use crate::common::{NodeProcess, SOON, eventually};
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::{StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::location::Location;
use thrifty_p2p::rpc::dialer::call;
use thrifty_p2p::store::placement::{Key, NodeId, Placement};

#[test]
fn two_nodes_that_leave_at_once_lose_no_write() {
    long_test!();
    let _machine = machine();
    let mut stores = Stores::start(5, &["--replicas", "3"]);
    put_large_values(&stores);
    let load = start_load(&stores, 4);
    for round in 1..=rounds(1, 20) {
        run_for_a_while(&load);
        let mut leavers = [stores.interrupt(round * 7 % 5), stores.interrupt(round % 4)];
        run_for_a_while(&load);
        for leaver in &mut leavers {
            assert!(leaver.wait().success());
        }
        stores.settle();
        check_large_values(&stores);
        leavers.iter().for_each(|node| stores.restart(node));
        stores.settle();
    }
    finish("double leaves", load, &stores);
}

/// The locations of the owners of a key, the primary first.
fn owners(node: &Location, key: &[u8]) -> Vec<Location> {
    let topology = call(StoreSyncClient::new, node, TStoreSyncClient::topology).unwrap();
    let members = topology.members.unwrap().into_iter();
    let placement = Placement::new(members.map(|member| NodeId::try_from(member).unwrap()));
    let owners = placement.owners(Key::new(key), 3);
    owners.map(|owner| owner.location.clone()).collect()
}

#[test]
fn of_two_deletions_one_finds_the_value_while_its_primary_leaves() {
    let _machine = machine();
    let stores = Stores::start(3, &[]);
    let first = &stores.nodes[0].location;
    StoreClient::new(first.clone())
        .put(b"key", b"value")
        .unwrap();
    let owners = owners(first, b"key");
    let [leaver, next, last] = [0, 1, 2].map(|at| &stores.nodes[stores.index_of(&owners[at])]);
    let delete = |node: &NodeProcess| {
        let client = StoreClient::new(node.location.clone());
        thread::spawn(move || client.delete(b"key").unwrap())
    };
    let has_copy = |node: &NodeProcess| {
        let held = call(StoreSyncClient::new, &node.location, |node| {
            node.held_copy(b"key".to_vec())
        });
        held.is_ok_and(|held| held.is_finished == Some(false))
    };
    // Both deletions wait for this owner.
    last.signal("STOP");
    let one = delete(leaver);
    eventually("the leaver deletes the key", SOON, || has_copy(next));
    leaver.signal("INT");
    eventually("another node is the primary", SOON, || {
        call(
            StoreSyncClient::new,
            &next.location,
            TStoreSyncClient::topology,
        )
        .is_ok_and(|topology| topology.members.is_some_and(|members| members.len() == 2))
    });
    let other = delete(next);
    // It may also wait for the first one.
    let until = Instant::now() + Duration::from_millis(500);
    while !has_copy(leaver) && Instant::now() < until {
        thread::yield_now();
    }
    last.signal("CONT");
    let found = [one, other].map(|deletion| deletion.join().unwrap());
    assert_eq!(found, [true, false], "what each deletion has found");
}

#[test]
fn with_stop_a_node_leaves_although_that_takes_longer_than_it_may_serve_without_the_others() {
    long_test!();
    let slow = ["--on-split=stop", "--page-delay=400"];
    let mut stores = Stores::start(4, &slow);
    put_large_values(&stores);
    let load = start_load(&stores, 2);
    run_for_a_while(&load);
    for _ in 0..2 {
        assert!(stores.interrupt(1).wait().success());
        stores.settle();
        check_large_values(&stores);
    }
    finish("leaves", load, &stores);
}

/// Writes this many keys through the first node.
fn put_keys(stores: &Stores, count: usize) {
    let client = &stores.clients()[0];
    let keys = (0..count).map(|index| format!("key {index}").into_bytes());
    keys.for_each(|key| client.put(&key, b"value").unwrap());
}

#[test]
fn the_last_node_logs_how_many_keys_end_with_it() {
    let _machine = machine();
    let mut stores = Stores::start(2, &[]);
    put_keys(&stores, 17);
    assert!(stores.interrupt(0).wait().success());
    stores.settle();
    let mut last = stores.interrupt(0);
    assert!(last.wait().success());
    last.wait_for("lost with it: 17 keys");
}

/// A node that is leaving and whose only successor was killed during the handoff. Returns the
/// location of that successor too.
fn leaver_without_successor() -> (Stores, NodeProcess, Location) {
    let mut stores = Stores::start(2, &["--replicas", "1", "--page-delay", "2000"]);
    put_keys(&stores, 100);
    let leaver = stores.nodes.remove(1);
    leaver.signal("INT");
    leaver.wait_for("handoff: ");
    let successor = stores.kill(0).location.clone();
    (stores, leaver, successor)
}

#[test]
fn a_leaver_whose_only_successor_is_killed_logs_how_many_keys_end_with_it() {
    let _machine = machine();
    let (_, mut leaver, _) = leaver_without_successor();
    assert!(leaver.wait().success());
    leaver.wait_for("lost with it: ");
}

#[test]
fn a_node_whose_only_peer_is_leaving_does_not_join_and_logs_why() {
    let _machine = machine();
    let (stores, mut leaver, successor) = leaver_without_successor();
    leaver.wait_for(&format!("removed {successor}"));
    let mut joiner = stores.spawn("0", leaver.at());
    assert_eq!(joiner.wait().code(), Some(3));
    joiner.wait_for(&format!("{} is leaving its network", leaver.location));
    assert!(leaver.wait().success());
    leaver.wait_for("lost with it: ");
}

#[test]
fn a_second_signal_ends_a_node_at_once_and_logs_what_is_at_risk() {
    let _machine = machine();
    for signal in ["INT", "TERM"] {
        let mut stores = Stores::start(2, &["--replicas", "1", "--page-delay", "2000"]);
        put_keys(&stores, 100);
        let keys = stats(&stores.nodes[0].location).unwrap().keys.unwrap();
        let mut leaver = stores.interrupt(0);
        leaver.wait_for("repeat the signal to exit immediately");
        eventually("the leaver is off the ring", SOON, || {
            let owner = StoreClient::new(stores.nodes[0].location.clone()).owner(b"any");
            owner.is_ok_and(|owner| owner != leaver.location)
        });
        let mut status = None;
        eventually(
            "a signal half a second after the first ends it",
            SOON,
            || {
                status = leaver.try_wait();
                if status.is_none() {
                    leaver.signal(signal);
                }
                status.is_some()
            },
        );
        assert_eq!(status.and_then(|status| status.code()), Some(130));
        leaver.wait_for(&format!(
            "ended at once: no other node holds the {keys} keys here"
        ));
    }
}
