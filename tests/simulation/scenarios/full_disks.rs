//! Tests a full disk on a node that is the primary of some keys and a replica of the others.

use crate::cluster::{Cluster, client, stats};
use crate::judge::Judge;
use crate::kernel::{Health, ms, sleep};
use crate::run::simulate;
use crate::scene::Scene;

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
        cluster.set_disk(2, Health::Full);
        sleep(ms(3_000));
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
