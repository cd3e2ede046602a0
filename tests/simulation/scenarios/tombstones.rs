//! Tests that tombstones go within a minute, and tries to bring a deleted key back once they may have gone.

use std::time::Duration;

use thrifty_p2p::diststore::{Copy, TStoreSyncClient};
use thrifty_p2p::testing::protocol::{next_version, written_at};

use crate::cluster::{Cluster, call, client, location, stats};
use crate::defect::Defect;
use crate::judge::Judge;
use crate::kernel::{Health, Host, Link, Trap, end_random_delays, ms, now, sleep};
use crate::run::{simulate, simulate_seeds, simulate_timed};
use crate::scene::{NO_REPLICATION, Scene, next_call};
use crate::trial::CLOSED_PORT;

/// A cleared tombstone is gone after this time.
pub const A_MINUTE: Duration = ms(65_000);

pub fn bytes(host: Host) -> i64 {
    stats(host).unwrap().bytes.unwrap()
}

/// The running nodes that have any entry of the key.
pub fn holders(scene: &Scene) -> Vec<Host> {
    let held = |host| call(host, |node| node.held_copy(scene.key.clone().into())).unwrap();
    let mut hosts = scene.running();
    hosts.retain(|host| held(*host).version != Some(0));
    hosts
}

/// Writes the key. The first message from its primary to `replica` arrives only after `delay`.
fn put_with_late_message(scene: &Scene, primary: Host, replica: Host, delay: Duration) {
    scene.spoil(
        &[primary],
        &[replica],
        Link::DelaysCalls("replicate", delay),
    );
    scene.begin(&[primary], Judge::put);
    next_call("replicate");
    sleep(ms(200));
    scene.heal();
    scene.wait_for_calls();
}

/// Leaves so many tombstones of 64 kB each.
pub fn delete_long_keys(host: Host, count: u32) {
    let client = client(host);
    for number in 0..count {
        client.delete(&number.to_be_bytes().repeat(16_000)).unwrap();
    }
}

#[test]
fn tombstones_go_within_a_minute_from_memory_and_disks_also_after_restarts() {
    simulate(2, || {
        let mut cluster = Cluster::of(4, "--data");
        for round in 0..2 {
            for number in 0..20 {
                client(1)
                    .put_expiring(&[round, number], b"", ms(1_000), None)
                    .unwrap();
                client(2).delete(&[round, number, 0]).unwrap();
            }
            sleep(ms(30_000));
            assert!((1..=4).all(|host| bytes(host) > 0));
            sleep(A_MINUTE - ms(30_000));
            assert_eq!((1..=4).map(bytes).sum::<i64>(), 0, "in round {round}");
            cluster.black_out();
            assert_eq!((1..=4).map(bytes).sum::<i64>(), 0);
            cluster.leave(3);
            cluster.start(3);
            cluster.settle();
        }
    });
}

#[test]
fn a_member_that_has_left_without_a_directory_keeps_no_tombstone_alive() {
    simulate(2, || {
        let (scene, [leaves, stays, _]) = Scene::of("");
        scene.leave(leaves);
        scene.delete(stays);
        sleep(A_MINUTE);
        assert_eq!(holders(&scene), [0; 0]);
        scene.finish();
    });
}

#[test]
fn a_write_that_arrives_minutes_late_does_not_bring_a_deleted_key_back() {
    simulate(2, || {
        let (scene, [primary, next, _]) = Scene::of("");
        put_with_late_message(&scene, primary, next, A_MINUTE + ms(15_000));
        scene.delete(primary);
        sleep(A_MINUTE);
        assert_eq!(holders(&scene), [0; 0]);
        sleep(ms(15_000));
        scene.kill(primary);
        scene.finish();
    });
}

#[test]
fn a_row_that_reaches_a_disk_minutes_late_does_not_bring_a_deleted_key_back() {
    long_test!();
    simulate(2, || {
        let (mut scene, [primary, next, _]) = Scene::of("--data");
        let receiver = Trap::set(next, "connection", "committer::Queue");
        scene.begin(&[primary], Judge::put);
        receiver.catch();
        scene.wait_for_calls();
        scene.delete(primary);
        sleep(A_MINUTE);
        drop(receiver);
        sleep(ms(100));
        scene.black_out();
        scene.finish();
    });
}

#[test]
fn a_write_that_its_primary_has_abandoned_does_not_come_back_from_the_disk() {
    long_test!();
    simulate(2, || {
        let (mut scene, [primary, next, last]) = Scene::of("--data");
        scene.spoil(&[primary], &[next, last], NO_REPLICATION);
        let resender = Trap::set(primary, "stalled writes", "");
        scene.begin(&[primary, next], Judge::put);
        next_call("replicate");
        sleep(ms(200));
        scene.stop(primary);
        scene.wait_for_calls();
        scene.delete(next);
        sleep(A_MINUTE);
        // The write still locks the key while the primary removes the value that the others have deleted.
        scene.resume(primary);
        sleep(ms(3_000));
        scene.heal();
        drop(resender);
        scene.settle();
        scene.black_out();
        assert_eq!(scene.read(next), Some(None));
        scene.finish();
    });
}

#[test]
fn a_member_that_is_away_for_minutes_does_not_bring_a_deleted_key_back() {
    long_test!();
    simulate_seeds(6, |seed| {
        let (scene, [away, stays, _]) = Scene::of("");
        match seed % 3 {
            0 => scene.stop(away),
            1 => scene.split(&[away], Link::Drops),
            _ => scene.split(&[away], Link::Rejects),
        }
        sleep(ms(10_000));
        scene.delete(stays);
        sleep(A_MINUTE + ms(15_000));
        scene.resume(away);
        scene.heal();
        sleep(ms(5_000));
        scene.settle();
        assert_eq!(scene.read(away), Some(None));
        sleep(A_MINUTE);
        assert_eq!(holders(&scene), [0; 0]);
        scene.finish();
    });
}

#[test]
fn a_missing_directory_is_remembered_through_a_restart_of_everything() {
    long_test!();
    simulate(2, || {
        let (mut scene, [away, stays, _]) = Scene::of("--data");
        scene.leave(away);
        scene.delete(stays);
        scene.black_out();
        sleep(A_MINUTE);
        scene.move_disk(away, 4);
        scene.start(4);
        scene.settle();
        assert_eq!(scene.read(stays), Some(None));
        sleep(A_MINUTE);
        assert_eq!(holders(&scene), [0; 0]);
        scene.finish();
    });
}

#[test]
fn a_directory_brings_no_deleted_key_back_to_members_that_have_never_seen_it() {
    simulate(2, || {
        let (mut scene, [away, first, second]) = Scene::before_join("");
        let with_directory = format!("--data {away} -h {}", location(first));
        scene.start_with(away, &with_directory);
        sleep(ms(5_000));
        scene.leave(away);
        scene.delete(first);
        for host in [first, second] {
            scene.leave(host);
            scene.start(host);
            scene.settle();
        }
        sleep(A_MINUTE);
        scene.start_with(away, &with_directory);
        scene.finish();
    });
}

#[test]
fn a_former_replica_that_is_slow_to_sweep_does_not_bring_a_deleted_key_back() {
    long_test!();
    simulate(2, || {
        let (mut scene, [joins, stays, former, _]) = Scene::before_join("--replicas 2");
        put_with_late_message(&scene, stays, former, ms(25_000));
        scene.start(joins);
        sleep(ms(18_000));
        assert!(!holders(&scene).contains(&former));
        let trap = Trap::set(former, "mover", "retention::End");
        trap.catch();
        sleep(ms(8_000));
        scene.delete(stays);
        sleep(A_MINUTE);
        scene.interrupt(joins);
        sleep(ms(1_500));
        drop(trap);
        scene.wait_for_end(joins);
        scene.settle();
        scene.leave(stays);
        scene.finish();
    });
}

#[test]
fn a_deletion_that_one_disk_has_not_synced_keeps_its_tombstone() {
    long_test!();
    simulate_timed(1, || {
        let mut cluster = Cluster::of(1, "--data --sync interval --max-memory 1000000");
        cluster.start(2);
        cluster.settle();
        client(1).put(b"key", b"value").unwrap();
        sleep(ms(11_000));
        let trap = Trap::set(1, "mover", "retention::End");
        trap.catch();
        delete_long_keys(1, 540);
        // The disk must stall while it is idle. A stalled sync of those keys would block the deletion.
        sleep(ms(1_500));
        cluster.set_disk(2, Health::Stalled);
        client(1).delete(b"key").unwrap();
        sleep(ms(2_100));
        drop(trap);
        sleep(ms(2_500));
        let held = call(1, |node| node.held_copy(b"key".into())).unwrap();
        assert_ne!(held.version, Some(0));
        (1..=2).for_each(|host| cluster.cut_power(host));
        cluster.set_disk(2, Health::Good);
        (1..=2).for_each(|host| cluster.start(host));
        cluster.settle();
        assert_eq!(client(1).get(b"key").unwrap(), None);
    });
}

#[test]
fn a_key_does_not_fall_behind_a_version_that_is_ahead_of_the_clocks() {
    simulate(1, || {
        let (scene, [primary, next]) = Scene::of("");
        let (store, key) = (client(primary), scene.key.as_bytes());
        let ahead = next_version(written_at(store.read(key).unwrap().version) + 600_000, 0, 0);
        // This call stands for a former primary whose clock was ten minutes ahead.
        let write = Copy {
            key: Some(key.into()),
            version: Some(ahead),
            ..Copy::default()
        };
        call(primary, |node| {
            let mut members = node.topology()?.members.unwrap().into_iter();
            let sender = members.find(|it| it.location == Some((&location(next)).into()));
            node.replicate(sender.unwrap(), vec![write], 0, 1)
        })
        .unwrap();
        store.delete(key).unwrap();
        sleep(A_MINUTE);
        store.put(key, b"").unwrap();
        assert!(store.read(key).unwrap().version > ahead);
    });
}

#[test]
fn a_client_that_outruns_the_sweeps_is_slowed_down_and_not_refused() {
    long_test!();
    simulate(1, || {
        Cluster::of(1, "--max-memory 1000000");
        delete_long_keys(1, 1_500);
        assert!(bytes(1) < (64 << 20) + 1_100_000);
    });
}

#[test]
fn a_client_that_outruns_the_expiry_is_slowed_down_and_not_refused() {
    simulate(2, || {
        Cluster::of(3, "--max-memory 250000");
        let client = client(1);
        client.put(b"lasting", &[0; 230_000]).unwrap();
        for number in 0..200 {
            client
                .put_expiring(&[number], &[0; 1_000], ms(50), None)
                .unwrap();
        }
    });
}

#[test]
fn touching_a_deleted_key_takes_no_more_syncs_than_any_other_write() {
    const SYNC: Duration = ms(200);
    simulate(2, || {
        end_random_delays();
        let (scene, [primary, _]) = Scene::of("--data");
        scene.delete(primary);
        for host in scene.running() {
            Defect::SlowDisk(SYNC).inflict(&scene, host);
        }
        let (client, key) = (client(primary), scene.key.as_bytes());
        for _ in 0..5 {
            let began = now();
            assert!(!client.touch(key, Some(ms(1_000))).unwrap());
            // A write waits for the sync that is running, and then for its own.
            assert!(now() - began < 3 * SYNC, "{:?}", now() - began);
        }
    });
}

#[test]
fn no_tombstone_is_kept_for_a_node_that_is_out_of_service() {
    simulate(1, || {
        let (scene, [one, two, bad]) = Scene::of("");
        CLOSED_PORT.inflict(&scene, bad);
        scene.put(one);
        scene.settle_among(&[one, two]);
        scene.delete(one);
        let with_tombstone = bytes(one);
        sleep(A_MINUTE);
        assert!(bytes(one) < with_tombstone);
    });
}
