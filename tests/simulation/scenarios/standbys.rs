//! Tests the votes that members keep while they are away, and the changes of a cluster that has a size.

use super::outages::{DATA, SIZED, UNSIZED, peers, serves};
use crate::cluster::{Cluster, client};
use crate::kernel::{self, Host, Link, any, below, eventually, ms, one_in, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::story::has_logged;

/// Checks that the counter has had `before` increments, and adds one.
pub fn count(host: Host, before: i64) {
    assert_eq!(
        client(host).increment(b"counter", 1, None).unwrap(),
        before + 1
    );
}

pub fn assert_stops(host: Host) {
    sleep(ms(5_000));
    assert!(!serves(host), ".{host} serves");
}

#[test]
fn a_rebooted_member_makes_a_majority_with_the_survivor_of_a_second_failure() {
    simulate_seeds(4, |seed| {
        let mut cluster = Cluster::of(3, UNSIZED);
        sleep(ms(1_000));
        [Cluster::leave, Cluster::cut_power][seed as usize % 2](&cluster, 1);
        count(3, 0);
        sleep(ms([2_000, 40_000][seed as usize / 2 % 2]));
        cluster.cut_power(2);
        assert_stops(3);
        cluster.start(1);
        cluster.settle();
        count(1, 1);
        cluster.cut_power(3);
        cluster.start(2);
        cluster.settle();
        count(2, 2);
    });
}

#[test]
fn two_directories_are_enough_if_the_third_dies_before_it_has_passed_its_keys_on() {
    long_test!();
    simulate_seeds(4, |seed| {
        let mut cluster = Cluster::of(3, SIZED);
        cluster.leave(1);
        count(2, 0);
        cluster.cut_power(2);
        let is_restore = seed % 2 == 1;
        if is_restore {
            cluster.kill(3);
            cluster.start(3);
        }
        cluster.spoil(&[1], &[3], Link::DelaysCalls("pull", ms(60_000)));
        cluster.start(1);
        sleep(ms(10_000));
        if !is_restore {
            count(3, 1);
        }
        cluster.cut_power(3);
        if seed / 2 % 2 == 1 {
            cluster.cut_power(1);
            cluster.start(1);
        }
        cluster.start(2);
        cluster.settle();
        count(1, if is_restore { 1 } else { 2 });
    });
}

#[test]
fn a_backup_from_before_the_cluster_had_a_size_does_not_serve_alone() {
    long_test!();
    simulate(1, || {
        let mut cluster = Cluster::of(3, UNSIZED);
        (1..=3).for_each(|host| cluster.leave(host));
        cluster.set_options(SIZED);
        cluster.start(3);
        assert_stops(3);
        cluster.start(1);
        cluster.settle();
    });
}

#[test]
fn a_cluster_adopts_a_size_replaces_a_machine_grows_and_shrinks_while_it_serves() {
    long_test!();
    simulate(2, || {
        let mut cluster = Cluster::of(3, DATA);
        cluster.set_options(SIZED);
        for host in 1..=3 {
            cluster.leave(host);
            cluster.start(host);
            cluster.settle();
        }
        cluster.leave(1);
        count(2, 0);
        cluster.start(4);
        cluster.settle();
        cluster.leave(2);
        count(4, 1);

        cluster.set_options(&format!("{DATA} --cluster-size 5"));
        [2, 5, 6].into_iter().for_each(|host| cluster.start(host));
        cluster.settle();
        cluster.leave(3);
        cluster.leave(4);
        count(5, 2);
        cluster.leave(2);
        assert_stops(5);
        cluster.start(2);
        cluster.settle();

        cluster.declare_gone(3);
        cluster.declare_gone(4);
        sleep(ms(2_000));
        cluster.leave(2);
        count(5, 3);
        cluster.leave(6);
        assert_stops(5);
    });
}

#[test]
fn any_majority_has_every_write_whatever_the_order_of_stops_and_the_clocks() {
    long_test!();
    simulate_seeds(8, |seed| {
        let size = [3, 5][seed as usize % 2];
        let mut cluster = Cluster::of(size, &format!("{DATA} --cluster-size {size}"));
        for round in 0..4 {
            let mut running = cluster.running();
            count(any(&running), round);
            let mut leavers = Vec::new();
            for _ in 0..=below(running.len()) {
                let host = running.swap_remove(below(running.len()));
                if one_in(2) {
                    cluster.cut_power(host);
                } else {
                    cluster.interrupt(host);
                    leavers.push(host);
                }
                sleep(up_to(any(&[1, 500, 5_000])));
            }
            leavers
                .iter()
                .for_each(|host| assert_eq!(cluster.wait_for_end(*host), 0));
            let mut stopped = Vec::from_iter((1..=size).filter(|it| !running.contains(it)));
            while 2 * stopped.len() > size as usize || (!stopped.is_empty() && one_in(3)) {
                let host = stopped.swap_remove(below(stopped.len()));
                cluster.set_clock(host, any(&[0, 0, -9, 9]) * 3_600_000);
                cluster.start_with(host, &peers(size));
                sleep(up_to(any(&[1, 3_000])));
            }
            cluster.settle();
        }
        count(any(&cluster.running()), 4);
    });
}

#[test]
fn all_nodes_exit_quickly_if_they_are_stopped_at_once() {
    long_test!();
    simulate_seeds(6, |seed| {
        kernel::end_random_delays();
        let mut cluster = Cluster::of(3, SIZED);
        count(1, 0);
        for host in 1..=3 {
            cluster.interrupt(host);
            sleep(up_to(any(&[1, 100])));
        }
        assert!(eventually(ms(3_500), || cluster.running().is_empty()));
        assert!((1..=3).all(|host| cluster.end(host) == Some(0)));
        (1..=3)
            .filter(|it| *it as u64 != seed % 3 + 1)
            .for_each(|host| cluster.start(host));
        cluster.settle();
        count(cluster.running()[0], 1);
    });
}

#[test]
fn a_boot_with_a_wrong_clock_expires_nothing_in_a_later_restart() {
    long_test!();
    simulate(2, || {
        let mut cluster = Cluster::of(3, "--data");
        sleep(ms(1_000));
        cluster.leave(3);
        cluster.set_clock(3, 9 * 3_600_000);
        cluster.start(3);
        cluster.settle();
        cluster.set_clock(3, 0);
        sleep(ms(6_000));
        client(1)
            .put_expiring(b"session", b"", ms(3_600_000), None)
            .unwrap();
        (1..=3).for_each(|host| cluster.cut_power(host));
        (1..=3).rev().for_each(|host| cluster.start(host));
        cluster.settle();
        assert!(client(1).get(b"session").unwrap().is_some());
    });
}

#[test]
fn a_node_that_is_stopped_as_the_others_lose_power_exits_quickly_with_status_0() {
    long_test!();
    simulate(2, || {
        let cluster = Cluster::of(3, SIZED);
        count(1, 0);
        cluster.cut_power(2);
        cluster.cut_power(3);
        cluster.interrupt(1);
        assert!(eventually(ms(5_500), || cluster.end(1) == Some(0)));
    });
}

#[test]
fn a_cluster_size_rules_out_nodes_without_a_directory() {
    long_test!();
    simulate_seeds(2, |seed| {
        let mut cluster = Cluster::of(3, [DATA, SIZED][seed as usize % 2]);
        cluster.set_options("");
        cluster.start(4);
        assert_eq!(cluster.wait_for_end(4), 2);
        assert!(has_logged(4, "with --data DIR"));
    });
}

#[test]
fn a_grown_cluster_keeps_its_size_while_the_new_nodes_are_away() {
    long_test!();
    simulate(1, || {
        let mut cluster = Cluster::of(3, SIZED);
        cluster.set_options(&format!("{DATA} --cluster-size 5"));
        (4..=5).for_each(|host| cluster.start(host));
        cluster.settle();
        (4..=5).for_each(|host| cluster.leave(host));
        count(1, 0);
        (1..=2).for_each(|host| cluster.cut_power(host));
        (4..=5).for_each(|host| cluster.start(host));
        cluster.settle();
        count(5, 1);
    });
}
