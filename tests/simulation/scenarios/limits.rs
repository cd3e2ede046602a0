//! Tests that a write that exceeds a limit is refused with a reason, and that no stored value is lost.

use std::fmt::Debug;

use thrifty_p2p::diststore::{self, TStoreSyncClient};
use thrifty_p2p::error::Error;
use thrifty_p2p::locator::TBaseSyncClient;
use thrifty_p2p::testing::parallel_map;

use super::original::their_keys;
use crate::attempts::{attempt, write};
use crate::cluster::{Cluster, call, client, location, stats};
use crate::kernel::{Link, eventually, ms, now, sleep, without_late_packets};
use crate::run::simulate;
use crate::scene::NO_PULLS;
use crate::story::has_logged;

const FULL: &str = "the memory for keys and values is full";
/// This many consecutive write ids visit every shard of the result cache: 16 shards, with eight ids in a row each.
const SHARD_CYCLE: usize = 128;

fn assert_refused(result: Result<impl Debug, Error>, words: &str) {
    let reason = result.unwrap_err().to_string();
    assert!(reason.contains(words), "{reason}");
}

#[test]
fn a_full_node_refuses_the_values_that_need_room() {
    simulate(1, || {
        Cluster::of(1, "--max-value 1000 --max-memory 20000");
        let client = client(1);
        assert_refused(client.put(b"0", &[0; 1001]), "1001 bytes; at most 1000");
        assert_refused(client.put(&[0; 65_532], b""), "65532 bytes; at most 65531");
        client.put(b"old", &[1; 1000]).unwrap();
        let pair = |key: usize| write(key as i64, &key.to_string(), Some(&[1; 800]), None);
        let told = attempt::<30>(1, std::array::from_fn(pair));
        for (key, result) in told.iter().enumerate() {
            let value = client.get(key.to_string().as_bytes()).unwrap();
            assert_eq!(value, result.refused.is_none().then(|| vec![1; 800]));
            assert!(result.refused.iter().all(|reason| reason.contains(FULL)));
        }
        assert!((15..25).contains(&stats(1).unwrap().keys.unwrap()));
        assert!(!client.delete(&[0; 2000]).unwrap());
        client.put(b"old", &[2; 1000]).unwrap();
        assert!(client.delete(b"old").unwrap());
        // There is room now, but not for a late attempt of a write that was refused.
        let late = told.iter().position(|it| it.refused.is_some()).unwrap();
        assert!(attempt(1, [pair(late)])[0].refused.is_some());
        assert_eq!(client.get(late.to_string().as_bytes()).unwrap(), None);
        assert_eq!(attempt(1, [pair(30)])[0].refused, None);
    });
}

#[test]
fn full_memory_is_reported_and_deleting_makes_room_again_and_again() {
    simulate(1, || {
        Cluster::of(3, "--max-memory 2000");
        let client = client(1);
        let full_nodes = || (1..=3).filter(|host| stats(*host).unwrap().full_memory.is_some());
        for round in 0..3 {
            // An empty value takes exactly as much memory as its tombstone.
            let keys = (0..100).map(|number| [round, number]);
            let keys = Vec::from_iter(keys.take_while(|key| client.put(key, b"").is_ok()));
            assert_eq!(keys.len(), 38);
            sleep(ms(1_000));
            let full = full_nodes().next().unwrap();
            assert!(round > 0 || has_logged(full, FULL));
            for key in keys {
                assert!(client.delete(&key).unwrap());
            }
            sleep(ms(1_000));
            assert_eq!(full_nodes().count(), 0);
            assert!(round > 0 || has_logged(full, "has room again"));
        }
    });
}

#[test]
fn a_write_that_a_slow_replica_rejects_is_refused_with_the_reason() {
    simulate(2, || {
        let mut cluster = Cluster::of(2, "");
        cluster.start_with(3, &format!("-h {} --max-memory 5000", location(1)));
        cluster.settle();
        cluster.spoil(&[1, 2], &[3], Link::DelaysCalls("replicate", ms(150)));
        for key in 0..8 {
            assert_refused(client(1).put(&[key], &[1; 5000]), FULL);
        }
    });
}

#[test]
fn a_value_without_room_at_one_owner_is_refused_and_the_old_value_stays() {
    simulate(1, || {
        let mut cluster = Cluster::of(1, "");
        cluster.start_with(2, &format!("-h {} --max-memory 5000", location(1)));
        cluster.settle();
        for key in 0..16 {
            let client = client(1 + key % 2);
            client.put(&[key], b"old").unwrap();
            assert_refused(client.put(&[key], &[1; 5000]), FULL);
            assert_eq!(client.get(&[key]).unwrap().unwrap(), b"old");
        }
    });
}

#[test]
fn a_node_that_forgets_ids_early_takes_new_writes_and_repeats_no_old_one() {
    long_test!();
    simulate(2, || {
        let mut cluster = Cluster::of(1, "");
        // These ids all belong to one shard, and fill it.
        let id = |n: usize| (n * SHARD_CYCLE) as i64;
        let nth = |n: usize| write(id(n), &(n % 8192).to_string(), Some(b"old"), None);
        // A batch starts every 30 ms. Side by side they lose less time to preemption.
        parallel_map(&Vec::from_iter(0..128), 16, |batch: &usize| {
            sleep(ms(30 * *batch as u64).saturating_sub(now()));
            let writes = Vec::from_iter((0..512).map(|n| nth(512 * batch + n)));
            call(1, |node| node.write_many(writes)).unwrap();
        });
        sleep(ms(100));
        let client = client(1);
        (0..SHARD_CYCLE).for_each(|_| client.put(b"0", b"new").unwrap());
        // A joining primary asks this node for each write.
        cluster.spoil(&[2], &[1], NO_PULLS);
        cluster.start(2);
        sleep(ms(500));
        let (key, began) = (their_keys(1).remove(0), now());
        without_late_packets(|| {
            (0..SHARD_CYCLE).for_each(|_| client.put(key.as_bytes(), b"new").unwrap());
        });
        assert!(now() - began < ms(3_000), "took {:?}", now() - began);
        cluster.leave(2);
        // Any of the first batch may be the one that is forgotten.
        let keys = Vec::from_iter((0..512).map(|n| n.to_string().into_bytes()));
        let versions = || call(1, |node| node.fetch_many(keys.clone())).unwrap();
        let before = versions();
        // No attempt comes later.
        if now() < ms(15_000) {
            _ = call(1, |node| node.write_many((0..512).map(nth).collect()));
        }
        assert_eq!(versions(), before);
        // A write that does not tell its start is no older than any attempt.
        sleep(ms(17_000));
        assert_eq!(attempt(1, [nth(70_000)])[0].refused, None);
    });
}

#[test]
fn a_replicated_write_with_a_key_that_no_disk_takes_is_rejected_even_if_it_must_be_kept() {
    simulate(1, || {
        Cluster::of(2, "--data");
        let replicated_write = diststore::Copy {
            key: Some(vec![0; 65_532]),
            version: Some(1),
            must_keep: Some(true),
            ..Default::default()
        };
        let id = stats(1).unwrap().placement_id.unwrap();
        let told = call(1, |node| {
            let primary = node.topology()?.members.unwrap().pop().unwrap();
            node.replicate(primary, vec![replicated_write], id, 0)
        });
        assert!(format!("{told:?}").contains("at most 65531"), "{told:?}");
    });
}

#[test]
fn a_put_that_has_no_room_to_wait_leaves_the_earlier_one_of_its_key() {
    simulate(1, || {
        let mut cluster = Cluster::of(2, "--data");
        (1..=2).for_each(|host| cluster.cut_power(host));
        cluster.start(1);
        sleep(ms(1_000));
        // 64 MiB may wait. The last puts shrink the ballast, which is costly to write.
        let lengths = [1, 16 << 20, 16 << 20, 16 << 20, 16 << 20, 2, 2, 2];
        for (key, length) in "abcdabcd".bytes().zip(lengths) {
            call(1, |node| {
                node.put(vec![key], vec![0; length]).and(node.ping())
            })
            .unwrap();
        }
        assert!(has_logged(1, "too many puts are already waiting"));
        cluster.start(2);
        cluster.settle();
        assert!(eventually(ms(5_000), || client(1).get(b"a").unwrap() == Some(vec![0])));
    });
}
