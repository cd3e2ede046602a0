//! Tests that watchers learn of changes at once, survive faults, stay within their limits, and cost little while idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use thrifty_p2p::client::RingClient;
use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::protocol::placement::Key;
use thrifty_p2p::refusal::RefusalKind;

use super::original::Original;
use crate::cluster::{call, client, location, stats};
use crate::kernel::Link::{DelaysCalls, Rejects};
use crate::kernel::{
    self, Host, eventually, ms, now, sleep, up_to, wait_for_call, without_late_packets,
};
use crate::run::{simulate, simulate_seeds, simulate_timed};
use crate::scene::{CLIENT, NO_PULLS, Scene, next_call, owners};
use crate::seeds::ALL_ON_LOG;
use crate::watcher::{WATCHER, Watched, Watcher};

/// How long a change may take when nothing delays it.
const AT_ONCE: Duration = ms(50);

/// Starts a watcher of the scene's key, and a watcher of a prefix of that key.
fn watch_both(scene: &Scene, node: Host) -> [Watcher; 2] {
    let watched = [
        Watched::Key(scene.key.clone()),
        Watched::Prefix("key".into()),
    ];
    let watchers = watched.map(|watched| Watcher::start(node, watched));
    assert_all_learn(&watchers, scene, node, ms(1_000));
    watchers
}

#[track_caller]
fn assert_all_learn(watchers: &[Watcher], scene: &Scene, node: Host, time: Duration) {
    for watcher in watchers {
        watcher.assert_learns(&scene.key, node, time);
    }
}

fn finish(watchers: [Watcher; 2], scene: Scene) {
    for watcher in watchers {
        watcher.finish(&scene.judge, scene.running()[0]);
    }
    scene.finish();
}

/// Starts long polls for the scene's key at `node`, which has not changed. Returns how many have returned.
fn begin_polls(scene: &Scene, node: Host, count: usize) -> Arc<AtomicUsize> {
    let version = client(node).read(scene.key.as_bytes()).unwrap().version;
    let returned = Arc::new(AtomicUsize::new(0));
    for _ in 0..count {
        let (key, returned) = (Vec::from(scene.key.clone()), returned.clone());
        kernel::start(CLIENT, move || {
            _ = call(node, |node| node.wait_for_change(key, version, 5_000));
            returned.fetch_add(1, Relaxed);
        });
    }
    sleep(ms(100));
    returned
}

#[test]
fn a_watcher_learns_of_writes_and_deletions_at_once() {
    simulate_timed(3, || {
        let (scene, [primary, other, _]) = Scene::of("");
        let watchers = watch_both(&scene, other);
        let forwarded = begin_polls(&scene, other, 1);
        assert_eq!(forwarded.load(Relaxed), 0);
        for step in 0..6 {
            if step % 3 == 2 {
                scene.delete(primary);
            } else {
                assert!(scene.put(primary));
            }
            assert_all_learn(&watchers, &scene, primary, AT_ONCE);
            assert!(eventually(AT_ONCE, || forwarded.load(Relaxed) == 1));
            sleep(up_to(2_000));
        }
        finish(watchers, scene);
    });
}

#[test]
fn a_watcher_learns_of_an_expiry_at_once_although_its_clock_is_wrong() {
    simulate_seeds(2, |seed| {
        let (scene, [primary, ..]) = Scene::of::<3>("");
        scene.set_clock(WATCHER, -3_600_000);
        // A single watcher runs, because a read by another would delete the value for it.
        let watched = [Watched::Key, Watched::Prefix][seed as usize % 2](scene.key.clone());
        let watcher = Watcher::start(primary, watched);
        without_late_packets(|| {
            for _ in 0..5 {
                let (ttl, key) = (ms(200) + up_to(1_000), &scene.key);
                scene
                    .judge
                    .put_expiring(&client(primary), key, ttl, ms(5))
                    .unwrap();
                sleep(ttl - AT_ONCE);
                assert!(watcher.value(key).is_some());
                sleep(AT_ONCE * 2);
                assert_eq!(watcher.value(key), None);
            }
        });
    });
}

#[test]
fn a_watch_outlasts_its_node_and_a_restart_of_the_whole_cluster() {
    simulate_seeds(6, |seed| {
        let (mut scene, [primary, next, _]) = Scene::of("--data");
        let watchers = watch_both(&scene, primary);
        let delay = match seed % 3 {
            0 => {
                scene.kill(primary);
                ms(2_000)
            }
            1 => {
                scene.stop(primary);
                ms(8_000)
            }
            _ => {
                scene
                    .running()
                    .iter()
                    .for_each(|host| scene.cut_power(*host));
                // The clients' other calls would have given up by now.
                sleep(ms(40_000));
                (1..=3).for_each(|host| scene.start(host));
                scene.settle();
                ms(8_000)
            }
        };
        assert!(scene.put(next));
        assert_all_learn(&watchers, &scene, next, delay);
        scene.resume(primary);
        scene.settle();
        scene.delete(next);
        finish(watchers, scene);
    });
}

#[test]
fn a_watcher_learns_of_writes_during_and_after_a_long_rebalance() {
    simulate_timed(3, || {
        let (mut scene, [joiner, old, second, third]) = Scene::before_join("");
        let watchers = watch_both(&scene, old);
        scene.spoil(&[joiner], &[old, second, third], NO_PULLS);
        scene.start(joiner);
        next_call("pull");
        for _ in 0..2 {
            sleep(ms(700));
            assert!(scene.put(old));
            assert_all_learn(&watchers, &scene, old, AT_ONCE);
        }
        scene.heal();
        scene.settle();
        sleep(ms(300));
        assert!(scene.put(old));
        assert_all_learn(&watchers, &scene, old, AT_ONCE);
        finish(watchers, scene);
    });
}

#[test]
fn a_prefix_watcher_finds_a_change_whose_hint_died_with_its_node() {
    simulate(2, || {
        let (scene, [primary, next, last]) = Scene::of("");
        // The watcher must call another node than the key's primary, so that it keeps its cursor.
        let prefixes = (0..scene.key.len()).map(|length| &scene.key[..length]);
        let mut prefixes = prefixes.filter(|prefix| !prefix.is_empty());
        let prefix = prefixes.find(|prefix| owners::<3>(prefix)[0] != primary);
        let watcher = Watcher::start(next, Watched::Prefix(prefix.unwrap_or("key").into()));
        scene.spoil(
            &[next, last],
            &[primary],
            DelaysCalls("wait_for_commits", ms(60_000)),
        );
        assert!(scene.put(primary));
        sleep(AT_ONCE);
        scene.delete(primary);
        // The replicas learn that the deletion is committed. Otherwise their replay would yield a new hint.
        scene.write_neighbor(primary);
        scene.kill(primary);
        watcher.assert_learns(&scene.key, next, ms(6_000));
    });
}

#[test]
fn a_slow_prefix_watcher_finds_the_changes_that_its_node_has_forgotten() {
    simulate_timed(1, || {
        let (scene, [primary, ..]) = Scene::of::<3>("");
        let watcher = Watcher::start(primary, Watched::Prefix("key".into()));
        watcher.set_paused(true);
        assert!(scene.put(primary));
        watcher.assert_learns(&scene.key, primary, AT_ONCE);
        scene.delete(primary);
        let ring = RingClient::connect(&location(primary)).unwrap();
        let keys = Vec::from_iter((0..30).map(|number| format!("key{number:010000}")));
        for key in &keys {
            ring.write_many(&[(Key::new(key.as_bytes()), Some(b"1"[..].into()))])
                .unwrap();
        }
        watcher.set_paused(false);
        for key in keys.iter().chain([&scene.key]) {
            watcher.assert_learns(key, primary, ms(1_000));
        }
    });
}

#[test]
fn a_watcher_that_cannot_reach_the_primary_is_served_by_another_node() {
    simulate_timed(2, || {
        let (scene, [primary, other, _]) = Scene::of("");
        scene.spoil(&[WATCHER], &[primary], Rejects);
        let watchers = watch_both(&scene, other);
        sleep(ms(6_000));
        assert!(scene.put(primary));
        assert_all_learn(&watchers, &scene, other, AT_ONCE);
    });
}

#[test]
fn idle_watchers_make_few_calls_and_do_not_look_like_slow_nodes() {
    simulate_timed(1, || {
        let (scene, [primary, other, _]) = Scene::of("");
        let calls = || {
            (1..=3)
                .map(|host| stats(host).unwrap().server.unwrap().calls.unwrap())
                .sum::<i64>()
        };
        let calls_in = |time| {
            let before = calls();
            assert_eq!(wait_for_call("health_probe", time), None);
            calls() - before
        };
        sleep(ms(10_000));
        let without = calls_in(ms(20_000));
        let _watchers = [watch_both(&scene, primary), watch_both(&scene, other)];
        begin_polls(&scene, other, 1);
        let with = calls_in(ms(20_000));
        // In five seconds, each watcher makes two calls, and the feed makes one at each other node.
        assert!(
            with - without <= 4 * (4 * 2 + 2) + 20,
            "{with} calls instead of {without}"
        );
    });
}

#[test]
fn nodes_do_not_wait_for_their_watchers_when_they_exit() {
    simulate_seeds(4, |seed| {
        let (scene, hosts @ [primary, other, _]) = Scene::of("");
        let leavers = [&hosts[..1], &hosts[1..2], &hosts[2..], &hosts][seed as usize % 4];
        let _watchers = watch_both(&scene, other);
        begin_polls(&scene, primary, 1);
        begin_polls(&scene, other, 1);
        let start = now();
        leavers.iter().for_each(|host| scene.interrupt(*host));
        leavers
            .iter()
            .for_each(|host| _ = scene.wait_for_end(*host));
        assert!(
            now() - start < ms(2_500),
            "the exit took {:?}",
            now() - start
        );
    });
}

#[test]
fn watchers_beyond_the_limits_are_refused_and_other_calls_are_served() {
    simulate(1, || {
        let (scene, [primary, other, _]) = Scene::of("--max-connections 60");
        let (key, ring) = (
            scene.key.as_bytes(),
            RingClient::connect(&location(primary)).unwrap(),
        );
        // On the log, every holder of a key serves its watchers.
        let forwarded = if *ALL_ON_LOG { 0 } else { 3 };
        if forwarded > 0 {
            let refused = begin_polls(&scene, other, forwarded + 2);
            assert_eq!(refused.load(Relaxed), 2, "three are forwarded");
        }
        let refused = begin_polls(&scene, primary, 31 - forwarded);
        assert_eq!(refused.load(Relaxed), 1, "thirty wait");
        let refused = ring.watch(key).next().unwrap().unwrap_err();
        assert_eq!(refused.refusal_kind(), Some(RefusalKind::OverLimit));
        assert!(scene.put(primary));
        sleep(AT_ONCE);
        assert!(ring.watch(key).next().unwrap().is_ok());

        let poll = |prefix: u8, cursor: &[u8], timeout| {
            let polled = call(other, |node| {
                node.wait_for_prefix(vec![prefix], cursor.to_vec(), timeout)
            });
            polled.err().map(|error| error.refusal_kind().unwrap())
        };
        let prefixes = if *ALL_ON_LOG { 18 } else { 3 };
        assert!((0..prefixes).all(|prefix| poll(prefix, b"", 0).is_none()));
        assert_eq!(poll(prefixes, b"", 0), Some(RefusalKind::OverLimit));
        assert_eq!(poll(0, b"bad", 0), Some(RefusalKind::Invalid));
        assert_eq!(poll(0, b"", -1), Some(RefusalKind::Invalid));
        sleep(ms(35_000));
        assert_eq!(poll(prefixes, b"", 0), None, "unused feeds make room");
    });
}

#[test]
fn watches_are_refused_while_a_legacy_node_is_a_member() {
    simulate(1, || {
        let (scene, [node, _]) = Scene::of("");
        let (key, ring) = (
            scene.key.as_bytes(),
            RingClient::connect(&location(node)).unwrap(),
        );
        let _legacy = Original::start(scene.new_host(), Some(node));
        sleep(ms(3_000));
        let errors = [
            ring.watch(key).next().unwrap().unwrap_err(),
            ring.watch_prefix(key).next().unwrap().unwrap_err(),
            call(node, |node| node.wait_for_change(key.to_vec(), 0, 0)).unwrap_err(),
        ];
        for error in errors {
            assert_eq!(error.refusal_kind(), Some(RefusalKind::Unsupported));
            assert!(error.to_string().contains("legacy nodes"), "{error}");
        }
    });
}
