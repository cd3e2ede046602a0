//! Tests that a node of the previous release can join, and never gets a part of a transaction. Its stand-in panics if
//! it does.

use thrifty_p2p::client::Transaction;
use thrifty_p2p::diststore::TStoreSyncClient;

use super::redis::resp::Resp;
use super::redis::{OPTIONS, connect};
use super::redis_crowds::{cluster_of, together};
use super::transactions::{begin_locking, both, call, key_of, metric, with_two_keys};
use crate::cluster::{Cluster, client, location};
use crate::kernel::{self, Link, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::next_call;

/// Returns a cluster that has given up host 3, whose directory has the only intent of the second key. That key belongs
/// to host 4 once it has joined.
fn with_a_lost_intent(seed: u64) -> (Cluster, String, String) {
    let cluster = cluster_of(3, seed, "--replicas 1 --data --http 0.0.0.0:8800");
    let (one, other) = (key_of("a", [2, 1, 3, 4]), key_of("b", [4, 3, 1, 2]));
    assert_eq!(call(1, &format!("MSET {one} old {other} old")), "+OK");
    let _stream = begin_locking(&cluster, &one, &other, ms(200));
    assert_eq!(metric(3, "store_transaction_entries"), "1");
    cluster.cut_power(3);
    cluster.heal();
    sleep(ms(60_000));
    cluster.declare_gone(3);
    (cluster, one, other)
}

#[test]
fn a_node_of_the_previous_release_that_returns_from_a_hang_gets_no_part_of_a_transaction() {
    simulate_seeds(16, |seed| {
        kernel::set_outdated(3, true);
        let mut cluster = Cluster::of(3, OPTIONS);
        cluster.stop(3);
        assert!(kernel::eventually(ms(30_000), || call(1, "MSETNX a 1 b 1") == ":1"));
        // It returns while another node joins. That node hears of it first, or else all get its status first.
        cluster.spoil(&[4], &[1, 2], Link::DelaysCalls("pull", ms(1_500)));
        cluster.start_with(4, &format!("-h {}", location(1)));
        next_call("pull");
        sleep(ms(200) * (seed % 2) as u32);
        let (hosts, lag) = [(&[1, 2, 3][..], 300), (&[1, 2, 3, 4], 5)][seed as usize % 2];
        cluster.spoil(hosts, hosts, Link::DelaysCalls("exchange", ms(lag)));
        cluster.resume(3);
        sleep(ms(2_000));
        cluster.heal();
        cluster.settle();
        assert_eq!(both(3, "a", "b"), "1");
    });
}

#[test]
fn a_node_of_the_previous_release_joins_while_writes_wait_for_its_rebalance() {
    simulate(2, || {
        let (mut cluster, ..) = with_two_keys("");
        // Host 1 admits the newcomer, and begins writes that the others take only once they have admitted it too.
        let slow = Link::DelaysCalls("exchange", ms(300));
        cluster.spoil(&[1, 2, 3], &[1, 2, 3, 4], slow);
        cluster.spoil(&[4], &[2, 3], slow);
        kernel::set_outdated(4, true);
        cluster.start_with(4, &format!("-h {}", location(1)));
        sleep(ms(150));
        together(12, |number| client(1).put(&[number as u8], b"").unwrap());
        cluster.heal();
        cluster.settle();
    });
}

#[test]
fn a_node_that_joins_together_with_one_of_the_previous_release_begins_no_transaction() {
    simulate_seeds(12, |seed| {
        let mut cluster = cluster_of(3, seed, "");
        // Host 4 joins while host 1 is waiting for the members to pause, and learns late which release host 5 runs.
        cluster.spoil(&[1], &[2], Link::DelaysCalls("pause_transactions", ms(450)));
        cluster.spoil(
            &[1, 2, 3, 4],
            &[5],
            Link::DelaysCalls("rebalance_status", ms(300)),
        );
        cluster.spoil(
            &[5],
            &[1, 2, 3, 4],
            Link::DelaysCalls("rebalance_status", ms(300)),
        );
        kernel::set_outdated(5, true);
        cluster.start_with(5, &format!("-h {}", location(1)));
        next_call("pause_transactions");
        cluster.start_with(4, &format!("-h {}", location(3)));
        sleep(ms(460));
        let (one, other) = (key_of("a", [4, 1, 2, 3]), key_of("b", [4, 1, 2, 3]));
        let stream = connect(4);
        let until = now() + ms(1_000);
        while now() < until {
            Resp::new(&stream).call(&format!("MSET {one} new {other} new"));
        }
        cluster.heal();
        cluster.settle();
        assert_eq!(both(5, &one, &other), "new");
    });
}

#[test]
fn a_dead_coordinator_can_return_with_the_previous_release() {
    simulate(2, || {
        let (mut cluster, one, other) = with_two_keys("");
        let _stream = begin_locking(&cluster, &one, &other, ms(25));
        cluster.cut_power(1);
        cluster.heal();
        cluster.settle();
        // The intents stay in place, because host 1 is now silent and may be another side.
        assert_eq!(both(2, &one, &other), "old");
        kernel::set_outdated(1, true);
        cluster.start(1);
        cluster.settle();
        assert_eq!(both(1, &one, &other), "old");
    });
}

#[test]
fn no_intent_is_restored_beside_a_node_of_the_previous_release() {
    simulate_seeds(8, |seed| {
        let mut cluster = cluster_of(4, seed, "--replicas 2 --data --http 0.0.0.0:8800");
        let (one, other) = (key_of("a", [2, 1, 4, 3]), key_of("b", [1, 2, 4, 3]));
        assert_eq!(call(1, &format!("MSET {one} old {other} old")), "+OK");
        let _stream = begin_locking(&cluster, &one, &other, ms(25));
        sleep(ms(5));
        // Version 0.1.3 cannot open a directory that has the commit record.
        let has_record = metric(4, "store_transaction_entries") != "0";
        let (first, outdated) = if has_record { (4, 3) } else { (3, 4) };
        (1..=4).for_each(|host| cluster.cut_power(host));
        cluster.heal();
        kernel::set_outdated(outdated, true);
        for host in [first, outdated, 1, 2] {
            cluster.start_with(host, &format!("-h {}", location(first)));
            sleep(ms(2_000));
        }
        assert_eq!(cluster.wait_for_end(1), 2);
        sleep(ms(20_000));
        (1..=4).for_each(|host| cluster.cut_power(host));
        kernel::set_outdated(outdated, false);
        for host in 1..=4 {
            cluster.start_with(host, &format!("-h {}", location(first)));
        }
        cluster.settle();
        assert_eq!(both(4, &one, &other), "old");
    });
}

#[test]
fn a_join_completes_while_a_node_of_the_previous_release_is_refused() {
    simulate(6, || {
        kernel::set_outdated(3, true);
        let mut cluster = Cluster::of(3, OPTIONS);
        cluster.stop(3);
        assert!(kernel::eventually(ms(30_000), || call(1, "MSETNX a 1 b 1") == ":1"));
        // Each of these has a commit record of its own, so that some record is likely to move to host 4.
        together(12, |nth| call(1, &format!("MSETNX a{nth} 1 b{nth} 1")));
        // Host 2 hears of host 4 only when the others have met host 3. Until then, that record cannot be deleted.
        cluster.spoil(&[1, 3, 4], &[2], Link::Rejects);
        cluster.spoil(&[2], &[1, 3, 4], Link::Rejects);
        cluster.start_with(4, &format!("-h {}", location(1)));
        let topology = || crate::cluster::call(1, |node| node.topology()).unwrap();
        let has_joined = || topology().members.unwrap().len() == 3;
        assert!(kernel::eventually(ms(1_000), has_joined));
        let level = topology().feature_level;
        cluster.resume(3);
        // A node states the lower level in its gossip once it has had a status from host 3.
        while next_call("rebalance_status") != (3, 4) {}
        sleep(ms(20));
        assert!(kernel::eventually(ms(1_000), || topology().feature_level < level));
        cluster.heal();
        cluster.settle();
        assert_eq!(both(3, "a", "b"), "1");
    });
}

#[test]
fn a_member_does_not_bring_an_intent_back_beside_the_previous_release() {
    simulate_seeds(4, |seed| {
        let (mut cluster, one, other) = with_a_lost_intent(seed);
        kernel::set_outdated(4, true);
        cluster.start(4);
        cluster.settle();
        cluster.start(3);
        assert_eq!(cluster.wait_for_end(3), 2);
        cluster.settle();
        cluster.leave(4);
        kernel::set_outdated(4, false);
        cluster.start(4);
        cluster.settle();
        sleep(ms(10_000));
        cluster.start(3);
        cluster.settle();
        assert_eq!(both(4, &one, &other), "old");
    });
}

#[test]
fn a_restore_goes_on_after_a_node_of_the_previous_release_has_come_and_gone() {
    simulate_seeds(4, |seed| {
        let (mut cluster, one, other) =
            with_two_keys(["--data", "--data --on-split stop"][seed as usize % 2]);
        (1..=3).for_each(|host| cluster.cut_power(host));
        let peer = format!("-h {}", location(1));
        cluster.start_with(1, "");
        kernel::set_outdated(4, true);
        cluster.start_with(4, &peer);
        sleep(ms(2_000));
        cluster.kill(4);
        sleep(ms(15_000));
        cluster.start_with(2, &peer);
        cluster.start_with(3, &peer);
        cluster.settle_among(&[1, 2, 3]);
        assert_eq!(both(2, &one, &other), "old");
    });
}

#[test]
fn a_member_that_returns_together_with_the_previous_release_gives_it_no_intent() {
    simulate_seeds(4, |seed| {
        let (mut cluster, one, _) = with_a_lost_intent(seed);
        // Host 3 has loaded nothing when host 1 asks it, and loads its keys before host 1 has let host 4 in.
        cluster.spoil(&[3], &[2], Link::DelaysCalls("rebalance_status", ms(200)));
        cluster.spoil(&[2], &[3], Link::DelaysCalls("rebalance_status", ms(200)));
        cluster.spoil(&[1], &[2], Link::DelaysCalls("pause_transactions", ms(450)));
        cluster.start(3);
        sleep(ms(100) * (1 + seed as u32 / 2 % 4));
        kernel::set_outdated(4, true);
        cluster.start_with(4, &format!("-h {}", location(1)));
        sleep(ms(20_000));
        cluster.heal();
        cluster.settle();
        assert_eq!(call(4, &format!("GET {one}")), "\"old");
    });
}

#[test]
fn no_joining_node_brings_along_the_previous_release_unchecked() {
    simulate_seeds(16, |seed| {
        let mut cluster = cluster_of(5, seed, "--data");
        cluster.kill_with_proof(&[4, 5]);
        cluster.settle();
        // Unlike a commit record, the receipt of this call cannot be removed for a minute.
        client(1)
            .write_atomically(Transaction::new().put(b"a", b"1").put(b"b", b"1"))
            .unwrap();
        // The members let host 4 in, but it meets host 5 before it gets their replies.
        cluster.spoil(&[1, 2, 3], &[4], Link::Delays(ms(100)));
        cluster.spoil(&[5], &[1, 2, 3], Link::Rejects);
        cluster.spoil(&[5], &[4], Link::DelaysCalls("exchange", ms(150)));
        cluster.spoil(&[4], &[5], Link::DelaysCalls("exchange", ms(150)));
        kernel::set_outdated(5, true);
        cluster.start_with(4, "");
        cluster.start_with(5, "");
        sleep(ms(2_000));
        cluster.heal();
        sleep(ms(10_000));
        assert_eq!(call(1, "SET c 1"), "+OK");
        cluster.kill(5);
        kernel::set_outdated(5, false);
        cluster.start(5);
        // Host 4 has heard from the previous release, so the members may refuse it for as long as they have the receipt.
        sleep(ms(50_000));
        cluster.settle();
        assert_eq!(both(5, "a", "b"), "1");
    });
}

#[test]
fn the_previous_release_is_screened_again_when_only_the_voters_have_dropped_it() {
    simulate_seeds(4, |seed| {
        kernel::set_outdated(3, true);
        let cluster = Cluster::of(3, &format!("{OPTIONS} --on-split stop"));
        // Gossip goes on, but the votes of host 3 do not arrive.
        cluster.spoil(&[1, 2], &[3], Link::DelaysCalls("report", ms(60_000)));
        cluster.spoil(&[3], &[1, 2], Link::DelaysCalls("report", ms(60_000)));
        if seed % 2 == 0 {
            cluster.stop(3);
        }
        assert!(kernel::eventually(ms(30_000), || call(1, "MSETNX a 1 b 1") == ":1"));
        cluster.heal();
        cluster.resume(3);
        cluster.settle();
        assert_eq!(both(3, "a", "b"), "1");
    });
}
