//! Tests nodes that start without their keys while the other members are out of reach.

use super::exits::assert_ends;
use super::outages::{peers, serves, verdict};
use super::standbys::{assert_stops, count};
use crate::cluster::{Cluster, client, location, stats};
use crate::kernel::{Host, Link, any, eventually, ms, sleep};
use crate::run::{simulate, simulate_seeds};

/// Starts a cluster as its first node would without a list of peers, and counts once.
fn cluster_behind_first_node(options: &str) -> Cluster {
    let mut cluster = Cluster::new(options);
    cluster.start_with(1, "");
    sleep(ms(3_000));
    (2..=3).for_each(|host| cluster.start_with(host, &peers(1)));
    cluster.settle();
    count(1, 0);
    cluster
}

fn assert_second_store_stops(host: Host) {
    assert!(eventually(ms(10_000), || !serves(host)), ".{host} serves");
    let verdict = verdict(host);
    assert!(verdict.contains("second store"), "{verdict}");
    assert_eq!(stats(host).unwrap().keys, Some(1));
}

#[test]
fn nodes_that_list_all_peers_found_no_store_without_one_of_them() {
    simulate_seeds(4, |seed| {
        let mut cluster = Cluster::new(["--data", ""][seed as usize % 2]);
        (1..=2).for_each(|host| cluster.start_with(host, &peers(3)));
        assert_stops(1);
        assert!(verdict(1).contains("start 1 more node"), "{}", verdict(1));
        cluster.start_with(3, &peers(3));
        cluster.settle();
        count(1, 0);

        cluster.split(&[3], Link::Drops);
        for host in 1..=2 {
            cluster.cut_power(host);
            cluster.replace_disk(host);
        }
        (1..=2).for_each(|host| cluster.start_with(host, &peers(3)));
        sleep(ms(30_000));
        assert_stops(any(&[1, 2]));
    });
}

#[test]
fn a_new_node_with_a_longer_list_does_not_hold_up_a_restore() {
    simulate(2, || {
        let mut cluster = Cluster::of(3, "--data");
        count(1, 0);
        (1..=3).for_each(|host| cluster.cut_power(host));
        for host in any(&[[4, 1, 2], [1, 4, 2]]) {
            cluster.start_with(host, &peers(5));
            sleep(ms(1_000));
        }
        cluster.settle();
        count(4, 1);
    });
}

#[test]
fn a_second_store_stops_when_the_members_of_the_first_reach_it() {
    simulate_seeds(16, |seed| {
        let data = ["--data", ""][seed as usize % 2];
        let name = ["", "--network shop"][seed as usize / 2 % 2];
        let mut cluster = cluster_behind_first_node(&format!("{data} {name}"));
        [Cluster::cut_power, Cluster::leave][seed as usize / 4 % 2](&cluster, 1);
        cluster.replace_disk(1);
        cluster.split(&[1], Link::Drops);
        cluster.set_clock(1, [0, -86_400_000][seed as usize / 8 % 2]);
        cluster.start_with(1, "");
        sleep(ms(8_000));
        client(1).put(b"mistake", b"").unwrap();
        cluster.heal();
        assert_second_store_stops(1);
        count(2, 1);
        assert_eq!(client(3).get(b"mistake").unwrap(), None);

        cluster.kill(1);
        cluster.replace_disk(1);
        cluster.start_with(1, &format!("-h {}", location(2)));
        cluster.settle();
        count(1, 2);
    });
}

#[test]
fn a_second_store_stops_when_an_intact_directory_refuses_to_join_it() {
    simulate_seeds(4, |seed| {
        let name = ["", "--network shop"][seed as usize % 2];
        let mut cluster = cluster_behind_first_node(&format!("--data {name}"));
        (1..=3).for_each(|host| cluster.cut_power(host));
        cluster.replace_disk(1);
        cluster.start_with(1, "");
        sleep(ms(8_000));
        client(1).put(b"mistake", b"").unwrap();
        cluster.start_with(2, &peers(1));
        assert_ends(&cluster, 2, 4, "storedump --local");
        assert_second_store_stops(1);

        cluster.kill(1);
        cluster.replace_disk(1);
        (2..=3).for_each(|host| cluster.start_with(host, &peers(1)));
        cluster.start_with(1, &format!("-h {}", location(2)));
        cluster.settle();
        count(1, 1);
    });
}

#[test]
fn a_store_goes_on_when_a_directory_of_another_store_is_pointed_at_it() {
    simulate(1, || {
        let mut cluster = Cluster::of(3, "--data");
        count(1, 0);
        (1..=3).for_each(|host| cluster.cut_power(host));
        cluster.start_with(4, "");
        sleep(ms(8_000));
        cluster.start_with(1, &format!("-h {}", location(4)));
        assert_ends(&cluster, 1, 4, "belongs to the cluster");
        count(4, 0);
    });
}

#[test]
fn a_second_store_of_two_stops_as_a_whole_and_again_after_a_restart() {
    simulate(2, || {
        let mut cluster = cluster_behind_first_node("--data");
        cluster.split(&[3], Link::Drops);
        (1..=2).for_each(|host| cluster.cut_power(host));
        (1..=2).for_each(|host| cluster.replace_disk(host));
        cluster.start_with(1, "");
        sleep(ms(3_000));
        cluster.start_with(2, &peers(1));
        cluster.settle_among(&[1, 2]);
        client(1).put(b"mistake", b"").unwrap();
        cluster.heal();
        (1..=2).for_each(assert_second_store_stops);

        cluster.kill(1);
        cluster.start_with(1, "");
        assert_stops(1);
        assert_second_store_stops(1);
    });
}

#[test]
fn a_second_store_in_memory_saves_its_keys_when_it_is_stopped() {
    simulate(2, || {
        let mut cluster = cluster_behind_first_node("");
        cluster.cut_power(1);
        cluster.split(&[1], Link::Drops);
        cluster.start_with(1, "");
        sleep(ms(8_000));
        client(1).put(b"mistake", b"").unwrap();
        cluster.heal();
        assert_second_store_stops(1);
        cluster.interrupt(1);
        assert_ends(&cluster, 1, 4, "saved 1 key to");
    });
}

#[test]
fn a_store_of_three_goes_on_when_another_cluster_calls_the_address_of_its_founder() {
    simulate(1, || {
        let mut cluster = Cluster::of(5, "");
        cluster.kill(1);
        cluster.spoil(&[2, 3, 4, 5], &[1], Link::Drops);
        cluster.start_with(1, "");
        sleep(ms(4_000));
        (6..=7).for_each(|host| cluster.start_with(host, &peers(1)));
        cluster.settle_among(&[1, 6, 7]);
        cluster.heal();
        sleep(ms(20_000));
        count(1, 0);
        count(2, 0);
    });
}

#[test]
fn a_store_of_three_goes_on_when_a_directory_of_an_earlier_store_with_its_name_starts() {
    simulate(4, || {
        let mut cluster = Cluster::of(3, "--data --network shop");
        count(1, 0);
        (1..=3).for_each(|host| cluster.cut_power(host));
        (1..=2).for_each(|host| cluster.replace_disk(host));
        cluster.start_with(1, "");
        sleep(ms(4_000));
        for host in [2, 4] {
            cluster.start_with(host, &peers(1));
        }
        cluster.settle();
        count(1, 0);

        cluster.split(&[3], Link::Drops);
        cluster.start_with(3, "");
        sleep(ms(10_000));
        cluster.heal();
        sleep(ms(10_000));
        for (host, counted) in [(1, 1), (2, 2), (4, 3)] {
            count(host, counted);
        }
    });
}

#[test]
fn each_node_of_a_second_store_with_the_same_name_saves_its_keys() {
    simulate(2, || {
        let mut cluster = Cluster::of(5, "--network shop");
        (1..=2).for_each(|host| cluster.cut_power(host));
        cluster.split(&[1, 2], Link::Drops);
        cluster.start_with(1, "");
        sleep(ms(8_000));
        cluster.start_with(2, &peers(1));
        cluster.settle_among(&[1, 2]);
        client(1).put(b"mistake", b"").unwrap();
        cluster.heal();
        (1..=2).for_each(assert_second_store_stops);
        for host in 1..=2 {
            cluster.interrupt(host);
            assert_ends(&cluster, host, 4, "saved 1 key to");
        }
    });
}
