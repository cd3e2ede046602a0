//! Tests nodes without disks that lose the majority of their cluster at once, with proof that it is dead.

use super::standbys::{assert_stops, count};
use crate::cluster::{Cluster, client};
use crate::kernel::{Link, below, sleep, up_to};
use crate::run::{simulate, simulate_seeds};

#[test]
fn the_survivors_go_on_by_themselves() {
    simulate_seeds(6, |seed| {
        let (nodes, dying) = [(3, 2), (4, 3), (5, 3)][seed as usize % 3];
        let mut cluster = Cluster::of(nodes, "--replicas 4");
        count(1, 0);
        let mut survivors = cluster.running();
        let dead = Vec::from_iter((0..dying).map(|_| survivors.remove(below(survivors.len()))));
        sleep(up_to(3_000));
        cluster.kill_with_proof(&dead);
        count(survivors[0], 1);
        dead.iter().for_each(|host| cluster.start(*host));
        cluster.settle();
        count(dead[0], 2);
    });
}

#[test]
fn a_node_that_slept_through_the_last_writes_waits_for_an_operator() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        count(1, 0);
        cluster.stop(3);
        count(1, 1);
        // A node that has yet to hear of the vote would send the write to the socket of the sleeping node.
        cluster.spoil(&[1, 2], &[3], Link::Drops);
        client(1).put(b"missed", b"").unwrap();
        cluster.kill(1);
        cluster.kill(2);
        cluster.resume(3);
        cluster.kill_with_proof(&[1, 2]);
        assert_stops(3);
        cluster.declare_gone(1);
        cluster.declare_gone(2);
        cluster.settle();
        assert_eq!(client(3).get(b"missed").unwrap(), None);
    });
}
