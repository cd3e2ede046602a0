//! Tests our nodes in a cluster with a legacy store node.

use std::sync::{Arc, OnceLock};

use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::locator::TLocatorSyncClient;
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;
use thrifty_p2p::testing::sys::simulated::net::listen;

use super::sides::HOUR;
use super::tombstones::{A_MINUTE, bytes, delete_long_keys, holders};
use crate::attempts::{attempt, write};
use crate::cluster::{Cluster, call, client, location};
use crate::kernel::Link::{DelaysCalls, Drops, Rejects};
use crate::kernel::{
    self, Health, Host, Link, ProcessId, Trap, address_of, below, eventually, ms, now, sleep,
};
use crate::legacy_handler::{Handler, STORE};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{Scene, owners};
use crate::seeds::ALL_ON_LOG;
use crate::story::has_logged;

/// A store of the original.
pub struct Original {
    pub host: Host,
    pub process: ProcessId,
    handler: Arc<OnceLock<Handler>>,
}

impl Original {
    /// Without a peer it starts a network.
    pub fn start(host: Host, peer: Option<Host>) -> Original {
        log::info!("starts the original at .{host} with the peer {peer:?}");
        let handler = Arc::new(OnceLock::new());
        let started = handler.clone();
        let process = kernel::start(host, move || {
            let node = Handler::new(STORE, location(host), peer.map(location).as_ref());
            // The original listens only after its join. An open port could block the peer, and thereby the join.
            let listener = listen((address_of(host), location(host).port()).into()).unwrap();
            started.get_or_init(|| node).serve(&listener);
        });
        Original {
            host,
            process,
            handler,
        }
    }

    fn value_of(&self, key: &str) -> Option<Vec<u8>> {
        self.handler.get()?.value_of(key)
    }

    /// While it puts its keys to others, its port is open and it answers nobody.
    pub fn leave(self) {
        kernel::stop(self.process);
        let putting = kernel::start(self.host, move || self.handler.get().unwrap().clean_up());
        assert!(eventually(ms(30_000), || kernel::status(putting).is_some()));
        kernel::kill(self.process);
        // What it has put arrives.
        sleep(ms(500));
    }
}

/// Lets a store of the original join on the next host.
fn join_original(scene: &Scene) -> Original {
    let original = Original::start(scene.new_host(), Some(1));
    sleep(ms(3_000));
    original
}

/// Goes on with a key whose primary is on that host, of N.
fn choose_key<const N: usize>(scene: &mut Scene, primary: Host) {
    let mut keys = (0..).map(|number| format!("{}-{number}", scene.key));
    scene.key = keys.find(|key| owners::<N>(key)[0] == primary).unwrap();
    assert!(scene.put(primary));
}

#[test]
fn an_empty_value_that_the_original_has_made_up_replaces_none() {
    simulate(2, || {
        let (mut scene, [theirs, ours]) = Scene::before_join("");
        let original = join_original(&scene);
        choose_key::<2>(&mut scene, ours);
        let before = scene.read(ours).unwrap();
        // Longer ago than what a late handover may replace.
        sleep(ms(3_000));
        // It drops the owner from its ring, and then takes the key for its own.
        scene.spoil(&[theirs], &[ours], Rejects);
        for _ in 0..2 {
            call(theirs, |node| node.get(scene.key.clone().into())).unwrap();
        }
        assert_eq!(original.value_of(&scene.key), Some(Vec::new()));
        scene.heal();
        let is_handed_over = || original.value_of(&scene.key).is_none();
        assert!(eventually(ms(30_000), is_handed_over));
        sleep(ms(3_000));
        assert_eq!(scene.read(ours), Some(before));
    });
}

#[test]
fn stores_that_restart_from_their_disks_beside_the_original_wait_for_each_other() {
    simulate(2, || {
        let (mut scene, [theirs, first, second]) = Scene::before_join("--data");
        join_original(&scene);
        choose_key::<3>(&mut scene, first);
        scene.kill(first);
        scene.kill(second);
        let peer = format!("-h {}", location(theirs));
        scene.start_with(first, &peer);
        sleep(ms(5_000));
        assert_eq!(scene.read(first), None);
        scene.start_with(second, &peer);
        for host in [first, second] {
            assert!(eventually(ms(30_000), || scene.read(host).is_some()));
        }
        scene.judge.check();
    });
}

#[test]
fn a_value_outlives_the_node_of_the_original_that_owns_it() {
    simulate_seeds(2, |seed| {
        let (scene, [_, ours, _]) = Scene::before_join("");
        let original = join_original(&scene);
        let before = original.value_of(&scene.key).expect("it has got its key");
        assert!(scene.put(ours));
        assert_ne!(original.value_of(&scene.key), Some(before));
        match seed % 2 {
            0 => original.leave(),
            _ => kernel::kill(original.process),
        }
        scene.finish();
    });
}

#[test]
fn a_write_that_was_refused_beside_the_original_does_not_run_when_that_is_gone() {
    simulate(1, || {
        let (scene, [theirs, ours]) = Scene::before_join("");
        let original = join_original(&scene);
        let late = [write(1, "late", Some(b"value"), Some(0))];
        assert!(attempt(ours, late.clone())[0].refused.is_some());
        kernel::kill(original.process);
        scene.settle();
        scene.declare_gone(theirs);
        assert!(attempt(ours, late)[0].refused.is_some());
        assert_eq!(
            attempt(ours, [write(2, "late", Some(b""), Some(0))])[0].refused,
            None
        );
    });
}

#[test]
fn the_original_gets_the_keys_of_a_dead_node_although_the_placement_changes_late() {
    simulate(2, || {
        let (scene, _) = Scene::of::<2>("");
        let mut keys = (0..).map(|number| format!("old{number}"));
        let key = keys.find(|key| owners(key) == [1, 3, 2]).unwrap();
        client(1).put(key.as_bytes(), b"value").unwrap();
        sleep(ms(10_000));
        let original = join_original(&scene);
        let traps = ["events", "status"].map(|thread| Trap::set(2, thread, "Rebalance"));
        scene.kill_with_proof(&[1]);
        sleep(ms(6_000));
        drop(traps);
        assert!(eventually(ms(2_000), || original.value_of(&key)
            == Some(b"value".into())));
    });
}

#[test]
fn the_original_is_not_told_to_add_a_suspected_member() {
    simulate(12, || {
        let (scene, _) = Scene::of::<2>("");
        let theirs = join_original(&scene).host;
        scene.kill(2);
        let suspicion = format!("suspecting {}", location(2));
        assert!(eventually(ms(5_000), || has_logged(1, &suspicion)));
        let all = [1, 2, theirs].map(|host| (&location(host)).into());
        call(theirs, |node| {
            node.remove((&location(2)).into(), all.into())
        })
        .unwrap();
        let has_dropped_it = || call(theirs, |node| node.get_all()).unwrap().len() == 2;
        assert!(eventually(ms(1_000), has_dropped_it));
        assert!(!eventually(ms(3_000), || !has_dropped_it()));
    });
}

/// So many keys that belong to the second of two hosts.
pub fn their_keys(count: usize) -> Vec<String> {
    let keys = (0..).map(|number| format!("theirs{number}"));
    keys.filter(|key| owners::<2>(key)[0] == 2)
        .take(count)
        .collect()
}

/// Writes one value for all keys in one call.
fn write_all(keys: &[String], value: &[u8]) {
    let writes = keys
        .iter()
        .map(|key| write(below(1 << 60) as i64, key, Some(value), None));
    call(1, |node| node.write_many(writes.collect())).unwrap();
}

#[test]
fn the_original_gets_a_batch_in_one_call_and_what_it_has_missed_before_all_else() {
    simulate(1, || {
        let (scene, [theirs, ours]) = Scene::before_join("");
        let (original, keys, began) = (join_original(&scene), their_keys(600), now());
        scene.spoil(&[ours], &[theirs], DelaysCalls("ping", ms(10)));
        write_all(&keys, b"old");
        assert!(now() - began < ms(3_000), "a call for each key takes 6 s");
        sleep(ms(10_000));
        scene.spoil(&[ours], &[theirs], Drops);
        write_all(&keys[..10], b"new");
        scene.spoil(&[ours], &[theirs], DelaysCalls("get", ms(40)));
        let has_it = |key: &String| original.value_of(key).unwrap() == b"new";
        assert!(eventually(ms(8_000), || keys[..10].iter().all(has_it)));
    });
}

#[test]
fn a_write_that_the_original_has_missed_does_not_wait_for_earlier_resends() {
    simulate(2, || {
        let (scene, [theirs, ours]) = Scene::before_join("");
        // For ten seconds after its join, the original is sent all recent writes again and again.
        let (original, keys) = (join_original(&scene), their_keys(600));
        write_all(&keys, b"old");
        sleep(ms(3_000));
        scene.spoil(&[ours], &[theirs], Drops);
        write_all(&keys[..10], b"new");
        scene.spoil(&[ours], &[theirs], DelaysCalls("get", ms(40)));
        let has_it = |key: &String| original.value_of(key).is_some_and(|it| it == b"new");
        assert!(eventually(ms(8_000), || keys[..10].iter().all(has_it)));
    });
}

#[test]
fn the_original_is_not_suspected_while_its_keys_are_compared_over_a_slow_link() {
    simulate(2, || {
        let (scene, [theirs, ours]) = Scene::before_join("");
        let keys = their_keys(100);
        write_all(&keys, b"value");
        scene.spoil(&[ours], &[theirs], DelaysCalls("get", ms(60)));
        let original = join_original(&scene);
        let has_it = |key: &String| original.value_of(key).is_some_and(|it| it == b"value");
        let has_all = eventually(ms(20_000), || keys.iter().all(has_it));
        assert!(!has_logged(ours, "suspecting"));
        assert!(has_all);
    });
}

#[test]
fn a_rollback_reaches_the_original_unless_the_value_came_from_there() {
    simulate(1, || {
        let (scene, [theirs, ours, full]) = Scene::before_join("--data");
        let original = join_original(&scene);
        let value = || original.value_of(&scene.key).unwrap();
        let fill_disk = || {
            for health in [Health::Good, Health::Full] {
                scene.set_disk(full, health);
                sleep(ms(5_000));
            }
        };
        let before = value();
        fill_disk();
        assert!(!scene.put(ours));
        assert!(eventually(ms(5_000), || value() == before));
        fill_disk();
        call(theirs, |node| {
            node.put(scene.key.clone().into(), b"99".into())
        })
        .unwrap();
        sleep(ms(100));
        assert_eq!(scene.read(ours), Some(Some(99)));
        sleep(ms(5_000));
        assert_eq!(value(), b"99");
    });
}

#[test]
fn our_last_node_hands_all_over_to_an_original_that_is_slow_and_loses_connections() {
    simulate(2, || {
        let (scene, [theirs, ours]) = Scene::before_join("");
        let original = join_original(&scene);
        // Each fills a page.
        let (keys, value) = (
            Vec::from_iter((0..12).map(|nth| format!("large{nth}"))),
            vec![1; 300_000],
        );
        keys.chunks(1).for_each(|key| write_all(key, &value));
        scene.spoil(&[ours], &[theirs], DelaysCalls("get", ms(400)));
        scene.interrupt(ours);
        sleep(ms(100));
        for key in &keys {
            call(ours, |node| node.put(key.clone().into(), Vec::new())).unwrap();
        }
        for _ in 0..20 {
            sleep(ms(3_000));
            scene.spoil(&[theirs], &[ours], Link::Breaks(1));
            sleep(ms(450));
            scene.spoil(&[theirs], &[ours], Link::Delays(ms(0)));
        }
        assert_eq!(scene.end(ours), Some(0));
        assert!(
            keys.iter()
                .all(|key| original.value_of(key).unwrap() == value)
        );
    });
}

#[test]
fn an_empty_put_that_must_wait_replaces_no_value_in_the_last_handover() {
    simulate(1, || {
        let (scene, [_, ours]) = Scene::before_join("");
        let original = join_original(&scene);
        let handover = kernel::Trap::set(ours, "main", "lag_tracker::LagTracker");
        scene.interrupt(ours);
        handover.catch();
        for value in ["value", ""] {
            call(ours, |node| node.put(b"late".into(), value.into())).unwrap();
            sleep(ms(11_000));
        }
        drop(handover);
        assert_eq!(scene.wait_for_end(ours), 0);
        assert_eq!(original.value_of("late"), Some(b"value".into()));
    });
}

#[test]
fn a_ring_client_calls_primaries_only_without_the_original() {
    simulate(1, || {
        let (scene, [_, ours, _]) = Scene::before_join("");
        let (original, key) = (join_original(&scene), scene.key.as_bytes());
        let ring = RingClient::connect(&location(ours)).unwrap();
        assert_eq!(ring.primary(key), None);
        ring.put(key, b"new").unwrap();
        assert_eq!(original.value_of(&scene.key).unwrap(), b"new");
        assert_eq!(ring.get_many(&[key]).unwrap(), [Some(b"new".into())]);
        kernel::kill(original.process);
        assert!(eventually(ms(9_000), || ring.primary(key).is_some()));
        assert_eq!(ring.get(key).unwrap().unwrap(), b"new");
    });
}

#[test]
fn a_key_that_only_the_original_holds_is_deleted_also_after_a_read_or_while_it_hangs() {
    simulate_seeds(3, |seed| {
        let (scene, [theirs, ours]) = Scene::before_join("");
        let (original, key) = (join_original(&scene), their_keys(1).remove(0));
        call(theirs, |node| node.put(key.clone().into(), b"value".into())).unwrap();
        sleep(ms(100));
        match seed % 3 {
            0 => kernel::stop(original.process),
            1 => assert!(client(ours).get(key.as_bytes()).unwrap().is_some()),
            _ => (),
        }
        assert_eq!(client(ours).delete(key.as_bytes()).unwrap(), seed % 3 > 0);
        sleep(ms(8_000));
        kernel::resume(original.process);
        sleep(ms(5_000));
        assert_eq!(original.value_of(&key).unwrap(), b"");
        assert!(!client(ours).delete(key.as_bytes()).unwrap());
    });
}

#[test]
fn what_could_not_be_handed_over_is_counted_and_is_a_failure() {
    simulate(1, || {
        let (scene, [_, ours]) = Scene::before_join("");
        // The log sends a legacy node its keys soon after the join.
        let original = Original::start(scene.new_host(), Some(1));
        assert!(eventually(ms(3_000), || has_logged(
            ours,
            "is a legacy node"
        )));
        if !*ALL_ON_LOG {
            sleep(ms(3_000));
        }
        kernel::stop(original.process);
        scene.interrupt(ours);
        assert_eq!(scene.wait_for_end(ours), 4);
        assert!(has_logged(
            ours,
            "lost 2 keys that could not be handed over"
        ));
    });
}

#[test]
fn two_of_ours_that_are_left_among_many_originals_stay_settled_and_serve() {
    simulate(1, || {
        let (scene, [dies, stays, _]) = Scene::of("");
        (50..56).for_each(|host| _ = Original::start(host, Some(stays)));
        sleep(ms(3_000));
        scene.kill(dies);
        let status = || StoreStatus::ask(&Dialer::default(), &location(stays)).unwrap();
        assert!(eventually(ms(9_000), || status().nodes.len() == 8
            && status().is_settled()));
        for _ in 0..16 {
            assert!(status().is_settled());
            let began = now();
            assert!(scene.put(stays) && scene.read(stays).is_some() && now() - began < ms(500));
            sleep(ms(500));
        }
    });
}

#[test]
fn an_empty_put_replaces_no_value_before_the_store_has_heard_of_the_first_original() {
    simulate(1, || {
        let (scene, [_, ours]) = Scene::before_join("");
        let threads =
            ["events", "legacy"].map(|it| kernel::Trap::set(ours, it, "lag_tracker::LagTracker"));
        join_original(&scene);
        call(ours, |node| node.put(scene.key.clone().into(), Vec::new())).unwrap();
        sleep(ms(500));
        drop(threads);
        assert_eq!(scene.read(ours), Some(Some(1)));
    });
}

#[test]
fn stores_that_join_a_network_of_the_original_at_the_same_time_become_one() {
    // The two joins overlap closely enough on about one seed in fourteen.
    simulate(64, || {
        let (mut cluster, _original) = (Cluster::new(""), Original::start(3, None));
        (1..=2).for_each(|host| cluster.start_with(host, &format!("-h {}", location(3))));
        sleep(ms(4_000));
        client(1).put(b"key", b"value").unwrap();
        for host in 1..=2 {
            let held = call(host, |node| node.held_copy(b"key".to_vec())).unwrap();
            assert_eq!(held.bytes, Some(5));
        }
    });
}

#[test]
fn stores_that_return_apart_to_a_network_that_the_original_has_founded_become_one() {
    simulate(1, || {
        let (mut cluster, original) = (Cluster::new("--data"), Original::start(3, None));
        (1..=2).for_each(|host| cluster.start_with(host, &format!("-h {}", location(3))));
        sleep(ms(4_000));
        kernel::kill(original.process);
        (1..=2).for_each(|host| cluster.kill(host));
        cluster.split(&[1], Rejects);
        (1..=2).for_each(|host| cluster.start_with(host, ""));
        sleep(ms(1_000));
        cluster.heal();
        cluster.settle();
    });
}

#[test]
fn tombstones_last_an_hour_beside_the_original_also_after_a_restart() {
    simulate_seeds(4, |seed| {
        let (mut scene, [_, ours]) = Scene::before_join("--data");
        let original = join_original(&scene);
        scene.delete(ours);
        if seed % 4 >= 2 {
            kernel::stop(original.process);
            scene.kill(ours);
            scene.start(ours);
        }
        sleep(A_MINUTE);
        assert_eq!(holders(&scene), [ours]);
        scene.skip(HOUR);
        assert!(eventually(2 * A_MINUTE, || holders(&scene).is_empty()));
    });
}

#[test]
fn an_operator_is_told_of_tombstones_that_pile_up_and_can_let_them_go() {
    simulate(2, || {
        let mut cluster = Cluster::of(1, "--max-memory 1000000");
        let original = Original::start(3, Some(1));
        sleep(ms(3_000));
        kernel::kill(original.process);
        sleep(ms(20_000));
        // The next node knows of the original only from the first.
        cluster.start(2);
        cluster.settle();
        cluster.leave(1);
        delete_long_keys(2, 540);
        sleep(ms(15_000));
        let (dialer, peer) = (Dialer::default(), location(2));
        let table = StoreStatus::ask(&dialer, &peer).unwrap().table();
        assert!(
            table.contains("tombstones pile up for another 60 minutes"),
            "{table}"
        );
        StoreStatus::forget_directories(&dialer, &peer).unwrap();
        assert!(eventually(ms(10_000), || bytes(2) == 0));
    });
}
