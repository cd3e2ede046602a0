//! Tests how long nodes and clients wait when a node hangs, leaves, or starts without a peer.

use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::testing::parallel_map;

use crate::cluster::{Cluster, client, location};
use crate::kernel::{any, ms, now, one_in, sleep, up_to, wait_for_call};
use crate::run::simulate;

#[test]
fn no_write_waits_five_seconds_for_a_node_that_hangs() {
    long_test!();
    simulate(2, || {
        let cluster = Cluster::of(4, "");
        let ring = RingClient::connect(&location(2)).unwrap();
        let keys: Vec<u8> = (0..32).collect();
        let write = |key: &u8| {
            sleep(up_to(30));
            let began = now();
            match key % 2 {
                0 => ring.put(&[*key], b"value").unwrap(),
                _ => client(2).put(&[*key], b"value").unwrap(),
            }
            now() - began
        };
        parallel_map(&keys, keys.len(), write);
        cluster.stop(any(&[1, 3, 4]));
        let longest = parallel_map(&keys, keys.len(), write)
            .into_iter()
            .max()
            .unwrap();
        assert!(longest < ms(5_000), "a write took {longest:?}");
    });
}

#[test]
fn a_node_that_leaves_right_after_its_join_ends_also_while_members_restart() {
    simulate(8, || {
        let mut cluster = Cluster::of(3, "");
        client(1).put(b"key", b"value").unwrap();
        cluster.start(4);
        wait_for_call("exchange", ms(1_000));
        sleep(up_to(any(&[5, 30, 300])));
        cluster.interrupt(4);
        if one_in(2) {
            let host = any(&[1, 2, 3]);
            cluster.kill(host);
            sleep(up_to(any(&[5, 500])));
            cluster.start(host);
        }
        _ = cluster.wait_for_end(4);
        cluster.settle();
        assert_eq!(client(1).get(b"key").unwrap().unwrap(), b"value");
    });
}

#[test]
fn a_node_without_a_peer_returns_to_the_members_that_know_its_address() {
    simulate(3, || {
        let mut cluster = Cluster::of(5, "");
        client(1).put(b"key", b"value").unwrap();
        // Nobody has joined through it.
        cluster.kill(5);
        sleep(up_to(6_000));
        cluster.start_with(5, &any(&[String::new(), format!("-h {}", location(5))]));
        cluster.settle();
        assert_eq!(client(5).get(b"key").unwrap().unwrap(), b"value");
    });
}
