//! Tests that minor faults do not stall a cluster, and that the cluster reports
//! `settled` only when a node can safely be stopped.

use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;

use crate::cluster::location;
use crate::kernel::Link::{Delays, DelaysCalls, Drops, Rejects};
use crate::kernel::{any, eventually, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{Scene, next_call};
use crate::story::{has_logged, hosts_that_logged};

#[test]
fn a_node_leaves_although_its_link_to_one_member_is_cut() {
    simulate_seeds(4, |seed| {
        let (scene, [leaver, second, third, last]) = Scene::of("");
        let (other, link) = (any(&[second, last]), [Drops, Rejects][seed as usize % 2]);
        scene.spoil(&[leaver], &[other], link);
        scene.spoil(&[other], &[leaver], link);
        // The cut is either still unknown when the node leaves, or already has a detour.
        sleep(ms([0, 4_000][seed as usize / 2 % 2]));
        scene.interrupt(leaver);
        assert!(eventually(ms(8_000), || scene.end(leaver) == Some(0)));
        assert!(has_logged(leaver, "handoff complete"));
        assert!(scene.put(other) && scene.put(third));
        scene.finish();
    });
}

#[test]
fn a_node_that_stalls_briefly_is_not_mistaken_for_a_cut_link() {
    long_test!();
    simulate(2, || {
        let (scene, hosts) = Scene::of::<5>("");
        for _ in 0..8 {
            let host = any(&hosts);
            scene.stop(host);
            sleep(ms(700) + up_to(300));
            scene.resume(host);
            sleep(ms(500));
        }
        assert!(hosts_that_logged("is cut").is_empty());
        scene.finish();
    });
}

#[test]
fn a_link_is_not_cut_merely_because_replies_are_late() {
    simulate(1, || {
        let (scene, _) = Scene::of::<3>("");
        scene.spoil(&[1, 2], &[1, 2], DelaysCalls("exchange", ms(700)));
        sleep(ms(4_000));
        assert!(hosts_that_logged("is cut").is_empty());
        scene.finish();
    });
}

#[test]
fn the_store_is_not_called_settled_while_a_member_is_about_to_be_removed() {
    simulate(3, || {
        let (scene, [returns, second, third]) = Scene::of("");
        sleep(ms(3_000));
        let decisions = || hosts_that_logged("agreed on").len();
        let before = decisions();
        // The member keeps getting grants, so the vote on its removal has to wait for them to expire.
        scene.spoil(
            &[second, third],
            &[returns],
            DelaysCalls("report", ms(12_000)),
        );
        sleep(ms(3_300));
        scene.heal();
        let is_settled = || {
            let status = StoreStatus::ask_once(&Dialer::default(), &location(second), None);
            status.is_ok_and(|status| status.is_safe() && status.nodes.len() == 3)
        };
        assert!(eventually(ms(20_000), is_settled));
        let when_settled = decisions();
        sleep(ms(5_000));
        assert!(decisions() > before, "the member was never removed");
        assert_eq!(decisions(), when_settled);
        scene.finish();
    });
}

#[test]
fn a_key_is_unavailable_for_about_one_lease_after_a_kill() {
    simulate(2, || {
        let (scene, hosts @ [primary, next, _]) = Scene::of("");
        scene.spoil(&hosts, &hosts, Delays(up_to(3)));
        sleep(ms(3_000));
        next_call("report");
        let began = now();
        scene.kill(primary);
        assert!(scene.put(next));
        assert!(now() - began < ms(3_000), "{:?}", now() - began);
        scene.finish();
    });
}
