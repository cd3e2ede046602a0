//! A primary dies between the copies of a write, and its successor writes the key before the replay arrives.

use thrifty_p2p::client::{Conditional, Versioned};

use crate::cluster::client;
use crate::judge::Judge;
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{self, Host, ProcessId, any, below, ms, now, one_in, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_COPIES, NO_PULLS, Scene, next_call};

/// The first host dies with a write that only the third one has got, and cannot replay to the second. Returns
/// the client, which stands still, and what the key had before.
fn orphan(scene: &Scene, [dies, next, _, last]: [Host; 4]) -> (ProcessId, Versioned) {
    let before = scene.judge.read(&client(dies), &scene.key).unwrap();
    scene.spoil(&scene.running(), &[next], NO_COPIES);
    let writer = scene.begin(&[dies, last], |judge, at, key| judge.put(at, key).unwrap());
    next_call("replicate");
    sleep(ms(100));
    kernel::stop(writer);
    scene.kill(dies);
    (writer, before)
}

#[test]
fn a_write_that_the_next_primary_has_skipped_is_made_by_its_retry() {
    simulate_seeds(3, |seed| {
        let (scene, hosts @ [_, next, has_it, _]) = Scene::of("");
        let (writer, before) = orphan(&scene, hosts);
        sleep(ms(500));
        let swapped = scene.judge.swap(&client(next), &scene.key, Some(&before));
        assert!(matches!(swapped, Ok(Conditional::Written(_))));
        // Each of the three may be the primary of the retry.
        for host in &[next, has_it][..seed as usize % 3] {
            scene.kill(*host);
        }
        scene.heal();
        scene.settle();
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn a_replay_skips_the_writes_that_its_primary_has_skipped() {
    simulate(2, || {
        let (scene, hosts @ [_, next, has_it, last]) = Scene::of("");
        let (writer, before) = orphan(&scene, hosts);
        scene.spoil(&[next], &[has_it], NO_COPIES);
        scene.spoil(&[has_it], &[last], NO_COPIES);
        sleep(ms(500));
        scene.begin(&[last], move |judge, at, key| {
            judge.swap(at, key, Some(&before)).unwrap()
        });
        sleep(ms(600));
        scene.kill(next);
        sleep(ms(500));
        scene.heal();
        scene.settle();
        kernel::resume(writer);
        scene.finish();
    });
}

#[test]
fn an_owner_that_has_hung_does_not_vouch_for_a_write_that_was_skipped() {
    simulate_seeds(4, |seed| {
        let (scene, hosts @ [_, next, has_it, _]) = Scene::of("");
        let (writer, before) = orphan(&scene, hosts);
        scene.stop(has_it);
        scene.spoil(&[next], &[has_it], NO_COPIES);
        scene
            .judge
            .swap(&client(next), &scene.key, Some(&before))
            .unwrap();
        scene.heal();
        let mover = kernel::Trap::set(has_it, "mover", "::Rebalance");
        let replay = kernel::Trap::set(has_it, "stalled", "pool::Connections");
        scene.resume(has_it);
        if seed % 2 == 1 {
            // The copy of a further write arrives before any page.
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
    simulate(2, || {
        let (mut scene, [joins, hosts @ ..]) = Scene::before_join::<5>("");
        let ((writer, before), next) = (orphan(&scene, hosts), client(hosts[1]));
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
        scene.spoil(&[dies], &[any(&others)], NO_COPIES);
        sleep(up_to(30));
        scene.kill(dies);
        sleep(up_to(250));
        scene.start(joins);
        scene.wait_for_calls();
        scene.finish();
    });
}
