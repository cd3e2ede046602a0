//! Nodes find each other, and form one network with the right ones.

use crate::cluster::{Cluster, client, location};
use crate::kernel::Link::Drops;
use crate::kernel::{Host, ms, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::story::{has_logged, hosts_that_logged};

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
        assert!(has_logged(1, "is of another network: diststore.Store/"));
        client(1).put(b"key", b"one").unwrap();
        client(3).put(b"key", b"two").unwrap();
        let values = [1, 2].map(|host| client(host).get(b"key").unwrap().unwrap());
        assert_eq!(values, [b"one", b"two"]);
    });
}

#[test]
fn no_member_is_removed_in_a_short_split_or_when_a_long_one_ends() {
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
