//! Tests members whose return ends early, because they lose power or leave again.

use thrifty_p2p::diststore::Phase;

use super::absences::assert_safe;
use super::sides::{DETECTION, HOUR};
use crate::churn::{CACHE, forget_deletions};
use crate::cluster::{location, stats};
use crate::kernel::{Health, Host, Link, Trap, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{Scene, next_call};

const NO_STATUS: Link = Link::DelaysCalls("rebalance_status", HOUR);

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
fn a_node_passes_on_the_keys_with_which_a_directory_without_a_base_has_filled_a_gap() {
    simulate(10, || {
        let (mut scene, [joins, first, second, _, late]) =
            Scene::before_join(&format!("--replicas 2 --data {CACHE}"));
        scene.start(joins);
        merge_almost(&scene, first, &[joins]);
        for host in [joins, first, second] {
            scene.cut_power(host);
        }
        sleep(DETECTION);
        scene.start(joins);
        merge_almost(&scene, joins, &[late]);
        scene.cut_power(joins);
        scene.start(first);
        scene.start(second);
        scene.finish();
    });
}

#[test]
fn a_directory_that_gives_way_revives_no_key_if_the_power_fails_during_its_switch() {
    simulate_seeds(4, |seed| {
        let (mut scene, [joins, stays, former]) =
            Scene::before_join(&format!("--replicas 2 --data {CACHE}"));
        scene.give_up(former);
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
    simulate(4, || {
        let (mut scene, [visitor, unaware, aware]) = Scene::of("--replicas 1 --data");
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
