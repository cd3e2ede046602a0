//! Tests joins and deaths before the first vote, when no majority can decide who goes on.

use thrifty_p2p::diststore::Phase;
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;

use super::sides::HOUR;
use crate::cluster::{location, stats};
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{Host, Trap, eventually, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::Scene;

/// Checks that the `survivor` serves only once the `dead` are back or declared gone. They can restart without it.
fn assert_waits_for(mut scene: Scene, survivor: Host, dead: &[Host], seed: u64) {
    scene.heal();
    assert_eq!(scene.read(survivor), None);
    assert!(!scene.put(survivor));
    if seed.is_multiple_of(2) {
        dead.iter().for_each(|host| scene.start(*host));
        return scene.finish();
    }
    for host in dead {
        let (at, gone) = (location(survivor), location(*host));
        let accepted = StoreStatus::declare_gone(&Dialer::default(), &at, &gone);
        assert!(accepted.unwrap() > 0, "nobody waits for .{host}");
    }
    scene.settle();
    assert!(scene.put(survivor));
}

#[test]
fn a_node_that_joins_a_single_one_and_sees_it_die_waits_for_it() {
    simulate_seeds(6, |seed| {
        let (mut scene, [old]) = Scene::of("--data");
        let (joins, sorts_first) = (3, 2);
        scene.spoil(&[old, joins], &[old, joins], DelaysCalls("report", HOUR));
        scene.start(joins);
        sleep(ms(500));
        scene.kill_with_proof(&[old]);
        sleep(ms(3_000));
        // Neither a further empty node nor a restart ends the wait.
        if seed / 2 % 3 > 0 {
            scene.start_with(sorts_first, &format!("-h {}", location(joins)));
            sleep(ms(3_000));
        }
        if seed / 2 % 3 > 1 {
            scene.kill(joins);
            scene.start_with(joins, &format!("-h {}", location(sorts_first)));
            sleep(ms(3_000));
        }
        assert_waits_for(scene, joins, &[old], seed);
    });
}

#[test]
fn a_node_that_sees_a_majority_die_waits_for_it() {
    simulate_seeds(4, |seed| {
        let (mut scene, [stays, one, two]) = Scene::of("--data");
        scene.suspend_consensus();
        scene.kill_with_proof(&[one, two]);
        sleep(ms(9_000));
        assert_waits_for(scene, stays, &[one, two], seed);
    });
}

#[test]
fn a_node_that_sees_a_majority_die_one_by_one_waits_for_it() {
    simulate_seeds(2, |seed| {
        let (mut scene, [stays, first, last]) = Scene::of("--data");
        scene.suspend_consensus();
        // The last node is synced first, and then dies before it has saved the new placement.
        scene.spoil(&[stays], &[last], DelaysCalls("pull", ms(500)));
        scene.kill_with_proof(&[first]);
        let phase = |host| stats(host).unwrap().phase;
        assert!(eventually(ms(20_000), || phase(last) == Some(Phase::SYNCED)));
        let no_save = Trap::set(last, "mover", "");
        assert!(eventually(ms(20_000), || phase(stays) == Some(Phase::SWITCHED)));
        scene.kill_with_proof(&[last]);
        drop(no_save);
        sleep(ms(9_000));
        assert_waits_for(scene, stays, &[first, last], seed);
    });
}

#[test]
fn a_joiner_with_a_cluster_size_of_one_starts_no_store_before_it_has_applied_the_members() {
    simulate(2, || {
        let (mut scene, hosts @ [joins, _]) = Scene::before_join("--data --cluster-size 1");
        scene.spoil(&hosts, &hosts, DelaysCalls("report", ms(2_000)));
        let late_members = ["events", "status"].map(|thread| Trap::set(joins, thread, ""));
        scene.start(joins);
        sleep(ms(1_000));
        assert_eq!(stats(joins).unwrap().serving, Some(false));
        drop(late_members);
        scene.finish();
    });
}
