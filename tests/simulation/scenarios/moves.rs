//! Tests calls and failures that happen during a rebalance.

use thrifty_p2p::client::Conditional;
use thrifty_p2p::diststore::Phase;

use crate::cluster::{Cluster, client, location, stats};
use crate::judge::Judge;
use crate::kernel::Link::{DelaysCalls, Drops, Rejects};
use crate::kernel::{Link, any, below, eventually, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, Scene, next_call, owners};
use crate::workload::Workload;

#[test]
fn a_key_is_read_written_and_listed_in_every_step_of_its_move() {
    simulate(14, || {
        let (mut scene, hosts @ [joins, old, third]) = Scene::before_join("--replicas 1");
        let slow = DelaysCalls("rebalance_status", ms(200) + up_to(400));
        scene.spoil(&hosts, &[old], slow);
        scene.spoil(&[old], &hosts, slow);
        scene.spoil(
            &[joins],
            &[any(&[old, third])],
            DelaysCalls("pull", up_to(900)),
        );
        scene.start(joins);
        for _ in 0..25 {
            sleep(up_to(200));
            assert!(scene.put(any(&[old, third])));
            assert!(scene.read(any(&[old, third])).is_some());
        }
        scene.judge.list(&client(old)).unwrap();
        scene.finish();
    });
}

#[test]
fn a_key_that_its_new_owner_still_lacks_is_read_and_listed() {
    simulate(2, || {
        let (mut scene, [joins, old]) = Scene::before_join("--replicas 1");
        scene.spoil(&[joins], &[old], NO_PULLS);
        scene.start(joins);
        sleep(ms(500));
        scene.begin(&[joins], |judge, client, _| judge.list(client));
        assert!(scene.read(joins).is_some() && scene.read(old).is_some());
        sleep(ms(500));
        scene.finish();
    });
}

#[test]
fn two_primaries_of_a_key_do_not_both_delete_its_value() {
    simulate_seeds(6, |seed| {
        let (mut scene, [joins, old, other]) = Scene::before_join("");
        let is_leave = seed % 3 == 0;
        let (found, told) = std::sync::mpsc::channel();
        scene.spoil(&[old], &[other, joins], DelaysCalls("replicate", ms(900)));
        for host in [old, other] {
            let found = found.clone();
            scene.begin(&[host], move |judge, client, key| {
                found.send(judge.delete(client, key).ok())
            });
            if host == old {
                next_call("replicate");
                match is_leave {
                    true => scene.interrupt(old),
                    false => scene.start(joins),
                }
                sleep(ms(400));
            }
        }
        scene.wait_for_calls();
        assert_ne!(told.try_iter().collect::<Vec<_>>(), [Some(true); 2]);
        scene.finish();
    });
}

#[test]
fn a_write_in_progress_reaches_a_joining_node() {
    simulate(4, || {
        let (mut scene, [joins, old, other]) = Scene::before_join("--replicas 2");
        scene.spoil(&[old], &[other], DelaysCalls("replicate", up_to(900)));
        scene.begin(&[old], Judge::put);
        next_call("replicate");
        scene.start(joins);
        sleep(up_to(500));
        scene.begin(&[joins], Judge::put);
        scene.wait_for_calls();
        scene.read(other);
        scene.leave(old);
        scene.finish();
    });
}

#[test]
fn the_keys_of_a_leaving_node_that_dies_before_any_vote_come_from_the_next_owner() {
    simulate(2, || {
        let (mut scene, [leaves, next, new]) = Scene::of("--data --replicas 2");
        scene.suspend_consensus();
        scene.spoil(&[new], &[leaves], NO_PULLS);
        scene.interrupt(leaves);
        sleep(ms(1_500));
        scene.kill(leaves);
        sleep(ms(20_000));
        scene.heal();
        scene.settle();
        scene.give_up(next);
        scene.finish();
    });
}

#[test]
fn the_keys_of_a_leaving_node_that_dies_come_from_the_next_owner() {
    simulate(8, || {
        let (scene, [leaves, next, new]) = Scene::of("--replicas 2");
        scene.spoil(&[new], &[leaves], NO_PULLS);
        scene.interrupt(leaves);
        sleep(ms(1_500));
        scene.kill(leaves);
        scene.settle();
        scene.kill_with_proof(&[next]);
        scene.finish();
    });
}

#[test]
fn a_leaving_node_waits_for_another_one_when_its_successor_has_died() {
    simulate(2, || {
        let (scene, [leaves, dies, last]) = Scene::of("--replicas 1");
        scene.spoil(&[dies], &[leaves], NO_PULLS);
        scene.interrupt(leaves);
        sleep(ms(500));
        scene.kill_with_proof(&[dies]);
        assert!(scene.wait_for_end(leaves) == 0 && scene.read(last).is_some());
        scene.finish();
    });
}

#[test]
fn what_the_first_node_of_a_network_wrote_outlives_it() {
    simulate(2, || {
        let (mut scene, [first]) = Scene::of("");
        scene.start(2);
        scene.settle();
        scene.kill_with_proof(&[first]);
        scene.finish();
    });
}

#[test]
fn a_key_on_the_other_side_of_a_split_is_not_missing_even_at_a_node_that_joins() {
    simulate(4, || {
        let (mut scene, [owner, other, third]) = Scene::of("--replicas 1");
        let link = any(&[Drops, Rejects]);
        scene.spoil(&[owner], &[other, third, 4], link);
        scene.spoil(&[other, third, 4], &[owner], link);
        sleep(ms(12_000));
        scene.start_with(4, &format!("-h {}", crate::cluster::location(other)));
        sleep(ms(1_000));
        assert_eq!([scene.read(other), scene.read(4)], [None; 2]);
        assert!(scene.judge.list(&client(other)).is_err());
        scene.finish();
    });
}

#[test]
fn what_the_majority_of_a_split_has_written_or_deleted_stays_however_often_it_comes() {
    simulate(3, || {
        let (scene, hosts) = Scene::of::<3>("");
        for is_deleted in [false, true] {
            let mut majority = hosts.to_vec();
            scene.split(&[majority.remove(below(3))], Rejects);
            sleep(ms(8_000));
            let host = any(&majority);
            match is_deleted {
                true => scene.delete(host),
                false => assert!(scene.put(host)),
            }
            scene.write_neighbor(host);
            scene.heal();
            sleep(ms(8_000));
            scene.settle();
            assert!(scene.read(any(&hosts)).is_some());
        }
        scene.finish();
    });
}

#[test]
fn a_joining_node_or_its_source_dies_while_keys_are_copied() {
    simulate_seeds(2, |seed| {
        let (mut scene, hosts @ [joins, source, other]) = Scene::before_join("--replicas 2");
        scene.spoil(&[joins], &[source], NO_PULLS);
        scene.start(joins);
        sleep(ms(500));
        scene.kill(hosts[seed as usize % 2]);
        assert!(scene.read(other).is_some());
        scene.finish();
    });
}

#[test]
fn a_node_that_joins_while_one_host_is_dead_knows_that_a_key_is_missing() {
    simulate(1, || {
        let (mut scene, [dies, _, _]) = Scene::of("");
        scene.cut_power(dies);
        scene.settle();
        scene.start(4);
        scene.settle();
        (0..8).for_each(|key| assert_eq!(client(4).get(&[key]).unwrap(), None));
    });
}

#[test]
fn a_node_that_joins_a_single_one_and_is_cut_off_calls_no_key_missing() {
    simulate_seeds(2, |seed| {
        let (mut scene, [joins, old]) = Scene::before_join("");
        // The node is cut off before it has the keys, or even before it has the placement list.
        let no_list = DelaysCalls("rebalance_status", ms(60_000));
        scene.spoil(&[joins], &[old], [NO_PULLS, no_list][seed as usize % 2]);
        scene.start(joins);
        sleep(ms(500));
        scene.split(&[joins], Drops);
        sleep(ms(12_000));
        assert_ne!(scene.read(joins), Some(None));
        scene.finish();
    });
}

#[test]
fn keys_move_although_each_page_takes_seconds() {
    simulate(1, || {
        let (mut scene, [joins, old]) = Scene::before_join("--replicas 1");
        scene.spoil(&[joins], &[old], Link::DelaysCalls("pull", ms(4_000)));
        scene.start(joins);
        scene.settle();
        scene.finish();
    });
}

#[test]
fn nodes_that_have_all_declared_each_other_down_form_a_network_again() {
    simulate(3, || {
        let (scene, hosts) = Scene::of::<3>("");
        scene.spoil(&hosts, &hosts, Link::Drops);
        sleep(ms(25_000));
        scene.finish();
    });
}

#[test]
fn a_joiner_that_dies_before_it_has_keys_lets_the_others_call_a_key_missing() {
    simulate(1, || {
        let (mut scene, [first]) = Scene::of("");
        scene.spoil(&[2, 3], &[first], NO_PULLS);
        (2..=3).for_each(|host| scene.start(host));
        sleep(ms(500));
        scene.cut_power(3);
        scene.heal();
        scene.settle();
        sleep(ms(100));
        assert_eq!(
            [1, 2].map(|host| client(host).get(b"missing").unwrap()),
            [None, None]
        );
    });
}

#[test]
fn a_deletion_that_found_nothing_removes_no_value_of_the_next_primary() {
    simulate(2, || {
        let (scene, [leaves, next, last]) = Scene::of("");
        scene.delete(leaves);
        scene.spoil(&[leaves], &[next, last], DelaysCalls("replicate", ms(600)));
        scene.begin(&[leaves], Judge::delete);
        next_call("replicate");
        scene.interrupt(leaves);
        sleep(ms(200));
        assert!(scene.put(next));
        scene.finish();
    });
}

#[test]
fn a_key_is_read_when_a_node_joins_while_only_some_members_have_switched() {
    simulate(2, || {
        let (mut scene, [early, late]) = Scene::before_join("--replicas 1");
        let mut keys = (0..).map(|number| format!("stays{number}"));
        scene.key = keys.find(|key| owners::<2>(key)[0] == late).unwrap();
        assert!(scene.put(late));
        scene.spoil(&[early], &[late], DelaysCalls("pull_writes", ms(300)));
        scene.start(early);
        while next_call("pull_writes").0 != early {}
        sleep(ms(200));
        // The old member does not hear in time that the new one has its keys.
        scene.spoil(&[early], &[late], Link::Delays(ms(200)));
        let has_switched = || stats(early).is_some_and(|it| it.phase >= Some(Phase::SWITCHED));
        assert!(eventually(ms(5_000), has_switched));
        scene.spoil(&[3], &[early, late], NO_PULLS);
        scene.start_with(3, &format!("-h {}", location(late)));
        sleep(ms(1_000));
        assert!(scene.read(early).is_some());
        scene.finish();
    });
}

#[test]
fn a_key_that_has_returned_with_a_disk_is_deleted_before_it_has_moved() {
    simulate(1, || {
        let (mut scene, [owner, other]) = Scene::of("--data --replicas 1");
        sleep(ms(3_000));
        scene.give_up(owner);
        scene.spoil(&[owner], &[other], NO_PULLS);
        scene.start(owner);
        sleep(ms(3_000));
        // A condition shows no more than a read.
        let (client, key) = (client(owner), scene.key.as_bytes());
        let told = client.put_if(key, b"", 1).unwrap();
        assert_eq!(
            told,
            Conditional::Differs(client.read(key).unwrap().version)
        );
        scene.delete(owner);
        scene.finish();
    });
}

#[test]
fn a_whole_zone_that_dies_loses_no_acknowledged_write() {
    simulate(1, || {
        let mut cluster = Cluster::new("--replicas 2");
        let line = |host| format!("--tag zone={} -h {},{}", host % 2, location(1), location(2));
        (1..=4).for_each(|host| cluster.start_with(host, &line(host)));
        cluster.settle();
        let workload = Workload::start(&cluster, ms(0));
        for zone in [[1, 3], [2, 4]] {
            workload.rush();
            next_call("replicate");
            cluster.kill_with_proof(&zone);
            cluster.settle();
            zone.into_iter()
                .for_each(|host| cluster.start_with(host, &line(host)));
            cluster.settle();
        }
        assert_eq!(cluster.running(), [1, 2, 3, 4]);
        workload.finish(&cluster);
    });
}

#[test]
fn a_slow_page_is_followed_by_no_long_pause_while_clients_keep_its_source_busy() {
    simulate(1, || {
        let (mut scene, [joins, old]) = Scene::before_join("");
        (0..6).for_each(|key| client(old).put(&[key], &vec![0; 530_000]).unwrap());
        let began = now();
        for _ in 0..8 {
            scene.begin(&[old], move |_, client, key| {
                while now() < began + ms(2_000) {
                    client.get(key.as_bytes()).unwrap();
                    sleep(ms(15));
                }
            });
        }
        scene.spoil(&[joins], &[old], DelaysCalls("pull", ms(400)));
        scene.start(joins);
        scene.settle();
        assert!(now() - began < ms(10_000), "took {:?}", now() - began);
    });
}
