//! Tests the deduplication of write attempts that arrive late, or are retried after the cluster has changed.

use std::time::Duration;

use thrifty_p2p::diststore::{TStoreSyncClient, Write};
use thrifty_p2p::testing::parallel_map;

use super::updates::process;
use crate::attempts::{attempt, write};
use crate::cluster::{Cluster, call, client, stats};
use crate::judge::Judge;
use crate::kernel::Link::{DelaysCalls, Drops, Rejects};
use crate::kernel::{self, Health, Host, ProcessId, eventually, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{CLIENT, NO_PULLS, NO_REPLICATION, Scene, next_call, owners};

/// The first of `nodes` gets a write whose reply is lost. The client, which is returned, stands still.
fn lose_reply<T: 'static>(
    scene: &Scene,
    nodes: &[Host],
    call: fn(&Judge, &thrifty_p2p::client::StoreClient, &str) -> T,
) -> ProcessId {
    let writer = scene.begin(nodes, call);
    next_call("write_many");
    scene.spoil(&nodes[..1], &[CLIENT], Drops);
    sleep(ms(300));
    kernel::stop(writer);
    kernel::reset_connections(writer);
    scene.heal();
    scene.write_neighbor(nodes[0]);
    writer
}

/// The same of a write that must be acknowledged in the end. By the seed it has a condition.
fn lose_acknowledgement(scene: &Scene, nodes: &[Host], seed: u64) -> ProcessId {
    if seed.is_multiple_of(2) {
        return lose_reply(scene, nodes, |judge, at, key| judge.put(at, key).unwrap());
    }
    scene.delete(nodes[0]);
    lose_reply(scene, nodes, |judge, at, key| {
        judge.swap(at, key, None).unwrap()
    })
}

/// The value of that write is read and replaced. Then its client repeats it.
fn repeat(scene: Scene, writer: ProcessId) {
    let host = scene.running()[0];
    assert!(scene.read(host).is_some() && scene.put(host));
    kernel::resume(writer);
    scene.finish();
}

#[test]
fn a_write_is_not_run_again_by_its_primary() {
    simulate_seeds(2, |seed| {
        let (scene, hosts) = Scene::of::<1>("");
        let writer = lose_acknowledgement(&scene, &hosts, seed);
        repeat(scene, writer);
    });
}

#[test]
fn a_first_attempt_that_stalls_at_its_own_node_is_not_run_again() {
    simulate(6, || {
        let (scene, [primary, next, _]) = Scene::of("");
        scene.delete(primary);
        let increment = || {
            call(primary, |node| {
                node.increment(scene.key.clone().into(), 1, 0)
            })
        };
        assert_eq!(increment().unwrap(), 1);
        // The node has no id from its client, and retries by itself once the call to the replica has timed out.
        scene.spoil(
            &[primary],
            &[next],
            DelaysCalls("replicate", ms(1_100) + up_to(500)),
        );
        assert_eq!(increment().unwrap(), 2);
        scene.heal();
        assert_eq!(increment().unwrap(), 3);
    });
}

#[test]
fn a_write_is_not_run_again_by_the_next_owner() {
    simulate(2, || {
        let (scene, hosts) = Scene::of::<3>("");
        let writer = lose_reply(&scene, &hosts, Judge::put);
        scene.kill(hosts[0]);
        repeat(scene, writer);
    });
}

#[test]
fn a_write_is_not_run_again_by_a_primary_that_is_still_joining() {
    simulate(2, || {
        let (mut scene, [joins, first, second]) = Scene::before_join("");
        let writer = lose_reply(&scene, &[first, second], Judge::put);
        scene.spoil(&[joins], &[first, second], NO_PULLS);
        scene.start(joins);
        sleep(ms(500));
        assert!(scene.read(first).is_some() && scene.put(first));
        kernel::resume(writer);
        scene.wait_for_calls();
        scene.finish();
    });
}

#[test]
fn a_write_is_not_run_again_after_a_rolling_restart() {
    simulate_seeds(2, |seed| {
        let (mut scene, hosts) = Scene::of::<3>("");
        let writer = lose_acknowledgement(&scene, &hosts, seed);
        for host in hosts {
            scene.leave(host);
            scene.start(host);
            scene.settle();
        }
        repeat(scene, writer);
    });
}

#[test]
fn a_write_is_not_run_again_after_a_power_cut() {
    simulate(3, || {
        let (mut scene, hosts) = Scene::of::<2>("--data");
        let writer = lose_reply(&scene, &hosts, Judge::put);
        // The disks have the id of the last write only.
        assert!(scene.read(1).is_some() && scene.put(1));
        scene.black_out();
        repeat(scene, writer);
    });
}

/// Retries a write that began `earlier` than the process of its `primary`. Returns the version in the reply.
fn retry_from_before_start(
    primary: Host,
    number: i64,
    key: &str,
    earlier: Duration,
) -> Option<i64> {
    let generation = process(primary, primary).generation.unwrap();
    let write = Write {
        is_retry: Some(true),
        started: Some(-(earlier.as_millis() as i64)),
        ..write(number, key, Some(b"retried"), None)
    };
    let reply = call(primary, |node| {
        node.write_as_primary(vec![write], generation)
    });
    reply.unwrap().results.unwrap()[0].version
}

#[test]
fn a_joiner_with_a_new_directory_runs_earlier_retries_although_the_store_has_a_gap() {
    simulate(2, || {
        let (mut scene, [joins, _, lost]) = Scene::before_join("--data --replicas 1");
        scene.leave_gap(&[lost]);
        sleep(ms(2_000));
        scene.start(joins);
        scene.settle();
        assert!(retry_from_before_start(joins, 1, &scene.key, ms(1_000)) > Some(0));
    });
}

#[test]
fn a_node_that_restarts_soon_after_a_power_cut_runs_only_the_retries_that_began_after_it() {
    simulate_seeds(4, |seed| {
        let (mut scene, hosts @ [primary, ..]) = Scene::of::<3>("--data");
        let before_the_cut = now();
        sleep(ms(500));
        scene.black_out();
        sleep(ms(1_000));
        let after_the_cut = now();
        sleep(ms(500));
        scene.kill(primary);
        let restart = now();
        // The node becomes the primary before it has copied the results.
        let is_copying = seed % 2 == 0;
        if is_copying {
            scene.spoil(&[primary], &hosts, NO_PULLS);
        }
        scene.start(primary);
        if is_copying {
            sleep(ms(1_000));
        } else {
            scene.settle();
        }

        let key = (0..)
            .map(|nth| format!("retried{nth}"))
            .find(|key| owners::<3>(key)[0] == primary)
            .unwrap();
        let retry = |number, began| retry_from_before_start(primary, number, &key, restart - began);
        const PENDING: Option<i64> = Some(-2);
        assert_eq!(retry(1, before_the_cut), PENDING);
        assert!(
            retry(2, after_the_cut) > Some(0),
            "the later write has not run"
        );
        scene.heal();
        scene.finish();
    });
}

#[test]
fn the_last_write_before_a_power_cut_is_acknowledged_afterwards() {
    simulate_seeds(2, |seed| {
        let (mut scene, hosts) = Scene::of::<3>("--data");
        let writer = lose_acknowledgement(&scene, &hosts, seed);
        scene.black_out();
        repeat(scene, writer);
    });
}

#[test]
fn of_two_attempts_in_one_batch_one_runs() {
    simulate(1, || {
        for host in Cluster::of(2, "").running() {
            let twice = write(host.into(), "key", Some(b"twice"), None);
            // The last write of a key goes in a batch of its own.
            let last = write(-i64::from(host), "key", Some(b"last"), None);
            let [first, second, _] = attempt(host, [twice.clone(), twice, last]);
            assert_eq!(first, second);
            assert_eq!(client(host).get(b"key").unwrap().unwrap(), b"last");
        }
    });
}

#[test]
fn the_retry_of_a_write_does_not_overtake_the_last_one_of_its_call() {
    simulate(2, || {
        let (scene, [host]) = Scene::of("--data");
        for round in 0..8 {
            scene.set_disk(host, Health::Stalled);
            scene.begin(&[host], Judge::put);
            sleep(ms(150));
            // Each fills a batch, and finds the key locked.
            let large = |nth: u8| write(nth.into(), &scene.key, Some(&[nth; 300_000]), None);
            let writes = [2 * round, 2 * round + 1].map(large);
            let last = writes[1].value.clone();
            scene.begin(&[host], move |_, _, _| attempt(host, writes));
            sleep(ms(100) + up_to(300));
            scene.set_disk(host, Health::Good);
            scene.wait_for_calls();
            assert!(client(host).get(scene.key.as_bytes()).unwrap() == last);
        }
    });
}

#[test]
fn an_attempt_that_arrives_after_a_minute_changes_nothing() {
    simulate(2, || {
        let (scene, [primary, other]) = Scene::of("");
        let before = scene.read(primary);
        scene.spoil(&[CLIENT], &[primary], DelaysCalls("write_many", ms(60_000)));
        scene.begin(&[primary], Judge::put);
        sleep(ms(61_000));
        assert_eq!(scene.read(other), before);
        scene.finish();
    });
}

#[test]
fn a_late_attempt_of_a_write_whose_condition_was_not_met_changes_nothing() {
    simulate(3, || {
        let (scene, [dies, next, last]) = Scene::of("");
        scene.spoil(&[CLIENT], &[last], DelaysCalls("write_many", ms(5_000)));
        let writer = scene.begin(&[last, dies], |judge, client, key| {
            judge.swap(client, key, None)
        });
        next_call("write_many");
        sleep(ms(1));
        scene.spoil(&[CLIENT], &[last], Rejects);
        kernel::reset_connections(writer);
        scene.wait_for_calls();
        scene.heal();
        scene.kill(dies);
        scene.judge.delete(&client(next), &scene.key).unwrap();
        sleep(ms(6_000));
        scene.finish();
    });
}

#[test]
fn a_condition_that_was_not_met_stays_so_when_its_key_moves_or_the_power_fails() {
    simulate_seeds(3, |seed| {
        let (mut scene, [joins, old]) = Scene::before_join("--data");
        let mut lock = write(1, &scene.key, Some(b"99"), Some(0));
        let reply = call(old, |node| node.write_as_primary(Vec::new(), 0)).unwrap();
        // Without a deadline it counts as a retry.
        lock.deadline = (seed % 3 < 2).then_some(reply.clock.unwrap() + 10_000);
        assert_eq!(attempt(old, [lock.clone()])[0].differs, Some(true));
        match seed % 3 {
            0 => scene.delete(old),
            1 => scene.start(joins),
            _ => scene.black_out(),
        }
        scene.settle();
        // After a power cut it stays in doubt.
        let again = call(old, |node| node.write_many(vec![lock]));
        assert!(again.map_or(seed % 3 == 2, |again| again[0].differs == Some(true)));
    });
}

#[test]
fn a_retry_that_is_refused_says_that_the_write_may_have_taken_effect() {
    simulate(1, || {
        let (mut scene, [first, second]) = Scene::of("--data");
        let writer = lose_reply(&scene, &[first, first], |_, at, key| {
            let why = at.put(key.as_bytes(), b"").unwrap_err().to_string();
            assert!(
                why.contains("an earlier attempt may have taken effect"),
                "{why}"
            );
        });
        scene.cut_power(first);
        scene.cut_power(second);
        scene.start(first);
        sleep(ms(4_000));
        kernel::resume(writer);
        scene.wait_for_calls();
    });
}

#[test]
fn a_retry_is_not_acknowledged_while_only_the_next_primary_has_the_write() {
    simulate(1, || {
        let (scene, [dies, next, last]) = Scene::of("");
        scene.spoil(&[dies, next], &[last], NO_REPLICATION);
        scene.begin(&[last], Judge::put);
        sleep(ms(100));
        scene.kill_with_proof(&[dies]);
        sleep(ms(2_000));
        scene.kill_with_proof(&[next]);
        scene.finish();
    });
}

#[test]
fn attempts_at_the_old_and_the_new_primary_have_one_result() {
    simulate(6, || {
        let (mut scene, [joins, old, other]) = Scene::before_join("");
        scene.spoil(
            &[old],
            &[other, joins],
            DelaysCalls("replicate", up_to(300)),
        );
        scene.start(joins);
        let twice = write(1, &scene.key, Some(b"once"), None);
        let results = parallel_map(&[old, joins], 2, |host| {
            assert!(eventually(ms(1_000), || stats(*host).is_some()));
            attempt(*host, [twice.clone()])
        });
        assert_eq!(results[0], results[1]);
    });
}
