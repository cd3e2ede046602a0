//! Tests that `storestatus --declare-gone` ends the wait for a voter.

use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;

use super::outages::{DATA, SIZED, UNSIZED, follow_advice};
use super::standbys::{assert_stops, count};
use crate::cluster::{Cluster, location};
use crate::kernel::{Link, any, eventually, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::story::{eras, has_logged};

#[test]
fn a_lone_survivor_serves_once_the_members_that_it_names_are_declared_gone() {
    long_test!();
    simulate_seeds(3, |seed| {
        let mut cluster = Cluster::of(3, [DATA, SIZED, UNSIZED][seed as usize % 3]);
        count(1, 0);
        sleep(ms(1_000));
        (1..=3).for_each(|host| cluster.cut_power(host));
        cluster.start(1);
        assert_stops(1);
        follow_advice(1);
        cluster.settle();
        count(1, 1);
        cluster.cut_power(1);
        cluster.start(1);
        cluster.settle();
        count(1, 2);
    });
}

#[test]
fn only_one_node_decides_after_all_members_are_declared_gone() {
    long_test!();
    simulate(12, || {
        let mut cluster = Cluster::of(5, &format!("{DATA} --cluster-size 5 --replicas 5"));
        count(1, 0);
        (1..=2).for_each(|host| cluster.leave(host));
        (3..=5).for_each(|host| cluster.cut_power(host));
        [1, 2, 6, 7, 8]
            .into_iter()
            .for_each(|host| cluster.start(host));
        // The empty nodes get the old configuration from one standby before they hear what the other has decided.
        let (slow, others) = any(&[([1], [2, 6, 7, 8]), ([2], [1, 6, 7, 8])]);
        cluster.spoil(&slow, &others, Link::Delays(ms(200)));
        assert_stops(1);
        follow_advice(1);
        cluster.settle();
        assert_eq!(eras(), 2);
        count(1, 1);
    });
}

#[test]
fn a_member_can_be_declared_gone_as_soon_as_it_has_left() {
    long_test!();
    simulate(2, || {
        let cluster = Cluster::of(5, &format!("{DATA} --cluster-size 5"));
        for host in [4, 5] {
            cluster.leave(host);
            cluster.declare_gone(host);
        }
        cluster.settle();
        cluster.leave(3);
        count(1, 0);
    });
}

#[test]
fn members_that_hang_can_be_declared_gone_while_they_are_still_on_the_ring() {
    long_test!();
    simulate(2, || {
        let cluster = Cluster::of(3, SIZED);
        cluster.stop(2);
        cluster.stop(3);
        assert!(eventually(ms(5_000), || has_logged(1, "--declare-gone")));
        for host in [2, 3] {
            let nodes =
                StoreStatus::declare_gone(&Dialer::default(), &location(1), &location(host));
            assert_eq!(nodes.unwrap(), 1);
        }
        cluster.settle_among(&[1]);
    });
}
