//! Tests that nodes find each other, form one cluster with the right peers, and remember members that are down.

use thrifty_p2p::locator::{Member, Status, TLocatorSyncClient};

use crate::cluster::{Cluster, call, client, location, stats};
use crate::kernel::Link::{DelaysCalls, Drops};
use crate::kernel::{Host, Trap, any, below, eventually, ms, set_name, set_online, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::story::{has_logged, hosts_that_logged};
use crate::trial::{locations, ring_at};

fn peers(hosts: &[Host]) -> String {
    let peers = Vec::from_iter(hosts.iter().map(|host| location(*host).to_string()));
    format!("-h {}", peers.join(","))
}

#[test]
fn nodes_that_name_each_other_found_one_network_whichever_starts_last_and_return_to_it() {
    simulate_seeds(15, |seed| {
        let (mut cluster, mut hosts) = (Cluster::new(""), [1, 2, 3]);
        let line = |host| match seed % 15 {
            0..9 => peers(&[1, 2, 3]),
            9..12 => peers(&[host % 3 + 1]),
            _ => peers(&[1]),
        };
        hosts.rotate_left(seed as usize % 3);
        for host in hosts {
            cluster.start_with(host, &line(host));
            sleep(up_to([1, 300, 2_000, 1, 300][seed as usize / 3 % 5]));
        }
        cluster.settle();
        cluster.kill(hosts[0]);
        cluster.start_with(hosts[0], &line(hosts[0]));
        cluster.settle();
        assert_eq!(cluster.running(), [1, 2, 3]);
        assert_eq!(hosts_that_logged("Initiating the network").len(), 1);
        assert!(hosts_that_logged("paused").is_empty());
    });
}

#[test]
fn nodes_that_share_one_name_with_several_addresses_form_one_cluster() {
    simulate_seeds(6, |seed| {
        let (mut cluster, mut hosts) = (Cluster::new(""), [1, 2, 3]);
        hosts.iter().for_each(|host| set_name("store.test", *host));
        hosts.rotate_left(seed as usize % 3);
        for host in hosts {
            let is_first = seed % 6 >= 3 && host == hosts[1];
            cluster.start_with(
                host,
                if is_first {
                    "--bootstrap"
                } else {
                    "-h store.test"
                },
            );
            sleep(up_to([1, 300][seed as usize % 2]));
        }
        cluster.settle();
        assert_eq!(cluster.running(), [1, 2, 3]);
        assert_eq!(hosts_that_logged("Initiating the network").len(), 1);
    });
}

#[test]
fn nodes_that_list_themselves_form_one_cluster_however_far_apart_they_start() {
    simulate_seeds(8, |seed| {
        let data = ["", "--data"][seed as usize % 2];
        let mut cluster = Cluster::new(data);
        let all = Vec::from_iter(1..=any(&[2, 3, 5]));
        let line = ["-h store.test".into(), peers(&all)];
        for host in &all {
            set_name("store.test", *host);
            // A host that is off is silent, whereas a host without a node refuses connections.
            set_online(*host, seed / 2 % 2 == 0);
        }
        let mut unstarted = all.clone();
        while !unstarted.is_empty() {
            let host = unstarted.swap_remove(below(unstarted.len()));
            cluster.start_with(host, &line[seed as usize / 4 % 2]);
            let is_first = cluster.running().len() == 1;
            sleep(ms(if is_first { 4_000 } else { 0 }) + up_to(any(&[10, 4_000, 60_000])));
        }
        cluster.settle();
        assert_eq!(cluster.running(), all);
        assert_eq!(hosts_that_logged("Initiating the network").len(), 1);
        assert!(hosts_that_logged("paused").is_empty());
        client(1).put(b"key", b"value").unwrap();
    });
}

#[test]
fn a_waiting_node_repeats_how_to_go_on_without_flooding_the_log_and_ends_on_a_signal() {
    simulate(1, || {
        let mut cluster = Cluster::new("--data");
        cluster.start_with(1, &peers(&[1, 9]));
        cluster.start_with(2, &format!("{} --wait-for-peers", peers(&[9])));
        cluster.start_with(3, "-h nameless --wait-for-peers");
        sleep(ms(600_000));
        for host in 1..=3 {
            let lines = hosts_that_logged("use --bootstrap instead");
            let lines = lines.iter().filter(|it| **it == host).count();
            assert!((3..10).contains(&lines), ".{host} has logged {lines} lines");
            cluster.interrupt(host);
            sleep(ms(100));
            assert_eq!(cluster.end(host), Some(0));
        }
    });
}

#[test]
fn a_node_that_does_not_list_itself_waits_for_long_only_if_it_is_told_to() {
    simulate(1, || {
        let mut cluster = Cluster::new("");
        cluster.start_with(2, &peers(&[1]));
        cluster.start_with(3, &format!("{} --wait-for-peers", peers(&[1])));
        cluster.start_with(4, "-h late.test --wait-for-peers");
        sleep(ms(3_500));
        assert!(cluster.end(2) == Some(3) && has_logged(2, "use --wait-for-peers"));
        sleep(ms(60_000));
        set_name("late.test", 1);
        cluster.start_with(1, "--bootstrap");
        cluster.settle();
        assert_eq!(cluster.running(), [1, 3, 4]);
    });
}

/// The members put the node on their ring as soon as it answers them, so it must not go on waiting.
#[test]
fn a_restarted_node_whose_listed_peers_are_down_joins_the_members_that_call_it() {
    simulate(2, || {
        let mut cluster = Cluster::of(5, "");
        for host in [2, 1] {
            cluster.kill(host);
            cluster.settle();
        }
        cluster.start_with(1, &peers(&[1, 2]));
        sleep(ms(5_000));
        cluster.settle();
        assert_eq!(cluster.running(), [1, 3, 4, 5]);
        assert_eq!(hosts_that_logged("Initiating the network").len(), 1);
    });
}

#[test]
fn the_first_nodes_of_two_circles_found_one_network() {
    simulate(2, || {
        let mut cluster = Cluster::new("");
        // The third node seems to wait for the first one until it has heard the second one.
        cluster.spoil(&[3], &[2], DelaysCalls("service_type", ms(400)));
        cluster.start_with(2, &peers(&[1, 2, 3]));
        cluster.start_with(3, &peers(&[1, 2, 3]));
        sleep(ms(200));
        cluster.spoil(&[2], &[3], DelaysCalls("service_type", ms(400)));
        sleep(ms(140));
        cluster.start_with(1, &peers(&[1, 2, 3]));
        cluster.settle();
        assert_eq!(hosts_that_logged("Initiating the network").len(), 1);
    });
}

#[test]
fn each_of_several_peers_is_waited_for_and_that_is_no_pause() {
    simulate(4, || {
        let mut cluster = Cluster::new("");
        cluster.start_with(1, &peers(&[3, 2]));
        sleep(ms(2_000));
        cluster.start_with(2, "--bootstrap");
        cluster.settle();
        assert_eq!(cluster.running(), [1, 2]);
        assert!(
            has_logged(1, "waiting for a peer: nothing listens at") && !has_logged(1, "paused")
        );
    });
}

#[test]
fn two_networks_stay_apart_when_an_address_is_taken_by_a_node_of_the_other_one() {
    simulate(1, || {
        let mut cluster = Cluster::of(2, "");
        cluster.kill(2);
        cluster.start_with(2, "--bootstrap");
        cluster.start_with(3, &peers(&[2]));
        sleep(ms(8_000));
        assert!(has_logged(
            1,
            "belongs to another cluster: diststore.Store/"
        ));
        client(1).put(b"key", b"one").unwrap();
        client(3).put(b"key", b"two").unwrap();
        let values = [1, 2].map(|host| client(host).get(b"key").unwrap().unwrap());
        assert_eq!(values, [b"one", b"two"]);
    });
}

#[test]
fn no_member_is_removed_in_a_short_split_or_when_a_long_one_ends() {
    long_test!();
    simulate(1, || {
        let cluster = Cluster::of(6, "");
        for (length, removals) in [(2_000, 0), (30_000, 18)] {
            cluster.split(&[1, 2, 3], Drops);
            sleep(ms(length));
            cluster.heal();
            sleep(ms(4_000));
            assert_eq!(hosts_that_logged("added").len(), 30 + removals);
            sleep(ms(4_000));
            assert_eq!(hosts_that_logged("removed").len(), removals);
        }
    });
}

/// Starts a node, and holds its main thread at the first lock after its server has started.
fn start_only_server(cluster: &mut Cluster, host: Host, options: &str) -> Trap {
    let next_lock = || Trap::set(host, "main", "shared::State");
    let mut main = next_lock();
    cluster.start_with(host, options);
    main.catch();
    while stats(host).is_none() {
        main = next_lock();
        main.catch();
    }
    main
}

#[test]
fn nobody_joins_through_a_node_that_has_not_looked_for_its_peers_yet() {
    simulate(1, || {
        let mut cluster = Cluster::new("");
        let main = start_only_server(&mut cluster, 1, &peers(&[1, 2]));
        cluster.start_with(2, &peers(&[1, 2]));
        sleep(ms(1_000));
        drop(main);
        cluster.settle();
        assert_eq!(hosts_that_logged("Initiating the network").len(), 1);
    });
}

#[test]
fn a_node_that_bootstraps_stays_apart_however_early_its_former_peers_call() {
    simulate(2, || {
        let mut cluster = Cluster::of(3, "");
        cluster.kill(3);
        cluster.settle_among(&[1, 2]);
        let main = start_only_server(&mut cluster, 3, "--bootstrap");
        sleep(ms(3_000));
        drop(main);
        sleep(ms(5_000));
        assert_eq!(ring_at(1), locations(&[1, 2]));
        assert_eq!(ring_at(3), locations(&[3]));
    });
}

/// Tells one of two nodes, as the other one, that host 9 is down. News of an unknown member is no rumor.
fn tell_of_death(host: Host, forget_in: Option<i64>, has_ended: bool) {
    let mut gossip = call(3 - host, |node| node.members()).unwrap();
    let (location, status) = ((&location(9)).into(), Status::DOWN);
    let dead = Member::new(
        Some(location),
        1,
        status,
        1,
        None,
        forget_in,
        has_ended,
        None,
    );
    gossip.members = Some(vec![dead]);
    call(host, |node| node.exchange(gossip)).unwrap();
}

fn record_of_death(host: Host) -> Option<Member> {
    let members = call(host, |node| node.members()).unwrap().members.unwrap();
    members
        .into_iter()
        .find(|it| it.status == Some(Status::DOWN))
}

#[test]
fn a_member_is_forgotten_when_the_others_forget_it_unless_it_may_be_running() {
    simulate_seeds(2, |seed| {
        let has_ended = seed % 2 == 1;
        Cluster::of(2, "");
        tell_of_death(1, Some(2_000), has_ended);
        assert!(record_of_death(1).is_some());
        sleep(ms(4_000));
        assert_eq!(record_of_death(1).is_some(), !has_ended);
    });
}

#[test]
fn proof_of_an_end_reaches_a_node_without_a_rumor_and_outlasts_a_declaration() {
    simulate(1, || {
        Cluster::of(2, "");
        tell_of_death(1, None, false);
        tell_of_death(2, None, true);
        let has_proof = || record_of_death(1).is_some_and(|it| it.has_ended == Some(true));
        assert!(eventually(ms(5_000), has_proof));
        assert!(!call(1, |node| node.declare_gone((&location(9)).into())).unwrap());
        assert!(has_proof());
    });
}
