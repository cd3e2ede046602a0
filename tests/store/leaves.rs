//! Tests real processes that are stopped while they are leaving. The simulator covers the other cases of leaving.

use std::os::unix::process::ExitStatusExt;

use crate::common::load::machine;
use crate::common::stores::{Stores, stats};
use crate::common::{NodeProcess, SOON, eventually};
use nix::sys::signal::Signal;
use thrifty_p2p::client::StoreClient;

/// Writes this many keys through the first node.
fn put_keys(stores: &Stores, count: usize) {
    let client = &stores.clients()[0];
    let keys = (0..count).map(|index| format!("key {index}").into_bytes());
    keys.for_each(|key| client.put(&key, b"value").unwrap());
}

fn wait_until_off_the_ring(stores: &Stores, leaver: &NodeProcess) {
    eventually("the leaver is off the ring", SOON, || {
        let owner = StoreClient::new(stores.nodes[0].location.clone()).owner(b"any");
        owner.is_ok_and(|owner| owner != leaver.location)
    });
}

#[test]
fn the_last_node_of_a_host_goes_on_when_the_other_is_killed_while_it_leaves() {
    let _machine = machine();
    let mut stores = Stores::start(2, &["--replicas", "1", "--page-delay", "2000"]);
    put_keys(&stores, 100);
    let mut leaver = stores.interrupt(0);
    wait_until_off_the_ring(&stores, &leaver);
    leaver.kill();
    // One of two votes is enough only with proof that the other process has exited.
    stores.settle();
    put_keys(&stores, 100);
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
        wait_until_off_the_ring(&stores, &leaver);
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
        let status = status.unwrap();
        match signal {
            "INT" => assert_eq!(status.signal(), Some(Signal::SIGINT as i32)),
            _ => assert_eq!(status.code(), Some(130)),
        }
        leaver.wait_for(&format!(
            "exiting immediately: no other node holds the {keys} keys here"
        ));
    }
}
