//! Tests when nodes with empty disks may found a store.

use super::outages::{SIZED, follow_advice, peers, verdict};
use super::standbys::{assert_stops, count};
use crate::cluster::{Cluster, location, stats};
use crate::kernel::{Link, any, eventually, ms, sleep, up_to};
use crate::run::{simulate, simulate_seeds};

#[test]
fn a_store_is_founded_only_when_all_its_nodes_have_met() {
    long_test!();
    simulate(2, || {
        let mut cluster = Cluster::new(SIZED);
        cluster.start(4);
        cluster.start(1);
        assert_stops(1);
        cluster.leave(4);
        cluster.start(2);
        assert_stops(2);
        assert!(verdict(1).contains("start 1 more node"), "{}", verdict(1));
        cluster.start(3);
        cluster.settle();
        count(1, 0);
        cluster.black_out();
        count(2, 1);
    });
}

#[test]
fn the_founders_find_a_peer_that_bootstraps_after_them() {
    long_test!();
    simulate(1, || {
        let mut cluster = Cluster::new(SIZED);
        cluster.start_with(2, &peers(3));
        cluster.start_with(3, &peers(3));
        sleep(ms(15_000));
        cluster.start_with(1, "--bootstrap");
        cluster.settle();
    });
}

#[test]
fn a_founder_does_not_serve_alone_if_the_others_leave_before_the_first_vote() {
    long_test!();
    simulate(2, || {
        let mut cluster = Cluster::new(SIZED);
        cluster.spoil(&[1, 2, 3], &[1, 2, 3], Link::DelaysCalls("report", ms(600)));
        (1..=3).for_each(|host| cluster.start(host));
        let is_admitted = |host| stats(host).is_some_and(|it| it.serving == Some(true));
        assert!(eventually(ms(5_000), || (1..=3).all(is_admitted)));
        cluster.interrupt(2);
        cluster.leave(3);
        cluster.heal();
        assert_stops(1);
        cluster.start(2);
        cluster.start(3);
        cluster.settle();
        count(1, 0);
    });
}

#[test]
fn empty_nodes_wait_for_a_directory_that_has_come_and_gone() {
    long_test!();
    simulate_seeds(4, |seed| {
        let mut cluster = Cluster::of(3, [SIZED, "--data"][seed as usize / 2 % 2]);
        count(3, 0);
        (1..=3).for_each(|host| cluster.cut_power(host));
        cluster.start(3);
        for host in [1, 2] {
            cluster.replace_disk(host);
            cluster.start(host);
        }
        assert_stops(1);
        [Cluster::leave, Cluster::cut_power][seed as usize % 2](&cluster, 3);
        cluster.start(4);
        sleep(ms(10_000));
        assert_stops(4);
        assert!(verdict(1).contains(location(3).name()), "{}", verdict(1));
        cluster.start(3);
        assert_stops(3);
        follow_advice(3);
        cluster.settle();
        count(4, 1);
    });
}

#[test]
fn an_empty_node_that_bootstraps_again_rejoins_the_running_store_of_its_name() {
    long_test!();
    simulate_seeds(4, |seed| {
        let data = ["--data", ""][seed as usize % 2];
        let mut cluster = Cluster::of(3, &format!("{data} --network shop"));
        count(2, 0);
        [Cluster::cut_power, Cluster::leave][seed as usize / 2 % 2](&cluster, 1);
        cluster.settle();
        sleep(up_to(90_000));
        cluster.replace_disk(1);
        cluster.start_with(1, "--bootstrap");
        for before in 1..100 {
            count(any(&[1, 2, 3]), before);
            sleep(ms(30));
        }
        cluster.settle();
    });
}

#[test]
fn a_store_survives_a_failure_as_soon_as_it_calls_itself_settled() {
    long_test!();
    simulate(2, || {
        let mut cluster = Cluster::of(3, "--data");
        count(1, 0);
        cluster.spoil(&[1, 2, 3], &[1, 2, 3], Link::DelaysCalls("report", ms(300)));
        (1..=3).for_each(|host| cluster.cut_power(host));
        (1..=3).for_each(|host| cluster.forget_votes(host));
        (1..=3).for_each(|host| cluster.start(host));
        cluster.settle();
        cluster.cut_power(1);
        cluster.heal();
        cluster.settle();
        count(2, 1);
    });
}
