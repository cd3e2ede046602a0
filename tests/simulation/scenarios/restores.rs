//! Tests the restart of a whole cluster from its data directories.

use std::fs;
use std::time::Duration;

use thrifty_p2p::diststore::TStoreSyncClient;

use super::sides::HOUR;
use super::updates::process;
use crate::attempts::write;
use crate::cluster::{Cluster, call, client, location, stats};
use crate::judge::{Judge, bytes_of};
use crate::kernel::Link::{DelaysCalls, Drops};
use crate::kernel::{
    self, Health, Host, any, below, eventually, ms, now, one_in, sleep, up_to, wait_for_call,
};
use crate::linearizable::Kind;
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, NO_REPLICATION, Scene, next_call};
use crate::story::{has_logged, hosts_that_logged};

/// A restore that has not begun after this time is waiting for somebody.
const RESTORE_TIME: Duration = ms(15_000);

fn has_state(host: Host) -> bool {
    fs::exists(format!("{host}/node.json")).unwrap()
}

#[test]
fn most_members_do_not_serve_while_the_others_are_all_replicas_of_a_key() {
    long_test!();
    simulate(1, || {
        let (mut scene, hosts) = Scene::of::<5>("--data --replicas 2");
        hosts.iter().for_each(|host| scene.cut_power(*host));
        hosts[2..].iter().for_each(|host| scene.start(*host));
        sleep(RESTORE_TIME);
        assert_eq!(scene.read(hosts[2]), None);
        assert_eq!(stats(hosts[2]).unwrap().missing.unwrap().len(), 2);
        scene.start(hosts[0]);
        scene.finish();
    });
}

/// Cuts the power of three nodes, lets `restart` start them again, and checks that no key is lost.
fn assert_all_restored(mut cluster: Cluster, restart: impl FnOnce(&mut Cluster)) {
    let keys = || (0..24).map(|number| format!("key{number}").into_bytes());
    keys().for_each(|key| client(1).put(&key, b"value").unwrap());
    (1..=3).for_each(|host| cluster.cut_power(host));
    restart(&mut cluster);
    cluster.settle();
    assert_eq!(
        keys()
            .filter(|key| client(1).get(key).unwrap().is_none())
            .count(),
        0
    );
}

#[test]
fn every_directory_is_restored_although_a_dead_member_had_a_fast_clock() {
    simulate(2, || {
        let mut cluster = Cluster::of(3, "--data --replicas 2");
        cluster.set_clock(3, 100_000);
        cluster.black_out();
        assert_all_restored(cluster, |cluster| {
            (1..=2).for_each(|host| cluster.start(host))
        });
    });
}

#[test]
fn every_directory_is_restored_although_the_network_returns_an_hour_after_the_power() {
    simulate(2, || {
        let cluster = Cluster::of(3, "--data --replicas 2");
        assert_all_restored(cluster, start_an_hour_before_the_network);
    });
}

fn start_an_hour_before_the_network(cluster: &mut Cluster) {
    for host in 1..=3 {
        cluster.split(&[host], Drops);
        cluster.start(host);
    }
    sleep(ms(10_000));
    cluster.skip(HOUR);
    cluster.heal();
}

#[test]
fn every_directory_is_restored_although_the_restore_has_begun_without_one() {
    simulate(2, || {
        assert_all_restored(Cluster::of(3, "--data --replicas 2"), |cluster| {
            start_an_hour_before_the_network(cluster);
            cluster.split(&[2], NO_PULLS);
            cluster.split(&[3], Drops);
            next_call("pull");
            cluster.heal();
            cluster.split(&[2], NO_PULLS);
            sleep(ms(5_000));
            cluster.give_up(2);
        });
    });
}

#[test]
fn every_directory_is_restored_although_one_fails_during_the_restore_for_an_hour() {
    simulate(2, || {
        let cluster = Cluster::of(3, "--data --replicas 2");
        assert_all_restored(cluster, |cluster| {
            cluster.spoil(&[1], &[2], NO_PULLS);
            cluster.spoil(&[2], &[1], NO_PULLS);
            (1..=2).for_each(|host| cluster.start(host));
            next_call("pull");
            cluster.cut_power(2);
            sleep(ms(10_000));
            cluster.skip(HOUR);
            cluster.heal();
            cluster.start(2);
        });
    });
}

#[test]
fn a_restart_with_more_replicas_waits_for_the_only_replica_on_disk() {
    simulate(1, || {
        let (mut scene, hosts) = Scene::of::<3>("--data --replicas 1");
        hosts.iter().for_each(|host| scene.kill(*host));
        scene.set_options("--data --replicas 3");
        hosts[1..].iter().for_each(|host| scene.start(*host));
        sleep(RESTORE_TIME);
        assert_eq!(scene.read(hosts[1]), None);
        scene.start(hosts[0]);
        scene.finish();
    });
}

#[test]
fn a_restart_of_all_nodes_changes_the_replicas() {
    simulate_seeds(3, |seed| {
        let (mut scene, _) = Scene::of::<3>("--data");
        for replicas in [2, 3] {
            let hosts = scene.running();
            let stop = [Cluster::kill, Cluster::interrupt, Cluster::leave][seed as usize % 3];
            hosts.iter().for_each(|host| stop(&scene, *host));
            hosts.iter().for_each(|host| _ = scene.wait_for_end(*host));
            scene.set_options(&format!("--data --replicas {replicas}"));
            hosts.iter().for_each(|host| scene.start(*host));
            scene.settle();
            let stats = stats(hosts[0]).unwrap();
            assert_eq!(stats.replicas, Some(replicas));
            assert!(scene.read(hosts[0]).is_some());
            // After two such changes, most members of the first configuration are gone.
            for host in &hosts[1..] {
                let new = scene.new_host();
                scene.start(new);
                scene.settle();
                scene.leave(*host);
            }
            scene.settle();
        }
        scene.finish();
        let stalled = hosts_that_logged("dropping the saved votes");
        assert!(
            stalled.is_empty(),
            "{stalled:?} waited for outdated members"
        );
    });
}

#[test]
fn a_node_that_has_gone_on_alone_knows_that_after_a_power_cut() {
    // The seed decides what the power cut does to the bytes and the renames that were not synced.
    simulate(16, || {
        let (mut scene, [first, last]) = Scene::of("--data");
        scene.give_up(first);
        scene.cut_power(last);
        scene.start_with(last, "");
        scene.finish();
    });
}

#[test]
fn a_network_starts_again_after_a_power_cut_in_any_step_of_a_join() {
    simulate_seeds(12, |seed| {
        let options = any(&["", "--replicas 1"]);
        let (mut scene, [joins, old]) = Scene::before_join(&format!("--data {options}"));
        scene.start(joins);
        // The joiner stays in the step that it has reached.
        while !has_state(joins) && !one_in(20) {
            next_call("rebalance_status");
        }
        scene.set_disk(joins, Health::Stalled);
        if one_in(3) {
            scene.interrupt(old);
        }
        sleep(up_to(any(&[10, 1_000, 1_000])));
        scene.cut_power(joins);
        scene.cut_power(old);
        scene.set_disk(joins, Health::Good);
        scene.start_with(joins, &format!("-h {}", location(old)));
        if seed % 2 == 0 && has_state(joins) {
            sleep(ms(3_000));
            assert_eq!(scene.read(joins), None);
        }
        scene.start_with(old, "");
        scene.finish();
    });
}

#[test]
fn nodes_that_ended_in_their_first_join_serve_only_by_force_and_then_what_they_had_copied() {
    simulate(2, || {
        let (mut scene, [first]) = Scene::of("--data");
        // They do not learn that the other one is synced, so they do not switch.
        scene.spoil(&[2, 3], &[first], DelaysCalls("pull_writes", ms(1_000)));
        (2..=3).for_each(|host| scene.start_with(host, &format!("-h {}", location(first))));
        sleep(ms(500));
        scene.spoil(
            &[2, 3],
            &[2, 3],
            DelaysCalls("rebalance_status", ms(60_000)),
        );
        assert!(eventually(ms(10_000), || has_state(2) && has_state(3)));
        sleep(ms(100));
        (1..=3).for_each(|host| scene.cut_power(host));
        (2..=3).for_each(|host| scene.forget_votes(host));
        scene.heal();
        (2..=3).for_each(|host| scene.start_with(host, &format!("-h {}", location(5 - host))));
        sleep(ms(4_000));
        assert!(has_logged(2, "exited during its first join") && scene.read(2).is_none());
        scene.kill(3);
        scene.start_with(3, &format!("-h {} --force-bootstrap", location(2)));
        scene.finish();
    });
}

#[test]
fn a_write_that_one_disk_has_and_the_others_have_replaced_is_not_acknowledged() {
    long_test!();
    simulate(2, || {
        let (mut scene, [primary, next, last]) = Scene::of("--data");
        let before = scene.judge.read(&client(primary), &scene.key).unwrap();
        sleep(ms(2_500));
        scene.spoil(&[primary], &[next, last], NO_REPLICATION);
        let writer = scene.begin(&[primary, next], Judge::put);
        next_call("replicate");
        sleep(ms(100));
        kernel::stop(writer);
        scene.kill(primary);
        scene.heal();
        let swapped = scene.judge.swap(&client(next), &scene.key, Some(&before));
        assert!(swapped.is_ok());
        scene.kill(next);
        scene.kill(last);
        (1..=3).for_each(|host| scene.start(host));
        scene.settle();
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn old_directories_wait_for_the_members_of_the_newest_one_among_them() {
    simulate(1, || {
        let (mut scene, hosts) = Scene::of::<3>("--data");
        for host in &hosts[..2] {
            assert!(scene.put(*host));
            scene.give_up(*host);
        }
        assert!(scene.put(hosts[2]));
        scene.kill(hosts[2]);
        hosts.iter().for_each(|host| scene.forget_votes(*host));
        hosts[..2].iter().for_each(|host| scene.start(*host));
        sleep(RESTORE_TIME);
        assert_eq!(scene.read(hosts[0]), None);
        scene.start(hosts[2]);
        scene.finish();
    });
}

#[test]
fn the_last_of_several_writes_in_one_batch_is_on_the_disk_of_an_owner() {
    simulate(2, || {
        let (mut scene, [primary, owner]) = Scene::of("--data");
        // Only the writes of one call are replicated together, and so reach the owner's disk together.
        let (start, values) = (now(), [(); 3].map(|()| scene.judge.new_value()));
        let writes =
            values.map(|value| write(value as i64, &scene.key, Some(&bytes_of(value)), None));
        let generation = process(primary, primary).generation.unwrap();
        let reply = call(primary, |node| {
            node.write_as_primary(writes.into(), generation)
        });
        let results = reply.unwrap().results.unwrap();
        assert!(results.iter().all(|it| it.version > Some(0)), "{results:?}");
        let last = values[2];
        scene
            .judge
            .record(&scene.key, start, Kind::Write(last), true);
        assert_eq!(scene.read(primary), Some(Some(last)));
        scene.cut_power(primary);
        scene.cut_power(owner);
        scene.start_with(owner, "--force-bootstrap");
        scene.finish();
    });
}

#[test]
fn small_networks_keep_their_keys_through_power_cuts_in_a_row() {
    simulate(crate::long::amount(3, 30), || {
        let replicas = any(&[1, 2, 3]);
        let options = format!("--data --replicas {replicas}");
        let mut scene = match below(3) {
            0 => Scene::of::<1>(&options).0,
            1 => Scene::of::<2>(&options).0,
            _ => Scene::of::<3>(&options).0,
        };
        let keys = Vec::from_iter((0..8).map(|key| format!("old{key}")));
        keys.iter()
            .for_each(|key| scene.judge.put(&client(1), key).unwrap());
        let members = scene.running();
        for host in (scene.new_host()..).take(below(3)) {
            scene.start(host);
        }
        let hosts = scene.running();
        if one_in(2) {
            scene.interrupt(any(&members));
        }
        for _ in 0..=below(3) {
            scene.begin(&hosts, Judge::put);
            (0..below(8 * hosts.len())).for_each(|_| _ = wait_for_call("rebalance_status", ms(50)));
            sleep(up_to(5));
            hosts.iter().for_each(|host| scene.cut_power(*host));
            let mut off = hosts.clone();
            while !off.is_empty() {
                let host = off.swap_remove(below(off.len()));
                scene.start_with(host, &format!("-h {}", location((host - 1).max(1))));
                sleep(up_to(any(&[1, 1, 4_000]) * off.len().min(1) + 1));
            }
        }
        // A node without a directory ends if it reaches no peer.
        sleep(ms(11_000));
        for host in hosts {
            if scene.end(host).is_some() {
                scene.start(host);
            }
        }
        scene.settle();
        keys.iter()
            .for_each(|key| _ = scene.judge.read(&client(1), key).unwrap());
        scene.finish();
    });
}
