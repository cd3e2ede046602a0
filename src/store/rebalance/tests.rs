//! Tests of situations that rarely arise by chance, such as late statuses, clusters that merge, and a new
//! placement list that starts while other members are running.

use std::collections::BTreeSet;

use super::{Authority, MemberSnapshot, Phase, Rebalance};
use crate::base::location::Location;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::versions::{just_above, next_version};

fn node(port: u16, generation: i64) -> ProcessId {
    ProcessId::new(Location::new("127.0.0.1", port).unwrap(), generation)
}

fn rebalance(me: &ProcessId) -> Rebalance {
    let mut rebalance = Rebalance::new(me.clone(), Some(2));
    rebalance.mark_joined();
    rebalance
}

fn bootstrap(rebalance: &mut Rebalance) {
    rebalance.bootstrap(2);
    rebalance.on_published();
}

fn update(rebalance: &mut Rebalance, me: &ProcessId, live: &[&ProcessId]) {
    rebalance.update_members(MemberSnapshot {
        me: me.clone(),
        live: live.iter().copied().cloned().collect(),
        leaving: BTreeSet::new(),
    });
    rebalance.on_published();
}

/// Returns a settled cluster of two nodes, in which the first node bootstrapped and the second node joined.
fn two_settled(one: &ProcessId, other: &ProcessId) -> (Rebalance, Rebalance) {
    let (mut first, mut second) = (rebalance(one), rebalance(other));
    bootstrap(&mut first);
    update(&mut first, one, &[one, other]);
    update(&mut second, other, &[one, other]);
    settle(&mut first, &mut second);
    (first, second)
}

/// Lets two nodes with empty tables exchange statuses until both have settled.
fn settle(one: &mut Rebalance, other: &mut Rebalance) {
    for _ in 0..5 {
        ask(one, other);
        ask(other, one);
    }
    assert!(one.is_settled() && other.is_settled());
    assert!(one.is_serving() && other.is_serving());
}

fn ask(asker: &mut Rebalance, asked: &Rebalance) {
    let (asked_at, status) = (asker.isolations(), asked.status_for(&asker.me));
    asker.on_status(Some(asked_at), status, asked.history());
    asker.on_published();
    copy_nothing(asker);
}

/// Completes every outstanding pull as if its source had no keys to send.
fn copy_nothing(rebalance: &mut Rebalance) {
    for (source, _) in rebalance.pulls() {
        rebalance.pulled(rebalance.attempt_id(), &source, None);
    }
}

#[test]
fn a_status_for_a_process_that_was_declared_down_does_not_admit_its_successor() {
    let (one, other, again) = (node(1, 1), node(2, 1), node(2, 2));
    let (mut stays, mut hangs) = two_settled(&one, &other);

    let (asked_at, late) = (hangs.isolations(), stays.status_for(&other));
    let history = stays.history();
    update(&mut stays, &one, &[&one]);
    assert!(
        stays.is_settled(),
        "the remaining node must settle without the hung node"
    );
    update(&mut hangs, &again, &[&one, &again]);
    hangs.on_status(Some(asked_at), late.clone(), history);
    hangs.on_status(None, late, None);
    assert!(
        !hangs.is_serving(),
        "the rejoined node lacks the writes that it missed"
    );

    update(&mut stays, &one, &[&one, &again]);
    settle(&mut stays, &mut hangs);
}

#[test]
fn of_two_statuses_the_later_one_counts() {
    let (one, other, guest) = (node(1, 1), node(2, 1), node(3, 1));
    let (mut mine, mut theirs) = two_settled(&one, &other);

    // After a third node has joined and left, the placement has the same id as before.
    let late = theirs.status_for(&one);
    for live in [&[&one, &other, &guest][..], &[&one, &other]] {
        update(&mut mine, &one, live);
        update(&mut theirs, &other, live);
        ask(&mut mine, &theirs);
    }
    assert_eq!(late.placement_id, mine.current().id());
    mine.on_status(None, late, None);
    assert_eq!(
        mine.phase(),
        Phase::Synced,
        "the peer is still copying keys"
    );
    settle(&mut mine, &mut theirs);
}

#[test]
fn after_a_placement_has_recurred_a_node_copies_only_from_a_peer_that_has_restarted_too() {
    let (one, other, guest) = (node(1, 1), node(2, 1), node(3, 1));
    let (mut aware, mut unaware) = two_settled(&one, &other);
    update(&mut aware, &one, &[&one, &other, &guest]);
    update(&mut aware, &one, &[&one, &other]);

    ask(&mut aware, &unaware);
    assert_eq!(aware.phase(), Phase::Drained);
    assert_eq!(aware.lagging_peers(), [other]);
    ask(&mut unaware, &aware);
    assert!(!unaware.is_settled());
    settle(&mut aware, &mut unaware);
}

#[test]
fn a_node_that_joins_two_networks_that_meet_keeps_the_list_of_one() {
    let [one, other, new] = [1, 2, 3].map(|port| node(port, 1));
    let [mut first, mut second, mut joins] = [&one, &other, &new].map(rebalance);
    bootstrap(&mut first);
    bootstrap(&mut second);
    for (rebalance, me) in [
        (&mut first, &one),
        (&mut second, &other),
        (&mut joins, &new),
    ] {
        update(rebalance, me, &[&one, &other, &new]);
    }
    let mut attempts = BTreeSet::new();
    for asked in [&first, &second, &first, &second] {
        let status = asked.status_for(&new);
        joins.on_status(Some(joins.isolations()), status, asked.history());
        joins.on_published();
        attempts.insert(joins.attempt_id());
    }
    assert_eq!(
        attempts.len(),
        1,
        "the joining node must not restart its copy with every status"
    );

    copy_nothing(&mut joins);
    assert_eq!(joins.phase(), Phase::Synced);
    for _ in 0..4 {
        ask(&mut first, &joins);
        ask(&mut first, &second);
        ask(&mut second, &joins);
        ask(&mut second, &first);
        ask(&mut joins, &first);
        ask(&mut joins, &second);
    }
    for rebalance in [first, second, joins] {
        assert!(
            rebalance.is_settled() && rebalance.is_serving(),
            "{rebalance:?}"
        );
    }
}

#[test]
fn a_node_that_starts_a_list_among_others_answers_nothing_before_it_has_copied_all() {
    let [one, other, new] = [1, 2, 3].map(|port| node(port, 1));
    let [mut starts, mut holder] = [&one, &other].map(rebalance);
    bootstrap(&mut holder);
    // The node that holds all keys is declared down and rejoins, so no member is admitted.
    let again = node(2, 2);
    update(&mut holder, &again, &[&one, &again]);
    update(&mut starts, &one, &[&one, &again]);
    let status = holder.status_for(&one);
    starts.on_status(Some(starts.isolations()), status, None);
    let started = starts.current().id();
    let read = starts.read_placement().map(|read| read.id());
    assert_eq!(read, Some(started));
    let status = starts.status_for(&again);
    holder.on_status(Some(holder.isolations()), status, starts.history());

    for (rebalance, me) in [(&mut starts, &one), (&mut holder, &again)] {
        assert!(!rebalance.routing().may_read_at(started));
        update(rebalance, me, &[&one, &again, &new]);
        assert!(
            !rebalance.routing().may_read_at(started),
            "the node has still copied nothing after the next placement was installed"
        );
    }
}

/// Two nodes are on one side of a network partition, and a third node is on the other side. Each node learns
/// that the other side has declared it down. The first node learns it earliest and adopts the second node's
/// list.
#[test]
fn a_network_goes_on_when_its_first_member_has_a_list_and_no_member_is_admitted() {
    let [one, two, three] = [1, 2, 3].map(|port| node(port, 1));
    let [one_again, two_again, three_again] = [1, 2, 3].map(|port| node(port, 2));
    let (mut first, mut second) = two_settled(&one, &two);
    let mut third = rebalance(&three);
    bootstrap(&mut third);
    let live = [&one_again, &two, &three_again];
    update(&mut third, &three_again, &live);
    update(&mut second, &two, &live);
    update(&mut first, &one_again, &live);
    ask(&mut first, &second);
    assert!(first.read_placement().is_some() && !first.is_serving());

    let live = [&one_again, &two_again, &three_again];
    update(&mut first, &one_again, &live);
    update(&mut second, &two_again, &live);
    update(&mut third, &three_again, &live);
    for _ in 0..5 {
        ask(&mut first, &second);
        ask(&mut first, &third);
        ask(&mut second, &first);
        ask(&mut second, &third);
        ask(&mut third, &first);
        ask(&mut third, &second);
    }
    for rebalance in [first, second, third] {
        assert!(
            rebalance.is_settled() && rebalance.is_serving(),
            "{rebalance:?}"
        );
    }
}

/// A joining node may receive a status from another joining node before it hears of the member that has a
/// list.
#[test]
fn a_node_that_has_not_joined_yet_starts_no_list() {
    let (one, other) = (node(1, 1), node(2, 1));
    let mut joins = Rebalance::new(one.clone(), Some(2));
    let mut beside = rebalance(&other);
    update(&mut joins, &one, &[&one, &other]);
    update(&mut beside, &other, &[&one, &other]);
    ask(&mut joins, &beside);
    assert!(!joins.is_serving());
    joins.mark_joined();
    assert!(
        joins.is_serving(),
        "the node must start a list, because no member has one"
    );
}

#[test]
fn a_list_is_adopted_only_from_a_node_that_has_this_one_in_its_placement() {
    let (one, new) = (node(1, 1), node(2, 1));
    let (mut first, mut joins) = (rebalance(&one), rebalance(&new));
    bootstrap(&mut first);
    update(&mut joins, &new, &[&one, &new]);
    let status = first.status_for(&new);
    joins.on_status(Some(joins.isolations()), status, first.history());
    assert!(
        joins.read_placement().is_none(),
        "the sender could forget its list without waiting for the joining node"
    );
    update(&mut first, &one, &[&one, &new]);
    settle(&mut first, &mut joins);
}

#[test]
fn a_node_that_reads_by_an_unknown_placement_admits_no_other() {
    let (one, new) = (node(1, 1), node(2, 1));
    let (mut first, mut joins) = (rebalance(&one), rebalance(&new));
    bootstrap(&mut first);
    for (rebalance, me) in [(&mut first, &one), (&mut joins, &new)] {
        update(rebalance, me, &[&one, &new]);
    }
    let mut status = first.status_for(&new);
    status.placement_ids.push(77);
    status.read_placement_id = Some(77);
    joins.on_status(Some(joins.isolations()), status, first.history());
    assert!(
        !joins.is_serving(),
        "the joining node's writes would not reach the peer's read placement"
    );
    ask(&mut joins, &first);
    assert!(joins.is_serving());
}

#[test]
fn a_placement_is_drained_when_the_writes_that_started_before_have_ended() {
    let (one, other) = (node(1, 1), node(2, 1));
    let (mut first, _) = two_settled(&one, &other);
    let before = first.routing();
    let names: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let keys = names.iter().map(|name| Key::new(name.as_bytes()));
    assert!(keys.clone().any(|key| before.may_write(key)));
    let ticket = before.issue_ticket();

    let guest = node(3, 1);
    let live = [&one, &other, &guest].map(Clone::clone).into();
    first.update_members(MemberSnapshot {
        me: one.clone(),
        live,
        leaving: BTreeSet::new(),
    });
    assert_eq!(
        first.phase(),
        Phase::Installed,
        "a write can still start with the previous snapshot"
    );
    first.on_published();
    assert_eq!(
        first.phase(),
        Phase::Installed,
        "an earlier write is still in progress"
    );
    assert!(first.routing().is_later_than(&ticket));
    assert!(keys.clone().any(|key| first.routing().may_write(key)));
    let _later = first.routing().issue_ticket();
    drop(ticket);
    first.advance();
    assert_eq!(first.phase(), Phase::Drained);
}

#[test]
fn an_isolated_node_serves_again_when_all_members_have_confirmed() {
    let (one, other) = (node(1, 1), node(2, 1));
    let (mut first, second) = two_settled(&one, &other);
    let asked_before = first.isolations();
    first.on_isolation(1);
    assert!(!first.is_serving() && !first.routing().may_read_at(first.current().id()));
    let status = second.status_for(&one);
    first.on_status(Some(asked_before), status.clone(), None);
    first.on_status(None, status, None);
    assert!(
        !first.is_serving(),
        "these statuses may have been sent before the isolation"
    );
    assert_eq!(first.lagging_peers(), [other]);
    ask(&mut first, &second);
    assert!(first.is_serving());
    assert_eq!(first.lagging_peers(), []);
}

#[test]
fn a_write_that_outlasts_its_rebalance_does_not_wait_for_a_node_that_died() {
    let (one, other) = (node(1, 1), node(2, 1));
    let (mut stays, _dies) = two_settled(&one, &other);
    stays.update_members(MemberSnapshot {
        me: one.clone(),
        live: BTreeSet::from([one.clone()]),
        leaving: BTreeSet::new(),
    });
    // When the write starts, the list still contains the placement with the dead node.
    let key = Key::new(b"key");
    let ticket = stays.routing().issue_ticket();
    stays.on_published();
    assert!(stays.is_settled());
    stays.routing().visit_targets(&ticket, key, |target| {
        panic!("the write waits for {target:?}")
    });
}

/// Before the consensus has started, one of three nodes is cut off from the other two and declares them down.
/// Later it learns that their processes have exited.
#[test]
fn a_minority_keeps_the_placement_by_which_it_is_one() {
    let nodes = [1, 2, 3].map(|port| node(port, 1));
    let [one, other, third] = &nodes;
    let mut all = [one, other, third].map(rebalance);
    bootstrap(&mut all[0]);
    for (rebalance, me) in all.iter_mut().zip(&nodes) {
        update(rebalance, me, &[one, other, third]);
    }
    let [minority, second, last] = &mut all;
    for _ in 0..5 {
        for asked in [&*second, last] {
            ask(minority, asked);
        }
        ask(second, minority);
        ask(second, last);
        ask(last, minority);
        ask(last, second);
    }
    assert!(minority.is_settled());
    let before = minority.current().id();

    let alone = MemberSnapshot {
        live: BTreeSet::from([one.clone()]),
        me: one.clone(),
        leaving: BTreeSet::new(),
    };
    minority.follow(
        Authority {
            vote: None,
            awaited: vec!["127.0.0.1:2".parse().unwrap()],
        },
        alone.clone(),
    );
    minority.on_published();
    assert_eq!(minority.phase(), Phase::Synced);
    assert!(minority.routing().knows(before) && !minority.is_settled());
    assert!(
        minority.lacks_founder(),
        "the node must not count itself as the whole cluster"
    );

    // The other two processes have exited, so they do not count towards the quorum.
    minority.follow(Authority::default(), alone);
    assert!(minority.is_settled() && !minority.routing().knows(before));
}

#[test]
fn an_unknown_writer_needs_a_further_save_only_for_a_value() {
    let (one, other) = (node(1, 1), node(2, 1));
    let (mut first, _) = two_settled(&one, &other);
    let of_member = next_version(20, 0, other.writer_id());
    assert!(!first.has_recorded(of_member, true));
    first.record_write(next_version(10, 0, one.writer_id()));
    assert!(first.has_recorded(of_member, false));
    assert!(first.has_recorded(just_above(of_member), true));
    assert!(!first.has_recorded(just_above(of_member), false));
}
