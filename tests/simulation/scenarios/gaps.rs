//! Tests the loss of all replicas of a key at once. The key must not count as missing while a replica may still
//! bring it back.

use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::error::Error;
use thrifty_p2p::locator::TLocatorSyncClient;

use super::sides::{DETECTION, HOUR};
use crate::churn::{CACHE, forget_deletions};
use crate::cluster::{call, client, location};
use crate::judge::Judge;
use crate::kernel::{Host, Link, eventually, ms, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, Scene, hold_notices, owners};
use crate::story::has_logged;

/// Makes each kind of write whose result depends on the key's value, and returns the results.
fn dependent_writes(client: &StoreClient, key: &[u8]) -> [Result<(), Error>; 5] {
    [
        client.touch(key, Some(HOUR)).map(drop),
        client.increment(key, 1, None).map(drop),
        client.put_keeping_ttl(key, b"7"),
        client.put_if(key, b"7", 0).map(drop),
        client.delete_if(key, 12_345).map(drop),
    ]
}

/// Checks that a node neither reads the scene's key nor writes it on the assumption that it is missing.
fn assert_hidden(scene: &Scene, host: Host) {
    assert_eq!(scene.read(host), None);
    for result in dependent_writes(&client(host), scene.key.as_bytes()) {
        assert!(!result.unwrap_err().may_have_taken_effect());
    }
}

#[test]
fn no_write_takes_a_key_for_missing_while_all_its_replicas_are_away() {
    simulate_seeds(3, |seed| {
        let (mut scene, [one, two, three, stays, _]) = Scene::of("--data");
        let (away, before) = ([one, two, three], scene.read(stays));
        match seed % 3 {
            0 => scene.split(&away, Link::Drops),
            1 => away.into_iter().for_each(|host| scene.kill(host)),
            _ => scene.kill_with_proof(&away),
        }
        sleep(DETECTION + ms(5_000));
        assert_hidden(&scene, stays);
        if seed % 3 != 0 {
            away.into_iter().for_each(|host| scene.start(host));
        }
        scene.heal();
        scene.settle();
        assert_eq!(scene.read(stays), before);
        scene.finish();
    });
}

#[test]
fn a_key_is_not_missing_if_one_replica_restarts_empty_while_the_others_are_cut_off() {
    simulate(2, || {
        let (mut scene, [restarts, two, three, stays, _]) = Scene::of("");
        let before = scene.read(stays);
        scene.split(&[two, three], Link::Drops);
        scene.kill(restarts);
        scene.start(restarts);
        sleep(DETECTION + ms(5_000));
        assert_hidden(&scene, stays);
        assert_hidden(&scene, restarts);
        scene.heal();
        scene.settle();
        assert_eq!(scene.read(stays), before);
        scene.finish();
    });
}

#[test]
fn a_key_is_not_missing_until_its_last_crashed_replica_has_returned_or_is_declared_gone() {
    simulate_seeds(2, |seed| {
        let (mut scene, [empty, gone, last, stays, _, _]) = Scene::of("--data");
        let before = scene.read(stays);
        scene.leave_gap(&[empty, gone, last]);
        scene.declare_gone(gone);
        scene.replace_disk(empty);
        scene.start(empty);
        scene.settle();
        assert_hidden(&scene, stays);
        assert_hidden(&scene, empty);
        if seed % 2 == 0 {
            scene.declare_gone(last);
            for host in [stays, empty] {
                assert_eq!(client(host).get(scene.key.as_bytes()).unwrap(), None);
            }
        } else {
            scene.start(last);
            scene.settle();
            assert_eq!(scene.read(stays), before);
        }
    });
}

#[test]
fn a_store_with_fewer_members_than_replicas_leaves_a_gap_too() {
    simulate(2, || {
        let (mut scene, hosts @ [joins, empty, last]) = Scene::before_join("--data");
        scene.suspend_consensus();
        scene.spoil(&hosts, &[joins], Link::DelaysCalls("report", HOUR));
        scene.spoil(&[joins], &[empty, last], NO_PULLS);
        scene.start(joins);
        sleep(ms(500));
        scene.kill_with_proof(&[empty, last]);
        sleep(ms(3_000));
        scene.replace_disk(empty);
        scene.heal();
        scene.start_with(empty, &format!("-h {}", location(joins)));
        scene.settle();
        assert_hidden(&scene, joins);
        scene.start(last);
        scene.finish();
    });
}

#[test]
fn a_key_is_not_missing_while_its_replicas_may_have_handed_it_to_another_lost_member() {
    simulate(1, || {
        let (scene, [one, two, _, near]) = Scene::of("--replicas 2");
        scene.split(&[near], Link::Drops);
        sleep(2 * DETECTION);
        for host in [one, two] {
            scene.leave(host);
            assert!(call(near, |node| node.declare_gone((&location(host)).into())).unwrap());
        }
        assert_hidden(&scene, near);
        scene.finish();
    });
}

#[test]
fn one_replica_that_returns_with_its_keys_ends_the_refusals() {
    simulate_seeds(2, |seed| {
        let (mut scene, [returns, two, three, stays, _]) = Scene::of("--data");
        let before = scene.read(stays);
        scene.kill(two);
        scene.kill(three);
        if seed % 2 == 0 {
            scene.kill(returns);
            sleep(DETECTION);
            scene.start(returns);
        } else {
            scene.split(&[returns], Link::Drops);
            sleep(DETECTION + ms(5_000));
            scene.heal();
        }
        scene.settle();
        assert_eq!(scene.read(stays), before);
    });
}

#[test]
fn a_replica_that_restarts_before_the_others_are_declared_down_restores_their_keys() {
    simulate(2, || {
        let (mut scene, [restarts, two, stays, ..]) = Scene::of::<5>("--replicas 2 --data");
        sleep(ms(3_000));
        scene.cut_power(two);
        scene.kill(restarts);
        scene.start(restarts);
        sleep(DETECTION + ms(5_000));
        scene.read(stays);
        scene.start(two);
        scene.finish();
    });
}

#[test]
fn a_key_is_not_missing_if_its_replicas_are_killed_during_their_handoff() {
    simulate_seeds(2, |seed| {
        let (mut scene, [one, two, stays]) = Scene::of("--data --replicas 2");
        let before = scene.read(stays);
        scene.spoil(&[stays], &[one, two], NO_PULLS);
        for host in [one, two] {
            scene.interrupt(host);
        }
        sleep(ms(500));
        scene.kill(one);
        scene.kill(two);
        scene.heal();
        sleep(DETECTION);
        assert_hidden(&scene, stays);
        scene.declare_gone(two);
        if seed % 2 == 0 {
            scene.declare_gone(one);
            scene.settle();
            assert_eq!(client(stays).get(scene.key.as_bytes()).unwrap(), None);
        } else {
            scene.start(one);
            scene.settle();
            assert_eq!(scene.read(stays), before);
        }
    });
}

#[test]
fn an_awaited_directory_also_restores_what_was_written_on_its_side_of_a_partition() {
    simulate(1, || {
        let (mut scene, [near, one, two]) = Scene::of("--data --replicas 2");
        scene.split(&[near], Link::Drops);
        sleep(DETECTION);
        assert!(scene.put(one));
        let written = scene.read(one);
        scene.kill(one);
        scene.kill(two);
        scene.heal();
        scene.start_with(one, &format!("-h {}", location(near)));
        scene.settle();
        assert_eq!(scene.read(near), written);
    });
}

#[test]
fn a_surviving_node_can_restart_without_hiding_more_keys_or_fewer() {
    simulate(2, || {
        let (mut scene, [one, two, restarts, stays]) = Scene::of("--data --replicas 2");
        let mut others = (0..).map(|nth| format!("kept{nth}"));
        let is_shared = |key: &String| owners::<4>(key)[..2] == [one, restarts];
        let kept = others.find(is_shared).unwrap();
        client(stays).put(kept.as_bytes(), b"").unwrap();
        sleep(ms(1_000));
        scene.leave_gap(&[one, two]);
        scene.leave(restarts);
        scene.start(restarts);
        scene.settle();
        for host in [stays, restarts] {
            assert!(client(host).get(kept.as_bytes()).unwrap().is_some());
            assert_hidden(&scene, host);
        }
    });
}

#[test]
fn an_awaited_directory_brings_its_keys_back_after_hours_but_no_deleted_key() {
    simulate(1, || {
        let (mut scene, [owner, stays, other]) = Scene::of("--data --replicas 1");
        let mut others = (0..).map(|nth| format!("deleted{nth}"));
        let deleted = others.find(|key| owners(key) == [owner, stays, other]);
        let deleted = deleted.unwrap().into_bytes();
        client(stays).put(&deleted, b"").unwrap();
        let before = scene.read(stays);
        sleep(ms(3_000));
        scene.leave_gap(&[owner]);
        scene.leave(other);
        client(stays).delete(&deleted).unwrap();
        scene.let_tombstones_age(stays);
        scene.start(owner);
        scene.settle();
        assert_eq!(scene.read(stays), before);
        assert_eq!(client(stays).get(&deleted).unwrap(), None);
    });
}

#[test]
fn a_key_that_is_deleted_in_a_gap_stays_deleted_when_its_replica_returns() {
    simulate(1, || {
        let (mut scene, [owner, stays]) = Scene::of(&format!("--data --replicas 1 {CACHE}"));
        scene.leave_gap(&[owner]);
        client(stays).delete(scene.key.as_bytes()).unwrap();
        forget_deletions(&scene, &[&[stays]], HOUR);
        sleep(ms(20_000));
        scene.start(owner);
        scene.settle();
        assert_eq!(client(stays).get(scene.key.as_bytes()).unwrap(), None);
    });
}

#[test]
fn a_key_is_not_missing_while_a_returning_replica_restores_it() {
    long_test!();
    simulate_seeds(2, |seed| {
        let (mut scene, [one, two, stays, other, last]) = Scene::of("--replicas 2 --data");
        scene.kill(one);
        scene.kill(two);
        sleep(DETECTION + ms(5_000));
        scene.spoil(&[stays, other, last], &[two], NO_PULLS);
        scene.start(two);
        let asked = [stays, two][seed as usize % 2];
        for _ in 0..20 {
            scene.begin(&[asked], Judge::read);
            scene.begin(&[asked], |judge, client, key| judge.swap(client, key, None));
            sleep(up_to(100));
        }
        scene.start(one);
        scene.finish();
    });
}

#[test]
fn a_gap_outlasts_the_start_of_the_consensus() {
    long_test!();
    simulate_seeds(2, |seed| {
        let (mut scene, [one, two, stays, _, _]) = Scene::of("--replicas 2 --data");
        scene.leave_gap(&[one, two]);
        assert_hidden(&scene, stays);
        if seed % 2 == 0 {
            scene.start(two);
            scene.finish();
        } else {
            scene.declare_gone(one);
            scene.declare_gone(two);
            scene.settle();
            assert_eq!(client(stays).get(scene.key.as_bytes()).unwrap(), None);
        }
    });
}

#[test]
fn a_slow_read_of_several_keys_does_not_miss_a_key_that_has_returned_meanwhile() {
    simulate(2, || {
        let (mut scene, [owner, asked, slow]) = Scene::of("--data --replicas 1");
        let mut others = (0..).map(|nth| format!("slow{nth}"));
        let other = others.find(|key| owners::<3>(key)[0] == slow).unwrap();
        client(asked).put(other.as_bytes(), b"").unwrap();
        sleep(ms(3_000));
        scene.leave_gap(&[owner]);
        // The first key is looked up at once, and the second only after the owner has brought the first back.
        let late = Link::DelaysCalls("fetch_as_owner", HOUR);
        scene.spoil(&[asked], &[slow], late);
        let keys = vec![scene.key.clone().into_bytes(), other.into_bytes()];
        scene.begin(&[asked], move |_, _, _| {
            let found = call(asked, |node| node.fetch_many(keys));
            assert!(found.unwrap()[0].value.is_some());
        });
        sleep(ms(1_500));
        scene.start(owner);
        scene.settle();
        scene.finish();
    });
}

#[test]
fn a_former_replicas_copy_is_not_taken_for_the_value_while_all_replicas_are_away() {
    simulate(2, || {
        let (mut scene, [joins, second, former, _]) = Scene::before_join("--replicas 2");
        // The former replica cannot sweep while the last write that it has received is pending.
        let _no_notices = hold_notices(joins);
        scene.spoil(&[second], &[joins], NO_PULLS);
        scene.start(joins);
        sleep(ms(1_000));
        assert!(scene.put(second));
        scene.heal();
        let never_committed = Link::DelaysCalls("wait_until_finished", HOUR);
        scene.spoil(&[former], &[joins], never_committed);
        assert!(eventually(ms(90_000), || has_logged(
            joins,
            "rebalance: received"
        )));
        scene.settle();
        assert!(scene.put(second));
        let held = call(former, |node| node.held_copy(scene.key.clone().into()));
        assert!(held.unwrap().bytes.is_some(), "the copy has been swept");
        scene.split(&[joins, second], Link::Drops);
        sleep(DETECTION);
        assert_eq!(scene.read(former), None);
        assert!(client(former).touch(scene.key.as_bytes(), None).is_err());
        scene.finish();
    });
}

#[test]
fn a_node_hides_the_keys_of_a_gap_while_it_joins() {
    simulate(1, || {
        let (mut scene, [lost, stays]) = Scene::of("--data --replicas 1");
        scene.leave_gap(&[lost]);
        scene.spoil(&[3], &[stays], NO_PULLS);
        scene.start(3);
        sleep(ms(2_000));
        assert_hidden(&scene, 3);
    });
}

#[test]
fn a_key_is_not_refused_once_the_exit_of_its_only_replica_is_proven() {
    simulate(4, || {
        let (mut scene, [replica, reader, _]) = Scene::of("--replicas 1");
        for _ in 0..3 {
            scene.kill(replica);
            sleep(DETECTION);
            let (client, key) = (client(reader), scene.key.as_bytes());
            assert!(client.get(key).is_err());
            scene.kill_with_proof(&[replica]);
            scene.settle();
            assert_eq!(client.get(key).unwrap(), None);
            scene.start(replica);
            scene.settle();
        }
    });
}
