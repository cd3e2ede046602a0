//! Tests a node that runs although its peers cannot use it. The peers must continue without it, and must remove
//! no other member.

use std::sync::{Arc, OnceLock};

use thrifty_p2p::endpoint::BindOptions;
use thrifty_p2p::handler::serve;
use thrifty_p2p::locator::LocatorSyncProcessor;
use thrifty_p2p::node::Node;
use thrifty_p2p::testing::PlainLocator;

use crate::cluster::{Cluster, client, location, stats};
use crate::defect::Defect;
use crate::judge::Judge;
use crate::kernel::NetworkFault::{Bandwidth, ClosedPort, LostAddress, NoOutgoing, PacketSize};
use crate::kernel::{
    self, Firewall, Host, Link, ProcessorFault, address_of, any, eventually, ms, now, sleep, up_to,
};
use crate::long::amount;
use crate::meter::{Meter, RECOVERY_TIME};
use crate::run::{simulate, simulate_seeds, simulate_timed};
use crate::scene::next_call;
use crate::scene::{Scene, owners};
use crate::story::{has_logged, hosts_that_logged};
use crate::trial::{
    CLOSED_PORT, RETURN, SLOW_DISK, Trial, WITHDRAWAL, assert_nobody_was_removed, at_each_size,
    locations, ring_at,
};

const STARVED: Defect = Defect::Processor(ProcessorFault::Starved(ms(1_200), ms(50)));

/// Checks the whole course of a defect. The logs must give one of the `reasons`.
fn assert_survives(defect: Defect, options: &str, reasons: &[&str]) {
    at_each_size(|nodes| {
        let mut trial = Trial::start(nodes, options);
        trial.assert_recovery_from(|cluster, bad| defect.inflict(cluster, bad));
        assert_eq!(
            hosts_that_logged(WITHDRAWAL),
            [trial.bad],
            "the nodes that went out of service"
        );
        let is_given = |reason: &&&str| has_logged(trial.bad, &format!("{WITHDRAWAL}: {reason}"));
        let reason = reasons
            .iter()
            .find(is_given)
            .expect("the bad node gives the right reason");
        let notice = format!("{} is out of service: {reason}", location(trial.bad));
        for host in &trial.healthy {
            assert!(
                has_logged(*host, &notice),
                ".{host} does not name the bad node"
            );
            assert_eq!(ring_at(*host), locations(&trial.healthy));
        }
        trial.finish();
    });
}

#[test]
fn the_others_go_on_when_a_firewall_drops_connections_to_a_node() {
    assert_survives(CLOSED_PORT, "", &["it accepts no connections"]);
}

#[test]
fn the_others_go_on_when_a_firewall_rejects_connections_to_a_node() {
    long_test!();
    let defect = Defect::Network(ClosedPort(Firewall::Rejects));
    assert_survives(defect, "", &["it accepts no connections"]);
}

#[test]
fn the_others_go_on_when_a_node_cannot_open_connections() {
    long_test!();
    let defect = Defect::Network(NoOutgoing(Firewall::Drops));
    assert_survives(defect, "", &["it cannot open connections"]);
}

#[test]
fn a_node_whose_calls_are_all_rejected_declares_no_healthy_node_down() {
    long_test!();
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, "--data");
        trial.workload.rush();
        trial.take_out(Defect::Network(NoOutgoing(Firewall::Rejects)));
        assert!(!has_logged(trial.bad, "it is down"));
        trial.finish();
    });
}

#[test]
fn a_primary_whose_replicas_all_refuse_its_calls_waits_for_them_to_call_it() {
    simulate(4, || {
        let (scene, [primary, ..]) = Scene::of::<3>("");
        sleep(ms(3_000));
        // The write calls both replicas at once, before either happens to call the primary.
        Defect::Network(NoOutgoing(Firewall::Rejects)).inflict(&scene, primary);
        scene.begin(&[primary], Judge::put);
        sleep(ms(3_000));
        assert!(!has_logged(primary, "it is down"));
        Defect::repair(&scene, primary);
        scene.finish();
    });
}

#[test]
fn the_others_go_on_when_a_node_loses_its_address() {
    long_test!();
    assert_survives(
        Defect::Network(LostAddress),
        "",
        &["it accepts no connections"],
    );
}

#[test]
fn the_others_go_on_when_a_node_has_a_slow_disk() {
    long_test!();
    assert_survives(SLOW_DISK, "--data", &["its disk syncs take"]);
}

#[test]
fn a_faulty_node_that_no_verdict_reaches_learns_it_by_its_own_gossip() {
    long_test!();
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, "--data");
        // Nobody suspects a node for its disk, so it has no reason of its own to ask.
        let no_verdicts = Link::DelaysCalls("health_verdict", ms(1_000_000));
        trial.cluster.split(&[trial.bad], no_verdicts);
        trial.take_out(SLOW_DISK);
        trial.finish();
    });
}

#[test]
fn the_others_go_on_when_a_node_is_starved() {
    long_test!();
    assert_survives(STARVED, "", &["its replies take", "it does not reply"]);
}

#[test]
fn a_node_that_is_only_just_too_slow_does_not_return_because_it_is_idle() {
    long_test!();
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, "");
        // An examiner that has never probed the node while it was fast would take its slowness for distance.
        for examiner in (1..=nodes).filter(|host| *host != trial.bad) {
            while next_call("exchange") != (examiner, trial.bad) {}
        }
        trial.take_out(CLOSED_PORT);
        Defect::repair(&trial.cluster, trial.bad);
        // This is tolerated in service, but not on probation. A slow processor would scatter across both limits.
        let delay = Link::DelaysCalls("health_probe", ms(90));
        trial.cluster.spoil(&trial.healthy, &[trial.bad], delay);
        // The node would not stand out from peers whose own packets are late.
        kernel::without_late_packets(|| trial.keep_busy());
        assert!(!has_logged(trial.bad, RETURN));
        trial.finish();
    });
}

#[test]
fn a_slow_node_does_not_return_because_restarted_examiners_take_it_for_distant() {
    long_test!();
    simulate(amount(1, 3), || {
        kernel::end_random_delays();
        let mut trial = Trial::start(4, "");
        // This examiner keeps running, and remembers how fast the node was.
        while next_call("exchange") != (trial.healthy[0], trial.bad) {}
        sleep(ms(100));
        trial.take_out(Defect::Processor(ProcessorFault::Slow(ms(30))));
        for host in &trial.healthy[1..] {
            trial.cluster.settle_among(&trial.healthy);
            trial.cluster.kill(*host);
            trial.cluster.start(*host);
        }
        // A probe wakes at least four threads, so it takes longer than the 50 ms that a probation tolerates.
        Defect::Processor(ProcessorFault::Slow(ms(15))).inflict(&trial.cluster, trial.bad);
        trial.keep_busy();
        assert!(!has_logged(trial.bad, RETURN));
        trial.finish();
    });
}

#[test]
fn a_peer_whose_disk_has_recovered_does_not_delay_the_removal_of_a_faulty_node() {
    long_test!();
    simulate(amount(1, 3), || {
        kernel::end_random_delays();
        let trial = Trial::start(5, "--data");
        let (cluster, peer) = (&trial.cluster, any(&trial.healthy));
        let load = Meter::start(&trial.workload, &trial.healthy);
        sleep(ms(5_000));
        // The stall is long enough for the peer to get the examiners' votes, but mostly too short for a verdict.
        cluster.set_disk(peer, kernel::Health::Stalled);
        sleep(ms(1_000));
        Defect::Network(PacketSize(1_400)).inflict(cluster, trial.bad);
        sleep(ms(2_000) + up_to(2_000));
        cluster.set_disk(peer, kernel::Health::Good);
        // Waiting for these votes to expire would take longer than this.
        let is_out = eventually(ms(12_000), || has_logged(trial.bad, WITHDRAWAL));
        assert!(is_out, "the bad node stays in service");
        drop(load);
        trial.finish();
    });
}

#[test]
fn the_others_go_on_when_a_node_has_a_slow_processor() {
    long_test!();
    let reasons = [
        "its replies take",
        "it does not reply",
        "it answers small messages",
        "it keeps losing contact",
    ];
    assert_survives(
        Defect::Processor(ProcessorFault::Slow(ms(50))),
        "",
        &reasons,
    );
}

#[test]
fn the_others_go_on_when_a_node_loses_large_packets() {
    long_test!();
    let reason = "it answers small messages but not large ones";
    assert_survives(Defect::Network(PacketSize(1_400)), "", &[reason]);
}

#[test]
fn the_others_go_on_when_a_node_has_little_bandwidth() {
    long_test!();
    let reasons = [
        "its replies take",
        "it answers small messages",
        "it accepts no connections",
        "it keeps losing contact",
        "it does not reply",
    ];
    assert_survives(Defect::Network(Bandwidth(40_000)), "", &reasons);
}

#[test]
fn the_others_go_on_when_a_node_has_almost_no_bandwidth() {
    long_test!();
    at_each_size(|nodes| {
        let mut trial = Trial::start(nodes, "");
        let defect = Defect::Network(Bandwidth(10_000));
        trial.assert_recovery_from(|cluster, bad| defect.inflict(cluster, bad));
        trial.finish();
    });
}

/// Starts a joiner that advertises the host `advertised`, where nobody reaches it.
fn assert_joiner_is_refused(joiner: Host, advertised: Host, block: impl FnOnce()) {
    at_each_size(|nodes| {
        let mut trial = Trial::start(nodes, "");
        trial.healthy = trial.cluster.running();
        block();
        let options = format!(
            "-h {} --advertise {}",
            location(trial.bad),
            address_of(advertised)
        );
        trial.assert_recovery_from(|cluster, _| cluster.start_with(joiner, &options));
        assert_eq!(
            trial.cluster.end(joiner),
            Some(3),
            "the exit status of the joiner"
        );
        let advice = format!("cannot connect to this node at {}", location(advertised));
        assert!(
            has_logged(joiner, &advice),
            "the joiner does not name its address"
        );
        assert_nobody_was_removed();
        trial.finish();
    });
}

#[test]
fn a_joiner_behind_a_firewall_exits_and_names_the_port_to_open() {
    assert_joiner_is_refused(9, 9, || {
        kernel::set_interface(9, Some(ClosedPort(Firewall::Drops)))
    });
}

#[test]
fn a_joiner_that_advertises_a_wrong_address_exits_and_names_it() {
    long_test!();
    assert_joiner_is_refused(9, 10, || kernel::set_online(10, any(&[true, false])));
}

#[test]
fn a_joiner_that_reaches_no_advertised_address_exits_and_names_one() {
    simulate(amount(1, 3), || {
        let mut cluster = Cluster::new("");
        cluster.start_with(1, &format!("--bootstrap --advertise {}", address_of(10)));
        cluster.settle();
        cluster.spoil(&[2], &[10], Link::Prohibits);
        cluster.start(2);
        assert_eq!(cluster.wait_for_end(2), 3);
        assert!(has_logged(
            2,
            &format!("cannot connect to {}", location(10))
        ));
        assert!(has_logged(2, "advertises that address"));
        assert!(!has_logged(1, "added"));
    });
}

#[test]
fn the_others_go_on_when_a_joiner_can_call_nobody_after_its_first_gossip() {
    long_test!();
    at_each_size(|nodes| {
        let mut trial = Trial::start(nodes, "");
        (trial.bad, trial.healthy) = (9, trial.cluster.running());
        trial.assert_recovery_from(|cluster, joiner| {
            let members = cluster.running();
            // The joiner must not learn the settings of the store.
            let no_status = Link::DelaysCalls("rebalance_status", ms(1_000_000));
            cluster.spoil(&[joiner], &members, no_status);
            cluster.start(joiner);
            assert!(eventually(ms(5_000), || has_logged(
                joiner,
                "Starting the server"
            )));
            Defect::Network(NoOutgoing(Firewall::Drops)).inflict(cluster, joiner);
        });
        assert_eq!(hosts_that_logged(WITHDRAWAL), [trial.bad]);
        trial.finish();
    });
}

#[test]
fn the_probation_grows_when_a_node_relapses() {
    long_test!();
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, "--data");
        for probation in [ms(4_000), ms(16_000)] {
            trial.take_out(SLOW_DISK);
            sleep(ms(3_000));
            Defect::repair(&trial.cluster, trial.bad);
            let repaired = now();
            trial.cluster.settle();
            let absence = now() - repaired;
            // An examination that began just before the repair may already count as healthy.
            let expected = probation - ms(1_000)..probation + ms(11_000);
            assert!(
                expected.contains(&absence),
                "a probation of {probation:?} took {absence:?}"
            );
        }
        trial.finish();
    });
}

#[test]
fn an_unreachable_location_node_loses_its_share_of_the_ring() {
    simulate_seeds(amount(2, 8), |seed| {
        let all: Vec<Host> = (1..=[3, 5][seed as usize / 2 % 2]).collect();
        let start = |host: &Host| {
            let (bound, mut options) = (Arc::new(OnceLock::new()), BindOptions::at(9900..=9900));
            options.bind = Some(address_of(*host));
            options.trust = vec!["203.0.113.0/24".parse().unwrap()];
            let slot = bound.clone();
            kernel::start(*host, move || {
                let node = slot.get_or_init(|| Node::bind(&options, "locator.Locator").unwrap());
                let handler = PlainLocator { node: node.clone() };
                serve(handler, LocatorSyncProcessor::new, &[location(1)]).unwrap();
            });
            sleep(ms(500));
            bound.get().unwrap().clone()
        };
        let nodes: Vec<Node> = all.iter().map(start).collect();
        let is_whole = || all.iter().all(|host| ring_at(*host) == locations(&all));
        assert!(eventually(ms(10_000), is_whole));

        let bad = any(&all);
        let firewall = [Firewall::Drops, Firewall::Rejects][seed as usize % 2];
        kernel::set_interface(bad, Some(ClosedPort(firewall)));
        sleep(RECOVERY_TIME);
        for _ in 0..100 {
            for node in &nodes {
                let (ring, at) = (node.ring(), node.location());
                let is_right = !ring.contains(&location(bad)) && ring.len() == all.len() - 1;
                assert!(
                    is_right,
                    "the ring of {at} does not consist of the healthy nodes"
                );
            }
            sleep(ms(200));
        }
        kernel::set_interface(bad, None);
        assert!(
            eventually(RECOVERY_TIME, is_whole),
            "the node does not return"
        );
    });
}

fn assert_nobody_stands_out(defect: Defect, options: &str) {
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, options);
        for host in trial.cluster.running() {
            defect.inflict(&trial.cluster, host);
        }
        trial.keep_busy();
        assert_nobody_was_removed();
        trial.finish();
    });
}

#[test]
fn nobody_is_removed_when_all_disks_are_slow() {
    long_test!();
    assert_nobody_stands_out(Defect::SlowDisk(ms(700)), "--data");
}

#[test]
fn writes_go_on_when_every_sync_takes_longer_than_a_call_usually_may() {
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, "--data");
        for host in trial.cluster.running() {
            Defect::SlowDisk(ms(1_500)).inflict(&trial.cluster, host);
        }
        sleep(RECOVERY_TIME);
        let (judge, client, began) = (trial.workload.judge(), client(trial.bad), now());
        for nth in 0..10 {
            judge.put(&client, &format!("slow{nth}")).unwrap();
        }
        // A write waits for the sync that is running, and then for its own.
        let mean = (now() - began) / 10;
        assert!(mean < ms(4_000), "a write takes {mean:?}");
        trial.finish();
    });
}

#[test]
fn a_primary_adapts_to_a_replica_whose_every_sync_is_slow() {
    simulate_timed(1, || {
        let (scene, [primary, replica]) = Scene::of("--data");
        Defect::SlowDisk(ms(1_500)).inflict(&scene, replica);
        assert!(scene.put(primary));
        let began = now();
        assert!(scene.put(primary));
        assert!(now() - began < ms(3_500), "{:?}", now() - began);
    });
}

#[test]
fn a_primary_with_a_slow_disk_waits_for_slow_replicas_from_its_first_write_on() {
    simulate_timed(1, || {
        let (scene, hosts @ [primary, _]) = Scene::of("--data");
        for host in hosts {
            Defect::SlowDisk(ms(1_500)).inflict(&scene, host);
        }
        let mut keys = (0..).map(|number| format!("{number}"));
        let other = keys.find(|key| owners::<2>(key)[0] != primary).unwrap();
        client(primary).put(other.as_bytes(), b"").unwrap();
        let began = now();
        assert!(scene.put(primary));
        assert!(now() - began < ms(3_500), "{:?}", now() - began);
    });
}

#[test]
fn nobody_is_removed_when_all_processors_are_slow() {
    long_test!();
    assert_nobody_stands_out(Defect::Processor(ProcessorFault::Slow(ms(10))), "");
}

#[test]
fn nobody_is_removed_for_being_distant() {
    long_test!();
    at_each_size(|nodes| {
        let mut trial = Trial::start(nodes, "");
        trial.cluster.leave(trial.bad);
        trial
            .cluster
            .spoil(&[trial.bad], &trial.healthy, Link::Delays(ms(40)));
        trial
            .cluster
            .spoil(&trial.healthy, &[trial.bad], Link::Delays(ms(40)));
        trial.cluster.start(trial.bad);
        trial.cluster.settle();
        trial.keep_busy();
        assert_nobody_was_removed();
        trial.finish();
    });
}

#[test]
fn the_others_go_on_when_a_node_keeps_hanging() {
    long_test!();
    let defect = Defect::Processor(ProcessorFault::Starved(ms(4_500), ms(1_000)));
    assert_survives(
        defect,
        "",
        &[
            "it keeps losing contact",
            "it does not reply",
            "its replies take",
        ],
    );
}

#[test]
fn the_others_go_on_when_all_links_of_a_node_become_slow() {
    long_test!();
    at_each_size(|nodes| {
        let mut trial = Trial::start(nodes, "");
        trial.assert_recovery_from(|cluster, bad| cluster.split(&[bad], Link::Delays(ms(120))));
        assert_eq!(hosts_that_logged(WITHDRAWAL), [trial.bad]);
        trial.finish();
    });
}

#[test]
fn a_node_that_returns_with_slow_links_is_not_mistaken_for_a_distant_one() {
    long_test!();
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, "");
        // The others measure the node's distance, and then declare it down.
        sleep(ms(5_000));
        trial.cluster.stop(trial.bad);
        sleep(ms(10_000));
        assert_eq!(ring_at(trial.healthy[0]), locations(&trial.healthy));
        trial.cluster.split(&[trial.bad], Link::Delays(ms(120)));
        trial.cluster.resume(trial.bad);
        trial.keep_busy();
        assert_eq!(hosts_that_logged(WITHDRAWAL), [trial.bad]);
        trial.finish();
    });
}

#[test]
fn a_node_that_is_out_of_service_exits_at_once_when_it_is_told_to_leave() {
    long_test!();
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, "");
        trial.take_out(CLOSED_PORT);
        sleep(up_to(4_000));
        trial.cluster.interrupt(trial.bad);
        assert!(eventually(ms(6_000), || trial.cluster.end(trial.bad) == Some(0)));
        trial.cluster.settle();
        let has_forgotten = |host: &Host| {
            let stats = stats(*host).unwrap();
            (stats.out_of_service, stats.silent) == (Some([].into()), Some(vec![]))
        };
        // Some nodes learn of the exit only from gossip.
        assert!(eventually(ms(3_000), || trial
            .healthy
            .iter()
            .all(has_forgotten)));
        trial.finish();
    });
}

#[test]
fn a_node_that_has_hung_once_returns_without_a_probation() {
    long_test!();
    simulate_seeds(8, |seed| {
        let cluster = Cluster::of(5, "");
        cluster.stop(5);
        sleep(ms(4_500 + 500 * (seed % 8)));
        cluster.resume(5);
        sleep(RECOVERY_TIME);
        assert_nobody_was_removed();
        cluster.settle();
    });
}

#[test]
fn a_node_whose_peers_all_hang_declares_them_down_in_the_end_but_does_not_serve() {
    long_test!();
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        cluster.stop(2);
        cluster.stop(3);
        // At first the node assumes that the fault is its own.
        sleep(ms(15_000));
        assert_eq!(ring_at(1), locations(&[1, 2, 3]));
        assert!(eventually(ms(15_000), || ring_at(1) == locations(&[1])));
        assert!(client(1).put(b"key", b"value").is_err());
    });
}

#[test]
fn nobody_is_removed_for_a_hiccup_of_its_disk() {
    long_test!();
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, "--data");
        let load = Meter::start(&trial.workload, &trial.healthy);
        sleep(up_to(1_000));
        trial.cluster.set_disk(trial.bad, kernel::Health::Stalled);
        sleep(ms(2_000));
        trial.cluster.set_disk(trial.bad, kernel::Health::Good);
        sleep(RECOVERY_TIME);
        drop(load);
        assert_nobody_was_removed();
        trial.finish();
    });
}

/// Checks that a node with a slow disk stays in service, and that all keys can still be read.
fn assert_slow_node_stays(trial: Trial) {
    Defect::SlowDisk(ms(700)).inflict(&trial.cluster, trial.bad);
    trial.keep_busy();
    assert_nobody_was_removed();
    assert_all_keys_are_readable(&trial);
    trial.finish();
}

fn assert_all_keys_are_readable(trial: &Trial) {
    let (judge, client) = (trial.workload.judge(), client(trial.healthy[0]));
    for key in judge.keys() {
        judge
            .read(&client, &key)
            .expect("every key has a replica in service");
    }
}

#[test]
fn the_only_replica_of_a_key_stays_in_service() {
    long_test!();
    at_each_size(|nodes| {
        assert_slow_node_stays(Trial::start(nodes, "--data --replicas 1"));
    });
}

#[test]
fn one_of_two_nodes_cannot_remove_the_other() {
    long_test!();
    simulate(amount(1, 3), || {
        assert_slow_node_stays(Trial::start(2, "--data"))
    });
}

#[test]
fn a_second_bad_node_costs_neither_the_last_replica_nor_the_majority() {
    long_test!();
    at_each_size(|nodes| {
        let mut trial = Trial::start(nodes, "--data --replicas 2");
        // With much slower disks, the consensus itself removes both members while they sync their votes.
        let (second, defect) = (trial.healthy.pop().unwrap(), Defect::SlowDisk(ms(200)));
        // The second disk slows down at any stage of the first node's removal.
        let load = Meter::start(&trial.workload, &trial.healthy);
        defect.inflict(&trial.cluster, trial.bad);
        sleep(up_to(any(&[10, 10_000])));
        defect.inflict(&trial.cluster, second);
        drop(load);
        trial.keep_busy();
        let in_service = ring_at(trial.healthy[0]);
        assert!(
            trial
                .healthy
                .iter()
                .all(|host| in_service.contains(&location(*host)))
        );
        assert!(in_service.len() >= 2, "only {in_service:?} are in service");
        assert_all_keys_are_readable(&trial);
        trial.finish();
    });
}

#[test]
fn the_accusations_of_a_bad_node_remove_no_healthy_node() {
    long_test!();
    at_each_size(|nodes| {
        let trial = Trial::start(nodes, "");
        // The accuser finds exactly one of its peers slow. The other nodes find nobody slow.
        let (accuser, accused) = (trial.bad, trial.healthy[0]);
        trial
            .cluster
            .spoil(&[accuser], &[accused], Link::Delays(ms(400)));
        let load = Meter::start(&trial.workload, &[accuser]);
        sleep(RECOVERY_TIME + ms(5_000));
        drop(load);
        assert_nobody_was_removed();
        trial.finish();
    });
}
