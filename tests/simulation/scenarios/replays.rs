//! Tests replays that race with new writes: a primary dies while it replicates a write, and its successor
//! writes the key before the replay arrives.

use thrifty_p2p::client::{Conditional, Versioned};
use thrifty_p2p::diststore::{Copy, TStoreSyncClient, Write};
use thrifty_p2p::testing::protocol::{next_version, written_at};

use crate::attempts::{attempt, write};
use crate::cluster::{call, client, location};
use crate::judge::Judge;
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{
    self, Health, Host, Link, ProcessId, any, below, ms, now, one_in, sleep, up_to,
};
use crate::linearizable::Kind;
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, NO_REPLICATION, Scene, next_call};

/// The first host dies with a write that only the third one has got, and cannot replay to the second. Returns
/// the client, which stands still, and what the key had before.
fn orphan<const N: usize>(scene: &Scene, hosts: [Host; N]) -> (ProcessId, Versioned) {
    let (dies, next, last) = (hosts[0], hosts[1], hosts[3]);
    let before = scene.judge.read(&client(dies), &scene.key).unwrap();
    scene.spoil(&scene.running(), &[next], NO_REPLICATION);
    let writer = scene.begin(&[dies, last], |judge, at, key| judge.put(at, key).unwrap());
    next_call("replicate");
    sleep(ms(100));
    kernel::stop(writer);
    scene.kill_with_proof(&[dies]);
    (writer, before)
}

#[test]
fn a_write_that_the_next_primary_has_skipped_is_made_by_its_retry() {
    simulate_seeds(3, |seed| {
        let (scene, hosts @ [_, next, has_it, _, _]) = Scene::of("");
        let (writer, before) = orphan(&scene, hosts);
        sleep(ms(500));
        let swapped = scene.judge.swap(&client(next), &scene.key, Some(&before));
        assert!(matches!(swapped, Ok(Conditional::Written(_))));
        // Each of the three may be the primary of the retry.
        for host in &[next, has_it][..seed as usize % 3] {
            scene.kill_with_proof(&[*host]);
        }
        scene.heal();
        scene.settle();
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn a_replay_skips_the_writes_that_its_primary_has_skipped() {
    simulate(12, || {
        let (scene, hosts @ [_, next, has_it, last, _]) = Scene::of("");
        let (writer, before) = orphan(&scene, hosts);
        scene.spoil(&[next], &[has_it], NO_REPLICATION);
        scene.spoil(&[has_it], &[last], NO_REPLICATION);
        sleep(ms(500));
        scene.begin(&[last], move |judge, at, key| {
            judge.swap(at, key, Some(&before)).unwrap()
        });
        sleep(ms(600));
        scene.kill_with_proof(&[next]);
        sleep(ms(500));
        scene.heal();
        scene.settle();
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn a_replay_waits_until_every_replica_rejects_the_writes_of_a_dead_primary() {
    simulate_seeds(4, |seed| {
        let (scene, hosts @ [_, next, has_it, late, ..]) = Scene::of::<7>("");
        let (writer, before) = orphan(&scene, hosts);
        sleep(ms(500));
        // The write that skips the orphan reaches one replica, a second after the vote has removed its primary.
        scene.spoil(&[next], &[has_it], NO_REPLICATION);
        scene.spoil(&[next], &[late], DelaysCalls("replicate", ms(3_900)));
        scene.begin(&[next, has_it], move |judge, at, key| {
            judge.swap(at, key, Some(&before))
        });
        sleep(ms(200));
        // The death of a leaving node changes no placement.
        if seed % 2 == 0 {
            scene.interrupt(next);
        }
        sleep(ms(500));
        scene.kill(next);
        sleep(ms(2_100));
        // That replica hears of the vote even later.
        let (mut others, no_reports) = (scene.running(), DelaysCalls("report", ms(1_400)));
        others.retain(|host| *host != late);
        scene.spoil(&others, &[late], no_reports);
        scene.spoil(&[late], &others, no_reports);
        sleep(ms(1_400));
        scene.heal();
        scene.settle();
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn an_owner_that_has_hung_does_not_vouch_for_a_write_that_was_skipped() {
    simulate_seeds(4, |seed| {
        let (scene, hosts @ [_, next, has_it, _, _]) = Scene::of("");
        let (writer, before) = orphan(&scene, hosts);
        scene.stop(has_it);
        scene.spoil(&[next], &[has_it], NO_REPLICATION);
        scene
            .judge
            .swap(&client(next), &scene.key, Some(&before))
            .unwrap();
        scene.heal();
        let mover = kernel::Trap::set(has_it, "mover", "::Rebalance");
        let replay = kernel::Trap::set(has_it, "stalled", "pool::Connections");
        scene.resume(has_it);
        if seed % 2 == 1 {
            // Another replicated write arrives before any page.
            sleep(ms(1_000));
            let read = scene.judge.read(&client(next), &scene.key).unwrap();
            scene
                .judge
                .swap(&client(next), &scene.key, Some(&read))
                .unwrap();
        }
        drop((mover, replay));
        scene.settle();
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn a_late_replay_tells_no_new_owner_of_a_write_that_was_skipped() {
    simulate(4, || {
        let (mut scene, [joins, hosts @ ..]) = Scene::before_join::<5>("");
        let ((writer, before), next) = (orphan(&scene, hosts), client(hosts[1]));
        // The replay must begin before the write is skipped, or it would not begin at all.
        assert!((0..100).any(|_| next_call("replicate") == (hosts[2], hosts[1])));
        scene.judge.swap(&next, &scene.key, Some(&before)).unwrap();
        scene.spoil(&[joins], &hosts, NO_PULLS);
        scene.start(joins);
        sleep(ms(2_000));
        let read = scene.judge.read(&next, &scene.key).unwrap();
        scene.judge.swap(&next, &scene.key, Some(&read)).unwrap();
        scene.heal();
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn no_write_stays_in_doubt_when_a_node_dies_and_another_one_joins() {
    simulate(6, || {
        let (mut scene, [joins, dies, others @ ..]) = Scene::before_join::<5>("");
        for from in 1..=5 as Host {
            let slow = DelaysCalls(any(&["replicate", "replicate", "pull"]), up_to(40));
            scene.spoil(&[from], &[any(&others), any(&[joins, others[0]])], slow);
        }
        let end = now() + up_to(600);
        for _ in 0..4 {
            scene.begin(&[any(&others)], move |judge: &Judge, at, key| {
                judge.put(at, key).unwrap();
                while now() < end {
                    sleep(up_to(60));
                    let read = judge.read(at, key).unwrap();
                    match one_in(2) {
                        true => judge.put(at, key).unwrap(),
                        // It may be refused while keys move.
                        false => _ = judge.swap(at, key, Some(&read)),
                    }
                }
            });
        }
        (0..=below(4)).for_each(|_| _ = kernel::wait_for_call("replicate", ms(50)));
        sleep(up_to(2));
        scene.spoil(&[dies], &[any(&others)], NO_REPLICATION);
        sleep(up_to(30));
        scene.kill(dies);
        sleep(up_to(250));
        scene.start(joins);
        scene.wait_for_calls();
        scene.finish();
    });
}

#[test]
fn a_plain_put_skips_a_write_even_if_it_is_rolled_back() {
    simulate_seeds(2, |seed| {
        let (scene, hosts @ [_, next, _, last]) = Scene::of("--data");
        let is_rolled_back = seed % 2 == 1;
        let (writer, _) = orphan(&scene, hosts);
        scene.set_disk(
            last,
            [Health::Good, Health::Full][usize::from(is_rolled_back)],
        );
        sleep(ms(3_000));
        assert_eq!(scene.put(next), !is_rolled_back);
        scene.set_disk(last, Health::Good);
        scene.heal();
        sleep(ms(3_000));
        kernel::resume(writer);
        scene.wait_for_calls();
        assert_eq!(scene.read(next), Some(Some(2)));
        scene.finish();
    });
}

#[test]
fn a_write_is_made_by_its_retry_if_only_the_node_that_replays_it_has_seen_it_skipped() {
    simulate(6, || {
        let (scene, hosts @ [_, next, has_it, last, _]) = Scene::of("");
        let (writer, before) = orphan(&scene, hosts);
        sleep(ms(2_000));
        scene.spoil(&[next, has_it], &[last], NO_REPLICATION);
        scene.begin(&[has_it], move |judge, at, key| {
            judge.swap(at, key, Some(&before))
        });
        sleep(ms(600));
        scene.kill(next);
        sleep(ms(3_000));
        scene.heal();
        scene.settle();
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn an_owner_that_has_hung_remembers_a_write_that_its_source_has_confirmed() {
    simulate(8, || {
        let (scene, [dies, next, hangs, last, spare]) = Scene::of("");
        let first = write(1, &scene.key, Some(b"99"), None);
        let (result, is_retry) = (attempt(dies, [first.clone()]), Some(true));
        scene.stop(hangs);
        // The replay of that write arrives after its outcome.
        scene.spoil(
            &[next, last, spare],
            &[hangs],
            DelaysCalls("replicate", ms(4_000)),
        );
        scene.kill_with_proof(&[dies]);
        scene.write_neighbor(next);
        scene.heal();
        // Another replicated write arrives between the pages of its two sources.
        scene.spoil(&[hangs], &[last], DelaysCalls("pull", ms(3_000)));
        let replay = kernel::Trap::set(hangs, "stalled", "");
        scene.resume(hangs);
        sleep(ms(2_000));
        assert!(scene.put(next));
        drop(replay);
        scene.settle();
        scene.kill_with_proof(&[next, last]);
        scene.settle();
        assert_eq!(attempt(hangs, [Write { is_retry, ..first }]), result);
    });
}

#[test]
fn a_replay_that_meets_a_conditional_write_is_not_read_before_it() {
    simulate_seeds(8, |seed| {
        let (scene, hosts @ [_, next, has_it, last, _]) = Scene::of("");
        let (writer, before) = orphan(&scene, hosts);
        sleep(ms(500));
        // It has read the key, and has no version yet or has not replicated the write.
        let trap = (seed % 2 == 0).then(|| kernel::Trap::set(next, "", "Numbers"));
        scene.begin(&[next], move |judge, at, key| {
            judge.swap(at, key, Some(&before))
        });
        scene.spoil(&[next], &[has_it, last], NO_REPLICATION);
        trap.as_ref().inspect(|trap| trap.catch());
        sleep(ms(100));
        scene.spoil(&[has_it, last], &[next], Link::Delays(ms(0)));
        sleep(ms(2_500));
        scene.read(next);
        scene.heal();
        drop(trap);
        sleep(ms(2_000));
        scene.read(next);
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn a_write_that_meets_a_larger_version_gets_a_larger_one_or_is_refused() {
    simulate_seeds(2, |seed| {
        let (scene, [dies, next, second, has_it]) = Scene::of("--replicas 4");
        let before = scene.judge.read(&client(dies), &scene.key).unwrap();
        // A replicated write from a primary whose time is a minute ahead.
        let replicated_write = Copy {
            key: Some(scene.key.clone().into()),
            value: Some(b"99".into()),
            version: Some(next_version(written_at(before.version) + 60_000, 0, 0)),
            ..Copy::new(
                None, None, 0, 1_000, None, true, false, false, false, None, None, None, None, None,
            )
        };
        let sent = call(has_it, |node| {
            let mut members = node.topology()?.members.unwrap().into_iter();
            let primary = members.find(|it| it.location == Some((&location(dies)).into()));
            node.replicate(primary.unwrap(), vec![replicated_write], 0, 0)
        });
        assert_eq!(sent.unwrap().rejections, Some(Vec::new()));
        scene
            .judge
            .record(&scene.key, now(), Kind::Write(99), false);
        scene.spoil(&[has_it], &[next, second], NO_REPLICATION);
        scene.kill(dies);
        scene.settle();
        match seed % 2 {
            0 => assert!(scene.put(next)),
            _ => {
                _ = scene
                    .judge
                    .swap(&client(next), &scene.key, Some(&before))
                    .unwrap_err()
            }
        }
        scene.finish();
    });
}
