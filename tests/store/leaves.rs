//! Tests that a second signal stops a real process that is leaving. The simulator covers the other cases of leaving.

use std::os::unix::process::ExitStatusExt;

use crate::common::load::machine;
use crate::common::stores::{Stores, stats};
use crate::common::{SOON, eventually};
use nix::sys::signal::Signal;
use thrifty_p2p::client::StoreClient;

/// Writes this many keys through the first node.
fn put_keys(stores: &Stores, count: usize) {
    let client = &stores.clients()[0];
    let keys = (0..count).map(|index| format!("key {index}").into_bytes());
    keys.for_each(|key| client.put(&key, b"value").unwrap());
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
