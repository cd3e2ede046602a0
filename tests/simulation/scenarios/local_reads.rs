//! Tests that every replica answers reads from its own table, and that it forwards them whenever it is in doubt.

use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::TStoreSyncClient;

use super::interrupted_merges::visit_unnoticed;
use super::original::Original;
use super::redis::resp::{Resp, eval};
use super::redis::{OPTIONS as REDIS, connect};
use super::tombstones::{A_MINUTE, holders};
use crate::cluster::{call, client, stats};
use crate::judge::Judge;
use crate::kernel::Link::{self, DelaysCalls, Drops};
use crate::kernel::{Health, Host, Trap, end_random_delays, eventually, ms, sleep, wait_for_call};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, NO_REPLICATION, Scene, next_call, owners};

const NO_NOTICES: Link = DelaysCalls("mark_committed", ms(1_000_000));

/// A scene whose replicas know that the key's write is committed.
fn quiet_scene<const N: usize>(options: &str) -> (Scene, [Host; N]) {
    let scene = Scene::of(options);
    sleep(ms(500));
    scene
}

/// Makes calls at a node, and returns true if it has forwarded a read.
fn forwards<T>(
    scene: &Scene,
    host: Host,
    calls: impl FnOnce(&Judge, &StoreClient, &str) -> T + Send + 'static,
) -> bool {
    scene.begin(&[host], calls);
    let has_forwarded = wait_for_call("fetch_as_owner", ms(200)).is_some();
    scene.wait_for_calls();
    has_forwarded
}

fn redis(host: Host, command: &str) -> String {
    Resp::new(&connect(host)).call(command)
}

#[test]
fn every_replica_answers_by_itself_within_milliseconds_of_a_write() {
    simulate(2, || {
        end_random_delays();
        let (scene, [primary, next, last, other]) = quiet_scene(REDIS);
        let key = scene.key.as_bytes();
        for host in [primary, next, last, other] {
            client(primary)
                .put_expiring(key, b"1", ms(60_000), None)
                .unwrap();
            sleep(ms(20));
            let reads = move |_: &Judge, client: &StoreClient, key: &str| {
                assert_eq!(client.get(key.as_bytes()).unwrap().unwrap(), b"1");
                let many = call(host, |node| node.fetch_many(vec![key.into()])).unwrap();
                assert_eq!(many[0].value.as_ref().unwrap(), b"1");
                assert_eq!(redis(host, &format!("GET {key}")), "\"1");
                assert_eq!(redis(host, &format!("EXISTS {key} {key}")), ":2");
                assert_eq!(
                    redis(
                        host,
                        &eval("return redis.call('del', KEYS[1])", &format!("1 {key}"))
                    ),
                    ":1"
                );
                assert_eq!(redis(host, &format!("EXISTS {key}")), ":0");
                let mut missing = (0..).map(|number| format!("missing{number}"));
                let missing = missing.find(|it| owners::<4>(it) == owners(key)).unwrap();
                assert_eq!(client.get(missing.as_bytes()).unwrap(), None);
            };
            assert_eq!(forwards(&scene, host, reads), host == other, "at .{host}");
        }
    });
}

#[test]
fn a_replica_without_notices_learns_of_commits_from_its_own_calls() {
    simulate(2, || {
        end_random_delays();
        let (scene, [primary, next, _]) = quiet_scene("");
        scene.spoil(&[primary], &[next], NO_NOTICES);
        assert!(scene.put(primary));
        assert!(forwards(&scene, next, Judge::read));
        assert!(!forwards(&scene, next, |judge, client, key| {
            for _ in 0..3 {
                let read = judge.read(client, key).unwrap();
                judge.swap(client, key, Some(&read)).unwrap();
            }
        }));
        scene.finish();
    });
}

#[test]
fn no_replica_shows_a_write_that_a_full_replica_refuses() {
    simulate(2, || {
        let (scene, hosts @ [primary, next, full]) = quiet_scene("--data");
        let before = scene.read(primary);
        let read_all = || hosts.map(|host| scene.read(host));
        scene.set_disk(full, Health::Full);
        sleep(ms(2_000));
        scene.spoil(&[primary], &[full], DelaysCalls("replicate", ms(600)));
        scene.begin(&[primary], Judge::put);
        sleep(ms(200));
        assert_eq!(read_all(), [before; 3], "before the refusal");
        scene.spoil(&[primary], &[next], NO_REPLICATION);
        sleep(ms(1_200));
        assert_eq!(read_all(), [before; 3], "during the rollback");
        scene.heal();
        scene.wait_for_calls();
        assert_eq!(read_all(), [before; 3], "after the rollback");
    });
}

#[test]
fn a_later_replica_that_was_paused_shows_no_old_value() {
    simulate_seeds(2, |seed| {
        let (scene, [primary, _, hangs, _, companion]) = quiet_scene("");
        // Two nodes that wake together have contact with each other.
        let paused = &[hangs, companion][..=seed as usize % 2];
        paused.iter().for_each(|host| scene.stop(*host));
        scene.split(paused, Drops);
        sleep(ms(6_000));
        assert!(scene.put(primary));
        // The node that wakes alone is slow to update its routing.
        let trap = (paused.len() == 1).then(|| Trap::set(hangs, "", "Rebalance"));
        paused.iter().for_each(|host| scene.resume(*host));
        for _ in 0..6 {
            scene.begin(&[hangs], Judge::read);
            sleep(ms(200));
        }
        drop(trap);
        scene.finish();
    });
}

#[test]
fn a_new_replica_forwards_the_reads_of_keys_that_it_has_yet_to_copy() {
    simulate(2, || {
        let (mut scene, hosts @ [joins, old, _]) = Scene::before_join("");
        scene.spoil(&[joins], &hosts, NO_PULLS);
        scene.start(joins);
        assert!(eventually(ms(10_000), || stats(joins)
            .is_some_and(|it| it.serving == Some(true))));
        assert_eq!(scene.read(joins), scene.read(old));
        scene.finish();
    });
}

#[test]
fn a_reader_at_a_replica_that_is_being_replaced_does_not_find_the_key_missing() {
    simulate(2, || {
        let (mut scene, [joins, _, replaced]) = Scene::before_join("--replicas 2");
        sleep(ms(1_000));
        let reader = Trap::set(replaced, "connection", "Stripe");
        scene.begin(&[replaced], Judge::read);
        reader.catch();
        scene.start(joins);
        scene.settle();
        assert!(eventually(ms(30_000), || !holders(&scene).contains(&replaced)));
        drop(reader);
        scene.finish();
    });
}

/// Leaves an unacknowledged write on the disk of the first host, and lets the other two settle without it.
fn scene_with_stranded_write() -> (Scene, [Host; 3]) {
    let (mut scene, hosts @ [late, next, slow]) = quiet_scene("--data");
    scene.spoil(&[late], &hosts, NO_REPLICATION);
    scene.begin(&[late], Judge::put);
    next_call("replicate");
    sleep(ms(300));
    hosts.iter().for_each(|host| scene.cut_power(*host));
    scene.wait_for_calls();
    scene.heal();
    scene.start(next);
    scene.start(slow);
    scene.settle();
    (scene, hosts)
}

fn read_alternately(scene: &Scene, hosts: [Host; 2]) {
    for host in hosts.repeat(20) {
        scene.begin(&[host], Judge::read);
        sleep(ms(100));
    }
}

#[test]
fn a_write_that_returns_from_a_disk_is_not_shown_while_a_replica_is_still_settled() {
    simulate(2, || {
        let (mut scene, [late, next, slow]) = scene_with_stranded_write();
        let trap = Trap::set(slow, "", "Rebalance");
        // The first request for keys finds the returning node ready.
        scene.spoil(&[next], &[late], DelaysCalls("pull", ms(1_000)));
        scene.start(late);
        read_alternately(&scene, [next, slow]);
        drop(trap);
        scene.finish();
    });
}

#[test]
fn a_replica_that_has_missed_a_short_visit_shows_no_older_value_than_the_others() {
    simulate(4, || {
        let (mut scene, [visitor, next, unaware]) = scene_with_stranded_write();
        visit_unnoticed(&mut scene, [visitor, next, unaware]);
        read_alternately(&scene, [next, unaware]);
        scene.heal();
        scene.wait_for_end(visitor);
        scene.finish();
    });
}

#[test]
fn a_later_replica_has_an_expired_value_deleted() {
    simulate(2, || {
        let (scene, [primary, next, _]) = quiet_scene("");
        let (key, _no_scan) = (scene.key.as_bytes(), Trap::set(primary, "expiry", "Stripe"));
        client(primary)
            .put_expiring(key, b"1", ms(300), None)
            .unwrap();
        sleep(ms(1_000));
        assert_eq!(client(next).get(key).unwrap(), None);
        assert_eq!(
            call(primary, |node| node.held_copy(key.into()))
                .unwrap()
                .bytes,
            None
        );
    });
}

#[test]
fn a_condition_holds_although_the_replicas_drop_a_tombstone_at_different_times() {
    simulate_seeds(3, |seed| {
        let (scene, [primary, next]) = quiet_scene(REDIS);
        let (keeps, is_redis) = [(next, false), (next, true), (primary, true)][seed as usize % 3];
        scene.delete(primary);
        let _no_sweep = Trap::set(keeps, "mover", "Stripe");
        sleep(A_MINUTE);
        assert_eq!(holders(&scene), [keeps]);
        let key = &scene.key[..];
        if is_redis {
            let commands = [
                &format!("WATCH {key}"),
                "MULTI",
                &format!("SET {key} new"),
                "EXEC",
            ];
            Resp::new(&connect(next)).pipeline(&commands);
        } else {
            let version = call(next, |node| node.fetch(key.into()))
                .unwrap()
                .version
                .unwrap();
            call(next, |node| {
                node.write_if(key.into(), b"new".into(), version)
            })
            .unwrap();
        }
        assert_eq!(redis(next, &format!("GET {key}")), "\"new");
    });
}

#[test]
fn every_replica_finds_what_was_put_at_a_legacy_member() {
    simulate(1, || {
        let (scene, [legacy, first, second]) = Scene::before_join("");
        Original::start(legacy, Some(first));
        sleep(ms(15_000));
        for host in [second, first] {
            let value = host.to_string().into_bytes();
            call(legacy, |node| {
                node.put(scene.key.clone().into(), value.clone())
            })
            .unwrap();
            sleep(ms(1_000));
            assert_eq!(client(host).get(scene.key.as_bytes()).unwrap(), Some(value));
        }
    });
}
