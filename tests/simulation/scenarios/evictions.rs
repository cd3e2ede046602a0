//! Tests that a cache takes writes for ever, and that it evicts only what it should.

use std::collections::VecDeque;
use std::ops::Range;

use thrifty_p2p::client::RingClient;
use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::refusal::RefusalKind;
use thrifty_p2p::testing::parallel_map;

use crate::cluster::{Cluster, call, client, location, stats};
use crate::kernel::{Host, Link, Trap, below, eventually, ms, sleep};
use crate::run::simulate;

/// A node with these options has room for [`ROOM`] keys with a [`VALUE`].
const CACHE: &str = "--evict-prefix c: --never-evict c:keep --max-memory 100000";
const ROOM: i64 = 100;
const VALUE: [u8; 944] = [1; 944];

fn key(number: usize) -> Vec<u8> {
    format!("c:{number:04}").into()
}

fn fill(host: Host, numbers: Range<usize>) {
    let client = client(host);
    numbers.for_each(|number| client.put(&key(number), &VALUE).unwrap());
}

fn keys(host: Host) -> i64 {
    stats(host).unwrap().keys.unwrap()
}

/// Looks at a node's table without going through the key's primary.
fn has_value(host: Host, key: &[u8]) -> bool {
    call(host, |node| node.held_copy(key.into()))
        .unwrap()
        .bytes
        .is_some()
}

#[test]
fn a_cache_takes_ten_times_its_limit_and_keeps_what_is_in_use() {
    long_test!();
    simulate(2, || {
        let mut cluster = Cluster::of(4, &format!("--data {CACHE}"));
        let store = RingClient::connect(&location(1)).unwrap();
        let lock = store.lock(b"c:lock", ms(3_600_000)).unwrap();
        for key in ["session", "c:keep", "c:hot"] {
            store.put(key.as_bytes(), b"").unwrap();
        }
        parallel_map(&Vec::from_iter(0..350), 4, |nth: &usize| {
            fill(1 + (nth % 4) as Host, 4 * nth..4 * nth + 4);
            assert!(store.get(b"c:hot").unwrap().is_some());
        });
        for key in ["session", "c:keep", "c:lock"] {
            assert!(store.get(key.as_bytes()).unwrap().is_some(), "{key}");
        }
        drop(lock);
        sleep(ms(2_000));
        let listed = || client(1).list(b"", b"", 1_000).unwrap().keys;
        let (left, all) = (listed(), Vec::from_iter((1..=4).filter_map(stats)));
        let evicted: i64 = all.iter().map(|it| it.evicted_keys.unwrap()).sum();
        assert_eq!(evicted, 1_403 - left.len() as i64);
        assert_eq!((1..=4).map(keys).sum::<i64>(), 3 * left.len() as i64);
        assert!((ROOM * 3 / 4..=ROOM).contains(&(1..=4).map(keys).max().unwrap()));
        assert!(all.iter().all(|it| it.full_memory.is_none()));
        cluster.black_out();
        assert!(listed().iter().all(|key| left.contains(key)));
    });
}

#[test]
fn the_hit_rate_is_close_to_exact_lru_with_as_many_keys() {
    long_test!();
    simulate(1, || {
        Cluster::of(3, CACHE);
        let (client, mut exact) = (client(1), VecDeque::new());
        let (mut hits, mut exact_hits) = (0, 0);
        for _ in 0..3_000 {
            // The logarithm of the rank is uniform, which is Zipf's law.
            let number = 1_000f64.powf(below(100_000) as f64 / 100_000.0) as usize;
            match client.get(&key(number)).unwrap() {
                Some(_) => hits += 1,
                None => client.put(&key(number), &VALUE).unwrap(),
            }
            exact_hits += usize::from(exact.contains(&number));
            exact.retain(|other| *other != number);
            exact.push_front(number);
            exact.truncate(ROOM as usize * 9 / 10);
        }
        assert!(hits + 90 >= exact_hits, "{hits} and {exact_hits} of 3000");
    });
}

#[test]
fn keys_that_are_read_at_a_single_replica_are_not_evicted() {
    simulate(2, || {
        Cluster::of(3, CACHE);
        let are_present = || (0..12).all(|number| client(3).get(&key(number)).unwrap().is_some());
        fill(1, 0..90);
        sleep(ms(1_000));
        assert!(are_present());
        fill(1, 90..110);
        assert!(are_present());
    });
}

#[test]
fn writes_wait_while_the_evictions_are_slow_for_the_smallest_replica() {
    simulate(2, || {
        let mut cluster = Cluster::of(2, &format!("{CACHE}00"));
        cluster.set_options(CACHE);
        cluster.start(3);
        cluster.settle();
        fill(1, 0..90);
        let trap = std::sync::Mutex::new(Some(Trap::set(3, "eviction", "Stripe")));
        parallel_map(&Vec::from_iter(90..160), 70, |number: &usize| {
            sleep(ms(40 * (*number as u64 - 90)));
            if *number == 159 {
                assert!((ROOM..ROOM + 6).contains(&keys(3)), "{} keys", keys(3));
                assert_eq!(stats(3).unwrap().full_memory, None);
                trap.lock().unwrap().take();
            }
            fill(1, *number..number + 1);
        });
        assert!(eventually(ms(5_000), || keys(1) < ROOM));
    });
}

#[test]
fn a_cache_is_full_once_other_keys_take_all_its_room() {
    simulate(1, || {
        Cluster::of(2, CACHE);
        fill(1, 0..50);
        let client = client(1);
        let refused = |number| Some((number, client.put(&[number; 6], &VALUE).err()?));
        let (count, error) = (0..110).find_map(refused).unwrap();
        assert_eq!(error.refusal_kind(), Some(RefusalKind::OutOfSpace));
        assert!(i64::from(count) >= ROOM && i64::from(count) == keys(1));
        assert!((0..count).all(|number| client.get(&[number; 6]).unwrap().is_some()));
        assert!((1..=2).any(|host| stats(host).unwrap().full_memory.is_some()));
    });
}

#[test]
fn a_key_that_is_written_after_it_was_chosen_is_not_evicted() {
    simulate(2, || {
        Cluster::of(1, CACHE);
        let trap = Trap::set(1, "eviction", "key_locks::LockedKeys");
        // Idle times are approximate, so the keys that are to be chosen must be clearly the oldest.
        fill(1, 0..2);
        sleep(ms(1_000));
        fill(1, 2..95);
        trap.catch();
        fill(1, 0..1);
        drop(trap);
        assert!(eventually(ms(5_000), || keys(1) < 94));
        assert!(has_value(1, &key(0)) && !has_value(1, &key(1)));
    });
}

#[test]
fn a_replica_that_hangs_does_not_empty_the_cache() {
    simulate(2, || {
        let cluster = Cluster::of(2, CACHE);
        let traps = [1, 2].map(|host| Trap::set(host, "eviction", "Stripe"));
        fill(1, 0..99);
        cluster.split(&[2], Link::DelaysCalls("replicate", ms(1_000_000)));
        drop(traps);
        sleep(ms(2_500));
        cluster.heal();
        sleep(ms(5_000));
        assert!((ROOM * 3 / 4..94).contains(&keys(1)), "{} keys", keys(1));
    });
}

#[test]
fn a_cache_that_is_suspended_while_it_evicts_is_not_full_when_it_wakes() {
    simulate(2, || {
        let cluster = Cluster::of(3, CACHE);
        fill(1, 0..90);
        cluster.spoil(
            &[1, 2, 3],
            &[1, 2, 3],
            Link::DelaysCalls("evict", ms(60_000)),
        );
        client(1).put(b"c:large", &[1; 45_000]).unwrap();
        sleep(ms(100));
        cluster.skip(ms(10_000));
        cluster.heal();
        assert_eq!(stats(1).unwrap().full_memory, None);
        fill(1, 90..100);
    });
}
