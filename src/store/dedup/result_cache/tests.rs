//! Unit tests of the result cache.

use super::*;
use crate::protocol::request::WriteIds;

const POINT: u32 = 7;

fn outcome(version: i64) -> WriteOutcome {
    WriteOutcome {
        version,
        ..WriteOutcome::default()
    }
}

#[test]
fn a_write_is_known_by_its_id_for_half_a_minute() {
    let (recent, ids) = (ResultCache::default(), WriteIds::default());
    let (first, second) = (ids.next(), ids.next());
    recent.record(first, POINT, outcome(7), 1_000);
    assert_eq!(recent.recall(first, 2_000), WriteStatus::Known(outcome(7)));
    assert_eq!(recent.recall(second, 2_000), WriteStatus::Unknown);
    assert!(recent.begin(second, POINT, 2_000));
    assert_eq!(recent.recall(second, 2_000), WriteStatus::Running);
    recent.abandon(second);
    recent.abandon(first);
    assert_eq!(recent.recall(second, 2_000), WriteStatus::Unknown);
    recent.record(first, POINT, outcome(8), 1_500);
    assert_eq!(recent.recall(first, 2_000), WriteStatus::Known(outcome(8)));
    // This id falls into the same shard as the first id, so recording it evicts the expired result.
    let later = WriteId {
        origin: first.origin.wrapping_add(SHARDS as i64),
        ..first
    };
    recent.record(later, POINT, outcome(9), 1_001 + RETENTION_MS);
    assert_eq!(recent.recall(first, 40_000), WriteStatus::Unknown);
}

#[test]
fn of_two_nodes_that_ask_each_other_at_the_same_time_none_begins() {
    let (one, other) = (ResultCache::default(), ResultCache::default());
    let id = WriteIds::default().next();
    assert!(one.ask_others(id, 1) && other.ask_others(id, 1));
    assert_eq!(one.recall_for_peer(id, 1, 2), WriteStatus::Unknown);
    assert_eq!(other.recall_for_peer(id, 1, 2), WriteStatus::Unknown);
    assert!(!one.begin(id, POINT, 3) && !other.begin(id, POINT, 3));
    // The next attempt may begin, because this time the other node does not ask at the same time.
    assert!(one.ask_others(id, 4));
    assert_eq!(other.recall_for_peer(id, 1, 5), WriteStatus::AskedFor);
    assert!(one.begin(id, POINT, 6));
    assert_eq!(one.recall_for_peer(id, 1, 7), WriteStatus::Running);
}

/// Returns the results on all pages that a cache sends for keys at these points.
fn pages(recent: &ResultCache, now_ms: u64, points: &[u32]) -> Vec<CachedResult> {
    let (mut writes, mut next) = (Vec::new(), Some(0));
    while let Some(place) = next {
        let page = recent.page(place, now_ms, |point| points.contains(&point));
        writes.extend(page.writes);
        next = page.next;
    }
    writes
}

#[test]
fn a_new_replica_learns_the_results_of_the_writes_of_its_keys() {
    let (old, new, ids) = (
        ResultCache::default(),
        ResultCache::default(),
        WriteIds::default(),
    );
    let all: Vec<WriteId> = (0..40_000).map(|_| ids.next()).collect();
    for (number, id) in all.iter().enumerate() {
        old.record(*id, number as u32 % 2, outcome(number as i64 + 1), 5_000);
    }
    let running = ids.next();
    assert!(old.begin(running, 0, 5_000));
    assert_eq!(pages(&old, 5_000 + ATTEMPT_LIFETIME_MS, &[0, 1]), []);
    // A result that the new replica has itself takes precedence over a transferred result.
    new.record(all[0], 0, outcome(90_000), 100);
    let sent = pages(&old, 7_000, &[0]);
    assert_eq!(sent.len(), 20_000);
    sent.iter().for_each(|write| new.learn(write, 300));
    let known = |at: usize| new.recall(all[at], 300);
    assert_eq!(known(0), WriteStatus::Known(outcome(90_000)));
    assert_eq!(known(39_998), WriteStatus::Known(outcome(39_999)));
    assert_eq!(known(39_999), WriteStatus::Unknown, "its key did not move");
    assert_eq!(new.recall(running, 300), WriteStatus::Unknown);
    assert!(!new.begin(all[2], 0, 300), "an earlier attempt had effect");
}

#[test]
fn ids_of_two_processes_differ() {
    assert_ne!(WriteIds::default().next(), WriteIds::default().next());
}

#[test]
fn a_cache_that_has_overflowed_reports_that_it_may_have_forgotten_a_write() {
    let recent = ResultCache::default();
    let id = |number: usize| WriteId {
        origin: (number * SHARDS) as i64,
        number: 0,
    };
    for number in 0..=MAX_IN_SHARD {
        recent.record(id(number), POINT, outcome(1), 1_000);
    }
    assert_eq!(recent.recall(id(0), 1_000), WriteStatus::Forgotten);
    assert_eq!(recent.recall(id(1), 1_000), WriteStatus::Known(outcome(1)));
    let later = recent.recall(id(0), 1_001);
    assert_eq!(
        later,
        WriteStatus::Unknown,
        "the write started after the eviction"
    );
}

#[test]
fn a_result_that_another_node_has_confirmed_is_not_forgotten() {
    let ([own, other], id) = (<[ResultCache; 2]>::default(), WriteIds::default().next());
    own.record(id, POINT, outcome(7), 0);
    other.record(id, POINT, outcome(7), 0);
    own.learn(&other.page(0, 0, |_| true).writes[0], 0);
    for (node, left) in [
        (own, WriteStatus::Known(outcome(7))),
        (other, WriteStatus::Unknown),
    ] {
        node.forget(id, outcome(7));
        assert_eq!(node.recall(id, 0), left);
    }
}

#[test]
fn an_idle_cache_frees_its_memory_and_works_again_afterwards() {
    let (recent, ids) = (ResultCache::default(), WriteIds::default());
    let allocated = || {
        recent
            .shards
            .iter()
            .map(|it| it.lock().records.allocated())
            .sum::<usize>()
    };
    for now in [0, 100_000] {
        let all: Vec<WriteId> = ids.several().take(20_000).collect();
        for id in &all {
            recent.record(*id, POINT, outcome(1), now);
        }
        recent.drop_expired(now + RETENTION_MS);
        assert!(
            all.iter()
                .all(|id| recent.recall(*id, now) == WriteStatus::Known(outcome(1)))
        );
        recent.drop_expired(now + RETENTION_MS + 1);
        assert_eq!(
            (recent.recall(all[0], now), allocated()),
            (WriteStatus::Unknown, 0)
        );
    }
}

#[test]
fn every_part_of_a_result_is_kept() {
    let (recent, ids) = (ResultCache::default(), WriteIds::default());
    for flags in 0..8 {
        let outcome = WriteOutcome {
            version: i64::MAX - flags,
            existed: flags & 1 != 0,
            is_undone: flags & 2 != 0,
            is_unmet: flags & 4 != 0,
        };
        let (id, point, age_ms) = (ids.next(), u32::MAX - flags as u32, 5);
        recent.record(id, point, outcome, 10);
        assert_eq!(
            pages(&recent, 15, &[point]),
            [CachedResult {
                id,
                point,
                outcome,
                age_ms
            }]
        );
    }
}
