//! Tests that the members go on without a leaving node once its process has exited, and no sooner.

use crate::kernel::Link::{DelaysCalls, Drops, Rejects};
use crate::kernel::{eventually, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, Scene, next_call};

#[test]
fn a_leaving_node_hands_over_its_only_replica_although_its_successor_cannot_call_it() {
    simulate_seeds(4, |seed| {
        let link = [Rejects, Drops][seed as usize % 2];
        let (scene, [leaver, next, _, _]) = Scene::of("--replicas 1");
        scene.spoil(&[leaver], &[next], link);
        scene.spoil(&[next], &[leaver], link);
        scene.interrupt(leaver);
        assert!(eventually(ms(10_000), || scene.end(leaver).is_some()));
        assert!(matches!(scene.read(next), Some(Some(_))), "the key is lost");
        assert_eq!(scene.end(leaver), Some(0));
        scene.finish();
    });
}

#[test]
fn no_member_reads_from_a_leaving_node_that_another_member_has_given_up() {
    simulate(8, || {
        let (scene, hosts @ [leaver, next, third, last]) = Scene::of("");
        // The handoff cannot end while the new replica gets no keys.
        scene.spoil(&[last], &hosts, NO_PULLS);
        scene.spoil(&[leaver], &[next], Rejects);
        scene.spoil(&[next], &[leaver], Rejects);
        scene.interrupt(leaver);
        next_call("rebalance_status");
        let until = now() + ms(2_000);
        while now() < until {
            assert!(scene.put(next));
            for host in [last, leaver, third] {
                scene.read(host);
            }
            sleep(ms(20));
        }
        scene.heal();
        assert!(eventually(ms(60_000), || scene.end(leaver).is_some()));
        scene.finish();
    });
}

#[test]
fn writes_wait_only_for_the_lease_of_a_node_that_is_killed_while_it_leaves() {
    simulate(4, || {
        let (scene, hosts @ [leaver, next, _, last]) = Scene::of("");
        scene.spoil(&[last], &hosts, NO_PULLS);
        scene.interrupt(leaver);
        next_call("pull");
        let began = now();
        scene.kill(leaver);
        assert!(scene.put(next));
        assert!(now() - began < ms(3_000), "{:?}", now() - began);
        scene.finish();
    });
}

#[test]
fn a_leaving_node_is_not_given_up_because_the_helpers_are_slow_to_reply() {
    simulate(4, || {
        let (scene, [leaver, next, helper]) = Scene::of("--replicas 1");
        scene.spoil(&[next], &[helper], DelaysCalls("ping_req", ms(5_000)));
        scene.spoil(&[next], &[leaver], Rejects);
        scene.interrupt(leaver);
        next_call("ping_req");
        sleep(ms(2_000));
        scene.heal();
        assert_eq!(scene.wait_for_end(leaver), 0);
        scene.finish();
    });
}

#[test]
fn a_leaving_node_that_a_third_node_reaches_is_not_given_up_however_long_the_calls_fail() {
    simulate_seeds(4, |seed| {
        let (scene, [leaver, next, helper]) = Scene::of("--replicas 1");
        scene.spoil(&[next], &[helper], DelaysCalls("tunnel", ms(60_000)));
        scene.spoil(&[next], &[leaver], [Rejects, Drops][seed as usize % 2]);
        scene.interrupt(leaver);
        sleep(ms(8_000));
        scene.heal();
        assert_eq!(scene.wait_for_end(leaver), 0);
        scene.finish();
    });
}
