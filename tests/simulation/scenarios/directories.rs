//! Tests what a data directory saves about its node, and when.

use std::fs;

use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;

use super::continued_directories::mark_as_continued;
use super::tombstones::A_MINUTE;
use crate::churn::{CACHE, forget_deletions};
use crate::cluster::{Cluster, location};
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{Health, Link, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, Scene, next_call};
use crate::story::has_logged;

#[test]
fn a_node_that_returns_keeps_a_moving_key_on_disk_until_it_has_moved() {
    simulate(2, || {
        let (mut scene, hosts @ [joins, second, returns, third]) =
            Scene::before_join("--data --replicas 2");
        scene.spoil(&[joins], &hosts, NO_PULLS);
        scene.start(joins);
        sleep(ms(500));
        scene.kill(returns);
        scene.start(returns);
        sleep(ms(5_000));
        hosts.into_iter().for_each(|host| scene.cut_power(host));
        scene.start(returns);
        scene.start(third);
        sleep(ms(3_000));
        scene.declare_gone(joins);
        scene.declare_gone(second);
        scene.finish();
    });
}

#[test]
fn a_directory_that_was_given_up_brings_its_keys_back_unless_deletions_were_forgotten() {
    simulate_seeds(3, |seed| {
        let (mut scene, [owner, other]) = Scene::of(&format!("--data --replicas 1 {CACHE}"));
        scene.give_up(owner);
        if seed % 3 == 0 {
            scene.skip(ms(3_600_000));
            scene.start(owner);
            return scene.finish();
        }
        forget_deletions(&scene, &[&[other]], ms(3_600_000));
        scene.start(owner);
        assert_eq!(scene.wait_for_end(owner), 4);
        assert!(has_logged(owner, "the cluster has given them up"));
        if seed % 3 == 1 {
            scene.start_with(owner, "--force-bootstrap");
            return scene.finish();
        }
        scene.settle();
        StoreStatus::forget_directories(&Dialer::default(), &location(other)).unwrap();
        scene.start(owner);
        scene.settle();
        assert_eq!(scene.read(owner), Some(None));
    });
}

/// Stops the running nodes, and starts them with directories as a release without lineages leaves them.
fn upgrade(cluster: &mut Cluster) {
    let running = cluster.running();
    running.iter().for_each(|host| cluster.kill(*host));
    for host in 1..cluster.new_host() {
        fs::remove_file(format!("{host}/lineage")).unwrap();
    }
    running.iter().for_each(|host| cluster.start(*host));
    cluster.settle();
}

#[test]
fn a_directory_that_has_missed_an_upgrade_rejoins_without_the_deleted_keys() {
    simulate_seeds(2, |seed| {
        let (mut scene, [away, stays, _]) = Scene::of("--data");
        [Cluster::kill, Cluster::leave][seed as usize % 2](&scene, away);
        scene.settle();
        scene.delete(stays);
        upgrade(&mut scene);
        sleep(A_MINUTE);
        scene.start(away);
        scene.finish();
    });
}

#[test]
fn a_directory_that_has_missed_an_upgrade_keeps_the_keys_that_had_no_other_replica() {
    simulate(1, || {
        let (mut scene, [owner, _]) = Scene::of("--data --replicas 1");
        scene.give_up(owner);
        mark_as_continued(&scene, owner);
        upgrade(&mut scene);
        scene.start(owner);
        assert_eq!(scene.wait_for_end(owner), 4);
        scene.start_with(owner, "--force-bootstrap");
        scene.finish();
    });
}

#[test]
fn another_sync_mode_is_on_disk_before_the_node_serves() {
    simulate(1, || {
        let mut cluster = Cluster::of(2, "--data");
        (1..=2).for_each(|host| cluster.cut_power(host));
        let before = fs::read("1/node.json").unwrap();
        // It waits for the other one, and saves no step.
        cluster.start_with(1, "--sync interval");
        sleep(ms(1_000));
        assert_ne!(fs::read("1/node.json").unwrap(), before);
    });
}

#[test]
fn a_node_whose_sync_fails_does_not_save_that_it_has_its_keys() {
    simulate(4, || {
        let (mut scene, [joins, old]) = Scene::before_join("--data --sync interval");
        scene.spoil(&[joins], &[old], DelaysCalls("pull", ms(100)));
        scene.start(joins);
        // By the end of its first pull, the node has saved its lineage. The next sync is then the one for its keys.
        while next_call("pull_writes") != (joins, old) {}
        scene.set_disk(joins, Health::Stalled);
        let state = || fs::read(format!("{joins}/node.json")).ok();
        let before = state();
        sleep(ms(5_000));
        scene.set_disk(joins, Health::FailingOnce);
        assert_eq!((scene.wait_for_end(joins), state()), (4, before));
    });
}

#[test]
fn an_old_directory_that_is_forced_offers_nothing_to_the_restore_of_others() {
    simulate(1, || {
        let (mut scene, [old, first, second]) = Scene::of("--data");
        sleep(ms(3_000));
        scene.kill(old);
        scene.settle();
        scene.stop(first);
        scene.suspend(second, ms(3_600_000));
        scene.resume(first);
        sleep(ms(10_000));
        scene.black_out();
        scene.start_with(old, "--force-bootstrap");
        scene.settle();
        assert!(!has_logged(
            old,
            "is being restored from its data directories"
        ));
    });
}

/// With different numbers, the directory of a dead member could seem newer than those of the survivors.
#[test]
fn all_members_save_a_placement_with_the_same_number() {
    simulate(2, || {
        let mut cluster = Cluster::of(3, "--data");
        for host in 1..=3 {
            cluster.spoil(&[4], &[host], Link::Delays(ms(30) * host.into()));
        }
        cluster.start(4);
        cluster.settle();
        let numbers = [1, 2, 3, 4].map(|host| {
            let state = fs::read(format!("{host}/node.json")).unwrap();
            serde_json::from_slice::<serde_json::Value>(&state).unwrap()["settlement"]
                .as_u64()
                .unwrap()
        });
        assert_eq!(numbers, [numbers[0]; 4]);
    });
}
