//! Tests the consistent copy that `storedump` takes while clients write.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use thrifty_p2p::client::RingClient;
use thrifty_p2p::diststore::{self, SnapshotStep, TStoreSyncClient};
use thrifty_p2p::testing::bulk;

use super::redis::transaction_workload::Ledger;
use super::redis_crowds::{cluster_of, together};
use super::transactions::{begin_locking, call, with_two_keys};
use crate::cluster::{self, Cluster, client, location};
use crate::kernel::{self, Host, Link, below, ms, sleep};
use crate::long::amount;
use crate::run::{simulate, simulate_seeds};
use crate::scene::next_call;
use crate::workload::transact;

#[test]
fn a_snapshot_holds_all_or_nothing_of_each_transaction() {
    simulate_seeds(amount(3, 6), |seed| {
        let cluster = cluster_of(3 + seed as Host % 2, "");
        let (ledger, is_over) = (Ledger::open(&client(1)), AtomicBool::new(false));
        // One member hears of each step late.
        cluster.spoil(
            &[kernel::host()],
            &[2],
            Link::DelaysCalls("take_snapshot", ms(30)),
        );
        cluster.spoil(&[kernel::host()], &[3], Link::DelaysCalls("scan", ms(20)));
        together(7, |number| {
            if number > 0 {
                let host = 1 + below(3) as Host;
                return transact(&ledger, &client(host), host, usize::MAX, || {
                    !is_over.load(Relaxed)
                });
            }
            let store = RingClient::connect(&location(1)).unwrap();
            for _ in 0..3 {
                sleep(ms(200));
                let dump = String::from_utf8(bulk::dump(&store, b"").unwrap()).unwrap();
                assert!(
                    !dump.contains("@db") && !dump.contains("\\x99"),
                    "a dump shows the machinery"
                );
                Ledger::audit_dump(&dump);
            }
            is_over.store(true, Relaxed);
        });
        ledger.finish(&client(1));
    });
}

/// Sets `count` keys with the prefix `key` at one instant.
fn set_all(count: usize, value: &str) {
    let pairs = (0..count).map(|number| format!(" key{number} {value}"));
    assert_eq!(call(1, &format!("MSET{}", String::from_iter(pairs))), "+OK");
}

/// Returns the values in a dump.
fn values(store: &RingClient, prefix: &str) -> Vec<String> {
    let dump = String::from_utf8(bulk::dump(store, prefix.as_bytes()).unwrap()).unwrap();
    let pairs = dump.lines().map(|line| line.split_once('\t').unwrap());
    pairs.map(|(_, value)| value.to_owned()).collect()
}

#[test]
fn a_dump_starts_again_when_a_node_joins_although_it_leaves_again() {
    simulate_seeds(4, |seed| {
        let cluster = cluster_of(3, "");
        let store = RingClient::connect(&location(1)).unwrap();
        set_all(60, "old");
        // The scans arrive when the cluster has its first members again.
        let prefix = ["", "key"][seed as usize % 2];
        cluster.spoil(
            &[kernel::host()],
            &[1, 2, 3],
            Link::DelaysCalls("scan", ms(4_000)),
        );
        cluster.spoil(
            &[1, 2, 3],
            &[1, 2, 3],
            Link::DelaysCalls("scan_sorted", ms(4_000)),
        );
        let cluster = Mutex::new(cluster);
        together(2, |number| {
            if number == 0 {
                return assert_eq!(values(&store, prefix), ["new"; 60]);
            }
            sleep(ms(200));
            let mut cluster = cluster.lock().unwrap();
            cluster.start(4);
            cluster.settle();
            set_all(60, "new");
            cluster.leave(4);
            cluster.settle();
            cluster.heal();
        });
    });
}

#[test]
fn a_dump_of_a_prefix_shows_no_change_that_is_made_between_its_pages() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let (store, old) = (
            RingClient::connect(&location(1)).unwrap(),
            "o".repeat(100_000),
        );
        for number in 0..60 {
            store
                .put(format!("key{number}").as_bytes(), old.as_bytes())
                .unwrap();
        }
        cluster.spoil(
            &[1, 2, 3],
            &[1, 2, 3],
            Link::DelaysCalls("scan_sorted", ms(300)),
        );
        together(2, |number| {
            if number == 0 {
                return assert!(values(&store, "key") == vec![old.clone(); 60]);
            }
            next_call("scan_sorted");
            set_all(80, "new");
            assert_eq!(call(1, "DEL key0 key31 key9"), ":3");
        });
        assert_eq!(values(&store, "key"), ["new"; 77]);
    });
}

#[test]
fn many_dumps_at_once_take_turns() {
    simulate(2, || {
        let _cluster = cluster_of(3, "");
        set_all(10, "value");
        together(12, |number| {
            let store = RingClient::connect(&location(1 + number as Host % 3)).unwrap();
            assert_eq!(
                values(&store, ["key", "key", ""][number % 3]),
                ["value"; 10]
            );
        });
    });
}

#[test]
fn a_snapshot_does_not_wait_for_the_intents_of_a_host_that_has_died() {
    simulate(2, || {
        let (cluster, one, other) = with_two_keys("");
        let _stream = begin_locking(&cluster, &one, &other, ms(25));
        cluster.cut_power(1);
        sleep(ms(25_000));
        let dump = bulk::dump(&RingClient::connect(&location(2)).unwrap(), b"").unwrap();
        assert_eq!(String::from_utf8(dump).unwrap().matches("\told").count(), 2);
    });
}

#[test]
fn abandoned_snapshots_make_room_for_a_new_one() {
    simulate(1, || {
        let _cluster = Cluster::of(1, "");
        let placement = cluster::stats(1).unwrap().placement_id;
        for id in 1..=5 {
            // A dump that is killed does not drop its snapshot.
            let take = || {
                let steps = [SnapshotStep::HOLD, SnapshotStep::KEEP];
                cluster::call(1, |node| {
                    steps
                        .into_iter()
                        .try_for_each(|step| node.take_snapshot(placement.unwrap(), id, step))
                })
            };
            if id == 5 {
                assert!(take().is_err());
                sleep(ms(10_000));
            }
            take().unwrap();
            sleep(ms(1_000));
        }
        let is_kept = |id| {
            let range = diststore::KeyRange {
                snapshot: Some(id),
                ..Default::default()
            };
            cluster::call(1, |node| {
                node.scan(
                    placement.unwrap(),
                    diststore::Cursor::new(0, None),
                    range,
                    true,
                )
            })
            .is_ok()
        };
        assert_eq!(
            [1, 2, 3, 4, 5].map(is_kept),
            [false, true, true, true, true]
        );
    });
}
