//! A whole network starts again from its disks.

use std::fs;

use crate::cluster::client;
use crate::judge::Judge;
use crate::kernel::{self, Health, any, ms, one_in, sleep, up_to};
use crate::run::simulate;
use crate::scene::{NO_COPIES, Scene, next_call};

#[test]
fn most_members_do_not_serve_while_the_others_have_all_copies_of_a_key() {
    simulate(1, || {
        let (mut scene, hosts) = Scene::of::<5>("--data --replicas 2");
        hosts.iter().for_each(|host| scene.cut_power(*host));
        hosts[2..].iter().for_each(|host| scene.start(*host));
        sleep(ms(4_000));
        assert_eq!(scene.read(hosts[2]), None);
        scene.start(hosts[0]);
        scene.finish();
    });
}

#[test]
fn a_node_that_has_gone_on_alone_knows_that_after_a_power_cut() {
    simulate(4, || {
        let (mut scene, [first, last]) = Scene::of("--data");
        scene.kill(first);
        scene.settle();
        scene.cut_power(last);
        scene.start_with(last, "");
        scene.finish();
    });
}

#[test]
fn a_network_starts_again_after_a_power_cut_in_any_step_of_a_join() {
    simulate(4, || {
        let options = any(&["", "--replicas 1", "--replicas 1 --on-split stop"]);
        let (mut scene, [joins, old]) = Scene::before_join(&format!("--data {options}"));
        scene.start(joins);
        // The joiner stays in the step that it has reached.
        while !fs::exists(format!("{joins}/node.json")).unwrap() && !one_in(20) {
            next_call("rebalance_status");
        }
        scene.set_disk(joins, Health::Stalled);
        if one_in(3) {
            scene.interrupt(old);
        }
        sleep(up_to(any(&[10, 1_000, 1_000])));
        scene.cut_power(joins);
        scene.cut_power(old);
        scene.set_disk(joins, Health::Good);
        scene.start(old);
        scene.start(joins);
        scene.finish();
    });
}

#[test]
fn a_write_that_one_disk_has_and_the_others_have_replaced_is_not_acknowledged() {
    simulate(2, || {
        let (mut scene, [primary, next, last]) = Scene::of("--data");
        let before = scene.judge.read(&client(primary), &scene.key).unwrap();
        sleep(ms(2_500));
        scene.spoil(&[primary], &[next, last], NO_COPIES);
        let writer = scene.begin(&[primary, next], Judge::put);
        next_call("replicate");
        sleep(ms(100));
        kernel::stop(writer);
        scene.kill(primary);
        scene.heal();
        let swapped = scene.judge.swap(&client(next), &scene.key, Some(&before));
        assert!(swapped.is_ok());
        scene.kill(next);
        scene.kill(last);
        (1..=3).for_each(|host| scene.start(host));
        scene.settle();
        kernel::resume(writer);
        scene.finish();
    });
}
