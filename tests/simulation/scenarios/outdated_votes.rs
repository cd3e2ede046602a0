//! Tests a node that starts with votes in its `promises` file that the rest of its cluster has forgotten.

use std::fs;

use crate::judge::Judge;
use crate::kernel::{Host, any, ms, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::Scene;
use crate::story::hosts_that_logged;

#[test]
fn promises_from_before_a_downgrade_do_not_stop_the_cluster() {
    simulate(2, || {
        let (mut scene, _) = Scene::of::<3>("--data");
        sleep(ms(2_000));
        let outdated = fs::read("1/promises").unwrap();
        scene.kill(1);
        scene.start(1);
        for (old, new) in [(2, 4), (3, 5)] {
            scene.start(new);
            scene.settle();
            scene.leave(old);
        }
        scene.settle();
        for host in [1, 4, 5] {
            scene.kill(host);
            scene.forget_votes(host);
        }
        fs::write("1/promises", outdated).unwrap();
        for host in [4, 5, 1] {
            scene.start(host);
        }
        scene.finish();
        let stalled = hosts_that_logged("dropping the saved votes");
        assert!(
            stalled.is_empty(),
            "{stalled:?} waited for outdated members"
        );
    });
}

/// Returns a cluster of the hosts 1 to 3 with many decisions behind it, in which the node on host 4 was a member.
fn without_fourth_node(has_left: bool) -> Scene {
    let (mut scene, _) = Scene::of::<3>("--data");
    for host in [4, 5, 6] {
        scene.start(host);
        scene.settle();
    }
    scene.leave(5);
    scene.leave(6);
    if has_left {
        scene.leave(4);
    } else {
        scene.kill(4);
    }
    scene.settle();
    scene
}

/// Stops these nodes, and leaves their directories as a release without consensus would.
fn forget_votes(scene: &Scene, hosts: &[Host]) {
    for host in hosts {
        scene.kill(*host);
        scene.forget_votes(*host);
    }
}

#[test]
fn a_node_that_was_off_while_the_others_restarted_consensus_joins_them() {
    long_test!();
    simulate_seeds(4, |seed| {
        let mut scene = without_fourth_node(seed % 2 == 0);
        forget_votes(&scene, &[1, 2, 3]);
        (1..=3).for_each(|host| scene.start(host));
        scene.settle();
        sleep(ms(3_000));
        scene.start(4);
        for _ in 0..20 {
            assert!(scene.put(1), "the running cluster has stopped");
            sleep(ms(200));
        }
        scene.finish();
    });
}

#[test]
fn a_forgotten_node_that_starts_together_with_the_others_does_not_overrule_them() {
    long_test!();
    simulate_seeds(6, |seed| {
        let mut scene = without_fourth_node(seed % 2 == 0);
        forget_votes(&scene, &[1, 2, 3]);
        for host in [4, 1, 2, 3] {
            scene.start(host);
            sleep(up_to(any(&[1, 2_000])));
        }
        scene.begin(&[1], Judge::put);
        scene.finish();
    });
}

#[test]
fn an_operators_decision_survives_a_restart_beside_the_members_that_were_declared_gone() {
    simulate(2, || {
        let (mut scene, _) = Scene::of::<3>("--data");
        sleep(ms(2_000));
        scene.cut_power(2);
        scene.cut_power(3);
        sleep(ms(3_000));
        scene.declare_gone(2);
        scene.declare_gone(3);
        scene.start(4);
        scene.settle();
        assert!(scene.put(1));
        scene.cut_power(1);
        scene.cut_power(4);
        // If both returned at once, they would be a majority of their old era and could serve for a moment.
        for host in [1, 2, 3] {
            scene.start(host);
            sleep(ms(3_000));
        }
        scene.start(4);
        scene.finish();
    });
}
