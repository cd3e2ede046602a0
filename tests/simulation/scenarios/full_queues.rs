//! Tests that workers can consume the queues that have filled a node, and that this takes only a little more memory.

use std::time::Duration;

use super::redis::connect;
use super::redis::resp::Resp;
use super::redis_crowds::{cluster_of, key_at, together};
use super::sides::DETECTION;
use super::transactions::metric;
use crate::cluster::{Cluster, location, stats};
use crate::kernel::{Link, bytes_sent, ms, sleep, without_late_packets};
use crate::run::{simulate, simulate_seeds};

const LIMIT: usize = 128_000;

/// Within this time, a primary asks a full replica whether it has room again.
const REFRESH: Duration = ms(1_500);

fn call(command: &str) -> String {
    Resp::new(&connect(1)).call(command)
}

/// Returns false if there is no room for the job.
fn add_job(stream: &str, length: usize) -> bool {
    let reply = call(&format!("XADD {stream} * job {}", "x".repeat(length)));
    assert!(reply.starts_with(['"', '-']), "{reply}");
    assert_eq!(reply.starts_with('-'), reply.starts_with("-OOM"), "{reply}");
    reply.starts_with('"')
}

/// Starts three nodes, and fills the only one that has a limit with two streams. That node is the primary of the first
/// stream, and a mere replica of the second.
fn full_streams(seed: u64) -> (Cluster, [String; 2]) {
    let mut cluster = cluster_of(2, "--http 0.0.0.0:8800");
    cluster.start_with(3, &format!("-h {} --max-memory {LIMIT}", location(1)));
    cluster.settle();
    let streams = [key_at([3, 1]), key_at([1, 3])];
    for stream in &streams {
        assert_eq!(call(&format!("XGROUP CREATE {stream} g 0 MKSTREAM")), "+OK");
    }
    // While a member is out of reach, a rollback may be unsafe. The primary must then judge for the full replica.
    if seed % 4 >= 2 {
        cluster.cut_power(2);
        sleep(DETECTION);
    }
    for length in [2_000, 1] {
        while streams.iter().all(|stream| add_job(stream, length)) {}
    }
    (cluster, streams)
}

/// Returns the ids in a reply.
fn ids_in(reply: &str) -> Vec<&str> {
    assert!(!reply.starts_with('-'), "{reply}");
    let words = reply.split(['"', ',', ']']);
    words.filter(|word| word.contains('-')).collect()
}

/// Reads and acknowledges all new entries, and returns their number.
fn consume(stream: &str) -> usize {
    let read = format!("XREADGROUP GROUP g worker COUNT 5 STREAMS {stream} >");
    let mut consumed = 0;
    loop {
        let reply = call(&read);
        if reply == "*-1" {
            return consumed;
        }
        let ids = ids_in(&reply);
        call(&format!("XACK {stream} g {}", ids.join(" ")));
        consumed += ids.len();
    }
}

#[test]
fn workers_consume_the_streams_that_have_filled_a_node_while_producers_are_refused() {
    simulate_seeds(4, |seed| {
        let (_cluster, streams) = full_streams(seed);
        let [first, second] = &streams;
        let both = call(&format!(
            "XREADGROUP GROUP g dies COUNT 2 STREAMS {first} {second} > >"
        ));
        assert_eq!(ids_in(&both).len(), 4);
        for stream in &streams {
            let claimed = call(&format!("XAUTOCLAIM {stream} g successor 0 0 JUSTID"));
            assert_eq!(ids_in(&claimed).len(), 3, "a cursor and two ids");
            assert!(!add_job(stream, 1), "a producer has used the reserve");
            together(2, |nth| {
                if nth == 0 {
                    let jobs = 2 + consume(stream);
                    assert_eq!(call(&format!("XLEN {stream}")), format!(":{jobs}"));
                } else {
                    assert!((0..20).all(|_| !add_job(stream, 2_000)));
                }
            });
        }
        assert!(stats(3).unwrap().full_memory.is_some());
    });
}

#[test]
fn a_worker_that_acknowledges_nothing_is_refused_at_the_end_of_the_reserve() {
    simulate_seeds(4, |seed| {
        let (_cluster, streams) = full_streams(seed);
        let name = "n".repeat(200);
        for stream in streams {
            let read = format!("XREADGROUP GROUP g {name} COUNT 1 STREAMS {stream} >");
            let is_delivered = |reply: &String| !reply.starts_with("-OOM");
            let replies = (0..20).map(|_| call(&read)).take_while(is_delivered);
            let delivered = replies.collect::<String>();
            sleep(REFRESH);
            assert!(call(&read).starts_with("-OOM"));
            // A replica must keep one more delivery, if that cannot be rolled back.
            let used = metric(3, "store_memory_used_bytes").parse().unwrap();
            assert!((LIMIT..LIMIT + LIMIT / 32 + 700).contains(&used), "{used}");
            call(&format!("XACK {stream} g {}", ids_in(&delivered).join(" ")));
            sleep(REFRESH);
            let again = call(&read);
            assert_eq!(
                call(&format!("XACK {stream} g {}", ids_in(&again)[0])),
                ":1"
            );
        }
    });
}

#[test]
fn a_pop_is_not_refused_along_with_the_pushes_in_its_round() {
    simulate(2, || {
        let _cluster = cluster_of(3, "--max-memory 10000");
        let large = "x".repeat(11_000);
        for (add, take) in [
            ("LPUSH l", "BRPOP l 0"),
            ("RPUSH l", "LMPOP 1 l LEFT"),
            ("ZADD z 1", "BZPOPMIN z 0"),
        ] {
            for nth in 0..8 {
                call(&format!("{add} job{nth}"));
            }
            together(12, |nth| {
                let is_worker = nth % 2 == 0;
                let push = format!("{add} {large}{nth}");
                let reply = call(if is_worker { take } else { &push });
                let wanted = if is_worker { "job" } else { "-OOM" };
                assert!(reply.contains(wanted), "{take}: {reply}");
            });
        }
    });
}

#[test]
fn a_refused_pipeline_is_not_sent_again_for_each_of_its_commands() {
    simulate(2, || {
        let _cluster = cluster_of(3, "--max-memory 1000");
        let key = key_at([2, 3]);
        call(&format!("RPUSH {key} job"));
        let push = format!("RPUSH {key} {}", "x".repeat(1_000));
        let pair = [push.as_str(), &format!("EXPIRE {key} 100")];
        let before = bytes_sent();
        let replies = Resp::new(&connect(1)).pipeline(&pair.repeat(80));
        for pair in replies.chunks(2) {
            assert!(pair[0].starts_with("-OOM") && pair[1] == ":1", "{pair:?}");
        }
        let per_pair = (bytes_sent() - before) / 80;
        assert!(per_pair < 20_000, "{per_pair} bytes");
    });
}

#[test]
fn the_commands_of_a_pipeline_stay_together_although_a_neighbor_is_refused() {
    simulate(2, || {
        let cluster = cluster_of(3, "--max-memory 10000");
        let key = key_at([2, 3]);
        call(&format!("SET {key} old"));
        // Each round outlasts the counter, which would never expire if `INCR` came a round after `SET`.
        cluster.spoil(&[2], &[3], Link::DelaysCalls("replicate", ms(300)));
        let (set, increment) = (format!("SET {key} 0 PX 100 NX"), format!("INCR {key}"));
        let step = |nth| match nth {
            // The other two wait for this round, and share the next one.
            0 => _ = call(&format!("GETDEL {key}")),
            // During the wait, the rest arrives even if it has been sent in several packets.
            1 => _ = Resp::new(&connect(1)).pipeline(&["BLPOP nothing 0.1", &set, &increment]),
            _ => {
                sleep(ms(200));
                let reply = call(&format!("APPEND {key} {}", "x".repeat(11_000)));
                assert!(reply.starts_with("-OOM"), "{reply}");
            }
        };
        without_late_packets(|| together(3, step));
        assert_ne!(call(&format!("PTTL {key}")), ":-1");
    });
}
