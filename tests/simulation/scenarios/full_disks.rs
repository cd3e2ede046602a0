//! Tests a full disk on a node that is the primary of some keys and a replica of the others.

use crate::cluster::{Cluster, client, stats};
use crate::judge::Judge;
use crate::kernel::{Health, eventually, ms, sleep};
use crate::meter::RECOVERY_TIME;
use crate::run::{simulate, simulate_seeds};
use crate::scene::Scene;
use crate::story::{has_logged, hosts_that_logged};
use crate::trial::{RETURN, SLOW_DISK, Trial, WITHDRAWAL, assert_nobody_was_removed, at_each_size};

#[test]
fn a_node_is_out_of_service_for_as_long_as_its_disk_is_full() {
    simulate(2, || {
        let (scene, [full, other, _]) = Scene::of("--data");
        scene.set_disk(full, Health::Full);
        sleep(RECOVERY_TIME);
        assert!(scene.put(other));
        assert_eq!(stats(full).unwrap().fault.unwrap(), "its disk is full");
        // The node would not have gone out beside this disk, but its return would stop the writes again.
        scene.set_disk(other, Health::NearlyFull);
        sleep(ms(12_000));
        assert!(!has_logged(full, RETURN) && scene.put(other));
        scene.set_disk(full, Health::NearlyFull);
        assert!(eventually(RECOVERY_TIME, || has_logged(full, RETURN)));
        scene.finish();
    });
}

#[test]
fn the_others_go_on_when_a_disk_is_full_and_when_its_node_restarts() {
    long_test!();
    at_each_size(|nodes| {
        let mut trial = Trial::start(nodes, "--data");
        trial.assert_recovery_from(|cluster, full| cluster.set_disk(full, Health::Full));
        trial.assert_recovery_from(|cluster, full| {
            cluster.kill(full);
            cluster.start(full);
            cluster.set_disk(full, Health::Full);
        });
        assert_eq!(hosts_that_logged(WITHDRAWAL), [trial.bad; 2]);
        trial.finish();
    });
}

#[test]
fn deletions_reach_every_node_when_the_disks_fill_up_together() {
    simulate_seeds(2, |seed| {
        let (scene, [first, second, third]) = Scene::of("--data");
        let others = [Health::NearlyFull, Health::Full][seed as usize % 2];
        scene.set_disk(second, others);
        scene.set_disk(third, others);
        scene.set_disk(first, Health::Full);
        sleep(RECOVERY_TIME);
        assert_nobody_was_removed();
        let keys = || stats(first).unwrap().keys.unwrap();
        let before = keys();
        scene.delete(second);
        assert!(eventually(ms(1_000), || keys() == before - 1));
    });
}

#[test]
fn a_full_node_that_cannot_be_spared_serves_reads_and_recovers_at_once() {
    long_test!();
    simulate_seeds(2, |seed| {
        let (nodes, replicas) = [(2, 3), (3, 1)][seed as usize % 2];
        let cluster = Cluster::of(nodes, &format!("--data --replicas {replicas}"));
        client(1).put(b"key", b"value").unwrap();
        cluster.set_disk(1, Health::Full);
        sleep(RECOVERY_TIME);
        assert_nobody_was_removed();
        assert_eq!(client(1).get(b"key").unwrap().unwrap(), b"value");
        cluster.set_disk(1, Health::Good);
        sleep(ms(1_000));
        let stats = stats(1).unwrap();
        assert_eq!((stats.full_disk, stats.fault), (None, None));
    });
}

#[test]
fn a_node_returns_from_another_fault_although_all_disks_have_filled_up() {
    long_test!();
    simulate(2, || {
        let trial = Trial::start(3, "--data");
        trial.take_out(SLOW_DISK);
        (1..=3).for_each(|host| trial.cluster.set_disk(host, Health::Full));
        assert!(eventually(RECOVERY_TIME, || has_logged(trial.bad, RETURN)));
    });
}

#[test]
fn a_full_disk_refuses_only_values_also_after_a_power_cut() {
    simulate(4, || {
        let (mut cluster, judge) = (Cluster::of(3, "--data"), Judge::default());
        let (client, keys) = (client(1), ["a", "b", "c", "d", "e", "f", "g", "h"]);
        let accepted = || {
            keys.iter()
                .filter(|key| judge.put(&client, key).is_ok())
                .count()
        };
        assert_eq!(accepted(), keys.len());
        client
            .put_expiring(b"soon", b"gone", ms(2_000), None)
            .unwrap();
        // A single peer without room to spare keeps the full node in service.
        cluster.set_disk(3, Health::NearlyFull);
        cluster.set_disk(2, Health::Full);
        sleep(RECOVERY_TIME);
        assert!(stats(2).unwrap().full_disk.is_some());
        assert_eq!(accepted(), 0);
        assert_eq!(client.get(b"soon").unwrap(), None);
        for key in &keys[..4] {
            assert!(judge.delete(&client, key).unwrap());
        }
        cluster.cut_power(2);
        cluster.start(2);
        cluster.set_disk(2, Health::Full);
        cluster.settle();
        assert_eq!(accepted(), 0);
        for key in keys {
            judge.read(&client, key).unwrap();
        }
        cluster.set_disk(2, Health::Good);
        sleep(ms(2_000));
        assert_eq!(accepted(), keys.len());
        judge.check();
    });
}

#[test]
fn a_rebalance_waits_for_room_while_reads_go_on() {
    long_test!();
    simulate(1, || {
        let (mut scene, [joins, old]) = Scene::before_join("--data");
        // More than a full disk takes in one page.
        client(old).put(b"large", &vec![0; 15 << 20]).unwrap();
        scene.start(joins);
        scene.set_disk(joins, Health::Full);
        sleep(ms(3_000));
        assert!(stats(joins).unwrap().bytes < Some(1 << 20) && scene.read(joins).is_some());
        scene.set_disk(joins, Health::Good);
        scene.finish();
    });
}
