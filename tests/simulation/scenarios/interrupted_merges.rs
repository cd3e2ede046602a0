//! Tests merges that end early, because the network splits again or a node loses power.

use thrifty_p2p::diststore::Phase;
use thrifty_p2p::locator::TLocatorSyncClient;

use super::absences::assert_safe;
use super::sides::{DETECTION, HOUR};
use super::tombstones::mode;
use crate::churn::{CACHE, forget_deletions, overfill_caches};
use crate::cluster::{call, location, stats};
use crate::kernel::{Health, Host, Link, Trap, eventually, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, Scene, next_call};

pub const NO_STATUS: Link = Link::DelaysCalls("rebalance_status", HOUR);

/// Cuts `lone` off, and creates the key on its side.
fn write_apart(scene: &Scene, lone: Host) {
    scene.delete(lone);
    scene.split(&[lone], Link::Drops);
    sleep(DETECTION);
    assert!(scene.put(lone));
    scene.write_neighbor(lone);
}

/// Heals the partition after a pause. The nodes of the larger side have then become new processes, which the lone node
/// has not declared down, so they keep their placement list.
fn heal_after_pause(scene: &Scene) {
    scene.skip(HOUR);
    sleep(ms(3_000));
    scene.heal();
}

/// Lets the merge run until only the `late` nodes have yet to hear that all are synced. Then cuts `lone` off again.
fn merge_almost(scene: &Scene, lone: Host, late: &[Host]) {
    scene.spoil(&[lone], late, Link::DelaysCalls("pull_writes", ms(800)));
    while next_call("pull_writes") != (lone, late[0]) {}
    sleep(ms(600));
    scene.spoil(&[lone], late, NO_STATUS);
    scene.spoil(late, &[lone], NO_STATUS);
    sleep(ms(1_500));
    scene.split(&[lone], Link::Drops);
}

#[test]
fn a_node_passes_on_the_keys_that_it_has_got_from_another_side() {
    simulate(2, || {
        let (scene, [lone, replica, late]) = Scene::of(&format!("--replicas 2 {CACHE}"));
        write_apart(&scene, lone);
        heal_after_pause(&scene);
        merge_almost(&scene, lone, &[late]);
        overfill_caches(&scene, &[&[replica, late]]);
        sleep(ms(5_000));
        scene.kill_with_proof(&[replica]);
        scene.finish();
    });
}

#[test]
fn a_directory_passes_on_the_keys_that_it_has_got_from_another_side() {
    simulate_seeds(2, |seed| {
        let (mut scene, [lone, dead, replica, late, early]) =
            Scene::of(&format!("--replicas 2 --data {CACHE}"));
        // The key is either in a term that the others have not seen, or in their gap.
        if seed % 2 == 0 {
            scene.leave(dead);
            write_apart(&scene, lone);
        } else {
            scene.kill(dead);
            scene.split(&[lone], Link::Drops);
            sleep(DETECTION);
        }
        heal_after_pause(&scene);
        merge_almost(&scene, lone, &[replica, late]);
        scene.split(&[early], Link::Drops);
        scene.cut_power(replica);
        scene.start(replica);
        scene.settle_among(&[replica, late]);
        // The node that has switched counts on the keys of `replica`.
        scene.heal();
        scene.split(&[lone], Link::Drops);
        overfill_caches(&scene, &[&[replica, late, early]]);
        sleep(ms(5_000));
        scene.finish();
    });
}

#[test]
fn a_node_passes_on_what_a_member_that_stopped_during_its_first_join_has_brought() {
    simulate(2, || {
        let (mut scene, [joins, lone, replica, late]) =
            Scene::before_join(&format!("--replicas 2 --data {CACHE}"));
        write_apart(&scene, lone);
        heal_after_pause(&scene);
        // The join becomes a part of the merge.
        scene.spoil(&[replica], &[lone], NO_PULLS);
        while next_call("pull") != (replica, lone) {}
        scene.start(joins);
        scene.spoil(&[lone], &[joins], NO_PULLS);
        sleep(ms(1_000));
        scene.heal();
        merge_almost(&scene, lone, &[joins]);
        scene.cut_power(joins);
        scene.cut_power(lone);
        scene.settle();
        scene.start(joins);
        merge_almost(&scene, joins, &[late]);
        scene.cut_power(joins);
        scene.finish();
    });
}

#[test]
fn a_node_passes_on_the_keys_with_which_a_directory_without_a_base_has_filled_a_gap() {
    simulate(10, || {
        let (mut scene, [joins, first, second, _, late]) =
            Scene::before_join(&format!("--replicas 2 --data {CACHE}"));
        scene.start(joins);
        merge_almost(&scene, first, &[joins]);
        for host in [joins, first, second] {
            scene.cut_power(host);
        }
        scene.settle();
        scene.start(joins);
        merge_almost(&scene, joins, &[late]);
        scene.cut_power(joins);
        scene.finish();
    });
}

#[test]
fn a_directory_that_gives_way_revives_no_key_if_the_power_fails_during_its_switch() {
    simulate_seeds(4, |seed| {
        let (mut scene, [joins, stays, former]) =
            Scene::before_join(&format!("--replicas 2 --data {CACHE}"));
        scene.cut_power(former);
        scene.delete(stays);
        scene.start(joins);
        forget_deletions(&scene, &[&[joins, stays]], HOUR);
        sleep(ms(3_000));
        scene.set_disk(former, Health::Slow(ms(100)));
        scene.start(former);
        let has_switched = || stats(stays).is_some_and(|it| it.phase == Some(Phase::SWITCHED));
        assert!((0..2_000).any(|_| {
            sleep(ms(10));
            has_switched()
        }));
        sleep(ms(150 + 100 * (seed % 4)));
        scene.black_out();
        scene.set_disk(former, Health::Good);
        scene.finish();
    });
}

#[test]
fn a_gap_covers_the_writes_of_a_side_whose_clock_was_ahead() {
    simulate(16, || {
        let (mut scene, [lone, one, two]) = Scene::of(&format!("--replicas 1 --data {CACHE}"));
        scene.split(&[lone], Link::Drops);
        scene.settle_among(&[lone]);
        scene.settle_among(&[one, two]);
        scene.set_clock(lone, 600_000);
        // The first restart advances the side's clock, and the second ends the process that has written.
        for writes in [true, false] {
            scene.kill(lone);
            scene.start(lone);
            scene.settle_among(&[lone]);
            assert!(!writes || scene.put(lone));
        }
        scene.heal();
        scene.settle();
        scene.split(&[lone], Link::Drops);
        sleep(DETECTION);
        scene.skip(HOUR);
        sleep(ms(3_000));
        overfill_caches(&scene, &[&[one, two]]);
        sleep(ms(5_000));
        scene.finish();
    });
}

#[test]
fn a_node_that_dies_while_it_rejoins_is_the_same_member_at_a_new_address() {
    simulate(1, || {
        let (mut scene, hosts @ [lone, _, _]) = Scene::of("--data");
        scene.split(&[lone], Link::Drops);
        sleep(DETECTION);
        scene.spoil(&hosts, &hosts, NO_STATUS);
        sleep(ms(3_000));
        scene.cut_power(lone);
        scene.heal();
        scene.move_disk(lone, 4);
        scene.start(4);
        scene.settle();
        assert_safe(4);
        scene.finish();
    });
}

#[test]
fn an_earlier_move_does_not_keep_a_node_from_replacing_its_own_unrecorded_process() {
    simulate(4, || {
        let (mut scene, _) = Scene::of::<2>("--data --replicas 1");
        scene.cut_power(2);
        scene.move_disk(2, 3);
        scene.start(3);
        scene.settle();
        scene.split(&[3], Link::Drops);
        sleep(DETECTION);
        // Both nodes rejoin as new processes, and start a placement list.
        scene.set_disk(3, Health::Slow(ms(500)));
        scene.heal();
        next_call("pull");
        scene.cut_power(3);
        scene.set_disk(3, Health::Good);
        scene.start(3);
        scene.settle();
        assert_safe(3);
        scene.finish();
    });
}

/// Lets only `early` get the keys of `lone`, which dies while `early` is about to store them.
fn die_during_import(scene: &Scene, [lone, early, late]: [Host; 3]) {
    scene.spoil(&[late], &[lone], NO_PULLS);
    scene.spoil(&[early], &[lone], Link::DelaysCalls("pull", ms(3_000)));
    while next_call("pull") != (early, lone) {}
    sleep(ms(2_900));
    let trap = Trap::set(early, "", "Stripe");
    trap.catch();
    // Without a refused connection, `early` is the last to notice.
    scene.spoil(&[early], &[lone], Link::Drops);
    scene.kill(lone);
    sleep(DETECTION);
}

#[test]
fn a_page_that_is_stored_after_its_source_has_died_is_passed_on() {
    simulate(2, || {
        let (scene, hosts @ [lone, _, _]) = Scene::of("");
        write_apart(&scene, lone);
        heal_after_pause(&scene);
        die_during_import(&scene, hosts);
        scene.finish();
    });
}

#[test]
fn the_keys_of_a_member_that_returns_only_to_leave_and_die_are_passed_on() {
    simulate(2, || {
        let (scene, hosts @ [lone, _, _]) = Scene::of("");
        write_apart(&scene, lone);
        heal_after_pause(&scene);
        scene.split(&[lone], NO_STATUS);
        wait_for_return(hosts);
        scene.interrupt(lone);
        sleep(ms(200));
        scene.heal();
        die_during_import(&scene, hosts);
        scene.finish();
    });
}

#[test]
fn a_node_copies_the_keys_of_a_member_that_has_returned_and_left_unseen() {
    simulate_seeds(4, |seed| {
        let (scene, hosts @ [lone, other, slow]) = Scene::of("");
        write_apart(&scene, lone);
        heal_after_pause(&scene);
        let blind = &[slow, other][..1 + seed as usize % 2];
        let traps = Vec::from_iter(blind.iter().map(|host| Trap::set(*host, "", "Rebalance")));
        wait_for_return(hosts);
        scene.interrupt(lone);
        sleep(ms(200));
        drop(traps);
        scene.wait_for_end(lone);
        scene.finish();
    });
}

#[test]
fn a_status_from_before_a_merge_does_not_count_when_its_placement_returns() {
    simulate(2, || {
        let (scene, hosts @ [lone, early, late]) = Scene::of("");
        write_apart(&scene, lone);
        heal_after_pause(&scene);
        scene.spoil(&[early], &[late], NO_STATUS);
        scene.spoil(&[late], &[early], NO_STATUS);
        let no_pulls = Trap::set(late, "mover", "Rebalance");
        wait_for_return(hosts);
        sleep(ms(10_000));
        scene.kill_with_proof(&[lone]);
        sleep(ms(10_000));
        drop(no_pulls);
        scene.finish();
    });
}

#[test]
fn a_node_passes_on_the_keys_that_another_node_has_imported() {
    simulate(2, || {
        let (mut scene, [joins, lone, early, late]) = Scene::before_join("--replicas 4");
        write_apart(&scene, lone);
        heal_after_pause(&scene);
        let no_pulls = Trap::set(late, "mover", "Rebalance");
        wait_for_return([lone, early, late]);
        sleep(ms(3_000));
        scene.kill_with_proof(&[lone]);
        scene.start(joins);
        sleep(ms(10_000));
        scene.kill_with_proof(&[early]);
        drop(no_pulls);
        scene.finish();
    });
}

/// Starts `visitor` and lets it leave at once, while no gossip reaches `unaware`.
pub fn visit_unnoticed(scene: &mut Scene, [visitor, aware, unaware]: [Host; 3]) {
    scene.start_with(visitor, &format!("-h {}", location(aware)));
    scene.split(&[unaware], Link::DelaysCalls("exchange", HOUR));
    next_call("rebalance_status");
    sleep(ms(100));
    scene.interrupt(visitor);
}

#[test]
fn a_handoff_waits_for_a_new_owner_that_has_not_heard_of_the_leaver() {
    simulate_seeds(4, |seed| {
        let (mut scene, [visitor, unaware, aware]) =
            Scene::of(&format!("--replicas 1 --data {}", mode(seed)));
        scene.kill_with_proof(&[visitor]);
        sleep(DETECTION);
        visit_unnoticed(&mut scene, [visitor, aware, unaware]);
        sleep(ms(1_500));
        scene.heal();
        scene.wait_for_end(visitor);
        scene.finish();
    });
}

#[test]
fn a_leaver_introduces_itself_to_another_leaver_that_has_missed_the_rumors() {
    simulate(2, || {
        let (mut scene, hosts @ [visitor, stays, unaware]) = Scene::before_join("");
        let no_pulls = Trap::set(stays, "mover", "Rebalance");
        scene.interrupt(unaware);
        sleep(ms(1_000));
        visit_unnoticed(&mut scene, hosts);
        sleep(ms(500));
        scene.heal();
        drop(no_pulls);
        scene.wait_for_end(visitor);
        scene.wait_for_end(unaware);
        scene.finish();
    });
}

fn wait_for_return(hosts: [Host; 3]) {
    let knows_all = |host| call(host, |node| node.get_all()).is_ok_and(|ring| ring.len() == 3);
    assert!(eventually(ms(60_000), || hosts.into_iter().all(knows_all)));
}
