//! Nodes return with their data directories.

use std::fs;

use md5::{Digest, Md5};
use serde_json::{Map, Value};

use crate::cluster::client;
use crate::disk::Health;
use crate::judge::Judge;
use crate::kernel::{eventually, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::Scene;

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
        sleep(ms(5_000));
        assert_eq!(scene.read(first), None);
        scene.start(second);
        scene.start(third);
        scene.finish();
    });
}

#[test]
fn a_key_whose_only_owner_died_returns_with_its_disk() {
    simulate(2, || {
        let (mut scene, [owner, _, _]) = Scene::of("--data --replicas 1");
        sleep(ms(3_000));
        scene.kill(owner);
        scene.settle();
        scene.start(owner);
        scene.finish();
    });
}

#[test]
fn a_key_that_has_moved_is_on_the_disk_of_its_new_owner() {
    simulate(2, || {
        let (mut scene, [leaves, _]) = Scene::of("--data --replicas 1");
        scene.leave(leaves);
        scene.black_out();
        scene.finish();
    });
}

#[test]
fn a_forced_start_after_an_orderly_stop_loses_nothing() {
    simulate(2, || {
        let (mut scene, [first, last]) = Scene::of("--data");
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
        scene.kill(returns);
        assert!(scene.put(other));
        scene.start(returns);
        scene.settle();
        scene.kill(other);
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
        assert_eq!(scene.wait_for_end(host), 4);
        scene.finish();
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
        let (mut scene, [empty, returns, _]) = Scene::of("--data --replicas 2");
        sleep(ms(3_000));
        scene.kill(empty);
        scene.kill(returns);
        scene.replace_disk(empty);
        for host in [empty, returns] {
            scene.settle();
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
