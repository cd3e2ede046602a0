//! Tests transfers over slow links, which may take long but must make progress.

use std::io::{Read, Write};

use thrifty_p2p::client::RingClient;
use thrifty_p2p::protocol::placement::Key;
use thrifty_p2p::testing::bulk;
use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use super::redis::connect;
use super::redis::resp::Resp;
use super::redis_crowds::cluster_of;
use crate::cluster::{Cluster, client, location};
use crate::kernel::NetworkFault::Bandwidth;
use crate::kernel::{self, address_of, ms, now, sleep};
use crate::run::simulate;
use crate::scene::{NO_REPLICATION, owners};

const MEGABYTE: usize = 1_000_000;

/// Limits the link of the client's host to this many bytes per second.
fn slow_down(speed: u32) {
    kernel::set_interface(kernel::host(), Some(Bandwidth(speed)));
}

#[test]
fn a_reply_may_take_longer_than_every_timeout_while_it_keeps_arriving() {
    simulate(1, || {
        Cluster::of(2, "");
        let (ring, value) = (
            RingClient::connect(&location(1)).unwrap(),
            vec![b'v'; MEGABYTE],
        );
        ring.put(b"large", &value).unwrap();
        slow_down(30_000);
        assert!(ring.get(b"large").unwrap() == Some(value.clone()));
        assert!(client(1).get(b"large").unwrap() == Some(value));
        let start = now();
        let lines = bulk::dump(&ring, b"").unwrap();
        assert_eq!(lines.len(), "large\t\n".len() + MEGABYTE);
        assert!(now() - start < ms(40_000), "the value was sent twice");
    });
}

#[test]
fn a_batch_that_stalls_is_closed_after_one_message_timeout() {
    simulate(2, || {
        Cluster::of(1, "");
        // A list of one write, whose key is to have a megabyte.
        let head = b"\x80\x01\0\x01\0\0\0\x10write_as_primary\0\0\0\0\x0f\0\x01\x0c\0\0\0\x01\x0b\0\x01\0\x10\0\0";
        let address = (address_of(1), location(1).port()).into();
        for sent in [200, 70_000, 600_000] {
            let mut stream = &TcpStream::connect_timeout(&address, ms(1_000)).unwrap();
            stream.set_read_timeout(Some(ms(60_000))).unwrap();
            stream
                .write_all(&[&head[..], &vec![b'k'; sent]].concat())
                .unwrap();
            let start = now();
            stream.read_to_end(&mut Vec::new()).unwrap();
            let waited = now() - start;
            assert!(
                (ms(19_000)..ms(25_000)).contains(&waited),
                "{sent} bytes: {waited:?}"
            );
        }
    });
}

#[test]
fn many_writes_cross_a_link_that_takes_longer_than_a_write_lives() {
    simulate(1, || {
        Cluster::of(3, "");
        let ring = RingClient::connect(&location(1)).unwrap();
        let keys: Vec<String> = (0..150).map(|number| format!("key{number}")).collect();
        let value = vec![0; 10_000];
        let mut writes = Vec::new();
        for key in &keys {
            writes.push((Key::new(key.as_bytes()), Some(value[..].into())));
        }
        slow_down(50_000);
        let start = now();
        ring.write_many(&writes).unwrap();
        assert!(now() - start < ms(36_000), "writes were sent twice");
    });
}

#[test]
fn a_large_write_is_not_cut_off_while_it_makes_progress() {
    simulate(1, || {
        Cluster::of(2, "--message-timeout 2");
        let ring = RingClient::connect(&location(1)).unwrap();
        slow_down(100_000);
        let start = now();
        ring.put(b"large", &vec![0; MEGABYTE]).unwrap();
        assert!(now() - start < ms(11_000), "the value was sent twice");
    });
}

/// Returns the reply to an `MSET` of keys that have the same replicas, which is sent to their primary of two nodes.
fn set_many(keys: usize, value: &str) -> String {
    let key = |number: usize| format!("{number:032x}");
    let pairs = String::from_iter((0..keys).map(|number| format!(" {} {value}", key(number))));
    let [primary, _] = owners(&key(0));
    let stream = connect(primary);
    stream.set_read_timeout(Some(ms(60_000))).unwrap();
    Resp::new(&stream).call(&format!("MSET{pairs}"))
}

#[test]
fn writes_reach_a_replica_that_needs_longer_for_a_full_message_than_a_call_may_take() {
    simulate(2, || {
        cluster_of(2, "");
        kernel::set_interface(2, Some(Bandwidth(120_000)));
        assert_eq!(set_many(50, &"v".repeat(5_000)), "+OK");
    });
}

#[test]
fn the_messages_for_a_slow_replica_stay_small_after_it_has_answered_one() {
    simulate(2, || {
        cluster_of(2, "");
        kernel::set_interface(2, Some(Bandwidth(90_000)));
        assert_eq!(set_many(70, &"v".repeat(5_000)), "+OK");
    });
}

#[test]
fn a_command_with_many_keys_may_take_longer_than_a_write_lives() {
    simulate(2, || {
        // A message that is late would be sent again, and the intents of the first keys would expire meanwhile.
        kernel::end_random_delays();
        cluster_of(2, "");
        kernel::set_interface(2, Some(Bandwidth(250_000)));
        let start = now();
        assert_eq!(set_many(4_000, &"v".repeat(500)), "+OK");
        assert!(now() - start > ms(10_000));
    });
}

#[test]
fn a_command_with_many_keys_ends_at_its_first_timeout() {
    long_test!();
    simulate(2, || {
        cluster_of(2, "").split(&[1], NO_REPLICATION);
        let (start, reply) = (now(), set_many(3_000, "v"));
        assert!(
            reply.starts_with('-') && now() - start < ms(15_000),
            "{reply}"
        );
    });
}

#[test]
fn a_node_joins_over_a_link_on_which_a_page_takes_longer_than_its_timeout() {
    simulate(1, || {
        let mut cluster = Cluster::of(1, "");
        client(1).put(b"large", &vec![0; 4 * MEGABYTE]).unwrap();
        kernel::set_interface(2, Some(Bandwidth(300_000)));
        cluster.start(2);
        cluster.settle();
        cluster.assert_replicated(&["large".to_owned()]);
    });
}

#[test]
fn a_node_closes_a_connection_on_which_a_request_only_trickles() {
    simulate(1, || {
        Cluster::of(1, "--message-timeout 5");
        let address = (address_of(1), location(1).port()).into();
        let mut stream = &TcpStream::connect_timeout(&address, ms(1_000)).unwrap();
        // This is the start of a `get` with a key of 8 MiB. A fast start must not pay for the rest.
        stream
            .write_all(b"\x80\x01\0\x01\0\0\0\x03get\0\0\0\x01\x0b\0\x01\0\x80\0\0")
            .unwrap();
        stream.write_all(&vec![0; MEGABYTE]).unwrap();
        let start = now();
        while stream.write_all(&[0; 1_000]).is_ok() {
            assert!(now() - start < ms(12_000), "the connection is still open");
            sleep(ms(1_000));
        }
    });
}
