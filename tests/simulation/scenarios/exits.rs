//! Tests how a node exits and what it reports: after one or two signals, as the last member, and when it cannot join.

use crate::cluster::{Cluster, client, location, stats};
use crate::kernel::{Health, Host, Link, any, eventually, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, Scene};
use crate::seeds::ALL_ON_LOG;
use crate::story::{has_logged, hosts_that_logged};

pub fn assert_ends(cluster: &Cluster, host: Host, status: i32, words: &str) {
    assert_eq!(cluster.wait_for_end(host), status);
    assert!(has_logged(host, words), ".{host} does not say: {words}");
}

/// The first host is the only replica of two keys. It leaves, and the second one does not get them.
fn stalled_handoff() -> (Scene, [Host; 2]) {
    let (scene, hosts @ [leaves, next]) = Scene::of("--replicas 1");
    scene.spoil(&[next], &[leaves], NO_PULLS);
    scene.interrupt(leaves);
    sleep(ms(400));
    (scene, hosts)
}

#[test]
fn a_signal_ends_a_node_that_reads_its_directory_or_waits_for_a_peer() {
    simulate(1, || {
        let (mut scene, [reads]) = Scene::of("--data");
        scene.kill(reads);
        scene.set_disk(reads, Health::Stalled);
        scene.start(reads);
        scene.start(2);
        scene.start_with(3, "-h nameless");
        sleep(ms(1_000));
        for host in 1..=3 {
            scene.interrupt(host);
            sleep(ms(100));
            assert!(scene.end(host) == Some(0) && has_logged(host, "stopped before it had joined"));
        }
        scene.set_disk(reads, Health::Good);
        scene.start(reads);
        scene.finish();
    });
}

#[test]
fn a_second_signal_ends_a_node_at_once_unless_it_comes_with_the_first() {
    simulate(1, || {
        let (scene, [leaves, _]) = stalled_handoff();
        for status in [None, Some(130)] {
            scene.interrupt(leaves);
            sleep(ms(200));
            assert_eq!(scene.end(leaves), status);
        }
        assert!(has_logged(leaves, "no other node holds the 2 keys here"));
    });
}

#[test]
fn the_last_node_says_how_many_keys_end_with_it() {
    simulate(1, || {
        let (scene, [first, last]) = Scene::of("");
        scene.leave(first);
        scene.interrupt(last);
        assert_ends(&scene, last, 0, "the cluster has lost 2 keys");
    });
}

#[test]
fn a_leaving_node_whose_only_successor_has_died_lets_nobody_join() {
    simulate(1, || {
        let (mut scene, [leaves, dies]) = stalled_handoff();
        let words = if *ALL_ON_LOG {
            "copying this node's 2 keys"
        } else {
            "handoff: 0 of 2"
        };
        assert!(eventually(ms(3_000), || has_logged(leaves, words)));
        // With a proof of the exit, the log's node would know that it is the last one, and end before anybody calls.
        if *ALL_ON_LOG {
            scene.kill(dies);
            assert!(eventually(ms(3_000), || has_logged(leaves, "it is down")));
        } else {
            scene.kill_with_proof(&[dies]);
        }
        sleep(ms(1_500));
        scene.start(3);
        assert_ends(&scene, 3, 3, "is leaving its cluster");
        assert_ends(&scene, leaves, 4, "saved 2 keys to");
    });
}

/// Expired certificates have this effect: all nodes run, but none can call another.
#[test]
fn nodes_that_cannot_reach_each_other_do_not_exit_with_success() {
    simulate_seeds(4, |seed| {
        let (scene, hosts) = Scene::of::<3>("");
        scene.spoil(&hosts, &hosts, Link::Drops);
        // The first signal comes either before or after the nodes have declared each other down.
        sleep(ms([0, 20_000][seed as usize % 2]));
        for host in hosts {
            scene.interrupt(host);
            assert_ends(&scene, host, 4, "the handoff of 2 keys is not complete");
        }
    });
}

#[test]
fn nodes_with_directories_that_cannot_reach_each_other_exit_and_keep_their_keys() {
    simulate_seeds(4, |seed| {
        let (mut scene, hosts) = Scene::of::<3>("--data");
        scene.spoil(&hosts, &hosts, Link::Drops);
        sleep(ms([0, 20_000][seed as usize % 2]));
        for host in hosts {
            scene.interrupt(host);
            assert_ends(&scene, host, 0, "the cluster may need it to serve again");
        }
        scene.heal();
        hosts.into_iter().for_each(|host| scene.start(host));
        scene.finish();
    });
}

#[test]
fn nodes_that_are_all_stopped_together_exit_with_success() {
    simulate(4, || {
        let (scene, hosts) = Scene::of::<3>("");
        for host in hosts {
            scene.interrupt(host);
            sleep(up_to(any(&[1, 50, 1_000])));
        }
        assert_eq!(hosts.map(|host| scene.wait_for_end(host)), [0; 3]);
    });
}

#[test]
fn an_earlier_crash_is_no_failure_of_a_shutdown_if_the_exit_is_proven() {
    simulate_seeds(8, |seed| {
        let data = ["", "--data"][seed as usize % 2];
        let (scene, [crashes, first, last]) = Scene::of(data);
        scene.kill_with_proof(&[crashes]);
        scene.settle();
        for host in [first, last] {
            scene.interrupt(host);
            sleep(up_to(any(&[1, 50, 3_000])));
        }
        assert_eq!([first, last].map(|host| scene.wait_for_end(host)), [0; 2]);
    });
}

#[test]
fn the_last_node_fails_if_a_member_is_out_of_reach_or_has_died_during_the_handoff() {
    simulate_seeds(2, |seed| {
        let (scene, [crashes, first, last]) = Scene::of("");
        if seed % 2 == 0 {
            scene.kill(crashes);
            scene.settle();
            scene.leave(first);
            scene.interrupt(last);
        } else {
            scene.stop(crashes);
            scene.interrupt(last);
            scene.interrupt(first);
            sleep(ms(100));
            scene.kill_with_proof(&[crashes]);
        }
        assert_ends(&scene, last, 4, "cannot reach any other member");
    });
}

#[test]
fn a_peer_of_another_cluster_is_skipped_if_another_peer_is_suitable() {
    simulate(1, || {
        let mut cluster = Cluster::new("");
        cluster.start_with(1, "--bootstrap --network other");
        let options = format!("--network ours -h {},{}", location(1), location(2));
        cluster.start_with(3, &options);
        sleep(ms(1_000));
        cluster.start_with(2, "--bootstrap --network ours");
        sleep(ms(3_000));
        assert!(has_logged(3, "skipped a peer") && has_logged(3, "Starting the server"));
        cluster.start_with(4, &format!("--network ours -h {}", location(1)));
        sleep(ms(500));
        assert_eq!(cluster.end(4), Some(3));
    });
}

#[test]
fn waiting_nodes_start_no_cluster_next_to_a_peer_that_they_cannot_use() {
    simulate(1, || {
        let mut cluster = Cluster::new("");
        cluster.start_with(1, "--bootstrap --network other");
        let peers = [1, 2, 3].map(|host| location(host).to_string()).join(",");
        for host in [2, 3] {
            cluster.start_with(host, &format!("--network ours -h {peers}"));
        }
        for host in [2, 3] {
            assert_ends(&cluster, host, 3, "belongs to the cluster");
        }
    });
}

#[test]
fn all_owners_of_a_key_leave_at_once_and_wait_for_a_slow_handoff() {
    long_test!();
    simulate(2, || {
        let (scene, hosts) = Scene::of::<4>("--replicas 2");
        let (leave, stay) = hosts.split_at(2);
        scene.spoil(stay, leave, NO_PULLS);
        leave.iter().for_each(|host| scene.interrupt(*host));
        sleep(ms(7_000));
        assert!(scene.read(stay[0]).is_some());
        scene.heal();
        for host in leave {
            assert_ends(&scene, *host, 0, "handoff complete");
        }
        scene.finish();
    });
}

#[test]
fn a_node_that_requires_other_settings_than_its_network_does_not_join() {
    simulate(1, || {
        let mut cluster = Cluster::new("");
        cluster.start_with(1, "--bootstrap --replicas 2");
        cluster.settle();
        cluster.start_with(2, &format!("-h {} --replicas 3", location(1)));
        assert_ends(
            &cluster,
            2,
            2,
            "keeps 2 replicas of each key, but this node requires 3",
        );
        assert!(!has_logged(1, "added") && !has_logged(2, "Joining the network"));
        cluster.settle();
    });
}

#[test]
fn a_node_whose_directory_remembers_other_settings_is_told_the_option_with_which_it_joins() {
    simulate_seeds(2, |seed| {
        let (old, new) = [
            ("--replicas 3", "--replicas 2"),
            ("--replicas 2", "--replicas 3"),
        ][seed as usize % 2];
        let (mut scene, _) = Scene::of::<3>(&format!("--data {old}"));
        scene.leave(3);
        scene.settle();
        (1..=2).for_each(|host| scene.kill(host));
        scene.set_options(&format!("--data {new}"));
        (1..=2).for_each(|host| scene.start(host));
        scene.settle();

        scene.set_options("--data");
        scene.start(3);
        assert_ends(
            &scene,
            3,
            2,
            &format!("Start this node with {new}, which also overrides"),
        );
        scene.start_with(3, new);
        scene.settle_among(&[1, 2, 3]);
        scene.finish();
    });
}

#[test]
fn a_leaving_node_reports_as_many_keys_as_the_others_have_gained() {
    simulate(2, || {
        let cluster = Cluster::of(4, "");
        (0..26).for_each(|key| client(1).put(&[key], b"").unwrap());
        let held_by_others = || {
            (1..=3)
                .map(|host| stats(host).unwrap().keys.unwrap())
                .sum::<i64>()
        };
        let before = held_by_others();
        cluster.leave(4);
        let gained = held_by_others() - before;
        assert!(has_logged(
            4,
            &format!("the other members now hold this node's {gained} keys")
        ));
    });
}

/// Returns a cluster whose consensus cannot start, and its hosts from the key's primary on.
fn without_consensus() -> (Scene, [Host; 4]) {
    let (mut scene, hosts) = Scene::of("--data");
    scene.suspend_consensus();
    assert!(scene.put(hosts[0]));
    (scene, hosts)
}

#[test]
fn a_slow_handoff_completes_without_consensus() {
    simulate(2, || {
        let (scene, hosts @ [primary, .., successor]) = without_consensus();
        scene.spoil(&[successor], &hosts, Link::DelaysCalls("pull", ms(9_000)));
        scene.leave(primary);
        assert!(has_logged(primary, "handoff complete"));
        assert!(!has_logged(primary, "cannot reach a majority"));
    });
}

#[test]
fn a_node_that_is_cut_off_before_the_consensus_has_started_can_be_stopped() {
    simulate(4, || {
        let (scene, [primary, ..]) = without_consensus();
        let decisions = hosts_that_logged("agreed on a configuration");
        scene.split(&[primary], Link::Drops);
        assert!(!scene.put(primary));
        assert_eq!(hosts_that_logged("agreed on a configuration"), decisions);

        scene.interrupt(primary);
        assert_ends(&scene, primary, 4, "the handoff of 2 keys is not complete");
    });
}

#[test]
fn no_side_serves_in_a_partition_before_the_consensus_has_started() {
    simulate_seeds(3, |seed| {
        let (mut scene, [primary, next, ..]) = without_consensus();
        scene.split(&[primary], Link::Drops);
        assert!(!scene.put(primary) && !scene.put(next));
        if seed % 3 == 1 {
            scene.cut_power(primary);
            scene.declare_gone(primary);
        } else if seed % 3 == 2 {
            scene.cut_power(primary);
            scene.move_disk(primary, 5);
            scene.start(5);
        }
        scene.finish();
    });
}

#[test]
fn the_last_nodes_do_not_wait_for_a_read_that_nobody_can_answer() {
    simulate(4, || {
        let (scene, hosts) = Scene::of::<3>("");
        let start = now();
        hosts.iter().for_each(|host| scene.interrupt(*host));
        sleep(ms(300));
        for host in hosts {
            scene.begin(&[host], |_, client, key| client.get(key.as_bytes()));
        }
        hosts.iter().for_each(|host| _ = scene.wait_for_end(*host));
        let time = now() - start;
        assert!(time < ms(2_500), "the exit took {time:?}");
    });
}

#[test]
fn a_node_that_leaves_does_not_wait_for_a_page() {
    simulate(1, || {
        let (mut scene, [joins, old]) = Scene::before_join("");
        scene.spoil(&[joins], &[old], NO_PULLS);
        scene.start(joins);
        sleep(ms(500));
        scene.interrupt(joins);
        sleep(ms(3_000));
        assert_eq!(scene.end(joins), Some(0));
    });
}

#[test]
fn a_handoff_is_not_called_complete_when_the_others_have_gone_on_without_it() {
    simulate(1, || {
        let (scene, [leaves, next, last]) = Scene::of("--replicas 1");
        scene.spoil(&[next, last], &[leaves], NO_PULLS);
        scene.interrupt(leaves);
        sleep(ms(400));
        scene.stop(leaves);
        sleep(ms(15_000));
        scene.declare_gone(leaves);
        scene.settle_among(&[next, last]);
        scene.resume(leaves);
        assert_ends(&scene, leaves, 4, "the handoff of 2 keys is not complete");
    });
}

#[test]
fn a_node_leaves_while_its_network_waits_for_more_disks() {
    simulate(1, || {
        let (mut scene, hosts @ [leaves, stays, _]) = Scene::of("--data --replicas 1");
        hosts.into_iter().for_each(|host| scene.cut_power(host));
        scene.start(leaves);
        scene.start(stays);
        sleep(ms(3_000));
        scene.leave(leaves);
    });
}
