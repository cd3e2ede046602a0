//! Tests transactions on several keys: under contention, with a coordinator that fails, and beside a partition.
//! `random` runs them under all faults.

use std::io::{self, Write};
use std::iter;
use std::time::Duration;

use thrifty_p2p::client::{Commit, RingClient, StoreClient, Transaction};
use thrifty_p2p::diststore::{self, TStoreSyncClient};
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use super::redis::resp::{Resp, encode, eval};
use super::redis::transaction_workload::Ledger;
use super::redis::{OPTIONS, connect};
use super::redis_crowds::{cluster_of, together};
use crate::cluster::{self, Cluster, client, location};
use crate::kernel::{self, Host, Link, Trap, any, ms, now, sleep, up_to};
use crate::long::amount;
use crate::run::{simulate, simulate_seeds, simulate_timed};
use crate::scene::{NO_REPLICATION, next_call, owners};
use crate::workload::transact;

const FOREVER: Duration = Duration::from_secs(1_000);

/// Returns a key whose replicas are these hosts, in this order.
pub(super) fn key_of<const N: usize>(name: &str, hosts: [Host; N]) -> String {
    let mut keys = (0..).map(|number| format!("{name}{number}"));
    keys.find(|key| owners::<N>(key) == hosts).unwrap()
}

pub(super) fn call(host: Host, command: &str) -> String {
    Resp::new(&connect(host)).call(command)
}

/// Starts three nodes with two old values. Host 1 is the primary of neither key.
pub(super) fn with_two_keys(options: &str) -> (Cluster, String, String) {
    let cluster = Cluster::of(3, &format!("{OPTIONS} {options}"));
    let (one, other) = (key_of("a", [2, 3, 1]), key_of("b", [3, 2, 1]));
    assert_eq!(call(1, &format!("MSET {one} old {other} old")), "+OK");
    (cluster, one, other)
}

/// Sends an `MSET` of two new values to host 1. Returns when that has sent its locks, and `lag` before host 2 gets its.
pub(super) fn begin_locking(cluster: &Cluster, one: &str, other: &str, lag: Duration) -> TcpStream {
    cluster.spoil(&[1], &[2], Link::Delays(2 * lag));
    let stream = connect(1);
    (&stream)
        .write_all(&encode(&format!("MSET {one} new {other} new")))
        .unwrap();
    next_call("update_as_primary");
    sleep(lag);
    stream
}

/// Returns the value that both keys have.
pub(super) fn both(host: Host, one: &str, other: &str) -> String {
    let values = [one, other].map(|key| call(host, &format!("GET {key}")));
    assert!(
        values[0] == values[1] && values[0].starts_with('"'),
        "{values:?}"
    );
    values[0][1..].to_owned()
}

/// Returns the value of a metric. The node must have `--http 0.0.0.0:8800`.
pub(super) fn metric(host: Host, name: &str) -> String {
    let address = (kernel::address_of(host), 8800).into();
    let mut http = &TcpStream::connect_timeout(&address, ms(1_000)).unwrap();
    http.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    let (metrics, start) = (
        io::read_to_string(http).unwrap(),
        format!("thrifty_{name} "),
    );
    let value = metrics.lines().find_map(|line| line.strip_prefix(&start));
    value.unwrap().to_owned()
}

#[test]
fn transactions_of_rival_nodes_are_serializable() {
    simulate_seeds(amount(6, 12), |seed| {
        let cluster = cluster_of(3 + seed as Host % 3, "");
        let (ledger, hosts) = (Ledger::open(&client(1)), cluster.running());
        cluster.spoil(&[any(&hosts)], &[any(&hosts)], Link::Delays(up_to(3)));
        together(10, |number| {
            let host = hosts[number % hosts.len()];
            transact(&ledger, &client(host), host, 30, || true);
        });
        assert!(ledger.done() > 80, "only {} have succeeded", ledger.done());
        ledger.finish(&client(1));
    });
}

#[test]
fn a_dead_coordinator_holds_its_keys_no_longer_than_a_failover() {
    simulate_seeds(amount(10, 20), |seed| {
        let (cluster, one, other) = with_two_keys(["", "--data"][seed as usize / 5 % 2]);
        let _stream = begin_locking(&cluster, &one, &other, ms(25));
        if seed % 4 < 2 {
            sleep(up_to(100));
        } else {
            next_call("update_as_primary");
            sleep(up_to(3));
        }
        cluster.cut_power(1);
        let began = now();
        if seed % 5 == 4 {
            assert_eq!(call(2, &format!("APPEND {one} ")), ":3");
        }
        let value = both(2, &one, &other);
        assert!(
            now() - began < ms(6_500),
            "the keys were held for {:?}",
            now() - began
        );
        assert!(
            seed % 4 < 2 || value == "new",
            "a release has been sent, so the round had committed"
        );
        // The cleaners do not change the outcome.
        sleep(ms(40_000));
        assert_eq!(both(3, &one, &other), value);
        assert_eq!(call(3, "DBSIZE"), ":2");
    });
}

#[test]
fn no_key_has_its_old_value_once_another_has_shown_the_new_one() {
    simulate(12, || {
        let (cluster, one, other) = with_two_keys("");
        let _stream = begin_locking(&cluster, &one, &other, ms(2));
        cluster.spoil(&[1], &[3], Link::DelaysCalls("update_as_primary", ms(35)));
        while call(2, &format!("GET {one}")) != "\"new" {}
        assert_eq!(call(2, &format!("GET {other}")), "\"new");
    });
}

#[test]
fn a_record_is_not_used_again_while_an_intent_needs_it() {
    simulate(2, || {
        let (cluster, one, other) = with_two_keys("--replicas 1");
        let stream = begin_locking(&cluster, &one, &other, ms(25));
        cluster.spoil(&[1], &[3], Link::DelaysCalls("update_as_primary", FOREVER));
        cluster.spoil(&[3], &[1], Link::DelaysCalls("fetch_as_owner", FOREVER));
        // The coordinator gives up the release, and goes on with other transactions.
        assert_eq!(Resp::new(&stream).receive().unwrap(), "+OK");
        let spare = [key_of("c", [1, 2, 3]), key_of("d", [2, 1, 3])];
        assert_eq!(
            call(1, &format!("MSET {} 1 {} 1", spare[0], spare[1])),
            "+OK"
        );
        // The record becomes due while host 3 cannot read it.
        cluster.heal();
        cluster.spoil(&[3], &[1], Link::DelaysCalls("fetch_as_owner", FOREVER));
        sleep(ms(40_000));
        cluster.heal();
        assert_eq!(both(2, &one, &other), "new");
    });
}

#[test]
fn a_record_is_removed_although_its_keys_take_long_to_read() {
    simulate(2, || {
        let cluster = cluster_of(3, "--replicas 2 --http 0.0.0.0:8800");
        let keys = Vec::from_iter((0..4_100).map(|number| format!("k{number}")));
        assert_eq!(call(1, &format!("MSET {} v", keys.join(" v "))), "+OK");
        assert_eq!(metric(1, "store_transaction_entries"), "1");
        cluster.spoil(&[1], &[2, 3], Link::DelaysCalls("fetch_as_owner", ms(600)));
        sleep(ms(50_000));
        assert_eq!(metric(1, "store_transaction_entries"), "0");
    });
}

#[test]
fn a_slow_round_that_a_reader_has_aborted_cannot_commit() {
    simulate(2, || {
        let (_cluster, one, other) = with_two_keys("");
        // The coordinator stands still at one point of its round after another.
        for locks in (0..120).step_by(2) {
            let trap = Trap::set(1, "redis worker", "OwnRecord");
            let stream = connect(1);
            (&stream)
                .write_all(&encode(&format!("MSET {one} {locks} {other} {locks}")))
                .unwrap();
            trap.catch();
            trap.step(locks);
            sleep(ms(100));
            call(2, &format!("GET {one}"));
            drop(trap);
            if Resp::new(&stream).receive().unwrap() == "+OK" {
                assert_eq!(both(3, &one, &other), locks.to_string());
            }
            both(3, &one, &other);
        }
    });
}

#[test]
fn a_side_that_only_reads_does_not_tear_a_transaction() {
    simulate_seeds(amount(6, 12), |seed| {
        // Each key has two replicas. The first key has both on the side that does not have the coordinator.
        let cluster = Cluster::of(3, &format!("{OPTIONS} --replicas 2"));
        let (one, other) = (key_of("a", [2, 3, 1]), key_of("b", [1, 2, 3]));
        assert_eq!(call(1, &format!("MSET {one} old {other} old")), "+OK");
        let _stream = begin_locking(&cluster, &one, &other, ms(25));
        if seed % 2 == 0 {
            // The round commits on the coordinator's side alone.
            cluster.spoil(&[1], &[2, 3], Link::DelaysCalls("replicate", FOREVER));
            while next_call("replicate").0 != 1 {}
        } else {
            sleep(up_to(150));
        }
        cluster.split(&[1], Link::Drops);
        for _ in 0..4 {
            sleep(ms(12_000));
            for key in [&one, &other] {
                let reply = call(3, &format!("GET {key}"));
                assert!(
                    ["\"old", "\"new"].contains(&&*reply) || reply.starts_with("-UNAVAILABLE"),
                    "{reply}"
                );
            }
        }
        cluster.heal();
        cluster.settle();
        let value = both(1, &one, &other);
        sleep(ms(40_000));
        assert_eq!(both(3, &one, &other), value);
    });
}

#[test]
fn nobody_starves_at_busy_keys() {
    simulate(8, || {
        let cluster = cluster_of(3, "");
        cluster.spoil(&[3], &[1, 2], Link::Delays(ms(2)));
        let script = eval(
            "for _, key in ipairs(KEYS) do redis.call('INCR', key) end",
            "3 x y z",
        );
        let (commands, until) = (
            [&script, "INCR y", "MGET x y z", &script],
            now() + ms(1_500),
        );
        let mut counts = together(12, |number| {
            let (stream, mut count) = (connect(1 + number as Host % 3), 0);
            let mut redis = Resp::new(&stream);
            while now() < until {
                let (began, reply) = (now(), redis.call(commands[number % 4]));
                assert!(
                    !reply.starts_with('-') && now() - began < ms(1_500),
                    "{reply} after {:?}",
                    now() - began
                );
                count += 1;
                sleep(ms(1));
            }
            (number, count)
        });
        counts.sort();
        let counts = Vec::from_iter(counts.into_iter().map(|(_, count)| count));
        let total = |kinds: &[usize]| {
            (0..12)
                .filter(|it| kinds.contains(&(it % 4)))
                .map(|it| counts[it])
                .sum::<u64>()
        };
        assert!(counts.iter().all(|count| *count >= 3), "{counts:?}");
        assert_eq!(
            call(1, "MGET x y z"),
            format!("[\"{0}, \"{1}, \"{0}]", total(&[0, 3]), total(&[0, 1, 3]))
        );
    });
}

#[test]
fn a_resent_transaction_takes_effect_once() {
    simulate(amount(4, 8), || {
        let cluster = cluster_of(3, "");
        cluster.spoil(&[1, 2, 3], &[kernel::host()], Link::Breaks(3));
        let store = StoreClient::of(Dialer::default(), [1, 2, 3].map(location).into());
        for number in 0..20 {
            let key = format!("key{number}");
            let mut create = Transaction::new();
            create
                .if_version(key.as_bytes(), 0)
                .put(key.as_bytes(), b"")
                .put(b"last", key.as_bytes());
            match store.write_atomically(&create) {
                Ok(commit) => assert_eq!(commit, Commit::Written),
                Err(error) => assert!(error.may_have_taken_effect(), "{error}"),
            }
        }
    });
}

#[test]
fn a_client_does_not_stay_with_a_coordinator_that_refuses_it() {
    simulate(2, || {
        let mut cluster = cluster_of(2, "--replicas 2");
        cluster.start_with(3, &format!("-h {} --max-value 1024", location(1)));
        cluster.settle();
        let mut transaction = Transaction::new();
        transaction.put(key_of("a", [1, 2, 3]).as_bytes(), &[0; 2048]);
        for _ in 0..10 {
            let store = RingClient::connect(&location(1)).unwrap();
            assert!((0..20).any(|_| store.write_atomically(&transaction).is_ok()));
        }
    });
}

#[test]
fn a_holder_that_has_lost_its_lock_writes_nothing() {
    simulate(2, || {
        let _cluster = Cluster::of(3, "");
        let store = RingClient::connect(&location(1)).unwrap();
        let lock = store.lock(b"leader", ms(1_000)).unwrap();
        let mut write = Transaction::new();
        write.if_held(&lock).put(b"data", b"1");
        // The renewals keep changing the lock's version.
        for _ in 0..30 {
            assert_eq!(store.write_atomically(&write).unwrap(), Commit::Written);
            sleep(up_to(100));
        }
        store.delete(b"data").unwrap();
        store.put(b"leader", b"another process").unwrap();
        assert_eq!(
            store.write_atomically(&write).unwrap(),
            Commit::Differs(b"leader".into())
        );
        assert_eq!(store.get(b"data").unwrap(), None);
    });
}

#[test]
fn only_one_of_two_writes_creates_a_key_in_a_failover() {
    simulate(amount(6, 12), || {
        let cluster = cluster_of(3, "");
        let [primary, next, last] = owners("k");
        // Only the last replica gets the conditional write, and it cannot pass it on.
        cluster.spoil(&[primary, last], &[next], NO_REPLICATION);
        let created = together(2, |number| {
            let (key, if_version) = (b"k".to_vec(), (number == 0).then_some(0));
            let write =
                diststore::Write::new(key.clone(), key, None, false, None, None, if_version, None);
            if number == 1 {
                sleep(ms(150));
                cluster.kill_with_proof(&[primary]);
            }
            let results = cluster::call([last, next][number], |node| node.write_many(vec![write]));
            cluster.heal();
            let result = results.unwrap().remove(0);
            result.refused.is_none() && result.differs != Some(true) && result.existed != Some(true)
        });
        assert_eq!(created.iter().filter(|it| **it).count(), 1, "{created:?}");
    });
}

#[test]
fn transactions_without_conditions_do_not_mix_their_writes() {
    simulate(2, || {
        let _cluster = cluster_of(3, "");
        together(6, |number| {
            let store = client(1 + number as Host % 3);
            for turn in 0..20 {
                let (mut write, value) = (Transaction::new(), format!("{number} {turn}"));
                write
                    .put(b"x", value.as_bytes())
                    .put(b"y", value.as_bytes());
                assert_eq!(store.write_atomically(&write).unwrap(), Commit::Written);
                let found = store.read_atomically(&["x", "y"]).unwrap();
                assert!(
                    found[0].value == found[1].value && found[0].value.as_ref().unwrap().len() < 5,
                    "{found:?}"
                );
            }
        });
    });
}

#[test]
fn an_aborted_round_does_not_undo_the_commit_of_the_round_before_it() {
    simulate_timed(10, || {
        let (cluster, one, other) = with_two_keys("");
        let (slow, compared) = (key_of("c", [1, 2, 3]), key_of("d", [3, 2, 1]));
        // The second round begins when the first has committed, but has yet to release `one`.
        let _stream = begin_locking(&cluster, &one, &other, ms(50));
        sleep(ms(75));
        cluster.spoil(
            &[3],
            &[1],
            Link::DelaysCalls("update_as_primary", ms(1_500)),
        );
        together(2, |number| {
            if number == 0 {
                let mut blind = Transaction::new();
                blind.if_version(compared.as_bytes(), 0);
                blind.put(one.as_bytes(), b"").put(slow.as_bytes(), b"");
                let commit = client(3).write_atomically(&blind).unwrap();
                return assert_eq!(commit, Commit::Differs(compared.clone().into()));
            }
            // This makes the second round fail, and gives the first round's record a higher number.
            sleep(ms(700));
            assert_eq!(
                call(
                    1,
                    &format!("MSET {compared} 1 {} 1", key_of("e", [3, 2, 1]))
                ),
                "+OK"
            );
        });
        cluster.heal();
        assert_eq!(both(2, &one, &other), "new");
    });
}

#[test]
fn a_round_that_has_outlasted_the_receipt_of_its_retry_does_not_commit() {
    simulate(2, || {
        let _cluster = cluster_of(3, "");
        let send = |host| {
            let write = |key: &[u8]| {
                diststore::Write::new(
                    key.to_vec(),
                    b"first".to_vec(),
                    None,
                    false,
                    None,
                    None,
                    None,
                    None,
                )
            };
            let id = diststore::WriteId::new(1, 1, None);
            cluster::call(host, |node| {
                node.write_atomically(Vec::new(), vec![write(b"x"), write(b"y")], id)
            })
        };
        let trap = Trap::set(1, "connection", "OwnRecord");
        assert!(send(1).is_err() && trap.has_caught());
        send(2).unwrap();
        assert_eq!(call(2, "MSET x later y later"), "+OK");
        sleep(ms(70_000));
        drop(trap);
        sleep(ms(1_000));
        assert_eq!(both(3, "x", "y"), "later");
    });
}

#[test]
fn a_refused_transaction_fails_no_other_in_its_round() {
    simulate(2, || {
        let _cluster = cluster_of(3, "--max-memory 100000");
        together(8, |number| {
            let stream = connect(1);
            let length = if number == 0 { 200_000 } else { 1 };
            let append = format!("SETRANGE own{number} {length} v");
            for _ in 0..10 {
                let replies =
                    Resp::new(&stream).pipeline(&["MULTI", "INCR shared", &append, "EXEC"]);
                assert_eq!(replies[3].starts_with("-OOM"), number == 0, "{replies:?}");
            }
        });
        assert_eq!(call(2, "GET shared"), "\"70");
    });
}

#[test]
fn a_plain_write_joins_the_round_that_has_its_key() {
    simulate_timed(2, || {
        let (cluster, one, other) = with_two_keys("");
        let _first = begin_locking(&cluster, &one, &other, ms(50));
        let second = connect(1);
        (&second)
            .write_all(&encode(&format!("SET {other} last")))
            .unwrap();
        // A write that had met the intent would be retried about every 10 ms.
        assert_eq!(kernel::wait_for_call("write_as_primary", ms(40)), None);
        assert_eq!(Resp::new(&second).receive().unwrap(), "+OK");
        assert_eq!(call(2, &format!("MGET {one} {other}")), "[\"new, \"last]");
    });
}

#[test]
fn the_transactions_of_one_node_wait_for_each_other_instead_of_competing() {
    simulate_timed(2, || {
        let cluster = Cluster::of(3, &format!("{OPTIONS} --http 0.0.0.0:8800"));
        let [fast, near, slow] = [("a", [2, 3, 1]), ("n", [1, 2, 3]), ("z", [3, 2, 1])]
            .map(|(name, hosts)| key_of(name, hosts));
        cluster.spoil(&[1], &[2], Link::DelaysCalls("update_as_primary", ms(50)));
        cluster.spoil(&[1], &[3], Link::DelaysCalls("update_as_primary", ms(400)));
        // The last command has a key of each earlier one. It joins the first, which ends long before the second.
        let pairs = [
            [&fast, &key_of("b", [1, 2, 3])],
            [&slow, &near],
            [&fast, &near],
        ];
        let streams = pairs.map(|[one, other]| {
            let stream = connect(1);
            (&stream)
                .write_all(&encode(&format!("MSET {one} v {other} v")))
                .unwrap();
            sleep(ms(20));
            stream
        });
        for stream in &streams {
            assert_eq!(Resp::new(stream).receive().unwrap(), "+OK");
        }
        assert_eq!(metric(1, "store_transaction_waits_total"), "0");
    });
}

#[test]
fn a_pending_commit_on_a_replica_that_has_hung_does_not_replace_an_abort() {
    simulate_seeds(2, |seed| {
        let mut cluster = cluster_of(5, ["", "--data"][seed as usize % 2]);
        let (one, other) = (key_of("a", [2, 3, 1, 4, 5]), key_of("b", [3, 2, 1, 4, 5]));
        assert_eq!(call(1, &format!("MSET {one} old {other} old")), "+OK");
        let _stream = begin_locking(&cluster, &one, &other, ms(25));
        // Only host 3 gets the commit.
        cluster.spoil(&[1], &[2, 4, 5], Link::DelaysCalls("replicate", FOREVER));
        while next_call("replicate").0 != 1 {}
        sleep(ms(100));
        cluster.stop(3);
        cluster.cut_power(1);
        assert_eq!(call(2, &format!("SET {one} between")), "+OK");
        assert_eq!(call(2, &format!("GET {other}")), "\"old");
        cluster.heal();
        cluster.resume(3);
        cluster.start(1);
        cluster.settle();
        assert_eq!(
            call(3, &format!("MGET {one} {other}")),
            "[\"between, \"old]"
        );
    });
}

#[test]
fn a_transaction_that_waits_for_memory_repeats_its_reads_only_once() {
    simulate_timed(2, || {
        let options = "--replicas 2 --max-work-memory 67108864 --max-value 2097152";
        let _cluster = Cluster::of(3, &format!("{OPTIONS} {options}"));
        let keys = Vec::from_iter((0..6).map(|number| key_of(&format!("k{number}."), [2, 3, 1])));
        for key in &keys {
            client(2).put(key.as_bytes(), &vec![0; 2097152]).unwrap();
        }
        let stream = connect(1);
        (&stream)
            .write_all(&encode(&format!("MGET {}", keys.join(" "))))
            .unwrap();
        // Each value takes a call in both attempts and in the validation. One that is not kept at once takes another.
        let calls = iter::from_fn(|| kernel::wait_for_call("fetch_as_owner", ms(1_000))).count();
        assert!((6..=4 * 6).contains(&calls), "{calls} calls");
        let reply = Resp::new(&stream).receive().unwrap();
        assert_eq!(reply.len(), 6 * (2097152 + 3));
    });
}

#[test]
fn a_commit_that_one_side_has_acted_on_prevails_although_its_coordinator_has_died() {
    simulate_seeds(8, |seed| {
        let cluster = Cluster::of(5, OPTIONS);
        let (one, other) = (key_of("a", [2, 3, 4, 5, 1]), key_of("b", [4, 5, 2, 3, 1]));
        // The record is either new or has committed a round before.
        let writer = 1 + seed as Host % 2;
        assert_eq!(call(writer, &format!("MSET {one} old {other} old")), "+OK");
        let _stream = begin_locking(&cluster, &one, &other, ms(25));
        // At most host 3 gets the commit. It has no replica of the second key.
        cluster.spoil(&[1], &[2, 4, 5], Link::DelaysCalls("replicate", FOREVER));
        while next_call("replicate").0 != 1 {}
        sleep(ms(100));
        cluster.cut_power(1);
        cluster.split(&[3], Link::Drops);
        sleep(ms(30_000));
        call(3, &format!("GET {one}"));
        assert_eq!(call(2, &format!("GET {other}")), "\"old");
        cluster.heal();
        cluster.settle();
        both(2, &one, &other);
    });
}
