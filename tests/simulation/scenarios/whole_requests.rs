//! Tests that a Redis request takes effect as a whole and at most once, even if it is huge, refused or sent again.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::original::Original;
use super::redis::resp::{Resp, eval};
use super::redis::{OPTIONS, connect};
use super::redis_crowds::{cluster_of, together};
use super::transactions::{call, key_of};
use crate::cluster::Cluster;
use crate::kernel::{Link, ms, sleep};
use crate::run::simulate;

#[test]
fn no_reader_sees_a_part_of_a_huge_mset_that_is_slow_to_commit() {
    long_test!();
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let (near, far) = (key_of("a", [1, 2, 3]), key_of("b", [3, 2, 1]));
        let keys = Vec::from_iter((0..8_192).map(|number| format!("k{number}")));
        for method in ["update_as_primary", "write_as_primary"] {
            cluster.spoil(&[1], &[2, 3], Link::DelaysCalls(method, ms(2_000)));
            let is_over = AtomicBool::new(false);
            let replies = together(2, |number| {
                if number == 0 {
                    let rest = keys.join(" v ");
                    let reply = call(1, &format!("MSET {near} {method} {rest} v {far} {method}"));
                    is_over.store(true, Relaxed);
                    return reply;
                }
                while !is_over.load(Relaxed) {
                    let reply = call(3, &format!("MGET {near} {far}"));
                    assert_ne!(reply.matches(method).count(), 1, "{reply}");
                    sleep(ms(100));
                }
                String::new()
            });
            let written = call(2, &format!("MGET {near} {far}"));
            let expected = if replies[0] == "+OK" { 2 } else { 0 };
            assert_eq!(written.matches(method).count(), expected, "{replies:?}");
        }
    });
}

/// Sends a pipeline to host 1, and repeats all of it if the first reply has a code that go-redis retries.
/// Returns how often it has repeated the pipeline.
fn send_like_go_redis(pipeline: &[&str]) -> usize {
    let codes = [
        "-TRYAGAIN ",
        "-LOADING ",
        "-READONLY ",
        "-CLUSTERDOWN ",
        "-MASTERDOWN ",
    ];
    let stream = connect(1);
    let must_repeat = |_: &usize| {
        let replies = Resp::new(&stream).pipeline(pipeline);
        codes.iter().any(|code| replies[0].starts_with(code))
    };
    (0..4).take_while(must_repeat).count()
}

#[test]
fn a_client_that_resends_a_pipeline_after_an_error_runs_no_command_twice() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let count =
            "if ARGV[1] then redis.call('get', ARGV[1]) end return redis.call('incr', KEYS[1])";
        // The script uses a key that it has not named, and that the next command changes.
        call(1, &eval(count, "1 earlier"));
        send_like_go_redis(&[&eval(count, "1 other hits"), &eval(count, "1 hits")]);
        assert_eq!(call(2, "GET hits"), "\"1");
        // The first command fails while its node is cut off, and the last one runs after that.
        cluster.split(&[1], Link::Drops);
        sleep(ms(5_000));
        together(2, |number| {
            if number == 0 {
                sleep(ms(12_000));
                return cluster.heal();
            }
            assert_eq!(
                send_like_go_redis(&["MSET a 1 b 1", "PING", "INCR visits"]),
                0
            );
        });
        cluster.settle();
        let visits = call(2, "GET visits");
        assert!(["$-1", "\"1"].contains(&&*visits), "{visits}");
    });
}

#[test]
fn a_transaction_that_a_legacy_node_rules_out_changes_nothing() {
    simulate(1, || {
        let cluster = Cluster::of(1, OPTIONS);
        assert_eq!(call(1, "SET key old"), "+OK");
        let _legacy = Original::start(cluster.new_host(), Some(1));
        sleep(ms(3_000));
        let script = eval(
            "redis.call('del', KEYS[1]) redis.pcall('rpush', KEYS[1], 1)",
            "1 key",
        );
        for commands in [
            &["MULTI", "DEL key", "RPUSH key item", "EXEC"][..],
            &["MULTI", "SELECT 1", "SET key new", "EXEC"],
            &[&script],
        ] {
            let replies = Resp::new(&connect(1)).pipeline(commands);
            assert!(replies.concat().contains("legacy nodes"), "{replies:?}");
            assert_eq!(call(1, "GET key"), "\"old", "{commands:?}");
        }
    });
}
