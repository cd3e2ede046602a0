//! Nodes that start at about the same time found one network.

use crate::cluster::{Cluster, location};
use crate::kernel::{sleep, up_to};
use crate::run::simulate_seeds;
use crate::story::has_logged;

#[test]
fn nodes_with_one_list_of_peers_found_one_network_whichever_starts_last() {
    simulate_seeds(9, |seed| {
        let (mut cluster, mut hosts) = (Cluster::new(""), [1, 2, 3]);
        let peers = format!(
            "-h {}",
            hosts.map(|host| location(host).to_string()).join(",")
        );
        hosts.rotate_left(seed as usize % 3);
        for host in hosts {
            cluster.start_with(host, &peers);
            sleep(up_to([1, 300, 2_000][seed as usize / 3 % 3]));
        }
        cluster.settle();
        assert_eq!(cluster.running(), [1, 2, 3]);
        let founders = hosts
            .iter()
            .filter(|host| has_logged(**host, "Initiating the network"));
        assert_eq!(founders.count(), 1);
    });
}
