//! Tests leases and consensus. A node must stop serving before the others continue without it, and all
//! members must reach the same decision.

use std::time::Duration;

use crate::cluster::{Cluster, client, stats};
use crate::judge::Judge;
use crate::kernel::Link::{self, DelaysCalls, Drops};
use crate::kernel::{Host, any, below, ms, now, sleep, up_to, wait_for_call};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_REPLICATION, Scene, next_call};
use crate::workload::Workload;

/// A node still gets its grants, but the others have no contact with it.
const NO_REPORTS: Link = DelaysCalls("report", ms(12_000));

#[test]
fn a_grant_that_has_waited_while_a_node_hung_is_no_lease() {
    simulate(3, || {
        let (scene, [hangs, next, _]) = Scene::of("");
        let reader = client(hangs);
        scene.judge.read(&reader, &scene.key).unwrap();
        assert!((0..100).any(|_| next_call("report").0 == hangs));
        scene.stop(hangs);
        sleep(ms(100));
        scene.split(&[hangs], Drops);
        assert!(scene.put(next));
        scene.resume(hangs);
        assert!(scene.judge.read(&reader, &scene.key).is_err());
        scene.finish();
    });
}

#[test]
fn a_node_that_only_the_others_do_not_reach_is_dropped_when_its_lease_is_over() {
    simulate_seeds(3, |seed| {
        let (scene, [cut, next, third, last]) = Scene::of("");
        sleep(ms(3_000));
        let placement = || stats(next).unwrap().placement_id;
        let before = placement();
        scene.spoil(&[next, third, last], &[cut], NO_REPORTS);
        sleep(ms(1_900));
        if seed % 3 == 0 {
            sleep(ms(4_000));
            assert!(placement() != before);
        }
        scene.split(&[cut], Drops);
        if seed % 3 == 1 {
            // In the next epoch the others have granted nothing.
            scene.interrupt(last);
        }
        assert!(scene.put(next));
        assert_eq!(scene.read(cut), None);
        scene.finish();
    });
}

#[test]
fn a_removed_primary_that_returns_rolls_back_no_write_that_the_others_have_committed() {
    simulate(2, || {
        let (scene, [primary, next, last]) = Scene::of("");
        let before = scene.read(primary);
        scene.spoil(&[primary], &[last], NO_REPLICATION);
        scene.begin(&[primary], Judge::put);
        next_call("replicate");
        sleep(ms(100));
        // The others replay the write, while the primary gives up on it at its deadline.
        scene.split(&[primary], Drops);
        sleep(ms(16_000));
        assert_ne!(scene.read(next).unwrap(), before.unwrap());
        scene.finish();
    });
}

#[test]
fn an_owner_without_a_lease_answers_no_member_that_still_has_one() {
    long_test!();
    simulate(1, || {
        let (scene, [owner, second, third, fourth, asks]) = Scene::of("");
        for (host, after) in [(owner, 3_000), (asks, 2_100)] {
            sleep(ms(after));
            scene.spoil(&[host], &[second, third, fourth], NO_REPORTS);
            scene.spoil(&[second, third, fourth], &[host], NO_REPORTS);
        }
        assert!(scene.put(second));
        assert_eq!(scene.read(asks), None);
        scene.finish();
    });
}

#[test]
fn a_majority_of_joiners_waits_for_the_member_that_has_the_keys() {
    simulate(1, || {
        let (mut scene, [first]) = Scene::of("");
        scene.spoil(
            &[2, 3],
            &[first],
            DelaysCalls("rebalance_status", ms(9_000)),
        );
        (2..=3).for_each(|host| scene.start(host));
        sleep(ms(2_000));
        scene.split(&[first], Drops);
        sleep(ms(4_000));
        assert_eq!(scene.read(2), None);
        assert!(!scene.put(2));
        scene.finish();
    });
}

/// Every link changes several times a second, mostly in the middle of a decision.
fn storm(cluster: &mut Cluster, hosts: &[Host]) {
    wait_for_call("report", ms(300));
    let (one, other) = (any(hosts), any(hosts));
    let link = any(&[
        Drops,
        DelaysCalls("report", up_to(900)),
        Link::Delays(up_to(40)),
    ]);
    match below(12) {
        0 | 1 => cluster.split(&[one], link),
        2 => cluster.heal(),
        3 | 4 => {
            cluster.cut_power(one);
            cluster.start_with(one, "");
        }
        _ => cluster.spoil(&[one], &[other], link),
    }
    sleep(up_to(any(&[3, 30, 300, 1_000])));
}

#[test]
fn promises_hold_while_decisions_are_interrupted() {
    long_test!();
    simulate(crate::long::amount(2, 12), || {
        let mut cluster = Cluster::of(any(&[3, 3, 4, 5]), "--data");
        let hosts = cluster.running();
        let workload = Workload::start(&cluster, Duration::ZERO);
        while now() < ms(15_000) {
            storm(&mut cluster, &hosts);
        }
        cluster.heal();
        workload.finish(&cluster);
    });
}
