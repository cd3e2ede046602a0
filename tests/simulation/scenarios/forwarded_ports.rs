//! Tests clients and nodes behind a gateway, whose addresses differ from those that the members advertise.

use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use thrifty_p2p::client::{RingClient, StoreClient};
use thrifty_p2p::locator::TLocatorSyncClient;
use thrifty_p2p::testing::bulk;
use thrifty_p2p::testing::sys::simulated::net::{TcpStream, listen};
use thrifty_p2p::testing::sys::simulated::thread;

use super::redis_crowds::together;
use crate::cluster::{Cluster, call, location};
use crate::kernel::Link::{DelaysCalls, Drops, Rejects};
use crate::kernel::{self, Host, address_of, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::next_call;

/// The host whose port is forwarded.
const GATEWAY: Host = 9;

/// Forwards each connection to the gateway to the next of `nodes`.
fn forward(nodes: &'static [Host]) {
    let address = |host| (address_of(host), location(host).port()).into();
    kernel::start(GATEWAY, move || {
        let listener = listen(address(GATEWAY)).unwrap();
        for node in nodes.iter().cycle() {
            let near = Arc::new(listener.accept().unwrap().0);
            let Ok(far) = TcpStream::connect_timeout(&address(*node), ms(1_000)) else {
                continue;
            };
            let far = Arc::new(far);
            for (from, to) in [(near.clone(), far.clone()), (far, near)] {
                let copy = move || {
                    // Either side may close or reset its connection.
                    let _ = io::copy(&mut &*from, &mut &*to);
                    let _ = to.shutdown(Shutdown::Both);
                };
                thread::Builder::new().spawn(copy).unwrap();
            }
        }
    });
    sleep(ms(10));
}

/// Returns the sorted lines of a dump in which every key has this value.
fn lines(value: &str) -> String {
    (10..70).map(|key| format!("{key}\t{value}\n")).collect()
}

fn sorted(dump: &[u8]) -> String {
    let mut lines: Vec<&str> = str::from_utf8(dump)
        .unwrap()
        .split_inclusive('\n')
        .collect();
    lines.sort_unstable();
    lines.concat()
}

#[test]
fn every_operation_works_through_the_only_address_that_the_client_reaches() {
    simulate_seeds(4, |seed| {
        let cluster = Cluster::of(4, "");
        let link = [Drops, Rejects][seed as usize % 2];
        let (peer, hidden) = [(GATEWAY, &[1, 2, 3, 4][..]), (1, &[2, 3, 4])][seed as usize / 2 % 2];
        forward(&[1, 2, 3]);
        cluster.spoil(&[kernel::host()], hidden, link);
        let start = now();
        let ring = RingClient::connect(&location(peer)).unwrap();
        let pairs = lines("a") + "@db-k7q2x9vw4m/1/key\tin another database\n";
        bulk::load(&ring, pairs.as_bytes()).unwrap();
        assert_eq!(sorted(&bulk::dump(&ring, b"").unwrap()), pairs);
        assert_eq!(ring.count(b"1").unwrap(), 10);
        let page = ring.list(b"2", b"", 3).unwrap();
        assert_eq!((page.keys.len(), page.cursor), (3, Some(b"23".to_vec())));
        assert!(now() - start < ms(2_000), "{:?}", now() - start);
    });
}

#[test]
fn a_client_that_relays_rarely_tries_the_members_and_returns_to_them_when_it_can() {
    long_test!();
    simulate(1, || {
        let cluster = Cluster::of(3, "");
        forward(&[1]);
        cluster.spoil(&[kernel::host()], &[1, 2, 3], Drops);
        let ring = RingClient::connect(&location(GATEWAY)).unwrap();
        let mut waited = Duration::ZERO;
        for key in 10..70 {
            sleep(ms(1_000));
            let start = now();
            kernel::without_late_packets(|| ring.get(key.to_string().as_bytes()).unwrap());
            waited += now() - start;
        }
        assert!(waited < ms(2_000), "{waited:?}");
        cluster.heal();
        sleep(ms(31_000));
        assert!(ring.primary(b"10").is_some(), "the client still relays");
    });
}

#[test]
fn a_dump_that_loses_its_direct_links_halfway_has_every_key_once() {
    simulate(1, || {
        let (cluster, lines) = (Cluster::of(3, "--replicas 1"), lines(&"v".repeat(60_000)));
        let ring = RingClient::connect(&location(1)).unwrap();
        bulk::load(&ring, lines.as_bytes()).unwrap();
        cluster.spoil(&[kernel::host()], &[1], DelaysCalls("scan", ms(200)));
        together(2, |number| {
            if number == 0 {
                return assert!(sorted(&bulk::dump(&ring, b"").unwrap()) == lines);
            }
            next_call("scan");
            sleep(ms(100));
            cluster.spoil(&[kernel::host()], &[2, 3], Rejects);
        });
        assert!(ring.primary(b"10").is_none(), "the dump had only one chunk");
    });
}

#[test]
fn a_client_behind_a_load_balancer_leaves_a_node_that_does_not_serve() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        forward(&[1, 2, 3]);
        cluster.spoil(&[kernel::host()], &[1, 2, 3], Rejects);
        let rings = [(); 3].map(|()| RingClient::connect(&location(GATEWAY)).unwrap());
        let stores = [(); 3].map(|()| StoreClient::new(location(GATEWAY)));
        for (ring, store) in rings.iter().zip(&stores) {
            ring.put(b"a", b"").unwrap();
            store.get(b"a").unwrap();
            store.get(b"a").unwrap();
        }
        cluster.split(&[1], Drops);
        sleep(ms(8_000));
        for (ring, store) in rings.iter().zip(&stores) {
            ring.put(b"a", b"").unwrap();
            // This client has one address, so it reports the refusal. Its next call makes a new connection.
            store.get(b"a").or_else(|_| store.get(b"a")).unwrap();
        }
    });
}

#[test]
fn a_node_pings_another_address_than_the_callers_only_once_a_joiner_has_answered_there() {
    simulate(2, || {
        let mut cluster = Cluster::of(2, "");
        forward(&[3]);
        let ping = || call(1, |node| node.ping_req((&location(GATEWAY)).into()));
        assert!(ping().is_err_and(|e| e.is_denied()));
        let advertised = address_of(GATEWAY);
        cluster.start_with(3, &format!("-h {} --advertise {advertised}", location(1)));
        cluster.settle_among(&[1, 2, GATEWAY]);
        assert!(ping().unwrap());
    });
}
