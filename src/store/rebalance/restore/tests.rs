//! Tests of the rules for restoring a cluster from its data directories.

use std::collections::BTreeSet;

use super::*;
use crate::base::location::Location;
use crate::protocol::placement::ProcessId;
use crate::store::rebalance::{
    Authority, DiskState, MemberSnapshot, Phase, Reason, Rebalance, Reload,
};

fn node(port: u16, generation: i64) -> ProcessId {
    ProcessId::new(Location::new("127.0.0.1", port).unwrap(), generation)
}

/// Returns the state that `process` would have saved for a placement with the given members.
fn saved(process: &ProcessId, placement: &[&ProcessId], switch_number: u64) -> Saved {
    Saved {
        processes: vec![process.clone()],
        placement: Some(Arc::new(Placement::new(placement.iter().copied().cloned()))),
        switch_number,
        may_have_served_alone: false,
    }
}

/// Returns a node that has restarted with the given saved state and sees the given live members.
fn started(me: &ProcessId, live: &[&ProcessId], saved: Option<Saved>) -> Rebalance {
    let mut rebalance = Rebalance::new(me.clone(), Some(3));
    rebalance.use_disk(DiskState {
        saved: saved.unwrap_or_default(),
        ..DiskState::default()
    });
    rebalance.update_members(MemberSnapshot {
        me: me.clone(),
        live: live.iter().copied().cloned().collect(),
        leaving: BTreeSet::new(),
    });
    rebalance.mark_joined();
    rebalance.on_published();
    rebalance
}

/// Gives `asker` the status of `asked`, and then simulates the reloads, pulls and saves that follow from it.
fn ask(asker: &mut Rebalance, asked: &Rebalance) {
    let (asked_at, status) = (asker.isolations(), asked.status_for(&asker.me));
    asker.on_status(Some(asked_at), status, asked.history());
    for _ in 0..3 {
        asker.on_published();
        if asker.must_reload().is_some() {
            asker.on_reloaded(false);
        }
        for (source, _) in asker.pulls() {
            asker.pulled(asker.attempt_id(), &source, None);
        }
        if let Some(saved) = asker.wanted_save() {
            asker.on_saved(saved);
        }
    }
}

#[test]
fn a_node_that_stayed_alone_serves_alone_and_one_that_died_before_it_waits() {
    let [one, two] = [node(1, 1), node(2, 1)];
    let [one_again, two_again] = [node(1, 2), node(2, 2)];
    let stayed = started(&one_again, &[&one_again], Some(saved(&one, &[&one], 2)));
    assert!(stayed.wait.is_none() && stayed.is_serving());
    let died = started(
        &two_again,
        &[&two_again],
        Some(saved(&two, &[&one, &two], 1)),
    );
    assert_eq!(
        died.awaited(&[Reason::Directories]),
        std::slice::from_ref(&one.location)
    );
    assert!(!died.is_serving());
}

#[test]
fn more_than_half_of_the_newest_placement_restore_it_and_others_offer_nothing() {
    let [one, two, three] = [node(1, 1), node(2, 1), node(3, 1)];
    let [one_again, two_again, three_again] = [node(1, 2), node(2, 2), node(3, 2)];
    let live = [&one_again, &two_again, &three_again];
    // The third node was absent when the other two switched to the newest placement.
    let newest = [&one, &two];
    let mut first = started(&one_again, &live, Some(saved(&one, &newest, 2)));
    let mut away = started(
        &three_again,
        &live,
        Some(saved(&three, &[&one, &two, &three], 1)),
    );
    ask(&mut first, &away);
    ask(&mut away, &first);
    assert_eq!(
        first.awaited(&[Reason::Directories]),
        std::slice::from_ref(&two.location)
    );
    assert_eq!(
        away.awaited(&[Reason::Directories]),
        std::slice::from_ref(&two.location)
    );
    let mut second = started(&two_again, &live, Some(saved(&two, &newest, 2)));
    for _ in 0..6 {
        ask(&mut first, &second);
        ask(&mut first, &away);
        ask(&mut second, &first);
        ask(&mut second, &away);
        let had_read = away.read_placement.is_some();
        ask(&mut away, &first);
        assert!(
            had_read || !away.offers_all,
            "the absent node must not offer its stale keys"
        );
        ask(&mut away, &second);
    }
    for rebalance in [&first, &second, &away] {
        assert!(rebalance.is_settled() && rebalance.is_serving());
        assert_eq!(rebalance.switch_number, 3);
        let disk = rebalance.disk.as_ref().unwrap();
        assert_eq!(disk.saved.processes, std::slice::from_ref(&rebalance.me));
    }
}

#[test]
fn a_node_switches_only_when_that_is_saved() {
    let me = node(1, 1);
    let mut alone = started(&me, &[&me], None);
    alone.bootstrap(3);
    alone.on_published();
    assert_eq!(alone.phase(), Phase::Drained);
    let synced = alone.wanted_save().unwrap();
    assert_eq!(synced.processes, std::slice::from_ref(&me));
    assert!(synced.placement.is_none());
    alone.on_saved(synced);
    assert_eq!(alone.phase(), Phase::Synced);
    let switched = alone.wanted_save().unwrap();
    assert!(switched.placement.is_some());
    alone.on_saved(switched);
    assert_eq!(alone.phase(), Phase::Settled);
    assert_eq!(alone.wanted_save(), None);
}

#[test]
fn a_node_that_is_cut_off_before_consensus_does_not_forget_the_others() {
    let [one, two] = [node(1, 1), node(2, 1)];
    let mut cut_off = started(&one, &[&one], Some(saved(&one, &[&one, &two], 1)));
    let alone = MemberSnapshot {
        me: one.clone(),
        live: BTreeSet::from([one.clone()]),
        leaving: BTreeSet::new(),
    };
    cut_off.follow(
        Authority {
            vote: None,
            awaited: vec![two.location.clone()],
        },
        alone.clone(),
    );
    cut_off.bootstrap(3);
    cut_off.on_published();
    assert_eq!(cut_off.phase(), Phase::Synced);
    assert_eq!(cut_off.wanted_save(), None);
    cut_off.follow(Authority::default(), alone);
    let saved = cut_off.wanted_save().unwrap();
    assert_eq!(saved.placement.unwrap().members().len(), 1);
}

#[test]
fn what_was_saved_after_the_placement_that_was_restored_is_offered() {
    let [one, two, three] = [node(1, 10), node(2, 10), node(3, 10)];
    let [one_again, two_again, three_again] = [node(1, 20), node(2, 21), node(3, 21)];
    // The second and third nodes continued without the first node, but the first node restarts before them.
    let mut first = started(&one_again, &[&one_again], Some(saved(&one, &[&one], 5)));
    first.on_reloaded(false);
    while let Some(saved) = first.wanted_save() {
        first.on_saved(saved);
    }
    assert!(first.is_settled());
    let live = [&one_again, &two_again];
    first.update_members(MemberSnapshot {
        me: one_again.clone(),
        live: live.iter().copied().cloned().collect(),
        leaving: BTreeSet::new(),
    });
    let later = |switch_number| Some(saved(&two, &[&two, &three], switch_number));
    for (switch_number, is_offered) in [(5, true), (9, true), (4, false)] {
        let mut second = started(&two_again, &live, later(switch_number));
        let (asked_at, status) = (second.isolations(), first.status_for(&second.me));
        second.on_status(Some(asked_at), status, first.history());
        let is_all = matches!(second.must_reload(), Some(Reload::All));
        assert_eq!((is_all, second.offers_all), (is_offered, is_offered));
    }
    // This directory was saved by a member of the restored cluster, which then crashed again.
    let since = saved(&two_again, &[&one_again, &two_again, &three_again], 9);
    let mut returned = started(&node(2, 30), &live, Some(since));
    let (asked_at, status) = (returned.isolations(), first.status_for(&returned.me));
    returned.on_status(Some(asked_at), status, first.history());
    assert!(returned.must_reload().is_none() && !returned.offers_all);
}
