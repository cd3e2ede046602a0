//! Tests the pages of rebalances and listings: their cost, and their contents when they overlap a failure or a
//! pending write.

use thrifty_p2p::client::RingClient;
use thrifty_p2p::diststore::TStoreSyncClient;

use crate::cluster::{Cluster, call, client, location, stats};
use crate::judge::Judge;
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{self, Trap, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_PULLS, NO_REPLICATION, Scene, next_call};

#[test]
fn a_last_page_from_before_the_death_of_another_source_does_not_count() {
    simulate(1, || {
        let (scene, [leaves, stays, pulls]) = Scene::of("--replicas 2");
        scene.spoil(&[pulls], &[leaves], NO_PULLS);
        // The reply arrives after the vote has removed the dead node.
        scene.spoil(&[pulls], &[stays], DelaysCalls("pull_writes", ms(2_900)));
        scene.interrupt(leaves);
        while next_call("pull_writes") != (pulls, stays) {}
        scene.kill(leaves);
        scene.finish();
    });
}

#[test]
fn a_listing_shows_no_write_that_only_one_owner_has() {
    simulate_seeds(2, |seed| {
        let (scene, [dies, next, last]) = Scene::of("");
        scene.spoil(&[dies, next], &[last], NO_REPLICATION);
        match seed % 2 {
            0 => scene.begin(&[dies], Judge::put),
            _ => scene.begin(&[dies], Judge::delete),
        };
        next_call("replicate");
        sleep(ms(100));
        let replays = Trap::set(next, "stalled writes", "PendingFromPrimary");
        scene.kill(dies);
        scene.settle();
        assert!(scene.judge.list(&client(next)).is_err());
        drop(replays);
        scene.finish();
    });
}

#[test]
fn a_page_and_a_count_by_prefix_do_not_scan_all_keys() {
    simulate(1, || {
        let (cluster, hosts) = (Cluster::of(3, ""), [1, 2, 3]);
        let ring = RingClient::connect(&location(1)).unwrap();
        let keys = Vec::from_iter((0..300).map(|number| format!("key{number:03}").into_bytes()));
        for key in &keys {
            ring.put(key, b"value").unwrap();
        }
        cluster.spoil(
            &[kernel::host(), 1],
            &hosts,
            DelaysCalls("scan", ms(600_000)),
        );
        assert_eq!(ring.count(b"key12").unwrap(), 10);
        for page in [
            ring.list(b"key", b"key150", 100),
            client(1).list(b"key", b"key150", 100),
        ] {
            let page = page.unwrap();
            assert!(
                page.keys
                    .iter()
                    .map(|listed| &listed.key)
                    .eq(&keys[150..250])
            );
            assert_eq!(page.cursor.as_ref(), Some(&keys[250]));
        }
    });
}

#[test]
fn a_node_stops_fetching_values_for_a_reply_that_is_full() {
    simulate(1, || {
        let _cluster = Cluster::of(2, "--replicas 1");
        let ring = RingClient::connect(&location(1)).unwrap();
        let keys = (0..).map(|number| format!("key{number}").into_bytes());
        let remote = keys.filter(|key| ring.primary(key) == Some(location(2)));
        let keys: Vec<Vec<u8>> = remote.take(10).collect();
        for key in &keys {
            ring.put(key, &vec![0; 600_000]).unwrap();
        }
        let calls = || stats(2).unwrap().server.unwrap().calls.unwrap();
        let before = calls();
        let results = call(1, |node| node.fetch_many(keys.clone())).unwrap();
        assert_eq!(results.len(), 1);
        assert!(calls() - before < 8, "the node has fetched all ten values");
    });
}
