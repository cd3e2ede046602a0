//! Tests race conditions by preempting a thread just before it takes a chosen lock.

use thrifty_p2p::diststore::{Phase, TStoreSyncClient};

use crate::attempts::write;
use crate::cluster::{call, client, location, stats};
use crate::judge::Judge;
use crate::kernel::Link::{Delays, DelaysCalls, Drops, Rejects};
use crate::kernel::{self, Trap, any, below, eventually, ms, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{CLIENT, NO_PULLS, Scene, next_call};
use crate::story::{has_logged, hosts_that_logged};

/// What the lock guards that tells which version of a key is being written.
const PENDING: &str = "key_locks::LockedKeys";

#[test]
fn a_replicated_write_that_comes_to_disk_late_does_not_replace_a_write_that_ends_meanwhile() {
    simulate(1, || {
        let (mut scene, [dies, next, last]) = Scene::of("--data");
        let receiver = Trap::set(next, "connection", "committer::Queue");
        scene.begin(&[dies], |_, at, key| at.put(key.as_bytes(), b"99"));
        receiver.catch();
        scene.kill(dies);
        scene.settle();
        scene.spoil(&[next], &[last], DelaysCalls("replicate", ms(500)));
        scene.begin(&[next], Judge::put);
        sleep(ms(200));
        let committer = Trap::set(next, "committer", PENDING);
        drop(receiver);
        committer.catch();
        sleep(ms(500));
        drop(committer);
        sleep(ms(100));
        scene.kill(last);
        scene.cut_power(next);
        scene.start_with(next, "--bootstrap --force-bootstrap");
        scene.finish();
    });
}

#[test]
fn a_key_that_moves_comes_to_disk_although_a_write_of_it_has_begun() {
    simulate(1, || {
        let (mut scene, [joins, _]) = Scene::before_join("--data --replicas 1");
        let committer = Trap::set(joins, "committer", PENDING);
        scene.start(joins);
        committer.catch();
        let primary = Trap::set(joins, "connection", "room::Budget");
        kernel::start(CLIENT, {
            let key = scene.key.clone();
            move || {
                _ = call(joins, |node| {
                    node.write_many(vec![write(1, &key, None, None)])
                })
            }
        });
        primary.catch();
        drop(committer);
        sleep(ms(3_000));
        scene.black_out();
        scene.finish();
    });
}

#[test]
fn a_tombstone_of_a_long_split_stays_until_the_store_knows_who_has_returned() {
    simulate(1, || {
        let (scene, [deletes, away, _]) = Scene::of("");
        scene.split(&[away], Rejects);
        sleep(ms(8_000));
        scene.stop(away);
        scene.delete(deletes);
        scene.skip(ms(3_720_000));
        sleep(ms(10_000));
        let traps =
            ["events", "status", "connection"].map(|it| Trap::set(deletes, it, "::Rebalance"));
        scene.heal();
        scene.resume(away);
        sleep(ms(63_000));
        assert!(traps[0].has_caught());
        drop(traps);
        scene.finish();
    });
}

#[test]
fn a_joiner_waits_for_a_primary_of_a_placement_that_it_has_never_had() {
    simulate_seeds(12, |seed| {
        let (mut scene, [joins, dies, before, slow]) = Scene::before_join("");
        scene.delete(dies);
        scene.write_neighbor(dies);
        // It learns of the death and the next change at once, and gives its list of placements to the joiner.
        let trap = Trap::set(slow, "", "::Rebalance");
        scene.kill(dies);
        scene.begin(&[before], Judge::delete);
        while next_call("replicate").0 != before {}
        let rounds = Trap::set(before, "stalled writes", PENDING);
        rounds.catch();
        scene.spoil(
            &[joins, before],
            &[joins, before],
            DelaysCalls("rebalance_status", ms(400)),
        );
        let leaves = seed % 2 == 0;
        if leaves {
            scene.interrupt(before);
        } else {
            scene.start(joins);
        }
        sleep(ms(200));
        drop(trap);
        if leaves {
            sleep(ms(50));
            scene.start_with(joins, &format!("-h {}", location(slow)));
            sleep(ms(100));
        }
        scene.begin(&[joins], Judge::put);
        sleep(ms(2_000));
        drop(rounds);
        assert!(!leaves || scene.wait_for_end(before) == 0);
        scene.finish();
    });
}

#[test]
fn a_joiner_waits_for_a_write_that_begins_just_before_its_placement_is_published() {
    simulate(2, || {
        let (mut scene, [joins, primary, other]) = Scene::before_join("");
        let unaware = Trap::set(other, "", "::Rebalance");
        let others = ["status", "connection", "voter", "consensus"];
        let others = others.map(|it| Trap::set(primary, it, "::Rebalance"));
        let installing = Trap::set(primary, "events", "::Rebalance");
        scene.start(joins);
        installing.catch();
        // The thread installs a placement only if the members have voted for the joiner.
        let is_voted_in = || has_logged(joins, "a configuration with 3 members");
        assert!(eventually(ms(1_000), is_voted_in));
        sleep(ms(100));
        let publishing = Trap::set(primary, "events", "routing::Routing");
        drop(installing);
        publishing.catch();
        scene.begin(&[primary], Judge::put);
        next_call("replicate");
        // The write has checked its replicas against the old placement, and is about to commit.
        let committing = Trap::set(primary, "", "stripe::Stripe");
        committing.catch();
        drop((publishing, others, unaware));
        sleep(ms(500));
        drop(committing);
        scene.finish();
    });
}

#[test]
fn a_key_is_read_when_a_joiner_dies_while_only_some_members_have_switched() {
    simulate(1, || {
        let (mut scene, [joins, early, late]) = Scene::before_join("--data");
        scene.spoil(&[joins], &[early], DelaysCalls("pull_writes", ms(500)));
        scene.start(joins);
        let reaches =
            |host, phase| eventually(ms(5_000), || stats(host).unwrap().phase == Some(phase));
        assert!(reaches(late, Phase::SYNCED));
        // It does not save the new placement.
        let mover = Trap::set(late, "mover", "::Rebalance");
        assert!(reaches(early, Phase::SWITCHED));
        scene.spoil(&[early], &[late], NO_PULLS);
        scene.kill(joins);
        sleep(ms(3_000));
        assert!(scene.read(late).is_some() && mover.has_caught());
    });
}

#[test]
fn a_node_that_leaves_does_not_wait_for_a_page_that_it_was_about_to_ask_for() {
    simulate(1, || {
        let (mut scene, [joins, old]) = Scene::before_join("");
        scene.spoil(&[joins], &[old], NO_PULLS);
        let mover = Trap::set(joins, "mover", "pool::Connections");
        scene.start(joins);
        mover.catch();
        scene.interrupt(joins);
        sleep(ms(3_000));
        drop(mover);
        sleep(ms(2_000));
        assert_eq!(scene.end(joins), Some(0));
    });
}

#[test]
fn a_call_may_stand_still_at_any_lock_while_its_key_moves_and_is_written() {
    simulate(crate::long::amount(4, 60), || {
        let options = any(&["--replicas 1", "--replicas 2", "--data", ""]);
        let (mut scene, [joins, primary, next, _]) = Scene::before_join(options);
        let before = scene.judge.read(&client(primary), &scene.key).unwrap();
        let begin_any = |scene: &Scene, host| {
            let (before, kind) = (before.clone(), below(4));
            scene.begin(&[host], move |judge, at, key| match kind {
                0 => _ = judge.read(at, key),
                1 => _ = judge.put(at, key),
                2 => _ = judge.delete(at, key),
                _ => _ = judge.swap(at, key, Some(&before)),
            });
        };
        // At the primary, or at a replica that receives the write.
        let trap = Trap::set(any(&[primary, primary, next]), "connection", "Routing");
        begin_any(&scene, primary);
        if eventually(ms(100), || trap.has_caught()) {
            trap.catch();
            trap.step(below(any(&[20, 100])));
        }
        sleep(ms(100));
        match below(if options == "--replicas 1" { 2 } else { 3 }) {
            0 => scene.start(joins),
            1 => scene.interrupt(primary),
            _ => scene.stop(primary),
        }
        sleep(ms(any(&[300, 4_500])));
        begin_any(&scene, next);
        sleep(up_to(any(&[3, 1_000])));
        scene.resume(primary);
        sleep(up_to(any(&[1, 1_000])));
        drop(trap);
        sleep(ms(3_000));
        scene.finish();
    });
}

#[test]
fn a_returning_primary_does_not_repeat_a_write_about_which_it_could_ask_nobody() {
    simulate(6, || {
        let (scene, [primary, one, two]) = Scene::of("");
        let before = scene.judge.read(&client(primary), &scene.key).unwrap();
        scene.spoil(&[one, two], &[primary], Drops);
        scene.begin(&[primary], move |judge, at, key| {
            judge.swap(at, key, Some(&before))
        });
        sleep(ms(100));
        scene.split(&[primary], Drops);
        sleep(ms(3_000));
        let decisions = || {
            let hosts = hosts_that_logged("agreed on a configuration");
            hosts.iter().filter(|host| **host == primary).count()
        };
        let known = decisions();
        scene.heal();
        scene.spoil(&[primary], &[one, two], Delays(ms(100)));
        assert!(eventually(ms(4_000), || decisions() > known));
        // The primary knows that it was removed, and has no peers until it is a member again.
        scene.split(&[primary], Rejects);
        let asking = Trap::set(primary, "sender", "state::Rebalance");
        asking.catch();
        let deciding = Trap::set(primary, "sender", "result_cache::Shard");
        drop(asking);
        deciding.catch();
        scene.heal();
        scene.spoil(&[primary], &[one, two], DelaysCalls("pull", ms(2_000)));
        sleep(ms(1_500));
        drop(deciding);
        scene.finish();
    });
}
