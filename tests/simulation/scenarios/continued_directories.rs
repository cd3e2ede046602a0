//! Tests directories that were written with `--on-split continue`, under which any member could go on alone.

use std::fs;

use md5::{Digest, Md5};
use serde_json::Value;

use super::outages::verdict;
use super::standbys::{assert_stops, count};
use crate::cluster::{Cluster, client, location};
use crate::kernel::{Host, Link, any, ms, sleep};
use crate::run::{simulate, simulate_seeds};

/// Leaves the directory of a stopped node as `--on-split continue` would.
pub fn mark_as_continued(cluster: &Cluster, host: Host) {
    cluster.forget_votes(host);
    let path = format!("{host}/node.json");
    let mut state: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    state.as_object_mut().unwrap().remove("checksum");
    state["stops_on_split"] = false.into();
    state["checksum"] = hex::encode(Md5::digest(state.to_string())).into();
    fs::write(path, state.to_string()).unwrap();
}

/// Returns a stopped cluster whose third node has outlived the others, and has taken two writes alone.
fn with_lone_writes() -> Cluster {
    let cluster = Cluster::of(3, "--data");
    count(1, 0);
    (1..=2).for_each(|host| cluster.cut_power(host));
    sleep(ms(3_000));
    (1..=2).for_each(|host| cluster.declare_gone(host));
    cluster.settle();
    count(3, 1);
    client(3).put(b"alone", b"").unwrap();
    cluster.cut_power(3);
    cluster
}

#[test]
fn a_majority_waits_for_a_directory_that_served_alone() {
    simulate(2, || {
        let mut cluster = with_lone_writes();
        (1..=3).for_each(|host| mark_as_continued(&cluster, host));
        (1..=2).for_each(|host| cluster.start(host));
        for _ in 0..4 {
            assert_stops(1);
        }
        assert!(verdict(1).contains(location(3).name()), "{}", verdict(1));
        cluster.start(3);
        cluster.settle();
        count(1, 2);

        // From now on, any two directories are enough.
        (1..=3).for_each(|host| cluster.cut_power(host));
        (1..=2).for_each(|host| cluster.start(host));
        cluster.settle();
        count(2, 3);
    });
}

#[test]
fn a_directory_that_was_declared_gone_brings_the_writes_that_it_took_alone() {
    simulate(4, || {
        let mut cluster = with_lone_writes();
        (1..=3).for_each(|host| mark_as_continued(&cluster, host));
        (1..=2).for_each(|host| cluster.start(host));
        assert_stops(1);
        cluster.declare_gone(3);
        cluster.settle();
        client(1).put(b"later", b"").unwrap();
        cluster.start(3);
        cluster.settle();
        for key in [b"alone", b"later"] {
            assert!(client(any(&[1, 2, 3])).get(key).unwrap().is_some());
        }
    });
}

#[test]
fn a_directory_brings_the_writes_that_it_took_alone_to_the_members_that_it_had_given_up() {
    simulate(2, || {
        let mut cluster = with_lone_writes();
        (1..=3).for_each(|host| cluster.forget_votes(host));
        (1..=2).for_each(|host| cluster.start(host));
        cluster.settle();
        // A directory that returned sooner would still take part in the restore.
        cluster.skip(ms(3_600_000));
        sleep(ms(3_000));
        cluster.start(3);
        cluster.settle();
        assert!(client(1).get(b"alone").unwrap().is_some());
    });
}

#[test]
fn a_side_waits_for_a_directory_that_was_out_of_reach_when_it_stopped() {
    simulate_seeds(4, |seed| {
        let mut cluster = Cluster::of(3, "--data");
        count(1, 0);
        cluster.split(&[3], Link::Drops);
        cluster.settle_among(&[1, 2]);
        count(1, 1);
        sleep(ms(10_000));
        (1..=3).for_each(|host| cluster.cut_power(host));
        (1..=3).for_each(|host| mark_as_continued(&cluster, host));
        cluster.heal();
        (1..=2).for_each(|host| cluster.start(host));
        for _ in 0..4 {
            assert_stops(1);
        }
        assert!(verdict(1).contains(location(3).name()), "{}", verdict(1));
        match seed % 2 {
            0 => cluster.start(3),
            _ => cluster.declare_gone(3),
        }
        cluster.settle();
        count(2, 2);
    });
}
