//! Tests wall clocks that are wrong or jump, in every role, and machines that sleep.

use std::time::Duration;

use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::locator::TLocatorSyncClient;
use thrifty_p2p::protocol::placement::Key;

use crate::cluster::{Cluster, call, client, location};
use crate::kernel::{self, Host, Link, any, eventually, ms, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::story::has_logged;

const HOUR: i64 = 3_600_000;
/// By how much a clock is wrong, and how a node says that.
const ERRORS: [(i64, &str); 3] = [
    (HOUR, "1 hour"),
    (48 * HOUR, "2 days"),
    (87_660 * HOUR, "10 years"),
];
/// Longer than any run, and shorter than any error.
const TTL: Duration = ms(1_800_000);
const KEYS: [&[u8]; 6] = [b"a", b"b", b"c", b"d", b"e", b"f"];

#[derive(Clone, Copy, PartialEq)]
enum Role {
    First,
    Newcomer,
    Primary,
    Replica,
    Client,
}

fn write(host: Host, value: &[u8]) {
    let client = client(host);
    for key in KEYS {
        client.put_expiring(key, value, TTL, None).unwrap();
    }
}

fn check(host: Host, value: &[u8]) {
    let client = client(host);
    for key in KEYS {
        assert_eq!(
            client.get(key).unwrap().as_deref(),
            Some(value),
            "{}",
            Key::new(key)
        );
    }
}

fn any_error() -> i64 {
    any(&[1, -1]) * any(&ERRORS).0
}

#[test]
fn no_clock_at_any_role_costs_a_value_or_changes_its_time_to_live() {
    use Role::*;
    simulate_seeds(30, |seed| {
        let role = [First, Newcomer, Primary, Replica, Client][seed as usize % 5];
        let (error, amount) = ERRORS[seed as usize % 3];
        let (sign, direction) = [(1, "ahead of"), (-1, "behind")][seed as usize % 2];
        let host = match role {
            Client => kernel::host(),
            First => 1,
            Primary | Replica => 2,
            Newcomer => 3,
        };
        let mut cluster = Cluster::new("");
        cluster.set_clock(host, sign * error);
        cluster.start(1);
        cluster.settle();
        write(1, b"first");
        cluster.start(2);
        cluster.start(3);
        cluster.settle();
        check(3, b"first");
        let sentence = format!("your clock is {amount} {direction} ");
        assert!(role == Client || eventually(ms(3_000), || has_logged(host, &sentence)));

        let ring = RingClient::connect(&location(1)).unwrap();
        let mut names = (0..).map(|number| format!("lock{number}").into_bytes());
        let fits = |key: &Vec<u8>| {
            role == Client || (ring.primary(key) == Some(location(host))) != (role == Replica)
        };
        let lock = names.find(fits).unwrap();
        ring.put_expiring(&lock, b"held", ms(1_500)).unwrap();
        // The clock steps by its error: of the two runs with that error, once each way.
        cluster.set_clock(host, 0);
        sleep(ms(1_200));
        assert!(ring.get(&lock).unwrap().is_some(), "it expires early");
        sleep(ms(400));
        assert!(ring.get(&lock).unwrap().is_none(), "it outlives its time");

        cluster.set_clock(host, -sign * error);
        write(2, b"second");
        let leaver = host.max(1);
        cluster.leave(leaver);
        cluster.start(leaver);
        cluster.settle();
        check(leaver, b"second");
    });
}

#[test]
fn a_network_is_restored_whole_if_one_clock_has_not_jumped_forward() {
    simulate(3, || {
        let mut cluster = Cluster::new("--data --replicas 1");
        let before = [1, 2, 3].map(|host| (host, any(&[0, any_error()])));
        for (host, error) in before {
            cluster.set_clock(host, error);
            cluster.start(host);
        }
        cluster.settle();
        write(1, b"value");
        (1..=3).for_each(|host| cluster.cut_power(host));
        let sound = any(&[1, 2, 3]);
        for (host, error) in before {
            let limit = if host == sound { 0 } else { i64::MAX };
            cluster.set_clock(host, error + any_error().min(limit));
            sleep(any(&[ms(0), up_to(1_000)]));
            cluster.start_with(host, "");
        }
        cluster.settle();
        check(sound, b"value");
    });
}

#[test]
fn a_machine_that_slept_has_no_old_value() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        write(1, b"old");
        kernel::start(100, || write(1, b"new"));
        cluster.suspend(3, ms(7_000) + up_to(3_000));
        check(3, b"new");
        cluster.settle();
    });
}

#[test]
fn a_node_leaves_and_returns_after_all_clocks_have_stepped() {
    simulate(1, || {
        let mut cluster = Cluster::of(3, "--replicas 1");
        for error in [-ERRORS[1].0, ERRORS[2].0] {
            write(1, &error.to_be_bytes());
            (1..=3).for_each(|host| cluster.set_clock(host, error));
            cluster.leave(2);
            cluster.start(2);
            cluster.settle();
            check(2, &error.to_be_bytes());
        }
    });
}

/// The network settles, and the record of the first node has not kept a time that is hours ahead.
fn assert_settles_in_time(cluster: &Cluster) {
    cluster.settle();
    let (gossip, clock) = call(1, |node| Ok((node.members()?, node.network_time()?))).unwrap();
    for member in gossip.members.unwrap() {
        assert!(
            member.incarnation.unwrap() < clock.time.unwrap() + HOUR,
            "{member:?}"
        );
    }
}

#[test]
fn a_forced_start_spreads_no_record_with_the_time_of_its_wrong_clock() {
    simulate(1, || {
        let mut cluster = Cluster::of(2, "--data");
        cluster.kill(1);
        cluster.set_clock(1, 12 * HOUR);
        cluster.spoil(&[1], &[2], Link::DelaysCalls("network_time", ms(200)));
        cluster.start_with(1, "--force-bootstrap");
        assert_settles_in_time(&cluster);
    });
}

#[test]
fn a_node_whose_time_is_set_back_in_a_restore_does_not_outbid_its_record_of_before() {
    simulate(1, || {
        let mut cluster = Cluster::of(3, "--data --replicas 1");
        (1..=3).for_each(|host| cluster.cut_power(host));
        for host in 1..=2 {
            cluster.set_clock(host, 36 * HOUR);
            cluster.start_with(host, "");
        }
        sleep(ms(2_000));
        // Gossip that arrives after the third node has told the time.
        let late = call(2, |node| node.members()).unwrap();
        cluster.start_with(3, "");
        cluster.settle();
        call(1, |node| node.exchange(late)).unwrap();
        assert_settles_in_time(&cluster);
    });
}
