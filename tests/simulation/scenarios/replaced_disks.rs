//! Tests that a data directory gives way only to a store that has seen its writes.

use std::fs;

use super::exits::assert_ends;
use super::outages::peers;
use super::recalls::{OUT, assert_current, with_outdated_node};
use super::sides::HOUR;
use super::tombstones::A_MINUTE;
use crate::cluster::{Cluster, client, location};
use crate::defect::Defect;
use crate::kernel::{Host, Link, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::Scene;
use crate::story::has_logged;

/// Returns a named cluster of three that has lost power.
fn after_power_cut() -> Scene {
    let (scene, hosts) = Scene::of::<3>("--data --network shop");
    hosts.into_iter().for_each(|host| scene.cut_power(host));
    scene
}

fn all_peers() -> String {
    format!("-h {},{},{}", location(1), location(2), location(3))
}

fn assert_refuses(cluster: &Cluster, host: Host) {
    assert_eq!(cluster.wait_for_end(host), 4);
    assert!(has_logged(host, "was started without them"));
}

/// Does what the refusal advises: the intact directories start before the empty one on host 1.
fn start_intact_disks_first(mut scene: Scene) {
    scene.kill(1);
    scene.replace_disk(1);
    scene.heal();
    for host in [2, 3, 1] {
        scene.start_with(host, &all_peers());
    }
    scene.finish();
}

#[test]
fn intact_disks_refuse_a_store_that_an_empty_disk_has_founded_under_their_name() {
    simulate_seeds(4, |seed| {
        let mut scene = after_power_cut();
        if seed % 4 >= 2 {
            // Releases up to 0.1.2 wrote no lineage.
            (2..=3).for_each(|host| fs::remove_file(format!("{host}/lineage")).unwrap());
        }
        scene.replace_disk(1);
        scene.start_with(1, "--bootstrap");
        scene.settle();
        for host in [2, 3] {
            let read = |file| fs::read(format!("{host}/{file}")).ok();
            let files = || ["node.json", "lineage", "promises"].map(read);
            let before = files();
            scene.start_with(host, &all_peers());
            assert_refuses(&scene, host);
            assert!(files() == before, "the directory has changed");
        }
        start_intact_disks_first(scene);
    });
}

#[test]
fn a_waiting_directory_takes_neither_writes_nor_votes_from_a_new_store() {
    simulate(4, || {
        let mut scene = after_power_cut();
        scene.replace_disk(1);
        scene.split(&[1], Link::Rejects);
        scene.start_with(2, &all_peers());
        scene.start_with(1, "--bootstrap");
        scene.settle_among(&[1]);
        let keys = Vec::from_iter((0..8).map(|number| format!("{number}")));
        for key in keys.clone() {
            scene.begin(&[1], move |_, client, _| {
                while client.put(key.as_bytes(), b"").is_ok() {
                    sleep(ms(100));
                }
            });
        }
        scene.heal();
        scene.split(&[1], Link::DelaysCalls("rebalance_status", ms(300)));
        assert_refuses(&scene, 2);
        scene.kill(1);
        scene.wait_for_calls();
        start_intact_disks_first(scene);
        for key in keys {
            assert_eq!(client(2).get(key.as_bytes()).unwrap(), None);
        }
    });
}

#[test]
fn the_last_intact_disk_merges_with_two_empty_ones_only_by_force() {
    simulate(2, || {
        let mut scene = after_power_cut();
        for host in [1, 2] {
            scene.replace_disk(host);
            scene.start_with(host, &peers(2));
        }
        scene.settle();
        // The new store forgets a deletion, which must not make the old key look deleted.
        client(1).delete(b"other").unwrap();
        sleep(A_MINUTE);
        scene.start_with(3, &all_peers());
        assert_refuses(&scene, 3);
        scene.start_with(3, "--force-bootstrap");
        scene.finish();
    });
}

#[test]
fn a_forced_merge_of_one_directory_does_not_vouch_for_the_keys_of_the_next() {
    simulate_seeds(4, |seed| {
        let (mut scene, hosts @ [owner, forced, empty]) =
            Scene::of("--data --replicas 1 --network shop");
        (0..20).for_each(|key| client(1).put(&[key], b"").unwrap());
        for host in hosts {
            scene.cut_power(host);
            if seed % 4 < 2 {
                fs::remove_file(format!("{host}/lineage")).unwrap();
            }
        }
        scene.replace_disk(empty);
        for (host, options) in [
            (empty, "--bootstrap"),
            (forced, "--force-bootstrap"),
            (owner, ""),
        ] {
            scene.start_with(host, options);
            scene.settle();
        }
        scene.finish();
    });
}

#[test]
fn no_key_is_lost_if_an_outdated_node_restarts_beside_peers_without_their_volumes() {
    simulate_seeds(8, |seed| {
        let mut cluster = with_outdated_node("--data", 3);
        for host in [1, 2] {
            cluster.kill(host);
            cluster.move_disk(host, host + 10);
        }
        Defect::repair(&cluster, OUT);
        (1..=2).for_each(|host| cluster.start(host));
        sleep(ms(20_000));
        [Cluster::kill, Cluster::interrupt][seed as usize % 2](&cluster, OUT);
        cluster.wait_for_end(OUT);
        sleep(ms([0, 8_000][seed as usize / 2 % 2]));
        cluster.start(OUT);
        sleep(ms(10_000));
        assert!(client(OUT).get(b"changed").is_err(), "it serves");
        for host in [1, 2] {
            cluster.kill(host);
            cluster.replace_disk(host);
            cluster.move_disk(host + 10, host);
        }
        cluster.kill(OUT);
        (1..=3).for_each(|host| cluster.start(host));
        cluster.settle();
        assert_current(OUT);
    });
}

/// Changes the members more often than a lineage can record.
fn fold_terms(cluster: &mut Cluster) {
    for _ in 0..70 {
        cluster.start(3);
        cluster.settle();
        cluster.leave(3);
    }
}

#[test]
fn a_volume_that_returns_long_after_its_replacement_brings_the_only_copies() {
    long_test!();
    simulate(1, || {
        let (mut scene, [owner, _]) = Scene::of("--data --replicas 1");
        scene.kill(owner);
        scene.move_disk(owner, 9);
        scene.start(owner);
        sleep(ms(3_000));
        scene.declare_gone(owner);
        scene.settle();
        fold_terms(&mut scene);
        scene.start(9);
        sleep(ms(3_000));
        // A cluster that no longer remembers which keys it has given up leaves the choice to the operator.
        if scene.end(9).is_some() {
            assert_ends(&scene, 9, 4, "may have the only copies");
            scene.start_with(9, &format!("--force-bootstrap {}", peers(2)));
        }
        scene.finish();
    });
}

#[test]
fn a_member_rejoins_after_a_month_in_which_the_others_have_forgotten_its_terms() {
    long_test!();
    simulate(2, || {
        let (mut scene, _) = Scene::of::<2>("--data --network shop");
        scene.leave(2);
        scene.delete(1);
        fold_terms(&mut scene);
        scene.skip(30 * 24 * HOUR);
        sleep(A_MINUTE);
        scene.start(2);
        scene.finish();
        assert!(has_logged(2, "discarded 1 key from the data directory"));
    });
}

#[test]
fn a_directory_that_has_lost_its_state_file_keeps_its_keys() {
    simulate(1, || {
        let (mut scene, _) = Scene::of::<1>("--data");
        scene.leave(1);
        fs::rename("1/node.json", "node.json").unwrap();
        scene.start(1);
        assert_eq!(scene.wait_for_end(1), 4);
        fs::rename("node.json", "1/node.json").unwrap();
        scene.start(1);
        scene.finish();
    });
}
