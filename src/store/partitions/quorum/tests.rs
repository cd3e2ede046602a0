//! Tests of the rules by which members confirm each other.

use super::*;
use crate::store::rebalance::{MemberSnapshot, Rebalance};

fn node(number: u16) -> ProcessId {
    ProcessId::new(Location::new("10.0.0.1", number).unwrap(), 1)
}

/// Returns the routing snapshot of node 1 in a settled cluster of these members.
fn routing(members: &[u16]) -> Routing {
    routing_with_leavers(members, &[])
}

/// Like `routing`, with additional nodes that are leaving the cluster.
fn routing_with_leavers(members: &[u16], leaving: &[u16]) -> Routing {
    let nodes = |numbers: &[u16]| numbers.iter().map(|number| node(*number)).collect();
    let mut rebalance = Rebalance::new(node(1), Some(3));
    rebalance.update_members(MemberSnapshot {
        me: node(1),
        live: nodes(members),
        leaving: nodes(leaving),
    });
    rebalance.bootstrap(3);
    rebalance.routing()
}

fn confirmed_by(numbers: &[u16], at: u64, routing: &Routing) -> Quorum {
    let mut quorum = Quorum::default();
    for number in numbers {
        quorum.record(at, node(*number), routing.current().clone());
    }
    quorum
}

#[test]
fn a_majority_must_have_confirmed_recently() {
    let five = routing(&[1, 2, 3, 4, 5]);
    let until = |numbers: &[u16]| confirmed_by(numbers, 100, &five).until(200, &five, &[]);
    assert_eq!(until(&[2]), 0);
    assert_eq!(until(&[2, 3]), 100 + LEASE_MS);
    let four = routing(&[1, 2, 3, 4]);
    let half = confirmed_by(&[2], 100, &four).until(200, &four, &[]);
    assert_eq!(half, 0, "neither of two equal halves serves");
    let alone = routing(&[1]);
    assert_eq!(Quorum::default().until(200, &alone, &[]), u64::MAX);
}

#[test]
fn confirmations_that_are_missing_for_a_moment_are_not_lost() {
    let mut quorum = Quorum::default();
    assert!(!quorum.is_lost(5_000, 4_000));
    assert!(!quorum.is_lost(5_900, 4_000));
    assert!(
        !quorum.is_lost(5_950, 7_900),
        "a new confirmation has arrived"
    );
    assert!(!quorum.is_lost(7_900, 7_900));
    assert!(quorum.is_lost(7_900 + PATIENCE_MS, 7_900));
}

#[test]
fn the_oldest_confirmation_of_the_majority_limits_the_lease() {
    let five = routing(&[1, 2, 3, 4, 5]);
    let mut quorum = confirmed_by(&[2], 900, &five);
    quorum.record(400, node(3), five.current().clone());
    quorum.record(100, node(4), five.current().clone());
    assert_eq!(quorum.until(1_000, &five, &[]), 400 + LEASE_MS);
}

#[test]
fn a_member_that_was_confirmed_must_have_stopped_before_another_placement_is() {
    let (five, three) = (routing(&[1, 2, 3, 4, 5]), routing(&[1, 2, 3]));
    let (out_of_reach, ended) = ([node(4).location], []);
    let mut quorum = Quorum::default();
    let ids = (five.current().id(), three.current().id());
    assert!(quorum.confirm(1_000, (&node(4), ids.0), &five, &[]));
    let asked = (&node(2), ids.1);
    assert!(!quorum.confirm(1_000 + LEASE_MS - 1, asked, &three, &out_of_reach));
    assert_eq!(quorum.until(1_000 + LEASE_MS - 1, &three, &out_of_reach), 0);
    assert!(
        quorum.confirm(1_001, asked, &three, &ended),
        "node 4 has exited"
    );
    assert!(quorum.confirm(1_000 + LEASE_MS, asked, &three, &out_of_reach));
    let other = (&node(4), ids.0);
    assert!(
        !quorum.confirm(9_000, other, &three, &[]),
        "node 4 has another placement"
    );
}

#[test]
fn a_node_is_confirmed_while_it_leaves_and_needs_nobody_when_it_is_the_last_one() {
    let staying = routing_with_leavers(&[1, 2], &[3]);
    let id = staying.current().id();
    assert!(Quorum::default().confirm(1_000, (&node(3), id), &staying, &[]));
    assert!(!Quorum::default().confirm(1_000, (&node(4), id), &staying, &[]));
    let last = routing(&[]);
    assert_eq!(Quorum::default().until(1_000, &last, &[]), u64::MAX);
}

#[test]
fn confirmations_of_a_placement_with_an_unreachable_member_do_not_count() {
    let (five, three) = (routing(&[1, 2, 3, 4, 5]), routing(&[1, 2, 3]));
    let out_of_reach = [node(4), node(5)].map(|node| node.location);
    let mut quorum = confirmed_by(&[2, 3], 1_000, &five);
    assert_eq!(
        quorum.until(1_100, &three, &[]),
        1_000 + LEASE_MS,
        "nodes 4 and 5 have left"
    );
    assert_eq!(quorum.until(1_100, &three, &out_of_reach), 0);
    quorum.record(1_200, node(2), three.current().clone());
    assert_eq!(quorum.until(1_300, &three, &out_of_reach), 1_200 + LEASE_MS);
}
