//! Tests the log while its members fail, leave, join and restart.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use thrifty_p2p::diststore::{
    Cursor, KeyRange, TStoreSyncClient, Update, UpdateKind, Write as NativeWrite, WriteId,
};

use super::exits::assert_ends;
use super::log::three_members;
use super::redis::resp::{Resp, encode};
use super::redis::transaction_workload::Ledger;
use super::redis::{OPTIONS, connect};
use super::redis_crowds::together;
use super::transactions::call;
use crate::cluster::{self, Cluster, ONE_LOG, client, stats};
use crate::kernel::{Host, Link, any, below, eventually, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds, simulate_timed};
use crate::scene::{next_call, owners};
use crate::story::has_logged;
use crate::workload::transact;

fn members(size: Host, more: &str) -> Cluster {
    Cluster::of(size, &format!("{OPTIONS} {ONE_LOG} {more}"))
}

/// Runs `event` while a client at `host` counts. No reply may fail or skip a number. Returns the longest pause.
fn count_during(host: Host, event: impl FnOnce() + Send) -> Duration {
    let (event, is_over) = (std::sync::Mutex::new(Some(event)), AtomicBool::new(false));
    let pauses = together(2, |number| {
        if number == 1 {
            sleep(ms(20) + up_to(50));
            event.lock().unwrap().take().unwrap()();
            is_over.store(true, Relaxed);
            return Duration::ZERO;
        }
        let (stream, mut longest) = (connect(host), Duration::ZERO);
        let mut redis = Resp::new(&stream);
        let mut count: i64 = redis.call("INCR count")[1..].parse().unwrap();
        while !is_over.load(Relaxed) {
            let began = now();
            count += 1;
            assert_eq!(redis.call("INCR count"), format!(":{count}"));
            longest = longest.max(now() - began);
            sleep(up_to(10));
        }
        longest
    });
    pauses.into_iter().max().unwrap()
}

/// Lets one thing go wrong, and repairs it.
fn disturb(cluster: &mut Cluster) {
    let (host, time) = (any(&cluster.running()), up_to(any(&[50, 1_000, 3_000])));
    match below(if cluster.has_disks() { 7 } else { 5 }) {
        0 => {
            cluster.kill(host);
            sleep(time);
            cluster.start(host);
        }
        1 => {
            cluster.stop(host);
            sleep(time);
            cluster.resume(host);
        }
        2 => {
            cluster.split(&[host], any(&[Link::Drops, Link::Rejects]));
            sleep(time);
            cluster.heal();
        }
        3 => {
            cluster.leave(host);
            cluster.start(host);
        }
        4 => cluster.start(cluster.new_host()),
        5 => cluster.black_out(),
        _ => {
            // The second outage often falls into the barrier or the move that the first has caused.
            cluster.cut_power(host);
            sleep(time);
            cluster.start(host);
            sleep(up_to(any(&[20, 200])));
            let second = any(&cluster.running());
            cluster.cut_power(second);
            sleep(up_to(2_000));
            cluster.start(second);
        }
    }
    cluster.settle();
}

#[test]
fn a_moving_log_stays_serializable_through_crashes_pauses_partitions_joins_and_leaves() {
    const CLIENTS: usize = 4;
    simulate_seeds(12, |seed| {
        let (size, replicas) = [(3, 3), (5, 3), (4, 2)][seed as usize % 3];
        let data = ["", "--data"][seed as usize / 3 % 2];
        let cluster = members(size, &format!("--replicas {replicas} {data}"));
        let (ledger, is_over) = (Ledger::open(&client(1)), AtomicBool::new(false));
        let cluster = std::sync::Mutex::new(cluster);
        together(CLIENTS + 1, |number| {
            if number == CLIENTS {
                let mut cluster = cluster.lock().unwrap();
                for _ in 0..3 {
                    sleep(up_to(200));
                    disturb(&mut cluster);
                }
                let deadline = now() + ms(30_000);
                while ledger.done() <= 10 && now() < deadline {
                    sleep(ms(100));
                }
                return is_over.store(true, Relaxed);
            }
            while !is_over.load(Relaxed) {
                let host = 1 + below(size.into()) as Host;
                transact(&ledger, &client(host), host, 20, || {
                    sleep(up_to(any(&[2, 100])));
                    !is_over.load(Relaxed)
                });
            }
        });
        assert!(ledger.done() > 10, "only {} have succeeded", ledger.done());
        let cluster = cluster.into_inner().unwrap();
        cluster.settle();
        cluster
            .running()
            .into_iter()
            .for_each(|host| ledger.finish(&client(host)));
    });
}

/// A run is short, so that thousands of seeds can try where in the barrier the second fault strikes.
#[test]
fn a_log_stays_serializable_when_a_second_fault_follows_the_first_at_once() {
    const CLIENTS: usize = 3;
    simulate_seeds(8, |seed| {
        let (size, replicas) = [(3, 3), (3, 3), (3, 2), (4, 3)][seed as usize % 4];
        let data = ["--data", ""][seed as usize % 8 / 6];
        let cluster = members(size, &format!("--replicas {replicas} {data}"));
        let (ledger, cluster) = (Ledger::open(&client(1)), std::sync::Mutex::new(cluster));
        together(CLIENTS + 1, |number| {
            if number < CLIENTS {
                for _ in 0..3 {
                    let host = 1 + below(size.into()) as Host;
                    transact(&ledger, &client(host), host, 6, || {
                        sleep(up_to(any(&[1, 20])));
                        true
                    });
                }
                return;
            }
            let mut cluster = cluster.lock().unwrap();
            for is_first in [true, false] {
                sleep(up_to(any(&[10, 60])));
                let host = 1 + below(size.into()) as Host;
                // Without disks, a second crash could take the last copy.
                match below(4).min(if is_first || cluster.has_disks() {
                    3
                } else {
                    0
                }) {
                    0 => {
                        let new = cluster.new_host();
                        cluster.start(new);
                        continue;
                    }
                    1 => cluster.kill(host),
                    _ => cluster.cut_power(host),
                }
                cluster.start(host);
            }
        });
        let cluster = cluster.into_inner().unwrap();
        cluster.settle();
        ledger.finish(&client(any(&cluster.running())));
    });
}

#[test]
fn the_leader_of_the_log_reads_one_version_of_a_large_value_although_its_holder_dies() {
    simulate_seeds(4, |seed| {
        let mut cluster = members(4, "");
        let mut keys = (0..).map(|number| format!("list{number}"));
        let key = keys.find(|key| owners::<4>(key)[3] == 1).unwrap();
        let items = Vec::from_iter((0..50).map(|number| format!("{number:0100}")));
        assert_eq!(call(2, &format!("RPUSH {key} {}", items.join(" "))), ":50");
        let all = call(2, &format!("LRANGE {key} 0 -1"));
        // A barrier empties the leader's cache.
        cluster.leave(4);
        cluster.start(4);
        cluster.settle();
        cluster.spoil(&[1], &[2, 3, 4], Link::DelaysCalls("ask", ms(20)));
        together(2, |number| {
            if number == 1 {
                let (_, holder) = next_call("ask");
                sleep(up_to(60));
                cluster.kill(holder);
            } else if seed % 2 == 0 {
                assert_eq!(call(1, &format!("LRANGE {key} 0 -1")), all);
            } else {
                assert_eq!(call(1, &format!("COPY {key} copy")), ":1");
                assert_eq!(call(1, "LRANGE copy 0 -1"), all);
            }
        });
    });
}

#[test]
fn a_node_of_the_log_that_has_restarted_alone_does_not_call_its_handoff_complete() {
    simulate(2, || {
        let mut cluster = members(3, "--data");
        assert_eq!(call(1, "SET k v"), "+OK");
        (1..=3).for_each(|host| cluster.cut_power(host));
        cluster.start(3);
        sleep(ms(3_000));
        cluster.leave(3);
        assert!(has_logged(3, "the data directory keeps its keys"));
        assert!(!has_logged(3, "handoff complete"));
    });
}

#[test]
fn a_local_dump_of_the_log_has_the_last_write_before_a_crash() {
    simulate(3, || {
        let mut cluster = members(3, "--data");
        assert_eq!(call(1, "MSET old 1 gone 1"), "+OK");
        assert_eq!(call(1, "RENAME gone new"), "+OK");
        (1..=3).for_each(|host| cluster.kill(host));
        cluster.start(3);
        sleep(ms(2_000));
        let all = || KeyRange {
            is_local: Some(true),
            ..KeyRange::default()
        };
        let page = cluster::call(3, |node| node.scan(0, Cursor::default(), all(), true)).unwrap();
        let keys = BTreeSet::from_iter(page.keys.into_iter().map(|it| it.key));
        assert_eq!(keys, ["new".into(), "old".into()].into());
    });
}

#[test]
fn a_directory_of_one_engine_is_refused_by_the_other_and_is_for_its_owner_alone() {
    simulate_seeds(2, |seed| {
        let engines = [[ONE_LOG, ""], ["", ONE_LOG]];
        let [own, other] = engines[seed as usize % 2].map(|it| format!("{OPTIONS} --data {it}"));
        let mut cluster = Cluster::of(1, &own);
        assert_eq!(fs::metadata("1").unwrap().mode() & 0o077, 0);
        assert_eq!(call(1, "SET k v"), "+OK");
        cluster.leave(1);
        cluster.set_options(&other);
        cluster.start(1);
        assert_ends(&cluster, 1, 4, "--one-log");
        cluster.set_options(&own);
        cluster.start(1);
        cluster.settle();
        assert_eq!(call(1, "GET k"), "\"v");
    });
}

#[test]
fn a_moving_log_copies_values_that_change_and_vanish_meanwhile() {
    simulate(3, || {
        let mut cluster = members(1, "");
        let keys = Vec::from_iter((0..300).map(|number| format!("key{number}")));
        let each = |command: &str| Vec::from_iter(keys.iter().map(|key| command.replace('@', key)));
        let run = |host, commands: &[String]| {
            Resp::new(&connect(host)).pipeline(&Vec::from_iter(commands.iter().map(String::as_str)))
        };
        let (fill, delete) = (each("SET @ old"), each("DEL @"));
        // An answer then arrives after the frames that were made while it was on its way.
        cluster.spoil(&[2], &[1], Link::DelaysCalls("ask", ms(3)));
        run(1, &fill);
        cluster.start(2);
        let is_settled =
            || stats(2).is_some_and(|it| it.phase == Some(thrifty_p2p::diststore::Phase::SETTLED));
        let mut is_filled = true;
        while !is_settled() {
            run(1, if is_filled { &delete } else { &fill });
            is_filled = !is_filled;
            assert_eq!(
                run(2, &each("EXISTS @")),
                vec![format!(":{}", u8::from(is_filled)); keys.len()]
            );
        }
        assert_eq!(stats(2).unwrap().keys, stats(1).unwrap().keys);
    });
}

#[test]
fn a_moving_log_does_not_bring_back_a_large_value_that_is_deleted_during_its_copy() {
    simulate(2, || {
        let mut cluster = members(1, "");
        let items = Vec::from_iter((0..20).map(|number| format!("{number:0100}"))).join(" ");
        for key in ["gone", "grown"] {
            assert_eq!(call(1, &format!("RPUSH {key} {items}")), ":20");
        }
        cluster.spoil(&[2], &[1], Link::DelaysCalls("ask", ms(200)));
        cluster.start(2);
        // The first answer names both values, and the writes come before their pieces.
        next_call("ask");
        sleep(ms(300));
        let replies = Resp::new(&connect(1)).pipeline(&["DEL gone", "RPUSH grown last"]);
        assert_eq!(replies, [":1", ":21"]);
        cluster.heal();
        cluster.settle();
        cluster.leave(1);
        let replies = Resp::new(&connect(2)).pipeline(&["EXISTS gone", "LLEN grown"]);
        assert_eq!(replies, [":0", ":21"]);
    });
}

#[test]
fn a_client_of_the_log_only_pauses_briefly_when_another_node_loses_power() {
    simulate_timed(6, || {
        let cluster = three_members(any(&["", "--data"]));
        // A member judges no other until it has been in contact with a majority for a while.
        sleep(ms(1_500));
        let [origin, victim] = any(&[[1, 2], [2, 1], [2, 3]]);
        let pause = count_during(origin, || {
            cluster.cut_power(victim);
            sleep(ms(3_000));
        });
        assert!(pause < ms(1_500), "{pause:?}");
    });
}

#[test]
fn a_client_of_the_log_hardly_pauses_when_the_leader_leaves_or_a_node_joins() {
    simulate_timed(4, || {
        let mut cluster = members(any(&[3, 4]), any(&["", "--data"]));
        let pause = count_during(2, || {
            cluster.leave(1);
            cluster.settle();
            cluster.start(1);
            cluster.settle();
        });
        assert!(pause < ms(250), "{pause:?}");
    });
}

#[test]
fn a_member_that_was_removed_from_the_log_serves_no_stale_value() {
    simulate(3, || {
        let (cluster, away) = (three_members(""), any(&[1, 3]));
        assert_eq!(call(2, "SET k old"), "+OK");
        let stream = connect(away);
        assert_eq!(Resp::new(&stream).call("GET k"), "\"old");
        cluster.stop(away);
        cluster.split(&[away], Link::Drops);
        assert_eq!(call(2, "SET other 1"), "+OK");
        assert_eq!(call(2, "SET k new"), "+OK");
        cluster.resume(away);
        let reply = Resp::new(&stream).call("GET k");
        assert!(reply.starts_with("-UNAVAILABLE"), "{reply}");
        cluster.heal();
        cluster.settle();
        assert_eq!(call(away, "GET k"), "\"new");
    });
}

#[test]
fn any_two_disks_of_the_log_serve_every_acknowledged_write() {
    simulate_seeds(6, |seed| {
        let mut cluster = three_members("--data");
        let [first, second, third] = [[1, 2, 3], [2, 3, 1], [3, 1, 2]][seed as usize % 3];
        assert_eq!(call(first, "MSET gone 1 k old"), "+OK");
        cluster.cut_power(first);
        assert_eq!(
            Resp::new(&connect(second)).pipeline(&["DEL gone", "SET k new"]),
            [":1", "+OK"]
        );
        [second, third]
            .into_iter()
            .for_each(|host| cluster.cut_power(host));
        // Only one of the two has the last writes, and it may be lost as soon as the store serves.
        let (intact, other) = [(second, third), (third, second)][seed as usize / 3 % 2];
        [first, intact]
            .into_iter()
            .for_each(|host| cluster.start(host));
        assert!(eventually(ms(20_000), || stats(first).is_some()
            && call(first, "SETNX more 1").starts_with(':')));
        [first, intact]
            .into_iter()
            .for_each(|host| cluster.cut_power(host));
        [other, first]
            .into_iter()
            .for_each(|host| cluster.start(host));
        cluster.settle();
        assert_eq!(call(other, "MGET gone k more"), "[$-1, \"new, \"1]");
    });
}

#[test]
fn a_range_of_the_log_without_a_holder_is_closed_until_it_returns_or_is_given_up() {
    simulate_seeds(2, |seed| {
        let mut cluster = members(3, "--data --replicas 1");
        let keys = Vec::from_iter((0..30).map(|number| format!("key{number}")));
        let replies = |command: &str| {
            Vec::from_iter(keys.iter().map(|key| call(2, &command.replace('@', key))))
        };
        assert_eq!(replies("INCR @"), [":1"; 30]);
        cluster.cut_power(3);
        let meanwhile = replies("INCR @");
        let is_closed = |reply: &String| reply.starts_with("-UNAVAILABLE");
        assert!(
            meanwhile.iter().any(is_closed) && meanwhile.contains(&":2".into()),
            "{meanwhile:?}"
        );
        assert!(
            ["FLUSHALL", "DBSIZE"]
                .iter()
                .all(|command| is_closed(&call(2, command)))
        );
        let expected = if seed % 2 == 0 {
            cluster.start(3);
            "\"1"
        } else {
            cluster.declare_gone(3);
            "$-1"
        };
        cluster.settle();
        let expected = meanwhile
            .iter()
            .map(|it| if is_closed(it) { expected } else { "\"2" });
        assert_eq!(replies("GET @"), Vec::from_iter(expected));
    });
}

#[test]
fn the_next_leader_of_the_log_has_the_waiters_subscribers_and_scripts() {
    simulate(3, || {
        let cluster = members(4, "");
        let sha = call(2, "SCRIPT LOAD return␣7");
        let (subscriber, watcher) = (connect(3), connect(3));
        let mut subscriber = Resp::new(&subscriber);
        subscriber.call("SUBSCRIBE news");
        assert_eq!(Resp::new(&watcher).call("WATCH k"), "+OK");
        // The waiter at the node that is about to die is the oldest.
        let waiters = [4, 3, 2].map(|host| {
            let stream = connect(host);
            (&stream).write_all(&encode("BLPOP q 0")).unwrap();
            sleep(ms(300));
            stream
        });
        cluster.cut_power(4);
        assert_eq!(call(2, "RPUSH q a"), ":1");
        cluster.leave(1);
        let replies = Resp::new(&connect(2)).pipeline(&[
            "RPUSH q b",
            "PUBLISH news text",
            &format!("EVALSHA {} 0", &sha[1..]),
        ]);
        assert_eq!(replies, [":1", ":1", ":7"]);
        assert_eq!(
            [1, 2].map(|nth| Resp::new(&waiters[nth]).receive().unwrap()),
            ["[\"q, \"a]", "[\"q, \"b]"]
        );
        assert_eq!(subscriber.receive().unwrap(), "[\"message, \"news, \"text]");
        assert_eq!(
            Resp::new(&watcher).pipeline(&["MULTI", "SET k v", "EXEC"])[2],
            "*-1"
        );
    });
}

#[test]
fn an_increment_that_is_retried_on_the_log_counts_once_although_all_nodes_have_restarted() {
    simulate(2, || {
        let mut cluster = members(4, "--data");
        let attempts = AtomicUsize::new(0);
        let increment = |host| {
            let write = NativeWrite {
                key: Some("n".into()),
                id: Some(WriteId::new(7, 7, None)),
                is_retry: Some(attempts.fetch_add(1, Relaxed) > 0),
                ..Default::default()
            };
            let update = Update {
                request: Some(write),
                kind: Some(UpdateKind::INCREMENT),
                amount: Some(5),
                ..Default::default()
            };
            cluster::call(host, |node| node.update_many(vec![update]))
                .unwrap()
                .remove(0)
        };
        let first = increment(2);
        assert_eq!((first.number, call(3, "INCR n")), (Some(5), ":6".into()));
        cluster.black_out();
        assert_eq!((increment(4), call(3, "GET n")), (first, "\"6".into()));
    });
}

#[test]
fn a_watch_from_before_a_barrier_is_not_healed_by_a_later_one() {
    simulate(2, || {
        let (mut cluster, stream) = (members(2, ""), connect(2));
        let mut redis = Resp::new(&stream);
        assert_eq!(redis.call("WATCH a"), "+OK");
        cluster.start(3);
        cluster.settle();
        assert_eq!(call(1, "SET a changed"), "+OK");
        assert_eq!(
            redis.pipeline(&["WATCH b", "MULTI", "SET a mine", "EXEC"])[3],
            "*-1"
        );
    });
}

#[test]
fn a_flush_of_another_database_makes_no_room_on_the_log() {
    simulate(1, || {
        let (_cluster, stream) = (members(2, "--max-memory 20000"), connect(2));
        let mut redis = Resp::new(&stream);
        let write = |key| format!("SET {key} {}", "x".repeat(1_000));
        let replies = (0..40).map(|key| {
            redis
                .pipeline(&["SELECT 1", "FLUSHDB", "SELECT 0", &write(key)])
                .remove(3)
        });
        assert!((15..20).contains(&replies.filter(|reply| reply == "+OK").count()));
        assert_eq!(redis.pipeline(&["FLUSHALL", &write(0)]), ["+OK"; 2]);
    });
}

#[test]
fn the_log_with_interval_syncs_loses_nothing_when_its_processes_are_killed() {
    simulate_seeds(4, |seed| {
        let mut cluster = members([3, 5][seed as usize % 2], "--data --sync interval");
        let hosts = cluster.running();
        let write = |value| {
            (0..20).for_each(|key| assert_eq!(call(1, &format!("SET {key} {value}")), "+OK"))
        };
        let check = |value| {
            (0..20).for_each(|key| assert_eq!(call(2, &format!("GET {key}")), format!("\"{value}")))
        };
        write("killed");
        hosts.iter().for_each(|host| cluster.kill(*host));
        hosts.iter().for_each(|host| cluster.start(*host));
        cluster.settle();
        check("killed");
        // A power cut may lose only the last second.
        write("synced");
        sleep(ms(1_500));
        (0..20).for_each(|_| assert!(call(1, "INCR late").starts_with(':')));
        cluster.black_out();
        check("synced");
        assert!(call(3, "INCR late").starts_with(':'));
    });
}

#[test]
fn a_log_whose_votes_are_all_lost_waits_until_one_table_is_chosen() {
    simulate(3, || {
        let mut cluster = members(3, "--data");
        assert_eq!(call(1, "MSET a 1 b 2"), "+OK");
        (1..=3).for_each(|host| cluster.cut_power(host));
        (1..=3).for_each(|host| cluster.forget_votes(host));
        cluster.start_with(2, "--bootstrap");
        sleep(ms(4_000));
        assert!(call(2, "GET a").contains("--force-bootstrap"));
        for _ in 0..2 {
            cluster.cut_power(2);
            cluster.start_with(2, "--force-bootstrap");
            sleep(up_to(any(&[10, 4_000])));
        }
        cluster.settle();
        assert_eq!(
            Resp::new(&connect(2)).pipeline(&["INCR a", "GET b"]),
            [":2", "\"2"]
        );
        cluster.black_out();
        assert_eq!(call(2, "GET a"), "\"2");
    });
}

#[test]
fn a_node_with_writes_that_the_log_has_given_up_keeps_them_and_does_not_join() {
    simulate_seeds(4, |seed| {
        let mut cluster = members(3, "--data");
        assert_eq!(call(1, "SET k old"), "+OK");
        [Cluster::cut_power, Cluster::leave][seed as usize % 2](&cluster, 1);
        assert_eq!(call(2, "SET k new"), "+OK");
        (2..=3).for_each(|host| cluster.cut_power(host));
        cluster.start_with(1, "--bootstrap --force-bootstrap");
        cluster.settle();
        assert_ne!(call(1, "GET k"), "\"new");
        cluster.start(2);
        assert_ends(&cluster, 2, 4, "may have the only copies");
        cluster.start_with(2, "--restore-as rescue --restore-in-place");
        cluster.settle_among(&[2]);
        assert_eq!(call(2, "GET k"), "\"new");
        cluster.settle_among(&[1]);
        assert_eq!(call(1, "SET k newest"), "+OK");
    });
}
