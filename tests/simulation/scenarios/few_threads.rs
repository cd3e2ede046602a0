//! Tests nodes whose clients ask for more threads than their hosts allow. The kernel fails a scenario in which a node
//! exceeds the limit.

use std::io::Write;

use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::locator::{TBaseSyncClient, TLocatorSyncClient};
use thrifty_p2p::refusal::RefusalKind;
use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use super::redis::connect;
use super::redis::resp::Resp;
use super::redis_crowds::{cluster_of, together};
use crate::cluster::{Cluster, call, client, location};
use crate::kernel::{Host, Link, address_of, eventually, limit_threads, ms, now, sleep, up_to};
use crate::run::simulate;
use crate::scene::owners;

const THREADS: usize = 128;
const CLIENTS: usize = 150;

fn limited_cluster(nodes: Host, more: &str) -> Cluster {
    limit_threads(1, THREADS);
    cluster_of(nodes, more)
}

/// Returns the keys whose primary among three nodes is `host`.
fn keys_at(host: Host) -> impl Iterator<Item = String> {
    let keys = (0..).map(|number| format!("key{number}"));
    keys.filter(move |key| owners::<3>(key)[0] == host)
}

#[test]
fn a_node_serves_writes_and_keeps_its_watchers_while_it_refuses_more() {
    simulate(2, || {
        let _cluster = limited_cluster(3, "");
        let key = keys_at(1).next().unwrap();
        together(CLIENTS, |number| {
            sleep(ms(20 * number as u64));
            if number % 10 == 9 {
                return client(1).put(b"other", b"").map(drop).unwrap();
            }
            if let Err(e) = call(1, |node| node.wait_for_change(key.clone().into(), 0, 2_500)) {
                assert_eq!(e.refusal_kind(), Some(RefusalKind::OverLimit), "{e}");
            }
        });
    });
}

#[test]
fn a_failover_ends_although_more_clients_wait_for_it_than_a_node_has_threads() {
    simulate(2, || {
        let cluster = limited_cluster(3, "--replicas 2");
        let keys = Vec::from_iter(keys_at(3).take(2 * CLIENTS));
        cluster.stop(3);
        let deadline = now() + ms(20_000);
        together(keys.len(), |number| {
            let key = &keys[number];
            sleep(up_to(3_000));
            let is_served = || match number % 6 {
                0 => call(1, |node| node.fetch(key.clone().into())).is_ok(),
                1 => call(1, |node| node.write(key.clone().into(), Vec::new())).is_ok(),
                2 => call(1, |node| node.fetch_many(vec![key.clone().into()])).is_ok(),
                3 => !Resp::new(&connect(1))
                    .call(&format!("GET {key}"))
                    .starts_with('-'),
                4 => Resp::new(&connect(1)).call(&format!("SET {key} x")) == "+OK",
                _ => Resp::new(&connect(1))
                    .call(&format!("APPEND {key} x"))
                    .starts_with(':'),
            };
            while !is_served() {
                assert!(now() < deadline, "client {number} was never served");
                sleep(up_to(1_000));
            }
        });
        cluster.settle_among(&[1, 2]);
    });
}

#[test]
fn prefixes_for_which_a_grown_cluster_leaves_no_threads_are_refused() {
    simulate(1, || {
        let mut cluster = limited_cluster(1, "");
        let is_watched = |prefix: &u8| {
            call(1, |node| node.wait_for_prefix(vec![*prefix], Vec::new(), 0)).is_ok()
        };
        assert_eq!((0..9).filter(is_watched).count(), 3);
        cluster.start(2);
        cluster.start(3);
        cluster.settle();
        assert!(eventually(ms(9_000), || (0..9).filter(is_watched).count() == 2));
    });
}

#[test]
fn clients_that_outnumber_the_threads_take_turns_and_every_first_call_is_answered() {
    simulate(2, || {
        let _cluster = limited_cluster(3, "");
        together(CLIENTS, |number| {
            for _ in 0..3 {
                call(1, |node| node.write(vec![number as u8], Vec::new())).unwrap();
            }
        });
    });
}

#[test]
fn members_that_connect_at_once_cut_off_no_call_of_a_client() {
    const WRITERS: usize = 50;
    const MEMBER_CONNECTIONS: usize = 7;
    simulate(2, || {
        let cluster = limited_cluster(3, "");
        let keys = Vec::from_iter(keys_at(1).take(WRITERS));
        cluster.spoil(&[1], &[2, 3], Link::DelaysCalls("replicate", ms(500)));
        together(WRITERS + MEMBER_CONNECTIONS, |number| {
            if let Some(key) = keys.get(number) {
                call(1, |node| node.write(key.clone().into(), Vec::new())).unwrap();
            } else {
                sleep(ms(200));
                call(1, |node| node.ping().map(|()| sleep(ms(50)))).unwrap();
            }
        });
    });
}

#[test]
fn a_health_probe_overtakes_the_clients_that_wait_for_a_thread() {
    simulate(2, || {
        let _cluster = limited_cluster(3, "");
        let address = (address_of(1), location(1).port()).into();
        let _stalled = together(CLIENTS, |_| {
            let stream = TcpStream::connect_timeout(&address, ms(1_000)).unwrap();
            (&stream)
                .write_all(b"\x80\x01\0\x01\0\0\0\x05fetch")
                .unwrap();
            stream
        });
        for _ in 0..10 {
            sleep(ms(300));
            let began = now();
            call(1, |node| {
                node.ping().and_then(|()| node.health_probe(Vec::new()))
            })
            .unwrap();
            assert!(now() - began < ms(500));
        }
        client(1).put(b"key", b"").unwrap();
    });
}
