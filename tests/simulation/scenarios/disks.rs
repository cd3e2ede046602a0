//! Tests nodes that restart from their data directories.

use std::fs;

use md5::{Digest, Md5};
use serde_json::{Map, Value};

use crate::cluster::{Cluster, client, location, stats};
use crate::judge::Judge;
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{Health, eventually, ms, set_name, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::Scene;
use crate::story::{allow_forks, has_logged};

#[test]
fn a_write_is_acknowledged_only_when_the_disk_of_every_owner_has_it() {
    simulate_seeds(4, |seed| {
        let (mut scene, hosts) = Scene::of::<2>("--data");
        let slow = hosts[seed as usize % 2];
        scene.set_disk(slow, Health::Stalled);
        scene.begin(&hosts[..1], Judge::put);
        sleep(ms(500));
        hosts.into_iter().for_each(|host| scene.cut_power(host));
        scene.set_disk(slow, Health::Good);
        scene.start_with(slow, "--bootstrap --force-bootstrap");
        scene.finish();
    });
}

#[test]
fn a_node_that_missed_a_write_does_not_serve_alone_after_a_power_cut() {
    simulate(2, || {
        let (mut scene, [first, second, third]) = Scene::of("--data");
        scene.kill(first);
        assert!(scene.put(second));
        scene.cut_power(second);
        scene.cut_power(third);
        scene.start(first);
        // Even a majority would wait ten seconds for the others to boot.
        sleep(ms(15_000));
        assert_eq!(scene.read(first), None);
        scene.start(second);
        scene.start(third);
        scene.finish();
    });
}

#[test]
fn a_key_whose_owners_have_all_died_returns_with_their_disks() {
    simulate_seeds(2, |seed| {
        let replicas = [1, 3][seed as usize % 2];
        let (mut scene, hosts) = Scene::of::<6>(&format!("--data --replicas {replicas}"));
        sleep(ms(3_000));
        scene.leave_gap(&hosts[..replicas]);
        hosts[..replicas]
            .iter()
            .for_each(|owner| scene.start(*owner));
        scene.finish();
    });
}

#[test]
fn a_key_that_has_moved_is_on_the_disk_of_its_new_owner() {
    simulate(2, || {
        let (mut scene, [leaves, stays]) = Scene::of("--data --replicas 1");
        scene.leave(leaves);
        scene.cut_power(stays);
        scene.start(stays);
        scene.finish();
    });
}

#[test]
fn a_forced_start_after_an_orderly_stop_loses_nothing() {
    simulate(2, || {
        let (mut scene, [first, last]) = Scene::of("--data");
        // The last node rightly serves alone until it meets the forced one.
        allow_forks();
        sleep(ms(3_000));
        scene.leave(first);
        assert!(scene.put(last));
        scene.leave(last);
        scene.start_with(first, "--bootstrap --force-bootstrap");
        scene.settle();
        scene.start(last);
        scene.finish();
    });
}

#[test]
fn a_node_that_compares_its_disk_with_the_network_has_what_changed_and_what_did_not() {
    simulate(1, || {
        let (mut scene, [returns, other]) = Scene::of("--data");
        let ballast = vec![0; 100_000];
        client(other).put(b"ballast", &ballast).unwrap();
        scene.give_up(returns);
        assert!(scene.put(other));
        scene.start(returns);
        scene.settle();
        scene.give_up(other);
        assert!(client(returns).get(b"ballast").unwrap() == Some(ballast));
        scene.finish();
    });
}

#[test]
fn a_disk_that_fails_or_stalls_ends_its_node_and_the_others_go_on() {
    simulate_seeds(4, |seed| {
        let (scene, hosts) = Scene::of::<3>("--data");
        let host = hosts[seed as usize / 2 % 3];
        scene.set_disk(host, [Health::Failing, Health::Stalled][seed as usize % 2]);
        scene.put(host);
        // A stall ends the node after 30 s. It then waits for up to 5 s for the calls that the disk holds up.
        assert!(eventually(ms(36_000), || scene.end(host).is_some()));
        assert_eq!(scene.end(host), Some(4));
        scene.finish();
    });
}

#[test]
fn a_write_whose_sync_fails_at_its_only_owner_is_not_acknowledged() {
    simulate(1, || {
        let (scene, [host]) = Scene::of("--data");
        scene.set_disk(host, Health::Failing);
        assert!(!scene.put(host));
    });
}

#[test]
fn a_pause_of_the_process_is_no_fault_of_its_disk() {
    simulate(1, || {
        let (scene, [host]) = Scene::of("--data");
        scene.set_disk(host, Health::Stalled);
        scene.begin(&[host], Judge::put);
        sleep(ms(500));
        scene.stop(host);
        sleep(ms(60_000));
        scene.resume(host);
        sleep(ms(2_000));
        assert_eq!(scene.end(host), None);
        scene.set_disk(host, Health::Good);
        scene.finish();
    });
}

#[test]
fn a_key_returns_with_one_owner_when_the_other_has_come_back_empty() {
    simulate(1, || {
        let (mut scene, [empty, returns, ..]) = Scene::of::<5>("--data --replicas 2");
        sleep(ms(3_000));
        scene.kill(empty);
        scene.kill(returns);
        scene.replace_disk(empty);
        for host in [empty, returns] {
            sleep(ms(9_000));
            scene.start(host);
        }
        scene.finish();
    });
}

#[test]
fn a_directory_that_a_restore_has_awaited_for_an_hour_brings_its_keys() {
    simulate(1, || {
        let (mut scene, [late, early]) = Scene::before_join("--data --replicas 1");
        scene.start(late);
        scene.settle();
        scene.cut_power(late);
        scene.cut_power(early);
        scene.start(early);
        sleep(ms(1_000));
        // An hour that costs no steps.
        scene.suspend(early, ms(3_600_000));
        scene.start(late);
        scene.finish();
    });
}

#[test]
fn a_directory_opens_whose_state_was_written_in_another_order() {
    simulate(1, || {
        let (mut scene, [host]) = Scene::of("--data");
        scene.kill(host);
        let path = format!("{host}/node.json");
        let state: Map<String, Value> = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        let fields = state.iter().rev().filter(|(name, _)| *name != "checksum");
        let fields = Vec::from_iter(fields.map(|(name, it)| format!("{name:?}:{it}"))).join(",");
        let sum = u128::from_be_bytes(Md5::digest(format!("{{{fields}}}")).into());
        fs::write(path, format!(r#"{{{fields},"checksum":"{sum:032x}"}}"#)).unwrap();
        scene.start(host);
        assert!(eventually(ms(5_000), || scene.read(host).is_some()));
        scene.finish();
    });
}

#[test]
fn a_key_that_the_network_has_forgotten_does_not_come_back() {
    simulate(1, || {
        let (mut scene, [stays, away]) = Scene::of("--data");
        scene.leave(away);
        scene.delete(stays);
        let with_tombstone = stats(stays).unwrap().bytes;
        scene.let_tombstones_age(stays);
        assert!(stats(stays).unwrap().bytes < with_tombstone);
        scene.start(away);
        scene.settle();
        scene.black_out();
        scene.finish();
    });
}

#[test]
fn a_network_starts_again_from_its_disks_at_other_addresses_even_by_a_late_name() {
    simulate_seeds(2, |seed| {
        let peer = [location(4).to_string(), "late:9900".into()];
        let (mut scene, hosts) = Scene::of::<3>("--data");
        hosts.into_iter().for_each(|host| scene.kill(host));
        for host in hosts {
            scene.move_disk(host, host + 3);
            scene.start_with(host + 3, &format!("-h {}", peer[seed as usize % 2]));
        }
        sleep(ms(12_000) * (seed % 2) as u32);
        set_name("late", 4);
        scene.settle();
        assert_eq!(scene.running(), [4, 5, 6]);
        scene.finish();
    });
}

#[test]
fn of_two_nodes_only_the_one_that_ended_last_serves_alone() {
    simulate_seeds(2, |seed| {
        let (mut scene, [first, last]) = Scene::of("--data");
        let end = [Cluster::kill, Cluster::leave][seed as usize % 2];
        [Cluster::give_up, Cluster::leave][seed as usize % 2](&scene, first);
        scene.settle();
        assert!(scene.put(last));
        end(&scene, last);
        scene.start_with(first, "");
        sleep(ms(5_000));
        assert!(has_logged(first, "cannot reach a majority") && scene.read(first).is_none());
        scene.kill(first);
        scene.start_with(last, "");
        scene.finish();
    });
}

#[test]
fn a_node_that_returns_keeps_calls_waiting_until_it_has_heard_the_others() {
    simulate(1, || {
        let (mut scene, [returns, slow]) = Scene::of("--data");
        scene.give_up(returns);
        scene.stop(slow);
        scene.start_with(returns, "");
        assert!(eventually(ms(5_000), || stats(returns).is_some()));
        scene.begin(&[returns], |judge, at, key| judge.read(at, key).unwrap());
        sleep(ms(300));
        scene.resume(slow);
        scene.finish();
    });
}

#[test]
fn a_node_with_few_keys_on_its_disk_returns_in_few_calls() {
    simulate(1, || {
        let (mut scene, [returns, other]) = Scene::of("--data");
        scene.kill(returns);
        scene.spoil(&[returns], &[other], DelaysCalls("pull", ms(500)));
        scene.start(returns);
        scene.settle();
    });
}
