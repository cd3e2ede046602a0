//! Tests that the commands of a Redis connection take effect in order, and that messages follow their writes.

use std::io::{self, Read, Write};

use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use super::redis::connect;
use super::redis::order_workload::OrderWorkload;
use super::redis::resp::{Resp, eval};
use super::redis_crowds::{cluster_of, key_at, keys_at, together};
use super::redis_pubsub::{assert_closed, assert_receives, subscribe};
use crate::kernel::{Host, Link, address_of, any, below, eventually, ms, now, sleep, up_to};
use crate::long::amount;
use crate::run::{simulate, simulate_seeds};

const COUNT: &str = "redis.call('publish', 'c', redis.call('incr', KEYS[1]) - 1)";

#[test]
fn the_release_of_a_lock_does_not_overtake_the_write_before_it() {
    simulate(2, || {
        let cluster = cluster_of(3, "--replicas 1");
        let (data, lock) = (key_at([2, 3]), key_at([3, 2]));
        let (write, release) = (format!("SET {data} new"), format!("DEL {lock}"));
        let script = |code: &str, key: &str| eval(code, &format!("1 {key}"));
        let by_script = script("redis.call('del', KEYS[1])", &lock);
        let pipelines = [
            format!("{write};SET {lock} free"),
            format!("MULTI;{write};SET {lock} free;EXEC"),
            format!("{write};{release}"),
            format!("{write};DELIFEQ {lock} mine"),
            format!("{write};EXPIRE {lock} 0"),
            format!("{write};{by_script}"),
            format!(
                "{};{by_script}",
                script("redis.call('set', KEYS[1], 'new')", &data)
            ),
            format!("MULTI;{write};{release};EXEC"),
            format!("MULTI;{write};{release};EVAL return 0;EXEC"),
            format!("MULTI;EXPIRE {lock} 60;{write};{release};EXPIRE {data} 60;EXEC"),
        ];
        cluster.spoil(&[1], &[2], Link::Delays(ms(60)));
        let [holder, next] = [1, 3].map(connect);
        for pipeline in pipelines {
            Resp::new(&next).call(&format!("MSET {data} old {lock} mine"));
            together(2, |number| {
                if number == 0 {
                    return drop(Resp::new(&holder).pipeline(&Vec::from_iter(pipeline.split(';'))));
                }
                let get = |key| Resp::new(&next).call(&format!("GET {key}"));
                while get(&lock) == "\"mine" {
                    sleep(ms(10));
                }
                assert_eq!(get(&data), "\"new", "{pipeline}");
            });
        }
    });
}

#[test]
fn a_pipeline_that_reads_a_flag_and_then_its_data_finds_the_data_of_that_flag() {
    simulate(2, || {
        let cluster = cluster_of(3, "--replicas 1");
        let (flag, data) = (key_at([2, 3]), key_at([3, 2]));
        // If both reads began at once, the writes would fall between them.
        cluster.spoil(&[1], &[2], Link::Delays(ms(200)));
        let [reader, writer] = [1, 3].map(connect);
        together(2, |number| {
            if number == 0 {
                let reads = [&flag, &data].map(|key| format!("GET {key}"));
                return assert_eq!(Resp::new(&reader).pipeline(&reads), ["\"new"; 2]);
            }
            sleep(ms(50));
            for key in [&data, &flag] {
                assert_eq!(Resp::new(&writer).call(&format!("SET {key} new")), "+OK");
            }
        });
    });
}

#[test]
fn a_lock_is_not_released_after_a_write_whose_outcome_is_unknown() {
    simulate(2, || {
        let cluster = cluster_of(3, "--replicas 1");
        let (data, lock, stream) = (key_at([2, 3]), key_at([3, 2]), connect(1));
        let (mut redis, release) = (Resp::new(&stream), format!("DEL {lock}"));
        redis.call(&format!("MSET {data} old {lock} mine"));
        cluster.split(&[2], Link::Drops);
        let reply = redis
            .pipeline(&["MULTI", &format!("INCR {data}"), &release, "EXEC"])
            .remove(3);
        assert!(reply.starts_with("-UNAVAILABLE"), "{reply}");
        let replies = redis.pipeline(&[format!("INCR {data}"), format!("GET {lock}")]);
        assert!(
            replies[1].ends_with("an earlier command has failed"),
            "{replies:?}"
        );
        cluster.heal();
        cluster.settle();
        assert_eq!(redis.call(&format!("GET {lock}")), "\"mine");
    });
}

#[test]
fn commands_that_repeat_for_each_key_share_their_round_trips() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let of_key = |key| {
            [
                format!("INCR {key}"),
                format!("EXPIRE {key} 60"),
                format!("TTL {key}"),
            ]
        };
        let commands = Vec::from_iter(keys_at([2, 3]).take(100).flat_map(of_key));
        cluster.spoil(&[1], &[2], Link::Delays(ms(30)));
        let began = now();
        Resp::new(&connect(1)).pipeline(&commands);
        assert!(now() - began < 100 * ms(30), "{:?}", now() - began);
    });
}

#[test]
fn a_slow_pipeline_sends_its_first_replies_before_it_ends() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        cluster.split(&[1], Link::Delays(ms(15)));
        let stream = connect(1);
        stream.set_read_timeout(Some(ms(1_000))).unwrap();
        // Calls that publish take a round each.
        let script = "redis.call('publish', 'c', '') return redis.call('incr', KEYS[1])";
        let [one, other] = ["1 a", "1 b"].map(|key| eval(script, key));
        Resp::new(&stream).call(&one);
        let replies = Resp::new(&stream).pipeline(&[&one, &other].repeat(50));
        assert_eq!(replies[99], ":50");
    });
}

#[test]
fn messages_arrive_in_the_order_of_their_writes_at_any_node() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let stream = connect(3);
        let mut subscriber = subscribe(&stream);
        cluster.spoil(&[1], &[3], Link::DelaysCalls("deliver", ms(20)));
        together(4, |number| {
            let stream = connect([1, 1, 2, 3][number]);
            for _ in 0..10 {
                assert_eq!(Resp::new(&stream).call(&eval(COUNT, "1 n")), "$-1");
                sleep(up_to(100));
            }
        });
        assert_receives(&mut subscriber, 40);
    });
}

#[test]
fn the_last_message_of_competing_transactions_names_the_stored_value() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let streams = [1, 2, 3].map(connect);
        let mut subscriber = subscribe(&streams[2]);
        cluster.spoil(&[1], &[3], Link::DelaysCalls("deliver", ms(20)));
        for round in 0..20 {
            // The deletion often finds nothing to delete.
            let writes = [format!("DEL k{round}"), format!("SET k{round} v")];
            together(2, |number| {
                sleep(up_to(40));
                let commands = [
                    "MULTI",
                    &writes[number],
                    &format!("PUBLISH c {number}"),
                    "EXEC",
                ];
                assert!(Resp::new(&streams[number]).pipeline(&commands)[3].ends_with(", :1]"));
            });
            let last = subscriber.receive().and(subscriber.receive()).unwrap();
            let exists = Resp::new(&streams[1]).call(&format!("EXISTS k{round}"));
            assert_eq!(last, format!("[\"message, \"c, \"{}]", &exists[1..]));
        }
    });
}

#[test]
fn the_scripts_of_a_pipeline_publish_in_its_order() {
    simulate(2, || {
        let _cluster = cluster_of(3, "");
        let streams = [1, 2].map(connect);
        let mut subscriber = subscribe(&streams[1]);
        let script =
            "if KEYS[1] then redis.call('incr', KEYS[1]) end redis.call('publish', 'c', ARGV[1])";
        let calls = (0..30).map(|number| match below(4) {
            0 => eval(script, &format!("0 {number}")),
            key => eval(script, &format!("1 k{key} {number}")),
        });
        let calls = Vec::from_iter(calls);
        // The calls run together until the node has seen that the script publishes.
        for _ in 0..2 {
            Resp::new(&streams[0]).pipeline(&calls);
            assert_receives(&mut subscriber, 30);
        }
    });
}

#[test]
fn a_node_that_fails_between_a_write_and_its_message_costs_the_subscriber_its_connection() {
    simulate_seeds(6, |seed| {
        let cluster = cluster_of(3, "");
        let [mut writer, reader, stream, bystander] = [1, 2, 3, 3].map(|host| Owned(connect(host)));
        let (mut subscriber, mut reader, mut bystander) = (
            subscribe(&stream.0),
            Resp::new(reader),
            Resp::new(bystander),
        );
        bystander.call("SUBSCRIBE other");
        cluster.spoil(&[1], &[3], Link::DelaysCalls("deliver", ms(600)));
        let rest = [
            "PUBLISH c 0",
            "SET second v\nPUBLISH c 0",
            "SET second v\nEVAL \"redis.call('publish', 'c', 0)\" 0",
        ][seed as usize % 3];
        writeln!(writer, "MULTI\nSET k v\n{rest}\nEXEC").unwrap();
        while reader.call("GET k") != "\"v" {
            sleep(ms(5));
        }
        cluster.split(&[1], Link::Drops);
        cluster.cut_power(1);
        assert_closed(&mut subscriber);
        if !rest.contains("EVAL") {
            assert_eq!(reader.call("PUBLISH other m"), ":1");
        }
    });
}

#[test]
fn locks_and_subscribers_see_the_right_order_under_random_faults() {
    simulate(amount(2, 4), || {
        let mut cluster = cluster_of(3, "");
        let connect = |node| {
            let stream = TcpStream::connect_timeout(
                &(address_of(node as Host + 1), 6379).into(),
                ms(1_000),
            )?;
            stream.set_read_timeout(Some(ms(40_000)))?;
            Ok(Resp::new(Owned(stream)))
        };
        OrderWorkload::check(
            3,
            connect,
            || sleep(up_to(150)),
            |load| {
                for _ in 0..3 {
                    let (host, before) = (any(&[1, 2, 3]), load.progress());
                    assert!(eventually(ms(60_000), || load.progress() > before + 5));
                    match below(6) {
                        0 => cluster.kill(host),
                        1 => cluster.leave(host),
                        2 => cluster.stop(host),
                        3 => cluster.split(&[host], Link::DelaysCalls("deliver", up_to(2_000))),
                        4 => cluster.spoil(
                            &[host],
                            &[host % 3 + 1],
                            any(&[Link::Drops, Link::Breaks(8)]),
                        ),
                        _ => cluster.split(&[host], any(&[Link::Drops, Link::Rejects])),
                    }
                    sleep(up_to(any(&[2_000, 14_000])));
                    cluster.heal();
                    if cluster.running().contains(&host) {
                        cluster.resume(host);
                    } else {
                        cluster.start(host);
                    }
                    cluster.settle();
                }
            },
        );
    });
}

/// The simulator's stream reads and writes only through a reference.
struct Owned(TcpStream);

impl Read for Owned {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.0).read(buffer)
    }
}

impl Write for Owned {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&self.0).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
