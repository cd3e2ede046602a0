//! Tests members that stay away for hours, while the others delete keys and drop the tombstones.

use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;

use super::sides::{DETECTION, HOUR};
use super::tombstones::holders;
use crate::churn::{CACHE, forget_deletions};
use crate::cluster::{Cluster, client, location, stats};
use crate::kernel::{Host, Link, eventually, ms, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{Scene, hold_notices, next_call};

pub fn assert_safe(host: Host) {
    let status = || StoreStatus::ask(&Dialer::default(), &location(host)).unwrap();
    assert!(
        eventually(ms(10_000), || status().is_safe()),
        "{}",
        status().verdict()
    );
}

#[test]
fn a_dead_member_keeps_no_tombstones_alive_and_brings_no_deleted_key_back() {
    simulate(2, || {
        let (mut scene, [dead, one, two]) = Scene::of(&format!("--data {CACHE}"));
        scene.cut_power(dead);
        scene.delete(one);
        forget_deletions(&scene, &[&[one, two]], HOUR);
        scene.start(dead);
        scene.finish();
    });
}

#[test]
fn a_member_that_wakes_after_it_was_declared_gone_brings_no_deleted_key_back() {
    simulate(2, || {
        let (scene, _) = Scene::of::<3>("");
        // No message may wait in its sockets and tell it what has happened.
        scene.split(&[3], Link::Rejects);
        scene.stop(3);
        scene.settle_among(&[1, 2]);
        scene.delete(1);
        scene.declare_gone(3);
        sleep(ms(70_000));
        scene.resume(3);
        scene.finish();
    });
}

#[test]
fn a_directory_is_the_same_member_at_a_new_address_and_at_that_of_another_member() {
    simulate(2, || {
        let (mut scene, _) = Scene::of::<3>("--data");
        for (from, to) in [(1, 4), (2, 1), (3, 5)] {
            scene.cut_power(from);
            sleep(up_to(8_000));
            scene.move_disk(from, to);
            scene.start(to);
            scene.settle();
            assert_safe(to);
        }
        scene.finish();
    });
}

#[test]
fn nodes_without_directories_can_be_replaced_again_and_again() {
    simulate(2, || {
        let (mut scene, _) = Scene::of::<3>("");
        for host in 1..=4 {
            scene.cut_power(host);
            scene.start(host + 3);
            scene.settle();
        }
        assert_eq!(client(7).get(b"missing").unwrap(), None);
        scene.finish();
    });
}

#[test]
fn a_node_that_is_cut_off_refuses_the_same_keys_after_a_restart() {
    simulate_seeds(2, |seed| {
        let (mut scene, [_, _, lone]) = Scene::of("--data --replicas 2");
        scene.split(&[lone], Link::Drops);
        sleep(DETECTION);
        [Cluster::cut_power, Cluster::interrupt][seed as usize % 2](&scene, lone);
        scene.wait_for_end(lone);
        scene.start(lone);
        sleep(DETECTION);
        assert_eq!(scene.read(lone), None);
        assert!(
            client(lone)
                .increment(scene.key.as_bytes(), 1, None)
                .is_err()
        );
        let status = StoreStatus::ask(&Dialer::default(), &location(lone)).unwrap();
        assert!(
            status.verdict().starts_with("split: 2 of 3"),
            "{}",
            status.verdict()
        );
        scene.finish();
    });
}

#[test]
fn a_node_that_lost_its_network_before_it_died_brings_no_deleted_key_back() {
    simulate(1, || {
        let (mut scene, [lone, one, two]) = Scene::of(&format!("--data {CACHE}"));
        scene.split(&[lone], Link::Drops);
        sleep(DETECTION);
        scene.kill(lone);
        scene.delete(one);
        scene.black_out();
        assert_eq!(
            stats(one).unwrap().unreached_voters,
            Some(vec![(&location(lone)).into()])
        );
        forget_deletions(&scene, &[&[one, two]], 4 * HOUR);
        scene.heal();
        scene.start(lone);
        scene.finish();
    });
}

#[test]
fn an_old_copy_of_a_directory_brings_no_deleted_key_back_in_a_restart_of_everything() {
    simulate(2, || {
        let (mut scene, all @ [copied, one, two]) = Scene::of(&format!("--data {CACHE}"));
        scene.copy_disk(copied, 9);
        scene.delete(one);
        client(one).put(b"later", b"").unwrap();
        sleep(ms(65_000));
        all.into_iter().for_each(|host| scene.kill(host));
        scene.copy_disk(9, copied);
        [one, copied, two]
            .into_iter()
            .for_each(|host| scene.start(host));
        scene.settle();
        assert!(client(one).get(b"later").unwrap().is_some());
        scene.finish();
    });
}

#[test]
fn the_tombstones_in_a_gap_leave_room_for_the_other_keys() {
    long_test!();
    simulate(1, || {
        let (mut scene, [stays, dead]) = Scene::of("--data --replicas 1 --max-memory 1000000");
        scene.leave_gap(&[dead]);
        let client = client(stays);
        let refusal = (0..1_200_u32)
            .find_map(|number| client.delete(&number.to_be_bytes().repeat(16_000)).err());
        assert!(refusal.unwrap().to_string().contains("--declare-gone"));
        scene.finish();
    });
}

#[test]
fn a_pending_write_is_not_replayed_after_its_key_was_deleted() {
    simulate(2, || {
        let (mut scene, [primary, hung, other]) = Scene::of(&format!("--data {CACHE}"));
        assert!(scene.put(primary));
        scene.split(&[hung], Link::Rejects);
        scene.stop(hung);
        scene.delete(primary);
        scene.kill(primary);
        scene.start(primary);
        forget_deletions(&scene, &[&[primary, other]], HOUR);
        scene.heal();
        scene.spoil(
            &[hung],
            &[primary, other],
            Link::DelaysCalls("vet", ms(1_000)),
        );
        scene.resume(hung);
        sleep(ms(6_000));
        scene.finish();
    });
}

#[test]
fn a_node_with_a_directory_keeps_serving_if_a_partition_heals_only_for_a_moment() {
    simulate(2, || {
        let (scene, hosts @ [lone, one, two]) = Scene::of("--data");
        scene.split(&[lone], Link::Drops);
        sleep(DETECTION);
        scene.spoil(&hosts, &hosts, Link::DelaysCalls("rebalance_status", HOUR));
        sleep(ms(5_000));
        scene.heal();
        scene.split(&[one], Link::Drops);
        sleep(DETECTION);
        assert!(scene.read(lone).is_some() && scene.read(two).is_some());
        scene.finish();
    });
}

#[test]
fn a_deleted_key_stays_deleted_if_a_partition_heals_too_briefly_for_vetting() {
    simulate(1, || {
        let (scene, hosts @ [lone, one, two]) = Scene::of(CACHE);
        scene.split(&[lone], Link::Drops);
        sleep(DETECTION);
        scene.delete(one);
        forget_deletions(&scene, &[&[one, two]], HOUR);
        sleep(ms(3_000));
        scene.spoil(&hosts, &hosts, Link::DelaysCalls("vet", HOUR));
        next_call("vet");
        sleep(ms(500));
        scene.heal();
        scene.split(&[lone], Link::Drops);
        sleep(DETECTION);
        scene.settle_among(&[one, two]);
        scene.finish();
    });
}

#[test]
fn the_last_write_of_a_dead_member_keeps_no_tombstones_alive() {
    simulate(1, || {
        let (mut scene, [joins, former, _]) = Scene::before_join("");
        // Both writes stay pending at the third node, because neither primary sends another.
        let _no_notices = [former, joins].map(hold_notices);
        assert!(scene.put(former));
        scene.start(joins);
        scene.settle();
        // A clearance before the death would commit both.
        let hosts = scene.running();
        scene.spoil(&hosts, &hosts, Link::DelaysCalls("finish_writes", HOUR));
        scene.delete(joins);
        scene.kill_with_proof(&[former]);
        scene.heal();
        sleep(ms(70_000));
        assert!(holders(&scene).is_empty());
        scene.finish();
    });
}
