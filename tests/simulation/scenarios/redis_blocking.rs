//! Tests the blocking commands: whom a push wakes, and what becomes of waiters and items when something fails.

use std::io::Write;
use std::time::Duration;

use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use super::redis::resp::{Resp, encode};
use super::redis::{OPTIONS, connect};
use super::redis_crowds::{cluster_of, keys_at};
use crate::cluster::Cluster;
use crate::kernel::{self, Host, Link, eventually, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{next_call, owners};

/// A wake-up within this time does not come from the renewal of a request for a notice.
const PROMPTLY: Duration = ms(1_500);

/// A node renews its requests within this time after its first waiter has come, and then not for ten seconds.
const FIRST_RENEWAL: Duration = ms(500);

fn call(host: Host, command: &str) -> String {
    Resp::new(&connect(host)).call(command)
}

fn waiters(host: Host) -> usize {
    call(host, "CLIENT LIST").matches("flags=b").count()
}

fn send(host: Host, command: &str) -> TcpStream {
    let stream = connect(host);
    (&stream).write_all(&encode(command)).unwrap();
    stream
}

/// Sends a blocking command, and returns its connection once it sleeps.
fn block(host: Host, command: &str) -> TcpStream {
    let asleep = || {
        call(host, "INFO clients")
            .split("blocked_clients:")
            .nth(1)
            .unwrap()
            .to_owned()
    };
    let (before, stream) = (asleep(), send(host, command));
    assert!(
        eventually(PROMPTLY, || asleep() != before),
        "{command} does not wait"
    );
    stream
}

#[track_caller]
fn reply_within(stream: &TcpStream, time: Duration) -> String {
    stream.set_read_timeout(Some(time)).unwrap();
    Resp::new(stream).receive().expect("a reply comes in time")
}

#[test]
fn a_push_at_any_node_wakes_a_waiter_at_any_other() {
    simulate(2, || {
        let _cluster = cluster_of(4, "");
        call(1, "XGROUP CREATE s g $ MKSTREAM");
        for (waiter, pusher) in [(1, 2), (2, 3), (3, 4), (4, 1)] {
            for (wait, push, wanted) in [
                ("BRPOP other l 0", "LPUSH l x", "[\"l, \"x]"),
                (
                    "BLMOVE l taken LEFT LEFT 0",
                    "MULTI|SET a 1|LPUSH l x|EXEC",
                    "\"x",
                ),
                ("BZPOPMIN z 0", "ZADD t 2 x|RENAME t z", "[\"z, \"x, \"2]"),
                ("BLPOP l 0", "SET l text|DEL l|LPUSH l x", "[\"l, \"x]"),
                (
                    "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
                    "XADD s * f x",
                    "[\"f, \"x]]]]]",
                ),
                (
                    "XREAD BLOCK 0 STREAMS log $",
                    "XADD log * f y",
                    "[\"f, \"y]]]]]",
                ),
            ] {
                let stream = block(waiter, wait);
                for commands in push.split_inclusive("text|") {
                    let commands = Vec::from_iter(commands.split_terminator('|'));
                    Resp::new(&connect(pusher)).pipeline(&commands);
                    sleep(ms(100));
                }
                let reply = reply_within(&stream, PROMPTLY);
                assert!(
                    reply.ends_with(wanted) && reply.matches("\"f").count() <= 1,
                    "{wait}: {reply}"
                );
            }
        }
    });
}

#[test]
fn the_longest_waiters_get_the_items_of_a_push_and_the_others_go_on_waiting() {
    simulate(4, || {
        let cluster = cluster_of(3, "");
        let [primary, host, _] = owners("q");
        let streams = [(); 6].map(|()| block(host, "BLPOP q 0"));
        // The newcomer finds the items before their notice arrives.
        cluster.spoil(&[primary], &[host], Link::DelaysCalls("deliver", ms(800)));
        let replies = Resp::new(&connect(host)).pipeline(&["RPUSH q x x x", "BLPOP q 0.01"]);
        assert_eq!(replies, [":3", "*-1"]);
        for stream in &streams[..3] {
            assert_eq!(reply_within(stream, PROMPTLY), "[\"q, \"x]");
        }
        assert_eq!(waiters(host), 3);
    });
}

#[test]
fn waiters_that_wake_together_get_the_items_in_their_order() {
    simulate(4, || {
        let _cluster = cluster_of(3, "");
        let streams = [(); 40].map(|()| block(1, "BLPOP q 0"));
        for some in streams.chunks(5) {
            call(2, "RPUSH q 0 1 2 3 4");
            for (nth, stream) in some.iter().enumerate() {
                assert_eq!(reply_within(stream, PROMPTLY), format!("[\"q, \"{nth}]"));
            }
        }
    });
}

#[test]
fn a_waiter_that_takes_from_another_key_leaves_the_item_to_the_next() {
    simulate(4, || {
        let _cluster = cluster_of(3, "");
        let (both, only_second) = (block(1, "BLPOP a b 0"), block(1, "BLPOP b 0"));
        sleep(FIRST_RENEWAL);
        Resp::new(&connect(2)).pipeline(&["MULTI", "RPUSH a x", "RPUSH b y", "EXEC"]);
        assert_eq!(reply_within(&both, PROMPTLY), "[\"a, \"x]");
        assert_eq!(reply_within(&only_second, PROMPTLY), "[\"b, \"y]");
    });
}

#[test]
fn a_push_between_an_attempt_and_its_request_for_a_notice_is_not_missed() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let [primary, host, _] = owners("q");
        cluster.spoil(&[host], &[primary], Link::DelaysCalls("deliver", ms(500)));
        let stream = block(host, "BLPOP q 0");
        call(primary, "RPUSH q x");
        assert_eq!(reply_within(&stream, PROMPTLY), "[\"q, \"x]");
    });
}

#[test]
fn nothing_is_popped_for_a_client_that_leaves_while_its_key_is_read() {
    simulate(2, || {
        let cluster = cluster_of(4, "");
        let [primary, _, _, host] = owners("q");
        call(primary, "RPUSH q x");
        cluster.spoil(
            &[host],
            &[primary],
            Link::DelaysCalls("fetch_as_owner", ms(700)),
        );
        let stream = send(host, "BLMOVE q taken LEFT LEFT 0");
        sleep(ms(300));
        drop(stream);
        sleep(ms(5_000));
        assert_eq!(call(primary, "LRANGE q 0 -1"), "[\"x]");
    });
}

#[test]
fn an_item_is_put_back_if_its_client_leaves_during_the_pop() {
    simulate_seeds(4, |seed| {
        let cluster = cluster_of(3, "");
        let [primary, slow, host] = owners("q");
        for (fill, pop, read) in [
            (
                "RPUSH q a b c",
                "BLMPOP 0 1 q LEFT COUNT 2",
                "LRANGE q 0 -1",
            ),
            ("RPUSH q a", "BRPOP q 0", "LRANGE q 0 -1"),
            (
                "ZADD q 0.1 a 2 b",
                "BZPOPMIN q 0",
                "ZRANGE q 0 -1 WITHSCORES",
            ),
        ] {
            let before = Resp::new(&connect(host))
                .pipeline(&["DEL q", fill, read])
                .remove(2);
            call(host, "DEL q");
            let stream = block(host, pop);
            cluster.spoil(&[primary], &[slow], Link::DelaysCalls("replicate", ms(700)));
            call(primary, fill);
            sleep(ms(400));
            if seed >= 2 {
                call(host, "CLIENT KILL TYPE normal");
            }
            drop(stream);
            sleep(ms(3_000));
            cluster.heal();
            assert_eq!(call(host, read), before);
        }
    });
}

#[test]
fn a_timeout_does_not_overtake_a_pop() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let [primary, slow, host] = owners("q");
        call(host, "RPUSH q x");
        cluster.spoil(&[primary], &[slow], Link::DelaysCalls("replicate", ms(700)));
        assert_eq!(call(host, "BLPOP q 0.1"), "[\"q, \"x]");
        cluster.heal();
        let began = now();
        assert_eq!(call(host, "BLPOP q 2.05"), "*-1");
        assert!(
            (ms(2_050)..ms(2_450)).contains(&(now() - began)),
            "{:?}",
            now() - began
        );
    });
}

#[test]
fn a_pop_whose_outcome_is_unknown_gets_an_error_and_not_nil() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let [primary, _, host] = owners("q");
        call(host, "RPUSH q x");
        for method in ["write_as_primary", "update_as_primary"] {
            cluster.spoil(&[host], &[primary], Link::DelaysCalls(method, ms(60_000)));
            let reply = call(host, "BLPOP q 1");
            if reply.starts_with("-OUTCOMEUNKNOWN") {
                return;
            }
            assert_eq!(reply, "[\"q, \"x]");
            call(primary, "RPUSH q x");
        }
        panic!("no pop was left in doubt");
    });
}

#[test]
fn a_waiter_is_woken_at_once_after_its_key_has_moved() {
    simulate_seeds(3, |seed| {
        let mut cluster = cluster_of(4, "");
        let key = (0..)
            .map(|number| format!("q{number}"))
            .find(|key| owners::<5>(key)[0] == 5)
            .unwrap();
        let [primary, _, _, host] = owners(&key);
        let stream = block(host, &format!("BLPOP {key} 0"));
        sleep(FIRST_RENEWAL);
        match seed {
            0 => cluster.kill(primary),
            1 => cluster.leave(primary),
            _ => {
                cluster.start(5);
                cluster.settle();
                cluster.leave(primary);
            }
        }
        cluster.settle();
        call(host, &format!("RPUSH {key} x"));
        assert_eq!(reply_within(&stream, PROMPTLY), format!("[\"{key}, \"x]"));
    });
}

#[test]
fn a_waiter_outlasts_an_outage_of_its_key() {
    simulate(2, || {
        let cluster = Cluster::of(4, OPTIONS);
        let [primary, _, _, host] = owners("q");
        cluster.spoil(
            &[host],
            &[primary],
            Link::DelaysCalls("fetch_as_owner", ms(60_000)),
        );
        let (patient, hasty) = (send(host, "BLPOP q 0"), send(host, "BLPOP q 1"));
        assert!(reply_within(&hasty, ms(25_000)).starts_with("-UNAVAILABLE"));
        sleep(ms(5_000));
        cluster.heal();
        call(primary, "RPUSH q x");
        assert_eq!(reply_within(&patient, ms(15_000)), "[\"q, \"x]");
    });
}

#[test]
fn a_waiter_for_an_unavailable_key_does_not_hold_up_the_waiters_of_its_other_keys() {
    simulate(2, || {
        let cluster = Cluster::of(3, &format!("{OPTIONS} --replicas 1"));
        let [near, far] = [[1, 2], [2, 3]].map(|replicas| keys_at(replicas).next().unwrap());
        let _both = block(1, &format!("BLPOP {far} {near} 0"));
        let later = block(1, &format!("BLPOP {near} 0"));
        cluster.spoil(&[1], &[2], Link::DelaysCalls("fetch_as_owner", ms(100_000)));
        call(1, &format!("RPUSH {near} x"));
        assert_eq!(reply_within(&later, ms(25_000)), format!("[\"{near}, \"x]"));
    });
}

#[test]
fn the_readers_of_a_stream_all_wake_for_a_new_entry_and_not_for_other_changes() {
    simulate(2, || {
        let _cluster = cluster_of(3, "");
        call(2, "XGROUP CREATE s g 0 MKSTREAM");
        let streams = ["9", "0", "0"].map(|id| block(1, &format!("XREAD BLOCK 0 STREAMS s {id}")));
        call(2, "XGROUP CREATECONSUMER s g c");
        sleep(FIRST_RENEWAL);
        call(2, "XADD s 5 f v");
        for stream in &streams[1..] {
            assert!(reply_within(stream, PROMPTLY).contains("5-0"));
        }
        assert_eq!(waiters(1), 1);
    });
}

#[test]
fn a_node_that_stops_delivers_what_it_is_popping_and_pops_nothing_further() {
    simulate_seeds(4, |seed| {
        let cluster = cluster_of(4, "");
        let [primary, slow, _, host] = owners("q");
        let idle = block(host, "BLPOP other 0");
        call(host, "RPUSH q x");
        if seed < 2 {
            cluster.spoil(&[primary], &[slow], Link::DelaysCalls("replicate", ms(900)));
        } else {
            cluster.stop(slow);
        }
        let popping = send(host, "BLPOP q 0");
        next_call("replicate");
        cluster.interrupt(host);
        assert_eq!(reply_within(&popping, ms(15_000)), "[\"q, \"x]");
        assert!(Resp::new(&idle).receive().is_err());
        call(primary, "RPUSH other y");
        assert_eq!(call(primary, "LLEN other"), ":1");
    });
}

#[test]
fn a_node_that_has_handed_over_its_keys_still_finishes_its_pop() {
    simulate(2, || {
        let cluster = cluster_of(4, "");
        let [primary, _, _, host] = owners("q");
        call(host, "RPUSH q x");
        // The first attempt of the write times out long after the handoff, and the second one succeeds.
        cluster.spoil(
            &[host],
            &[primary],
            Link::DelaysCalls("write_as_primary", ms(4_000)),
        );
        let popping = send(host, "BLPOP q 0");
        next_call("write_as_primary");
        cluster.interrupt(host);
        sleep(ms(2_000));
        cluster.heal();
        assert_eq!(reply_within(&popping, ms(15_000)), "[\"q, \"x]");
        assert_eq!(cluster.wait_for_end(host), 0);
    });
}

#[test]
fn a_node_that_cannot_serve_lets_its_waiters_go_and_the_others_keep_theirs() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let [isolated, one, other] = owners("q");
        let (cut_off, kept) = (block(isolated, "BLPOP q 0"), block(one, "BLPOP q 0"));
        cluster.split(&[isolated], Link::Drops);
        cut_off.set_read_timeout(Some(ms(20_000))).unwrap();
        let end = Resp::new(&cut_off).receive().unwrap_err();
        assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
        call(other, "RPUSH q x");
        assert_eq!(reply_within(&kept, PROMPTLY), "[\"q, \"x]");
    });
}

#[test]
fn an_idle_waiter_reads_nothing_and_is_exempt_from_the_idle_timeout_and_the_slow_log() {
    simulate(1, || {
        let _cluster = cluster_of(3, "--replicas 1 --idle-timeout 5");
        let key = keys_at([2, 3]).next().unwrap();
        let stream = block(1, &format!("BLPOP {key} 0"));
        assert_eq!(kernel::wait_for_call("fetch_as_owner", ms(25_000)), None);
        call(3, &format!("RPUSH {key} x"));
        assert_eq!(reply_within(&stream, PROMPTLY), format!("[\"{key}, \"x]"));
        assert!(!call(1, "SLOWLOG GET").contains("BLPOP"));
    });
}

#[test]
fn the_ids_of_a_stream_grow_whatever_the_clocks_say_and_outlast_its_entries() {
    simulate(2, || {
        let mut cluster = cluster_of(3, "--data");
        let mut last = (0, 0);
        for (host, ahead) in [(1, 86_400_000), (2, -86_400_000), (3, 0), (1, -3_600_000)] {
            cluster.set_clock(host, ahead);
            sleep(ms(1_000));
            let id = call(host, "XADD s MAXLEN 0 * f v");
            let (millis, sequence) = id[1..].split_once('-').expect(&id);
            let id = (
                millis.parse::<u64>().unwrap(),
                sequence.parse::<u64>().unwrap(),
            );
            assert!(id > last, "{id:?} after {last:?}");
            last = id;
            if host == 3 {
                cluster.black_out();
                cluster.settle();
            }
        }
    });
}
