//! Tests that wrong or premature verdicts and reports neither take a node out of service nor make it serve stale keys.

use thrifty_p2p::locator::TLocatorSyncClient;

use crate::cluster::{Cluster, call, client, location, stats};
use crate::defect::Defect;
use crate::judge::Judge;
use crate::kernel::NetworkFault::{ClosedPort, NoOutgoing, PacketSize};
use crate::kernel::{self, Firewall, Host, Link, any, eventually, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{Scene, next_call};
use crate::story::{has_logged, hosts_that_logged};
use crate::trial::{RETURN, WITHDRAWAL, assert_nobody_was_removed, ring_at};

const REJECTED_PORT: Defect = Defect::Network(ClosedPort(Firewall::Rejects));

/// Tells a node that it is faulty and can be spared, although nobody has examined it.
fn send_verdict(host: Host) {
    let members = call(host, |node| node.members()).unwrap().members.unwrap();
    let mut records = members.iter();
    let own = records.find(|it| it.location == Some((&location(host)).into()));
    let generation = own.unwrap().generation.unwrap();
    call(host, |node| {
        node.health_verdict(generation, "it is accused".into(), true)
    })
    .unwrap();
}

#[test]
fn a_node_that_started_before_its_peers_does_not_flap_after_one_partition() {
    simulate(12, || {
        let mut cluster = Cluster::of(3, "--data");
        (1..=3).for_each(|host| cluster.kill(host));
        cluster.start(3);
        sleep(ms(3_000));
        // In most runs, the first contact is then a call of the node that has been alone.
        REJECTED_PORT.inflict(&cluster, 3);
        let added = || {
            hosts_that_logged("added ")
                .iter()
                .filter(|it| **it == 3)
                .count()
        };
        let before = added();
        cluster.start(1);
        cluster.start(2);
        eventually(ms(1_000), || added() > before);
        Defect::repair(&cluster, 3);
        cluster.settle();
        sleep(ms(1_000));
        cluster.split(&[3], Link::Drops);
        sleep(ms(2_500));
        cluster.heal();
        sleep(ms(5_000));
        assert_nobody_was_removed();
    });
}

#[test]
fn a_brief_network_fault_and_a_hiccup_of_the_disk_do_not_add_up_to_a_verdict() {
    simulate(4, || {
        kernel::end_random_delays();
        let cluster = Cluster::of(3, "--data");
        sleep(ms(1_000));
        REJECTED_PORT.inflict(&cluster, 3);
        // The first two examinations find the closed port, and the third one finds the disk.
        let is_noticed = || !hosts_that_logged("suspecting").is_empty();
        assert!(eventually(ms(5_000), is_noticed));
        sleep(ms(2_800));
        Defect::repair(&cluster, 3);
        cluster.set_disk(3, kernel::Health::Slow(ms(60)));
        sleep(ms(1_500));
        cluster.set_disk(3, kernel::Health::Good);
        sleep(ms(5_000));
        assert_nobody_was_removed();
    });
}

#[test]
fn the_ends_of_a_cut_link_stay_in_contact_with_their_helpers() {
    long_test!();
    simulate(4, || {
        let cluster = Cluster::of(5, "");
        // At this distance, an indirect probe is often under way when a helper's own probe is due.
        cluster.spoil(&cluster.running(), &cluster.running(), Link::Delays(ms(20)));
        cluster.spoil(&[1], &[2], Link::Drops);
        cluster.spoil(&[2], &[1], Link::Drops);
        sleep(ms(120_000));
        assert_nobody_was_removed();
    });
}

#[test]
fn an_idle_node_keeps_serving_when_the_member_that_answered_last_falls_silent() {
    long_test!();
    simulate(4, || {
        let cluster = Cluster::of(3, "");
        // Only a few orders of probes go to the same member for two seconds.
        for _ in 0..30 {
            sleep(ms(3_000) + up_to(2_000));
            cluster.spoil(&[1], &[2], Link::Drops);
            cluster.spoil(&[2], &[1], Link::Drops);
            sleep(ms(1_500));
            for _ in 0..10 {
                sleep(ms(100));
                assert_eq!(stats(1).unwrap().serving, Some(true));
            }
            cluster.heal();
        }
    });
}

#[test]
fn a_node_that_becomes_as_distant_as_all_others_stays_in_service() {
    long_test!();
    simulate(2, || {
        let (mut cluster, others) = (Cluster::new(""), [2, 3, 4, 5]);
        // Only the distance to the first node is measured while the network is fast.
        cluster.spoil(&others, &others, Link::Delays(ms(20)));
        cluster.start_with(1, "--bootstrap");
        others.iter().for_each(|host| cluster.start(*host));
        cluster.settle();
        sleep(ms(5_000));
        cluster.split(&[1], Link::Delays(ms(20)));
        let end = now() + ms(15_000);
        while now() < end {
            _ = client(2).put(format!("{:?}", now()).as_bytes(), b"value");
        }
        assert_nobody_was_removed();
    });
}

#[test]
fn a_node_behind_a_rejecting_firewall_serves_no_stale_read() {
    long_test!();
    simulate(6, || {
        let (scene, [bad, writer, _]) = Scene::of::<3>("");
        sleep(ms(3_000) + up_to(500));
        // A client on the node's own host gets past the firewall, as a client of another port would.
        let (judge, key, end) = (scene.judge.clone(), scene.key.clone(), now() + ms(12_000));
        kernel::start(bad, move || {
            while now() < end {
                _ = judge.read(&client(bad), &key);
                sleep(ms(20));
            }
        });
        REJECTED_PORT.inflict(&scene, bad);
        while now() < end {
            scene.put(writer);
            sleep(ms(50));
        }
        Defect::repair(&scene, bad);
        scene.finish();
    });
}

#[test]
fn a_node_that_its_cluster_needs_ignores_a_verdict_that_says_otherwise() {
    simulate_seeds(3, |seed| {
        let (nodes, replicas) = [(1, 3), (2, 3), (3, 1)][seed as usize % 3];
        let options = format!("--replicas {replicas}");
        let cluster = Cluster::of(nodes, &options);
        send_verdict(1);
        sleep(ms(1_000));
        assert_nobody_was_removed();
        client(1).put(b"key", b"value").unwrap();
        cluster.settle();
    });
}

#[test]
fn a_verdict_is_not_late_because_the_probes_time_out() {
    simulate(2, || {
        let (scene, [primary, bad, _]) = Scene::of("");
        sleep(ms(3_000));
        Defect::Network(PacketSize(1_400)).inflict(&scene, bad);
        scene.begin(&[primary], |_, client, key| {
            client.put(key.as_bytes(), &[0; 5_000])
        });
        assert!(eventually(ms(9_000), || has_logged(bad, WITHDRAWAL)));
    });
}

#[test]
fn a_probation_ends_if_nobody_examines_the_node() {
    simulate(2, || {
        let (scene, [accused, ..]) = Scene::of::<3>("");
        scene.split(
            &[accused],
            Link::DelaysCalls("health_examine", ms(1_000_000)),
        );
        send_verdict(accused);
        assert!(eventually(ms(1_000), || has_logged(accused, WITHDRAWAL)));
        assert!(eventually(ms(45_000), || has_logged(accused, RETURN)));
        scene.finish();
    });
}

#[test]
fn a_node_that_is_stopped_as_its_probation_ends_exits_with_success() {
    simulate_seeds(6, |seed| {
        let (scene, [accused, ..]) = Scene::of::<3>("");
        send_verdict(accused);
        if seed % 2 == 0 {
            // The second examination ends the probation, and takes 1.6 seconds.
            sleep(ms(3_000));
            next_call("health_examine");
            sleep(ms(1_500));
        } else {
            let deadline = now() + ms(20_000);
            while !has_logged(accused, RETURN) {
                assert!(now() < deadline, "the node does not return");
                sleep(ms(2));
            }
            sleep(up_to(any(&[1, 30, 500])));
        }
        let had_returned = has_logged(accused, RETURN);
        scene.leave(accused);
        assert_eq!(has_logged(accused, RETURN), had_returned);
        scene.finish();
    });
}

#[test]
fn a_node_that_cannot_call_its_examiners_stays_out_of_service() {
    long_test!();
    simulate(2, || {
        let (scene, [bad, other, _]) = Scene::of::<3>("");
        Defect::Network(NoOutgoing(Firewall::Drops)).inflict(&scene, bad);
        sleep(ms(90_000));
        assert!(has_logged(bad, WITHDRAWAL) && !has_logged(bad, RETURN));
        assert_eq!(ring_at(other).len(), 2);
        Defect::repair(&scene, bad);
        scene.finish();
    });
}

#[test]
fn nobody_goes_out_of_service_when_a_partition_heals() {
    long_test!();
    simulate_seeds(24, |seed| {
        let (scene, [one, two, three, _, _]) = Scene::of("");
        scene.split(&[one, two], Link::Drops);
        scene.begin(&[three], Judge::put);
        sleep(ms(8_000 + 250 * (seed % 24)));
        scene.heal();
        sleep(ms(5_000));
        assert_nobody_was_removed();
        scene.finish();
    });
}

#[test]
fn a_link_that_is_briefly_slow_after_a_partition_does_not_confirm_a_verdict() {
    simulate(3, || {
        kernel::end_random_delays();
        let cluster = Cluster::of(3, "");
        sleep(ms(3_000));
        cluster.split(&[3], Link::Drops);
        // The examination begins before the node is declared down, and most of its probes fail.
        sleep(ms(3_000));
        next_call("health_examine");
        sleep(ms(2_000));
        cluster.split(&[3], Link::Delays(ms(50)));
        sleep(ms(1_500));
        cluster.heal();
        sleep(ms(5_000));
        assert!(!has_logged(3, "accepts no connections"));
        assert_nobody_was_removed();
    });
}

#[test]
fn a_node_that_is_proven_dead_is_not_given_the_time_of_a_node_behind_a_firewall() {
    simulate(6, || {
        let (scene, [primary, next, _]) = Scene::of("");
        sleep(ms(3_000) + up_to(500));
        scene.kill_with_proof(&[primary]);
        let killed_at = now();
        assert!(scene.put(next));
        assert!(now() - killed_at < ms(500));
        scene.finish();
    });
}
