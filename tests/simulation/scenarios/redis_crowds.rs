//! Tests the Redis port with so many active connections that they share the threads of its event loops.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use thrifty_p2p::diststore;
use thrifty_p2p::testing::parallel_map;

use super::redis::resp::{Resp, encode};
use super::redis::{OPTIONS, connect};
use crate::attempts::{attempt, write};
use crate::cluster::{Cluster, client};
use crate::kernel::{Host, Link, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{next_call, owners};

/// More connections than the two event loops of a simulated node lend to workers.
const CROWD: usize = 24;

/// What late packets and preempted threads can add up to in a command. Each fault here lasts over a second.
const UNDISTURBED: Duration = Duration::from_millis(400);

pub fn cluster_of(nodes: Host, more: &str) -> Cluster {
    Cluster::of(nodes, &format!("{OPTIONS} {more}"))
}

/// Runs `task` on `count` threads, each with its number.
pub fn together<T: Send>(count: usize, task: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let results = parallel_map(&Vec::from_iter(0..count), count, |number| task(*number));
    assert_eq!(results.len(), count);
    results
}

/// Runs `trouble` while a crowd at `host` keeps sending commands, and checks that none of them fails or waits.
/// `commands` gets the number of a connection.
fn beside_a_crowd(
    host: Host,
    commands: impl Fn(usize) -> Vec<String> + Sync,
    trouble: impl Fn() + Sync,
) {
    let is_over = AtomicBool::new(false);
    together(CROWD + 1, |number| {
        if number == CROWD {
            sleep(ms(300));
            trouble();
            return is_over.store(true, Relaxed);
        }
        let stream = connect(host);
        let mut redis = Resp::new(&stream);
        while !is_over.load(Relaxed) {
            for command in &commands(number) {
                let (began, reply) = (now(), redis.call(command));
                let time = now() - began;
                assert!(
                    !reply.starts_with('-') && time < UNDISTURBED,
                    "{command}: {reply} after {time:?}"
                );
            }
            sleep(up_to(200));
        }
    });
}

/// Writes two keys in one batch. A pipeline would not do, because it runs as a transaction, in which each key waits for
/// the other.
fn write_in_one_batch(host: Host, keys: [&str; 2]) {
    // With an id, the primary would first ask all members about an earlier attempt.
    let writes = keys.map(|key| diststore::Write {
        id: None,
        ..write(0, key, Some(b"v"), None)
    });
    for result in attempt(host, writes) {
        assert!(
            result.refused.is_none() && result.version > Some(0),
            "{result:?}"
        );
    }
}

/// Returns the keys whose first two replicas among three nodes are these.
pub fn keys_at(replicas: [Host; 2]) -> impl Iterator<Item = String> {
    let keys = (0..).map(|number| format!("key{number}"));
    keys.filter(move |key| owners::<3>(key)[..2] == replicas)
}

pub fn key_at(replicas: [Host; 2]) -> String {
    keys_at(replicas).next().unwrap()
}

#[test]
fn the_commands_of_a_crowd_take_effect_once_and_in_order_although_a_node_is_killed() {
    simulate(4, || {
        let cluster = cluster_of(3, "");
        let [primary, _, asked] = owners("n");
        together(CROWD + 1, |number| {
            if number == CROWD {
                sleep(up_to(60));
                return cluster.kill(primary);
            }
            let stream = connect(asked);
            let mut redis = Resp::new(&stream);
            for round in 0..4 {
                let commands = "INCR n,INCR #,GET #,PING,WATCH #,MULTI,INCR #,EXEC";
                let commands = commands.replace('#', &format!("own{number}"));
                let replies = redis.pipeline(&Vec::from_iter(commands.split(',')));
                let (odd, even) = (2 * round + 1, 2 * round + 2);
                let expected = format!(":{odd} \"{odd} +PONG +OK +OK +QUEUED [:{even}]");
                assert_eq!(replies[1..].join(" "), expected);
            }
        });
        assert_eq!(
            Resp::new(&connect(asked)).call("GET n"),
            format!("\"{}", 4 * CROWD)
        );
    });
}

#[test]
fn commands_that_wait_for_a_failover_delay_no_other_connection() {
    long_test!();
    simulate(4, || {
        let cluster = cluster_of(3, "--replicas 2");
        let (local, remote, stuck) = (key_at([1, 2]), key_at([2, 1]), key_at([3, 2]));
        let others = |_| {
            vec![
                format!("GET {local}"),
                format!("GET {remote}"),
                format!("INCR {remote}"),
            ]
        };
        beside_a_crowd(1, others, || {
            cluster.stop(3);
            let commands = [
                "GET #",
                "SET # v",
                "APPEND # v",
                "WATCH #",
                "KEYS *",
                "INFO keyspace",
            ];
            together(commands.len(), |number| {
                let command = commands[number].replace('#', &stuck);
                let (began, reply) = (now(), Resp::new(&connect(1)).call(&command));
                assert!(
                    !reply.starts_with('-') && now() - began > ms(1_000),
                    "{command}: {reply}"
                );
            });
        });
    });
}

#[test]
fn a_silent_replica_does_not_hold_up_the_other_keys_of_a_batch() {
    simulate_seeds(4, |seed| {
        let cluster = cluster_of(3, "--replicas 2");
        let asked = 1 + (seed % 2) as Host;
        let stuck = Vec::from_iter(keys_at([1, 3]).take(6));
        let free = Vec::from_iter(keys_at([1, 2]).take(CROWD));
        client(1).put(stuck[0].as_bytes(), b"").unwrap();
        let others = |number: usize| vec![format!("SET {} v", free[number])];
        beside_a_crowd(asked, others, || {
            if seed / 2 % 2 == 0 {
                cluster.stop(3);
            } else {
                cluster.split(&[3], Link::Drops);
            }
            together(stuck.len(), |number| {
                sleep(ms(300) * number as u32);
                write_in_one_batch(asked, [&free[number], &stuck[number]]);
            });
        });
        for key in stuck {
            assert_eq!(client(2).get(key.as_bytes()).unwrap().unwrap(), b"v");
        }
    });
}

#[test]
fn a_silent_replica_does_not_hold_up_a_condition_that_fails() {
    simulate(4, || {
        let cluster = cluster_of(3, "--replicas 2");
        let (first, stuck) = (key_at([1, 2]), key_at([1, 3]));
        let taken = keys_at([1, 2]).nth(1).unwrap();
        client(2).put(taken.as_bytes(), b"").unwrap();
        let streams = [connect(2), connect(2), connect(2)];
        // The other two commands gather in one batch behind the first.
        cluster.spoil(&[2], &[1], Link::DelaysCalls("write_as_primary", ms(15)));
        cluster.stop(3);
        together(3, |number| {
            sleep(ms(100 + 3 * number as u64));
            let (began, key) = (now(), [&first, &stuck, &taken][number]);
            let reply = Resp::new(&streams[number]).call(&format!("SETNX {key} v"));
            assert_eq!(reply, if *key == taken { ":0" } else { ":1" });
            assert!(*key == stuck || now() - began < UNDISTURBED);
        });
    });
}

#[test]
fn a_silent_replica_does_not_hold_up_another_that_pauses_briefly() {
    simulate(4, || {
        let cluster = cluster_of(4, "--replicas 2");
        let [free, paused, stuck] = [2, 3, 4].map(|replica| {
            let mut keys = (0..).map(|number| format!("key{number}"));
            keys.find(|key| owners::<4>(key)[..2] == [1, replica])
                .unwrap()
        });
        cluster.stop(4);
        together(2, |number| {
            if number == 0 {
                return write_in_one_batch(1, [&free, &stuck]);
            }
            sleep(ms(400));
            cluster.spoil(&[1], &[3], Link::DelaysCalls("replicate", ms(150)));
            let began = now();
            write_in_one_batch(1, [&free, &paused]);
            assert!(now() - began < UNDISTURBED);
        });
    });
}

#[test]
fn a_slow_reader_delays_no_other_connection_and_gets_all_its_replies() {
    simulate(2, || {
        let _cluster = cluster_of(2, "");
        let others = |_| vec!["INCR n".into()];
        beside_a_crowd(1, others, || {
            let (stream, value) = (connect(1), "x".repeat(150_000));
            let mut requests = encode(&format!("SET k {value}"));
            requests.extend(encode("GET k").repeat(3));
            (&stream).write_all(&requests).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            sleep(ms(2_000));
            let mut replies = String::new();
            (&stream).read_to_string(&mut replies).unwrap();
            assert!(replies == "+OK\r\n".to_owned() + &format!("$150000\r\n{value}\r\n").repeat(3));
        });
    });
}

#[test]
fn a_write_overtakes_a_slow_call_to_its_primary_although_no_other_write_follows() {
    simulate(4, || {
        let cluster = cluster_of(3, "");
        let (slow, quick) = (key_at([2, 1]), key_at([2, 3]));
        client(1).put(quick.as_bytes(), b"").unwrap();
        // Only the increment travels in this call, which stands for one with a large value.
        cluster.spoil(
            &[1],
            &[2],
            Link::DelaysCalls("update_as_primary", ms(1_100)),
        );
        let streams = [connect(1), connect(1)];
        together(2, |number| {
            let mut redis = Resp::new(&streams[number]);
            if number == 0 {
                sleep(ms(100));
                return assert_eq!(redis.call(&format!("INCR {slow}")), ":1");
            }
            next_call("update_as_primary");
            let began = now();
            assert_eq!(redis.call(&format!("SET {quick} v")), "+OK");
            assert!(now() - began < UNDISTURBED);
        });
    });
}

#[test]
fn a_node_that_leaves_answers_every_write_of_a_crowd_that_takes_effect() {
    simulate(4, || {
        let cluster = cluster_of(3, "");
        let streams = Vec::from_iter((0..CROWD).map(|_| connect(1)));
        let counts = together(CROWD + 1, |number| {
            let Some(stream) = streams.get(number) else {
                sleep(ms(20) + up_to(50));
                cluster.leave(1);
                return 0;
            };
            let (mut redis, mut count) = (Resp::new(stream), 0);
            while let Ok(reply) = redis.try_call("INCR n") {
                assert!(reply.starts_with(':'), "{reply}");
                count += 1;
            }
            count
        });
        assert_eq!(
            client(2).increment(b"n", 0, None).unwrap(),
            counts.iter().sum::<i64>()
        );
    });
}

#[test]
fn a_crowd_sees_the_right_time_to_live_of_short_and_long_values_after_the_clock_is_set() {
    simulate(2, || {
        let cluster = cluster_of(1, "");
        for (key, length) in [(b"0", 10), (b"1", 10_000)] {
            client(1)
                .put_expiring(key, &vec![0; length], ms(100_000), None)
                .unwrap();
        }
        cluster.set_clock(1, 3_600_000);
        sleep(ms(3_000));
        together(CROWD, |number| {
            let stream = connect(1);
            let reply = Resp::new(&stream).call(&format!("TTL {}", number % 2));
            assert_eq!(reply, ":97");
            // The open connections keep the workers taken.
            sleep(ms(1_000));
        });
    });
}
