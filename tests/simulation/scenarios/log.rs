//! Tests how the log orders and commits writes while its members stay the same.

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use super::redis::resp::{Resp, encode};
use super::redis::transaction_workload::Ledger;
use super::redis::{OPTIONS, connect};
use super::redis_crowds::together;
use super::transactions::call;
use crate::cluster::{Cluster, ONE_LOG, client};
use crate::kernel::{Health, Host, Link, any, below, eventually, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::workload::transact;

/// The first host leads.
const HOSTS: [Host; 3] = [1, 2, 3];

pub(super) fn three_members(more: &str) -> Cluster {
    Cluster::of(3, &format!("{OPTIONS} {ONE_LOG} {more}"))
}

/// Keeps delaying, dropping and breaking the links between the members. What a broken link has lost is repeated.
fn disturb_links(cluster: &Cluster, is_over: impl Fn() -> bool) {
    while !is_over() {
        let fault = match below(5) {
            0 => Link::Delays(up_to(60)),
            1 => Link::Loses(5),
            2 => Link::Breaks(4),
            3 => Link::Rejects,
            _ => Link::Drops,
        };
        let pair = [1, any(&[2, 3])];
        let [from, to] = any(&[pair, [pair[1], pair[0]]]);
        cluster.spoil(&[from], &[to], fault);
        sleep(up_to(any(&[100, 100, 1_000, 4_000])));
        cluster.heal();
        sleep(up_to(100));
    }
}

#[test]
fn a_serializable_log_survives_delayed_lost_and_repeated_messages() {
    const CLIENTS: usize = 12;
    simulate_seeds(8, |seed| {
        let cluster = three_members(["", "--data"][seed as usize % 2]);
        let (ledger, running) = (Ledger::open(&client(1)), AtomicUsize::new(CLIENTS));
        together(CLIENTS + 1, |number| {
            if number == CLIENTS {
                return disturb_links(&cluster, || running.load(Relaxed) == 0);
            }
            let host = HOSTS[number % HOSTS.len()];
            transact(&ledger, &client(host), host, 60, || {
                sleep(up_to(10));
                true
            });
            running.fetch_sub(1, Relaxed);
        });
        assert!(ledger.done() > 200, "only {} have succeeded", ledger.done());
        HOSTS.iter().for_each(|host| ledger.finish(&client(*host)));
    });
}

#[test]
fn a_write_of_the_log_is_neither_acknowledged_nor_seen_until_all_members_have_it() {
    simulate_seeds(4, |seed| {
        let (cluster, [origin, late]) =
            (three_members("--data"), [[1, 2], [2, 3]][seed as usize % 2]);
        assert_eq!(call(1, "MSET k old other 1"), "+OK");
        match seed / 2 % 2 {
            0 => cluster.stop(late),
            _ => cluster.set_disk(late, Health::Stalled),
        }
        let is_healed = AtomicBool::new(false);
        let mut replies = together(5, |number| {
            sleep(ms([0, 100, 100, 100, 700][number]));
            let reply = match number {
                0 => call(origin, "SET k new"),
                1 => call(1, "GET k"),
                2 => call(5 - late, "STRLEN k"),
                3 => call(5 - late, "GET other"),
                _ => {
                    is_healed.store(true, Relaxed);
                    cluster.resume(late);
                    cluster.set_disk(late, Health::Good);
                    String::new()
                }
            };
            (number, format!("{reply} {}", is_healed.load(Relaxed)))
        });
        let expected = ["+OK true", "\"new true", ":3 true", "\"1 false"];
        replies.sort();
        assert_eq!([0, 1, 2, 3].map(|nth| &replies[nth].1), expected);
    });
}

#[test]
fn a_member_of_the_log_reads_by_itself_but_never_says_that_a_key_has_expired() {
    simulate(2, || {
        let cluster = three_members("");
        let replies = Resp::new(&connect(2)).pipeline(&["SET brief v PX 500", "HSET h f 1"]);
        assert_eq!(replies, ["+OK", ":1"]);
        cluster.split(&[2], Link::Drops);
        let reads = ["HGET h f", "MGET h missing", "SUNION s t", "EXISTS h"];
        let replies = Resp::new(&connect(2)).pipeline(&reads);
        assert_eq!(replies, ["\"1", "[$-1, $-1]", "[]", ":1"]);
        sleep(ms(600));
        assert!(call(2, "GET brief").starts_with("-UNAVAILABLE"));
        cluster.heal();
        cluster.settle();
        assert_eq!(call(2, "GET brief"), "$-1");
        assert_eq!(call(3, "DBSIZE"), ":1");
    });
}

#[test]
fn a_request_that_the_log_has_given_up_never_overtakes_a_later_one() {
    simulate(4, || {
        let (cluster, stream) = (three_members(""), connect(2));
        let mut redis = Resp::new(&stream);
        cluster.split(&[2], Link::Drops);
        let began = now();
        assert!(redis.call("SET k first").starts_with("-OUTCOMEUNKNOWN"));
        assert!(now() - began < ms(12_000));
        cluster.heal();
        cluster.settle();
        assert_eq!(redis.call("SET k second"), "+OK");
        sleep(ms(5_000));
        assert_eq!(HOSTS.map(|host| call(host, "GET k")), ["\"second"; 3]);
    });
}

#[test]
fn a_watch_or_a_subscription_that_the_log_has_given_up_leaves_nothing_behind() {
    simulate(2, || {
        let (cluster, pooled) = (three_members(""), connect(2));
        cluster.split(&[2], Link::Drops);
        let mut redis = Resp::new(&pooled);
        together(2, |number| match number {
            0 => assert!(Resp::new(&pooled).call("WATCH k").starts_with('-')),
            _ => assert!(Resp::new(&connect(2)).try_call("SUBSCRIBE news").is_err()),
        });
        cluster.heal();
        cluster.settle();
        assert_eq!(redis.pipeline(&["MULTI", "INCR n", "EXEC"])[2], "[:1]");
        assert_eq!(call(2, "PUBLISH news text"), ":0");
    });
}

#[test]
fn the_log_keeps_every_acknowledged_write_through_power_cuts() {
    simulate(6, || {
        let mut cluster = three_members("--data");
        for _ in 0..3 {
            let streams = HOSTS.map(connect);
            let acknowledged = together(4, |number| {
                let Some(stream) = streams.get(number) else {
                    sleep(up_to(300));
                    HOSTS.iter().for_each(|host| cluster.cut_power(*host));
                    return None;
                };
                let mut last = None;
                stream.set_read_timeout(Some(ms(2_000))).unwrap();
                let script = "EVAL redis.call('rpush','l',1)␣return␣redis.call('incr','n') 0";
                while let Ok(reply) = Resp::new(stream).try_call(script) {
                    last = Some(reply[1..].parse::<i64>().unwrap());
                }
                last
            });
            HOSTS.iter().for_each(|host| cluster.start(*host));
            cluster.settle();
            let read = |host| Resp::new(&connect(host)).pipeline(&["INCRBY n 0", "LLEN l"]);
            let found = HOSTS.map(read).concat();
            assert!(found.iter().all(|it| *it == found[0]), "{found:?}");
            assert!(found[0][1..].parse().ok() >= acknowledged.into_iter().max().unwrap());
        }
    });
}

#[test]
fn an_item_that_the_log_hands_to_a_client_that_has_left_is_put_back() {
    simulate_seeds(6, |seed| {
        let cluster = three_members("");
        let (wait, push, read, expected) = [
            ("BLPOP q 0", "RPUSH q a b", "LRANGE q 0 -1", "[\"a, \"b]"),
            ("BZPOPMIN q 0", "ZADD q 1.5 a", "ZSCORE q a", "\"1.5"),
            (
                "BLMPOP 0 1 q RIGHT COUNT 2",
                "RPUSH q a b c",
                "LRANGE q 0 -1",
                "[\"a, \"b, \"c]",
            ),
        ][seed as usize % 3];
        let waiter = connect(2);
        Resp::new(&waiter).call(&format!("HELLO {}", 2 + seed % 2));
        (&waiter).write_all(&encode(wait)).unwrap();
        sleep(ms(1_000));
        // The leader hears that the waiter has left only after the push.
        cluster.spoil(&[2], &[1], Link::Delays(ms(1_000)));
        drop(waiter);
        assert!(call(1, push).starts_with(':'));
        cluster.heal();
        assert!(eventually(ms(10_000), || call(3, read) == expected));
    });
}
