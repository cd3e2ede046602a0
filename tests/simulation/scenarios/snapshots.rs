//! Tests the consistent copy that `storedump --snapshot` takes while clients write.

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
                let mut dump = Vec::new();
                bulk::dump_snapshot(&store, &mut dump).unwrap();
                let dump = String::from_utf8(dump).unwrap();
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

#[test]
fn a_snapshot_is_lost_when_a_node_joins_although_it_leaves_again() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let store = RingClient::connect(&location(1)).unwrap();
        let keys = Vec::from_iter((0..60).map(|number| format!("key{number}")));
        let set_all = |value: &str| {
            call(
                1,
                &format!("MSET {} {value}", keys.join(&format!(" {value} "))),
            )
        };
        assert_eq!(set_all("old"), "+OK");
        // The scans arrive when the cluster has its first members again.
        cluster.spoil(
            &[kernel::host()],
            &[1, 2, 3],
            Link::DelaysCalls("scan", ms(4_000)),
        );
        let cluster = Mutex::new(cluster);
        together(2, |number| {
            if number == 0 {
                let mut dump = Vec::new();
                let result = bulk::dump_snapshot(&store, &mut dump);
                return assert!(
                    result.is_err() || !String::from_utf8(dump).unwrap().contains("new")
                );
            }
            sleep(ms(200));
            let mut cluster = cluster.lock().unwrap();
            cluster.start(4);
            cluster.settle();
            assert_eq!(set_all("new"), "+OK");
            cluster.leave(4);
            cluster.settle();
            cluster.heal();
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
        let (store, mut dump) = (RingClient::connect(&location(2)).unwrap(), Vec::new());
        bulk::dump_snapshot(&store, &mut dump).unwrap();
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
