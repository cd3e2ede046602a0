//! Tests copied data directories, which let two processes claim to be the same node.

use thrifty_p2p::locator::TLocatorSyncClient;

use crate::cluster::{Cluster, call, client, location, stats};
use crate::kernel::Link::Drops;
use crate::kernel::{Host, address_of, eventually, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::Scene;
use crate::seeds::ALL_ON_LOG;
use crate::story::{allow_forks, has_logged, hosts_that_logged};

const IS_RUNNING: &str = "belongs to a node that is already running at";
const IS_COPY: &str = "is a copy of a node's directory";

/// A cluster on the hosts 1 to 3.
fn scene() -> Scene {
    Scene::of::<3>("--data").0
}

fn peer(host: Host) -> String {
    format!("-h {}", location(host))
}

fn assert_refused(cluster: &mut Cluster, host: Host, options: &str, why: &str) {
    let count = || hosts_that_logged(why).len();
    let before = count();
    cluster.start_with(host, options);
    assert_eq!(cluster.wait_for_end(host), 2, "with {options:?}");
    assert_eq!(count(), before + 1, "with {options:?}");
}

/// Returns true if the node at `at` has a record of `host`, in any state.
fn knows(at: Host, host: Host) -> bool {
    let members = call(at, |node| node.members()).unwrap().members.unwrap();
    let wanted = Some((&location(host)).into());
    members.iter().any(|member| member.location == wanted)
}

fn wait_until_it_serves(host: Host) {
    let serves = || stats(host).is_some_and(|stats| stats.serving == Some(true));
    assert!(eventually(ms(20_000), serves));
}

#[test]
fn a_copy_never_joins_while_its_original_runs() {
    simulate_seeds(4, |seed| {
        let mut scene = scene();
        scene.leave(3);
        scene.copy_disk(3, 9);
        // The original may have moved to an address that the copy has never heard of.
        let original = if seed % 4 < 2 { 3 } else { 4 };
        if original != 3 {
            scene.move_disk(3, original);
        }
        scene.start_with(original, "");
        scene.settle();
        let same_address = format!("{} --advertise {}", peer(1), address_of(original));
        for options in [
            "--bootstrap",
            "",
            &peer(1),
            "--force-bootstrap",
            &same_address,
        ] {
            assert_refused(&mut scene, 9, options, IS_RUNNING);
        }
        assert!(!knows(1, 9));
        scene.finish();
    });
}

#[test]
fn a_copy_replaces_its_stopped_original_only_if_a_member_is_named() {
    simulate_seeds(4, |seed| {
        let mut scene = scene();
        [Cluster::leave, Cluster::kill][seed as usize / 2 % 2](&scene, 3);
        scene.copy_disk(3, 9);
        // The hosts share one file system. A copy on another host would not see its original.
        let original = if seed % 3 == 0 { 3 } else { 5 };
        if original != 3 {
            scene.move_disk(3, original);
        }
        for options in ["--bootstrap", "", "--force-bootstrap", &peer(8)] {
            assert_refused(&mut scene, 9, options, IS_COPY);
        }
        assert!(!knows(1, 9));
        scene.start_with(9, &peer(1));
        scene.settle();
        assert_refused(&mut scene, original, "", IS_RUNNING);
        // From now on the copy is the original.
        scene.leave(9);
        scene.move_disk(9, 10);
        scene.start_with(10, "--bootstrap");
        scene.finish();
    });
}

#[test]
fn a_copy_does_not_wait_for_a_stopped_cluster_unless_it_has_taken_its_originals_place() {
    simulate(2, || {
        let mut scene = scene();
        (1..=3).for_each(|host| scene.kill(host));
        scene.copy_disk(3, 9);
        assert_refused(&mut scene, 9, "--bootstrap", IS_COPY);
        for host in 1..=3 {
            scene.copy_disk(host, host);
            scene.start_with(host, "--bootstrap");
        }
        scene.finish();
    });
}

#[test]
fn a_whole_cluster_moves_to_other_hosts_by_copies() {
    simulate(2, || {
        let mut scene = scene();
        (1..=3).for_each(|host| scene.kill(host));
        let peers = format!("{},{},{}", peer(4), location(5), location(6));
        for host in 4..=6 {
            scene.copy_disk(host - 3, host);
            scene.start_with(host, &peers);
        }
        scene.finish();
    });
}

#[test]
fn the_copy_of_a_single_node_does_not_look_for_its_original() {
    simulate(1, || {
        // Each of the two goes on from the same epoch.
        allow_forks();
        let mut cluster = Cluster::of(1, "--data");
        cluster.leave(1);
        cluster.copy_disk(1, 9);
        cluster.start_with(9, "--bootstrap");
        cluster.settle();
        cluster.start_with(1, "--bootstrap");
        sleep(ms(5_000));
        assert!(!knows(1, 9) && !knows(9, 1));
    });
}

#[test]
fn nodes_that_swap_their_addresses_are_not_taken_for_copies() {
    simulate(2, || {
        let mut scene = scene();
        (1..=3).for_each(|host| scene.kill(host));
        for (from, to) in [(1, 9), (2, 1), (9, 2)] {
            scene.move_disk(from, to);
        }
        for host in 1..=3 {
            scene.start_with(host, "--bootstrap");
            sleep(ms(1_000));
        }
        scene.settle();
        assert_eq!(scene.running(), [1, 2, 3]);
        scene.finish();
    });
}

#[test]
fn a_backup_is_restored_as_a_separate_cluster() {
    simulate_seeds(4, |seed| {
        // With one replica, the backup is complete only with the directories of all nodes.
        let (copies, options) = match seed % 4 {
            0..2 => (7..=7, String::new()),
            _ => (7..=9, format!("{},{}", peer(7), location(8))),
        };
        let replicas = if seed % 4 < 2 { 3 } else { 1 };
        let mut cluster = Cluster::of(3, &format!("--data --replicas {replicas}"));
        let keys = Vec::from_iter((0..10).map(|key| format!("key{key}").into_bytes()));
        keys.iter().for_each(|key| client(1).put(key, b"").unwrap());
        (1..=3).for_each(|host| cluster.kill(host));
        copies
            .clone()
            .for_each(|host| cluster.copy_disk(host - 6, host));
        (1..=3).for_each(|host| cluster.start(host));
        cluster.settle();
        let options = format!("--restore-as drill {options}");
        // On the log, both clusters go on counting from the same epoch.
        if *ALL_ON_LOG {
            allow_forks();
        }
        for is_restart in [false, true] {
            copies
                .clone()
                .for_each(|host| cluster.start_with(host, &options));
            copies.clone().for_each(wait_until_it_serves);
            for key in &keys {
                assert_eq!(client(7).get(key).unwrap().is_none(), is_restart);
                client(7).delete(key).unwrap();
            }
            sleep(ms(3_000));
            copies.clone().for_each(|host| cluster.kill(host));
        }
        assert!(keys.iter().all(|key| client(1).get(key).unwrap().is_some()));
        assert!(hosts_that_logged("belongs to another cluster").is_empty());
    });
}

#[test]
fn a_copy_that_starts_behind_a_partition_leaves_and_does_not_displace_its_original() {
    simulate(4, || {
        let mut scene = scene();
        scene.copy_disk(3, 9);
        scene.spoil(&[9], &[1, 2, 3], Drops);
        scene.start_with(9, &peer(1));
        sleep(ms(3_000));
        // The copy logs the members' configuration too, if its directory is older than that.
        let decisions = || {
            let hosts = hosts_that_logged("agreed on a configuration");
            hosts.into_iter().filter(|host| *host != 9).count()
        };
        let before = decisions();
        scene.heal();
        assert_eq!(scene.wait_for_end(9), 2);
        assert!(has_logged(9, IS_RUNNING));
        scene.settle();
        assert_eq!((scene.running(), decisions()), (vec![1, 2, 3], before));
        scene.finish();
    });
}

#[test]
fn a_copy_that_has_replaced_an_unreachable_original_leaves_when_the_original_returns() {
    simulate(16, || {
        let mut scene = scene();
        scene.copy_disk(3, 9);
        scene.spoil(&[3], &[1, 2, 9], Drops);
        scene.spoil(&[1, 2, 9], &[3], Drops);
        scene.start_with(9, &peer(1));
        wait_until_it_serves(9);
        assert!(scene.put(9));
        sleep(ms(5_000));
        scene.heal();
        assert_eq!(scene.wait_for_end(9), 2);
        scene.settle();
        assert_eq!(scene.running(), [1, 2, 3]);
        scene.finish();
    });
}

#[test]
fn a_node_cannot_advertise_the_address_of_a_running_member() {
    simulate(1, || {
        let mut cluster = Cluster::of(2, "");
        let options = format!("{} --advertise {}", peer(1), address_of(2));
        assert_refused(&mut cluster, 9, &options, "already advertises that address");
    });
}
