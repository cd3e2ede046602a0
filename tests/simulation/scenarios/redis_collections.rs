//! Tests hashes, sets, sorted sets and lists during failures, and what they cost other commands.

use std::io::Write;

use super::redis::connect;
use super::redis::resp::Resp;
use super::redis_crowds::{cluster_of, key_at, keys_at, together};
use crate::kernel::{Link, ms, now, sleep, up_to};
use crate::run::simulate;
use crate::scene::owners;

#[test]
fn each_element_is_pushed_and_popped_once_although_the_primary_is_killed() {
    simulate(4, || {
        let cluster = cluster_of(4, "");
        let hosts = owners::<4>("list");
        let mut popped = together(4, |number| {
            if number == 0 {
                sleep(up_to(60));
                cluster.kill(hosts[0]);
                return Vec::new();
            }
            let stream = connect(hosts[number]);
            let mut redis = Resp::new(&stream);
            let push_and_pop = |turn| {
                redis.call(&format!("RPUSH list {number}{turn}"));
                redis.call("LPOP list")
            };
            (0..10).map(push_and_pop).collect()
        })
        .concat();
        popped.sort();
        assert_eq!(
            popped,
            Vec::from_iter((10..40).map(|element| format!("\"{element}")))
        );
        assert_eq!(Resp::new(&connect(hosts[1])).call("EXISTS list"), ":0");
    });
}

#[test]
fn a_name_reaches_an_index_only_after_its_record_is_written() {
    simulate(2, || {
        let cluster = cluster_of(3, "--replicas 1");
        let (record, index) = (key_at([2, 3]), key_at([3, 2]));
        cluster.spoil(&[1], &[2], Link::Delays(ms(60)));
        let [producer, worker] = [1, 3].map(connect);
        for add in ["RPUSH", "SADD", "ZADD"] {
            let transaction = [
                "MULTI",
                &format!("HSET {record} a 1"),
                &format!("{add} {index} 1 1"),
                "EXEC",
            ];
            let (touch, delete) = (format!("EXPIRE {index} 60"), format!("DEL {record}"));
            let mixed = [&["MULTI", &touch, &delete], &transaction[1..]].concat();
            for commands in [&transaction[..], &transaction[1..3], &mixed] {
                together(2, |number| {
                    if number == 0 {
                        return drop(Resp::new(&producer).pipeline(commands));
                    }
                    while Resp::new(&worker).call(&format!("DEL {index}")) == ":0" {
                        sleep(ms(10));
                    }
                    assert_eq!(
                        Resp::new(&worker).call(&format!("DEL {record}")),
                        ":1",
                        "{commands:?}"
                    );
                });
            }
        }
    });
}

#[test]
fn a_long_pipeline_fills_a_collection_with_few_writes() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let (key, stream) = (key_at([2, 3]), connect(1));
        cluster.spoil(&[1], &[2], Link::DelaysCalls("update_as_primary", ms(500)));
        let began = now();
        let replies = Resp::new(&stream).pipeline(&vec![format!("RPUSH {key} xy"); 20_000]);
        assert!(
            replies
                .into_iter()
                .eq((1..=20_000).map(|length| format!(":{length}")))
        );
        assert!(now() - began < 8 * ms(500), "{:?}", now() - began);
    });
}

#[test]
fn a_pipeline_that_must_wait_for_memory_still_shares_its_writes() {
    simulate(2, || {
        let cluster = cluster_of(3, "--max-work-memory 67108864 --max-value 2097152");
        let (key, stream) = (key_at([2, 3]), connect(1));
        // A value that was written as a whole is flat, so each change needs memory for all of it.
        Resp::new(&stream).call(&format!("SET {key} {}", "x".repeat(800_000)));
        cluster.spoil(&[1], &[2], Link::DelaysCalls("write_as_primary", ms(500)));
        let (began, append) = (now(), format!("APPEND {key} {}", "x".repeat(100)));
        assert_eq!(Resp::new(&stream).pipeline(&[&append; 30])[29], ":803000");
        assert!(now() - began < 10 * ms(500), "{:?}", now() - began);
    });
}

#[test]
fn a_bulk_edit_is_answered_although_its_last_command_stays_incomplete() {
    simulate(2, || {
        let _cluster = cluster_of(1, "");
        let stream = connect(1);
        stream.set_read_timeout(Some(ms(2_000))).unwrap();
        (&stream)
            .write_all(("RPUSH k x\n".repeat(200) + "RPU").as_bytes())
            .unwrap();
        let mut redis = Resp::new(&stream);
        for length in 1..=200 {
            assert_eq!(redis.receive().unwrap(), format!(":{length}"));
        }
    });
}

#[test]
fn a_small_write_does_not_wait_behind_large_writes() {
    simulate(2, || {
        let cluster = cluster_of(3, "--replicas 1");
        let keys = Vec::from_iter(keys_at([2, 3]).take(13));
        // The first write to a primary takes a further call.
        Resp::new(&connect(1)).call(&format!("SET {} 0", keys[0]));
        cluster.spoil(&[1], &[2], Link::DelaysCalls("write_as_primary", ms(500)));
        together(keys.len(), |number| {
            if number > 0 {
                let write = format!("SET {} {}", keys[number], "x".repeat(300_000));
                return assert_eq!(Resp::new(&connect(1)).call(&write), "+OK");
            }
            sleep(ms(400));
            let began = now();
            assert_eq!(
                Resp::new(&connect(1)).call(&format!("SET {} 1", keys[0])),
                "+OK"
            );
            assert!(now() - began < 2 * ms(500), "{:?}", now() - began);
        });
    });
}

#[test]
fn no_replica_shows_a_field_before_its_write_commits_or_after_it_expires() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let [primary, quick, slow] = owners("h");
        let call = |host, command| Resp::new(&connect(host)).call(command);
        call(primary, "HSET h f old");
        cluster.spoil(&[primary], &[slow], Link::DelaysCalls("replicate", ms(700)));
        together(2, |number| {
            if number == 0 {
                return assert_eq!(call(primary, "HSET h f new"), ":0");
            }
            sleep(ms(200));
            assert_eq!(call(quick, "HGET h f"), "\"old");
        });
        cluster.heal();
        assert_eq!(call(slow, "HGET h f"), "\"new");
        call(primary, "PEXPIRE h 100");
        sleep(ms(101));
        assert_eq!(call(primary, "HGET h f"), "$-1");
    });
}
