//! Tests what happens when a node is out of service and the members that hold the writes it missed leave or crash.

use std::io::{Read, Write};

use thrifty_p2p::diststore::{Phase, StoreSyncClient};
use thrifty_p2p::locator::TLocatorSyncClient;
use thrifty_p2p::rpc::dialer::{Dialer, Timeouts};
use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use super::outages::verdict;
use crate::cluster::{Cluster, call, client, location, stats};
use crate::defect::Defect;
use crate::kernel::{
    Firewall, Host, Link, NetworkFault, Trap, address_of, any, eventually, ms, sleep, up_to,
};
use crate::run::{simulate, simulate_seeds, simulate_timed};
use crate::scene::hold_notices;
use crate::story::has_logged;

pub const OUT: Host = 3;

/// Returns a cluster of three in which the node `OUT` is out of service, and has missed a write and a deletion.
/// It got the old values by a rebalance if the cluster `began_with` two nodes, and as pending writes otherwise.
pub fn with_outdated_node(options: &str, began_with: Host) -> Cluster {
    let mut cluster = Cluster::of(began_with, options);
    let _no_notices = [1, 2].map(hold_notices);
    for key in ["kept", "changed", "deleted"] {
        client(1).put(key.as_bytes(), b"old").unwrap();
    }
    if began_with < OUT {
        cluster.start(OUT);
        cluster.settle();
    }
    Defect::Network(NetworkFault::ClosedPort(Firewall::Drops)).inflict(&cluster, OUT);
    let is_out = eventually(ms(30_000), || {
        _ = client(1).put(b"load", b"");
        has_logged(OUT, "this node is out of service")
    });
    assert!(is_out);
    client(1).put(b"changed", b"new").unwrap();
    client(1).delete(b"deleted").unwrap();
    sleep(ms(5_000));
    cluster
}

fn values_at(host: Host) -> [Option<String>; 3] {
    let get = |key: &str| client(host).get(key.as_bytes()).unwrap();
    ["kept", "changed", "deleted"].map(|key| get(key).map(|it| String::from_utf8(it).unwrap()))
}

pub fn assert_current(host: Host) {
    let current = [Some("old".into()), Some("new".into()), None];
    assert_eq!(values_at(host), current);
}

/// Checks for a while that no running node serves a read or calls itself settled.
fn assert_nobody_serves(cluster: &Cluster) {
    for _ in 0..2 {
        for host in cluster.running() {
            assert!(client(host).get(b"changed").is_err(), ".{host} serves");
            assert_ne!(stats(host).unwrap().phase, Some(Phase::SETTLED));
        }
    }
}

/// Returns the running nodes to which a load balancer would send requests.
fn balanced_hosts(cluster: &Cluster) -> Vec<Host> {
    let passes_check = |host: &Host| {
        let address = (address_of(*host), 8800).into();
        let mut stream = &TcpStream::connect_timeout(&address, ms(1_000)).unwrap();
        let request = b"GET /servingz HTTP/1.1\r\nHost: node\r\n\r\n";
        stream.write_all(request).unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        &status == b"HTTP/1.1 200"
    };
    cluster.running().into_iter().filter(passes_check).collect()
}

#[test]
fn the_last_members_to_leave_hand_their_keys_to_a_node_on_probation() {
    simulate_seeds(4, |seed| {
        let disk = ["", "--data"][seed as usize / 2 % 2];
        let mut cluster = with_outdated_node(disk, 3);
        Defect::repair(&cluster, OUT);
        if seed % 2 == 0 {
            cluster.leave(1);
        } else {
            cluster.interrupt(1);
            sleep(up_to(any(&[1, 100])));
        }
        cluster.leave(2);
        assert_eq!(cluster.wait_for_end(1), 0);
        // With directories, the members keep their keys, and one disk never serves alone.
        if disk.is_empty() {
            cluster.settle();
            assert_current(OUT);
        } else {
            sleep(ms(10_000));
            assert_nobody_serves(&cluster);
        }
        cluster.start(1);
        cluster.start(2);
        cluster.settle();
        assert_current(1);
    });
}

#[test]
fn the_last_member_fails_in_time_if_the_recalled_node_cannot_take_its_keys() {
    simulate(2, || {
        let cluster = with_outdated_node("", 3);
        cluster.leave(1);
        cluster.stop(OUT);
        cluster.interrupt(2);
        assert_eq!(cluster.wait_for_end(2), 4);
    });
}

#[test]
fn a_node_that_has_missed_writes_serves_them_to_nobody_until_an_operator_decides() {
    long_test!();
    simulate_seeds(8, |seed| {
        // Otherwise the empty nodes meet each other while the node is still faulty.
        let is_repaired_first = seed % 2 == 0;
        let began_with = if is_repaired_first { 2 } else { 3 };
        let mut cluster = with_outdated_node("", began_with);
        cluster.kill(1);
        cluster.kill(2);
        if is_repaired_first {
            Defect::repair(&cluster, OUT);
        }
        cluster.start_with(1, &format!("-h {}", location(OUT)));
        cluster.start(2);
        sleep(ms(5_000));
        Defect::repair(&cluster, OUT);
        sleep(ms(20_000));
        assert_nobody_serves(&cluster);

        let keeps_its_keys = seed / 2 % 2 == 0;
        if !keeps_its_keys {
            cluster.kill(OUT);
            cluster.start(OUT);
        }
        cluster.declare_gone(1);
        if seed / 4 % 2 == 0 {
            cluster.declare_gone(2);
        } else {
            // The vote can overtake the declaration on its way to the other nodes.
            assert!(call(1, |node| node.declare_gone((&location(2)).into())).unwrap());
        }
        cluster.settle();
        let expected = keeps_its_keys.then(|| "old".to_owned());
        assert_eq!(values_at(1), [(); 3].map(|()| expected.clone()));
    });
}

#[test]
fn an_empty_node_that_is_forced_does_not_make_an_outdated_node_serve() {
    simulate(1, || {
        let mut cluster = with_outdated_node("--data --cluster-size 1", 3);
        cluster.kill(1);
        cluster.kill(2);
        Defect::repair(&cluster, OUT);
        cluster.start_with(4, &format!("--force-bootstrap -h {}", location(OUT)));
        sleep(ms(20_000));
        assert_nobody_serves(&cluster);
        cluster.start(1);
        cluster.start(2);
        cluster.settle();
        assert_current(OUT);
    });
}

#[test]
fn no_node_asks_for_requests_while_the_only_keys_are_outdated() {
    simulate(2, || {
        let mut cluster = with_outdated_node("--http 0.0.0.0:8800", 3);
        cluster.kill(1);
        cluster.kill(2);
        Defect::repair(&cluster, OUT);
        cluster.start(1);
        cluster.start(2);
        sleep(ms(20_000));
        assert!(balanced_hosts(&cluster).is_empty());

        cluster.declare_gone(1);
        cluster.declare_gone(2);
        cluster.settle();
        assert_eq!(balanced_hosts(&cluster), [1, 2, OUT]);
    });
}

#[test]
fn a_node_that_has_missed_writes_gets_them_from_members_that_restart_from_disk() {
    long_test!();
    simulate_seeds(2, |seed| {
        let mut cluster = with_outdated_node("--data", 3);
        cluster.kill(1);
        cluster.kill(2);
        Defect::repair(&cluster, OUT);
        cluster.start(1);
        sleep(ms([0, 10_000][seed as usize % 2]));
        cluster.start(2);
        cluster.settle();
        assert_current(OUT);
    });
}

/// A joiner that took the node for a crashed one, however briefly, could start an empty store with another joiner.
#[test]
fn a_joiner_learns_in_one_step_that_a_member_is_down_and_that_it_is_out_of_service() {
    long_test!();
    simulate_timed(1, || {
        let mut cluster = with_outdated_node("", 3);
        (1..=2).for_each(|host| cluster.kill(host));
        Defect::repair(&cluster, OUT);
        cluster.spoil(&[OUT], &[4], Link::DelaysCalls("exchange", ms(5_000)));
        let first_exchange = Trap::set(4, "caller", "shared::State");
        cluster.start(4);
        first_exchange.catch();
        let record = || {
            let timeouts = Timeouts {
                connect: ms(10),
                reply: ms(10),
            };
            let gossip = Dialer::default().call_with_timeouts(
                timeouts,
                StoreSyncClient::new,
                &location(4),
                |node| node.members(),
            );
            let mut members = gossip.ok()?.members?.into_iter();
            members.find(|member| member.location == Some((&location(OUT)).into()))
        };
        let first_record = (0..1_000).find_map(|_| {
            if first_exchange.has_caught() {
                first_exchange.step(1);
            }
            record()
        });
        assert!(first_record.unwrap().fault.is_some());
    });
}

#[test]
fn the_status_of_a_node_that_is_out_of_service_names_the_members_that_have_just_died() {
    long_test!();
    simulate(2, || {
        let mut cluster = with_outdated_node("--data", 3);
        (1..=2).for_each(|host| cluster.cut_power(host));
        Defect::repair(&cluster, OUT);
        let (verdict, names) = (verdict(OUT), format!("{}, {}", location(1), location(2)));
        assert!(
            verdict.contains(&format!("restart or reconnect {names}")),
            "{verdict}"
        );
        (1..=2).for_each(|host| cluster.start(host));
        cluster.settle();
        assert_current(OUT);
    });
}
