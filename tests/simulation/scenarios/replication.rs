//! Tests writes whose primary fails, or whose replica does not reply, in the middle of replication.

use crate::cluster::client;
use crate::judge::Judge;
use crate::kernel::Link::{DelaysCalls, Drops};
use crate::kernel::{Host, Link, any, ms, one_in, sleep, up_to};
use crate::run::simulate;
use crate::scene::{NO_REPLICATION, RESEND_TIME, Scene, next_call};

/// A write at the first of `nodes` has reached all owners but one.
fn write_without(scene: &Scene, nodes: &[Host], missed: Host) {
    scene.spoil(&nodes[..1], &[missed], NO_REPLICATION);
    scene.begin(nodes, Judge::put);
    next_call("replicate");
    sleep(ms(100));
}

#[test]
fn a_write_that_one_replica_has_is_not_read_before_all_have_it() {
    simulate(2, || {
        let (scene, [dies, next, last]) = Scene::of("");
        scene.spoil(&[next], &[last], NO_REPLICATION);
        write_without(&scene, &[dies], last);
        scene.kill_with_proof(&[dies]);
        scene.begin(&[next], Judge::read);
        sleep(ms(3_000));
        scene.kill_with_proof(&[next]);
        scene.finish();
    });
}

#[test]
fn the_write_of_a_dead_primary_takes_effect_for_good_or_not_at_all() {
    simulate(16, || {
        let (scene, [dies, next, last]) = Scene::of("");
        // The next replicated write tells the replicas that this write is committed.
        assert!(scene.put(dies));
        write_without(&scene, &[dies], any(&[next, last]));
        scene.kill_with_proof(&[dies]);
        assert!(scene.read(next).is_some());
        scene.kill_with_proof(&[next]);
        scene.finish();
    });
}

#[test]
fn an_acknowledged_write_is_at_every_owner() {
    simulate(2, || {
        let (scene, [dies, next, last]) = Scene::of("");
        write_without(&scene, &[dies], last);
        sleep(ms(3_000));
        scene.kill_with_proof(&[dies, next]);
        scene.finish();
    });
}

#[test]
fn a_write_that_was_given_up_has_no_effect_when_it_reaches_the_replicas_again() {
    simulate(2, || {
        let (scene, [primary, _, far]) = Scene::of("");
        let before = scene.read(primary);
        write_without(&scene, &[primary], far);
        sleep(ms(16_000));
        scene.heal();
        sleep(RESEND_TIME);
        assert_eq!(scene.read(far), before);
        scene.finish();
    });
}

#[test]
fn a_write_that_was_given_up_has_no_effect_when_its_last_acknowledgement_arrives() {
    simulate(2, || {
        let (scene, [primary, _, far]) = Scene::of("");
        let before = scene.read(primary);
        // The first call that waits this long starts before the deadline, and ends after it.
        scene.spoil(&[primary], &[far], DelaysCalls("replicate", ms(5_000)));
        assert!(!scene.put(primary));
        sleep(RESEND_TIME);
        assert_eq!(scene.read(primary), before);
        scene.heal();
        scene.finish();
    });
}

#[test]
fn the_rollback_of_a_write_does_not_bring_an_expired_value_back() {
    simulate(2, || {
        let (scene, [primary, _, far]) = Scene::of("");
        scene
            .judge
            .put_expiring(&client(primary), &scene.key, ms(1), ms(1))
            .unwrap();
        write_without(&scene, &[primary], far);
        sleep(ms(16_000));
        scene.heal();
        assert_eq!(scene.read(far), Some(None));
        scene.finish();
    });
}

#[test]
fn a_replay_shows_no_write_whose_rollback_another_replica_has() {
    simulate(3, || {
        let (scene, [dies, next, last]) = Scene::of("");
        let before = scene.read(dies);
        write_without(&scene, &[dies], last);
        scene.spoil(&[dies], &[next], NO_REPLICATION);
        sleep(ms(13_000));
        scene.spoil(&[dies], &[last], Link::Delays(ms(0)));
        scene.spoil(&[last], &[next], DelaysCalls("replicate", up_to(900)));
        sleep(RESEND_TIME);
        scene.kill(dies);
        assert_eq!(scene.read(next), before);
        scene.finish();
    });
}

#[test]
fn a_write_that_was_replaced_before_it_was_committed_is_not_acknowledged_beside_the_other() {
    simulate(4, || {
        let (scene, [dies, next, last]) = Scene::of("");
        let before = scene.judge.read(&client(dies), &scene.key).unwrap();
        scene.spoil(&[last], &[next], DelaysCalls("replicate", ms(900)));
        write_without(&scene, &[dies, last], next);
        scene.kill(dies);
        scene.begin(&[next], move |judge, client, key| {
            judge.swap(client, key, Some(&before))
        });
        scene.wait_for_calls();
        scene.finish();
    });
}

#[test]
fn a_primary_that_hung_or_slept_does_not_answer_without_the_write_it_missed() {
    simulate(6, || {
        let (scene, [hangs, next, third, fourth]) = Scene::of("");
        let reader = client(hangs);
        scene.judge.read(&reader, &scene.key).unwrap();
        if one_in(2) {
            scene.begin(&[hangs, next], Judge::put);
            next_call("replicate");
        }
        scene.stop(hangs);
        scene.spoil(&[next, third, fourth], &[hangs], Drops);
        assert!(scene.put(next));
        if one_in(2) {
            scene.kill(next);
        }
        scene.heal();
        scene.resume(hangs);
        let _ = scene.judge.read(&reader, &scene.key);
        scene.finish();
    });
}

#[test]
fn replicated_writes_that_arrive_after_the_death_of_their_primary_change_nothing() {
    simulate(2, || {
        let (scene, [dies, next, last]) = Scene::of("");
        let before = scene.read(dies);
        scene.spoil(&[dies], &[next, last], DelaysCalls("replicate", ms(20_000)));
        scene.begin(&[dies], Judge::put);
        next_call("replicate");
        sleep(ms(100));
        scene.kill(dies);
        sleep(ms(22_000));
        assert_eq!(scene.read(next), before);
        scene.finish();
    });
}

#[test]
fn a_replicated_write_that_arrives_after_a_newer_one_does_not_replace_it() {
    simulate(2, || {
        let (scene, [primary, next]) = Scene::of("");
        scene.spoil(&[primary], &[next], DelaysCalls("replicate", ms(5_000)));
        scene.begin(&[primary], Judge::put);
        next_call("replicate");
        // The primary sends the write again, while its first message is still on the way.
        scene.heal();
        scene.wait_for_calls();
        assert!(scene.put(primary));
        scene.write_neighbor(primary);
        sleep(ms(5_000));
        scene.kill_with_proof(&[primary]);
        scene.finish();
    });
}

#[test]
fn a_value_that_has_expired_is_not_read_and_does_not_come_back_at_the_next_primary() {
    simulate(3, || {
        let (scene, [dies, next, _]) = Scene::of("");
        scene
            .judge
            .put_expiring(&client(dies), &scene.key, ms(300), ms(5))
            .unwrap();
        sleep(ms(305));
        assert_eq!(scene.read(dies), Some(None));
        scene.set_clock(next, -60_000);
        scene.kill(dies);
        scene.finish();
    });
}

#[test]
fn of_many_writes_on_one_condition_one_is_made() {
    simulate(3, || {
        let (scene, hosts) = Scene::of::<3>("");
        let before = scene.judge.read(&client(1), &scene.key).unwrap();
        scene.spoil(&hosts, &hosts, DelaysCalls("replicate", ms(100)));
        for host in hosts {
            let before = before.clone();
            scene.begin(&[host], move |judge, client, key| {
                judge.swap(client, key, Some(&before))
            });
        }
        scene.wait_for_calls();
        scene.finish();
    });
}
